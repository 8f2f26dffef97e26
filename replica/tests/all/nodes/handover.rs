//! A node that stops or starts leaves the writes to one deputy: the next owner.

use replica::{Answer, Operation, Settings, Write};

use super::support::{Nodes, request};

fn assert_second_owner_executes(nodes: &mut Nodes, at: usize) {
    let answers = nodes.send(at, request("k", Operation::Write(Write::Set(Vec::new()))));
    assert!(matches!(answers[..], [(_, Answer::Written(_))]), "{answers:?}");
    let authors: Vec<_> = nodes
        .contents(2)
        .clock
        .stretches()
        .filter(|(_, last)| last.counter > 0)
        .map(|(_, last)| last.actor.node)
        .collect();
    assert_eq!(authors, [nodes.id(1)]);
}

#[test]
fn stopping_coordinator_forwards_the_writes_of_all_nodes() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.core(0).stop_coordinating();
    for at in 0..3 {
        assert_second_owner_executes(&mut nodes, at);
    }
}

#[test]
fn starting_coordinator_that_has_met_only_the_last_owner_gets_no_second_deputy() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.reopen(0);
    nodes.set_view(0, &[0, 2]);
    assert_second_owner_executes(&mut nodes, 0);
}
