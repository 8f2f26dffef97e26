//! DOT.COUNT and DOT.MAPREDUCE: every key once, wherever it is, from any node.

use crate::support::{Process, three_spread_nodes};

fn fill(client: &mut crate::support::Client) {
    for n in 0..400 {
        client.run(&format!("SET user:{n} {}", n % 7));
        client.run(&format!("HSET order:{n} user {} amount {n}", n % 3));
    }
    client.run("SADD tags a b c");
    client.run("ZADD ranks 1 one 2 two");
    client.run("RPUSH list x y");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn dot_count_and_mapreduce_visit_each_key_once_from_any_node() {
    let data = tempfile::tempdir().expect("a directory");
    let nodes = three_spread_nodes(data.path());
    fill(&mut nodes[0].client());
    for node in &nodes {
        let mut client = node.client();
        let all = client.run("DOT.COUNT");
        assert_eq!(all, "keys\n803\ntypes\nhash\n400\nlist\n1\nset\n1\nstring\n400\nzset\n1");
        assert_eq!(client.run("DOT.COUNT MATCH user:1?"), "keys\n10\ntypes\nstring\n10");
        let map = "local o = redis.call('HGETALL', KEYS[1]) return {'user ' .. redis.call('HGET', KEYS[1], 'user'), \
                   redis.call('HGET', KEYS[1], 'amount')}";
        let sums = client.call(&["DOT.MAPREDUCE", map, "return ARGV[1] + ARGV[2]", "MATCH", "order:*"]);
        let sum = |of: usize| (0..400).filter(|n| n % 3 == of).sum::<usize>();
        assert_eq!(sums, format!("user 0\n{}\nuser 1\n{}\nuser 2\n{}", sum(0), sum(1), sum(2)));
        assert_eq!(
            client.call(&["DOT.MAPREDUCE", "if ARGV[1] == 'list' then return {KEYS[1], 1} end", "return 1"]),
            "list\n1"
        );
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn invalid_map_or_reduce_script_gets_an_error_and_changes_nothing() {
    let data = tempfile::tempdir().expect("a directory");
    let node = Process::serve(data.path(), &[]);
    let mut client = node.client();
    client.run("MSET a 1 b 2");
    for (map, reduce, said) in [
        ("return redis.call('SET', KEYS[1], 'x')", "return 1", "a map function is read-only"),
        ("return {1}", "return 1", "alternating names and values"),
        ("return {'n', 1}", "return redis.call('GET', 'a')", "a reduce script cannot call commands"),
        ("return {'n', 1}", "return {}", "a string or an integer"),
        ("while true do end", "return 1", "took longer than 100 ms"),
        ("this is no Lua", "return 1", "Error compiling script"),
        ("return {'n', 1}", "this is no Lua", "Error compiling script"),
    ] {
        let reply = client.call(&["DOT.MAPREDUCE", map, reduce]);
        assert!(reply.contains(said), "{map}: {reply}");
    }
    assert_eq!(client.run("DOT.COUNT MATCH"), "ERR syntax error");
    assert_eq!((client.run("MGET a b"), client.run("DBSIZE")), ("1\n2".to_owned(), "2".to_owned()));
}

/// A map over all keys of a single node must let other commands through, and stop when its client disconnects.
#[test]
#[ignore = "long: needs an optimized server"]
fn mapreduce_yields_to_other_clients_and_stops_when_its_client_disconnects() {
    const KEYS: u64 = 5_000;
    let data = tempfile::tempdir().expect("a directory");
    let node = Process::serve(data.path(), &[]);
    let (mut sweeping, mut client) = (node.client(), node.client());
    for n in 0..KEYS {
        client.run(&format!("SET k{n} v"));
    }
    let slow = "redis.call('GET', KEYS[1]) for i = 1, 50000 do end return {'n', 1}";
    let limited = client.call(&["DOT.WITH", "TIMEOUT", "1", "DOT.MAPREDUCE", slow, "return 1"]);
    assert_eq!(limited, "ERR not all keys were visited within 1 ms (TIMEOUT)");
    let looked_at =
        |client: &mut crate::support::Client| client.info("keyspace_hits").parse::<u64>().expect("a number");
    let before = looked_at(&mut client);
    sweeping.send(&crate::support::request(&["DOT.MAPREDUCE", slow, "return 1"]));
    while looked_at(&mut client) == before {}
    drop(sweeping);
    let mut last = 0;
    while last != looked_at(&mut client) {
        last = looked_at(&mut client);
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    assert!(last < before + KEYS, "{last}: it went on to the end");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn receipt_of_a_keyspace_scan_lists_each_live_owner_once() {
    let data = tempfile::tempdir().expect("a directory");
    let [a, _b, mut c] = three_spread_nodes(data.path());
    let mut client = a.client();
    let mut names = |wanted: &[&str]| {
        for command in ["DBSIZE", "KEYS *", "SCAN 0 COUNT 10000", "DOT.COUNT"] {
            client.until(&format!("DOT.WITH RECEIPT {command}"), |reply| {
                let owners = reply.lines().skip_while(|line| *line != "owners").skip(1);
                let mut owners: Vec<&str> = owners.filter(|line| !["stand-ins", "on-disk"].contains(line)).collect();
                owners.sort_unstable();
                owners == wanted
            });
        }
    };
    names(&["a", "b", "c"]);
    c.kill();
    names(&["a", "b"]);
}
