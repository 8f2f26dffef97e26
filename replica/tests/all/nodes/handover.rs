//! A node that stops or starts leaves the writes to one deputy: the next owner.

use std::collections::VecDeque;
use std::sync::Arc;

use replica::{Answer, Cluster, ClusterAction, Event, Operation, Settings, View, Write};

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

#[test]
fn starting_coordinator_gets_no_second_deputy_on_the_fast_path() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.reopen(0);
    nodes.set_view(0, &[0, 2]);
    assert_second_owner_executes(&mut nodes, 0);
}

/// Returns the view of the first owner once its probes have reached the second through the third.
fn view_with_detour(nodes: &Nodes) -> Arc<View> {
    let ids = [0, 1, 2].map(|at| nodes.id(at));
    let mut members = nodes.view(0, &[0]).members.clone();
    members.nodes.values_mut().zip(1..).for_each(|(member, port)| member.peer_address.set_port(port));
    let mut clusters = ids.map(|id| Cluster::new(id, members.nodes[&id].clone(), Some(members.clone()), 3));
    clusters.iter_mut().for_each(|cluster| cluster.start(&mut Vec::new()));
    for dialler in [1, 0] {
        let mut out = Vec::new();
        clusters[dialler].linked(ids[2], 0, &mut out);
        let mut queue: VecDeque<_> = out.drain(..).map(|action| (dialler, action)).collect();
        while let Some((from, action)) = queue.pop_front() {
            let ClusterAction::Send(to, gossip) = action else { continue };
            let to = ids.iter().position(|id| *id == to).expect("a member");
            if from == 2 || to == 2 {
                clusters[to].receive(ids[from], gossip, 0, &mut out);
                queue.extend(out.drain(..).map(|action| (to, action)));
            }
        }
    }
    Arc::clone(clusters[0].view())
}

#[test]
fn starting_coordinator_does_not_take_over_before_its_deputy_has_connected() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.reopen(0);
    nodes.lose(|from, to, _| (from, to) == (1, 0));
    nodes.set_view(1, &[1, 2]);
    nodes.process(0, Event::View(view_with_detour(&nodes)));
    nodes.pass_time(10);
    assert_second_owner_executes(&mut nodes, 0);
}
