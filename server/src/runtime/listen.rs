//! Listening: what other nodes say comes in on the connections that they have dialled. Nothing that arrives is believed
//! before its frame's sum is right, and nobody is heard who is not of this cluster.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use replica::{Message, NodeId, Objection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_io_timeout::TimeoutReader;

use crate::net::tls::Duplex;
use crate::node::Node;
use crate::node::faults::apply_faults;
use crate::node::mailbox::{FromPeer, ToWorker, worker_of};
use crate::os::file_limit;
use crate::peer::credit::Credit;
use crate::peer::frame::{FRAME_BYTES, PeerFrame, STRANGER_FRAME_BYTES, encode, invalid, read, read_handshake};
use crate::peer::handshake::{FORM, Hello, MAGIC, Reply, Versions, Welcome, differences};
use crate::peer::lane::Lane;
use crate::peer::sequence::Sequence;
use crate::peer::transit::HeldUp;
use crate::peer::{CreditGuard, GUESTS, HANDSHAKE_TIMEOUT, REDIAL_TIME, SAY_AGAIN_TIME, SILENT_TIME, tune};

/// A peer that talks is noted as alive once in so many milliseconds.
const NOTE_ALIVE_MS: u64 = 100;
/// How long a node that is to join may take to answer at its own address.
const REACH_TIME: Duration = Duration::from_secs(1);
/// So many strangers may be greeting at once; for one more the one who has been at it for longest has to go. A node says
/// its greeting at once, so that hundreds who say nothing keep none away.
const STRANGERS: usize = 256;
const GUEST_TIME: Duration = Duration::from_secs(60);

/// Takes the connections of other nodes.
pub(crate) async fn accept(listener: TcpListener, node: Arc<Node>) {
    let strangers = file_limit::for_others(STRANGERS);
    let (mut doors, mut said_at) = (VecDeque::<Weak<Notify>>::with_capacity(strangers), None::<Instant>);
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                doors.retain(|door| door.strong_count() > 0);
                if doors.len() == strangers
                    && let Some(first) = doors.pop_front().and_then(|door| door.upgrade())
                {
                    first.notify_one();
                    if said_at.is_none_or(|at| at.elapsed() > SAY_AGAIN_TIME) {
                        said_at = Some(Instant::now());
                        tracing::warn!(
                            "{strangers} connections greet at the peer port at once: the first of them have to go"
                        );
                    }
                }
                let door = Rc::new(Notify::new());
                doors.push_back(Rc::downgrade(&door));
                let node = Arc::clone(&node);
                tokio::task::spawn_local(async move {
                    let met = tokio::select! {
                        met = timeout(HANDSHAKE_TIMEOUT, meet(stream, &node)) => met.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())),
                        () = door.notified() => Err(std::io::Error::new(ErrorKind::TimedOut, "others wait to greet")),
                    };
                    drop(door);
                    match met {
                        Ok(Some((stream, hello, sequence))) => hear(stream, hello, sequence, &node).await,
                        Ok(None) => {}
                        Err(why) => {
                            node.peers.counters.refused();
                            // Whoever is refused comes again and again; and an expired certificate has done so for longer
                            // each time.
                            let reason = why.to_string().replace(|letter: char| letter.is_ascii_digit(), "");
                            if node.peers.complaints_of_strangers.is_news(&format!("{} {reason}", from.ip())) {
                                tracing::warn!("a connection from {from} at the peer port was refused: {why}");
                            }
                        }
                    }
                });
            }
            Err(why) => {
                tracing::warn!("a peer connection could not be accepted: {why}");
                sleep(REDIAL_TIME).await;
            }
        }
    }
}

/// Who was greeted.
type Guest = (Box<dyn Duplex>, Hello, Sequence);

