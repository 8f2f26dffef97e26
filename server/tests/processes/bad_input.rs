//! Bad input of every kind: a clear error, nothing lost, and the server goes on.

use crate::support::{Process, dotted_path, in_memory, request};
use causal::{CausalContext, Token};
use replica::{Actor, Dot, Incarnation, NodeId};

/// A forged context that covers future writes would delete each of them after it is acknowledged.
#[test]
#[ignore = "long: needs an optimized server"]
fn forged_context_is_refused_and_hides_no_later_write() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &[]);
    let mut client = node.client();
    let actor = Actor {
        node: NodeId(client.info("node_id").parse().unwrap()),
        incarnation: Incarnation(client.info("incarnation").parse().unwrap()),
    };
    let to_come: CausalContext<Actor> = (1..1_000).map(|counter| Dot::new(actor, counter)).collect();
    let place = [&4_u32.to_be_bytes()[..], b"cartv"].concat();
    let made_up = Token::new(to_come).to_text(&place).unwrap();
    let refused = client.run(&format!("DOT.SET cart {made_up} poison"));
    assert_eq!(refused, "BADCONTEXT the context carries no seal, and only sealed ones are accepted");
    assert_eq!(client.run("SET cart milk"), "OK");
    assert_eq!(client.run("GET cart"), "milk");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn malformed_frame_gets_a_protocol_error_and_closes_only_its_connection() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &[]);
    let frames: [&[u8]; 6] = [
        b"*1\r\n+PING\r\n",
        b"*1\r\n$-5\r\n",
        b"*99999999999\r\n",
        b"*1\r\n$9999999999999\r\n",
        b"*abc\r\n",
        b"SET \"x\r\n",
    ];
    for frame in frames {
        let mut client = node.client();
        client.send(frame);
        let reply = client.receive_raw();
        assert!(reply.starts_with("-ERR Protocol error"), "{frame:?}: {reply}");
        assert!(client.is_closed());
    }
    let mut deep = node.client();
    deep.try_send(&b"*1\r\n".repeat(50_000));
    assert!(deep.receive_raw().starts_with("-ERR Protocol error"));
    assert_eq!(node.client().run("PING"), "PONG");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn invalid_commands_arities_types_and_numbers_get_the_expected_errors() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &["--max-value-bytes", "1000"]);
    let mut client = node.client();
    client.run("SET s text");
    client.run("SADD set m");
    let long = "v".repeat(1_001);
    for (command, reply) in [
        ("NOSUCH a b", "ERR unknown command 'NOSUCH', with args beginning with: 'a' 'b' "),
        ("GET", "ERR wrong number of arguments for 'get' command"),
        ("GET a b", "ERR wrong number of arguments for 'get' command"),
        ("SADD s m", "WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("GET set", "WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("HGET set f", "WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("INCR s", "ERR value is not an integer or out of range"),
        ("INCRBY n 1.5", "ERR value is not an integer or out of range"),
        ("SELECT 16", "ERR DB index is out of range"),
        ("HELLO 4", "NOPROTO unsupported protocol version"),
        ("SET s v WRONG", "ERR syntax error"),
        ("SCAN x", "ERR invalid cursor"),
        ("DOT.WITH R 4 W 1 GET s", "ERR the key has 1 owners: R, PR, W, PW and DW cannot be higher than that"),
        ("DOT.SET s rubbish v", "BADCONTEXT the context is damaged or not a context at all"),
        ("DOT.FAULT CUT nobody", "ERR no node is called 'nobody'"),
        (
            "CONFIG SET timeout-ms x",
            "ERR CONFIG SET failed (possibly related to argument 'timeout-ms') - timeout-ms takes a number of whole milliseconds, or a duration such as 5s",
        ),
    ] {
        assert_eq!(client.run(command), reply, "{command}");
    }
    let over = client.run(&format!("SET s {long}"));
    assert_eq!(over, "ERR a value of 1001 bytes is over the limit of 1000 (CONFIG SET max-value-bytes changes it)");
    let key = client.run(&format!("SET {} v", "k".repeat(20_000)));
    assert!(key.contains("over the limit of 16384"), "{key}");
    let channel = "c".repeat(20_000);
    for command in ["PUBLISH % m", "SPUBLISH % m", "SUBSCRIBE ok %", "PSUBSCRIBE %", "SSUBSCRIBE %"] {
        let refused = client.run(&command.replace('%', &channel));
        assert!(refused.starts_with("ERR") && refused.contains("channel of 20000 bytes"), "{command}: {refused}");
    }
    assert_eq!(client.run("SET max 9223372036854775807"), "OK");
    assert_eq!(client.run("INCR max"), "ERR increment or decrement would overflow");
    assert_eq!(client.run("GET max"), "9223372036854775807");
    assert_eq!(client.run("GET s"), "text");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn context_token_is_bound_to_its_cell_and_replaces_only_the_siblings_read() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &[]);
    let mut client = node.client();
    let context = |reply: String| reply.lines().next().unwrap().to_owned();
    let first = context(client.run("DOT.SET cart - milk"));
    assert!(first.len() <= 100);
    let second = client.run("DOT.SET cart - bread");
    assert!(second.ends_with("\n2"), "neither had seen the other: {second}");
    let refused = client.run(&format!("DOT.SET other {first} v"));
    assert_eq!(refused, "BADCONTEXT the context was read from another key, field or member");
    assert_eq!(
        client.run(&format!("DOT.DEL cart {first} FIELD f")),
        "BADCONTEXT the context was read from another key, field or member"
    );
    let mut damaged = first.clone().into_bytes();
    damaged[20] ^= 1;
    assert!(client.call(&[b"DOT.DEL".as_slice(), b"cart", &damaged]).starts_with("BADCONTEXT"));
    assert_eq!(client.run(&format!("DOT.SET cart {first} tea IFCURRENT")), "(nil)", "the bread was not read");
    // The answer to a write speaks of that write alone: the bread survives.
    assert!(client.run(&format!("DOT.SET cart {first} eggs")).ends_with("\n2"));
    let values = client.run("DOT.GET cart");
    assert!(values.contains("eggs") && values.contains("bread") && !values.contains("milk"), "{values}");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn garbage_on_the_peer_port_leaves_the_node_serving() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &[]);
    for bytes in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"DOTTED\x01\xff\xff\xff\xff", b"DOTTED\x09", &request(&["PING"])] {
        let mut peer = crate::support::Client::connect(&node.peer_address());
        peer.send(&[bytes, &[0; 64]].concat());
    }
    assert_eq!(node.client().run("PING"), "PONG");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn half_closed_connection_still_gets_its_replies() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &[]);
    let mut client = node.client();
    client.send(b"SET k v\r\nGET k\r\n");
    client.shutdown_write();
    assert_eq!(client.receive_text(), "OK");
    assert_eq!(client.receive_text(), "v");
    assert!(client.is_closed());
}

