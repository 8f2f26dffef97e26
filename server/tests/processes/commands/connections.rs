//! What a connection sees: order, waiting, pauses, passwords, and its end.

use std::time::{Duration, Instant};

use super::ThreeNodes;
use crate::support::{Client, Process, in_memory, request};

/// Commands that read and then write had two rounds, and whatever was sent behind them overtook the second one.
#[test]
#[ignore = "long: needs an optimized server"]
fn pipelined_command_sees_the_effect_of_an_earlier_multi_round_command() {
    let three = ThreeNodes::start();
    for at in 0..3 {
        let mut client = three.client(at);
        for turn in 0..2 {
            let key = |name: &str| format!("{name}{at}.{turn}");
            let (a, d, w, ww) = (key("a"), key("d"), key("w"), key("ww"));
            let said = client.run_pipeline(&[
                &format!("SADD {a} x y"),
                &format!("SUNIONSTORE {d} {a}"),
                &format!("SCARD {d}"),
                &format!("SET {w} v"),
                &format!("RENAME {w} {ww}"),
                &format!("GET {ww}"),
                &format!("GET {w}"),
                "FLUSHALL",
                "DBSIZE",
                &format!("SADD {a} z"),
                &format!("SUNIONSTORE {d} {a}"),
                "MULTI",
                &format!("SCARD {d}"),
                "EXEC",
            ]);
            let expected = ["2", "2", "2", "OK", "OK", "v", "(nil)", "OK", "0", "1", "1", "OK", "QUEUED", "1"];
            assert_eq!(said, expected, "at node {at}");
        }
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn monitor_that_does_not_read_is_disconnected() {
    let node = in_memory(&[]);
    let mut monitor = node.client();
    assert_eq!(monitor.run("MONITOR"), "OK");
    let mut client = node.client();
    let list = client.run("CLIENT LIST");
    assert!(list.lines().any(|line| line.contains("flags=O ")), "{list}");
    // One large value is no reason.
    let big = vec![b'x'; 16 * 1024 * 1024];
    for _ in 0..4 {
        assert_eq!(client.call(&[&b"SET"[..], b"k", &big]), "OK");
    }
    assert!(client.run("CLIENT LIST").contains("flags=O "));
    // More than waits for anybody, of commands and of bytes.
    let words = vec![&[b'x'; 1024][..]; 1024];
    let mset: Vec<&[u8]> = [&b"MSET"[..]].into_iter().chain(words).collect();
    for _ in 0..64 {
        assert_eq!(client.call(&mset), "OK");
    }
    client.until("CLIENT LIST", |list| !list.contains("flags=O "));
    while monitor.try_receive_text().is_some() {}
    assert!(monitor.is_closed());
    assert_eq!(client.run("PING"), "PONG");
}

/// If all blocked clients were woken at once, the quickest would get every job.
#[test]
#[ignore = "long: needs an optimized server"]
fn blocked_clients_are_served_in_fifo_order() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &["--workers", "2"]);
    let mut client = node.client();
    let mut wait = |command: &[&str], place: usize| {
        let mut waiting = node.client();
        waiting.send(&request(command));
        client.until("INFO Clients", |info| info.contains(&format!("blocked_clients:{place}\r")));
        waiting
    };
    // One that waits for another type holds nobody up.
    let mut ranked = wait(&["BZPOPMIN", "jobs", "0"], 1);
    let mut workers: Vec<Client> = (2..10).map(|place| wait(&["BLPOP", "other", "jobs", "jobs", "0"], place)).collect();
    for job in 0..40 {
        client.run(&format!("RPUSH jobs {job}"));
        let worker = &mut workers[job % 8];
        assert_eq!(worker.receive_text(), format!("jobs\n{job}"));
        worker.send(&request(&["BLPOP", "jobs", "0"]));
        client.until("INFO Clients", |info| info.contains("blocked_clients:9\r"));
    }
    client.run("RPUSH jobs a b c d e f g h");
    // Elements that are pushed together reach the first waiters in any order.
    let mut given: Vec<String> = workers.iter_mut().map(|worker| worker.receive_text().replace("jobs\n", "")).collect();
    given.sort();
    assert_eq!(given.concat(), "abcdefgh");
    client.run("ZADD jobs 1 m");
    assert_eq!(ranked.receive_text(), "jobs\nm\n1");
}

