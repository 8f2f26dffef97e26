//! How fast a partition is copied to another node: as the shell says, range after range.

use replica::{Answer, CellId, Context, Cursor, DAMAGED, Event, Message, NodeId, Operation, Settings, Write};

use crate::nodes::support::{Nodes, partition, request};

/// About so many bytes per range.
const RANGE_BYTES: usize = 10_000;

fn filled(stream_bytes_per_s: u64) -> Nodes {
    let settings = Settings { answer_bytes: RANGE_BYTES, stream_bytes_per_s, ..Settings::default() };
    let mut three = Nodes::new(3, settings);
    for n in 0..500 {
        three.ask(0, request(&format!("key{n}"), Operation::Write(Write::Set(vec![7; 100]))));
    }
    three
}

/// Where each range ends that was sent.
fn streamed(sent: Vec<(NodeId, Message)>) -> Vec<Option<Cursor>> {
    let range = |(_, message)| match message {
        Message::Streamed(_, range) => Some(range.upto),
        _ => None,
    };
    sent.into_iter().filter_map(range).collect()
}

#[test]
fn stream_ranges_are_throttled_to_the_byte_rate_and_started_streams_go_first() {
    let mut three = filled(100_000);
    let (one, other) = (three.id(1), three.id(2));
    let ask = |three: &mut Nodes, from, after| {
        streamed(three.handle(0, Event::Peer(from, Message::Stream(partition(), after))))
    };
    let first = ask(&mut three, one, None);
    let [Some(cursor)] = &first[..] else { panic!("a range, at once: {first:?}") };
    assert!(ask(&mut three, other, None).is_empty(), "it has to wait");
    assert!(ask(&mut three, one, Some(cursor.clone())).is_empty());
    assert!(ask(&mut three, one, Some(cursor.clone())).is_empty(), "asking again does not help");
    three.sleep(50);
    assert!(streamed(three.handle(0, Event::Due)).is_empty(), "10,000 bytes at 100,000 a second take 100 ms");
    three.sleep(70);
    let second = streamed(three.handle(0, Event::Due));
    assert!(matches!(&second[..], [Some(after)] if after.key > cursor.key), "what has begun goes on: {second:?}");
    three.sleep(120);
    assert_eq!(streamed(three.handle(0, Event::Due)), first, "then the other one begins");
    three.sleep(1_000);
    assert!(streamed(three.handle(0, Event::Due)).is_empty(), "nobody waits");
}

/// A transfer whose ranges arrive more slowly than the receiver's timeout must not restart for ever.
#[test]
fn throttled_stream_sends_a_range_at_least_every_half_second() {
    let mut three = filled(1);
    let from = three.id(1);
    let first = streamed(three.handle(0, Event::Peer(from, Message::Stream(partition(), None))));
    let [after] = &first[..] else { panic!("a range, at once: {first:?}") };
    assert!(streamed(three.handle(0, Event::Peer(from, Message::Stream(partition(), after.clone())))).is_empty());
    three.sleep(501);
    assert_eq!(streamed(three.handle(0, Event::Due)).len(), 1);
}

#[test]
fn unthrottled_stream_sends_every_range_immediately() {
    let mut three = filled(u64::MAX);
    let (from, mut after, mut ranges) = (three.id(1), None, 0);
    loop {
        let sent = streamed(three.handle(0, Event::Peer(from, Message::Stream(partition(), after))));
        let [upto] = &sent[..] else { panic!("a range, at once: {sent:?}") };
        (after, ranges) = (upto.clone(), ranges + 1);
        if after.is_none() {
            break;
        }
    }
    assert!(ranges > 4, "{ranges} ranges");
}

/// Each event that was handed over named its key: 65,536 increments of a counter under a name of 16 KiB were one
/// message of a GiB.
#[test]
fn pull_falls_back_to_a_stream_when_events_of_a_long_key_exceed_the_answer_size() {
    let mut nodes = Nodes::new(3, Settings { answer_bytes: 64 * 1024, ..Settings::default() });
    let key = "k".repeat(16 * 1024);
    for _ in 0..8 {
        nodes.ask(0, request(&key, Operation::Write(Write::Increment(CellId::value(), 1))));
    }
    let from = nodes.id(2);
    let sent = nodes.handle(0, Event::Peer(from, Message::Pull(partition(), Context::new())));
    assert!(matches!(sent[..], [(_, Message::MustStream(_))]), "{} messages", sent.len());
}

