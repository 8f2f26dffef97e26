//! Hedged reads: a quorum is contacted first, the rest if it is slow.

use crdt::reading;
use replica::{
    Answer, CellId, CellKind, Event, HedgeCount, Message, Operation, Quorum, Read, Request, RequestId, Settings,
    Ticket, Write,
};

use crate::nodes::support::{Nodes, request};

fn read() -> Request {
    request("k", Operation::Read(Read::Cells(vec![CellId::value()])))
}

fn nodes_with_a_value() -> Nodes {
    let mut three = Nodes::new(3, Settings::default());
    let value = (String::new().as_bytes().into(), b"v".as_slice().into());
    three.send(0, request("k", Operation::Write(Write::Put(CellKind::Value, vec![value]))));
    three
}

fn has_value(answers: &[(replica::RequestId, Answer)]) -> bool {
    matches!(answers, [(_, Answer::Found(found))] if found.kind == Some(CellKind::Value))
}

#[test]
fn read_contacts_only_as_many_owners_as_the_quorum_needs() {
    let mut three = nodes_with_a_value();
    let before = three.sent_count();
    assert!(has_value(&three.send(0, read())));
    assert_eq!(three.sent_count() - before, 2, "a question to one of the two others, and its answer");
    let mut from_all = read();
    from_all.quorum.nodes = Some(3);
    let before = three.sent_count();
    assert!(has_value(&three.send(0, from_all)));
    assert_eq!(three.sent_count() - before, 4);
}

#[test]
fn slow_owner_triggers_a_hedged_read_and_is_avoided_until_it_responds() {
    let mut three = nodes_with_a_value();
    assert!(has_value(&three.send(0, read())));
    assert_eq!(three.take_hedges(0), HedgeCount { reads: 1, hedged: 0 });
    three.up_undetected(&[0, 2]);
    assert!(three.send(0, read()).is_empty(), "the owner that is asked says nothing");
    let answers = three.answers_to(|three| three.pass_time(1));
    assert!(has_value(&answers), "long before the request would fail: {answers:?}");
    assert_eq!(three.take_hedges(0), HedgeCount { reads: 1, hedged: 1 });
    let before = three.sent_count();
    assert!(has_value(&three.send(0, read())), "at once, from the one that answers");
    assert_eq!(three.sent_count() - before, 2);
    let silent = three.id(1);
    three.process(
        0,
        Event::Peer(silent, replica::Message::FetchedNothing(replica::Ticket(0), crate::nodes::support::partition())),
    );
    assert!(three.send(0, read()).is_empty(), "it is asked again, and is silent still");
}

/// A node that does not own the key must not wait for a stalled coordinator.
#[test]
fn read_via_any_node_succeeds_while_any_one_other_node_is_stalled() {
    for silent in 0..4 {
        for entry in (0..4).filter(|asked| *asked != silent) {
            let mut four = Nodes::new(4, Settings::default());
            let value = (String::new().as_bytes().into(), b"v".as_slice().into());
            four.send(0, request("k", Operation::Write(Write::Put(CellKind::Value, vec![value]))));
            let answering: Vec<usize> = (0..4).filter(|at| *at != silent).collect();
            four.up_undetected(&answering);
            let mut answers = four.send(entry, read());
            answers.extend(four.answers_to(|four| four.pass_time(3)));
            assert!(has_value(&answers), "{entry} is asked, {silent} stands still: {answers:?}");
        }
    }
}

#[test]
fn restarted_owner_does_not_hedge_with_its_own_copy_until_it_has_caught_up() {
    let mut two = Nodes::new(2, Settings::default());
    two.send(0, request("k", Operation::Write(Write::Set(b"old".to_vec()))));
    two.up(&[0]);
    two.send(0, Request { quorum: Quorum::of(1), ..request("k", Operation::Write(Write::RemoveKey)) });
    two.lose(|from, _, _| from == 0);
    two.reopen(1);
    two.up(&[0, 1]);
    let mut answers = two.send(1, Request { quorum: Quorum::of(1), ..read() });
    answers.extend(two.answers_to(|two| two.pass_time(3)));
    assert!(!has_value(&answers), "{answers:?}");
}

/// A read does not wait for an owner that declines or is marked down.
#[test]
fn pending_read_switches_to_another_owner_when_its_peer_is_marked_down() {
    let mut three = nodes_with_a_value();
    three.up_undetected(&[0, 2]);
    assert!(three.send(0, read()).is_empty());
    let answers = three.answers_to(|three| three.up(&[0, 2]));
    assert!(has_value(&answers), "{answers:?}");
}

