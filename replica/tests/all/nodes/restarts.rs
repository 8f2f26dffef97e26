//! Repeated restarts do not make the partition clocks grow.

use std::collections::BTreeSet;

use replica::{CellId, Dot, Event, Incarnation, Message, Operation, Request, RequestId, Settings, TICK_MS, Write};

use crate::nodes::support::{Nodes, partition, request};

fn write(nodes: &mut Nodes, at: usize, value: &str) {
    nodes.send(at, request("k", Operation::Write(Write::Set(value.as_bytes().to_vec()))));
}

fn interval_count(nodes: &Nodes, at: usize) -> usize {
    nodes.contents(at).clock.stretches().count()
}

/// Each of three nodes restarts five times, writing once per incarnation.
fn restarted(over_after_ms: u64) -> Nodes {
    let mut nodes = Nodes::new(3, Settings { over_after_ms, ..Settings::default() });
    for (round, at) in (0..5).flat_map(|run| (0..3).map(move |at| (run, at))) {
        // Only an isolated node coordinates without being first.
        nodes.up(&[at]);
        write(&mut nodes, at, &format!("{round}"));
        nodes.up(&[0, 1, 2]);
        nodes.pass_time(40);
        nodes.restart(at);
    }
    nodes.pass_time(200);
    nodes
}

#[test]
fn clock_compacts_to_one_interval_per_node_after_many_restarts() {
    let nodes = restarted(0);
    assert_eq!([0, 1, 2].map(|at| interval_count(&nodes, at)), [3; 3]);
    assert!((1..3).all(|at| nodes.contents(at) == nodes.contents(0)) && !nodes.contents(0).cells.is_empty());
}

#[test]
fn clock_compacts_although_a_node_has_reported_an_event_that_never_arrives() {
    let mut nodes = Nodes::new(3, Settings { over_after_ms: 0, ..Settings::default() });
    write(&mut nodes, 0, "before");
    let (_, last) = nodes.contents(0).clock.stretches().next().expect("one write");
    nodes.lose(|from, to, message| (from, to) == (2, 1) && matches!(message, Message::Closed(..)));
    nodes.restart(0);
    nodes.pass_time(40);
    write(&mut nodes, 0, "after");
    nodes.pass_time(40);
    assert_eq!(interval_count(&nodes, 1), 2);

    let lost = Dot { counter: last.counter + 1, ..last };
    let report = Message::Closed(partition(), last.actor, [last, lost].into_iter().collect());
    nodes.process(1, Event::Peer(nodes.id(2), report));
    nodes.lose(|_, _, _| false);
    nodes.pass_time(100);
    assert_eq!([0, 1, 2].map(|at| interval_count(&nodes, at)), [1; 3]);
}

#[test]
fn old_incarnations_keep_separate_clock_intervals_until_the_compaction_delay_passes() {
    let nodes = restarted(24 * 60 * 60 * 1_000);
    assert_eq!(interval_count(&nodes, 0), 15);
    assert!(nodes.contents(0).clock.stretches().all(|(_, last)| last.actor.incarnation > Incarnation(0)));
    assert_eq!(partition().number(), 3);
}

/// No node could retire the last incarnation, so its lost writes left a permanent gap in every clock.
#[test]
fn unreplicated_writes_of_a_replaced_node_leave_no_gap_once_the_clock_is_compacted() {
    let intervals_after = |over_after_ms| {
        let mut nodes = Nodes::new(4, Settings { over_after_ms, ..Settings::default() });
        write(&mut nodes, 0, "everybody has this");
        nodes.up(&[0]);
        write(&mut nodes, 0, "nobody else has this");
        nodes.up(&[0, 1, 2, 3]);
        // No time to forward it to a more current owner.
        let last = request("k", Operation::Write(Write::Set(b"its last".to_vec())));
        let last = Request { timeout_ms: Some(0), ..last };
        let sent = nodes.handle(0, Event::Client(RequestId(9), last));
        nodes.up_undetected(&[1, 2, 3]);
        nodes.deliver(0, sent);
        nodes.replace(0, 3);
        nodes.set_bootstrapped(&[1, 2]);
        nodes.up(&[1, 2, 3]);
        nodes.pass_time(100);
        nodes.set_bootstrapped(&[1, 2, 3]);
        nodes.up(&[1, 2, 3]);
        nodes.pass_time(100);
        assert!((1..3).all(|at| nodes.contents(at) == nodes.contents(3)) && !nodes.contents(3).cells.is_empty());
        interval_count(&nodes, 3)
    };
    assert_eq!(intervals_after(0), 1);
    assert_eq!(intervals_after(60_000), 2, "a copy of its disk may live on");
}

/// By then no log covers the earlier incarnations, so it needs a full stream.
#[test]
fn wiped_node_is_bootstrapped_after_old_incarnations_were_compacted_in_the_clock() {
    let mut nodes = restarted(0);
    nodes.wipe(2);
    nodes.pass_time(100);
    assert!(nodes.contents(2) == nodes.contents(0) && !nodes.contents(2).cells.is_empty());
}

/// A reset of increments from several incarnations waits until all are retired. The reports on one were forgotten while
/// those on the other were collected, and vice versa, for ever.
#[test]
fn counter_incremented_across_restarts_is_purged_after_a_delete_despite_a_dropped_message() {
    let mut nodes = Nodes::new(3, Settings { over_after_ms: u64::MAX, ..Settings::default() });
    for _ in 0..2 {
        nodes.send(0, request("n", Operation::Write(Write::IncrementBy(CellId::value(), 1.into()))));
        nodes.pass_time(40);
        nodes.restart(0);
    }
    nodes.send(0, request("n", Operation::Write(Write::RemoveKey)));
    let mut lost = BTreeSet::new();
    for (_, at) in (0..300).flat_map(|tick| (0..3).map(move |at| (tick, at))) {
        nodes.sleep(TICK_MS / 3);
        let mut sent = nodes.handle(at, Event::Tick);
        sent.retain(|(to, message)| match message {
            Message::Close(_, actor) if actor.incarnation == Incarnation(1) => !lost.insert((at, *to)),
            _ => true,
        });
        nodes.deliver(at, sent);
    }
    assert!(!lost.is_empty());
    assert_eq!([0, 1, 2].map(|at| nodes.contents(at).cells.len()), [0; 3]);
}
