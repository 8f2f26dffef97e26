//! The conditions that pings find, and what the cores do about them.

use std::collections::VecDeque;
use std::sync::Arc;

use replica::{
    Answer, CellId, Cluster, ClusterAction, Condition, Event, Gossip, HEARTBEAT_MS, Intake, Message, NodeId, Operation,
    PING_MS, Read, Request, RequestId, Settings, Write,
};

use super::support::{Nodes, request};

/// The membership state machines of three nodes.
struct Pingers {
    ids: [NodeId; 3],
    clusters: [Cluster; 3],
    now_ms: u64,
    /// Whether a link holds its messages back, given the sender and the receiver.
    is_cut: fn(usize, usize) -> bool,
    in_flight: VecDeque<(usize, usize, Gossip)>,
}

impl Pingers {
    fn of(nodes: &Nodes) -> Self {
        let ids = [0, 1, 2].map(|at| nodes.id(at));
        let mut members = nodes.view(0, &[0]).members.clone();
        members.nodes.values_mut().zip(1..).for_each(|(member, port)| member.peer_address.set_port(port));
        let clusters = ids.map(|id| Cluster::new(id, members.nodes[&id].clone(), Some(members.clone()), 3));
        let mut this = Self { ids, clusters, now_ms: 0, is_cut: |_, _| false, in_flight: VecDeque::new() };
        for at in 0..3 {
            this.on(at, |cluster, _, out| cluster.start(out));
        }
        this.run(2_000);
        assert!(this.clusters.iter().all(|cluster| cluster.view().alive.len() == 3));
        this
    }

    fn on(&mut self, at: usize, work: impl FnOnce(&mut Cluster, u64, &mut Vec<ClusterAction>)) {
        let mut out = Vec::new();
        work(&mut self.clusters[at], self.now_ms, &mut out);
        for action in out {
            if let ClusterAction::Send(to, gossip) = action {
                self.in_flight.push_back((at, self.ids.iter().position(|id| *id == to).expect("a member"), gossip));
            }
        }
    }

    fn deliver(&mut self) {
        while let Some(index) = self.in_flight.iter().position(|(from, to, _)| !(self.is_cut)(*from, *to)) {
            let (from, to, gossip) = self.in_flight.remove(index).expect("it was found");
            let from = self.ids[from];
            self.on(to, |cluster, now, out| cluster.receive(from, gossip, now, out));
        }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / PING_MS {
            self.now_ms += PING_MS;
            for at in 0..3 {
                if self.now_ms.is_multiple_of(HEARTBEAT_MS) {
                    self.on(at, Cluster::tick);
                }
                self.on(at, |cluster, now, out| cluster.ping(now, &|_| true, out));
            }
            self.deliver();
        }
    }

    fn cut_off_first(&mut self, ms: u64) {
        self.is_cut = |from, to| from == 0 || to == 0;
        self.run(ms);
    }

    fn declare(&mut self, at: usize, condition: Option<Condition>) {
        self.on(at, |cluster, now, out| cluster.set_condition(condition, now, out));
        self.run(500);
    }

    /// Returns the nodes that take another for silent, each with that one.
    fn silences(&self) -> Vec<(usize, usize)> {
        let pairs = (0..3).flat_map(|at| (0..3).map(move |other| (at, other)));
        pairs.filter(|(at, other)| self.clusters[*at].view().is_silent(self.ids[*other])).collect()
    }

    fn publish(&self, nodes: &mut Nodes, to: &[usize]) {
        for at in to {
            nodes.process(*at, Event::View(Arc::clone(self.clusters[*at].view())));
        }
    }
}

fn start() -> (Nodes, Pingers) {
    let mut nodes = Nodes::new(3, Settings::default());
    let pingers = Pingers::of(&nodes);
    pingers.publish(&mut nodes, &[0, 1, 2]);
    nodes.pass_time(20);
    (nodes, pingers)
}

fn increment() -> Request {
    request("k", Operation::Write(Write::Increment(CellId::value(), 1)))
}

fn set() -> Request {
    request("k", Operation::Write(Write::Set(b"text".to_vec())))
}

#[test]
fn only_a_node_that_no_peer_hears_is_silent() {
    let (_, mut pingers) = start();
    pingers.is_cut = |from, to| from + to == 1;
    pingers.run(700);
    assert_eq!(pingers.silences(), []);

    let (_, mut pingers) = start();
    pingers.cut_off_first(700);
    assert_eq!(pingers.silences(), [(1, 0), (2, 0)]);
}

#[test]
fn stall_of_the_observers_is_no_silence() {
    let (_, mut pingers) = start();
    pingers.cut_off_first(50);
    pingers.now_ms += 700;
    pingers.run(100);
    assert_eq!(pingers.silences(), []);
}