/// Greets whoever has dialled; nobody, if he goes without a word: he wanted to know whether anybody is there.
async fn meet(stream: TcpStream, node: &Node) -> std::io::Result<Option<Guest>> {
    let from = stream.peer_addr()?.ip();
    if stream.peek(&mut [0]).await? == 0 {
        return Ok(None);
    }
    tune(&stream)?;
    let tls = node.certificates.for_nodes();
    let (mut stream, no_node): (Box<dyn Duplex>, _) = match &tls {
        Some(tls) => tls.accept(stream).await?,
        None => (Box::new(stream), None),
    };
    let hello = read_hello(&mut stream).await?;
    let is_known = tls.as_ref().is_some_and(|tls| tls.is_mutual) || node.options.unprotected;
    let stranger = (!is_known && !from.to_canonical().is_loopback()).then(|| {
        "this node takes other machines only by --peer-tls-cert with certificates, or if started with --unprotected"
            .to_owned()
    });
    let cluster = node.view().members.cluster;
    let refused = no_node
        .or(stranger)
        .or_else(|| differences(hello.versions, hello.cluster, cluster))
        .or_else(|| nowhere(own_address(node)?, hello.peer_address));
    let is_itself = (hello.node, hello.incarnation) == (node.id, node.incarnation());
    if is_itself && own_address(node) == Some(hello.peer_address) {
        node.peers.met_itself.store(true, Ordering::Relaxed);
    }
    let in_use = objection(node, &hello).or_else(|| dismissed(node, &hello)).filter(|_| refused.is_none());
    let refused = match refused {
        None if in_use.is_none() => out_of_reach(node, &hello).await,
        refused => refused,
    };
    let why = refused.clone().or_else(|| in_use.clone());
    let reply = match (refused, in_use) {
        (Some(why), _) => Reply::Refused(why),
        (None, Some(why)) => Reply::InUse(why),
        (None, None) => Reply::Welcome(Welcome {
            versions: Versions::OURS,
            capabilities: node.slots.greeting(),
            cluster,
            node: node.id,
        }),
    };
    let salt = uuid::Uuid::new_v4().as_u64_pair().1;
    // Who joins looks whether he reaches this node there.
    stream.write_all(&encode(&(reply, salt, own_address(node)))).await?;
    stream.flush().await?;
    match why {
        Some(why) => {
            // Whether it is heard or not, the connection ends.
            let _ = stream.shutdown().await;
            Err(invalid(format!("node {} at {}: {why}", hello.node, hello.peer_address)))
        }
        None => {
            let sequence = Sequence::new(salt, hello.capabilities);
            Ok(Some((stream, hello, sequence)))
        }
    }
}

/// Why nobody takes a connection there, if it is so.
pub(crate) async fn cannot_reach(place: SocketAddr) -> Option<String> {
    match timeout(REACH_TIME, TcpStream::connect(place)).await {
        Ok(Ok(_)) => None,
        Ok(Err(why)) => Some(why.to_string()),
        Err(_) => Some("no answer".to_owned()),
    }
}

/// Why one that is no member yet must not become one: it would be given partitions, and hear of nothing.
async fn out_of_reach(node: &Node, hello: &Hello) -> Option<String> {
    if node.view().members.nodes.contains_key(&hello.node) {
        return None;
    }
    let place = hello.peer_address;
    let why = cannot_reach(place).await?;
    Some(format!(
        "{} cannot reach it at {place}, where it says that it listens ({why}): open the way there, or start it with --peer-advertise HOST:PORT",
        node.view().name(node.id)
    ))
}

async fn read_hello(stream: &mut Box<dyn Duplex>) -> std::io::Result<Hello> {
    let mut head = [0; MAGIC.len() + 1];
    stream.read_exact(&mut head).await?;
    match head.split_last() {
        Some((form, magic)) if magic == MAGIC && *form == FORM => Ok(read_handshake(stream).await?.0),
        Some((form, magic)) if magic == MAGIC => Err(invalid(format!(
            "it greets in form {form}, this node in form {FORM}: nodes of releases that far apart cannot talk"
        ))),
        _ => Err(invalid("it does not speak the peer protocol")),
    }
}

async fn hear(stream: Box<dyn Duplex>, hello: Hello, sequence: Sequence, node: &Arc<Node>) {
    let connection = node.peers.next_number();
    if let Err(why) = listen_to(stream, node, &hello, (connection, sequence)).await {
        let view = node.view();
        let member = view.members.nodes.contains_key(&hello.node).then(|| view.name(hello.node));
        node.peers.note_end("connection of", member.as_deref(), &why);
    }
    // One that has said nothing was only a greeting.
    if node.peers.with_callers(|callers| callers.ended(hello.node, connection)) {
        node.with_cluster(|cluster, now, out| cluster.lost(hello.node, now, out));
    }
}

