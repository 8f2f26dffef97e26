//! `command-memory-bytes`: no request makes a node build a reply, or a batch, without a bound.

use crate::support::{Client, Process};

const BUDGET: &str = "8388608";
/// What a node may take at its peak. Without the budget each command here takes over a gigabyte.
const PEAK_MIB: u64 = 600;
const TIMES: usize = 1_000;

fn repeated(head: &str, each: impl Fn(usize) -> String, times: usize) -> Vec<String> {
    let words = std::iter::once(head.to_owned()).chain((0..times).map(each));
    words.flat_map(|it| it.split(' ').map(str::to_owned).collect::<Vec<_>>()).collect()
}

fn fill(client: &mut Client) {
    let value = "v".repeat(1 << 20);
    for head in ["SET k", "HSET {k}h f", "SADD {k}s", "ZADD {k}z 1", "XADD {k}x 1-1 f", "RPUSH {k}one"] {
        client.call(&head.split(' ').chain([&value[..]]).collect::<Vec<_>>());
    }
    for n in 0..10 {
        client.call(&["RPUSH", "{k}l", &value]);
        client.call(&["HSET", "{k}wide", &n.to_string(), &value]);
        client.call(&["XADD", "{k}long", "*", "f", &value]);
    }
    client.run("XGROUP CREATE {k}long g 0");
}

fn assert_bounded(nodes: &[Process]) {
    let mut client = nodes[0].client();
    fill(&mut client);
    let same = |word: &'static str| move |_| word.to_owned();
    let once = |command: &str| repeated(command, same(""), 0);
    let streams = [repeated("XREAD STREAMS", same("{k}x"), TIMES), vec!["0".to_owned(); TIMES]].concat();
    let script = |body: &str| ["EVAL", body, "1", "k"].map(str::to_owned).to_vec();
    for command in [
        repeated("HMGET {k}h", same("f"), TIMES),
        repeated("MGET", same("k"), TIMES),
        repeated("SORT {k}one ALPHA", same("GET #"), TIMES),
        repeated("COMMAND INFO", same("client"), 200 * TIMES),
        streams,
        once("SRANDMEMBER {k}s -1000"),
        once("ZRANDMEMBER {k}z -1000"),
        once("HRANDFIELD {k}h -1000 WITHVALUES"),
        once("HGETALL {k}wide"),
        once("LRANGE {k}l 0 -1"),
        once("LPOP {k}l 10"),
        once("XRANGE {k}long - +"),
        once("XREADGROUP GROUP g c STREAMS {k}long >"),
        script("local v = redis.call('get', 'k') for i = 1, 1000 do redis.call('set', '{k}' .. i, v) end"),
    ] {
        let reply = client.call(&command);
        assert!(reply.contains(&format!("more than {BUDGET} bytes")), "{:?}: {reply:.200}", &command[..2]);
    }
    let pop = once("LPOP {k}l");
    for each in [|_| "GET k".to_owned(), |n| format!("COPY k {{k}}{n}")] {
        let commands: Vec<_> = std::iter::once(pop.clone()).chain((0..TIMES).map(|n| once(&each(n)))).collect();
        let reply = client.transaction(&commands);
        assert!(reply.starts_with("ERR ") && reply.ends_with("nothing was changed"), "{reply:.200}");
    }
    // One batch for each slot, each of which is within the budget.
    let large = |n: usize| ["EVAL", "return string.rep('x', 4e6)", "1", &n.to_string()].map(str::to_owned).to_vec();
    let reply = client.transaction(&(0..250).map(large).collect::<Vec<_>>());
    assert!(reply.len() < 50_000_000 && reply.contains("command-memory-bytes"), "{} bytes", reply.len());

    let unchanged = ["LLEN {k}l", "EXISTS {k}1", "XPENDING {k}long g - + 1"].map(|it| client.run(it));
    assert_eq!(unchanged, ["10", "0", ""]);
    // What does not keep the values works on keys of any size.
    let reads = "for i = 1, 20 do redis.call('get', 'k') end return 1";
    assert_eq!(client.call(&script(reads)), "1");
    for (operation, times, byte) in [("AND", 100_000, "v"), ("XOR", 100_000, "\0"), ("XOR", 100_001, "v")] {
        assert_eq!(client.call(&repeated(&format!("BITOP {operation} {{k}}to"), same("k"), times)), "1048576");
        assert_eq!(client.run("GETRANGE {k}to -1 -1"), byte);
    }
    let searches = ["LINSERT {k}l BEFORE none x", "LREM {k}l 0 none", "LSET {k}l 9 x", "LPOS {k}l x", "LTRIM {k}l 9 9"];
    assert_eq!(searches.map(|it| client.run(it)), ["-1", "0", "OK", "9", "OK"]);
    nodes.iter().for_each(|node| assert!(node.peak_mib() < PEAK_MIB, "{} MiB", node.peak_mib()));
}