#[test]
fn silence_lasts_until_the_node_has_heard_of_it() {
    let (_, mut pingers) = start();
    pingers.is_cut = |from, _| from == 0;
    pingers.run(100);
    pingers.cut_off_first(600);
    pingers.is_cut = |_, to| to == 0;
    pingers.deliver();
    assert_eq!(pingers.silences(), [(1, 0), (2, 0)]);
    pingers.is_cut = |_, _| false;
    pingers.run(200);
    assert_eq!(pingers.silences(), []);
}

#[test]
fn nodes_stay_if_most_have_a_bad_disk() {
    let (_, mut pingers) = start();
    let aside = |pingers: &Pingers| pingers.ids.map(|id| pingers.clusters[2].view().has_stepped_aside(id));
    pingers.declare(0, Some(Condition::FullDisk));
    assert_eq!(aside(&pingers), [true, false, false]);
    pingers.declare(1, Some(Condition::SlowDisk));
    assert_eq!(aside(&pingers), [false; 3]);
}

#[test]
fn only_retryable_writes_bypass_a_silent_owner() {
    let (mut nodes, mut pingers) = start();
    pingers.cut_off_first(700);
    nodes.up_undetected(&[1, 2]);
    pingers.publish(&mut nodes, &[1, 2]);
    assert!(matches!(nodes.send(2, set())[..], [(_, Answer::Written(_))]));
    assert!(nodes.send(2, increment()).is_empty());
}

#[test]
fn owner_that_may_be_cut_off_executes_nothing_until_it_has_caught_up() {
    for client_at in [0, 2] {
        let (mut nodes, mut pingers) = start();
        pingers.cut_off_first(700);
        nodes.up_undetected(&[1, 2]);
        pingers.publish(&mut nodes, &[0, 1]);
        nodes.send(1, set());
        nodes.up_undetected(&[0, 1, 2]);
        assert!(nodes.send(client_at, increment()).is_empty());

        pingers.is_cut = |_, _| false;
        pingers.run(200);
        let answers = nodes.answers_to(|nodes| {
            pingers.publish(nodes, &[0, 1]);
            nodes.pass_time(5);
        });
        assert!(matches!(answers[..], [(_, Answer::Failed(_))]), "the key has a text: {answers:?}");
    }
}

/// Has the first owner resume from a pause with a forwarded write. Returns its claims.
fn resume_with_old_write(nodes: &mut Nodes) -> Vec<(NodeId, Message)> {
    let (_, forwarded) = nodes.handle(2, Event::Client(RequestId(7), set())).remove(0);
    nodes.set_clock_skew(0, 700);
    nodes.handle(0, Event::Peer(nodes.id(2), forwarded))
}

fn assert_key_stays_deleted(nodes: &mut Nodes, pingers: &mut Pingers) {
    nodes.lose(|_, _, _| false);
    pingers.is_cut = |_, _| false;
    pingers.run(200);
    pingers.publish(nodes, &[0, 1, 2]);
    nodes.pass_time(40);
    assert!((0..3).all(|at| nodes.contents(at).cells.is_empty()));
}

#[test]
fn owner_that_resumes_as_it_is_taken_for_silent_revives_no_key() {
    let (mut nodes, mut pingers) = start();
    let mut grants = Vec::new();
    for (to, claim) in resume_with_old_write(&mut nodes) {
        let at = if to == nodes.id(1) { 1 } else { 2 };
        grants.push((at, nodes.handle(at, Event::Peer(nodes.id(0), claim))));
    }
    pingers.cut_off_first(700);
    nodes.lose(|_, to, _| to == 0);
    pingers.publish(&mut nodes, &[1, 2]);
    nodes.send(2, request("k", Operation::Write(Write::RemoveKey)));
    nodes.sleep(10);
    nodes.lose(|_, _, _| false);
    for (at, messages) in grants {
        nodes.deliver(at, messages);
    }
    assert_key_stays_deleted(&mut nodes, &mut pingers);
}

#[test]
fn owner_that_cannot_catch_up_in_time_revives_no_key() {
    let (mut nodes, mut pingers) = start();
    let claims = resume_with_old_write(&mut nodes);
    pingers.cut_off_first(700);
    nodes.lose(|from, to, message| from == 0 || (to == 0 && !matches!(message, Message::Handover(..))));
    pingers.publish(&mut nodes, &[1, 2]);
    nodes.send(2, request("k", Operation::Write(Write::RemoveKey)));
    nodes.deliver(0, claims);
    nodes.pass_time(18);
    assert_key_stays_deleted(&mut nodes, &mut pingers);
}

