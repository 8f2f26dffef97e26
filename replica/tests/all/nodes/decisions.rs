//! The rules of proposals, each in the history that needs it. Node 0 coordinates, and node 1 does when it has lost node 0.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use replica::{
    Answer, CellId, Event, Failure, Keys, Locality, Message, Operation, Procedures, Quorum, QuorumKind, Read, Request,
    RequestId, Settings, Write,
};

use super::support::{Nodes, request};

/// Appends its argument to the key `log`, and replies with all of that. The argument `!` fails.
#[derive(Debug, Default)]
struct Log {
    effects: Arc<AtomicUsize>,
}

impl Procedures for Log {
    fn call(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let found = keys.read(b"log", &Read::Cells(vec![CellId::value()]))?;
        let log = [found.value(&CellId::value()).as_deref().unwrap_or_default(), call].concat();
        if !call.is_empty() {
            keys.write(b"log", &Write::Set(log.clone()))?;
        }
        if call == b"!" { Err(Failure::NotUnderstood) } else { Ok(log) }
    }

    fn is_decision(&self, _: &[u8]) -> bool {
        true
    }

    fn has_decisions(&self) -> bool {
        true
    }

    fn hold_effects(&self, execute: &mut dyn FnMut()) -> Option<Box<dyn FnOnce() + Send>> {
        execute();
        let effects = Arc::clone(&self.effects);
        Some(Box::new(move || _ = effects.fetch_add(1, Ordering::Relaxed)))
    }
}

fn append(text: &str) -> Request {
    let quorum = Quorum { kind: QuorumKind::Strict, ..Quorum::default() };
    Request { quorum, ..request("log", Operation::Write(Write::Call(text.into()))) }
}

fn get(key: &str) -> Request {
    request(key, Operation::Read(Read::Cells(vec![CellId::value()])))
}

fn set(key: &str, value: &str) -> Request {
    request(key, Operation::Write(Write::Set(value.into())))
}

/// Returns a call's reply or a read's siblings. A failure is `unknown` or `void`.
fn text(answer: &Answer) -> String {
    match answer {
        Answer::Written(written) => String::from_utf8_lossy(&written.said.0).into_owned(),
        Answer::Found(found) => {
            let siblings =
                found.cell(&CellId::value()).map(|cell| crdt::reading::siblings(&cell.live)).unwrap_or_default();
            siblings.iter().map(|it| String::from_utf8_lossy(&it.value)).collect::<Vec<_>>().join("|")
        }
        Answer::Failed(Failure::NoQuorum { may_take_effect: true, .. }) => "unknown".to_owned(),
        _ => "void".to_owned(),
    }
}

fn texts(mut answers: Vec<(RequestId, Answer)>) -> Vec<String> {
    answers.sort_by_key(|(id, _)| *id);
    answers.iter().map(|(_, answer)| text(answer)).collect()
}

fn ask(nodes: &mut Nodes, at: usize, request: Request) -> String {
    let mut answers = nodes.send(at, request);
    for _ in 0..100 {
        if let Some((_, answer)) = answers.pop() {
            return text(&answer);
        }
        answers = nodes.answers_to(|nodes| nodes.pass_time(1));
    }
    panic!("there is no answer");
}

/// Returns three nodes, of which node 0 has a term and has appended `a`.
fn started() -> Nodes {
    let mut nodes = Nodes::with_procedures(3, Settings::default(), Arc::new(Log::default()));
    assert_eq!(ask(&mut nodes, 0, append("a")), "a");
    nodes
}

/// Returns the log once all nodes have met again, and have the same.
fn healed(nodes: &mut Nodes) -> String {
    nodes.lose(|_, _, _| false);
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(50);
    let one = Quorum { nodes: Some(1), ..Quorum::default() };
    let logs = [0, 1, 2].map(|at| {
        nodes.up(&[at]);
        ask(nodes, at, Request { quorum: one, ..get("log") })
    });
    assert!(logs.iter().all(|log| *log == logs[0]), "{logs:?}");
    assert_eq!(nodes.alarms(), [""; 0]);
    logs[0].clone()
}

fn is_commit(message: &Message) -> bool {
    matches!(message, Message::Term(..)) && format!("{message:?}").contains("Commit")
}

/// Has node 0 acknowledge `b` with the vote of one other node, which does not hear of the commit.
fn acknowledged_and_hidden_at(voter: usize) -> Nodes {
    let mut nodes = started();
    nodes.up_undetected(&[0, voter]);
    nodes.lose(|_, _, message| is_commit(message));
    assert_eq!(texts(nodes.send(0, append("b"))), ["ab"]);
    nodes.lose(|_, _, _| false);
    nodes
}

