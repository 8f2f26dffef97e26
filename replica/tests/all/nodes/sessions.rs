//! Sessions: a client never reads older data than it has seen, at any node.

use replica::{Answer, CellId, CellKind, Context, Failure, Operation, Quorum, Read, Request, Settings, Write};

use crate::nodes::support::{Nodes, request};

fn read(session: &Context) -> Request {
    let read = request("k", Operation::Read(Read::Cells(vec![CellId::value()])));
    Request { quorum: Quorum::of(1), session: Some(Box::new(session.clone())), ..read }
}

fn write(session: &Context, value: &str) -> Request {
    let values = vec![("".into(), value.into())];
    let write = request("k", Operation::Write(Write::Put(CellKind::Value, values)));
    Request { quorum: Quorum::of(1), session: Some(Box::new(session.clone())), ..write }
}

/// The live value, and the session's context.
fn value_and_session(answer: &Answer) -> (Vec<u8>, Context) {
    let Answer::Found(found) = answer else { panic!("{answer:?} is no finding") };
    let live = found
        .cell(&CellId::value())
        .map_or(Vec::new(), |cell| crdt::reading::winner(&cell.live).map_or(Vec::new(), std::borrow::Cow::into_owned));
    (live, *found.seen.clone().expect("a session is told what it has seen"))
}

/// The node that took a session's write is down. The next coordinator is missing that write, but a third node has it.
#[test]
fn coordinator_that_lacks_a_sessions_writes_fetches_them_before_answering() {
    let mut three = Nodes::new(3, Settings::default());
    three.send(0, write(&Context::new(), "old"));
    three.up_undetected(&[0, 2]);
    let [(_, Answer::Written(written))] = &three.send(0, write(&Context::new(), "new"))[..] else { panic!("written") };
    let session = *written.seen.clone().expect("a session is told what it has seen");
    three.up(&[1, 2]);

    let [(_, without)] = &three.send(1, read(&Context::new()))[..] else { panic!("one answer") };
    let was_current = value_and_session(without).0 == b"new";
    let [(_, with)] = &three.send(1, read(&session))[..] else { panic!("one answer") };
    assert_eq!(value_and_session(with).0, b"new");
    assert!(value_and_session(with).1.covers(&session));
    assert!(!was_current, "else nothing was tried");

    let [(_, Answer::Written(over))] = &three.send(1, write(&session, "newest"))[..] else { panic!("written") };
    assert!(over.seen.as_ref().is_some_and(|seen| seen.covers(&session)));
    three.up(&[0, 1, 2]);
    three.pass_time(20);
    let contents = three.contents(0);
    let cell = &contents.cells[&(b"k".to_vec(), CellId::value())];
    assert_eq!(cell.live.len(), 1, "the write has replaced what its author had read");
}

#[test]
fn session_read_waits_then_fails_if_no_reachable_node_has_the_sessions_write() {
    let mut three = Nodes::new(3, Settings::default());
    three.up_undetected(&[0]);
    let [(_, Answer::Written(written))] = &three.send(0, write(&Context::new(), "new"))[..] else { panic!("written") };
    let session = *written.seen.clone().expect("a session is told what it has seen");
    three.up(&[1, 2]);
    assert!(three.send(1, read(&session)).is_empty(), "it waits");
    let answers = three.answers_to(|three| three.pass_time(40));
    assert!(matches!(answers[..], [(_, Answer::Failed(Failure::Behind { missing: 1 }))]), "{answers:?}");

    assert!(three.send(1, read(&session)).is_empty());
    let answers = three.answers_to(|three| three.up(&[0, 1, 2]));
    let answers = if answers.is_empty() { three.answers_to(|three| three.pass_time(10)) } else { answers };
    let [(_, answer)] = &answers[..] else { panic!("it is there again: {answers:?}") };
    assert_eq!(value_and_session(answer).0, b"new");
}

#[test]
fn session_that_saw_a_read_repaired_value_does_not_read_the_older_value_at_another_node() {
    let mut three = Nodes::new(3, Settings::default());
    three.send(0, write(&Context::new(), "old"));
    three.up_undetected(&[0]);
    three.send(0, write(&Context::new(), "new"));
    three.up_undetected(&[0, 1, 2]);
    let all = Request { session: None, quorum: Quorum::default(), ..read(&Context::new()) };
    three.send(0, all);
    three.up(&[1, 2]);
    let [(_, at_one)] = &three.send(1, read(&Context::new()))[..] else { panic!("one answer") };
    let (live, session) = value_and_session(at_one);
    assert_eq!(live, b"new", "the read has brought it here");
    // The repaired node is down, and no longer coordinates.
    three.up(&[2]);
    assert!(three.send(2, read(&session)).is_empty(), "nothing older is shown");
    let answers = three.answers_to(|three| three.pass_time(40));
    assert!(matches!(answers[..], [(_, Answer::Failed(Failure::Behind { missing: 1 }))]), "{answers:?}");
}

/// A removal leaves no live dot, but a key read as deleted must stay so.
#[test]
fn session_that_saw_a_delete_does_not_read_the_old_value_at_another_node() {
    let mut three = Nodes::new(3, Settings::default());
    three.send(0, write(&Context::new(), "old"));
    three.up_undetected(&[0, 2]);
    let remove = request("k", Operation::Write(Write::RemoveKey));
    three.send(0, Request { quorum: Quorum::of(1), ..remove });
    let [(_, gone)] = &three.send(0, read(&Context::new()))[..] else { panic!("one answer") };
    let (live, session) = value_and_session(gone);
    assert!(live.is_empty());
    three.up(&[1, 2]);
    let [(_, still)] = &three.send(1, read(&session))[..] else { panic!("one answer") };
    assert!(value_and_session(still).0.is_empty());
}
