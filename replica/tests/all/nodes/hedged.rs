//! Whom a read asks: as many as must answer, and the others once those take long.

use crdt::reading;
use replica::{
    Answer, CellId, CellKind, Event, HedgeCount, Message, Operation, Quorum, Read, Request, RequestId, Settings,
    Ticket, Write,
};

use crate::nodes::support::{Nodes, request};

fn read() -> Request {
    request("k", Operation::Read(Read::Cells(vec![CellId::value()])))
}

fn written() -> Nodes {
    let mut three = Nodes::new(3, Settings::default());
    let value = (String::new().as_bytes().into(), b"v".as_slice().into());
    three.ask(0, request("k", Operation::Write(Write::Put(CellKind::Value, vec![value]))));
    three
}

fn found(answers: &[(replica::RequestId, Answer)]) -> bool {
    matches!(answers, [(_, Answer::Found(found))] if found.kind == Some(CellKind::Value))
}

#[test]
fn read_contacts_only_as_many_owners_as_the_quorum_needs() {
    let mut three = written();
    let before = three.sent();
    assert!(found(&three.ask(0, read())));
    assert_eq!(three.sent() - before, 2, "a question to one of the two others, and its answer");
    let mut from_all = read();
    from_all.quorum.nodes = Some(3);
    let before = three.sent();
    assert!(found(&three.ask(0, from_all)));
    assert_eq!(three.sent() - before, 4);
}

#[test]
fn slow_owner_triggers_a_hedged_read_and_is_avoided_until_it_responds() {
    let mut three = written();
    assert!(found(&three.ask(0, read())));
    assert_eq!(three.take_hedges(0), HedgeCount { reads: 1, hedged: 0 });
    three.up_unseen(&[0, 2]);
    assert!(three.ask(0, read()).is_empty(), "the owner that is asked says nothing");
    let answers = three.answers_of(|three| three.pass_time(1));
    assert!(found(&answers), "long before the request would fail: {answers:?}");
    assert_eq!(three.take_hedges(0), HedgeCount { reads: 1, hedged: 1 });
    let before = three.sent();
    assert!(found(&three.ask(0, read())), "at once, from the one that answers");
    assert_eq!(three.sent() - before, 2);
    let silent = three.id(1);
    three.handle_quietly(
        0,
        Event::Peer(silent, replica::Message::FetchedNothing(replica::Ticket(0), crate::nodes::support::partition())),
    );
    assert!(three.ask(0, read()).is_empty(), "it is asked again, and is silent still");
}

/// A node that does not own the key must not wait for a stalled coordinator.
#[test]
fn read_via_any_node_succeeds_while_any_one_other_node_is_stalled() {
    for silent in 0..4 {
        for asked in (0..4).filter(|asked| *asked != silent) {
            let mut four = Nodes::new(4, Settings::default());
            let value = (String::new().as_bytes().into(), b"v".as_slice().into());
            four.ask(0, request("k", Operation::Write(Write::Put(CellKind::Value, vec![value]))));
            let answering: Vec<usize> = (0..4).filter(|at| *at != silent).collect();
            four.up_unseen(&answering);
            let mut answers = four.ask(asked, read());
            answers.extend(four.answers_of(|four| four.pass_time(3)));
            assert!(found(&answers), "{asked} is asked, {silent} stands still: {answers:?}");
        }
    }
}

/// What answers that it cannot, and what is seen to be gone, is not waited for.
#[test]
fn pending_read_switches_to_another_owner_when_its_peer_is_marked_down() {
    let mut three = written();
    three.up_unseen(&[0, 2]);
    assert!(three.ask(0, read()).is_empty());
    let answers = three.answers_of(|three| three.up(&[0, 2]));
    assert!(found(&answers), "{answers:?}");
}

/// What only one owner has is brought to another first, and is safe there: only then is it told.
#[test]
fn write_back_read_answers_only_after_a_quorum_has_flushed_the_value() {
    for write_back in [false, true] {
        let mut three = written();
        three.up_unseen(&[0]);
        let value = (String::new().as_bytes().into(), b"new".as_slice().into());
        let write = request("k", Operation::Write(Write::Put(CellKind::Value, vec![value])));
        three.ask(0, Request { quorum: Quorum::of(1), ..write });
        three.up_unseen(&[0, 1, 2]);
        three.hold_flushes();
        let answers = three.ask(0, Request { quorum: Quorum { write_back, ..Quorum::default() }, ..read() });
        assert_eq!(answers.is_empty(), write_back, "{answers:?}");
        let answers = if write_back { three.flush(1) } else { answers };
        assert!(found(&answers), "{answers:?}");
        assert_eq!(three.contents(0).cells, three.contents(1).cells);
    }
}

