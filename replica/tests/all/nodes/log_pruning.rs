//! The replication log of a hot partition levels off, even if each tick logs more than a plain step of pruning deletes.

use replica::{Answer, CellKind, Operation, Settings, Write};

use crate::nodes::support::{Nodes, request};

const FIELDS: usize = 500;
const EVENTS_PER_TICK: usize = 20 * FIELDS;
/// An event becomes stable in the round after its own, and the limit is checked once in a round.
const MAX_ENTRIES: usize = 20 * EVENTS_PER_TICK;

fn overwrite(nodes: &mut Nodes, ticks: usize) {
    for tick in 0..ticks {
        for write in 0..EVENTS_PER_TICK / FIELDS {
            let fields = (0..FIELDS).map(|field| (field.to_string().into(), format!("{tick}.{write}").into()));
            let answers =
                nodes.send(0, request("hot", Operation::Write(Write::Put(CellKind::Field, fields.collect()))));
            assert!(matches!(answers[..], [(_, Answer::Written(_))]), "{answers:?}");
        }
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
