//! Moves all keys to another partition and back, in the middle of scenarios. The specification knows nothing of moves.

mod missed;

use std::cell::RefCell;
use std::sync::Arc;

use fastrand::Rng;
use futures_util::FutureExt as _;
use replica::{Answer, ByteString, Failure, Namespace, Operation, PartitionId, Request, View};
use server::internals::{Mover, Transport};

use crate::cluster::Cluster;
use crate::scenario::{Line, SETTLE_MS, Scenario};
use crate::{generate, in_parallel};

/// One direction of a move, with faults before some of its requests.
struct Leg<'c> {
    cluster: RefCell<&'c mut Cluster>,
    source: PartitionId,
    target: PartitionId,
    rng: RefCell<Rng>,
    faults: std::cell::Cell<u8>,
}

/// A node that sends the requests of a leg.
struct Sender<'l, 'c>(&'l Leg<'c>, usize);

impl Transport for Sender<'_, '_> {
    async fn ask(&self, request: Request) -> Answer {
        let Self(leg, node) = *self;
        let fault = if leg.faults.get() > 0 { leg.rng.borrow_mut().u8(..12) } else { u8::MAX };
        let is_whole = leg.cluster.borrow().isolated.is_empty();
        leg.faults.set(leg.faults.get() - u8::from(fault < 4));
        match fault {
            0 => return Answer::Failed(Failure::NotAnOwner),
            // Another mover overtakes this one.
            1 => drop(leg.transfer(node)),
            2 | 3 if is_whole && matches!(request.operation, Operation::Write(_)) => {
                return leg.cluster.borrow_mut().ask_and_cut(request);
            }
            _ => {}
        }
        leg.cluster.borrow_mut().ask(node, request)
    }

    fn view(&self) -> Arc<View> {
        self.0.cluster.borrow().view(self.1)
    }
}

fn stored_names() -> Vec<ByteString> {
    let mut names = Vec::new();
    for tag in ["{t}", "{far}"] {
        for key in generate::key_names() {
            names.extend(
                Namespace::all().take(2).map(|database| database.stored(format!("{tag}{key}").as_bytes()).into()),
            );
        }
    }
    names
}

impl Leg<'_> {
    fn transfer(&self, node: usize) -> Result<(), String> {
        let server = Arc::clone(&self.cluster.borrow().node);
        let mut mover = Mover::new(&server, Sender(self, node));
        // From one cell at a time to all keys at once.
        mover.batch_bytes = [1, 200, 100_000][self.rng.borrow_mut().usize(..3)];
        mover.transfer(self.source, self.target, &stored_names()).now_or_never().unwrap()
    }

    fn run(&self) {
        let in_majority = || (0..).find(|node| !self.cluster.borrow().isolated.contains(node)).unwrap();
        let has_faults = self.faults.get() > 0;
        assert!((0..10).any(|_| self.transfer(in_majority()).is_ok()), "a majority can move keys");
        self.faults.set(0);
        let isolated = self.cluster.borrow().isolated.first().copied();
        if let Some(isolated) = isolated {
            if has_faults {
                // It borrows the keys, if it reaches an owner.
                let _ = self.transfer(isolated);
            }
            self.cluster.borrow_mut().set_late(&[isolated]);
            self.cluster.borrow_mut().split(&[]);
            self.cluster.borrow_mut().advance(2 * SETTLE_MS);
            self.transfer(0).or_else(|_| self.transfer(0)).unwrap();
        }
        let server = Arc::clone(&self.cluster.borrow().node);
        Mover::new(&server, Sender(self, 0)).repair(self.target, |_| true).now_or_never().unwrap().unwrap();
        Mover::new(&server, Sender(self, 0))
            .end_retractions(self.target, |_| true, |_| true)
            .now_or_never()
            .unwrap()
            .unwrap();
        self.cluster.borrow_mut().set_late(&[]);
        let left = self.cluster.borrow_mut().ask(0, Request::new(self.source, "", Operation::Count));
        assert!(matches!(left, Answer::Count(0, _)), "{left:?}");
    }
}

pub fn there_and_back(cluster: &mut Cluster, seed: u64) {
    for (source, target) in [(cluster.partition, cluster.spare), (cluster.spare, cluster.partition)] {
        let rng = Rng::with_seed(seed ^ cluster.now_ms()).into();
        Leg { cluster: RefCell::new(cluster), source, target, rng, faults: if seed == 0 { 0 } else { 3 }.into() }.run();
    }
}

