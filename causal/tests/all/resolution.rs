//! Seeded runs of three to five replicas that resolve siblings after every sync, while their messages cross, repeat
//! and overtake each other. Each guarantee and each limit of the table in [`DvvSet`]'s documentation has a test.
#![expect(clippy::unwrap_used, reason = "an error in a step of a run fails its test")]

use std::collections::BTreeSet;
use std::ops::Range;

use causal::{CausalContext, Causality, Dot, DoubleSpentDot, DvvSet, Minter, Siblings, VersionVector, Versions, dvv};

const SEEDS: Range<u64> = 0..300;
const STEPS: u64 = 40;

type Set = DvvSet<usize, u64>;
type Resolve = fn(&mut Set, usize);

/// A linear congruential generator, so that a seed names the same run everywhere.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }
}

/// What the clients do. No two writes have the same value.
#[derive(Clone, Copy, PartialEq)]
enum Clients {
    /// Each write is greater than the values that it replaces, but not always greater than concurrent ones.
    Ascend,
    AscendAndRemove,
    /// A write may be less than the values that it replaces.
    WriteAnything,
    /// A write keeps the bits that it has read.
    Accumulate,
}

struct Run {
    replicas: Vec<Set>,
    written: Vec<u64>,
    removed: BTreeSet<u64>,
    is_at_rest: bool,
}

impl Run {
    fn new(seed: u64, clients: Clients, resolve: Resolve) -> Self {
        let mut random = Random(seed);
        let replicas = vec![Set::new(); 3 + random.below(3)];
        let mut run = Self { replicas, written: Vec::new(), removed: BTreeSet::new(), is_at_rest: false };
        let mut messages: Vec<Set> = Vec::new();
        for _ in 0..STEPS {
            let at = random.below(run.replicas.len());
            match random.below(8) {
                0 | 1 => run.write(at, clients, &mut random),
                2 if clients == Clients::AscendAndRemove => {
                    let set = &mut run.replicas[at];
                    run.removed.extend(set.values());
                    set.discard(&set.context());
                }
                _ if messages.is_empty() => {}
                _ => {
                    run.replicas[at].sync(&messages[random.below(messages.len())]).unwrap();
                    resolve(&mut run.replicas[at], at);
                }
            }
            messages.push(run.replicas[at].clone());
        }
        run.is_at_rest = (0..12).any(|_| !run.exchange(resolve));
        run
    }

    fn write(&mut self, at: usize, clients: Clients, random: &mut Random) {
        let set = &mut self.replicas[at];
        let is_blind = random.below(3) == 0;
        let seen = if is_blind { VersionVector::new() } else { set.context() };
        let mut value = 1 << self.written.len();
        match clients {
            Clients::WriteAnything => value = 1 << (self.written.len() * 37 % 64),
            Clients::Accumulate if !is_blind => value |= union(&set.values().collect::<Vec<_>>()),
            Clients::Accumulate => {}
            // A blind write replaces nothing, so it may come from a slow clock.
            Clients::Ascend | Clients::AscendAndRemove if is_blind => value = STEPS - self.written.len() as u64,
            Clients::Ascend | Clients::AscendAndRemove => value = STEPS + 1 + self.written.len() as u64,
        }
        set.update(&seen, at, value).unwrap();
        self.written.push(value);
    }

    /// All replicas send their states to all at once. Returns whether any has changed.
    fn exchange(&mut self, resolve: Resolve) -> bool {
        let sent = self.replicas.clone();
        for (at, set) in self.replicas.iter_mut().enumerate() {
            for message in &sent {
                set.sync(message).unwrap();
                resolve(set, at);
            }
        }
        self.replicas != sent
    }

    /// Returns the state on which all replicas have come to rest.
    fn settled(&self, seed: u64) -> &Set {
        assert!(self.is_at_rest, "seed {seed}: not at rest");
        assert!(self.replicas.iter().all(|set| *set == self.replicas[0]), "seed {seed}: replicas differ");
        &self.replicas[0]
    }

