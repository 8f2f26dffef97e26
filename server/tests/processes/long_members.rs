//! Members and fields as long as values: exact, ordered as in Redis, durable and replicated.

use crate::support::{Client, Process, sibling_values, three_nodes, until_synced};

/// In their order. They differ only at their ends, on both sides of the length at which a record's key is split.
fn members() -> Vec<String> {
    let lengths = [16_385, 20_000, 50_150, 50_176, 65_536, 1_000_000];
    let mut all: Vec<String> =
        lengths.iter().flat_map(|length| ["", "a", "b", "z"].map(|end| "m".repeat(*length) + end)).collect();
    all.sort();
    all
}

fn write(client: &mut Client) {
    for (n, member) in members().iter().enumerate().rev() {
        assert_eq!(client.call(&["ZADD", "z", "1", member]), "1");
        assert_eq!(client.call(&["SADD", "s", member]), "1");
        assert_eq!(client.call(&["HINCRBY", "h", member, &n.to_string()]), n.to_string());
    }
    let gone = "m".repeat(1_000_000) + "c";
    for command in [&["ZADD", "z", "1"][..], &["ZREM", "z"], &["SADD", "s"], &["SREM", "s"]] {
        assert_eq!(client.call(&[command, &[&gone]].concat()), "1");
    }
}

fn check(client: &mut Client) {
    let members = members();
    assert!(client.run("ZRANGE z 0 -1") == members.join("\n"));
    assert!(client.run("SMEMBERS s") == members.join("\n"));
    for (n, member) in members.iter().enumerate() {
        assert_eq!(client.call(&["HGET", "h", member]), n.to_string());
        assert_eq!(client.call(&["SISMEMBER", "s", &format!("{member}!")]), "0");
    }
    assert_eq!(client.call(&["ZRANK", "z", &members[13]]), "13");
    assert_eq!(client.call(&["ZLEXCOUNT", "z", &format!("({}", members[13]), "+"]), "10");
    let (mut cursor, mut scanned) = ("0".to_owned(), Vec::new());
    while scanned.is_empty() || cursor != "0" {
        let page = client.call(&["SSCAN", "s", &cursor, "COUNT", "5"]);
        let mut lines = page.lines().map(str::to_owned);
        cursor = lines.next().expect("a cursor");
        scanned.extend(lines);
    }
    assert!(scanned == members);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn long_members_survive_a_crash_on_each_engine() {
    for engine in ["fjall", "redb"] {
        let data = tempfile::tempdir().unwrap();
        let mut node = Process::serve(data.path(), &["--engine", engine]);
        write(&mut node.client());
        check(&mut node.client());
        node.kill();
        let node = Process::serve(data.path(), &["--engine", engine, "--max-value-bytes", "2000000"]);
        let mut client = node.client();
        check(&mut client);
        let refused = client.call(&["EVAL", "return redis.call('sadd', 's', string.rep('m', 2000001))", "1", "s"]);
        assert!(refused.contains("over the limit of 2000000"), "{refused}");
        assert_eq!(["DEL z s h", "DBSIZE"].map(|command| client.run(command)), ["3", "0"]);
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn long_members_replicate_and_merge_after_a_netsplit() {
    let data = tempfile::tempdir().unwrap();
    let [mut a, mut b, c] = three_nodes(data.path());
    let (mut at_a, mut at_c, field) = (a.client(), c.client(), "f".repeat(100_000));
    at_a.run("DOT.FAULT CUT c");
    at_a.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 2);
    at_c.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    write(&mut at_a);
    at_a.call(&["HSET", "both", &field, "one"]);
    at_c.call(&["DOT.WITH", "W", "1", "HSET", "both", &field, "other"]);
    at_a.run("DOT.FAULT HEAL");
    until_synced(&[&a, &b, &c]);
    at_c.until(&format!("DOT.GET both FIELD {field}"), |reply| sibling_values(reply).len() == 2);
    a.kill();
    b.kill();
    at_c.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    at_c.run("CONFIG SET read-quorum 1");
    check(&mut at_c);
}