async fn listen_to(
    stream: Box<dyn Duplex>,
    node: &Arc<Node>,
    hello: &Hello,
    (connection, mut sequence): (u64, Sequence),
) -> std::io::Result<()> {
    let (from, credit) = (hello.node, Credit::new(hello.lane));
    let (stream, back) = tokio::io::split(stream);
    let (telling, is_watched) = (Arc::clone(&credit), sequence.is_watched());
    // It ends with the connection.
    let _telling = Task(tokio::task::spawn_local(async move { telling.tell(back, is_watched).await }));
    let mut stream = BufReader::with_capacity(64 * 1024, Box::pin(TimeoutReader::new(stream)));
    stream.get_mut().as_mut().set_timeout_pinned(is_watched.then_some(SILENT_TIME));
    let is_member = || node.view().members.nodes.contains_key(&from);
    let mut guest = match is_member() {
        true => None,
        false => Some(node.peers.guests.try_acquire().map_err(|_| {
            let guests = file_limit::for_others(GUESTS);
            turned_away(format!("{guests} connections of nodes that are no members are open already"))
        })?),
    };
    let stays_until = Instant::now() + GUEST_TIME;
    let (mut noted_at_ms, mut is_told) = (0, false);
    loop {
        let (frame, bytes) = if guest.is_none() {
            read(&mut stream, &mut sequence, || FRAME_BYTES).await?
        } else {
            // It may have become a member by the time at which something comes.
            let limit_bytes = || if is_member() { FRAME_BYTES } else { STRANGER_FRAME_BYTES };
            let mut reading = std::pin::pin!(read(&mut stream, &mut sequence, limit_bytes));
            match timeout_at(stays_until, &mut reading).await {
                Ok(read) => read?,
                Err(_) if is_member() => reading.await?,
                Err(_) => return Err(turned_away("it has greeted, and not become a member")),
            }
        };
        let cut = node.peers.is_cut_from(from);
        let now_ms = node.now_ms();
        let is_noted = !cut && now_ms >= noted_at_ms + NOTE_ALIVE_MS;
        if is_noted {
            noted_at_ms = now_ms;
            note(node, hello, connection, now_ms)?;
            // One that was only cut off does not know that it has been removed, and goes on: it is told when it dials again.
            if let Some(why) = dismissed(node, hello) {
                return Err(invalid(why));
            }
        }
        guest = guest.filter(|_| !is_member());
        if guest.is_some() && !matches!(frame, PeerFrame::Gossip(_)) {
            node.peers.counters.strange();
            if !std::mem::replace(&mut is_told, true) {
                let address = hello.peer_address;
                tracing::warn!(
                    "node {from} at {address} is no member of the cluster (yet): what it asks for is dropped"
                );
            }
            if matches!(frame, PeerFrame::Core(_)) {
                // It has been dealt with.
                drop(credit.owe(bytes));
            }
            continue;
        }
        match frame {
            PeerFrame::Faults(ticket, faults) => {
                if node.options.faults {
                    apply_faults(node, faults);
                    node.peers.send_at_once(from, &PeerFrame::FaultsSet(ticket));
                }
                continue;
            }
            PeerFrame::FaultsSet(ticket) => {
                node.peers.with_faults_set(|set| {
                    set.entry(ticket).and_modify(|set| *set += 1);
                });
                continue;
            }
            PeerFrame::Core(message) => {
                let owed = credit.owe(bytes).ok_or_else(|| invalid("it has sent more than there was credit for"))?;
                let mut held_up = sequence.transit().map(|transit| transit.held_up()).unwrap_or_default();
                // What is large takes its time on a slow link, and nobody is taken for gone by it.
                held_up.is_given_up &= hello.lane == Lane::Requests;
                if !cut {
                    deliver(node, from, message, owed, held_up);
                }
            }
            _ if cut => continue,
            PeerFrame::Gossip(gossip) if !gossip.is_sound() => {
                return Err(invalid("it tells of a run of a node that no node comes to"));
            }
            PeerFrame::Gossip(gossip) => node.with_cluster(|cluster, now, out| cluster.receive(from, gossip, now, out)),
            PeerFrame::Publish(topic, channel, payload) => drop(node.pubsub.publish(topic, &channel, &payload)),
        }
        if is_noted {
            node.with_cluster(|cluster, now, out| cluster.heard(from, now, out));
        }
    }
}