/// A source that cannot read a range must say so, or the receiver keeps asking it.
#[test]
fn stream_switches_to_another_owner_when_the_source_has_a_damaged_record() {
    for damaged in 0..2 {
        let mut three = filled(u64::MAX);
        // Until no log has any of it any more.
        three.pass_time(100);
        assert!(three.tamper(damaged, b'K', b"key7", Some(DAMAGED)) > 0);
        three.wipe(2);
        three.pass_time(100);
        assert_eq!(three.contents(2).cells.len(), 500, "owner {damaged} has a damaged record");
    }
}

/// The same of pages of keys.
#[test]
fn scan_falls_back_to_the_next_owner_on_a_damaged_record() {
    let mut three = filled(u64::MAX);
    assert!(three.tamper(0, b'K', b"key7", Some(DAMAGED)) > 0);
    let scan = Operation::Scan { from: replica::KeyHash(0), count_keys: 1_000, conflicts_only: false };
    let [(_, Answer::Page(keys, None, _))] = &three.ask(0, request("", scan))[..] else { panic!("no page") };
    assert_eq!(keys.len(), 500);
}

/// A few new members of a large set must not cause a transfer of the whole partition.
#[test]
fn pull_of_a_large_set_transfers_only_the_new_members() {
    let mut three = Nodes::new(3, Settings { answer_bytes: RANGE_BYTES, ..Settings::default() });
    let add = |three: &mut Nodes, from: usize, to: usize| {
        let members = (from..to).map(|n| format!("member{n}").into()).collect();
        three.ask(0, request("set", Operation::Write(Write::Add(members))));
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

/// It may be the only one that has something, and its damage be healed by then.
#[test]
fn source_that_reported_an_unreadable_range_is_skipped_once_and_then_retried() {
    let mut three = filled(u64::MAX);
    let source = three.id(1);
    let mut asks = |message| {
        let sent = three.handle(0, Event::Peer(source, message));
        sent.iter().any(|(to, message)| *to == source && matches!(message, Message::Stream(..)))
    };
    assert!(asks(Message::MustStream(partition())));
    assert!(!asks(Message::Unreadable(partition())));
    assert!(!asks(Message::MustStream(partition())), "others are heard first");
    assert!(asks(Message::MustStream(partition())));
}

/// A slow receiver must not be sent the same range again while it is still applying it.
#[test]
fn in_flight_range_or_pull_reply_is_not_resent_until_presumed_lost() {
    let mut three = filled(u64::MAX);
    let one = three.id(1);
    let ask = |three: &mut Nodes, after| {
        streamed(three.handle(0, Event::Peer(one, Message::Stream(partition(), after)))).len()
    };
    assert_eq!(ask(&mut three, None), 1);
    three.sleep(5_000);
    assert_eq!(ask(&mut three, None), 0);
    three.sleep(1_000);
    assert_eq!(ask(&mut three, None), 1, "it was lost");
    let pull = Message::Pull(partition(), Context::new());
    let missing = |three: &mut Nodes| three.handle(0, Event::Peer(one, pull.clone())).len();
    assert_eq!([missing(&mut three), missing(&mut three)], [1, 0]);
    three.sleep(2_000);
    assert_eq!(missing(&mut three), 1, "it was lost");
    assert_eq!(ask(&mut three, None), 1, "who asks for something else has that, or does not want it");
    // Who was away has lost what was sent.
    three.up(&[0, 2]);
    three.up(&[0, 1, 2]);
    assert_eq!(ask(&mut three, None), 1);
}

/// The last events are known to be logged, and those before them are looked for: both go, and are counted as gone.
#[test]
fn log_is_emptied_and_its_space_reusable_once_all_owners_catch_up() {
    let mut nodes = Nodes::new(3, Settings { log_bytes: 30_000, ..Settings::default() });
    for round in 0..5 {
        nodes.up(&[0, 1]);
        for n in 0..600 {
            nodes.ask(0, request(&format!("k{n}"), Operation::Write(Write::Set(vec![round]))));
        }
        nodes.pass_time(40);
        assert_eq!(nodes.logged(0), 600, "round {round}");
        nodes.up(&[0, 1, 2]);
        nodes.pass_time(40);
        assert_eq!([0, 1, 2].map(|at| nodes.logged(at)), [0; 3], "round {round}");
    }
}
