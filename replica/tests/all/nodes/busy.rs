//! The time for which a node is busy counts against no request and no claim.

use replica::{Answer, CellId, Failure, Operation, Quorum, Request, RequestId, Settings, TICK_MS, Write};

use super::support::{Nodes, request};

fn increment() -> Request {
    Request { quorum: Quorum::of(1), ..request("k", Operation::Write(Write::Increment(CellId::value(), 1))) }
}

/// Lets five seconds pass at a node that keeps hearing that another is busy. Returns the answers meanwhile.
fn wait_for_busy_node(nodes: &mut Nodes, at: usize, busy: usize, has_own_timeout: bool) -> Vec<(RequestId, Answer)> {
    let busy = nodes.id(busy);
    nodes.answers_to(|nodes| {
        for _ in 0..50 {
            nodes.pass_time(1);
            nodes.turn(at, |turn| turn.allow_busy_time(busy, TICK_MS, &|_| has_own_timeout));
        }
    })
}

fn has_timed_out(answers: &[(RequestId, Answer)]) -> bool {
    matches!(answers, [(_, Answer::Failed(Failure::NoQuorum { .. }))])
}

/// Returns nodes of which the second has forwarded a write that the coordinator does not answer.
fn with_forwarded_write() -> Nodes {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.up_undetected(&[1, 2]);
    assert!(nodes.send(1, increment()).is_empty());
    nodes
}

#[test]
fn forwarded_write_waits_for_a_busy_coordinator_and_times_out_once_that_is_silent() {
    let mut nodes = with_forwarded_write();
    assert_eq!(wait_for_busy_node(&mut nodes, 1, 0, false), []);
    assert!(has_timed_out(&nodes.answers_to(|nodes| nodes.pass_time(50))));
}

#[test]
fn write_with_a_timeout_of_its_own_does_not_wait_for_a_busy_coordinator() {
    assert!(has_timed_out(&wait_for_busy_node(&mut with_forwarded_write(), 1, 0, true)));
}

#[test]
fn lost_write_times_out_although_its_coordinator_is_always_busy() {
    let mut nodes = with_forwarded_write();
    let answers: Vec<_> = (0..25).flat_map(|_| wait_for_busy_node(&mut nodes, 1, 0, false)).collect();
    assert!(has_timed_out(&answers));
}

#[test]
fn claim_waits_for_the_grant_of_a_busy_owner() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.up_undetected(&[0, 2]);
    // After a pause the coordinator claims its partition again.
    nodes.sleep(400);
    assert!(nodes.send(0, increment()).is_empty());
    assert_eq!(wait_for_busy_node(&mut nodes, 0, 1, false), []);
}

#[test]
fn gap_between_events_is_no_pause_if_the_process_was_awake_throughout() {
    for (awake_from_ms, is_pause) in [(0, false), (1_000, true)] {
        let mut nodes = Nodes::new(3, Settings::default());
        assert_eq!(nodes.send(0, increment()).len(), 1);
        nodes.up_undetected(&[0]);
        let began_ms = nodes.now(0).mono_ms;
        nodes.sleep(3_000);
        nodes.core(0).note_awake(began_ms + awake_from_ms..began_ms + 2_950);
        assert_eq!(nodes.send(0, increment()).is_empty(), is_pause);
    }
}