/// Why one that has been greeted is not heard any further, though it has said nothing wrong.
fn turned_away(why: impl Into<String>) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::PermissionDenied, why.into())
}

/// A task that ends when this is dropped.
struct Task(tokio::task::JoinHandle<()>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Notes that a node talks, unless another has its id by now.
fn note(node: &Node, hello: &Hello, connection: u64, now_ms: u64) -> std::io::Result<()> {
    let objection = node.peers.with_callers(|callers| match hello.lane {
        Lane::Requests => callers.hear(hello.node, hello.peer_address, connection, now_ms).err(),
        Lane::Bulk => callers.objection(hello.node, hello.peer_address, now_ms),
    });
    match objection {
        Some(why) => Err(invalid(in_words(why, hello))),
        None => {
            node.peers.follow(hello.node, hello.peer_address);
            Ok(())
        }
    }
}

/// Where this node tells others to reach it.
fn own_address(node: &Node) -> Option<SocketAddr> {
    node.view().members.nodes.get(&node.id).map(|member| member.peer_address)
}

/// Why two nodes of which one is told of at no address cannot be in one cluster: a third one would not find it.
fn nowhere(ours: SocketAddr, theirs: SocketAddr) -> Option<String> {
    if ours.ip().is_unspecified() {
        return Some(format!(
            "this node tells others to reach it at {ours}, which is no address: start it with --advertise HOST, where they can"
        ));
    }
    theirs.ip().is_unspecified().then(|| {
        format!("it tells others to reach it at {theirs}, which is no address: start it with --advertise HOST, where they can")
    })
}

/// Why a node must not be let in.
fn objection(node: &Node, hello: &Hello) -> Option<String> {
    let now_ms = node.now_ms();
    node.peers
        .with_callers(|callers| callers.objection(hello.node, hello.peer_address, now_ms))
        .map(|objection| in_words(objection, hello))
}

/// Why a node that was a member must not go on as one: nobody would hear of what it is told.
fn dismissed(node: &Node, hello: &Hello) -> Option<String> {
    let members = &node.view().members;
    let was_one =
        members.nodes.contains_key(&hello.node) && members.current().all(|(current, _)| *current != hello.node);
    was_one.then(|| {
        let successor = members.nodes.iter().find(|(_, member)| member.replaces.contains(&hello.node));
        let what = match successor {
            Some((successor, _)) => format!("{} has taken its place", node.view().name(*successor)),
            None => "it was removed from the cluster".to_owned(),
        };
        format!(
            "{what} while it did not answer, and what it alone has taken since is not in the cluster: start it with an empty data directory and --join, or on its own directory with --alone to look at what it has"
        )
    })
}

fn in_words(objection: Objection, hello: &Hello) -> String {
    match objection {
        Objection::Mine => format!(
            "its node id {} is this node's own: a copied data directory must not run beside the original",
            hello.node
        ),
        Objection::InUse(address) => format!(
            "node id {} is in use at {address}: a copied data directory must not run beside the original; start this node with an empty one",
            hello.node
        ),
    }
}

/// A message from another node, for the worker that has the partition.
pub(crate) fn deliver(node: &Node, from: NodeId, message: Box<Message>, owed: CreditGuard, held_up: HeldUp) {
    let owner = worker_of(message.partition(), node.workers());
    node.tell(owner, ToWorker::Peer(FromPeer { from, message, owed, since: std::time::Instant::now(), held_up }));
}

#[cfg(test)]
mod tests {
    use super::nowhere;

    #[test]
    fn a_node_that_is_told_of_at_no_address_meets_nobody() {
        let address = |text: &str| text.parse().expect("an address");
        let well = address("10.0.0.1:17001");
        assert_eq!(nowhere(well, address("[::1]:1")), None);
        for none in ["0.0.0.0:17001", "[::]:17001"].map(address) {
            let why = nowhere(none, well).expect("others could not reach it");
            assert!(why.starts_with(&format!("this node tells others to reach it at {none}")), "{why}");
            let why = nowhere(well, none).expect("others could not reach it");
            assert!(why.starts_with("it tells") && why.contains("--advertise HOST"), "{why}");
        }
    }
}
