//! Streaming a partition to another node, range by range, at the shell's rate.

use replica::{Answer, CellId, Context, Cursor, DAMAGED, Event, Message, NodeId, Operation, Settings, Write};

use crate::nodes::support::{Nodes, partition, request};

/// Approximate bytes per range.
const RANGE_BYTES: usize = 10_000;

fn populated(stream_bytes_per_s: u64) -> Nodes {
    let settings = Settings { answer_bytes: RANGE_BYTES, stream_bytes_per_s, ..Settings::default() };
    let mut three = Nodes::new(3, settings);
    for n in 0..500 {
        three.send(0, request(&format!("key{n}"), Operation::Write(Write::Set(vec![7; 100]))));
    }
    three
}

/// The end of each range that was sent.
fn range_ends(sent: Vec<(NodeId, Message)>) -> Vec<Option<Cursor>> {
    let range = |(_, message)| match message {
        Message::Streamed(_, range) => Some(range.upto),
        _ => None,
    };
    sent.into_iter().filter_map(range).collect()
}

#[test]
fn full_sync_chunks_are_throttled_to_the_byte_rate_and_started_syncs_go_first() {
    let mut three = populated(100_000);
    let (one, other) = (three.id(1), three.id(2));
    let fetch = |three: &mut Nodes, from, after| {
        range_ends(three.handle(0, Event::Peer(from, Message::Stream(partition(), after))))
    };
    let first = fetch(&mut three, one, None);
    let [Some(cursor)] = &first[..] else { panic!("a range, at once: {first:?}") };
    assert!(fetch(&mut three, other, None).is_empty(), "it has to wait");
    assert!(fetch(&mut three, one, Some(cursor.clone())).is_empty());
    assert!(fetch(&mut three, one, Some(cursor.clone())).is_empty(), "asking again does not help");
    three.sleep(50);
    assert!(range_ends(three.handle(0, Event::Due)).is_empty(), "10,000 bytes at 100,000 a second take 100 ms");
    three.sleep(70);
    let second = range_ends(three.handle(0, Event::Due));
    assert!(matches!(&second[..], [Some(after)] if after.key > cursor.key), "what has begun goes on: {second:?}");
    three.sleep(120);
    assert_eq!(range_ends(three.handle(0, Event::Due)), first, "then the other one begins");
    three.sleep(1_000);
    assert!(range_ends(three.handle(0, Event::Due)).is_empty(), "nobody waits");
}

/// A transfer whose ranges arrive more slowly than the receiver's timeout must not restart for ever.
#[test]
fn throttled_full_sync_sends_a_chunk_at_least_every_half_second() {
    let mut three = populated(1);
    let from = three.id(1);
    let first = range_ends(three.handle(0, Event::Peer(from, Message::Stream(partition(), None))));
    let [after] = &first[..] else { panic!("a range, at once: {first:?}") };
    assert!(range_ends(three.handle(0, Event::Peer(from, Message::Stream(partition(), after.clone())))).is_empty());
    three.sleep(501);
    assert_eq!(range_ends(three.handle(0, Event::Due)).len(), 1);
}

#[test]
fn unthrottled_full_sync_sends_every_requested_chunk_immediately() {
    let mut three = populated(u64::MAX);
    let (from, mut after, mut ranges) = (three.id(1), None, 0);
    loop {
        let sent = range_ends(three.handle(0, Event::Peer(from, Message::Stream(partition(), after))));
        let [upto] = &sent[..] else { panic!("a range, at once: {sent:?}") };
        (after, ranges) = (upto.clone(), ranges + 1);
        if after.is_none() {
            break;
        }
    }
    assert!(ranges > 4, "{ranges} ranges");
}

/// Each event in a pull reply named its key: 65,536 increments of a counter with a 16 KiB name made one message of 1
/// GiB.
#[test]
fn writes_to_a_long_key_are_pulled_in_pages_within_the_reply_size_limit() {
    let mut nodes = Nodes::new(3, Settings { answer_bytes: 64 * 1024, ..Settings::default() });
    let key = "k".repeat(16 * 1024);
    nodes.up(&[0, 1]);
    for _ in 0..20 {
        nodes.send(0, request(&key, Operation::Write(Write::Increment(CellId::value(), 1))));
    }
    nodes.lose(|_, _, message| {
        assert!(postcard::to_vec(message).unwrap().len() < 2 * 64 * 1024);
        false
    });
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(40);
    assert!(nodes.contents(2).cells == nodes.contents(0).cells);
}

/// A source that cannot read a range must say so, or the receiver keeps asking it.
#[test]
fn full_sync_switches_to_another_owner_when_the_source_has_a_corrupt_record() {
    for damaged in 0..2 {
        let mut three = populated(u64::MAX);
        // Until every log has been trimmed.
        three.pass_time(100);
        assert!(three.tamper(damaged, b'K', b"key7", Some(DAMAGED)) > 0);
        three.wipe(2);
        three.pass_time(100);
        assert_eq!(three.contents(2).cells.len(), 500, "owner {damaged} has a damaged record");
    }
}