/// Checks generated scenarios whose lines `edit` has replaced, given the nodes that are cut off.
pub fn check(seeds: u64, edit: impl Fn(Line, &[usize], &mut Rng) -> Vec<Line> + Sync) {
    let failures = in_parallel(seeds::range(seeds), 3, |seed| {
        let mut scenario = generate::scenario(seed);
        let mut rng = Rng::with_seed(seed);
        let mut cut = Vec::new();
        for line in std::mem::take(&mut scenario.lines) {
            match &line {
                Line::Cut(nodes) => cut.clone_from(nodes),
                Line::Heal => cut.clear(),
                _ => {}
            }
            scenario.lines.extend(edit(line, &cut, &mut rng));
        }
        scenario.check().is_err().then(|| scenario.shrunk())
    });
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

/// Postpones the TTLs of a command past the end of its scenario. They still move with their keys, and are still compared.
///
/// Faults take time, in which the specification would have to follow the expiry of keys in two places.
fn with_distant_ttls(line: Line) -> Line {
    let Line::Run { node, command, reply } = line else { return line };
    let mut words: Vec<String> = command.split(' ').map(str::to_owned).collect();
    for at in 0..words.len() {
        let offset = match words[at].as_str() {
            "PX" => 1,
            "SETEX" | "PSETEX" | "RESTORE" => 2,
            name if name.ends_with("EXPIRE") || name.ends_with("EXPIREAT") => 2,
            _ => continue,
        };
        // A time of 0 removes a key at once, or means that it has no TTL.
        if let Some(word) = words.get_mut(at + offset)
            && let Ok(time @ 1..) = word.parse::<u64>()
        {
            *word = (time + 1_000_000_000).to_string();
        }
    }
    Line::Run { node, command: words.join(" "), reply }
}

#[test]
fn moves_change_no_reply() {
    check(
        200,
        |line, cut, rng| if cut.is_empty() && rng.u8(..12) == 0 { vec![line, Line::Move(0)] } else { vec![line] },
    );
}

#[test]
fn failed_and_overtaken_transfers_change_no_reply() {
    check(100, |line, _, rng| match line {
        Line::Heal => vec![line, Line::Move(rng.u64(1..1_000))],
        _ => vec![with_distant_ttls(line)],
    });
}

#[test]
fn writes_of_a_node_that_misses_a_move_arrive_once() {
    check(150, |line, _, rng| match &line {
        Line::Evict(..) => Vec::new(),
        Line::Heal => vec![Line::Move(rng.u64(..2) * rng.u64(..1_000))],
        _ => vec![with_distant_ttls(line)],
    });
}

#[test]
fn ttls_and_overwrites_of_a_node_that_misses_a_move_arrive() {
    let text = "== late 3
a: SET {t}s0 lock PX 900000
a: SET {t}s1 old
a: HSET {t}h0 p v
cut c
c: PEXPIREAT {t}s0 1900000000000
c: SET {t}s1 new
c: HPEXPIREAT {t}h0 1900000000001 FIELDS 1 p
move 0
a: PEXPIRETIME {t}s0 => 1900000000000
a: GET {t}s1 => \"new\"
a: HPEXPIRETIME {t}h0 FIELDS 1 p => 1900000000001";
    let scenario = Scenario::parse(text);
    scenario.check().unwrap_or_else(|fault| panic!("{}", scenario.text(&fault)));
}

/// The move has faults, so the node borrows the key first. Its TTL then names a copy that is removed again.
#[test]
fn ttl_of_a_borrowed_value_does_not_pass_to_the_value_that_has_replaced_it() {
    let text = "== borrowed 5
a: SET {far}n0 40 PX 1000001500
cut a c
b: SET {far}n0 10
c: PEXPIRE {far}n0 1000001500
move 175
e: PEXPIRETIME {far}n0 => -1";
    let scenario = Scenario::parse(text);
    scenario.check().unwrap_or_else(|fault| panic!("{}", scenario.text(&fault)));
}

#[test]
fn every_kind_of_value_gets_the_ttl_of_a_node_that_misses_its_move() {
    let of_key = ["PEXPIREAT {t}# @", "PERSIST {t}#", "PEXPIRETIME {t}#"];
    let of_field = ["HPEXPIREAT {t}# @ FIELDS 1 p", "HPERSIST {t}# FIELDS 1 p", "HPEXPIRETIME {t}# FIELDS 1 p"];
    for (key, write, [expire, persist, read]) in [
        ("s0", "SET {t}# 1", of_key),
        ("s0", "INCR {t}#", of_key),
        ("s0", "INCRBYFLOAT {t}# 0.5", of_key),
        ("h0", "HINCRBY {t}# p 1", of_key),
        ("h0", "HSET {t}# p 1", of_field),
        ("h0", "HINCRBY {t}# p 1", of_field),
    ] {
        let [short, long] = ["1900000000000", "1900000000009"].map(|ms| expire.replace('@', ms));
        for (before, late, expected) in [
            (read, &*long, "1900000000009"),
            (&short, &long, "1900000000009"),
            (&long, &short, "1900000000000"),
            (&short, persist, "-1"),
        ] {
            let text = format!("== late 3\na: {write}\na: {before}\ncut c\nc: {late}\nmove 0\na: {read} => {expected}");
            let scenario = Scenario::parse(&text.replace('#', key));
            scenario.check().unwrap_or_else(|fault| panic!("{}", scenario.text(&fault)));
        }
    }
}
