//! The fast path of a cluster: bundles, reads of an owner's own copy, and the way back to ordinary requests.

use std::cell::RefCell;
use std::rc::Rc;

use replica::{
    AckLevel, Actor, Answer, CellId, CellKind, Core, Durability, Event, Failure, Incarnation, MemoryStore, Message,
    NodeId, Operation, PartitionId, Quorum, QuorumKind, Read, Request, RequestId, Settings, Write,
};

use crate::nodes::support::{Nodes, request};

type Answers = Vec<(RequestId, Answer)>;

fn three() -> Nodes {
    Nodes::new(3, Settings { durability: Durability::Applied, ..Settings::default() })
}

fn set(key: &str, value: &str) -> Request {
    request(key, Operation::Write(Write::Set(value.into())))
}

fn get(key: &str) -> Request {
    request(key, Operation::Read(Read::Cells(vec![CellId::value()])))
}

/// Starts requests in one turn, numbered from 0, and returns the messages.
fn pipeline(nodes: &mut Nodes, at: usize, requests: impl IntoIterator<Item = Request>) -> Vec<(NodeId, Message)> {
    let events = requests.into_iter().zip(0..).map(|(request, id)| Event::Client(RequestId(id), request));
    nodes.turn(at, |turn| events.for_each(|event| turn.handle(event)))
}

fn run(nodes: &mut Nodes, at: usize, requests: impl IntoIterator<Item = Request>) -> Answers {
    let mut answers = nodes.answers_to(|nodes| {
        let sent = pipeline(nodes, at, requests);
        nodes.deliver(at, sent);
    });
    answers.sort_by_key(|(id, _)| *id);
    answers
}

fn shown(answers: &Answers) -> Vec<String> {
    let show = |(_, answer): &(RequestId, Answer)| match answer {
        Answer::Found(found) => match found.value(&CellId::value()) {
            Some(value) => String::from_utf8_lossy(&value).into_owned(),
            None => format!("{:?}", found.kind),
        },
        Answer::Written(written) => format!("{} holders", written.receipt.holders.len()),
        Answer::Failed(Failure::NoQuorum { may_take_effect, .. }) => format!("no quorum, {may_take_effect}"),
        other => format!("{other:?}"),
    };
    answers.iter().map(show).collect()
}

/// Records the size of each message from now on, and whether it is a bundle.
fn record(nodes: &mut Nodes) -> Rc<RefCell<Vec<(usize, bool)>>> {
    let sent = Rc::<RefCell<Vec<_>>>::default();
    let log = Rc::clone(&sent);
    nodes.lose(move |_, _, message| {
        log.borrow_mut()
            .push((postcard::to_vec(message).expect("it encodes").len(), matches!(message, Message::Bundle(_))));
        false
    });
    sent
}

fn assert_equal_copies(nodes: &Nodes) {
    assert!(nodes.contents(0) == nodes.contents(1) && nodes.contents(0) == nodes.contents(2));
    assert_eq!(nodes.alarms(), [""; 0]);
}

#[test]
fn pipeline_takes_one_bundle_on_each_link() {
    for (at, bundles) in [(0, 4), (1, 4), (2, 4)] {
        let mut nodes = three();
        let sent = record(&mut nodes);
        let keys = || (0..100).map(|number| format!("k{number}"));
        assert_eq!(shown(&run(&mut nodes, at, keys().map(|key| set(&key, &key)))), ["2 holders"; 100]);
        assert_eq!(Vec::from_iter(sent.take().iter().map(|(_, is_bundle)| *is_bundle)), vec![true; bundles]);
        assert_equal_copies(&nodes);
        assert_eq!(shown(&run(&mut nodes, at, keys().map(|key| get(&key)))), Vec::from_iter(keys()));
        let [(_, true), (reply_bytes, true)] = sent.take()[..] else { panic!("one bundle each way") };
        assert!(reply_bytes < 100 * 40, "{reply_bytes}");
    }
}

/// A position that stopped at the lost bundle would leave all later writes without their quorum.
#[test]
fn lost_bundle_does_not_hold_up_the_acknowledgements_of_later_ones() {
    let mut nodes = three();
    run(&mut nodes, 0, [set("k", "v")]);
    let _lost = pipeline(&mut nodes, 1, [set("k", "lost")]);
    assert_eq!(shown(&run(&mut nodes, 1, [set("other", "v"), get("k")])), ["2 holders", "v"]);
    let late = nodes.answers_to(|nodes| nodes.pass_time(30));
    assert_eq!(shown(&late), ["no quorum, true"], "and the lost write is not acknowledged");
}

