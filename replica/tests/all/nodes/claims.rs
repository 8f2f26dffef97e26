//! An owner executes a write only with the grants of the other owners, and with their writes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use replica::{Answer, CellId, Event, Message, NodeId, Operation, Quorum, Request, RequestId, Settings, Write};

use super::support::{Nodes, request};

fn increment() -> Request {
    Request { quorum: Quorum::of(1), ..request("k", Operation::Write(Write::Increment(CellId::value(), 1))) }
}

fn assert_distinct_numbers(answers: &[(RequestId, Answer)], count: usize) {
    let number = |(_, answer): &(RequestId, Answer)| match answer {
        Answer::Written(written) => format!("{:?}", written.number),
        other => panic!("{other:?}"),
    };
    assert_eq!((answers.len(), answers.iter().map(number).collect::<BTreeSet<_>>().len()), (count, count));
}

/// The messages in flight, in the order of each link.
#[derive(Default)]
struct Links(BTreeMap<(NodeId, NodeId), VecDeque<Message>>);

impl Links {
    fn handle(&mut self, nodes: &mut Nodes, at: usize, event: Event) {
        for (to, message) in nodes.handle(at, event) {
            self.0.entry((nodes.id(at), to)).or_default().push_back(message);
        }
    }

    /// Returns false if nothing is in flight.
    fn deliver_one(&mut self, nodes: &mut Nodes, random: &mut fastrand::Rng) -> bool {
        self.0.retain(|_, queue| !queue.is_empty());
        let Some((&(from, to), queue)) = random.choice(&mut self.0) else { return false };
        let message = queue.pop_front().expect("it is not empty");
        let at = (0..5).find(|at| nodes.id(*at) == to).expect("a node");
        self.handle(nodes, at, Event::Peer(from, message));
        true
    }
}

/// The views differ, as they do for a moment when a node returns.
#[test]
fn owners_that_all_get_requests_execute_in_turn() {
    for seed in seeds::range(300) {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut nodes = Nodes::new(5, Settings::default());
        nodes.set_view(3, &[1, 2, 3]);
        nodes.set_view(4, &[2, 4]);
        let mut links = Links::default();
        let answers = nodes.answers_to(|nodes| {
            for id in 0..12 {
                links.handle(nodes, [0, 3, 4][random.usize(..3)], Event::Client(RequestId(id), increment()));
                for _ in 0..random.usize(..8) {
                    links.deliver_one(nodes, &mut random);
                }
            }
            while links.deliver_one(nodes, &mut random) {}
            // No claim gives up on an owner within this time.
            nodes.pass_time(10);
        });
        assert_distinct_numbers(&answers, 12);
    }
}

/// Has the second owner execute a write of which the first knows nothing.
fn bypass_first_owner(nodes: &mut Nodes) -> Vec<(RequestId, Answer)> {
    nodes.up(&[1, 2]);
    let answers = nodes.send(1, increment());
    nodes.set_view(1, &[0, 1, 2]);
    nodes.set_view(2, &[0, 1, 2]);
    nodes.up_undetected(&[0, 1, 2]);
    answers
}

#[test]
fn owner_catches_up_after_a_pause_that_only_its_wall_clock_shows() {
    let mut nodes = Nodes::new(3, Settings::default());
    let mut answers = bypass_first_owner(&mut nodes);
    nodes.set_clock_skew(0, 5_000);
    answers.extend(nodes.send(0, increment()));
    answers.extend(nodes.answers_to(|nodes| nodes.pass_time(5)));
    assert_distinct_numbers(&answers, 2);
}

/// Makes the first owner claim for a request, and returns the undelivered grants of the second and the third.
fn claim_again(nodes: &mut Nodes, request: Request) -> [Vec<(NodeId, Message)>; 2] {
    nodes.set_clock_skew(0, 1_000);
    let mut grants = [Vec::new(), Vec::new()];
    for (to, claim) in nodes.handle(0, Event::Client(RequestId(7), request)) {
        let at = if to == nodes.id(1) { 1 } else { 2 };
        grants[at - 1].extend(nodes.handle(at, Event::Peer(nodes.id(0), claim)));
    }
    grants
}

/// A restart resets the number of an owner's claims.
#[test]
fn grant_does_not_count_after_one_in_return() {
    let mut nodes = Nodes::new(4, Settings::default());
    let [of_second, of_third] = claim_again(&mut nodes, increment());
    nodes.deliver(1, of_second);
    nodes.lose(|from, to, _| (from, to) == (2, 0));
    nodes.reopen(1);
    nodes.pass_time(6);
    nodes.set_view(3, &[1, 2, 3]);
    nodes.lose(|from, to, message| to == 0 && (from == 2 || !matches!(message, Message::Handover(..))));
    let mut answers = nodes.send(3, increment());
    nodes.lose(|_, _, _| false);
    answers.extend(nodes.answers_to(|nodes| {
        nodes.deliver(2, of_third);
        nodes.pass_time(5);
    }));
    assert_distinct_numbers(&answers, 2);
}

#[test]
fn grants_from_before_a_pause_do_not_count() {
    let mut nodes = Nodes::new(3, Settings::default());
    let old_grants = claim_again(&mut nodes, increment());
    let mut answers = bypass_first_owner(&mut nodes);
    nodes.set_clock_skew(0, 5_000);
    answers.extend(nodes.answers_to(|nodes| {
        let mut unsent = Vec::new();
        for (at, messages) in (1..).zip(old_grants) {
            for (_, grant) in messages {
                unsent.extend(nodes.handle(0, Event::Peer(nodes.id(at), grant)));
            }
        }
        nodes.deliver(0, unsent);
        nodes.pass_time(5);
    }));
    assert_distinct_numbers(&answers, 2);
}

#[test]
fn stuck_owner_fails_no_write() {
    // The second is what a request has left after three hops.
    for timeout_ms in [None, Some(1_125)] {
        let mut nodes = Nodes::new(3, Settings::default());
        nodes.up_undetected(&[0, 1]);
        nodes.set_clock_skew(0, 1_000);
        assert!(nodes.send(0, Request { timeout_ms, ..increment() }).is_empty());
        assert_distinct_numbers(&nodes.answers_to(|nodes| nodes.pass_time(30)), 1);
    }
}

#[test]
fn grant_waits_for_the_write_of_a_job() {
    let write = |write| Request { operation: Operation::Write(write), ..increment() };
    let mut nodes = Nodes::new(4, Settings::default());
    nodes.send(0, write(Write::Add((0..100).map(|n| vec![n].into()).collect())));
    nodes.set_settings(0, Settings { job_records: Some(10), ..Settings::default() });
    nodes.set_view(3, &[1, 2, 3]);
    let [of_second, of_third] = claim_again(&mut nodes, write(Write::RemoveKey));
    assert!(nodes.send(3, increment()).is_empty());
    let answers = nodes.answers_to(|nodes| {
        nodes.deliver(1, of_second);
        nodes.deliver(2, of_third);
        let job = nodes.run_job(0).expect("the key is large");
        nodes.finish_job(0, job);
        nodes.pass_time(5);
    });
    assert_distinct_numbers(&answers, 2);
}
