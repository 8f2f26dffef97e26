//! A forwarded write takes effect once, and gets its real result. Node 0 coordinates, and node 1 does when it has lost node 0.

use replica::{
    Answer, CellId, Event, Failure, Message, NodeId, Operation, Quorum, Read, Request, RequestId, RetryPolicy,
    Settings, Write,
};

use super::support::{Nodes, request};

fn write(write: Write) -> Request {
    request("k", Operation::Write(write))
}

fn increment() -> Request {
    write(Write::Increment(CellId::value(), 1))
}

/// Returns three nodes whose coordinator has a term, and whose key is 1.
fn started() -> Nodes {
    let mut nodes = Nodes::new(3, Settings { repeats_writes: RetryPolicy::Once, ..Settings::default() });
    assert_eq!(numbers(nodes.send(1, increment())), [Some(1)]);
    nodes
}

/// Returns the number that each write gives, or else how many cells it has changed. A failure is `None`.
fn numbers(mut answers: Vec<(RequestId, Answer)>) -> Vec<Option<i64>> {
    answers.sort_by_key(|(id, _)| *id);
    let number = |answer: Answer| match answer {
        Answer::Written(written) => written.number.or(Some(written.changed as i64)),
        _ => None,
    };
    answers.into_iter().map(|(_, answer)| number(answer)).collect()
}

fn fail_over(nodes: &mut Nodes) -> Vec<Option<i64>> {
    nodes.lose(|_, _, _| false);
    numbers(nodes.answers_to(|nodes| {
        nodes.up(&[1, 2]);
        nodes.pass_time(10);
    }))
}

/// Returns the siblings of the key once all nodes have met again, and have the same.
fn healed(nodes: &mut Nodes) -> String {
    nodes.lose(|_, _, _| false);
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(50);
    let read = Request { quorum: Quorum::of(1), ..request("k", Operation::Read(Read::All)) };
    let shown = [0, 1, 2].map(|at| {
        nodes.up(&[at]);
        let Some((_, Answer::Found(found))) = nodes.send(at, read.clone()).pop() else {
            panic!("{at} does not answer")
        };
        let siblings = found.cell(&CellId::value()).map(|cell| crdt::reading::siblings(&cell.live)).unwrap_or_default();
        siblings.iter().map(|it| String::from_utf8_lossy(&it.value)).collect::<Vec<_>>().join("|")
    });
    assert!(shown.iter().all(|it| *it == shown[0]), "{shown:?}");
    assert_eq!(nodes.alarms(), [""; 0]);
    shown[0].clone()
}

/// Sends a client's write, and returns the messages that forward it without delivering them.
fn held_back(nodes: &mut Nodes, at: usize, request: Request) -> Vec<(NodeId, Message)> {
    nodes.handle(at, Event::Client(RequestId(100), request))
}

#[test]
fn increment_takes_effect_once_whichever_message_is_the_last_of_its_coordinator() {
    for at in [1, 2] {
        for (messages, deaf) in (0..6).flat_map(|messages| [0, 1, 2].map(|deaf| (messages, deaf))) {
            let mut nodes = started();
            let mut sent = 0;
            nodes.lose(move |from, to, _| {
                sent += usize::from(from == 0);
                from == 0 && (sent > messages || to == deaf)
            });
            let mut results = numbers(nodes.send(at, increment()));
            results.extend(fail_over(&mut nodes));
            assert_eq!(results, [Some(2)], "at {at}, after {messages} messages, none to {deaf}");
            nodes.reopen(0);
            assert_eq!(healed(&mut nodes), "2");
        }
    }
}

#[test]
fn retry_undoes_no_later_write_although_pages_overtake_other_messages() {
    let mut nodes = started();
    nodes.lose(|from, to, _| (from, to) == (0, 1));
    assert_eq!(numbers(nodes.send(1, write(Write::Set("queued".into())))), []);
    assert_eq!(numbers(nodes.send(0, write(Write::Set("done".into())))), [Some(1)]);
    // Pages take another connection than requests and answers.
    let mut awaits_page = false;
    nodes.lose(move |from, _, message| {
        awaits_page |= matches!(message, Message::Pull(..));
        awaits_page &= !matches!(message, Message::Missing(..) | Message::PageWithNeeds(..));
        awaits_page && from == 2 && !message.is_bulk()
    });
    let answers = nodes.answers_to(|nodes| {
        nodes.up(&[1, 2]);
        nodes.pass_time(10);
    });
    assert_eq!(numbers(answers), [Some(1)]);
    assert_eq!(healed(&mut nodes), "done");
}