    fn shows_a_removed_value(&self) -> bool {
        self.replicas.iter().flat_map(Set::values).any(|value| self.removed.contains(value))
    }
}

fn union(siblings: &[&u64]) -> u64 {
    siblings.iter().fold(0, |all, bits| all | **bits)
}

const READ_ONLY: Resolve = |_, _| {};
const KEEP_LAST: Resolve = |set, _| _ = set.keep_last(Ord::cmp);
const BY_RANK: Resolve = |set, at| _ = set.reconcile_by_rank(at, union).unwrap();
const LWW: Resolve = |set, at| _ = set.lww(at, Ord::cmp).unwrap();
const RECONCILE: Resolve = |set, at| _ = set.reconcile(at, union).unwrap();

#[test]
fn lww_and_reconcile_at_every_replica_never_rest_while_messages_cross() {
    for resolve in [LWW, RECONCILE] {
        assert!(SEEDS.into_iter().any(|seed| !Run::new(seed, Clients::Ascend, resolve).is_at_rest));
    }
}

#[test]
fn lww_at_one_replica_settles_on_the_greatest_write() {
    let at_the_first: Resolve = |set, at| {
        if at == 0 {
            LWW(set, at);
        }
    };
    for seed in SEEDS {
        let run = Run::new(seed, Clients::Ascend, at_the_first);
        assert!(run.settled(seed).values().eq(run.written.iter().max()), "seed {seed}");
    }
}

#[test]
fn every_form_that_mints_can_undo_a_concurrent_removal() {
    let greatest_by_rank: Resolve = |set, at| {
        set.reconcile_by_rank(at, |siblings| **siblings.iter().max().unwrap()).unwrap();
    };
    for resolve in [LWW, greatest_by_rank] {
        assert!(
            SEEDS.into_iter().any(|seed| Run::new(seed, Clients::AscendAndRemove, resolve).shows_a_removed_value())
        );
    }
}

#[test]
fn forms_that_mint_nothing_settle_and_undo_no_removal() {
    for seed in SEEDS {
        for resolve in [READ_ONLY, KEEP_LAST] {
            let run = Run::new(seed, Clients::AscendAndRemove, resolve);
            run.settled(seed);
            assert!(!run.shows_a_removed_value(), "seed {seed}");
        }
    }
}

#[test]
fn keep_last_settles_on_the_greatest_write_if_writes_exceed_what_they_replace() {
    for seed in SEEDS {
        let run = Run::new(seed, Clients::Ascend, KEEP_LAST);
        let set = run.settled(seed);
        assert_eq!(set.last(Ord::cmp), run.written.iter().max(), "seed {seed}");
        let winner = set.iter().max_by_key(|(_, value)| **value).map(|(dot, _)| dot);
        let may_stay = |dot: Dot<usize>| winner.is_some_and(|it| dot.actor == it.actor && dot.counter >= it.counter);
        assert!(set.dots().all(may_stay), "seed {seed}");
    }
}

#[test]
fn keep_last_can_lose_every_value_if_a_write_is_less_than_what_it_replaces() {
    let loses_all = |seed| {
        let run = Run::new(seed, Clients::WriteAnything, KEEP_LAST);
        run.settled(seed).is_empty() && !run.written.is_empty()
    };
    assert!(SEEDS.into_iter().any(loses_all));
}

#[test]
fn keep_last_breaks_ties_by_dot_and_reports_whether_it_dropped_a_value() {
    let mut set = Set::new();
    assert!(!set.keep_last(Ord::cmp));
    for (actor, value) in [(0, 7), (1, 2), (1, 7), (1, 3), (2, 1)] {
        set.update(&VersionVector::new(), actor, value).unwrap();
    }
    let before = set.clone();
    assert!(set.keep_last(Ord::cmp));
    assert!(set.iter().eq([(Dot::new(1, 3), &3), (Dot::new(1, 2), &7)]));
    assert_eq!((set.context(), set.compare(&before)), (before.context(), Causality::After));
    assert!(!set.keep_last(Ord::cmp));
}

