//! Entropy as a number: what is missing, and not what is on its way.

use replica::{Answer, Durability, Operation, Settings, Write};

use crate::nodes::support::{Nodes, request};

fn write(nodes: &mut Nodes) {
    nodes.ask(0, request("k", Operation::Write(Write::Set(b"v".to_vec()))));
}

/// What the other owners lack together, as the first sees it.
fn missing(nodes: &mut Nodes) -> u64 {
    let answers = nodes.ask(0, request("", Operation::Entropy));
    let [(_, Answer::Entropy(peers))] = &answers[..] else { panic!("{answers:?}") };
    peers.iter().map(|peer| peer.missing_there).sum()
}

/// Clocks are reported once they are synced. Writes that only wait for that sync must not count as missing in `dotted
/// status`.
#[test]
fn owners_that_sync_once_a_second_lack_nothing_however_much_is_written() {
    let mut nodes = Nodes::new(3, Settings { durability: Durability::Applied, ..Settings::default() });
    nodes.hold_flushes();
    for tick in 0..200 {
        write(&mut nodes);
        nodes.pass_time(1);
        (0..3).filter(|at| tick % 10 == at * 3).for_each(|at| drop(nodes.flush(at)));
        assert_eq!(missing(&mut nodes), 0, "tick {tick}");
    }
}

#[test]
fn what_one_lacks_that_is_taken_for_there_counts_after_some_seconds() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.up_unseen(&[0, 1]);
    write(&mut nodes);
    nodes.pass_time(70);
    assert_eq!(missing(&mut nodes), 1);
}

#[test]
fn what_one_has_missed_while_it_was_away_counts_until_it_has_it() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.up(&[0, 1]);
    write(&mut nodes);
    nodes.pass_time(20);
    assert_eq!(missing(&mut nodes), 1);
    // It says what it has at once, and is sent what it lacks once that is on disk here.
    nodes.hold_flushes();
    write(&mut nodes);
    nodes.flush(1);
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(2);
    assert_eq!(missing(&mut nodes), 2);
}
