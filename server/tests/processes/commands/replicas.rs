//! Commands whose replies speak of other owners, or of what concurrency did.

use super::ThreeNodes;
use crate::support::{Client, Process, in_memory, request, three_nodes_with, until_synced, values_of};

#[test]
#[ignore = "long: needs an optimized server"]
fn wait_counts_the_owners_that_hold_the_last_write() {
    let three = ThreeNodes::start();
    let mut client = three.client(0);
    let writes = ["SET k v", "MSET k v l w", "INCR n", "LPUSH q x", "DEL k l"];
    for write in writes {
        client.run(write);
        assert_eq!(client.run("WAIT 2 10000"), "2", "{write}");
    }
    client.run("DOT.FAULT CUT a");
    client.run("DOT.WITH W 1 R 1");
    for write in ["SET k v", "MSET k v l w", "LPUSH q y", "DEL k l"] {
        client.run(write);
        assert_eq!(client.run("WAIT 2 50"), "0", "{write}");
    }
    let said = client.run_pipeline(&["MULTI", "SET {t}k v", "EXEC", "WAIT 1 50"]);
    assert_eq!(said, ["OK", "QUEUED", "OK", "0"]);
    client.run("DOT.FAULT HEAL");
    assert_eq!(client.run("WAIT 2 10000"), "2");
}