/// A web page may have a browser send anything anywhere; the lines of its body were carried out as inline commands.
#[test]
#[ignore = "long: needs an optimized server"]
fn http_request_on_the_resp_port_is_closed_before_its_body_runs_as_commands() {
    let node = in_memory(&[]);
    node.client().run("SET k v");
    for request in ["POST / HTTP/1.1\r\nX: y\r\n\r\nFLUSHALL\r\n", "GET / HTTP/1.1\r\nHost: here\r\n\r\nFLUSHALL\r\n"] {
        let mut client = node.client();
        client.send(request.as_bytes());
        while !client.receive_text().contains("HTTP request on the RESP port") {}
        assert!(client.is_closed());
    }
    assert_eq!(node.client().run("GET k"), "v");
}

#[test]
#[ignore = "needs a network interface other than loopback, and Linux"]
fn without_a_password_remote_clients_get_a_denied_error() {
    let listed = std::process::Command::new("hostname").arg("-I").output().expect("hostname runs").stdout;
    let own = String::from_utf8_lossy(&listed).split_whitespace().find_map(|it| it.parse::<std::net::Ipv4Addr>().ok());
    let own = own.expect("an IPv4 address other than loopback");
    let data = tempfile::tempdir().unwrap();
    let serve = |name: &str, more: &[&str]| {
        let listen = format!("{own}:0");
        let flags = [&["--in-memory", "--listen", &listen], more].concat();
        Process::serve(&data.path().join(name), &flags)
    };
    let closed = serve("closed", &[]);
    let mut refused = closed.client();
    assert!(refused.receive_text().starts_with("DENIED this node has no password"));
    assert!(refused.is_closed());
    // The tools send several commands at once, and are answered once.
    for tool in ["status", "bench"] {
        let mut command = std::process::Command::new(dotted_path());
        let said = command.args([tool, "--node", &closed.address]).output().expect("it runs");
        let why = String::from_utf8_lossy(&said.stderr);
        assert!(!said.status.success() && why.contains("DENIED this node has no password"), "{tool}: {why}");
    }
    let (open, asks) = (serve("open", &["--unprotected"]), serve("asks", &["--requirepass", "sesame"]));
    assert_eq!(open.client().run("PING"), "PONG");
    assert_eq!(asks.client().run("AUTH sesame"), "OK");
}