#[test]
fn client_unblock_releases_a_blocked_client() {
    let node = in_memory(&[]);
    let (mut waiting, mut client) = (node.client(), node.client());
    let id = waiting.run("CLIENT ID");
    assert_eq!(client.run(&format!("CLIENT UNBLOCK {id}")), "0", "it does not wait");
    for (command, how, answer) in [
        (["BLPOP", "jobs", "0"].as_slice(), "", "(nil)"),
        (&["BLPOP", "jobs", "0"], "ERROR", "UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        (&["XREAD", "BLOCK", "0", "STREAMS", "s", "$"], "TIMEOUT", "(nil)"),
    ] {
        waiting.send(&request(command));
        client.until(format!("CLIENT UNBLOCK {id} {how}").trim(), |said| said == "1");
        assert_eq!(waiting.receive_text(), answer);
    }
    assert_eq!(client.run("LPUSH jobs one"), "1");
    assert_eq!(client.run("LLEN jobs"), "1", "nobody waits any more");
}

/// Each of a hundred thousand keys was asked in its turn, and the time to wait began behind them.
#[test]
#[ignore = "long: needs an optimized server"]
fn blpop_on_many_keys_honours_its_timeout() {
    let node = in_memory(&[]);
    let mut client = node.client();
    let keys = (0..20_000).map(|n| format!("k{n}"));
    let command: Vec<String> = ["BLPOP".to_owned()].into_iter().chain(keys).chain(["0.05".to_owned()]).collect();
    let began = Instant::now();
    assert_eq!(client.call(&command), "(nil)");
    assert!(began.elapsed() < Duration::from_secs(10));
}

#[test]
fn client_reply_off_and_skip_suppress_replies() {
    let node = in_memory(&[]);
    let mut client = node.client();
    let commands = [
        "CLIENT REPLY OFF",
        "SET a 1",
        "NOSUCH",
        "BLPOP nothing 0.01",
        "CLIENT REPLY ON",
        "CLIENT REPLY SKIP",
        "INCR a",
        "CLIENT REPLY SKIP",
        "BLPOP nothing 0.01",
        "GET a",
        "CLIENT REPLY SKIP",
        "CLIENT REPLY ON",
        "GET a",
    ];
    for command in commands {
        client.send(&request(&command.split(' ').collect::<Vec<_>>()));
    }
    assert_eq!([(); 4].map(|()| client.receive_text()), ["OK", "2", "OK", "2"]);
    assert_eq!(client.run("PING"), "PONG");
}

#[test]
fn client_pause_holds_commands_until_unpause_or_its_timeout() {
    let node = in_memory(&[]);
    let (mut client, mut other) = (node.client(), node.client());
    assert_eq!(other.run("CLIENT PAUSE 600000 WRITE"), "OK");
    let commands = ["GET a", "SET a 1", "MULTI", "INCR a", "EXEC"];
    let bytes: Vec<u8> = commands.iter().flat_map(|it| request(&it.split(' ').collect::<Vec<_>>())).collect();
    client.send(&bytes);
    assert_eq!([client.receive_text(), other.run("GET a")], ["(nil)", "(nil)"], "only reads are carried out");
    assert_eq!(other.run("CLIENT UNPAUSE"), "OK");
    assert_eq!([(); 4].map(|()| client.receive_text()), ["OK", "OK", "QUEUED", "2"]);
    // Whoever has paused all others can let them go on.
    assert_eq!(other.run("CLIENT PAUSE 600000"), "OK");
    client.send(&request(&["GET", "a"]));
    let mut newcomer = node.client();
    assert!(newcomer.run("HELLO 2").contains("redis"), "who comes to end it has to say who he is first");
    assert_eq!(newcomer.run("CLIENT UNPAUSE"), "OK");
    assert_eq!(client.receive_text(), "2");
    // One that ends by itself.
    assert_eq!(other.run("CLIENT PAUSE 20"), "OK");
    assert_eq!(client.run("GET a"), "2");
}

#[test]
fn requirepass_refuses_commands_and_large_requests_before_auth() {
    let node = in_memory(&["--requirepass", "secret"]);
    let mut client = Client::connect(&node.address);
    assert_eq!(client.run("GET k"), "NOAUTH Authentication required.");
    assert!(client.run("AUTH wrong").starts_with("WRONGPASS"));
    assert!(client.run("HELLO 3").starts_with("NOAUTH"));
    assert_eq!(client.run("AUTH secret"), "OK");
    assert_eq!(client.run("SET k v"), "OK");
    let mut other = Client::connect(&node.address);
    assert!(other.run("HELLO 2 AUTH default secret").contains("redis"));
    // Whoever has not said who it is may send little.
    let mut stranger = Client::connect(&node.address);
    stranger.send(b"*1000\r\n");
    assert!(stranger.receive_text().contains("unauthenticated multibulk length"));
}

/// Each of these waited for ever, or for a key of another type.
#[test]
fn key_of_another_type_does_not_stall_a_blocked_pop() {
    let node = in_memory(&[]);
    let mut client = node.client();
    for (waiting, others, given) in [
        ("BLMPOP 20 2 {m}a {m}b LEFT", ["SET {m}a s", "RPUSH {m}b x"], "{m}b\nx"),
        ("BZMPOP 20 2 {z}a {z}b MIN", ["SET {z}a s", "ZADD {z}b 1 x"], "{z}b\nx\n1"),
        ("BLMOVE {v}1 {v}2 LEFT LEFT 20", ["SET {v}2 s", "RPUSH {v}1 x"], "WRONGTYPE"),
    ] {
        let mut blocked = node.client();
        blocked.send(format!("{waiting}\r\n").as_bytes());
        client.until("INFO Clients", |info| info.contains("blocked_clients:1"));
        others.iter().for_each(|command| drop(client.run(command)));
        let reply = blocked.receive_text();
        assert!(reply.contains(given), "{waiting}: {reply}");
    }
}

/// `nc -N` closes its sending side after the last command. Commands after `EXEC` must still run.
#[test]
fn commands_after_exec_are_answered_on_a_half_closed_connection() {
    let node = in_memory(&[]);
    for _ in 0..20 {
        let mut client = node.client();
        client.send(b"MULTI\r\nSET a 1\r\nEXEC\r\nSET after 1\r\nGET after\r\n");
        client.shutdown_write();
        let replies: Vec<String> = std::iter::from_fn(|| client.try_receive_text()).collect();
        assert_eq!(replies, ["OK", "QUEUED", "OK", "OK", "1"]);
    }
}

/// A subscriber that keeps up must get every message, and its commands must be read meanwhile.
#[test]
#[ignore = "long: needs an optimized server"]
fn busy_subscriber_gets_every_message_and_can_still_unsubscribe() {
    const BATCH: usize = 10_000;
    let node = in_memory(&[]);
    let (mut follower, mut publisher) = (node.client(), node.client());
    follower.run("SUBSCRIBE news");
    let reader = std::thread::spawn(move || {
        let messages = (0..10 * BATCH).filter(|_| follower.receive_text().contains("news")).count();
        (messages, follower.run("UNSUBSCRIBE news").contains("unsubscribe"))
    });
    for _ in 0..10 {
        publisher.send("PUBLISH news x\r\n".repeat(BATCH).as_bytes());
        (0..BATCH).for_each(|_| assert_eq!(publisher.receive_text(), "1"));
    }
    assert_eq!(reader.join().unwrap(), (10 * BATCH, true));
}

#[test]
fn client_kill_filters_by_age_and_answers_a_client_that_kills_itself() {
    let node = in_memory(&[]);
    let (mut old, mut client) = (node.client(), node.client());
    assert_eq!(client.run("CLIENT KILL MAXAGE 100000"), "0");
    old.until("CLIENT INFO", |info| !info.contains(" age=0 "));
    assert_eq!(client.run("CLIENT KILL MAXAGE 1"), "1");
    assert!(old.is_closed());
    let id = client.run("CLIENT ID");
    assert_eq!(client.run(&format!("CLIENT KILL ID {id} SKIPME no")), "1");
    assert!(client.is_closed());
    assert!(node.client().run("SYNC").contains("dotted backup"));
}
