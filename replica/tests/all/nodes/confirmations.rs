//! A confirmation lets a node read its own copy only if that has every acknowledged write.

use replica::{
    CellKind, Confirmation, Declined, Event, Exposure, Message, NodeId, Operation, PartitionId, Quorum, RequestId,
    Settings, Write,
};

use crate::nodes::support::{Nodes, partition, request};

const COORDINATOR: usize = 0;

/// One partition, and all of the core.
fn extents() -> [Option<PartitionId>; 2] {
    [Some(partition()), None]
}

fn set(value: &str) -> Event {
    Event::Client(RequestId(1), request("k", Operation::Write(Write::Set(value.into()))))
}

fn three_nodes() -> Nodes {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.process(COORDINATOR, set("old"));
    nodes
}

/// Asks for a confirmation, and returns the queries.
fn ask(nodes: &mut Nodes, at: usize, extent: Option<PartitionId>) -> Option<Vec<(NodeId, Message)>> {
    let now = nodes.now(at);
    nodes.core(at).confirm(now, extent, Quorum::default())?;
    Some(nodes.turn(at, |_| {}))
}

fn confirm(nodes: &mut Nodes, at: usize, extent: Option<PartitionId>) -> Option<Confirmation> {
    let queries = ask(nodes, at, extent)?;
    nodes.deliver(at, queries);
    Some(nodes.core(at).take_confirmation().expect("all peers have answered").1)
}

fn read(nodes: &mut Nodes, at: usize, confirmation: &Confirmation) -> Option<String> {
    let mut outcome = Err(Declined::NeedsRequest);
    nodes.turn(at, |turn| {
        outcome = turn
            .read(confirmation, partition(), Exposure::Values, |keys| Ok(keys.value(b"k", CellKind::Value, b"")?));
    });
    let (_, value) = outcome.ok()?;
    Some(String::from_utf8(value.unwrap_or_default()).expect("text"))
}

fn confirmed_value(nodes: &mut Nodes, at: usize, extent: Option<PartitionId>) -> Option<String> {
    let confirmation = confirm(nodes, at, extent)?;
    read(nodes, at, &confirmation)
}

#[test]
fn every_owner_reads_the_latest_write_from_its_own_copy() {
    for extent in extents() {
        let mut nodes = three_nodes();
        for value in ["a", "b"] {
            nodes.process(1, set(value));
            for at in 0..3 {
                assert_eq!(confirmed_value(&mut nodes, at, extent).as_deref(), Some(value), "{extent:?} at {at}");
            }
        }
    }
}

#[test]
fn reads_that_arrive_before_the_queries_leave_share_a_round_and_later_ones_do_not() {
    let mut nodes = three_nodes();
    let now = nodes.now(1);
    let round = |nodes: &mut Nodes| nodes.core(1).confirm(now, Some(partition()), Quorum::default()).unwrap();
    let first = round(&mut nodes);
    assert_eq!(round(&mut nodes), first);
    assert_eq!(nodes.turn(1, |_| {}).len(), 1);
    assert_ne!(round(&mut nodes), first);
}

#[test]
fn writes_on_their_way_to_a_follower_do_not_prevent_the_coordinators_confirmation() {
    for extent in extents() {
        let mut nodes = three_nodes();
        let queries = ask(&mut nodes, COORDINATOR, extent).unwrap();
        let _deltas = nodes.handle(COORDINATOR, set("new"));
        nodes.deliver(COORDINATOR, queries);
        let (_, confirmation) = nodes.core(COORDINATOR).take_confirmation().unwrap();
        assert_eq!(read(&mut nodes, COORDINATOR, &confirmation).as_deref(), Some("new"));
    }
}

#[test]
fn follower_that_has_missed_a_write_is_not_confirmed_and_does_not_ask_again_at_once() {
    for extent in extents() {
        let mut nodes = three_nodes();
        assert!(confirmed_value(&mut nodes, 1, extent).is_some());
        nodes.lose(|_, to, _| to == 1);
        nodes.process(COORDINATOR, set("new"));
        nodes.lose(|_, _, _| false);
        assert_eq!(confirmed_value(&mut nodes, 1, extent), None);
        let coordinator = nodes.id(COORDINATOR);
        assert!(ask(&mut nodes, 1, extent).unwrap_or_default().iter().all(|(to, _)| *to != coordinator));
        nodes.pass_time(40);
        while nodes.core(1).take_confirmation().is_some() {}
        assert_eq!(confirmed_value(&mut nodes, 1, extent).as_deref(), Some("new"));
    }
}

