//! The rules of terms, each in the history that needs it. Node 0 coordinates, and node 1 does when it has lost node 0.

use std::sync::Arc;

use crdt::reading;
use replica::{
    Answer, ByteString, CellKind, Event, Failure, Keys, Message, Operation, Procedures, Quorum, QuorumKind, Read,
    Request, RequestId, Settings, Write,
};

use super::support::{Nodes, request};

/// Replies with the lock's holder. `read` does no more, `renew` sets a TTL, and any other call is the new holder.
#[derive(Debug)]
struct Lock;

impl Procedures for Lock {
    fn call(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let found = keys.read(b"lock", &Read::All)?;
        let holder =
            found.of(CellKind::Value).find_map(|(_, cell)| reading::winner(&cell.live)).unwrap_or_default().to_vec();
        let write = match call {
            b"read" => return Ok(holder),
            b"renew" => Write::Put(CellKind::Deadline, vec![(ByteString::default(), "4102444800000".into())]),
            name => Write::Set(name.to_vec()),
        };
        keys.write(b"lock", &write).map(|_| holder)
    }

    fn needs_term(&self, _: &[u8]) -> bool {
        true
    }
}

fn strict(call: &str) -> Request {
    let quorum = Quorum { kind: QuorumKind::Strict, ..Quorum::default() };
    Request { quorum, ..request("lock", Operation::Write(Write::Call(call.into()))) }
}

/// Returns the reply, if the call is acknowledged.
fn call(nodes: &mut Nodes, at: usize, call: &str) -> Option<String> {
    let mut answers = nodes.send(at, strict(call));
    for _ in 0..100 {
        match answers.pop() {
            Some((_, Answer::Written(written))) => return String::from_utf8(written.said.0).ok(),
            Some(_) => return None,
            None => answers = nodes.answers_to(|nodes| nodes.pass_time(1)),
        }
    }
    panic!("{call} has no answer");
}

/// Returns three nodes, of which node 0 has a term and has granted the lock.
fn granted() -> Nodes {
    let mut nodes = Nodes::with_procedures(3, Settings::default(), Arc::new(Lock));
    assert_eq!(call(&mut nodes, 0, "first").as_deref(), Some(""));
    nodes
}

fn holder_after_healing(nodes: &mut Nodes) -> Option<String> {
    nodes.up(&[0, 1, 2]);
    nodes.pass_time(50);
    call(nodes, 0, "read").or_else(|| call(nodes, 0, "read"))
}

#[test]
fn call_in_a_running_term_takes_one_round_trip() {
    let mut nodes = granted();
    let sent = nodes.handle(0, replica::Event::Client(replica::RequestId(99), strict("second")));
    let (coordinator, voter) = (nodes.id(0), nodes.id(1));
    let answers = nodes.answers_to(|nodes| {
        for (_, message) in sent.into_iter().filter(|(to, _)| *to == voter) {
            for (_, reply) in nodes.handle(1, replica::Event::Peer(coordinator, message)) {
                nodes.handle(0, replica::Event::Peer(voter, reply));
            }
        }
    });
    assert!(matches!(answers[..], [(_, Answer::Written(_))]), "{answers:?}");
}

#[test]
fn other_writes_send_no_term_messages() {
    let mut nodes = granted();
    nodes.lose(|_, _, message| {
        assert!(!matches!(message, Message::Term(..)));
        false
    });
    let answers = nodes.send(0, request("other", Operation::Write(Write::Set(Vec::new()))));
    assert!(matches!(answers[..], [(_, Answer::Written(_))]), "{answers:?}");
}

#[test]
fn new_coordinator_catches_up_before_it_executes() {
    let mut nodes = granted();
    nodes.up_undetected(&[0, 2]);
    assert!(call(&mut nodes, 0, "second").is_some());
    nodes.lose(|_, to, message| to == 1 && !matches!(message, Message::Term(..)));
    nodes.up(&[1, 2]);
    assert_eq!(call(&mut nodes, 1, "third"), None);
    nodes.lose(|_, _, _| false);
    nodes.pass_time(50);
    assert_eq!(call(&mut nodes, 1, "read").as_deref(), Some("second"));
}

#[test]
fn deposed_coordinator_gets_no_votes_even_for_a_call_that_writes_nothing() {
    for late in ["read", "late"] {
        let mut nodes = granted();
        nodes.up(&[1, 2]);
        assert!(call(&mut nodes, 1, "second").is_some());
        nodes.up_undetected(&[0, 2]);
        assert_eq!(call(&mut nodes, 0, late), None);
    }
}

#[test]
fn failed_write_displaces_neither_a_grant_nor_a_renewal() {
    for (acknowledged, holder) in [("second", "second"), ("renew", "first")] {
        let mut nodes = granted();
        assert!(call(&mut nodes, 0, "renew").is_some());
        nodes.up(&[1, 2]);
        assert!(call(&mut nodes, 1, acknowledged).is_some());
        nodes.sleep(10);
        nodes.up_undetected(&[0]);
        assert_eq!(call(&mut nodes, 0, "failed"), None);
        assert_eq!(holder_after_healing(&mut nodes).as_deref(), Some(holder));
    }
}

#[test]
fn terms_rise_across_restarts_whatever_the_clocks_say() {
    let mut nodes = Nodes::with_procedures(3, Settings::default(), Arc::new(Lock));
    nodes.set_clock_skew(0, 60_000);
    assert!(call(&mut nodes, 0, "read").is_some());
    nodes.up_undetected(&[0]);
    assert_eq!(call(&mut nodes, 0, "failed"), None);
    nodes.up(&[1, 2]);
    nodes.reopen(1);
    nodes.reopen(2);
    nodes.pass_time(20);
    assert!(call(&mut nodes, 1, "second").is_some());
    assert_eq!(holder_after_healing(&mut nodes).as_deref(), Some("second"));
}

#[test]
fn write_of_a_later_term_ends_a_term() {
    let mut nodes = granted();
    nodes.up(&[1, 2]);
    assert!(call(&mut nodes, 1, "second").is_some());
    nodes.up_undetected(&[0, 1, 2]);
    (1..3).for_each(|at| nodes.set_view(at, &[0, 1, 2]));
    nodes.pass_time(50);
    nodes.up_undetected(&[0]);
    assert_eq!(call(&mut nodes, 0, "failed"), None);
    assert_eq!(holder_after_healing(&mut nodes).as_deref(), Some("second"));
}

#[test]
fn handover_fails_no_call_that_awaits_its_votes() {
    let mut nodes = Nodes::with_procedures(4, Settings::default(), Arc::new(Lock));
    assert_eq!(call(&mut nodes, 0, "first").as_deref(), Some(""));
    nodes.set_view(3, &[1, 2, 3]);
    let unsent = nodes.handle(0, Event::Client(RequestId(7), strict("second")));
    let mut answers = nodes.send(3, strict("third"));
    answers.extend(nodes.answers_to(|nodes| {
        nodes.pass_time(2);
        nodes.deliver(0, unsent);
        nodes.pass_time(30);
    }));
    assert!(matches!(answers[..], [(_, Answer::Written(_)), (_, Answer::Written(_))]), "{answers:?}");
}
