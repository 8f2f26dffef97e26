//! Rights end when they are revoked, and a user's command moves only keys that the user may write.

use std::io::{BufRead as _, BufReader, Read as _};

use crate::device_sync::{HTTP, until};
use crate::support::{Http, Process, basic, free_address, in_memory, logged_in, request, three_spread_nodes};

const GRANT: &str = "ACL SETUSER app reset on >secret ~* &* +@all";

#[test]
#[ignore = "long: needs an optimized server"]
fn event_stream_ends_with_its_rights() {
    let node = in_memory(&HTTP);
    let mut admin = node.client();
    admin.run("DOT.BUCKET SET k FEED 1h");
    admin.until("DOT.CHANGES k $", |reply| !reply.contains("TRYAGAIN"));
    for route in ["/changes?prefix=k", "/merges"] {
        for revoke in [
            "ACL SETUSER app off",
            "ACL SETUSER app resetpass >new",
            "ACL SETUSER app -@all",
            "ACL DELUSER app",
            "CLIENT KILL USER app",
        ] {
            admin.run_all(&format!("{GRANT}; DEL k-later"));
            let head = format!("GET {route} HTTP/1.0\r\nAuthorization: {}\r\n\r\n", basic("app"));
            let mut stream = BufReader::new(Http::of(&node).begin(head.as_bytes()));
            let mut text = String::new();
            stream.read_line(&mut text).unwrap();
            admin.run_all(&format!("{revoke}; SET k-later 1"));
            stream.read_to_string(&mut text).unwrap();
            assert!(text.contains("revoked") && !text.contains(r#""k-later","changed""#), "{route} {revoke}: {text}");
        }
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn blocked_command_and_monitor_end_with_their_rights() {
    let node = in_memory(&HTTP);
    let mut admin = node.client();
    let until_blocked = || until(|| node.client().info("blocked_clients") == "1");
    admin.run("XGROUP CREATE s g $ MKSTREAM");
    for command in [
        "BLPOP l 0",
        "BLMOVE l m LEFT LEFT 0",
        "XREAD BLOCK 0 STREAMS s $",
        "DOT.WITH R 1 BLPOP l 0",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
    ] {
        admin.run_all(&format!("{GRANT}; XGROUP SETID s g $"));
        let mut user = logged_in(&node, "app");
        user.send(&request(&command.split(' ').collect::<Vec<_>>()));
        until_blocked();
        admin.run_all("ACL SETUSER app resetkeys; RPUSH l private; XADD s * f private");
        let reply = user.receive_text();
        assert!(reply.contains("NOPERM"), "{command}: {reply}");
        assert_eq!(admin.run("LPOP l"), "private");
    }

    admin.run(GRANT);
    std::thread::scope(|scope| {
        let pop = scope.spawn(|| {
            Http::of(&node).call(
                "POST",
                "/command",
                &[("Authorization", &basic("app")), ("Content-Type", "application/json")],
                br#"["BLPOP", "l", "0"]"#,
            )
        });
        until_blocked();
        admin.run("ACL SETUSER app off");
        assert_eq!(pop.join().unwrap().status, 403);
    });

    admin.run(GRANT);
    let mut monitor = logged_in(&node, "app");
    monitor.run("MONITOR");
    admin.run("ACL SETUSER app -monitor");
    assert!(monitor.is_closed());
}

#[test]
#[ignore = "long: needs an optimized server"]
fn command_moves_only_keys_that_its_user_may_write() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_spread_nodes(data.path());
    let mut admin = nodes[0].client();
    admin.run("MSET app:1 x billing:{app:2} x");
    for (rules, commands) in [
        ("~app:* +@read +eval_ro", "EVAL_RO return(redis.call('DBSIZE')) 0"),
        ("~* +@read +eval_ro", "EVAL_RO return(1) 2 app:1 app:2"),
        ("%R~* +@all", "WATCH app:1; MULTI; GET app:2; EXEC"),
        ("~app:* +@all", "EVAL return(redis.call('KEYS','*')) 0"),
        ("~job:a* +@all", "BLMOVE job:a1 job:a2 LEFT LEFT 1"),
        ("~app:* +@all", "EVAL return(1) 2 app:{x:1} app:{x:2}"),
        ("~app:* +@all", "EVAL return(1) 2 app:1 app:2"),
        ("~app:* +@all", "DOT.SLOTS GATHER ALL"),
        ("~app:* +@all", "DOT.BUCKET SET billing: ONESLOT"),
    ] {
        admin.run(&format!("ACL SETUSER app reset on >secret {rules}"));
        let mut user = logged_in(&nodes[0], "app");
        let replies: String = commands.split("; ").map(|command| user.run(command)).collect();
        assert!(replies.contains("may not write"), "{rules}: {commands}: {replies}");
        assert_eq!(admin.info("gathered"), "");
    }
    admin.run("DEL billing:{app:2}");
    assert_eq!(logged_in(&nodes[0], "app").run("EVAL return(1) 2 app:1 app:2"), "1");
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn starting_node_admits_no_http_request_of_a_user_that_was_removed_in_its_absence() {
    let (data, http, listen) = (tempfile::tempdir().unwrap(), free_address(), free_address());
    let a = Process::serve(&data.path().join("a"), &[]);
    let seed = a.peer_address();
    let start = || Process::serve(&data.path().join("b"), &["--join", &seed, "--listen", &listen, "--http", &http]);
    let mut b = start();
    assert_eq!(a.client().run(GRANT), "OK");
    b.terminate();
    b.wait();
    assert_eq!(a.client().run("ACL DELUSER app"), "1");
    std::thread::scope(|scope| {
        let starting = scope.spawn(start);
        while std::net::TcpStream::connect(&http).is_err() {
            assert!(!starting.is_finished() || std::net::TcpStream::connect(&http).is_ok());
        }
        let response = Http(http.clone()).call("PUT", "/kv/k", &[("Authorization", &basic("app"))], b"v");
        assert_eq!(response.status, 401);
    });
}
