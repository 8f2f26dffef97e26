//! The peer port: strangers, other clusters, other versions, damaged frames and floods are refused with a reason and
//! counted, and change nothing; with certificates, only nodes that have one come in, and nothing is readable on the
//! wire.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::support::{Client, Process};
use crate::test_ca::Authority;
use replica::Capabilities;
use replica::{
    Actor, ClusterId, Dot, Gossip, Incarnation, Member, Members, Message, NodeId, Operation, PartitionId, PartitionSet,
    Request, Ticket, Write,
};
use serde::Serialize;
use server::internals::peer::{Hello, Lane, PeerFrame, Reply, Versions};
use uuid::Uuid;

fn framed<T: Serialize>(value: &T) -> Vec<u8> {
    let payload = postcard::to_vec(value).expect("it works");
    let head = [(payload.len() as u32).to_le_bytes(), crc32fast::hash(&payload).to_le_bytes()].concat();
    [head, payload].concat()
}

/// Where a stranger can be reached: he is looked up there.
fn stranger_address() -> std::net::SocketAddr {
    static LISTENER: std::sync::OnceLock<std::net::TcpListener> = std::sync::OnceLock::new();
    let listener = LISTENER.get_or_init(|| std::net::TcpListener::bind("127.0.0.1:0").expect("a port"));
    listener.local_addr().expect("it has one")
}

fn hello(cluster: ClusterId) -> Hello {
    Hello {
        versions: Versions::OURS,
        capabilities: Capabilities(u64::MAX),
        cluster,
        node: NodeId(Uuid::from_u128(77)),
        incarnation: Incarnation(1),
        peer_address: stranger_address(),
        lane: Lane::Requests,
    }
}

/// A connection after its handshake.
struct Link {
    stream: TcpStream,
    salt: u64,
    position: u64,
}

impl Link {
    /// Returns a frame with the long header, for the next position.
    fn next<T: Serialize>(&mut self, value: &T) -> Vec<u8> {
        let payload = postcard::to_vec(value).expect("it works");
        let mask = crc32fast::hash(&[self.salt.to_le_bytes(), self.position.to_le_bytes()].concat());
        self.position += 1;
        [long_header(payload.len() as u32, crc32fast::hash(&payload) ^ mask), payload].concat()
    }

    fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("it works");
    }

    fn send(&mut self, frame: &PeerFrame) {
        let bytes = self.next(frame);
        self.write(&bytes);
    }
}

fn long_header(len: u32, checksum: u32) -> Vec<u8> {
    let words = [len, checksum, 0].map(u32::to_le_bytes).concat();
    [&[0, 0, 0xff], &words[..], &crc32fast::hash(&words).to_le_bytes()].concat()
}

const BEAT: PeerFrame = PeerFrame::Gossip(Gossip::Beat { digest: 1, hears_you: true });

/// Greets a node, and says what it answered.
fn handshake(node: &Process, hello: &Hello) -> (Link, Reply) {
    let mut stream = TcpStream::connect(node.peer_address()).expect("it works");
    stream.set_read_timeout(Some(crate::support::TIMEOUT)).expect("it works");
    stream.write_all(&[b"DOTTED\x09".to_vec(), framed(hello)].concat()).expect("it works");
    let mut head = [0; 8];
    stream.read_exact(&mut head).expect("it works");
    let mut payload = vec![0; u32::from_le_bytes(head[..4].try_into().expect("it works")) as usize];
    stream.read_exact(&mut payload).expect("it works");
    let (reply, salt) = postcard::from_bytes(&payload).expect("it works");
    (Link { stream, salt, position: 0 }, reply)
}

fn refusal_reason(node: &Process, hello: &Hello) -> String {
    match handshake(node, hello).1 {
        Reply::Refused(why) | Reply::InUse(why) => why,
        other => panic!("it was answered with {other:?}"),
    }
}

fn cluster_of(node: &Process) -> ClusterId {
    match handshake(node, &hello(ClusterId(None))).1 {
        Reply::Welcome(welcome) => welcome.cluster,
        other => panic!("{other:?}"),
    }
}

fn id_of(node: &Process) -> NodeId {
    NodeId(node.client().info("node_id").parse().expect("it works"))
}

fn is_closed(mut stream: TcpStream) -> bool {
    !stream.read_to_end(&mut Vec::new()).is_err_and(|why| why.kind() == std::io::ErrorKind::WouldBlock)
}