#[test]
fn delta_that_overtakes_an_earlier_one_is_acknowledged_only_once_that_has_arrived() {
    let mut nodes = three();
    let [first, second] = ["1", "2"].map(|value| pipeline(&mut nodes, 0, [set("k", value)]));
    assert_eq!(nodes.answers_to(|nodes| nodes.deliver(0, second)), []);
    assert!(nodes.contents(1).cells.is_empty());
    assert_eq!(shown(&nodes.answers_to(|nodes| nodes.deliver(0, first))), ["2 holders"; 2]);
    assert_equal_copies(&nodes);
}

#[test]
fn ordinary_request_keeps_its_place_among_those_in_bundles() {
    let strict = |request| Request { quorum: Quorum { kind: QuorumKind::Strict, ..Quorum::default() }, ..request };
    for at in 0..3 {
        let mut nodes = three();
        let requests = [set("k", "1"), strict(get("k")), set("j", "2"), strict(set("j", "3")), get("j"), set("i", "4")];
        let answers = run(&mut nodes, at, requests);
        assert_eq!(shown(&answers), ["2 holders", "1", "2 holders", "2 holders", "3", "2 holders"]);
        assert_equal_copies(&nodes);
    }
}

#[test]
fn ordinary_delta_does_not_overtake_a_bundle() {
    let mut nodes = three();
    let sent = pipeline(&mut nodes, 0, [set("k", "1"), set("k", &"large".repeat(5_000))]);
    let are_bundles = sent.iter().map(|(_, message)| matches!(message, Message::Bundle(_)));
    assert_eq!(Vec::from_iter(are_bundles), [true, true, false, false]);
}

/// The cell that is read is absent on both nodes.
#[test]
fn read_shows_the_type_that_an_earlier_write_of_its_pipeline_gave_the_key() {
    let add = request("k", Operation::Write(Write::Add(vec!["m".into()])));
    assert_eq!(shown(&run(&mut three(), 1, [add, get("k")])), ["2 holders", "Some(Member)"]);
}

#[test]
fn owner_that_has_missed_a_write_does_not_answer_from_its_own_copy() {
    for (stale, nodes_asked) in [(1, Some(1)), (1, None), (0, None)] {
        let mut nodes = three();
        run(&mut nodes, 0, [set("k", "old")]);
        let others = Vec::from_iter((0..3).filter(|at| *at != stale));
        nodes.up_undetected(&others);
        others.iter().for_each(|at| nodes.set_view(*at, &others));
        assert_eq!(shown(&run(&mut nodes, others[0], [set("k", "new")])), ["2 holders"]);
        nodes.up(&[0, 1, 2]);
        let read = Request { quorum: Quorum { nodes: nodes_asked, ..Quorum::default() }, ..get("k") };
        assert_eq!(shown(&run(&mut nodes, stale, [read])), ["new"]);
    }
}

#[test]
fn coordinator_keeps_its_result_if_the_other_owner_is_only_behind_and_repairs_that() {
    let mut nodes = three();
    nodes.up_undetected(&[0, 2]);
    run(&mut nodes, 0, [set("k", "1")]);
    nodes.up_undetected(&[0, 1, 2]);
    assert_eq!(shown(&run(&mut nodes, 0, [get("k"), set("k", "2")]))[0], "1", "it is not read again");
    nodes.pass_time(3);
    assert_equal_copies(&nodes);
}

#[test]
fn coordinator_reads_again_if_it_has_caught_up_with_the_other_owner_only_meanwhile() {
    let mut nodes = three();
    nodes.set_view(1, &[1, 2]);
    let deltas = pipeline(&mut nodes, 1, [set("k", "new")]);
    nodes.set_view(1, &[0, 1, 2]);
    let check = pipeline(&mut nodes, 0, [get("k")]);
    nodes.deliver(1, deltas);
    assert_eq!(shown(&nodes.answers_to(|nodes| nodes.deliver(0, check))), ["new"]);
}