#[test]
fn decision_in_a_running_term_takes_one_round_trip() {
    let mut nodes = started();
    let sent = nodes.handle(0, Event::Client(RequestId(99), append("b")));
    let coordinator = nodes.id(0);
    let (voter, proposal) = sent.into_iter().find(|(to, _)| *to == nodes.id(1)).unwrap();
    let answers = nodes.answers_to(|nodes| {
        for (_, vote) in nodes.handle(1, Event::Peer(coordinator, proposal)) {
            nodes.handle(0, Event::Peer(voter, vote));
        }
    });
    assert_eq!(texts(answers), ["ab"]);
}

#[test]
fn decisions_that_wait_share_a_proposal_and_keep_their_order_around_a_failure_and_a_read() {
    for at in [0, 1] {
        let mut nodes = started();
        let requests =
            [append("b"), append("c"), append("d"), append("!"), append("e"), get("log"), set("log", "z"), append("y")];
        let answers = nodes.answers_to(|nodes| {
            let events = (100..).zip(requests).map(|(id, request)| Event::Client(RequestId(id), request));
            let sent = events.flat_map(|event| nodes.handle(at, event)).collect();
            nodes.deliver(at, sent);
        });
        assert_eq!(texts(answers), ["ab", "abc", "abcd", "void", "abcde", "abcde", "", "zy"]);
    }
}

#[test]
fn failed_decision_never_shows_and_its_coordinator_goes_on_with_other_writes() {
    for does_majority_decide in [false, true] {
        let mut nodes = started();
        nodes.up_undetected(&[0]);
        assert_eq!(ask(&mut nodes, 0, append("x")), "unknown");
        nodes.up(&[0]);
        assert_eq!(ask(&mut nodes, 0, get("log")), "a");
        assert_eq!(ask(&mut nodes, 0, append("y")), "void");
        assert_eq!(ask(&mut nodes, 0, set("other", "kept")), "");
        if does_majority_decide {
            nodes.up(&[1, 2]);
            assert_eq!(ask(&mut nodes, 1, append("b")), "ab");
        }
        assert_eq!(healed(&mut nodes), if does_majority_decide { "ab" } else { "a" });
        assert_eq!(ask(&mut nodes, 2, get("other")), "kept");
    }
}

#[test]
fn write_that_waits_for_a_failing_proposal_does_not_fail() {
    let mut nodes = started();
    nodes.core(0).set_connection_mask(u64::MAX);
    nodes.up_undetected(&[0]);
    let answers = nodes.answers_to(|nodes| {
        nodes.handle(0, Event::Client(RequestId(100), append("x")));
        nodes.handle(0, Event::Client(RequestId(101), set("other", "kept")));
        nodes.up(&[0]);
        nodes.pass_time(2);
    });
    assert_eq!(texts(answers), ["unknown", ""]);
}

#[test]
fn next_coordinator_shows_an_acknowledged_decision_that_no_survivor_had_shown() {
    for voter in [1, 2] {
        for (request, reply) in [(get("log"), "ab"), (append("c"), "abc"), (append(""), "ab"), (set("log", "z"), "")] {
            let mut nodes = acknowledged_and_hidden_at(voter);
            nodes.up(&[1, 2]);
            assert_eq!(ask(&mut nodes, 3 - voter, request), reply);
            assert_eq!(healed(&mut nodes), if reply.is_empty() { "z" } else { reply });
        }
    }
}

#[test]
fn owner_that_has_yet_to_notice_the_failure_answers_no_read_without_the_decision() {
    let mut nodes = acknowledged_and_hidden_at(2);
    nodes.up_undetected(&[1, 2]);
    nodes.set_view(1, &[1, 2]);
    assert_eq!(nodes.send(1, get("log")), []);
    let answers = nodes.answers_to(|nodes| {
        nodes.set_view(2, &[1, 2]);
        nodes.pass_time(3);
    });
    assert_eq!(texts(answers), ["ab"]);
}

#[test]
fn vote_outlasts_a_restart() {
    let mut nodes = acknowledged_and_hidden_at(1);
    nodes.up_undetected(&[1]);
    nodes.reopen(1);
    nodes.up(&[1, 2]);
    assert_eq!(ask(&mut nodes, 2, append("c")), "abc");
}