#[test]
fn reconcile_by_rank_settles_on_one_value_that_has_every_write() {
    for seed in SEEDS {
        let run = Run::new(seed, Clients::Accumulate, BY_RANK);
        let all = run.written.iter().copied().reduce(|all, bits| all | bits);
        assert!(run.settled(seed).values().copied().eq(all), "seed {seed}");
    }
}

#[test]
fn reconcile_by_rank_settles_with_removals_and_a_merge_that_is_not_idempotent() {
    let sum: Resolve = |set, at| {
        set.reconcile_by_rank(at, |siblings| siblings.iter().fold(1, |sum, it| it.wrapping_add(sum))).unwrap();
    };
    for seed in SEEDS {
        assert!(Run::new(seed, Clients::AscendAndRemove, sum).settled(seed).len() <= 1, "seed {seed}");
    }
}

/// One replica in every representation. Its values may be unequal to themselves.
#[derive(Clone, Default)]
struct Forms {
    dense: DvvSet<usize, f64>,
    siblings: Siblings<usize, f64>,
    versions: Versions<usize, f64>,
}

#[test]
fn values_that_are_unequal_to_themselves_sync_in_every_form_and_repeat_as_no_change() {
    for seed in SEEDS {
        let mut random = Random(seed);
        let mut replicas = vec![Forms::default(); 3];
        let mut minters = [0, 1, 2].map(|actor| [Minter::once(actor), Minter::once(actor)]);
        let mut messages = vec![Forms::default()];
        for _ in 0..STEPS {
            let at = random.below(3);
            let Forms { dense, siblings, versions } = &mut replicas[at];
            match random.below(6) {
                0 | 1 => {
                    let value = [f64::NAN, 1.0][random.below(2)];
                    dense.update(&VersionVector::new(), at, value).unwrap();
                    siblings.update(&CausalContext::new(), &mut minters[at][0], value).unwrap();
                    versions.update(&CausalContext::new(), &mut minters[at][1], value).unwrap();
                }
                2 => {
                    dense.discard(&dense.context());
                    // Removing only the newest dot can take `Versions` out of the dense form.
                    let newest: CausalContext<usize> = siblings.dots().last().copied().into_iter().collect();
                    siblings.discard(&newest);
                    versions.discard(&newest);
                }
                _ => {
                    let message = &messages[random.below(messages.len())];
                    let is_news =
                        matches!(siblings.compare(&message.siblings), Causality::Before | Causality::Concurrent);
                    assert_eq!(siblings.sync(&message.siblings).map(|it| it.changed()), Ok(is_news), "seed {seed}");
                    assert_eq!(versions.sync(&message.versions), Ok(is_news), "seed {seed}");
                    assert!(dense.sync(&message.dense).is_ok(), "seed {seed}");
                    assert_eq!(dense.sync(&message.dense), Ok(false), "seed {seed}");
                }
            }
            messages.push(replicas[at].clone());
        }
    }
}

#[test]
fn nan_agrees_with_nan_but_not_with_a_number_under_the_same_dot() {
    let reused = Some(DoubleSpentDot(Dot::new(0, 1)));
    for (ours, theirs, error) in [(f64::NAN, f64::NAN, None), (f64::NAN, 1.0, reused), (1.0, f64::NAN, reused)] {
        let [one, other] = [ours, theirs].map(|value| dvv::update(&[], &VersionVector::new(), 0, value).unwrap());
        assert_eq!(dvv::sync(&one, &other).err(), error);
        let [mut one, other] = [ours, theirs].map(|value| {
            let mut set = DvvSet::new();
            set.update(&VersionVector::new(), 0, value).unwrap();
            set
        });
        assert_eq!(one.to_siblings().sync(&other.to_siblings()).err(), error);
        assert_eq!(one.sync(&other).err(), error);
    }
}
