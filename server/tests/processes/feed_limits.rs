//! A feed leaves a cache its room, and its cursors fit an HTTP header.

use crate::support::{Client, Process, in_memory, three_nodes_with, until_synced};

fn start_feed(client: &mut Client) -> String {
    client.run("DOT.BUCKET SET k FEED 1h");
    client.until("DOT.CHANGES k $", |reply| !reply.contains("TRYAGAIN")).lines().next().unwrap_or_default().to_owned()
}

fn write(client: &mut Client, numbers: std::ops::Range<u32>, width: usize) {
    let commands: Vec<_> =
        numbers.map(|number| vec!["SET".to_owned(), format!("k{number:0width$}"), "v".to_owned()]).collect();
    for batch in commands.chunks(100) {
        for reply in client.pipeline(batch) {
            assert_eq!(reply, "OK");
        }
    }
}

/// Reads to the end of the feed. Returns the number of changes.
fn catch_up(client: &mut Client, cursor: &mut String) -> usize {
    let mut count = 0;
    loop {
        let reply = client.call_frame(&["DOT.CHANGES", "k", cursor, "COUNT", "2000"]);
        assert!(!reply.is_error(), "{}", reply.text());
        *cursor = reply.items()[0].text();
        assert!(cursor.len() <= 6_000, "{}", cursor.len());
        match reply.items()[1].items().len() {
            0 => return count,
            changes => count += changes,
        }
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn cache_with_a_feed_takes_every_write_while_a_node_is_down_and_a_late_reader_must_reset() {
    let data = tempfile::tempdir().unwrap();
    let [a, _b, mut c] = three_nodes_with(
        data.path(),
        &["--maxmemory", "3mb", "--maxmemory-policy", "allkeys-lru", "--durability", "none", "--timeout-ms", "20000"],
    );
    let mut client = a.client();
    let late = start_feed(&mut client);
    write(&mut client, 0..3_000, 400);
    c.kill();
    a.until_logged("c is unreachable");
    write(&mut client, 3_000..8_000, 400);
    assert!(client.run("DBSIZE").parse::<u32>().unwrap() > 300);
    assert!(client.call(&["DOT.CHANGES", "k", &late]).contains("RESET"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn deletions_in_a_feed_give_way_without_an_eviction_policy() {
    let node = in_memory(&["--maxdisk", "2mb"]);
    let mut client = node.client();
    start_feed(&mut client);
    for number in 0..6_000 {
        write(&mut client, number..number + 1, 400);
        client.run(&format!("DEL k{number:0400}"));
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn deletions_in_a_feed_evict_no_key_of_a_cache_that_has_room() {
    let node = in_memory(&["--maxdisk", "2mb", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = node.client();
    start_feed(&mut client);
    write(&mut client, 0..500, 400);
    for number in 500..9_000 {
        write(&mut client, number..number + 1, 400);
        client.run(&format!("DEL k{number:0400}"));
    }
    assert_eq!(client.run("DBSIZE"), "500");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn cursor_stays_short_and_exact_through_restarts_and_works_at_another_node() {
    let data = tempfile::tempdir().unwrap();
    let serve = || Process::serve(&data.path().join("a"), &["--timeout-ms", "20000", "--spread-keys"]);
    let mut node = serve();
    let mut cursor = start_feed(&mut node.client());
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..10 {
        let keys: Vec<_> = (0..1_500).map(|_| vec!["INCR".to_owned(), format!("k{}", rng.u64(..))]).collect();
        node.client().pipeline(&keys);
        assert_eq!(catch_up(&mut node.client(), &mut cursor), 1_500);
        node.kill();
        node = serve();
    }
    assert!(cursor.starts_with('d'), "the whole cursor is still short");
    assert_eq!(catch_up(&mut node.client(), &mut "-".to_owned()), 15_000);
    assert_eq!(node.client().run("DBSIZE"), "15000");

    let other = Process::serve(&data.path().join("b"), &["--join", &node.peer_address(), "--timeout-ms", "20000"]);
    until_synced(&[&node, &other]);
    write(&mut other.client(), 0..5, 1);
    assert_eq!(catch_up(&mut other.client(), &mut cursor), 5);
    other.client().run("FLUSHALL");
    assert!(other.client().call(&["DOT.CHANGES", "k", &cursor]).contains("RESET"));
    assert_eq!(catch_up(&mut other.client(), &mut "-".to_owned()), 0);
}
