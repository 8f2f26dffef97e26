//! Forwarding and retries when a key's coordinator is unavailable or slow.

use replica::{
    Answer, CellId, DAMAGED, Durability, Event, Failure, LAST_WORDS_MS, Message, Operation, Quorum, Read, Request,
    RequestId, RetryPolicy, Settings, TICK_MS, Write,
};

use crate::nodes::support::{Nodes, partition, request};

/// After this, no reply is expected from a node that is down.
const GRACE_TICKS: usize = (LAST_WORDS_MS / TICK_MS) as usize + 1;

fn read() -> Request {
    request("k", Operation::Read(Read::Cells(vec![CellId::value()])))
}

fn set(value: &str) -> Request {
    request("k", Operation::Write(Write::Set(value.into())))
}

/// Notifies the last of three nodes that another's process has exited.
fn report_exit(nodes: &mut Nodes, node: usize) {
    let sent = nodes.handle(2, Event::Ended(nodes.id(node)));
    nodes.deliver(2, sent);
}

fn value(answers: &[(RequestId, Answer)]) -> Option<String> {
    match answers {
        [(_, Answer::Found(found))] => {
            let cell = found.cell(&CellId::value())?;
            crdt::reading::winner(&cell.live).map(|value| String::from_utf8_lossy(&value).into_owned())
        }
        other => panic!("one answer: {other:?}"),
    }
}

/// The write's author.
fn writer(nodes: &Nodes, answers: &[(RequestId, Answer)]) -> usize {
    let [(_, Answer::Written(written))] = answers else { panic!("it is written: {answers:?}") };
    let author = written.own.context.dots().next().expect("one event").actor.node;
    (0..3).find(|at| nodes.id(*at) == author).expect("an owner")
}

/// The first owner is so far behind that it needs a stream, and no range has arrived yet.
fn with_first_owner_bootstrapping(count: u128) -> Nodes {
    let mut nodes = Nodes::new(count, Settings::default());
    nodes.send(0, set("v"));
    nodes.up_undetected(&[0]);
    let source = nodes.id(1);
    nodes.process(0, Event::Peer(source, Message::MustStream(partition())));
    nodes.up_undetected(&(0..count as usize).collect::<Vec<_>>());
    nodes
}

/// A node that has just returned must not grant a lock that was taken while it was away.
#[test]
fn bootstrapping_owner_forwards_writes_to_the_next_owner() {
    let mut nodes = with_first_owner_bootstrapping(4);
    for at in 0..4 {
        let answers = nodes.send(at, set("w"));
        assert_eq!(writer(&nodes, &answers), 1, "asked at {at}");
    }
    nodes.pass_time(40);
    let answers = nodes.send(2, set("x"));
    assert_eq!(writer(&nodes, &answers), 0, "it knows what there is now");
}

#[test]
fn key_count_is_complete_while_the_first_owner_is_bootstrapping() {
    let mut nodes = with_first_owner_bootstrapping(4);
    let answers = nodes.send(3, request("", Operation::Count));
    assert!(matches!(answers[..], [(_, Answer::Count(1, _))]), "{answers:?}");
}

/// One flipped bit on the first owner's disk made the key unreadable and unwritable, though two others had it.
#[test]
fn next_owner_serves_reads_and_writes_of_a_record_damaged_at_the_coordinator() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.send(0, set("v"));
    for at in 0..3 {
        assert!(nodes.tamper(0, b'K', b"k", Some(DAMAGED)) > 0);
        assert_eq!(value(&nodes.send(at, read())).as_deref(), Some("v"), "asked at {at}");
        let answers = nodes.send(at, set("v"));
        assert_eq!(writer(&nodes, &answers), 1, "asked at {at}");
        assert_eq!(value(&nodes.send(0, read())).as_deref(), Some("v"), "it is written anew by that");
    }
}