#[test]
fn coordinators_clock_decides_whether_a_key_has_expired() {
    let mut nodes = three();
    let at_ms = (nodes.now(0).wall_ms + 5_000).to_string();
    let expire = request("k", Operation::Write(Write::Put(CellKind::Deadline, vec![("".into(), at_ms.into())])));
    run(&mut nodes, 0, [set("k", "v"), expire]);
    nodes.set_clock_skew(1, 9_000);
    assert_eq!(shown(&run(&mut nodes, 1, [get("k")])), ["v"]);
    nodes.set_clock_skew(0, 9_000);
    assert_eq!(shown(&run(&mut nodes, 2, [get("k")])), ["None"]);
}

#[test]
fn read_is_hedged_while_any_one_other_owner_stalls() {
    for (at, silent) in [(0, 1), (1, 0), (2, 0)] {
        let mut nodes = three();
        run(&mut nodes, 0, [set("k", "v")]);
        nodes.up_undetected(&Vec::from_iter((0..3).filter(|other| *other != silent)));
        assert_eq!(run(&mut nodes, at, [get("k")]), []);
        assert_eq!(shown(&nodes.answers_to(|nodes| nodes.pass_time(1))), ["v"]);
    }
}

#[test]
fn match_that_arrives_after_a_new_view_still_answers_the_read() {
    let mut nodes = three();
    run(&mut nodes, 0, [set("k", "v")]);
    let check = pipeline(&mut nodes, 1, [get("k")]);
    nodes.set_view(1, &[0, 1]);
    assert_eq!(shown(&nodes.answers_to(|nodes| nodes.deliver(1, check))), ["v"]);
}

#[test]
fn write_whose_coordinator_has_exited_is_retried_on_the_next_owner() {
    let mut nodes = three();
    nodes.up_undetected(&[1, 2]);
    assert_eq!(run(&mut nodes, 2, [set("k", "v")]), []);
    let answers = nodes.answers_to(|nodes| {
        nodes.up(&[1, 2]);
        nodes.process(2, Event::Ended(nodes.id(0)));
    });
    assert_eq!(shown(&answers), ["2 holders"]);
    let sent = record(&mut nodes);
    assert_eq!(shown(&run(&mut nodes, 2, [set("k", "w"), get("j")])), ["2 holders", "None"]);
    assert!(sent.take().iter().all(|(_, is_bundle)| *is_bundle), "two of three owners stay on the fast path");
}

#[test]
fn write_whose_coordinator_exits_before_its_flush_reaches_the_quorum_by_anti_entropy() {
    let increment = request("n", Operation::Write(Write::Increment(CellId::value(), 5)));
    for write in [set("k", "v"), increment] {
        let mut nodes = Nodes::new(3, Settings::default());
        nodes.hold_flushes();
        nodes.lose(|from, to, _| (from, to) == (0, 1));
        assert_eq!(run(&mut nodes, 2, [write]), []);
        assert_eq!(nodes.flush(2), []);
        let answers = nodes.answers_to(|nodes| {
            nodes.up(&[1, 2]);
            nodes.process(2, Event::Ended(nodes.id(0)));
        });
        assert_eq!(answers, [], "one owner has the write");
        let mut answers = Vec::new();
        for _ in 0..4 {
            answers.extend(nodes.flush(1));
            answers.extend(nodes.flush(2));
            answers.extend(nodes.answers_to(|nodes| nodes.pass_time(1)));
        }
        assert_eq!(shown(&answers), ["2 holders"]);
        assert_eq!(nodes.contents(1), nodes.contents(2));
    }
}

#[test]
fn write_is_acknowledged_only_after_the_flush() {
    for at in [0, 1] {
        let mut nodes = Nodes::new(3, Settings::default());
        nodes.hold_flushes();
        assert_eq!(run(&mut nodes, at, [set("k", "v")]), []);
        assert_eq!(nodes.flush(2), []);
        let answers = nodes.flush(0);
        let written = answers.iter().find_map(|(_, it)| if let Answer::Written(it) = it { Some(it) } else { None });
        let holders = written.unwrap().receipt.holders.iter().map(|holder| (holder.node, holder.medium));
        assert_eq!(Vec::from_iter(holders), [0, 2].map(|at| (nodes.id(at), AckLevel::Disk)));
    }
}