/// In a pipeline of `SET k 0`, `GET k`, .. `SET k 49`, the first `GET` must not return a later value from the other
/// owner.
#[test]
fn read_does_not_see_a_later_write_of_its_own_coordinator() {
    let mut three = written();
    let shown = |answers: &[(replica::RequestId, Answer)]| match answers {
        [(_, Answer::Found(found))] => {
            found.cell(&CellId::value()).and_then(|cell| Some(reading::winner(&cell.live)?.into_owned()))
        }
        other => panic!("one answer: {other:?}"),
    };
    for (later, seen) in [(Write::Set(b"later".to_vec()), b"v".as_slice()), (Write::RemoveKey, b"later")] {
        let asked = three.handle(0, Event::Client(RequestId(77), read()));
        three.ask(0, request("k", Operation::Write(later)));
        let answers = three.answers_of(|three| three.deliver(0, asked));
        assert_eq!(shown(&answers).as_deref(), Some(seen));
    }
    // What another has written is news, whoever wrote later.
    let asked = three.handle(0, Event::Client(RequestId(78), read()));
    three.ask(0, request("other", Operation::Write(Write::Set(b"x".to_vec()))));
    let forwarded = Message::Forward(Ticket(9), request("k", Operation::Write(Write::Set(b"by another".to_vec()))));
    let from = three.id(2);
    let sent = three.handle(1, Event::Peer(from, forwarded));
    let to_others: Vec<_> = sent.into_iter().filter(|(to, _)| *to == from).collect();
    three.deliver(1, to_others);
    let answers = three.answers_of(|three| three.deliver(0, asked));
    assert_eq!(shown(&answers).as_deref(), Some(b"by another".as_slice()));
}

/// Two owners are asked by being passed through: the one that passes a read on says what it has itself.
#[test]
fn read_forwarded_by_an_owner_with_a_matching_digest_needs_no_fetch() {
    let mut three = written();
    let before = three.sent();
    let answers = three.ask(2, read());
    assert!(found(&answers), "{answers:?}");
    assert_eq!(three.sent() - before, 2, "passed on, and answered");
    match &answers[..] {
        [(_, Answer::Found(found))] => {
            let holders: Vec<_> = found.receipt.holders.iter().map(|holder| holder.node).collect();
            assert_eq!(holders, [three.id(0), three.id(2)]);
        }
        other => panic!("one answer: {other:?}"),
    }
    let mut from_all = read();
    from_all.quorum.nodes = Some(3);
    let before = three.sent();
    assert!(found(&three.ask(2, from_all)));
    assert_eq!(three.sent() - before, 6, "two do not make three");
}

#[test]
fn forwarding_owner_with_a_different_digest_does_not_count_in_the_read_quorum() {
    let mut three = written();
    let from = three.id(2);
    for (read, digest, asks) in [(read(), 4711, 1), (Request { quorum: Quorum::of(1), ..read() }, 4711, 0)] {
        let sent = three.handle(0, Event::Peer(from, Message::ForwardRead(Ticket(9), read, digest)));
        let fetches = sent.iter().filter(|(_, message)| matches!(message, Message::Fetch(..))).count();
        assert_eq!(fetches, asks, "{sent:?}");
    }
}

/// Reads of a large value must not each hold a copy while they wait for other owners.
#[test]
fn pending_read_is_charged_to_the_read_budget_until_it_times_out() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.ask(0, request("k", replica::Operation::Write(replica::Write::Set(vec![7; 100_000]))));
    assert_eq!(nodes.scales.bytes(), 0);
    nodes.up_unseen(&[0]);
    let read = replica::Operation::Read(replica::Read::Cells(vec![replica::CellId::value()]));
    assert!(nodes.ask(0, request("k", read)).is_empty(), "it waits for another owner");
    assert!(nodes.scales.bytes() >= 100_000);
    nodes.pass_time(200);
    assert_eq!(nodes.scales.bytes(), 0, "it was given up");
}
