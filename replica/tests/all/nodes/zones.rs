//! Requests that stay in their zone, and the deltas that leave it.

use replica::{
    Answer, Context, Delivery, Event, Failure, Locality, Message, NodeId, Operation, Part, Quorum, Read, Request,
    RequestId, Settings, Write,
};

use crate::nodes::support::{Nodes, partition, request};

fn local(operation: Operation) -> Request {
    Request { quorum: Quorum { locality: Locality::Zone, ..Quorum::default() }, ..request("k", operation) }
}

fn set() -> Request {
    local(Operation::Write(Write::Set(vec![7; 1_000])))
}

fn get() -> Request {
    local(Operation::Read(Read::All))
}

/// The nodes in the receipt of the only answer.
fn holders(answers: &[(RequestId, Answer)], part: Part) -> Vec<NodeId> {
    match answers {
        [(_, Answer::Written(written))] => written.receipt.nodes(part).collect(),
        [(_, Answer::Found(found))] => found.receipt.nodes(part).collect(),
        other => panic!("{other:?}"),
    }
}

/// Owners 0 and 1 are in the west. Owner 2 and node 3 are in the east.
fn two_zones() -> Nodes {
    Nodes::new(4, Settings::default()).in_zones("wwee")
}

#[test]
fn local_quorum_succeeds_while_the_other_zone_is_down_but_undetected() {
    let mut nodes = two_zones();
    nodes.up_undetected(&[2, 3]);
    for request in [set(), get()] {
        assert_eq!(holders(&nodes.send(3, request), Part::Owner), [nodes.id(2)]);
    }
    nodes.up_undetected(&[0, 1]);
    for request in [set(), get()] {
        let holders = holders(&nodes.send(1, request), Part::Owner);
        assert!(holders.len() == 2 && holders.contains(&nodes.id(0)) && holders.contains(&nodes.id(1)));
    }
    let three = Request { quorum: Quorum { nodes: Some(3), ..set().quorum }, ..set() };
    assert!(matches!(nodes.send(0, three)[..], [(_, Answer::Failed(Failure::TooManyOwners { owners: 2 }))]));
}

#[test]
fn delta_crosses_to_another_zone_once_and_is_relayed_there() {
    let mut nodes = two_zones();
    let sent = nodes.handle(2, Event::Client(RequestId(9), set()));
    assert!(
        matches!(&sent[..], [(to, Message::OrderedDelta(_, Delivery::Relay(rest), ..))] if *to == nodes.id(0) && *rest == [nodes.id(1)])
    );
    nodes.deliver(2, sent);
    assert_eq!((nodes.contents(1).cells.len(), nodes.contents(1)), (1, nodes.contents(2)));
    nodes.up(&[1, 2, 3]);
    nodes.send(2, set());
    assert_eq!(nodes.contents(1), nodes.contents(2), "the next replica takes the place of a dead relay");
}

#[test]
fn anti_entropy_pulls_missed_writes_across_zones_once_through_the_relay() {
    let mut nodes = two_zones();
    nodes.up_undetected(&[2]);
    nodes.send(2, set());
    let clocks: Vec<_> = (0..10).flat_map(|_| nodes.handle(2, Event::Tick)).collect();
    let (to_second, to_relay): (Vec<_>, Vec<_>) = clocks.into_iter().partition(|(to, _)| *to == nodes.id(1));
    let report = Event::Peer(nodes.id(2), to_second[0].1.clone());
    let pulls = |sent: Vec<(NodeId, Message)>| sent.iter().any(|(_, it)| matches!(it, Message::Pull(..)));
    assert!(!pulls(nodes.handle(1, report.clone())));
    assert!(pulls(nodes.handle(1, report)), "it does not wait for the relay twice");
    nodes.sleep(3_000);
    nodes.up_undetected(&[1]);
    nodes.pass_time(10);
    nodes.up_undetected(&[0, 1, 2]);
    nodes.deliver(2, to_relay);
    assert_eq!(nodes.contents(1), nodes.contents(2), "the relay tells its zone at once");
}

#[test]
fn write_goes_to_another_zone_if_no_local_owner_is_up_and_never_uses_a_remote_stand_in() {
    let mut nodes = two_zones();
    nodes.up(&[0, 1, 3]);
    assert_eq!(holders(&nodes.send(3, set()), Part::Owner), [nodes.id(0), nodes.id(1)]);
    nodes.up(&[0, 2, 3]);
    assert_eq!(holders(&nodes.send(0, set()), Part::StandIn), []);
    let mut nodes = Nodes::new(4, Settings::default()).in_zones("wwew");
    nodes.up(&[0, 2, 3]);
    assert_eq!(holders(&nodes.send(0, set()), Part::StandIn), [nodes.id(3)]);
}

#[test]
fn owner_receiving_a_full_sync_from_another_zone_still_answers_reads_in_its_own_zone() {
    let mut nodes = two_zones();
    nodes.send(2, set());
    nodes.up_undetected(&[2]);
    nodes.process(2, Event::Peer(nodes.id(0), Message::MustStream(partition())));
    assert_eq!(holders(&nodes.send(2, get()), Part::Owner), [nodes.id(2)]);
}

#[test]
fn session_read_sees_its_write_from_another_zone() {
    let mut nodes = two_zones();
    nodes.up_undetected(&[2]);
    let answers = nodes.send(2, Request { session: Some(Box::new(Context::new())), ..set() });
    let [(_, Answer::Written(written))] = &answers[..] else { panic!("{answers:?}") };
    nodes.up_undetected(&[0, 1, 2]);
    let cells = |answers: Vec<(RequestId, Answer)>| match &answers[..] {
        [(_, Answer::Found(found))] => found.cells.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!(cells(nodes.send(0, get())), 0);
    assert_eq!(cells(nodes.send(0, Request { session: written.seen.clone(), ..get() })), 1);
}

#[test]
fn zone_lag_grows_during_a_netsplit_and_clears_after_catch_up() {
    let mut nodes = two_zones();
    nodes.up(&[2]);
    (0..5).for_each(|_| drop(nodes.send(2, set())));
    nodes.pass_time(100);
    let lag = nodes.zone_lag(2)["w"];
    assert!((9_000..=10_000).contains(&lag.ms) && (5_000..7_000).contains(&lag.bytes), "{lag:?}");
    nodes.up(&[0, 1, 2, 3]);
    nodes.pass_time(30);
    assert!(nodes.zone_lag(2).is_empty());
}