#[test]
fn forwarding_owner_takes_over_a_read_when_the_coordinator_stalls() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.send(0, set("v"));
    nodes.up_undetected(&[1, 2]);
    assert!(nodes.send(2, read()).is_empty(), "the first owner says nothing");
    let answers = nodes.answers_to(|nodes| nodes.pass_time(1));
    assert_eq!(value(&answers).as_deref(), Some("v"), "long before the request would fail");
    assert_eq!(value(&nodes.send(2, read())).as_deref(), Some("v"), "and at once from then on");
    // A write waits there, which the next read has to see.
    assert!(nodes.send(2, set("w")).is_empty());
    assert!(nodes.send(2, read()).is_empty());
    assert!(nodes.answers_to(|nodes| nodes.pass_time(5)).is_empty());
}

/// A forwarded `GET` in a pipeline must not see the `SET` behind it, even if the other owner has it by the time it is
/// asked.
#[test]
fn read_taken_over_from_a_stalled_coordinator_does_not_see_later_pipelined_writes() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.send(0, set("v"));
    nodes.up_undetected(&[1, 2]);
    assert!(nodes.send(2, read()).is_empty(), "the first owner says nothing");
    assert_eq!(value(&nodes.answers_to(|nodes| nodes.pass_time(1))).as_deref(), Some("v"));
    nodes.up_undetected(&[0, 1, 2]);
    let sent = nodes.handle(2, Event::Client(RequestId(77), read()));
    assert!(sent.iter().any(|(to, _)| *to == nodes.id(1)), "this node executes it: {sent:?}");
    assert!(nodes.send(2, set("later")).is_empty(), "it waits for the read");
    assert!(nodes.send(2, read()).is_empty(), "and this for the write");
    let answers = nodes.answers_to(|nodes| nodes.deliver(2, sent));
    let (first, rest) = answers.split_at(1);
    assert_eq!(value(first).as_deref(), Some("v"));
    let (write, second) = rest.split_at(1);
    assert_eq!(writer(&nodes, write), 0);
    assert_eq!(value(second).as_deref(), Some("later"));
}

/// A read whose coordinator was down restarted with its full timeout.
#[test]
fn retried_read_keeps_its_original_timeout() {
    let mut nodes = Nodes::new(4, Settings::default());
    nodes.send(0, set("v"));
    nodes.up_undetected(&[3]);
    let answers = nodes.answers_to(|nodes| {
        assert!(nodes.send(3, Request { timeout_ms: Some(1_000), ..read() }).is_empty());
        nodes.pass_time(8);
        nodes.up(&[3]);
        nodes.pass_time(4);
    });
    assert!(matches!(answers[..], [(_, Answer::Found(_) | Answer::Failed(_))]), "{answers:?}");
}

/// An owner that forwards a write counts the acks itself: the coordinator's and the third owner's.
#[test]
fn write_forwarded_by_an_owner_takes_five_messages_if_acks_wait_for_a_flush_and_four_otherwise() {
    for (durability, messages) in [(Durability::Flushed, 5), (Durability::Applied, 4)] {
        let mut nodes = Nodes::new(3, Settings { durability, ..Settings::default() });
        let before = nodes.sent_count();
        let answers = nodes.send(2, set("v"));
        assert_eq!(writer(&nodes, &answers), 0);
        assert_eq!(nodes.sent_count() - before, messages);
        let [(_, Answer::Written(written))] = &answers[..] else { panic!("one answer: {answers:?}") };
        assert_eq!(written.receipt.holders.len(), 2);
    }
}

/// Killing one of three nodes must not fail writes that both others hold.
#[test]
fn forwarded_write_succeeds_after_its_coordinator_dies_if_two_other_owners_hold_it() {
    let mut nodes = Nodes::new(3, Settings::default());
    let forwarded = nodes.handle(2, Event::Client(RequestId(7), set("v")));
    let [(_, request)] = &forwarded[..] else { panic!("it is passed on: {forwarded:?}") };
    nodes.hold_flushes();
    let from = nodes.id(2);
    let deltas = nodes.handle(0, Event::Peer(from, request.clone()));
    nodes.up_undetected(&[1, 2]);
    let answers = nodes.answers_to(|nodes| {
        nodes.deliver(0, deltas);
        nodes.up(&[1, 2]);
    });
    assert!(answers.is_empty(), "nobody has it on disk: {answers:?}");
    nodes.flush(1);
    let answers = nodes.flush(2);
    assert!(matches!(answers[..], [(RequestId(7), Answer::Written(_))]), "{answers:?}");
}