/// A value that only one owner has is copied to another and flushed there before the reply.
#[test]
fn read_with_blocking_read_repair_answers_only_after_a_quorum_has_flushed_the_value() {
    for write_back in [false, true] {
        let mut three = nodes_with_a_value();
        three.up_undetected(&[0]);
        let value = (String::new().as_bytes().into(), b"new".as_slice().into());
        let write = request("k", Operation::Write(Write::Put(CellKind::Value, vec![value])));
        three.send(0, Request { quorum: Quorum::of(1), ..write });
        three.up_undetected(&[0, 1, 2]);
        three.hold_flushes();
        let answers = three.send(0, Request { quorum: Quorum { write_back, ..Quorum::default() }, ..read() });
        assert_eq!(answers.is_empty(), write_back, "{answers:?}");
        let answers = if write_back { three.flush(1) } else { answers };
        assert!(has_value(&answers), "{answers:?}");
        assert_eq!(three.contents(0).cells, three.contents(1).cells);
    }
}

/// In a pipeline of `SET k 0`, `GET k`, .. `SET k 49`, the first `GET` must not return a later value from the other
/// owner.
#[test]
fn pending_read_does_not_see_a_write_that_its_coordinator_accepted_after_it() {
    let mut three = nodes_with_a_value();
    let value_of = |answers: &[(replica::RequestId, Answer)]| match answers {
        [(_, Answer::Found(found)), (_, Answer::Written(_))] => {
            found.cell(&CellId::value()).and_then(|cell| Some(reading::winner(&cell.live)?.into_owned()))
        }
        other => panic!("the read, then the write: {other:?}"),
    };
    for (later, seen) in [(Write::Set(b"later".to_vec()), b"v".as_slice()), (Write::RemoveKey, b"later")] {
        let fetches = three.handle(0, Event::Client(RequestId(77), read()));
        three.send(0, request("k", Operation::Write(later)));
        let answers = three.answers_to(|three| three.deliver(0, fetches));
        assert_eq!(value_of(&answers).as_deref(), Some(seen));
    }
    // Another node's write is visible, despite later writes.
    let fetches = three.handle(0, Event::Client(RequestId(78), read()));
    three.send(0, request("other", Operation::Write(Write::Set(b"x".to_vec()))));
    let forwarded = Message::Forward(Ticket(9), request("k", Operation::Write(Write::Set(b"by another".to_vec()))));
    let from = three.id(2);
    let sent = three.handle_unclaimed(1, Event::Peer(from, forwarded));
    let to_others: Vec<_> = sent.into_iter().filter(|(to, _)| *to == from).collect();
    three.deliver(1, to_others);
    let answers = three.answers_to(|three| three.deliver(0, fetches));
    assert_eq!(value_of(&answers).as_deref(), Some(b"by another".as_slice()));
}

#[test]
fn owner_and_coordinator_make_a_read_quorum_without_a_third_node() {
    let mut three = nodes_with_a_value();
    let before = three.sent_count();
    let answers = three.send(2, read());
    assert!(has_value(&answers), "{answers:?}");
    assert_eq!(three.sent_count() - before, 2, "passed on, and answered");
    match &answers[..] {
        [(_, Answer::Found(found))] => {
            let holders: Vec<_> = found.receipt.holders.iter().map(|holder| holder.node).collect();
            assert_eq!(holders, [three.id(0), three.id(2)]);
        }
        other => panic!("one answer: {other:?}"),
    }
    let mut from_all = read();
    from_all.quorum.nodes = Some(3);
    let before = three.sent_count();
    assert!(has_value(&three.send(2, from_all)));
    assert_eq!(three.sent_count() - before, 4, "two do not make three");
}

/// Reads of a large value must not each hold a copy while they wait for other owners.
#[test]
fn read_waiting_for_a_quorum_counts_its_value_in_the_read_memory_usage_until_it_times_out() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.send(0, request("k", replica::Operation::Write(replica::Write::Set(vec![7; 100_000]))));
    assert_eq!(nodes.read_budget.bytes(), 0);
    nodes.up_undetected(&[0]);
    let read = replica::Operation::Read(replica::Read::Cells(vec![replica::CellId::value()]));
    assert!(nodes.send(0, request("k", read)).is_empty(), "it waits for another owner");
    assert!(nodes.read_budget.bytes() >= 100_000);
    nodes.pass_time(200);
    assert_eq!(nodes.read_budget.bytes(), 0, "it was given up");
}

#[test]
fn read_repeats_a_lost_query_before_its_timeout() {
    let mut three = nodes_with_a_value();
    three.up(&[0, 1]);
    let _lost = three.handle(0, Event::Client(RequestId(77), read()));
    assert!(has_value(&three.answers_to(|three| three.pass_time(7))));
}
