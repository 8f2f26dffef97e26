//! Trims of most elements and copies of collections give the replies of Redis, also after a kill and on every replica.

use crate::support::{Client, Process, Redis, three_spread_nodes, until_synced};

/// Enough for a trim as one event, and for several pages of a copy.
const ELEMENTS: usize = 5_000;
const EXPIRY: &str = "4102444800000";

/// The commands that fill a key, with `#` for each element's number, and the command that shows all of it.
const TYPES: [(&str, &str); 5] = [
    ("RPUSH KEY element-#", "LRANGE KEY 0 -1"),
    ("ZADD KEY # member-#", "ZRANGE KEY 0 -1 WITHSCORES"),
    ("XADD KEY #-1 field value-#", "XRANGE KEY - +"),
    ("SADD KEY member-#", "SORT KEY ALPHA"),
    ("HSET KEY field-# value-#", "HMGET KEY field-0 field-2500 field-4999 field-5000"),
];

/// For a type: the commands that follow its filling.
const CASES: [(usize, &[&str]); 17] = [
    (0, &["LTRIM KEY 0 9", "RPUSH KEY last", "LPUSH KEY first"]),
    (0, &["LTRIM KEY -3 -1", "LINDEX KEY 1"]),
    (0, &["LTRIM KEY 3000 3100", "LINSERT KEY AFTER element-3050 new"]),
    (0, &["RENAME KEY KEY2", "LPUSH KEY2 first", "RPUSH KEY2 last", "COPY KEY2 KEY"]),
    (1, &["ZREMRANGEBYRANK KEY 5 -6", "ZRANK KEY member-4997"]),
    (
        1,
        &[
            "ZINCRBY KEY 0.5 member-7",
            "ZINCRBY KEY 0.5 member-4990",
            "ZREMRANGEBYSCORE KEY -inf (4900",
            "ZINCRBY KEY 1 member-7",
        ],
    ),
    (1, &["ZREMRANGEBYSCORE KEY -inf +inf", "EXISTS KEY"]),
    (1, &["ZUNIONSTORE KEY 1 KEY WEIGHTS 0", "ZREMRANGEBYLEX KEY [member-1 (member-99", "ZCARD KEY"]),
    (1, &["ZINCRBY KEY 0.5 member-7", "RENAME KEY KEY2", "ZADD KEY 1 old", "ZINCRBY KEY 1 old", "RENAME KEY2 KEY"]),
    (2, &["XTRIM KEY MAXLEN 0", "TYPE KEY", "XADD KEY 4999-1 f v", "XADD KEY 4999-2 f v"]),
    (2, &["XTRIM KEY MINID 4990", "XLEN KEY"]),
    (2, &["XTRIM KEY MINID 1500", "XTRIM KEY MINID 4000", "XADD KEY MAXLEN 3 6000-1 f v"]),
    (
        2,
        &[
            "XGROUP CREATE KEY g 4995",
            "XREADGROUP GROUP g c COUNT 1 STREAMS KEY >",
            "XTRIM KEY MAXLEN 10",
            "XPENDING KEY g",
            "XREADGROUP GROUP g c STREAMS KEY >",
        ],
    ),
    (2, &["XDEL KEY 4999-1", "RENAME KEY KEY2", "XADD KEY2 4999-1 f v", "RENAME KEY2 KEY"]),
    (3, &["RENAME KEY KEY2", "SET KEY string", "RENAMENX KEY2 KEY", "COPY KEY2 KEY REPLACE", "SCARD KEY2"]),
    (3, &["MOVE KEY 1", "SELECT 1", "SCARD KEY", "COPY KEY KEY DB 0", "SELECT 0"]),
    (4, &["HINCRBY KEY n 4", "RENAME KEY KEY2", "HINCRBY KEY2 n 1", "RENAME KEY2 KEY", "HLEN KEY"]),
];

fn with_key(command: &str, case: usize) -> String {
    command.replace("KEY", &format!("{{{case}}}key"))
}

/// Runs all cases, and returns the replies.
fn run_cases(client: &mut Client) -> Vec<String> {
    let mut replies = Vec::new();
    for (case, (kind, commands)) in CASES.iter().enumerate() {
        let fill = with_key(TYPES[*kind].0, case);
        let fills = Vec::from_iter((0..ELEMENTS).map(|number| fill.replace('#', &number.to_string())));
        fills.chunks(500).for_each(|some| drop(client.run_pipeline(&Vec::from_iter(some.iter().map(String::as_str)))));
        client.run(&with_key(&format!("PEXPIREAT KEY {EXPIRY}"), case));
        replies.extend(commands.iter().map(|command| format!("{command}: {}", client.run(&with_key(command, case)))));
    }
    replies
}

fn contents(client: &mut Client) -> Vec<String> {
    let of_case =
        |(case, (kind, _)): (usize, &(usize, _))| [TYPES[*kind].1, "PEXPIRETIME KEY"].map(|it| with_key(it, case));
    CASES.iter().enumerate().flat_map(of_case).map(|command| format!("{command}: {}", client.run(&command))).collect()
}

fn assert_same(ours: Vec<String>, theirs: &[String]) {
    ours.iter().zip(theirs).for_each(|(ours, theirs)| assert!(ours == theirs, "{ours:.300}\nagainst\n{theirs:.300}"));
}

#[test]
#[ignore = "scenarios: needs redis-server"]
fn trims_and_copies_of_large_collections_equal_those_of_redis() {
    let data = tempfile::tempdir().unwrap();
    let redis = Redis::start("redis-server", data.path());
    let (replies, expected) = (run_cases(&mut redis.client()), contents(&mut redis.client()));

    let mut node = Process::serve(&data.path().join("alone"), &[]);
    assert_same(run_cases(&mut node.client()), &replies);
    assert_same(contents(&mut node.client()), &expected);
    node.kill();
    assert_same(contents(&mut Process::serve(&data.path().join("alone"), &[]).client()), &expected);

    let nodes = three_spread_nodes(data.path());
    assert_same(run_cases(&mut nodes[1].client()), &replies);
    until_synced(&nodes.each_ref());
    let mut client = nodes[2].client();
    client.run("CONFIG SET read-quorum 3");
    assert_same(contents(&mut client), &expected);
    nodes.iter().for_each(|node| assert!(!node.log().contains("ERROR"), "{}", node.log()));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn trim_of_most_elements_makes_at_most_three_events() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &[]);
    let mut client = node.client();
    let last_counter = |client: &mut Client, case: usize| {
        client.run(&with_key("SET KEYmark 1", case));
        let explained = client.run(&with_key("DOT.GET KEYmark", case));
        let dot = crate::support::values_of(&explained, "dot")[0];
        dot.rsplit(':').next().unwrap().parse::<usize>().unwrap()
    };
    for (case, trim) in ["LTRIM KEY 0 9", "ZREMRANGEBYRANK KEY 5 -6", "XTRIM KEY MINID 1990"].into_iter().enumerate() {
        let fills =
            Vec::from_iter((0..2_000).map(|number| with_key(TYPES[case].0, case).replace('#', &number.to_string())));
        client.run_pipeline(&Vec::from_iter(fills.iter().map(String::as_str)));
        let before = last_counter(&mut client, case);
        client.run(&with_key(trim, case));
        assert!(last_counter(&mut client, case) - before - 1 <= 3, "{trim}");
    }
}