/// During a rolling restart, a write that the stopping node is about to answer must not fail.
#[test]
fn forwarded_write_is_still_answered_by_a_coordinator_that_is_shutting_down() {
    let mut nodes = Nodes::new(3, Settings::default()).without_handovers();
    let forwarded = nodes.handle(2, Event::Client(RequestId(7), set("v")));
    let answers = nodes.answers_to(|nodes| {
        nodes.up(&[1, 2]);
        nodes.up_undetected(&[0, 1, 2]); // marked down, but it still receives and sends
        nodes.deliver(2, forwarded);
    });
    assert_eq!(writer(&nodes, &answers), 0);
}

/// The new coordinator may not have that write yet, and the client has pipelined commands behind it.
#[test]
fn pipelined_commands_keep_their_order_when_the_coordinator_shuts_down() {
    for is_answered in [true, false] {
        let mut nodes = Nodes::new(3, Settings::default()).without_handovers();
        nodes.send(2, set("before"));
        let client = |id, request| Event::Client(RequestId(id), request);
        let forwarded = [(7, set("v")), (8, read())].map(|(id, it)| nodes.handle(2, client(id, it)));
        let answers = nodes.answers_to(|nodes| {
            nodes.up(&[1, 2]);
            let _waits = nodes.handle(2, client(9, set("later")));
        });
        assert!(answers.is_empty(), "{answers:?}");
        let answers = nodes.answers_to(|nodes| {
            if is_answered {
                nodes.up_undetected(&[0, 1, 2]);
                forwarded.into_iter().for_each(|sent| nodes.deliver(2, sent));
                nodes.up_undetected(&[1, 2]);
            }
            nodes.pass_time(GRACE_TICKS);
        });
        let answer_to = |id| {
            let of_it: Vec<_> = answers.iter().filter(|(other, _)| *other == RequestId(id)).cloned().collect();
            assert_eq!(of_it.len(), 1, "{answers:?}");
            of_it
        };
        assert_eq!(matches!(answer_to(7)[..], [(_, Answer::Written(_))]), is_answered);
        assert_eq!(value(&answer_to(8)).as_deref(), Some(if is_answered { "v" } else { "before" }));
        assert!(matches!(answer_to(9)[..], [(_, Answer::Written(_))]));
        assert_eq!(value(&nodes.send(2, read())).as_deref(), Some("later"));
    }
}

/// A node that resumes after a stall must not retry an earlier write over a later one.
#[test]
fn forwarding_node_that_resumes_from_a_pause_does_not_let_a_retried_write_overwrite_a_later_one() {
    let mut nodes = Nodes::new(3, Settings { repeats_writes: RetryPolicy::IfGone, ..Settings::default() });
    let increment = request("n", Operation::Write(Write::Increment(CellId::value(), 1)));
    let _lost = nodes.handle(2, Event::Client(RequestId(6), set("first")));
    let _lost = nodes.handle(2, Event::Client(RequestId(7), increment));
    nodes.up(&[1, 2]);
    assert!(nodes.send(2, set("second")).is_empty(), "it waits");
    nodes.sleep(LAST_WORDS_MS + 3 * TICK_MS);
    assert!(nodes.send(2, read()).is_empty(), "no tick has come yet");
    nodes.pass_time(2);
    assert_eq!(value(&nodes.send(2, read())).as_deref(), Some("second"));
}

