//! `KEYS`, `SORT` with patterns and the flushes are one step where one partition or one node has all keys.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::support::{Client, Process, in_memory, three_nodes};

const SEATS: usize = 20;

fn on_one_node_and_on_three(check: impl Fn(&Process, &Process)) {
    let node = in_memory(&["--workers", "3"]);
    check(&node, &node);
    let data = tempfile::tempdir().expect("a folder");
    let [_a, b, c] = three_nodes(data.path());
    check(&b, &c);
}

/// Returns what `read` gives in each of its runs, while another client repeats `write`.
fn beside<T>(writer: &Process, write: impl Fn(&mut Client, usize) + Sync, mut read: impl FnMut() -> T) -> Vec<T> {
    let is_over = AtomicBool::new(false);
    let mut client = writer.client().panicking_on_errors();
    std::thread::scope(|scope| {
        scope.spawn(|| (0..20_000).take_while(|_| !is_over.load(Relaxed)).for_each(|turn| write(&mut client, turn)));
        let results = (0..40).map(|_| read()).collect();
        is_over.store(true, Relaxed);
        results
    })
}

fn mset(prefix: &str, count: usize, value: usize) -> Vec<String> {
    let pairs = (0..count).flat_map(|n| [format!("{prefix}{n}"), value.to_string()]);
    ["MSET".to_owned()].into_iter().chain(pairs).collect()
}

#[test]
#[ignore = "long: needs an optimized server"]
fn keys_sees_each_rename_whole() {
    on_one_node_and_on_three(|reader, writer| {
        let mut client = reader.client();
        client.pipeline(&[mset("other:", 20_000, 0), mset("seat:0:", SEATS, 0)]);
        let rename_all = |client: &mut Client, turn: usize| {
            let rename = |n| vec!["RENAME".to_owned(), format!("seat:{turn}:{n}"), format!("seat:{}:{n}", turn + 1)];
            client.pipeline(&Vec::from_iter((0..SEATS).map(rename)));
        };
        assert_eq!(beside(writer, rename_all, || client.run("KEYS seat:*").lines().count()), [SEATS; 40]);
    });
}

#[test]
#[ignore = "long: needs an optimized server"]
fn sort_reads_the_keys_of_its_patterns_at_one_moment() {
    on_one_node_and_on_three(|reader, writer| {
        let mut client = reader.client();
        (0..SEATS).for_each(|n| _ = client.run(&format!("RPUSH seats {n}")));
        client.call(&mset("price:", SEATS, 0));
        let set_all = |client: &mut Client, turn| _ = client.call(&mset("price:", SEATS, turn));
        for reply in beside(writer, set_all, || client.run("SORT seats BY price:* GET price:*")) {
            let prices: Vec<&str> = reply.lines().collect();
            assert_eq!(prices, [prices[0]; SEATS]);
        }
    });
}

#[test]
#[ignore = "long: needs an optimized server"]
fn flush_removes_all_keys_of_a_write_or_none() {
    on_one_node_and_on_three(|flusher, writer| {
        let mut client = flusher.client();
        let set_new = |client: &mut Client, turn| _ = client.call(&mset(&format!("seat:{turn}:"), SEATS, 0));
        let mut flushes = ["FLUSHALL", "FLUSHDB", "FLUSHALL ASYNC"].into_iter().cycle();
        let count_after_flush = || {
            assert_eq!(client.run(flushes.next().unwrap()), "OK");
            client.run("DBSIZE").parse::<usize>().unwrap() % SEATS
        };
        assert_eq!(beside(writer, set_new, count_after_flush), [0; 40]);
    });
}
