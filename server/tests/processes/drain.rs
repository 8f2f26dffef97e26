//! A node that is asked to end: what is under way is answered, nobody new comes in, the others hear of it, systemd too.

use std::io::Read as _;
use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use crate::support::{Http, Process, request, three_nodes};

/// Sends a command behind a PING: when that is answered, the command has begun.
fn start_command(client: &mut crate::support::Client, command: &[&str]) {
    client.send(&[request(&["PING"]), request(command)].concat());
    assert_eq!(client.receive_text(), "PONG");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn shutdown_finishes_commands_in_flight_and_refuses_new_connections() {
    let data = tempfile::tempdir().unwrap();
    let [mut a, b, _c] = three_nodes(data.path());
    let mut client = a.client();
    assert_eq!(client.run("SET k 0"), "OK");
    // Every message between nodes takes a while: so does a write.
    assert_eq!(client.run("DOT.FAULT DELAY 400"), "OK");
    let mut idle = a.client();
    assert_eq!(idle.run("PING"), "PONG");
    let began = Instant::now();
    start_command(&mut client, &["SET", "k", "1"]);
    a.terminate();
    // A client that has asked for nothing is let go at once, but not before the port is closed: it would come back by
    // it.
    assert!(idle.is_closed());
    assert!(std::net::TcpStream::connect(&a.address).is_err(), "nobody new comes in");
    assert_eq!(client.receive_text(), "OK");
    assert!(began.elapsed() >= Duration::from_millis(300), "it was under way");
    assert!(client.is_closed());
    assert!(a.wait().success());
    assert!(a.log().contains("finishing the commands in flight"), "{}", a.log());
    let mut at_b = b.client();
    at_b.run("DOT.FAULT HEAL");
    assert_eq!(at_b.until("GET k", |value| value == "1"), "1");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn blocked_clients_and_subscribers_do_not_delay_shutdown() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Process::serve(data.path(), &["--drain-ms", "600000", "--http", "127.0.0.1:0"]);
    let (mut blocked, mut following) = (node.client(), node.client());
    start_command(&mut blocked, &["BLPOP", "nothing", "0"]);
    following.run("SUBSCRIBE news");
    // Merges over HTTP never end by themselves either.
    let mut merges = Http::of(&node).follow_merges();
    merges.read_exact(&mut [0; 12]).unwrap();
    node.terminate();
    assert!(blocked.is_closed() && following.is_closed());
    assert!(node.wait().success());
}

#[test]
#[ignore = "long: needs an optimized server"]
fn drain_stops_at_drain_ms_or_a_second_signal() {
    let data = tempfile::tempdir().unwrap();
    for (drain_ms, signals) in [("100", 1), ("600000", 2)] {
        let flags = ["--drain-ms", drain_ms, "--name", "a"];
        let mut a = Process::serve(&data.path().join(drain_ms), &flags);
        let join = a.peer_address();
        let _b = Process::serve(&data.path().join(format!("{drain_ms}b")), &["--join", &join, "--name", "b"]);
        let mut client = a.client();
        client.until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 2);
        assert_eq!(client.run("CONFIG SET timeout-ms 600000"), "OK");
        assert_eq!(client.run("DOT.FAULT DELAY 60000"), "OK");
        start_command(&mut client, &["DOT.WITH", "W", "2", "SET", "k", "v"]);
        a.terminate();
        if signals == 2 {
            let deadline = Instant::now() + crate::support::TIMEOUT;
            while std::net::TcpStream::connect(&a.address).is_ok() {
                assert!(Instant::now() < deadline, "it takes new clients");
                std::thread::sleep(Duration::from_millis(5));
            }
            a.terminate();
        }
        assert!(a.wait().success());
        // That the other is not heard any more may have been noticed first: then it was answered.
        while !client.is_closed() {}
        a.until_logged("all acknowledged writes are on disk");
        let gave_up = a.log().contains("some connections did not finish within --drain-ms");
        assert_eq!(gave_up, signals == 1, "{}", a.log());
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn peers_stop_routing_to_a_node_that_shuts_down() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, mut c] = three_nodes(data.path());
    let mut at_a = a.client();
    at_a.until("INFO Dotted", |info| {
        info.lines().any(|line| line.starts_with("alive:") && line.matches(',').count() == 2)
    });
    let mut at_c = c.client();
    start_command(&mut at_c, &["SHUTDOWN"]);
    at_a.until("INFO Dotted", |info| !info.lines().any(|line| line.starts_with("alive:") && line.contains('c')));
    assert!(c.wait().success());
    // Nobody waits for it.
    for n in 0..50 {
        assert_eq!(at_a.run(&format!("SET k{n} v")), "OK");
        assert_eq!(b.client().run(&format!("GET k{n}")), "v");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn systemd_is_notified_of_ready_and_stopping() {
    let data = tempfile::tempdir().unwrap();
    let path = data.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(crate::support::TIMEOUT)).unwrap();
    let environment = [("NOTIFY_SOCKET", path.to_str().unwrap())];
    let mut node = Process::try_serve_with(data.path(), &["--in-memory"], &environment).unwrap();
    let mut told = [0; 256];
    let mut next = || {
        let read = socket.recv(&mut told).unwrap();
        String::from_utf8_lossy(&told[..read]).into_owned()
    };
    assert_eq!(next(), "READY=1");
    assert_eq!(node.client().run("PING"), "PONG");
    node.terminate();
    assert_eq!(next(), "STOPPING=1\nEXTEND_TIMEOUT_USEC=6250000");
    assert!(node.wait().success());
}

/// With `--durability interval`, a node that stops while its disk is behind must also write the edits that are still
/// staged.
#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn acknowledged_writes_survive_a_shutdown_under_load() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Process::serve(data.path(), &["--durability", "interval"]);
    let value = vec![b'x'; 4_096];
    let writers: Vec<_> = (0..6)
        .map(|writer| {
            let (mut client, value) = (node.client(), value.clone());
            std::thread::spawn(move || {
                let mut answered = Vec::new();
                loop {
                    let keys: Vec<String> = (0..32).map(|n| format!("{writer}-{}", answered.len() + n)).collect();
                    let commands = keys.iter().flat_map(|key| request(&[b"SET", key.as_bytes(), &value]));
                    if !client.try_send(&commands.collect::<Vec<_>>()) {
                        return answered;
                    }
                    for key in keys {
                        match client.try_receive_text() {
                            Some(said) if said == "OK" => answered.push(key),
                            _ => return answered,
                        }
                    }
                }
            })
        })
        .collect();
    node.client().until("EXISTS 0-128", |said| said == "1");
    std::thread::sleep(Duration::from_millis(700));
    node.terminate();
    assert!(node.wait().success());
    let answered: Vec<String> = writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect();
    assert!(answered.len() > 100);
    let node = Process::serve(data.path(), &[]);
    let mut client = node.client();
    let lost = answered.iter().filter(|key| client.run(&format!("EXISTS {key}")) != "1").count();
    assert_eq!(lost, 0, "of {}", answered.len());
}

#[test]
fn copy_that_starts_right_after_a_shutdown_takes_a_new_incarnation() {
    let data = tempfile::tempdir().unwrap();
    let run = |directory: &std::path::Path| {
        let mut node = Process::serve(directory, &[]);
        let incarnation: u32 = node.client().info("incarnation").parse().unwrap();
        node.terminate();
        assert!(node.wait().success());
        incarnation
    };
    let original = data.path().join("original");
    let mut previous = run(&original);
    for name in ["first", "second", "third"] {
        let copy = data.path().join(name);
        assert!(std::process::Command::new("cp").arg("-r").args([&original, &copy]).status().unwrap().success());
        let incarnation = run(&copy);
        assert!(incarnation > previous, "the {name} copy runs as {incarnation}, after {previous}");
        previous = incarnation;
    }
}