/// A forwarded read must be retried if its coordinator exits.
#[test]
fn twice_forwarded_read_is_retried_when_the_last_hop_is_marked_down() {
    let mut nodes = Nodes::new(4, Settings::default());
    nodes.send(0, set("v"));
    nodes.up(&[0]);
    nodes.up(&[0, 1, 2, 3]);
    let forwarded = nodes.handle(3, Event::Client(RequestId(7), read()));
    assert!(matches!(forwarded[..], [(to, _)] if to == nodes.id(0)), "{forwarded:?}");
    nodes.up_undetected(&[0, 2, 3]);
    let answers = nodes.answers_to(|nodes| nodes.deliver(3, forwarded));
    assert!(answers.is_empty(), "the one that it was passed on to is gone: {answers:?}");
    let answers = nodes.answers_to(|nodes| nodes.up(&[0, 2, 3]));
    assert_eq!(value(&answers).as_deref(), Some("v"));
}

#[test]
fn write_to_an_unreachable_coordinator_is_retried_only_if_idempotent_and_such_retries_are_enabled() {
    let increment = || request("n", Operation::Write(Write::Increment(CellId::value(), 1)));
    for (repeats_writes, write, is_written) in [
        (RetryPolicy::IfGone, set("v"), true),
        (RetryPolicy::IfGone, increment(), false),
        (RetryPolicy::IfEnded, set("v"), true),
        (RetryPolicy::IfEnded, set(&"v".repeat(100_000)), true),
        (RetryPolicy::Never, set("v"), false),
    ] {
        let mut nodes = Nodes::new(3, Settings { repeats_writes, ..Settings::default() });
        let lost = nodes.handle(2, Event::Client(RequestId(7), write));
        assert!(matches!(lost[..], [(to, _)] if to == nodes.id(0)), "{lost:?}");
        let answers = nodes.answers_to(|nodes| {
            nodes.up(&[1, 2]);
            // A write without retry fails later: the node may just be shutting down.
            nodes.pass_time(if is_written { 0 } else { GRACE_TICKS });
        });
        match &answers[..] {
            [(RequestId(7), Answer::Written(_))] => assert!(is_written && writer(&nodes, &answers) == 1),
            [(RequestId(7), Answer::Failed(Failure::NoQuorum { may_take_effect: true, .. }))] => assert!(!is_written),
            other => panic!("one answer: {other:?}"),
        }
    }
}

#[test]
fn small_idempotent_write_is_retried_at_once_when_its_coordinator_has_exited() {
    let increment = request("n", Operation::Write(Write::Increment(CellId::value(), 1)));
    for (repeats_writes, write, exited, is_retried) in [
        (RetryPolicy::IfEnded, set("v"), 0, true),
        (RetryPolicy::IfEnded, set("v"), 1, false),
        (RetryPolicy::IfEnded, set(&"v".repeat(32 * 1024)), 0, false),
        (RetryPolicy::IfEnded, increment, 0, false),
        (RetryPolicy::Never, set("v"), 0, false),
    ] {
        let mut nodes = Nodes::new(3, Settings { repeats_writes, ..Settings::default() }).without_handovers();
        let _lost = nodes.handle(2, Event::Client(RequestId(7), write));
        assert!(nodes.answers_to(|nodes| nodes.up(&[1, 2])).is_empty(), "it may only be cut off");
        let answers = nodes.answers_to(|nodes| report_exit(nodes, exited));
        assert_eq!(matches!(answers[..], [(RequestId(7), Answer::Written(_))]), is_retried, "{answers:?}");
        let later = nodes.answers_to(|nodes| nodes.pass_time(GRACE_TICKS));
        assert_eq!(matches!(later[..], [(RequestId(7), Answer::Failed(_))]), !is_retried, "{later:?}");
    }
}