#[test]
fn no_node_gets_a_bundle_while_a_reachable_owner_reads_none() {
    let mut nodes = Nodes::new(3, Settings::default()).with_bundles(&[0, 1]);
    let sent = record(&mut nodes);
    for at in 0..3 {
        assert_eq!(shown(&run(&mut nodes, at, [set("k", "v")])), ["2 holders"]);
        assert_eq!(shown(&run(&mut nodes, at, [get("k")])), ["v"]);
    }
    assert!(sent.take().iter().all(|(_, is_bundle)| !is_bundle));
}

#[test]
fn submitted_requests_end_with_briefs() {
    let mut nodes = three();
    let increment = request("n", Operation::Write(Write::Increment(CellId::value(), 5)));
    for (at, number) in [(0, 5), (1, 10)] {
        for request in [increment.clone(), get("n")] {
            let sent = nodes.turn(at, |turn| turn.submit(RequestId(1), Box::new(request)));
            assert_eq!(nodes.answers_to(|nodes| nodes.deliver(at, sent)), []);
        }
        let [(_, written), (_, read)] = &Vec::from_iter(nodes.core(at).take_briefs())[..] else { panic!("two briefs") };
        assert_eq!(written.applied.number, Some(number));
        assert!(nodes.contents(2).clock.contains(&written.last_event.unwrap()));
        assert_eq!((read.kind, &read.bytes), (Some(CellKind::Value), &Some(number.to_string().into_bytes())));
    }
}

#[test]
fn request_that_the_shell_does_not_admit_or_that_is_late_is_returned_unexecuted() {
    for (request, waited_ms, is_admitted) in
        [(set("k", "v"), 0, false), (get("k"), 0, false), (set("k", "v"), 2_000, true)]
    {
        let mut nodes = three();
        let [(_, Message::Bundle(bundle))] = &pipeline(&mut nodes, 1, [request])[..] else { panic!("one bundle") };
        let (from, mut returned) = (nodes.id(1), None);
        let sent = nodes.turn(0, |turn| {
            returned = turn.receive(from, &mut bundle.items(), waited_ms, &mut |_, _, _| is_admitted);
        });
        assert!(returned.is_some() && sent.is_empty());
        assert!(nodes.contents(0).cells.is_empty());
    }
}

#[test]
fn delta_of_an_earlier_incarnation_is_not_applied() {
    let mut nodes = three();
    let deltas = pipeline(&mut nodes, 0, [set("k", "v")]);
    nodes.lose(|_, _, message| !matches!(message, Message::Bundle(_)));
    nodes.restart(0);
    nodes.deliver(0, deltas);
    assert!(nodes.contents(1).cells.is_empty());
}

/// A run of replies goes to one core, whatever the partitions of its tickets.
#[test]
fn tickets_of_two_cores_are_far_apart() {
    let nodes = three();
    let [one, other] = [1, 2].map(|number| {
        let (partition, store) = (PartitionId::new(number).unwrap(), MemoryStore::new());
        let me = Actor { node: nodes.id(0), incarnation: Incarnation(1) };
        let mut core = Core::new(me, Settings::default(), [partition].into_iter(), &store).unwrap();
        core.use_server_features(&store).unwrap();
        let mut out = Vec::new();
        core.handle(nodes.now(0), Event::View(nodes.view(0, &[0, 1, 2])), &store, &mut out);
        out.clear();
        core.handle(
            nodes.now(0),
            Event::Client(RequestId(1), Request { partition, ..set("k", "v") }),
            &store,
            &mut out,
        );
        let ticket = |action| match action {
            replica::Action::Send(_, Message::Forward(it, _) | Message::ForwardWrite(it, _)) => Some(it.0),
            _ => None,
        };
        out.into_iter().find_map(ticket).unwrap()
    });
    assert!(one.abs_diff(other) > 1 << 50);
}

#[test]
#[ignore = "long: many steps"]
fn damaged_bundle_raises_an_alarm_at_most() {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut alarms = 0;
    for _ in 0..400 {
        let mut nodes = three();
        let increment = request("n", Operation::Write(Write::Increment(CellId::value(), 5)));
        let add = request("s", Operation::Write(Write::Add(vec!["m".into(), "n".into()])));
        let removal = request("s", Operation::Write(Write::RemoveKey));
        let at = rng.usize(..2);
        for (to, message) in pipeline(&mut nodes, at, [set("k", "v"), increment, add, removal, get("j")]) {
            let mut bytes = postcard::to_vec(&message).unwrap();
            let place = rng.usize(1..bytes.len());
            bytes[place] = rng.u8(..);
            nodes.deliver(at, Vec::from_iter(postcard::from_bytes(&bytes).ok().map(|damaged| (to, damaged))));
        }
        alarms += nodes.alarms().len();
    }
    assert!(alarms > 20, "{alarms}");
}

