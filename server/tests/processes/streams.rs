//! Streams on three real processes: entries added on both sides of a cut, and readers who must not miss one that comes
//! late. And what one is like, on one.

use crate::support::{in_memory, three_nodes};

/// The ids in a reply that lists entries, each with one field `n`.
pub(crate) fn ids(reply: &str) -> Vec<String> {
    let lines: Vec<&str> = reply.lines().collect();
    lines.windows(2).filter(|pair| pair[1] == "n").map(|pair| pair[0].to_owned()).collect()
}

#[test]
#[ignore = "long: needs an optimized server"]
fn entries_from_both_sides_of_a_netsplit_merge_and_dot_xread_misses_none() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, c] = three_nodes(data.path());
    let (mut at_a, mut at_b, mut at_c) = (a.client(), b.client(), c.client());
    let first = at_a.run("XADD log * n 1");
    assert_eq!(at_a.run("DOT.FAULT CUT a"), "OK");
    let early: Vec<String> = (0..3).map(|n| at_a.run(&format!("XADD log * n a{n}"))).collect();
    let late: Vec<String> = (0..3).map(|n| at_b.run(&format!("XADD log * n b{n}"))).collect();
    assert_eq!(ids(&at_b.run("XRANGE log - +")), [std::slice::from_ref(&first), &late[..]].concat());
    let read = at_b.run("DOT.XREAD log -");
    let cursor = read.lines().nth(1).unwrap().to_owned();
    assert_eq!(ids(&read).len(), 4);
    assert_eq!(at_b.run(&format!("DOT.XREAD log {cursor}")).lines().count(), 3, "nothing is news");

    assert_eq!(at_b.run("DOT.FAULT HEAL"), "OK");
    at_c.until("XLEN log", |shown| shown == "7");
    let mut all = [&[first], &early[..], &late[..]].concat();
    // Both sides may have written in one millisecond.
    all.sort_by_key(|id| id.split_once('-').map(|(ms, seq)| (ms.parse::<u64>().unwrap(), seq.parse::<u64>().unwrap())));
    for client in [&mut at_a, &mut at_b, &mut at_c] {
        client.until("XLEN log", |shown| shown == "7");
        assert_eq!(ids(&client.run("XRANGE log - +")), all);
    }
    all.reverse();
    assert_eq!(ids(&at_a.run("XREVRANGE log + -")), all);
    assert_eq!(ids(&at_a.run("XREVRANGE log + - COUNT 2")), all[..2]);

    let behind = at_b.run(&format!("XREAD STREAMS log {}", late[2]));
    assert!(ids(&behind).is_empty(), "behind the last id there is nothing: {behind}");
    let news = at_c.run(&format!("DOT.XREAD log {cursor}"));
    assert_eq!(ids(&news), early, "and yet the reader has not seen these");
    let cursor = news.lines().nth(1).unwrap();
    assert!(ids(&at_a.run(&format!("DOT.XREAD log {cursor}"))).is_empty());
    assert!(at_a.run("DOT.XREAD log nonsense").starts_with("BADCONTEXT"));
    assert!(at_a.run(&format!("DOT.XREAD other {cursor}")).starts_with("BADCONTEXT"), "a cursor is of one stream");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn consumer_group_delivers_each_entry_once_or_once_per_side_if_each_side_decides() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, c] = three_nodes(data.path());
    let (mut at_a, mut at_b, mut at_c) = (a.client(), b.client(), c.client());
    assert_eq!(at_a.run("XGROUP CREATE log g $ MKSTREAM"), "OK");
    assert!(at_b.run("XGROUP CREATE log g $ MKSTREAM").starts_with("BUSYGROUP"));
    at_c.send(&crate::support::request(&["XREADGROUP", "GROUP", "g", "x", "BLOCK", "10000", "STREAMS", "log", ">"]));
    at_a.until("INFO clients", |_| c.client().info("blocked_clients") == "1");
    let first = at_b.run("XADD log * n 0");
    assert_eq!(ids(&at_c.receive_text()), [first.as_str()], "who waits is woken");

    let added: Vec<String> = (1..=6).map(|n| at_a.run(&format!("XADD log * n {n}"))).collect();
    let mut given = Vec::new();
    for client in [&mut at_a, &mut at_b, &mut at_c] {
        given.extend(ids(&client.run("XREADGROUP GROUP g y COUNT 2 STREAMS log >")));
    }
    assert_eq!(given, added, "each once, whoever asks");
    assert_eq!(at_b.run(&format!("XACK log g {first} {}", added.join(" "))), "7");

    let last = at_a.run("XADD log * n 7");
    assert_eq!(at_a.run("DOT.CONFIG SET conditional-quorum 0"), "OK");
    assert_eq!(at_a.run("DOT.FAULT CUT a"), "OK");
    for client in [&mut at_a, &mut at_b] {
        // A write that is on its way across the cut fails. A read is retried, so its reply shows that the worker knows of the cut.
        assert_eq!(client.run("XLEN log"), "8");
        let delivered = client.run("XREADGROUP GROUP g x STREAMS log >");
        assert_eq!(ids(&delivered), [last.as_str()], "on either side: {delivered}");
    }
    assert_eq!(at_b.run("DOT.FAULT HEAL"), "OK");
    for client in [&mut at_a, &mut at_b, &mut at_c] {
        client.until("DOT.EXPLAIN log", |said| said.matches("missing-dots\n0").count() == 3);
        assert_eq!(client.run("XPENDING log g").lines().next(), Some("1"), "it waits for one answer");
    }
    at_c.until(&format!("XACK log g {last}"), |said| said == "1");
    for client in [&mut at_a, &mut at_b, &mut at_c] {
        client.until("XPENDING log g", |said| said.starts_with('0'));
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn long_streams_are_read_page_by_page_and_trimmed_from_their_front() {
    let data = tempfile::tempdir().unwrap();
    let node = crate::support::Process::serve(data.path(), &[]);
    let mut client = node.client();
    for n in 1..=2_500 {
        client.run(&format!("XADD s {n}-1 n {n}"));
    }
    let all: Vec<String> = (1..=2_500).map(|n| format!("{n}-1")).collect();
    assert_eq!(ids(&client.run("XRANGE s - +")), all);
    assert_eq!(ids(&client.run("XRANGE s 500 2200")), all[499..2_200]);
    assert_eq!(ids(&client.run("XRANGE s 500 + COUNT 1500")), all[499..1_999]);
    let mut back = all.clone();
    back.reverse();
    assert_eq!(ids(&client.run("XREVRANGE s + -")), back);
    assert_eq!(ids(&client.run("XREVRANGE s 2200 500")), back[300..=2_000]);
    assert_eq!(client.run("XTRIM s MAXLEN 1000"), "1500");
    assert_eq!(ids(&client.run("XRANGE s - + COUNT 1")), ["1501-1"]);
    assert_eq!(client.run("XTRIM s MINID ~ 2000 LIMIT 10"), "10");
    assert_eq!(client.run("XLEN s"), "990");
}

/// As redis-cli shows it, but for times.
#[test]
#[ignore = "long: needs an optimized server"]
fn xinfo_stream_full_lists_entries_groups_and_pending_entries() {
    let node = in_memory(&[]);
    let mut client = node.client();
    for command in ["XADD q 1-1 a b", "XADD q 1-2 c d", "XADD q 1-3 e f", "XGROUP CREATE q g 0"] {
        client.run(command);
    }
    client.run("XREADGROUP GROUP g ann COUNT 2 STREAMS q >");
    let shown = client.run("XINFO STREAM q FULL COUNT 1");
    let times = |line: &&str| line.len() < 13 || !line.bytes().all(|byte| byte.is_ascii_digit());
    let expected = "length 3 radix-tree-keys 1 radix-tree-nodes 2 last-generated-id 1-3 max-deleted-entry-id 0-0 \
                    entries-added 3 recorded-first-entry-id 1-1 \
                    entries 1-1 a b groups name g last-delivered-id 1-2 entries-read 2 \
                    lag 1 pel-count 2 pending 1-1 ann 1 consumers name ann seen-time active-time pel-count 2 pending 1-1 1";
    assert_eq!(shown.lines().filter(times).collect::<Vec<_>>().join(" "), expected);
    assert_eq!(client.run("XINFO STREAM q FULL COUNT 0").matches("1-2").count(), 4, "entry, group, and pending twice");
    assert_eq!(client.run_all("XDEL q 1-3; XREAD STREAMS q +"), "1; q 1-2 c d");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn xread_errors_group_lag_and_bitcount_follow_redis_releases_after_7_0() {
    let node = in_memory(&[]);
    let mut client = node.client();
    for (command, name, id) in [("XREAD", "xread", '$'), ("XREADGROUP GROUP g c", "xreadgroup", '>')] {
        let expected =
            format!("ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must be specified.");
        assert_eq!(client.run(&format!("{command} STREAMS a b 0")), expected);
    }
    client.run_all(
        "XADD x 1-1 f v; XADD x 2-1 f v; XADD x 3-1 f v; XGROUP CREATE x g 0; XREADGROUP GROUP g c COUNT 1 STREAMS x >",
    );
    for (change, counters) in [
        ("PING", "entries-read 1 lag 2"),
        ("XDEL x 2-1", "entries-read 1 lag (nil)"),
        ("XTRIM x MAXLEN 1", "entries-read 1 lag 1"),
    ] {
        let groups = client.run_all(&format!("{change}; XINFO GROUPS x"));
        assert!(groups.ends_with(counters), "{groups}");
    }
    assert_eq!(client.run_all("SET s foobar; BITCOUNT s 0; BITCOUNT s -1"), "OK; 26; 4");
}
