//! The replication log of a hot partition levels off, even if each tick logs more than a plain step of pruning deletes.

use replica::{Answer, CellKind, Operation, Settings, Write};

use crate::nodes::support::{Nodes, request};

const FIELDS: usize = 500;
const EVENTS_PER_TICK: usize = 20 * FIELDS;
/// An event becomes stable in the round after its own, and the limit is checked once in a round.
const MAX_ENTRIES: usize = 20 * EVENTS_PER_TICK;

/// Logs this many events, while no time passes.
fn burst(nodes: &mut Nodes, events: usize) {
    let now_ms = nodes.now(0).mono_ms;
    for write in 0..events / FIELDS {
        let fields = (0..FIELDS).map(|field| (field.to_string().into(), format!("{now_ms}.{write}").into()));
        let answers = nodes.send(0, request("hot", Operation::Write(Write::Put(CellKind::Field, fields.collect()))));
        assert!(matches!(answers[..], [(_, Answer::Written(_))]), "{answers:?}");
    }
}

fn overwrite(nodes: &mut Nodes, ticks: usize) {
    for _ in 0..ticks {
        burst(nodes, EVENTS_PER_TICK);
        nodes.pass_time(1);
    }
}

#[test]
#[ignore = "long: half a million events"]
fn pruning_keeps_pace_with_a_hot_partition() {
    let mut nodes = Nodes::new(2, Settings::default());
    overwrite(&mut nodes, 50);
    let entries = [0, 1].map(|at| nodes.log_len(at));
    assert!(entries.iter().all(|entries| *entries <= MAX_ENTRIES), "{entries:?}");
    nodes.pass_time(60);
    assert_eq!([0, 1].map(|at| nodes.log_len(at)), [0; 2]);
}

#[test]
#[ignore = "long: half a million events"]
fn truncation_keeps_pace_with_a_hot_partition_while_an_owner_is_down() {
    let mut nodes = Nodes::new(3, Settings { log_bytes: 100_000, ..Settings::default() });
    nodes.pass_time(20);
    nodes.up(&[0, 1]);
    overwrite(&mut nodes, 5);
    // It must measure the log again.
    nodes.reopen(1);
    overwrite(&mut nodes, 60);
    let entries = [0, 1].map(|at| nodes.log_len(at));
    assert!(entries.iter().all(|entries| *entries <= MAX_ENTRIES), "{entries:?}");
}

#[test]
#[ignore = "long: half a million events"]
fn tick_after_a_huge_burst_prunes_a_limited_number_of_entries() {
    const BURST_EVENTS: usize = 250_000;
    let mut nodes = Nodes::new(2, Settings::default());
    burst(&mut nodes, BURST_EVENTS);
    nodes.pass_time(20);
    let backlog = nodes.log_len(0);
    assert!((150_000..BURST_EVENTS).contains(&backlog), "pruning has only begun: {backlog}");

    burst(&mut nodes, BURST_EVENTS);
    nodes.pass_time(1);
    let pruned = backlog + BURST_EVENTS - nodes.log_len(0);
    // The tick runs one step, and the partition's round may run another.
    assert!((60_000..140_000).contains(&pruned), "{pruned}");
}