#[test]
fn coordinator_that_lacks_a_write_of_the_other_two_is_not_confirmed() {
    for extent in extents() {
        let mut nodes = three_nodes();
        assert!(confirmed_value(&mut nodes, COORDINATOR, extent).is_some());
        nodes.up_undetected(&[1, 2]);
        nodes.set_view(1, &[1, 2]);
        nodes.process(1, set("new"));
        nodes.set_view(1, &[0, 1, 2]);
        nodes.up_undetected(&[0, 1, 2]);
        assert_eq!(confirmed_value(&mut nodes, COORDINATOR, extent), None, "{extent:?}");
    }
}

/// The request that follows repairs them.
#[test]
fn coordinator_is_not_confirmed_by_followers_that_have_missed_a_write() {
    for extent in extents() {
        let mut nodes = three_nodes();
        let _lost = nodes.handle(COORDINATOR, set("new"));
        assert_eq!(confirmed_value(&mut nodes, COORDINATOR, extent), None);
    }
}

#[test]
fn follower_whose_copy_has_lost_a_record_is_not_confirmed() {
    let mut nodes = three_nodes();
    assert!(nodes.tamper(1, b'C', b"k", None) + nodes.tamper(1, b'K', b"k", None) > 0);
    nodes.reopen(1);
    for _ in 0..50 {
        for extent in extents() {
            assert_ne!(confirmed_value(&mut nodes, 1, extent).as_deref(), Some(""));
        }
        nodes.pass_time(1);
    }
}

#[test]
fn new_view_or_new_rules_void_a_confirmation_and_other_rules_give_none() {
    for extent in extents() {
        let mut nodes = three_nodes();
        let confirmation = confirm(&mut nodes, 1, extent).unwrap();
        nodes.set_view(1, &[0, 1, 2]);
        assert_eq!(read(&mut nodes, 1, &confirmation), None);

        let confirmation = confirm(&mut nodes, 1, extent).unwrap();
        assert!(read(&mut nodes, 1, &confirmation).is_some());
        nodes.core(1).set_rules_version(1);
        assert_eq!(read(&mut nodes, 1, &confirmation), None);
        assert_eq!(confirmed_value(&mut nodes, 1, extent), None);
    }
}

#[test]
fn round_ends_without_a_silent_peer_which_is_then_not_asked() {
    let mut nodes = three_nodes();
    let _lost = ask(&mut nodes, 1, Some(partition())).unwrap();
    nodes.sleep(100);
    nodes.handle(1, Event::Due);
    let (_, confirmation) = nodes.core(1).take_confirmation().unwrap();
    assert_eq!(read(&mut nodes, 1, &confirmation), None);
    assert!(ask(&mut nodes, 1, Some(partition())).is_none());
}

#[test]
fn other_quorums_and_nodes_that_own_no_copy_get_no_round() {
    let mut nodes = Nodes::new(4, Settings::default());
    let now = nodes.now(0);
    for quorum in [Quorum::of(3), Quorum::strict(2)] {
        assert_eq!(nodes.core(COORDINATOR).confirm(now, Some(partition()), quorum), None);
    }
    assert!(ask(&mut nodes, 3, Some(partition())).is_none());
    assert!(ask(&mut nodes, COORDINATOR, None).is_none(), "no node of four owns every partition");
    assert_eq!(confirmed_value(&mut nodes, 2, Some(partition())).as_deref(), Some(""));
}

#[test]
fn read_has_the_time_of_the_coordinator() {
    let mut nodes = three_nodes();
    nodes.set_clock_skew(COORDINATOR, 200);
    let confirmation = confirm(&mut nodes, 1, Some(partition())).unwrap();
    let mut time = Err(Declined::NeedsRequest);
    nodes.turn(1, |turn| time = turn.read(&confirmation, partition(), Exposure::Values, |keys| Ok(keys.now_ms())));
    assert_eq!(time, Ok(nodes.now(COORDINATOR).wall_ms));
}

#[test]
fn only_the_coordinator_has_executed_the_requests_in_flight_and_only_those_that_do_not_wait() {
    let mut nodes = three_nodes();
    for at in [COORDINATOR, 1] {
        let _in_flight = nodes.handle(at, set("new"));
        assert_eq!(nodes.core(at).has_executed_all(RequestId(0), partition()), at == COORDINATOR);
    }
    let get = request("k", Operation::Read(replica::Read::All));
    let _awaits_clock = nodes.handle(COORDINATOR, Event::Client(RequestId(2), get));
    assert!(!nodes.core(COORDINATOR).has_executed_all(RequestId(0), partition()));
}