#[test]
fn bypassed_owner_with_a_long_backlog_revives_no_key() {
    let (mut nodes, mut pingers) = start();
    let _unanswered = resume_with_old_write(&mut nodes);
    pingers.cut_off_first(700);
    nodes.lose(|from, to, _| from == 0 || to == 0);
    pingers.publish(&mut nodes, &[1, 2]);
    nodes.send(2, request("k", Operation::Write(Write::RemoveKey)));
    pingers.is_cut = |_, _| false;
    pingers.run(200);
    pingers.publish(&mut nodes, &[0]);
    nodes.pass_time(30);
    assert_key_stays_deleted(&mut nodes, &mut pingers);
}

#[test]
fn node_leaves_once_no_member_needs_it() {
    for is_rerouted in [false, true] {
        let (mut nodes, mut pingers) = start();
        pingers.declare(0, Some(Condition::Leaving));
        let mut in_flight = Vec::new();
        if is_rerouted {
            in_flight = nodes.handle(2, Event::Client(RequestId(7), increment()));
            pingers.publish(&mut nodes, &[2]);
        }
        pingers.publish(&mut nodes, &[0, 1]);
        nodes.pass_time(2);
        assert!(!nodes.core(0).has_handed_over());
        nodes.deliver(2, in_flight);
        pingers.publish(&mut nodes, &[2]);
        nodes.pass_time(2);
        assert!(nodes.core(0).has_handed_over());
    }
}

/// The leaving node relays the write, so its answer can overtake the delta. Meanwhile the reads are hedged, and their route changes.
#[test]
fn pipelined_read_sees_its_write_while_the_coordinator_leaves() {
    let set = |value: &str| request("k", Operation::Write(Write::Set(value.into())));
    let get = || request("k", Operation::Read(Read::Cells(vec![CellId::value()])));
    for (read_count, ticks_before_view, ticks_after_view) in [(1, 0, 0), (1, 2, 0), (1, 0, 2), (2, 2, 0), (2, 2, 2)] {
        let (mut nodes, mut pingers) = start();
        nodes.send(0, set("old"));
        pingers.declare(0, Some(Condition::Leaving));
        pingers.publish(&mut nodes, &[0, 1]);
        nodes.pass_time(2);
        let mut delayed = nodes.handle(2, Event::Client(RequestId(10), set("new")));
        for read in 0..read_count {
            delayed.extend(nodes.handle(2, Event::Client(RequestId(20 + read), get())));
        }
        let answers = nodes.answers_to(|nodes| {
            nodes.pass_time(ticks_before_view);
            pingers.publish(nodes, &[2]);
            nodes.pass_time(ticks_after_view);
            nodes.lose(|from, to, _| (from, to) == (1, 2));
            nodes.deliver(2, delayed);
            nodes.lose(|_, _, _| false);
            nodes.pass_time(20);
        });
        assert_eq!(answers.len() as u64, 1 + read_count);
        for (_, answer) in answers.iter().filter(|(id, _)| id.0 >= 20) {
            let Answer::Found(found) = answer else { panic!("{answer:?}") };
            assert_eq!(found.value(&CellId::value()).as_deref(), Some(&b"new"[..]));
        }
    }
}

#[test]
fn full_node_stores_no_data_and_catches_up_later() {
    let (mut nodes, mut pingers) = start();
    pingers.declare(0, Some(Condition::FullDisk));
    pingers.publish(&mut nodes, &[0, 1, 2]);
    nodes.core(0).set_intake(Intake::Shrinking);
    assert!(matches!(nodes.send(0, set())[..], [(_, Answer::Written(_))]));
    nodes.pass_time(400);
    assert!(nodes.contents(0).cells.is_empty());

    nodes.core(0).set_intake(Intake::All);
    pingers.declare(0, None);
    pingers.publish(&mut nodes, &[0, 1, 2]);
    nodes.pass_time(30);
    assert_eq!(nodes.contents(0).cells.len(), 1);
}

#[test]
fn full_node_takes_a_large_removal_together_with_the_write_that_it_has_missed() {
    let (mut nodes, mut pingers) = start();
    nodes.send(0, request("large", Operation::Write(Write::Set(vec![0; 1_000]))));
    pingers.declare(0, Some(Condition::FullDisk));
    pingers.publish(&mut nodes, &[0, 1, 2]);
    nodes.core(0).set_intake(Intake::Removals);
    nodes.send(1, set());
    nodes.send(1, request("large", Operation::Write(Write::RemoveKey)));
    for (intake, key) in [(Intake::Removals, "large"), (Intake::Shrinking, "k")] {
        nodes.core(0).set_intake(intake);
        nodes.pass_time(400);
        assert!(nodes.contents(0).cells.keys().map(|(key, _)| &key[..]).eq([key.as_bytes()]));
    }
}