/// Likewise for scan pages.
#[test]
fn scan_falls_back_to_the_next_owner_on_a_damaged_record() {
    let mut three = populated(u64::MAX);
    assert!(three.tamper(0, b'K', b"key7", Some(DAMAGED)) > 0);
    let scan = Operation::Scan { from: replica::KeyHash(0), count_keys: 1_000, conflicts_only: false };
    let [(_, Answer::Page(keys, None, _))] = &three.send(0, request("", scan))[..] else { panic!("no page") };
    assert_eq!(keys.len(), 500);
}

/// A few new members of a large set must not cause a transfer of the whole partition.
#[test]
fn anti_entropy_transfers_only_the_missing_members_of_a_large_set() {
    let mut three = Nodes::new(3, Settings { answer_bytes: RANGE_BYTES, ..Settings::default() });
    let add = |three: &mut Nodes, from: usize, to: usize| {
        let members = (from..to).map(|n| format!("member{n}").into()).collect();
        three.send(0, request("set", Operation::Write(Write::Add(members))));
    };
    add(&mut three, 0, 5_000);
    three.up(&[0, 1]);
    add(&mut three, 5_000, 7_000);
    let behind = three.contents(2).clock;
    let reader = three.id(2);
    let (mut cells, mut clock, mut answers) = (0, behind, 0);
    loop {
        let sent = three.handle(0, Event::Peer(reader, Message::Pull(partition(), clock.clone())));
        let [(_, Message::Missing(_, missing))] = &sent[..] else { panic!("{sent:?}") };
        let [set] = &missing.keys[..] else { panic!("one key") };
        cells += set.cells.len();
        clock.union(&set.events.iter().map(|(dot, _)| *dot).collect());
        answers += 1;
        if !missing.more {
            break;
        }
    }
    assert_eq!(cells, 2_000);
    assert!(answers > 10, "{answers} answers of {RANGE_BYTES} bytes");
    three.up(&[0, 1, 2]);
    three.pass_time(200);
    assert_eq!(three.contents(2).cells.len(), 7_000);
}

/// It may be the only holder of some write, and may be repaired by then.
#[test]
fn full_sync_source_that_reported_unreadable_data_is_skipped_once_and_then_retried() {
    let mut three = populated(u64::MAX);
    let source = three.id(1);
    let mut requests_stream = |message| {
        let sent = three.handle(0, Event::Peer(source, message));
        sent.iter().any(|(to, message)| *to == source && matches!(message, Message::Stream(..)))
    };
    assert!(requests_stream(Message::MustStream(partition())));
    assert!(!requests_stream(Message::Unreadable(partition())));
    assert!(!requests_stream(Message::MustStream(partition())), "others are heard first");
    assert!(requests_stream(Message::MustStream(partition())));
}

/// A slow receiver must not be sent the same range again while it is still applying it.
#[test]
fn repeated_full_sync_or_anti_entropy_request_is_ignored_until_the_first_reply_is_presumed_lost() {
    let mut three = populated(u64::MAX);
    let one = three.id(1);
    let fetch = |three: &mut Nodes, after| {
        range_ends(three.handle(0, Event::Peer(one, Message::Stream(partition(), after)))).len()
    };
    assert_eq!(fetch(&mut three, None), 1);
    three.sleep(5_000);
    assert_eq!(fetch(&mut three, None), 0);
    three.sleep(1_000);
    assert_eq!(fetch(&mut three, None), 1, "it was lost");
    let pull = Message::Pull(partition(), Context::new());
    let missing = |three: &mut Nodes| three.handle(0, Event::Peer(one, pull.clone())).len();
    assert_eq!([missing(&mut three), missing(&mut three)], [1, 0]);
    three.sleep(2_000);
    assert_eq!(missing(&mut three), 1, "it was lost");
    assert_eq!(fetch(&mut three, None), 1, "who asks for something else has that, or does not want it");
    // A peer that was down has lost it.
    three.up(&[0, 2]);
    three.up(&[0, 1, 2]);
    assert_eq!(fetch(&mut three, None), 1);
}

/// The latest log entries are tracked, and older ones are found by a scan. Both are deleted and accounted for.
#[test]
fn replication_log_is_emptied_and_its_space_reusable_once_all_owners_catch_up() {
    let mut nodes = Nodes::new(3, Settings { log_bytes: 30_000, ..Settings::default() });
    for round in 0..5 {
        nodes.up(&[0, 1]);
        for n in 0..600 {
            nodes.send(0, request(&format!("k{n}"), Operation::Write(Write::Set(vec![round]))));
        }
        nodes.pass_time(40);
        assert_eq!(nodes.log_len(0), 600, "round {round}");
        nodes.up(&[0, 1, 2]);
        nodes.pass_time(40);
        assert_eq!([0, 1, 2].map(|at| nodes.log_len(at)), [0; 3], "round {round}");
    }
}