#[test]
fn proposal_that_a_later_term_has_passed_over_stays_dead() {
    let mut nodes = started();
    nodes.up_undetected(&[0]);
    nodes.handle(0, Event::Client(RequestId(100), append("x")));
    nodes.reopen(0);
    nodes.up(&[1, 2]);
    assert_eq!(ask(&mut nodes, 1, append("")), "a");
    nodes.up(&[0, 2]);
    assert_eq!(ask(&mut nodes, 0, append("")), "a");
    assert_eq!(healed(&mut nodes), "a");
}

#[test]
fn deposed_coordinator_runs_its_dead_decision_again_and_performs_its_effects_once() {
    let log = Arc::new(Log::default());
    let mut nodes = Nodes::with_procedures(3, Settings::default(), Arc::clone(&log) as _);
    assert_eq!(ask(&mut nodes, 0, append("a")), "a");
    nodes.up(&[1, 2]);
    assert_eq!(ask(&mut nodes, 1, append("b")), "ab");
    nodes.up_undetected(&[0, 1, 2]);
    (1..3).for_each(|at| nodes.set_view(at, &[0, 1, 2]));
    assert_eq!(ask(&mut nodes, 0, append("c")), "abc");
    assert_eq!(log.effects.load(Ordering::Relaxed), 3);
    assert_eq!(healed(&mut nodes), "abc");
}

#[test]
fn lost_proposal_is_sent_again_and_a_restarted_voter_fails_no_decision() {
    let mut nodes = started();
    nodes.handle(0, Event::Client(RequestId(100), append("b")));
    assert_eq!(texts(nodes.answers_to(|nodes| nodes.pass_time(3))), ["ab"]);
    nodes.handle(0, Event::Client(RequestId(101), append("c")));
    let answers = nodes.answers_to(|nodes| {
        nodes.reopen(1);
        nodes.reopen(2);
        nodes.pass_time(10);
    });
    assert_eq!(texts(answers), ["abc"]);
    assert_eq!(healed(&mut nodes), "abc");
}

#[test]
fn of_two_owners_only_the_first_decides_alone_also_after_a_restart() {
    let mut nodes = Nodes::with_procedures(2, Settings::default(), Arc::new(Log::default()));
    nodes.up(&[1]);
    assert_eq!(ask(&mut nodes, 1, append("x")), "void");
    nodes.up_undetected(&[0]);
    nodes.reopen(0);
    assert_eq!(ask(&mut nodes, 0, append("a")), "a");
    nodes.up(&[0, 1]);
    assert_eq!(ask(&mut nodes, 1, append("b")), "ab");
    nodes.pass_time(20);
    assert_eq!(ask(&mut nodes, 0, append("")), "ab");
    nodes.up_undetected(&[0]);
    assert_eq!(ask(&mut nodes, 0, append("c")), "abc");
}

fn local(request: Request) -> Request {
    Request { quorum: Quorum { locality: Locality::Zone, ..request.quorum }, ..request }
}

#[test]
fn decision_sees_the_earlier_local_write_of_its_node() {
    let mut nodes = started().in_zones("abb");
    nodes.lose(|_, to, _| to == 0);
    assert_eq!(ask(&mut nodes, 2, local(set("log", "local "))), "");
    nodes.lose(|_, _, _| false);
    assert_eq!(ask(&mut nodes, 2, append("b")), "local b");
}

#[test]
fn local_read_waits_for_the_earlier_decision_of_its_connection_and_sees_it() {
    let mut nodes = started().in_zones("abb");
    nodes.lose(|from, to, _| (from, to) == (0, 1));
    let one = Quorum { nodes: Some(1), ..Quorum::default() };
    let answers = nodes.answers_to(|nodes| {
        let mut sent = nodes.handle(2, Event::Client(RequestId(100), append("b")));
        sent.extend(nodes.handle(2, Event::Client(RequestId(101), local(Request { quorum: one, ..get("log") }))));
        nodes.deliver(2, sent);
        nodes.pass_time(5);
    });
    assert_eq!(texts(answers), ["ab", "ab"]);
}

#[test]
fn local_requests_do_not_wait_for_the_proposal_of_another_zone() {
    let mut nodes = started().in_zones("abb");
    assert_eq!(ask(&mut nodes, 1, local(set("k", "v"))), "");
    nodes.lose(|_, to, _| to == 0);
    assert_eq!(nodes.send(0, append("b")).len(), 0);
    assert_eq!(texts(nodes.send(2, local(get("k")))), ["v"]);
    assert_eq!(texts(nodes.send(2, local(set("k", "w")))), [""]);
}