/// Two sides of a partition each grant a lock, and so may an owner that comes back before it has heard of it.
#[test]
#[ignore = "long: needs an optimized server"]
fn conditional_quorum_grants_a_lock_only_once_across_a_netsplit() {
    let three = ThreeNodes::start();
    let (mut at_a, mut at_b) = (three.client(0), three.client(1));
    (0..3).for_each(|at| drop(three.client(at).run("CONFIG SET conditional-quorum 0")));
    at_a.run("DOT.FAULT CUT a");
    at_a.until("INFO Dotted", |info| info.contains("alive:a\r\n"));
    assert_eq!((at_a.run("SET twice x NX"), at_b.run("SET twice y NX")), ("OK".to_owned(), "OK".to_owned()));
    (0..3).for_each(|at| drop(three.client(at).run("CONFIG SET conditional-quorum 1")));
    let script = "EVAL return(redis.call('SET',KEYS[1],'x','NX')) 1 lock0";
    for asked in [vec!["SET lock0 x NX"], vec![script], vec!["MULTI", "SET lock0 x NX", "EXEC"]] {
        let said = at_a.run_pipeline(&asked);
        assert!(said.last().unwrap().starts_with("NOQUORUM"), "{said:?}");
    }
    // What is sent behind a command that asks first is behind it.
    let said =
        at_b.run_pipeline(&["SET order a EX 100", "SET order b", "SET gone v NX", "DEL gone", "MGET order gone"]);
    assert_eq!(said.last().unwrap(), "b\n(nil)");
    let of_all = at_b.run("DOT.WITH PR 3 SET asked y NX");
    assert!(of_all.starts_with("NOQUORUM"), "who wants more than a majority asked gets no less: {of_all}");
    at_b.run("SET {t}taken y");
    let locks: Vec<String> = (0..100).map(|n| format!("SET lock{n} y NX PX 60000")).collect();
    locks.iter().for_each(|lock| assert_eq!(at_b.run(lock), "OK"));
    at_b.run("DOT.FAULT HEAL");
    for lock in &locks {
        at_a.until(lock, |said| {
            assert_ne!(said, "OK", "{lock}");
            said == "(nil)"
        });
    }
    assert_eq!(at_a.run("SET another x NX"), "OK");
    assert_eq!(at_a.run("MSETNX {t}free x {t}taken x"), "0", "every key counts");
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn in_memory_node_does_not_count_towards_dw_or_waitaof() {
    let data = tempfile::tempdir().unwrap();
    let a = Process::serve(&data.path().join("a"), &["--name", "a", "--engine", "memory"]);
    let mut client = a.client();
    assert_eq!(client.run("DOT.WITH RECEIPT SET k v"), "OK\nowners\na\nstand-ins\non-disk");
    // What is read first, to decide, has no receipt of its own.
    assert_eq!(client.run("DOT.WITH R 1 RECEIPT GETSET k v"), "v\nowners\na\nstand-ins\non-disk");
    let refused = client.call_frame(&["DOT.WITH", "RECEIPT", "LPUSH", "k", "v"]);
    assert!(refused.is_error(), "{refused}");
    let refused = client.run("DOT.WITH DW 1 SET k w");
    assert!(refused.starts_with("NOQUORUM 1/1 owners answered: a; no answer: none; not enough"), "{refused}");
    assert!(refused.contains("on disk (DW)") && refused.ends_with("nothing was changed"), "{refused}");
    assert_eq!(client.run("GET k"), "v");
    assert_eq!(client.run("CONFIG GET appendonly"), "appendonly\nno");
    assert!(client.run("DOT.STATUS").contains("disk\nengine\nmemory\n"));
    assert!(a.client().run("WAITAOF 1 0 0").contains("appendonly is disabled"));
    assert_eq!(a.client().run("WAITAOF 0 0 0"), "0\n0");
    let unsynced = Process::serve(&data.path().join("unsynced"), &["--durability", "none"]);
    assert!(unsynced.client().run("WAITAOF 1 0 0").contains("appendonly is disabled"));
    let b = Process::serve(&data.path().join("b"), &["--name", "b", "--join", &a.peer_address()]);
    a.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 2);
    for node in [&a, &b] {
        let mut client = node.client();
        // Whoever coordinates it, both have it, and one on disk.
        for key in ["k", "l", "m", "n"] {
            let said = client.run(&format!("DOT.WITH W 2 DW 1 RECEIPT SET {key} v"));
            assert!(said.starts_with("OK\n") && said.ends_with("on-disk\nb"), "{said}");
            let refused = client.run(&format!("DOT.WITH DW 2 SET {key} w"));
            assert!(refused.starts_with("NOQUORUM 2/2 owners answered"), "{refused}");
            client.run(&format!("SET {key} x"));
            assert_eq!(client.run("WAIT 1 10000"), "1");
            assert_eq!(client.run("WAITAOF 0 1 1000"), "1\n0");
        }
    }
    assert!(!data.path().join("a").exists(), "it keeps nothing");
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn waitaof_counts_the_owners_that_have_the_last_write_on_disk() {
    let data = tempfile::tempdir().unwrap();
    // They sync once a second.
    let [a, _b, _c] = three_nodes_with(data.path(), &["--durability", "interval"]);
    let mut client = a.client();
    assert_eq!(client.run("WAITAOF 1 2 0"), "1\n2");
    let mut was_in_memory_only = false;
    for turn in 0..2 {
        for write in [format!("SET k{turn} v"), format!("MSET k{turn} w l{turn} v"), format!("RPUSH q v{turn}")] {
            client.run(&write);
            assert_eq!(client.run("WAIT 2 10000"), "2", "{write}");
            was_in_memory_only |= client.run("WAITAOF 0 0 1") == "0\n0";
            assert_eq!(client.run("WAITAOF 1 2 10000"), "1\n2", "{write}");
        }
    }
    assert!(was_in_memory_only, "nobody ever waited for a disk");
    client.run("DOT.FAULT CUT a");
    client.run("DOT.WITH W 1 R 1");
    client.run("SET cut v");
    assert_eq!(client.run("WAITAOF 1 0 10000"), "1\n0");
    assert_eq!(client.run("WAITAOF 1 1 1500"), "1\n0");
    client.run("DOT.FAULT HEAL");
    assert_eq!(client.run("WAITAOF 1 2 10000"), "1\n2");
    assert!(client.run("WAITAOF 2 0 0").contains("value must between 0 and 1"));
    assert!(client.run("WAITAOF 0 -1 0").contains("must be positive"));
    assert!(client.run("WAITAOF 0 0 -1").contains("timeout is negative"));
    let alone = in_memory(&[]);
    assert!(alone.client().run("WAITAOF 1 0 0").contains("appendonly is disabled"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn dot_set_sets_keeps_and_validates_a_ttl() {
    let node = in_memory(&[]);
    let mut client = node.client();
    let ttl = |client: &mut Client| client.run("TTL k").parse::<i64>().unwrap();
    let context = client.run("DOT.SET k - v EX 100").lines().next().unwrap().to_owned();
    assert!((95..=100).contains(&ttl(&mut client)));
    // What is written without a word of it leaves the time as it is, and so does KEEPTTL.
    let context = client.run(&format!("DOT.SET k {context} w")).lines().next().unwrap().to_owned();
    assert!((95..=100).contains(&ttl(&mut client)));
    let context = client.run(&format!("DOT.SET k {context} x KEEPTTL IFCURRENT")).lines().next().unwrap().to_owned();
    assert!((95..=100).contains(&ttl(&mut client)));
    let said = client.run(&format!("DOT.SET k {context} y ALSO 1 z PX 900000 IFCURRENT"));
    assert!(said.ends_with("\n2"), "{said}");
    assert!((890..=900).contains(&ttl(&mut client)));
    // Who has not seen what is there changes neither.
    assert_eq!(client.run("DOT.SET k - late EX 5 IFCURRENT"), "(nil)");
    assert!((890..=900).contains(&ttl(&mut client)) && !client.run("DOT.GET k").contains("late"));
    let later = "DOT.SET k - at EXAT 4000000000";
    assert!(client.run(later).ends_with("\n3"));
    assert_eq!(client.run("EXPIRETIME k"), "4000000000");
    assert_eq!(client.run("DOT.SET k - v EX 0"), "ERR invalid expire time in 'dot.set' command");
    assert_eq!(client.run("DOT.SET k - v EX ten"), "ERR value is not an integer or out of range");
    for wrong in ["EX", "EX 5 PX 5", "KEEPTTL EX 5", "EX 5 KEEPTTL"] {
        assert_eq!(client.run(&format!("DOT.SET k - v {wrong}")), "ERR syntax error", "{wrong}");
    }
    assert_eq!(client.run("DOT.GET k EX 5"), "ERR syntax error");
    assert!(client.run("DOT.SET h - v FIELD f EX 5").contains("use EXPIRE on its hash"));
    assert_eq!(client.run("MULTI"), "OK");
    client.run("DOT.SET {t}k - v PX 20");
    client.run("DOT.SET {t}h - v FIELD f");
    let done = client.run("EXEC");
    assert_eq!(done.lines().filter(|line| *line == "1").count(), 2, "{done}");
    client.until("EXISTS {t}k", |there| there == "0");
    assert_eq!(client.run("HGET {t}h f"), "v");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn dot_status_shows_the_background_tasks() {
    let data = tempfile::tempdir().unwrap();
    let node = crate::support::Process::serve(data.path(), &[]);
    let mut client = node.client();
    let has_run = |status: &str, task: &str| {
        status.split_once(&format!("task\n{task}\nstate\nwaiting\nrounds\n")).is_some_and(|it| !it.1.starts_with('0'))
    };
    let status = client.until("DOT.STATUS", |status| has_run(status, "heartbeat") && has_run(status, "node-file"));
    assert!(status.contains("task\nfile-scrub\n") && !has_run(&status, "file-scrub"), "{status}");
    crate::support::stdout_of(&crate::support::dotted(&["scrub", "--node", &node.address]));
    client.until("DOT.STATUS", |status| has_run(status, "file-scrub"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn dot_status_reports_health_before_during_and_after_a_netsplit() {
    let three = ThreeNodes::start();
    let mut a = three.client(0);
    a.run("SET k v");
    let status = a.until("DOT.STATUS", |status| status.contains("health\ngood\n"));
    let after = |status: &str, name: &str| {
        values_of(status, name).first().copied().unwrap_or_else(|| panic!("no {name}: {status}")).to_owned()
    };
    let expected = [
        ("node", "a"),
        ("placement", "automatic"),
        ("replicas", "3"),
        ("keys", "1"),
        ("without-majority", "0"),
        ("engine", "fjall"),
        ("durability", "always"),
        ("is-behind", "0"),
    ];
    for (name, value) in expected {
        assert_eq!(after(&status, name), value, "{name}");
    }
    assert!(after(&status, "free-bytes").parse::<u64>().unwrap() > 0);
    assert!(after(&status, "syncs").parse::<u64>().unwrap() > 0);
    assert_eq!(status.matches("client-address\n").count(), 3);
    a.run("DOT.FAULT CUT a");
    let cut = a.until("DOT.STATUS", |status| status.contains("health\nbad: 1024 partitions have too few"));
    assert_eq!(after(&cut, "without-majority"), "1024");
    a.run("DOT.WITH W 1 SET k2 v");
    let behind = a.until("DOT.STATUS", |status| status.matches("missing-there\n0\n").count() < 3);
    assert!(behind.contains("alive\n0\n"), "{behind}");
    a.run("DOT.FAULT HEAL");
    a.until("DOT.STATUS", |status| {
        status.contains("health\ngood\n") && status.matches("missing-there\n0\n").count() == 3
    });
}

#[test]
#[ignore = "long: needs an optimized server"]
fn dot_poll_wakes_on_a_write_and_dot_resolve_merges_siblings() {
    let three = ThreeNodes::start();
    let (mut a, mut b) = (three.client(0), three.client(1));
    assert_eq!(b.run("SET n 5"), "OK");
    let context = b.run("DOT.GET n").lines().nth(1).unwrap().to_owned();
    let mut polling = three.client(2);
    polling.send(&request(&["DOT.POLL", "n", &context, "10000"]));
    a.run("DOT.FAULT CUT a");
    a.run("SET n 40");
    b.run("SET n 7");
    let news = polling.receive_text();
    assert!(news.contains("\n7\n"), "not the other side's value: {news} after {context}");
    b.run("DOT.FAULT HEAL");
    b.until("DOT.GET n", |siblings| siblings.contains("\n7\n") && siblings.contains("\n40\n"));
    // Whoever coordinates the key has the other side's a moment after it was shown.
    b.until("DOT.RESOLVE n PICK 3", |said| said.starts_with("ERR PICK takes a number from 1 to 2"));
    assert!(b.run("DOT.RESOLVE n MAX").ends_with("\n1"));
    a.until("DOT.GET n", |siblings| siblings.contains("\n40\n") && !siblings.contains("\n7\n"));
    assert!(b.run("DOT.RESOLVE nothing LWW").starts_with("ERR no such key"));
    let context = b.run("DOT.GET n").lines().nth(1).unwrap().to_owned();
    assert_eq!(b.run(&format!("DOT.POLL n {context} 50")), "(nil)");
    assert!(b.run("DOT.POLL n nonsense 50").starts_with("BADCONTEXT"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn pushes_and_increments_on_both_sides_of_a_netsplit_merge_exactly_once() {
    let three = ThreeNodes::start();
    let (mut a, mut b) = (three.client(0), three.client(1));
    assert_eq!(a.run("RPUSH q 0"), "1");
    a.run("DOT.FAULT CUT a");
    for (client, push) in [(&mut a, "RPUSH q a1 a2"), (&mut b, "RPUSH q b1 b2")] {
        let length = client.run(push);
        assert!(["2", "3"].contains(&length.as_str()), "{push}: {length}");
    }
    b.run("ZADD z 1 m");
    a.run("ZINCRBY z 2 m");
    // Decimals add up as well: 0.1 and 0.2 are 0.3, whoever comes first.
    for (client, by) in [(&mut a, "0.1"), (&mut b, "0.2")] {
        assert_eq!(client.run(&format!("INCRBYFLOAT price {by}")), by);
        client.run(&format!("HINCRBYFLOAT item weight {by}"));
        client.run(&format!("ZINCRBY board {by} ann"));
    }
    b.run("DOT.FAULT HEAL");
    b.until("LLEN q", |len| len == "5");
    let all = three.client(2).run("LRANGE q 0 -1");
    let order = |of: &str| all.lines().filter(|line| line.starts_with(of)).collect::<Vec<_>>().join(" ");
    assert_eq!((order("0"), order("a"), order("b")), ("0".into(), "a1 a2".into(), "b1 b2".into()));
    three.client(2).until("ZSCORE z m", |score| score == "3");
    for sum in ["GET price", "HGET item weight", "ZSCORE board ann"] {
        three.client(2).until(sum, |sum| sum == "0.3");
    }
    // Those reads may have asked the two owners that are not the coordinator, whose own sum is the next reply.
    until_synced(&three.nodes.each_ref());
    assert_eq!(b.run("INCRBYFLOAT price -0.3"), "0");
    assert_eq!(b.run("INCR price"), "1");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn dot_get_and_dot_del_work_on_a_sorted_set_member() {
    let node = in_memory(&[]);
    let mut client = node.client();
    client.run("ZADD z 1.5 m 2 n");
    let shown = client.run("DOT.GET z MEMBER m");
    let lines: Vec<&str> = shown.lines().collect();
    assert!(lines.contains(&"1.5"), "{shown}");
    let token = lines[1].to_owned();
    assert!(client.run(&format!("DOT.DEL z {token} MEMBER m")).ends_with("\n0"));
    assert_eq!(client.run("ZRANGE z 0 -1"), "n");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn dot_resolve_type_keeps_either_of_two_concurrently_written_types() {
    let three = ThreeNodes::start();
    let (mut at_a, mut at_b) = (three.client(0), three.client(1));
    at_a.run("DOT.FAULT CUT a");
    at_a.until("INFO Dotted", |info| info.contains("alive:a\r\n"));
    for key in ["shown", "hidden"] {
        assert_eq!(
            (at_a.run(&format!("SADD {key} x y")), at_b.run(&format!("HINCRBY {key} f 7"))),
            ("2".into(), "7".into())
        );
    }
    at_b.run("EXPIRE hidden 1000");
    at_b.run("DOT.FAULT HEAL");
    for key in ["shown", "hidden"] {
        let has_all = |told: &str| told.matches("field f").count() == 3 && told.matches("member y").count() == 3;
        at_b.until(&format!("DOT.EXPLAIN {key}"), has_all);
    }
    assert!(at_b.run("DOT.GET shown FIELD f").ends_with("\ntypes\nset\nhash"));
    let shown = at_b.run("DOT.GET shown");
    assert!(shown.contains("types\nset\nhash") && shown.contains("kind\ntypes"), "{shown}");
    assert_eq!(at_b.run("DOT.RESOLVE shown TYPE list"), "ERR TYPE takes one of the types that the key has: set, hash");
    assert_eq!(["DOT.TYPES shown", "DOT.TYPES none"].map(|command| at_b.run(command)), ["set\nhash", ""]);
    assert_eq!(at_b.run("DOT.RESOLVE shown TYPE"), "ERR syntax error");
    assert_eq!(at_b.run("DOT.RESOLVE none TYPE set"), "ERR no such key: there is nothing to resolve");
    let decided = [
        "DOT.RESOLVE shown TYPE set",
        "DOT.RESOLVE hidden TYPE HASH",
        "SCARD shown",
        "HGET hidden f",
        "PERSIST hidden",
    ];
    assert_eq!(decided.map(|command| at_b.run(command)), ["1", "2", "2", "7", "1"]);
    at_a.until("DOT.CONFLICTS 0 COUNT 10000", |found| found == "0");
}

/// A key is emptied from two sides, or deleted on one and given a TTL on the other. The leftover TTL must not expire a
/// later write.
#[test]
#[ignore = "long: needs an optimized server"]
fn leftover_ttl_of_a_deleted_key_does_not_expire_a_later_write() {
    let three = ThreeNodes::start();
    let (mut a, mut b) = (three.client(0), three.client(1));
    (0..3).for_each(|at| drop(three.client(at).run("CONFIG SET conditional-quorum 0")));
    for write in ["RPUSH q x y", "EXPIRE q 1000", "SET n v", "SET kept v"] {
        a.run(&format!("DOT.WITH W 3 {write}"));
    }
    a.run("DOT.FAULT CUT a");
    assert_eq!(a.run_pipeline(&["LPOP q", "DEL n", "DEL kept"]), ["x", "1", "1"]);
    assert_eq!(b.run_pipeline(&["RPOP q", "EXPIRE n 1000", "EXPIRE kept 1000"]), ["y", "1", "1"]);
    b.run("DOT.FAULT HEAL");
    // A push or an increment reads nothing first, so it is later only once its coordinator has both sides.
    crate::support::until_synced(&three.nodes.each_ref());
    for (key, write) in [("q", "RPUSH q job"), ("n", "INCR n"), ("kept", "SET kept w KEEPTTL")] {
        b.until(&format!("DOT.WITH R 3 EXISTS {key}"), |there| there == "0");
        b.run(&format!("DOT.WITH R 3 {write}"));
        b.until(&format!("DOT.WITH R 3 TTL {key}"), |left| left == "-1");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn dot_poll_wakes_when_the_key_is_deleted() {
    let node = in_memory(&[]);
    let (mut client, mut polling) = (node.client(), node.client());
    client.run("SET k v");
    let context = client.run("DOT.GET k").lines().nth(1).unwrap().to_owned();
    polling.send(&request(&["DOT.POLL", "k", &context, "0"]));
    client.until("INFO Clients", |info| info.contains("blocked_clients:1"));
    client.run("DEL k");
    assert_eq!(polling.receive_text(), "context\n(nil)\nsiblings");
    assert_eq!(polling.run("DOT.POLL k - 20"), "(nil)", "who knows of nothing waits on");
}