#[test]
fn requests_forwarded_to_an_exited_node_are_retried_in_order() {
    for has_increment in [false, true] {
        let mut nodes = Nodes::new(3, Settings::default()).without_handovers();
        let increment = has_increment.then(|| request("n", Operation::Write(Write::Increment(CellId::value(), 1))));
        for (id, request) in (6..).zip([increment.unwrap_or(set("zeroth")), set("first"), read(), set("second")]) {
            let _lost = nodes.handle(2, Event::Client(RequestId(id), request));
        }
        nodes.up(&[1, 2]);
        assert!(nodes.send(2, set("third")).is_empty(), "it waits");
        let mut answers = nodes.answers_to(|nodes| report_exit(nodes, 0));
        assert_eq!(answers.is_empty(), has_increment, "whose answer may be on its way");
        answers.extend(nodes.answers_to(|nodes| nodes.pass_time(GRACE_TICKS)));
        answers.retain(|(id, _)| *id == RequestId(8));
        assert_eq!(value(&answers).as_deref(), Some("first"));
        assert_eq!(value(&nodes.send(2, read())).as_deref(), Some("third"));
    }
}

/// A delete that found nothing waits for its coordinator's disk. If that node is killed, a retry must not remove a
/// later acknowledged write.
#[test]
fn write_is_not_retried_once_a_later_write_has_been_applied() {
    let mut nodes = Nodes::new(3, Settings::default());
    let removal = nodes.handle(2, Event::Client(RequestId(7), request("k", Operation::Write(Write::RemoveKey))));
    for (_, message) in removal {
        let _lost = nodes.handle(0, Event::Peer(nodes.id(2), message));
    }
    assert!(matches!(nodes.send(2, set("later"))[..], [(_, Answer::Written(_))]));
    let answers = nodes.answers_to(|nodes| nodes.up(&[1, 2]));
    assert!(matches!(answers[..], [(RequestId(7), Answer::Failed(_))]), "{answers:?}");
    assert_eq!(value(&nodes.send(2, read())).as_deref(), Some("later"));
}

#[test]
fn failed_retry_of_a_write_reports_that_it_may_have_taken_effect() {
    let mut nodes = Nodes::new(3, Settings { repeats_writes: RetryPolicy::IfGone, ..Settings::default() });
    let strict = Request { quorum: Quorum { kind: replica::QuorumKind::Strict, ..Quorum::default() }, ..set("v") };
    let _lost = nodes.handle(2, Event::Client(RequestId(7), strict));
    let answers = nodes.answers_to(|nodes| nodes.up(&[2]));
    let [(RequestId(7), Answer::Failed(Failure::NoQuorum { may_take_effect, .. }))] = answers[..] else {
        panic!("one answer: {answers:?}")
    };
    assert!(may_take_effect);
}

/// A returning node must not coordinate a `DEL` of keys that it has not yet received: it would reply 0 and leave them.
#[test]
fn returning_owner_does_not_coordinate_until_it_has_caught_up() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.up(&[1, 2]);
    nodes.send(1, set("while it was away"));
    // Meanwhile it was isolated from all its peers.
    nodes.up(&[0]);
    nodes.up(&[0, 1, 2]);
    for at in 0..3 {
        assert_eq!(value(&nodes.send(at, read())).as_deref(), Some("while it was away"), "asked at {at}");
        let removed = nodes.send(at, request("k", Operation::Write(Write::RemoveKey)));
        assert!(
            matches!(&removed[..], [(_, Answer::Written(written))] if written.changed == 1),
            "at {at}: {removed:?}"
        );
        let answers = nodes.send(at, set("while it was away"));
        assert_eq!(writer(&nodes, &answers), 1, "asked at {at}");
    }
    nodes.pass_time(20);
    let answers = nodes.send(2, set("w"));
    assert_eq!(writer(&nodes, &answers), 0, "it knows what there is now");
}

/// A paused node sees nobody leave, but others have taken over. It must not decide a queued `SET lock .. NX` by its old
/// data.
#[test]
fn owner_resuming_from_a_pause_does_not_coordinate_until_it_has_caught_up() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.up(&[1, 2]);
    nodes.send(1, set("while it stood still"));
    nodes.pass_time(30);
    nodes.up_undetected(&[0, 1, 2]);
    assert!(nodes.send(0, set("w")).is_empty(), "the deputy has yet to hear its heartbeat");
    let answers = nodes.answers_to(|nodes| nodes.set_view(1, &[0, 1, 2]));
    assert_eq!(writer(&nodes, &answers), 1);
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(20);
    let answers = nodes.send(0, set("x"));
    assert_eq!(writer(&nodes, &answers), 0, "it knows what there is now");
}