#[test]
#[ignore = "long: needs an optimized server, and Linux"]
fn single_node_refuses_commands_over_the_memory_budget_without_effect() {
    for workers in ["1", "3"] {
        let data = tempfile::tempdir().unwrap();
        assert_bounded(&[Process::serve(data.path(), &["--command-memory-bytes", BUDGET, "--workers", workers])]);
    }
}

#[test]
#[ignore = "long: needs an optimized server, and Linux"]
fn cluster_refuses_commands_over_the_memory_budget_without_effect() {
    let data = tempfile::tempdir().unwrap();
    let flags = ["--command-memory-bytes", BUDGET, "--timeout-ms", "15000"];
    let first = Process::serve(&data.path().join("a"), &flags);
    let second = Process::serve(&data.path().join("b"), &[&flags[..], &["--join", &first.peer_address()]].concat());
    for node in [&first, &second] {
        node.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 2);
    }
    assert_bounded(&[first, second]);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn keys_command_counts_only_matching_names_against_the_budget() {
    let node = crate::support::in_memory(&["--command-memory-bytes", "1048576", "--one-slot"]);
    let mut client = node.client();
    (0..200).for_each(|n| drop(client.call(&["SET", &format!("{n}:{}", "k".repeat(10_000)), "v"])));
    assert_eq!(client.run("KEYS 1?:*").lines().count(), 10);
    assert!(client.run("KEYS *").contains("more than 1048576 bytes"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn memory_budget_never_drops_popped_or_delivered_entries_from_a_reply() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(
        &data.path().join("a"),
        &["--command-memory-bytes", BUDGET, "--cross-slot-transactions", "1", "--spread-keys"],
    );
    let (mut client, value) = (node.client(), "v".repeat(1 << 20));
    for n in 0..40 {
        client.call(&["RPUSH", &format!("l{n}"), &value]);
        client.call(&["XADD", &format!("s{n}"), "1-1", "f", &value]);
        client.run(&format!("XGROUP CREATE s{n} g 0"));
    }
    let values_in = |reply: String| reply.lines().filter(|line| *line == value).count();
    let pops: Vec<_> = (0..40).map(|n| vec!["LPOP".to_owned(), format!("l{n}")]).collect();
    let read = repeated("XREADGROUP GROUP g c NOACK STREAMS", |n| format!("s{n}"), 40);
    let read = [read, vec![">".to_owned(); 40]].concat();
    // A single node refuses the whole transaction, and a cluster its later batches.
    assert_eq!(values_in(client.transaction(&pops)), 0);
    let _second = Process::serve(&data.path().join("b"), &["--join", &node.peer_address()]);
    client.until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 2);
    let popped: Vec<usize> = (0..8).map(|_| values_in(client.transaction(&pops))).collect();
    let delivered: usize = (0..8).map(|_| values_in(client.call(&read))).sum();
    assert!(popped[0] < 40);
    assert_eq!((popped.iter().sum::<usize>(), delivered), (40, 40));
}