#[test]
#[ignore = "long: needs an optimized server"]
fn incompatible_peers_are_refused_with_a_reason_and_counted() {
    let data = tempfile::tempdir().expect("it works");
    let node = Process::serve(data.path(), &[]);
    node.client().run("SET k v");
    let own = cluster_of(&node);
    assert!(own.0.is_some());
    // Who only looks whether somebody is there is no matter, and not counted.
    drop(TcpStream::connect(node.peer_address()).expect("it works"));
    assert!(refusal_reason(&node, &hello(ClusterId(Some(Uuid::from_u128(5))))).contains("belongs to cluster"));
    let later = Hello { versions: Versions { oldest: 1_000, newest: 1_001 }, ..hello(own) };
    assert!(refusal_reason(&node, &later).contains("versions 1000 to 1001"));
    let earlier = Hello { capabilities: Capabilities((1 << 45) - 1), ..hello(own) };
    assert!(refusal_reason(&node, &earlier).contains("upgrade all nodes to 0.6.0 first"));
    let itself = Hello { node: id_of(&node), ..hello(own) };
    assert!(refusal_reason(&node, &itself).contains("this node's own"));
    let mut old = TcpStream::connect(node.peer_address()).expect("it works");
    old.write_all(b"DOTTED\x07\x00\x00\x00\x00").expect("it works");
    assert!(is_closed(old));
    let unheard = Hello { peer_address: ([127, 0, 0, 1], 9).into(), ..hello(own) };
    assert!(refusal_reason(&node, &unheard).contains("cannot reach it at 127.0.0.1:9"));
    let mut client = node.client();
    client.until("INFO", |info| info.contains("\r\npeers_refused:6\r\n"));
    // One that speaks a version more than this node, and has capabilities that nobody knows of, is welcome.
    let newer = Hello { versions: Versions { newest: Versions::OURS.newest + 1, ..Versions::OURS }, ..hello(own) };
    assert!(matches!(handshake(&node, &newer).1, Reply::Welcome(_)));
    assert_eq!((client.run("GET k"), client.info("members")), ("v".to_owned(), "1".to_owned()));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn damaged_forged_and_oversized_frames_affect_only_their_connection() {
    let data = tempfile::tempdir().expect("it works");
    let node = Process::serve(data.path(), &[]);
    node.client().run("SET k v");
    let own = cluster_of(&node);
    let damaged = |link: &mut Link| {
        let mut frame = link.next(&BEAT);
        *frame.last_mut().expect("it works") ^= 1;
        frame
    };
    let frames: [fn(&mut Link) -> Vec<u8>; 4] =
        [damaged, |_| long_header(u32::MAX, 0), |link| link.next(&255_u8), |link| link.next(&vec![200_u8; 40])];
    for frame in frames {
        let (mut link, reply) = handshake(&node, &hello(own));
        assert!(matches!(reply, Reply::Welcome(_)));
        let bytes = frame(&mut link);
        link.write(&bytes);
        assert!(is_closed(link.stream), "{bytes:?}");
    }
    // It tells the node of a run of its own after which there could be no other.
    let (mut link, _) = handshake(&node, &hello(own));
    let address = ([127, 0, 0, 1], 9).into();
    let last = Member::starting("it".to_owned(), address, address, Incarnation(u32::MAX), PartitionSet::all());
    let list = Members { cluster: own, ..Members::new(3, [(id_of(&node), last)].into()) };
    link.send(&PeerFrame::Gossip(Gossip::List(Box::new(list))));
    assert!(is_closed(link.stream), "such a list is none");
    // Sound frames of a node that is no member: clocks that claim what nobody has written, removals of everything, and
    // words that no detector said.
    let (mut link, _) = handshake(&node, &hello(own));
    let everything = [Dot::new(Actor { node: id_of(&node), incarnation: Incarnation(1) }, 1 << 20)];
    let note = replica::ClockNote { ask: true, counts_you: true, retired: None, placement: 0, serves: true };
    for number in 0..50 {
        let partition = PartitionId::new(number).expect("it works");
        let clock = Message::Clock(partition, note, everything.iter().copied().collect());
        link.send(&PeerFrame::Core(Box::new(clock)));
        link.send(&PeerFrame::Gossip(Gossip::Detector(vec![number as u8; 40])));
    }
    for partition in PartitionId::all() {
        let clear = Message::Forward(Ticket(1), Request::new(partition, b"", Operation::Write(Write::Clear)));
        link.send(&PeerFrame::Core(Box::new(clear)));
    }
    let mut client = node.client();
    client.until("INFO", |info| info.contains("\r\npeer_frames_broken:5\r\n"));
    client.until("INFO", |info| info.contains("\r\npeer_frames_of_strangers:1074\r\n"));
    assert_eq!((client.run("GET k"), client.info("members")), ("v".to_owned(), "1".to_owned()));
    assert_eq!(client.run("SET k w"), "OK");
}

/// It says to know of a thousand writes that this node has not made, and to have nothing else.
#[test]
#[ignore = "long: needs an optimized server"]
fn forged_clocks_from_a_member_change_no_data() {
    let data = tempfile::tempdir().expect("it works");
    let node = Process::serve(data.path(), &[]);
    let mut client = node.client();
    client.run("SET k v");
    let greeting = hello(cluster_of(&node));
    let (mut link, _) = handshake(&node, &greeting);
    let address = ([127, 0, 0, 1], 9).into();
    let liar = Member::starting("liar".to_owned(), address, address, Incarnation(1), PartitionSet::none());
    let list = Members { cluster: greeting.cluster, ..Members::new(3, [(greeting.node, liar)].into()) };
    link.send(&PeerFrame::Gossip(Gossip::List(Box::new(list))));
    client.until("INFO", |info| info.contains("\r\nmembers:2\r\n"));
    for claims in 1..=3 {
        let run = Incarnation(client.info("incarnation").parse().expect("it works"));
        let claimed = Dot::new(Actor { node: id_of(&node), incarnation: run }, 1_000);
        let note = replica::ClockNote { ask: true, counts_you: true, retired: None, placement: 0, serves: true };
        let clock = Message::Clock(PartitionId::of_slot(7_629), note, [claimed].into_iter().collect());
        link.send(&PeerFrame::Core(Box::new(clock)));
        client.until("INFO", |info| info.contains(&format!("\r\npeer_claims:{claims}\r\n")));
        assert_eq!(client.run("GET k"), "v");
        client.until("SET l w", |reply| reply == "OK");
    }
    node.until_logged("that this incarnation has not written");

    let to_come = Dot::new(Actor { node: greeting.node, incarnation: Incarnation(u32::MAX / 4) }, 1);
    let pull = Message::Pull(PartitionId::of_slot(7_629), [to_come].into_iter().collect());
    link.send(&PeerFrame::Core(Box::new(pull)));
    client.until("INFO", |info| info.contains("\r\npeer_claims:4\r\n"));
    node.until_logged("ignoring events from liar: no member has announced their incarnation");
}

/// A frame that a node has sent is no frame when it comes again, and none without those before it.
#[test]
#[ignore = "long: needs an optimized server"]
fn replayed_or_skipped_frames_close_their_connection() {
    let data = tempfile::tempdir().expect("it works");
    let node = Process::serve(data.path(), &[]);
    let greeting = hello(cluster_of(&node));
    let mut client = node.client();
    for (broken, positions) in [(1, vec![0, 1, 1]), (2, vec![0, 2]), (3, vec![1])] {
        let (mut link, _) = handshake(&node, &greeting);
        for position in positions {
            assert!(!client.run("INFO").contains(&format!("peer_frames_broken:{broken}")));
            link.position = position;
            link.send(&BEAT);
        }
        assert!(is_closed(link.stream));
        client.until("INFO", |info| info.contains(&format!("\r\npeer_frames_broken:{broken}\r\n")));
    }
    // What was said on one connection says nothing on another.
    let (mut first, _) = handshake(&node, &greeting);
    let (mut other, _) = handshake(&node, &greeting);
    other.write(&first.next(&BEAT));
    client.until("INFO", |info| info.contains("\r\npeer_frames_broken:4\r\n"));
}

fn serve(data: &Path, flags: &[&str], more: &[String]) -> Result<Process, String> {
    let flags: Vec<&str> = flags.iter().copied().chain(more.iter().map(String::as_str)).collect();
    Process::try_serve(data, &flags)
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn peer_tls_admits_only_node_certificates_of_the_configured_ca() {
    let data = tempfile::tempdir().expect("it works");
    let [ours, others] = ["ours", "others"].map(|name| {
        let authority = Authority::new(&data.path().join(name));
        authority.certify("node", "dotted");
        authority
    });
    let first = serve(&data.path().join("a"), &["--name", "a"], &ours.peer_flags()).expect("it works");
    first.client().run("SET k v");
    let join = first.peer_address();
    let second =
        serve(&data.path().join("b"), &["--join", &join, "--name", "b"], &ours.peer_flags()).expect("it works");
    second.client().until("INFO", |info| info.contains("\r\npartitions_filling:0\r\n") && info.contains("members:2"));
    assert_eq!(second.client().run("DOT.WITH R 2 GET k"), "v");
    for flags in [others.peer_flags().as_slice(), &[]] {
        let refused = serve(&data.path().join("c"), &["--join", &join, "--name", "c"], flags).err();
        assert!(refused.expect("it is no node of ours").contains("no node responds at the peer address"));
    }
    // A client's certificate is no node's, though the same authority vouches for it.
    ours.certify("client", "somebody");
    let mut no_node = ours.peer_flags();
    (no_node[1], no_node[3]) = (ours.path("client.pem"), ours.path("client.key"));
    let refused = serve(&data.path().join("e"), &["--join", &join, "--name", "e"], &no_node).err();
    assert!(refused.expect("it is a client").contains("its certificate is not valid for the name `dotted`"));
    let mut wrong = ours.peer_flags();
    wrong[3] = ours.path("ca.pem");
    let unusable = serve(&data.path().join("d"), &[], &wrong);
    assert!(unusable.err().expect("the key is none").contains("cannot be used for TLS"));
    assert_eq!(first.client().info("members"), "2");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn client_tls_requires_a_certificate_only_with_tls_ca() {
    let data = tempfile::tempdir().expect("it works");
    let authority = Authority::new(&data.path().join("certificates"));
    authority.certify("server", "localhost");
    authority.certify("client", "somebody");
    let port = crate::support::three_free_ports().to_string();
    let listen = format!("127.0.0.1:{port}");
    let [cert, key, ca] = ["server.pem", "server.key", "ca.pem"].map(|file| authority.path(file));
    let mut flags = vec!["--tls-listen", &listen, "--tls-cert", &cert, "--tls-key", &key];
    let ping = |certificate: Option<&str>| -> std::io::Result<String> {
        let mut client = Client::over(authority.connect(&listen, certificate)?);
        Ok(client.try_call_frame(&["PING"])?.to_string())
    };
    {
        let node = Process::serve(&data.path().join("open"), &flags);
        assert_eq!(ping(None).expect("it works"), "+PONG");
        // Who speaks no TLS there is let go, and nobody else is disturbed.
        let mut plain = Client::connect(&listen);
        plain.send(b"PING\r\n");
        while !plain.is_closed() {}
        assert_eq!(node.client().run("PING"), "PONG");
    }
    flags.extend(["--tls-ca", &ca]);
    let _node = Process::serve(&data.path().join("closed"), &flags);
    assert!(ping(None).is_err());
    assert_eq!(ping(Some("client")).expect("it works"), "+PONG");
}

/// A node of another cluster at a dead member's address refuses the members that dial it. They must keep running.
#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn member_keeps_running_when_a_foreign_node_takes_a_peers_address() {
    let data = tempfile::tempdir().expect("it works");
    let port = crate::support::three_free_ports();
    let at = |n: u16| format!("127.0.0.1:{}", port + n);
    let serve = |name: &str, n: u16, more: &[&str]| {
        let listen = at(n);
        Process::serve(&data.path().join(name), &[&["--name", name, "--listen", &listen], more].concat())
    };
    let a = serve("a", 0, &[]);
    let mut b = serve("b", 1, &["--join", &a.peer_address()]);
    a.client().until("INFO", |info| info.contains("\r\npartitions_serving:1024\r\n") && info.contains("members:2"));
    b.client().until("INFO", |info| info.contains("\r\npartitions_filling:0\r\n"));
    b.kill();
    let mut stray = serve("stray", 1, &[]);
    a.until_logged("refuses this node, which keeps retrying");
    // Longer than a node whose own id is in use goes on.
    std::thread::sleep(std::time::Duration::from_secs(6));
    assert_eq!(a.client().run("PING"), "PONG");
    stray.kill();
    let b = serve("b", 1, &[]);
    b.client().until("INFO", |info| info.lines().any(|line| line.starts_with("alive:") && line.contains(',')));
}

/// What lies between a node and those that dial it: once it is stuck, the connections that there are stay open, and
/// nothing comes through them any more. New ones are none the worse.
fn stallable_proxy(from: u16, to: u16) -> Arc<AtomicUsize> {
    let stuck = Arc::new(AtomicUsize::new(0));
    let (listener, times) = (TcpListener::bind(("127.0.0.1", from)).expect("it is free"), Arc::clone(&stuck));
    let pass = |mut from: TcpStream, mut to: TcpStream, times: Arc<AtomicUsize>| {
        let (since, mut bytes) = (times.load(Ordering::Relaxed), [0; 4_096]);
        std::thread::spawn(move || {
            while let Ok(read @ 1..) = from.read(&mut bytes) {
                if times.load(Ordering::Relaxed) == since && to.write_all(&bytes[..read]).is_err() {
                    break;
                }
            }
            // The ends that a stuck one has do not hear of each other.
            if times.load(Ordering::Relaxed) == since {
                let _ = to.shutdown(std::net::Shutdown::Both);
            } else {
                std::mem::forget(to);
            }
        });
    };
    std::thread::spawn(move || {
        for here in listener.incoming().map_while(Result::ok) {
            let Ok(there) = TcpStream::connect(("127.0.0.1", to)) else { continue };
            let back = (there.try_clone().expect("it works"), here.try_clone().expect("it works"));
            pass(here, there, Arc::clone(&times));
            pass(back.0, back.1, Arc::clone(&times));
        }
    });
    stuck
}

/// A connection that stays open but carries nothing must be replaced, the bulk connection too.
#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn stalled_peer_connection_is_replaced() {
    let data = tempfile::tempdir().expect("it works");
    let (port, way_port) = (crate::support::three_free_ports(), crate::support::three_free_ports());
    let stuck = stallable_proxy(way_port, port);
    let (listens, reached) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{way_port}"));
    let flags = ["--peer-listen", &listens, "--peer-advertise", &reached, "--name", "a"];
    let a = Process::serve(&data.path().join("a"), &flags);
    let b = Process::serve(&data.path().join("b"), &["--join", &reached, "--name", "b"]);
    let hear_each_other = |client: &mut Client| {
        client.until("INFO dotted", |info| info.lines().any(|line| line.starts_with("alive:") && line.contains(',')));
    };
    let (mut at_a, mut at_b) = (a.client(), b.client());
    hear_each_other(&mut at_a);
    at_b.until("INFO dotted", |info| info.contains("partitions_filling:0"));
    stuck.fetch_add(1, Ordering::Relaxed);
    // Both connections that b has dialled, at both ends.
    for client in [&mut at_a, &mut at_b] {
        client.until("INFO peers", |info| ["0", "1"].iter().all(|n| !info.contains(&format!("peers_silent:{n}\r\n"))));
        hear_each_other(client);
    }
    assert_eq!(at_b.run("DOT.WITH STRICT SET k v"), "OK");
    assert_eq!(at_a.run("DOT.WITH STRICT GET k"), "v");
}

/// A frame that is announced longer than it is must not swallow all later ones.
#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn incomplete_frame_times_out_and_closes_its_connection() {
    let data = tempfile::tempdir().expect("it works");
    let node = Process::serve(data.path(), &[]);
    let (mut link, _) = handshake(&node, &hello(cluster_of(&node)));
    link.write(&long_header(1_000, 0));
    // The later frames keep the connection from falling silent.
    while link.stream.write_all(&[0; 7]).is_ok() {
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
    node.client().until("INFO", |info| info.contains("\r\npeer_frames_broken:1\r\n"));
    node.until_logged("was still incomplete after 9 s");
}

/// Hundreds of silent connections must not delay a returning member.
#[test]
#[ignore = "long: needs an optimized server"]
fn hundreds_of_silent_connections_do_not_block_a_handshake() {
    let data = tempfile::tempdir().expect("it works");
    let node = Process::serve(data.path(), &[]);
    let silent = || TcpStream::connect(node.peer_address()).expect("it works");
    let crowd: Vec<TcpStream> = std::iter::repeat_with(silent).take(600).collect();
    assert!(cluster_of(&node).0.is_some());
    drop(crowd);
}