/// Of two owners, the one that stayed up is current; the other has just restarted.
#[test]
fn surviving_owner_of_two_keeps_coordinating_when_its_peer_restarts() {
    let mut nodes = Nodes::new(2, Settings::default());
    nodes.up(&[0]);
    nodes.send(0, set("alone"));
    nodes.restart(1);
    nodes.up(&[0, 1]);
    assert!(nodes.send(0, set("w")).is_empty(), "the peer lacks the earlier write");
    let answers = nodes.answers_to(|nodes| nodes.pass_time(1));
    assert_eq!(writer(&nodes, &answers), 0);
}

/// The other owner is silent, and the read's timeout is much longer than the queued write's.
#[test]
fn write_queued_behind_a_slow_read_fails_at_its_own_timeout() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.send(0, set("v"));
    nodes.up_undetected(&[1, 2]);
    assert!(nodes.send(2, read()).is_empty(), "the first owner says nothing");
    assert_eq!(value(&nodes.answers_to(|nodes| nodes.pass_time(1))).as_deref(), Some("v"));
    nodes.up_undetected(&[2]);
    assert!(nodes.send(2, Request { timeout_ms: Some(60_000), ..read() }).is_empty());
    assert!(nodes.send(2, Request { timeout_ms: Some(500), ..set("w") }).is_empty());
    let answers = nodes.answers_to(|nodes| nodes.pass_time(6));
    let failed = |answer: &Answer| matches!(answer, Answer::Failed(Failure::NoQuorum { may_take_effect: false, .. }));
    assert!(matches!(&answers[..], [(_, answer)] if failed(answer)), "{answers:?}");
}

/// A listing right after an acknowledged write must not be served by an owner that lacks the write.
#[test]
fn key_count_at_the_default_quorum_includes_every_acknowledged_write() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.up_undetected(&[0, 2]);
    assert!(matches!(&nodes.send(0, set("v"))[..], [(_, Answer::Written(_))]));
    nodes.up_undetected(&[0, 1, 2]);
    let count = |nodes: &mut Nodes, quorum| nodes.send(1, Request { quorum, ..request("", Operation::Count) });
    assert!(matches!(&count(&mut nodes, Quorum::default())[..], [(_, Answer::Count(1, _))]));
    assert!(matches!(&count(&mut nodes, Quorum::of(1))[..], [(_, Answer::Count(0, _))]), "one is enough: itself");
}

#[test]
fn scan_reply_names_the_owner_that_served_it_even_when_a_corrupt_record_forced_a_failover() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.send(0, request("cart", Operation::Write(Write::Set(b"milk".to_vec()))));
    let scanned_by = |nodes: &mut Nodes| {
        let scan = Operation::Scan { from: replica::KeyHash(0), count_keys: 9, conflicts_only: false };
        nodes.send(2, request("", scan))[0].1.covered_by().expect("a page").holders[0].node
    };
    assert_eq!(scanned_by(&mut nodes), nodes.id(0));
    assert_eq!(nodes.tamper(0, b'K', b"cart", Some(replica::DAMAGED)), 1);
    assert_eq!(scanned_by(&mut nodes), nodes.id(1));
}

/// The owner was down when the delta was sent, so it will never acknowledge.
#[test]
fn write_does_not_wait_for_an_owner_that_returns_before_the_local_flush() {
    let mut nodes = Nodes::new(3, Settings::default());
    nodes.up(&[0]);
    nodes.hold_flushes();
    assert!(nodes.send(0, set("v")).is_empty());
    nodes.up(&[0, 1]);
    let answers = nodes.flush(0);
    assert!(matches!(answers[..], [(_, Answer::Written(_))]), "{answers:?}");
}
