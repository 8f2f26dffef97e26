//! A node that stops or starts leaves the writes to one deputy: the next owner.

use std::collections::VecDeque;
use std::sync::Arc;

use replica::{Answer, Cluster, ClusterAction, Event, Operation, RequestId, Settings, View, Write};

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

fn write(write: Write) -> replica::Request {
    request("k", Operation::Write(write))
}

/// The views differ, as they do for a moment when a node returns.
#[test]
fn owners_that_both_get_requests_execute_in_turn() {
    let increment = || write(Write::Increment(replica::CellId::value(), 1));
    let mut nodes = Nodes::new(4, Settings::default());
    nodes.set_view(3, &[1, 2, 3]);
    let answers = nodes.answers_to(|nodes| {
        let unsent = nodes.handle(0, Event::Client(RequestId(7), increment()));
        nodes.process(3, Event::Client(RequestId(8), increment()));
        nodes.deliver(0, unsent);
    });
    let [(_, Answer::Written(one)), (_, Answer::Written(other))] = &answers[..] else { panic!("{answers:?}") };
    assert_ne!(one.number, other.number);
}

#[test]
fn first_attempt_revives_no_key_whenever_it_runs() {
    for runs_early in [true, false] {
        for first in [Write::Set(vec![b'v'; 100_000]), Write::Add(vec!["member".into()])] {
            for removal in [Write::RemoveKey, Write::Clear] {
                let mut nodes = Nodes::new(3, Settings::default());
                let mut forwarded = nodes.handle(2, Event::Client(RequestId(7), write(first.clone())));
                if runs_early {
                    let _lost = nodes.handle(0, Event::Peer(nodes.id(2), forwarded.remove(0).1));
                }
                assert!(matches!(nodes.answers_to(|nodes| nodes.up(&[1, 2]))[..], [(_, Answer::Written(_))]));
                nodes.send(2, write(removal));
                nodes.reopen(1);
                nodes.up(&[0, 1, 2]);
                nodes.pass_time(30);
                nodes.deliver(2, forwarded);
                assert!((0..3).all(|at| nodes.contents(at).cells.is_empty()), "{:?}", nodes.contents(0).cells.keys());
            }
        }
    }
}

#[test]
fn cancellation_spares_the_same_value_that_a_client_of_the_lost_node_writes_later() {
    let add = || write(Write::Add(vec!["member".into()]));
    let mut nodes = Nodes::new(3, Settings::default());
    let _lost = nodes.handle(2, Event::Client(RequestId(7), add()));
    nodes.up(&[1, 2]);
    nodes.send(2, write(Write::RemoveKey));
    nodes.pass_time(1);
    nodes.up(&[0]);
    assert!(matches!(nodes.send(0, add())[..], [(_, Answer::Written(_))]));
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(30);
    assert!((0..3).all(|at| nodes.contents(at).cells.keys().map(|(key, _)| &key[..]).eq([b"k"])));
}