#[test]
fn read_behind_a_forwarded_write_is_answered_at_its_place_without_a_third_node() {
    let mut nodes = three();
    nodes.up_undetected(&[0, 2]);
    let answers = run(&mut nodes, 2, [set("k", "1"), get("k"), set("k", "2"), get("k")]);
    assert_eq!(shown(&answers), ["2 holders", "1", "2 holders", "2"]);
}

#[test]
fn read_is_forwarded_again_if_the_copies_still_differ_or_the_view_has_changed() {
    for has_new_view in [false, true] {
        let mut nodes = three();
        run(&mut nodes, 0, [set("k", "old")]);
        nodes.up_undetected(&[0, 1]);
        run(&mut nodes, 0, [set("k", "new")]);
        nodes.up_undetected(&[0, 1, 2]);
        let read = pipeline(&mut nodes, 2, [get("k")]);
        if has_new_view {
            nodes.set_view(2, &[0, 2]);
        }
        assert_eq!(shown(&nodes.answers_to(|nodes| nodes.deliver(2, read))), ["new"]);
    }
}

#[test]
fn owner_reads_a_large_value_from_its_own_copy() {
    let mut nodes = three();
    let value = "large".repeat(100_000);
    let read = pipeline(&mut nodes, 2, [get("k")]);
    run(&mut nodes, 0, [set("k", &value)]);
    let sent = record(&mut nodes);
    assert!(shown(&nodes.answers_to(|nodes| nodes.deliver(2, read))) == [value.as_str()]);
    assert!(sent.take().iter().all(|(bytes, _)| *bytes < 100));
}

#[test]
fn read_shows_no_write_that_its_node_must_still_flush() {
    for at in [0, 2] {
        let mut nodes = Nodes::new(3, Settings::default());
        nodes.hold_flushes();
        nodes.up_undetected(&[0, 2]);
        nodes.set_view(0, &[0, 2]);
        assert_eq!(run(&mut nodes, at, [set("k", "v"), get("k")]), []);
        assert_eq!(shown(&nodes.flush(at)), ["v"]);
    }
}

#[test]
fn read_shows_no_earlier_state_than_one_before_it_that_was_forwarded_again() {
    let mut nodes = three();
    let first = pipeline(&mut nodes, 2, [get("k")]);
    run(&mut nodes, 0, [set("k", "1")]);
    let second = nodes.handle(2, Event::Client(RequestId(1), get("k")));
    let from = nodes.id(2);
    let mut replies = Vec::new();
    for (_, message) in first.into_iter().chain(second) {
        replies.push(nodes.handle(0, Event::Peer(from, message)));
    }
    // This overtakes both replies, as the page of a pull can.
    run(&mut nodes, 0, [set("k", "2")]);
    assert_eq!(shown(&nodes.answers_to(|nodes| nodes.deliver(0, replies.concat()))), ["2", "2"]);
}

#[test]
fn read_only_call_runs_on_the_clients_node_only_if_its_procedures_allow_that() {
    #[derive(Debug)]
    struct NameOfNode;

    impl replica::Procedures for NameOfNode {
        fn call(&self, _: &[u8], _: &mut replica::Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
            Err(Failure::NotUnderstood)
        }

        fn look(&self, _: &[u8], keys: &mut replica::Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
            Ok(keys.next_dot().actor.node.0.as_bytes().to_vec())
        }

        fn may_look_on_any_owner(&self, call: &[u8]) -> bool {
            call == b"anywhere"
        }
    }

    let mut nodes = Nodes::with_procedures(3, Settings::default(), std::sync::Arc::new(NameOfNode));
    for (call, executor) in [("anywhere", 2), ("other", 0)] {
        let answers = run(&mut nodes, 2, [request("k", Operation::Read(Read::Call(call.into())))]);
        let [(_, Answer::Found(found))] = &answers[..] else { panic!("{answers:?}") };
        assert_eq!(found.said.0, nodes.id(executor).0.as_bytes());
    }
}