/// Deeply nested `DOT.WITH` must not overflow the stack.
#[test]
#[ignore = "long: needs an optimized server"]
fn deeply_nested_dot_with_is_refused_without_a_stack_overflow() {
    let folder = tempfile::tempdir().expect("a directory");
    let node = Process::serve(folder.path(), &[]);
    let mut client = node.client();
    let nested = vec!["DOT.WITH"; 200_000];
    for begin in [&["COMMAND", "GETKEYS"][..], &[]] {
        assert_eq!(client.run("MULTI"), "OK");
        let refused = client.call(&[begin, &nested[..]].concat());
        assert!(!refused.is_empty());
        client.run("EXEC");
        let refused = client.call(&[begin, &nested[..]].concat());
        assert!(refused.starts_with("ERR"), "{refused}");
    }
    assert_eq!(client.run("PING"), "PONG");
}

/// Group names are part of record keys, and the engine aborts on keys over 64 KiB.
#[test]
#[ignore = "long: needs an optimized server"]
fn oversized_group_and_consumer_names_are_refused_without_a_crash() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &[]);
    let (mut client, long) = (node.client(), "x".repeat(70_000));
    assert_eq!(client.run("XGROUP CREATE s g 0 MKSTREAM"), "OK");
    assert_eq!(client.run("XADD s 1-1 n 1"), "1-1");
    let commands: [&[&str]; 9] = [
        &["XPENDING", "s", &long],
        &["XACK", "s", &long, "1-1"],
        &["XGROUP", "CREATE", "s", &long, "0"],
        &["XGROUP", "CREATECONSUMER", "s", "g", &long],
        &["XINFO", "CONSUMERS", "s", &long],
        &["XCLAIM", "s", "g", &long, "0", "1-1", "FORCE"],
        &["XAUTOCLAIM", "s", "g", &long, "0", "0"],
        &["XREADGROUP", "GROUP", "g", &long, "STREAMS", "s", ">"],
        &["EVAL", "return redis.call('XREADGROUP','GROUP',ARGV[1],'c','STREAMS',KEYS[1],'>')", "1", "s", &long],
    ];
    for command in commands {
        let said = client.call(command);
        assert!(said.contains("is over the limit of 16384"), "{}: {said}", command[0]);
    }
    assert_eq!(client.run("XLEN s"), "1");
}

/// Idle connections must not use up the file descriptors that the storage needs.
#[test]
#[ignore = "long: needs an optimized server"]
fn client_limit_leaves_file_descriptors_for_storage() {
    let data = tempfile::tempdir().unwrap();
    let mut command = std::process::Command::new("sh");
    command.args(["-c", r#"ulimit -n 300 && exec "$0" serve --listen 127.0.0.1:0 --durability none --data "$1""#]);
    command.arg(dotted_path()).arg(data.path());
    let node = Process::run(command).unwrap();
    let mut client = node.client();
    let mut idle: Vec<_> = (0..350).map(|_| node.client()).collect();
    assert_eq!(idle[349].receive_text(), "ERR max number of clients reached");
    node.until_logged("accepting at most 150 clients, not 10000");
    let value = "v".repeat(100_000);
    (0..600).for_each(|n| assert_eq!(client.call(&["SET", &format!("k{n}"), &value]), "OK"));
}

/// A node that is started with a password must not accept clients without one.
#[test]
#[ignore = "long: needs an optimized server"]
fn requirepass_overridden_by_the_acl_file_fails_the_start() {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("users.acl");
    let serve = |line: &str| {
        std::fs::write(&file, line).unwrap();
        Process::try_serve(&data.path().join("node"), &["--aclfile", file.to_str().unwrap(), "--requirepass", "new"])
    };
    for line in ["user default on nopass ~* &* +@all\n", "user default on >old ~* &* +@all\n"] {
        let why = serve(line).err().unwrap();
        assert!(why.contains("remove one of the two"), "{why}");
    }
}
