//! The entropy metric counts missing writes, not those in flight.

use replica::{Answer, Durability, Operation, Settings, Write};

use crate::nodes::support::{Nodes, request};

fn write(nodes: &mut Nodes) {
    nodes.send(0, request("k", Operation::Write(Write::Set(b"v".to_vec()))));
}

/// Writes missing at other owners, as the first sees it.
fn missing_at_peers(nodes: &mut Nodes) -> u64 {
    let answers = nodes.send(0, request("", Operation::Entropy));
    let [(_, Answer::Entropy(peers))] = &answers[..] else { panic!("{answers:?}") };
    peers.iter().map(|peer| peer.missing_there).sum()
}

/// Clocks are reported once they are synced. Writes that only wait for that sync must not count as missing in `dotted
/// status`.
#[test]
fn replication_lag_metric_ignores_writes_that_only_wait_for_a_periodic_flush() {
    let mut nodes = Nodes::new(3, Settings { durability: Durability::Applied, ..Settings::default() });
    nodes.hold_flushes();
    for tick in 0..200 {
        write(&mut nodes);
        nodes.pass_time(1);
        (0..3).filter(|at| tick % 10 == at * 3).for_each(|at| drop(nodes.flush(at)));
        assert_eq!(missing_at_peers(&mut nodes), 0, "tick {tick}");
    }
}

#[test]
fn replication_lag_metric_counts_a_write_dropped_on_its_way_to_a_live_owner_after_some_seconds() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.up_undetected(&[0, 1]);
    write(&mut nodes);
    nodes.pass_time(70);
    assert_eq!(missing_at_peers(&mut nodes), 1);
}

#[test]
fn replication_lag_metric_still_counts_what_a_down_owner_missed_when_it_returns() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.up(&[0, 1]);
    write(&mut nodes);
    nodes.pass_time(20);
    assert_eq!(missing_at_peers(&mut nodes), 1);
    // It reports its clock at once, and gets missing writes once flushed here.
    nodes.hold_flushes();
    write(&mut nodes);
    nodes.flush(1);
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(2);
    assert_eq!(missing_at_peers(&mut nodes), 2);
}