#[test]
fn first_attempt_that_arrives_after_its_retry_does_not_run() {
    for later_writes in [0, 2] {
        let mut nodes = started();
        let late = held_back(&mut nodes, 2, increment());
        assert_eq!(fail_over(&mut nodes), [Some(2)]);
        (0..later_writes).for_each(|_| drop(nodes.send(2, increment())));
        nodes.pass_time(200);
        nodes.up(&[0, 1, 2]);
        nodes.pass_time(30);
        nodes.deliver(2, late);
        assert_eq!(healed(&mut nodes), (2 + later_writes).to_string());
    }
}

#[test]
fn clear_keeps_the_results() {
    let mut nodes = started();
    let late = held_back(&mut nodes, 2, increment());
    assert_eq!(fail_over(&mut nodes), [Some(2)]);
    nodes.send(1, write(Write::Clear));
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(30);
    nodes.deliver(2, late);
    assert_eq!(healed(&mut nodes), "");
}

#[test]
fn results_are_dropped_when_no_retry_can_come() {
    let mut nodes = started();
    nodes.send(0, write(Write::RemoveKey));
    assert!(!nodes.contents(1).cells.is_empty());
    nodes.pass_time(300);
    assert!((0..3).all(|at| nodes.contents(at).cells.is_empty()));
}

#[test]
fn retry_without_a_majority_says_that_it_may_take_effect() {
    let mut nodes = started();
    held_back(&mut nodes, 1, increment());
    let answers = nodes.answers_to(|nodes| {
        nodes.up(&[1]);
        nodes.pass_time(3);
    });
    assert!(
        matches!(answers[..], [(_, Answer::Failed(Failure::NoQuorum { may_take_effect: true, .. }))]),
        "{answers:?}"
    );
    assert_eq!(numbers(nodes.send(1, increment())), [Some(2)], "a new one merges");
}

#[test]
fn increment_that_its_coordinator_cannot_propose_merges() {
    let mut nodes = started();
    nodes.set_view(0, &[0]);
    nodes.lose(|from, to, _| from + to == 2);
    assert_eq!(nodes.send(1, increment()), []);
    nodes.set_view(0, &[0, 1]);
    assert_eq!(numbers(nodes.answers_to(|nodes| nodes.pass_time(3))), [Some(2)]);
    assert_eq!(healed(&mut nodes), "2");
}

#[test]
fn retry_of_an_idempotent_write_that_has_arrived_gets_its_result_and_undoes_nothing() {
    for (at, uses_bundles) in [(1, true), (2, true), (1, false), (2, false)] {
        let mut nodes = started().with_bundles(if uses_bundles { &[0, 1, 2] } else { &[] });
        nodes.lose(move |from, to, _| (from, to) == (0, at));
        assert_eq!(nodes.send(at, write(Write::RemoveKey)), []);
        // The second changes nothing, and has no delta.
        assert_eq!(nodes.send(at, write(Write::RemoveKey)), []);
        assert_eq!(nodes.send(0, write(Write::Set("new".into()))).len(), 1);
        assert_eq!(fail_over(&mut nodes), [Some(1), Some(0)]);
        assert_eq!(healed(&mut nodes), "new");
    }
}

#[test]
fn writes_of_a_connection_keep_their_order_through_a_retry() {
    for messages in 0..12 {
        let mut nodes = started();
        let mut sent = 0;
        nodes.lose(move |from, to, _| {
            sent += usize::from(from == 0);
            from == 0 && (sent > messages || to == 1)
        });
        let writes = [write(Write::Set("10".into())), increment(), write(Write::Set("20".into())), increment()];
        let mut results = numbers(nodes.answers_to(|nodes| {
            let events = (100..).zip(writes).map(|(id, request)| Event::Client(RequestId(id), request));
            let sent = events.flat_map(|event| nodes.handle(2, event)).collect();
            nodes.deliver(2, sent);
        }));
        results.extend(fail_over(&mut nodes));
        results.retain(|number| number.is_none_or(|number| number > 1));
        assert_eq!(results, [Some(11), Some(21)], "after {messages} messages");
        assert_eq!(healed(&mut nodes), "21");
    }
}

#[test]
fn write_that_has_changed_nothing_does_not_run_again_behind_a_later_one() {
    let mut nodes = started();
    nodes.lose(|from, to, _| (from, to) == (0, 2));
    let other = request("other", Operation::Write(Write::Increment(CellId::value(), 1)));
    nodes.send(0, write(Write::RemoveKey));
    for request in [other, write(Write::RemoveKey), write(Write::Set("kept".into()))] {
        assert_eq!(nodes.send(2, request), []);
    }
    assert_eq!(fail_over(&mut nodes)[..2], [Some(1), Some(0)]);
    assert_eq!(healed(&mut nodes), "kept");
}
