//! A correct set with every capability, and one planted bug for each.

use std::collections::{BTreeMap, BTreeSet};

use laws::spec::{self, SetCommand};
use laws::{Bound, Check, Delivery, Error, Failure, Replica};

type Dot = (u8, u32);

/// The bugs.
const NONE: u8 = 0;
const LOSES_COUNTER: u8 = 1;
const COMPACTS_LIVE: u8 = 2;
const UNDOES_NOTHING: u8 = 3;
const KEEPS_TOMBSTONES: u8 = 4;
const FORGETS_REMOVALS: u8 = 5;
const PANICS: u8 = 6;

/// Added dots and removed ones. A delta is a set too.
#[derive(Clone, Default)]
struct Set<const BUG: u8> {
    next: Dot,
    added: BTreeMap<Dot, u32>,
    removed: BTreeSet<Dot>,
    /// Each replica's dots up to here are known, and compacted unless they are in `added`.
    compacted: [u32; 3],
    inverse: Option<SetCommand>,
}

impl<const BUG: u8> Replica for Set<BUG> {
    type Spec = spec::AddWinsSet;
    type Update = Self;

    fn new(id: u8) -> Self {
        Self { next: (id, 0), ..Self::default() }
    }

    fn edit(&mut self, command: &SetCommand) -> Self {
        let (SetCommand::Add(element) | SetCommand::Remove(element)) = *command else { unreachable!() };
        let mut delta = Self::default();
        delta.removed.extend(self.added.iter().filter(|(_, it)| **it == element).map(|(dot, _)| *dot));
        self.inverse =
            Some(if delta.removed.is_empty() { SetCommand::Remove(element) } else { SetCommand::Add(element) });
        if *command == SetCommand::Add(element) {
            self.next.1 += 1;
            delta.added.insert(self.next, element);
        }
        self.merge(&delta);
        delta
    }

    fn read(&self) -> BTreeSet<u32> {
        assert!(BUG != PANICS || self.added.len() < 2, "too many");
        self.added.values().copied().collect()
    }
}

impl<const BUG: u8> Set<BUG> {
    fn merge(&mut self, other: &Self) {
        let is_compacted =
            |it: &Self, dot: &Dot| dot.1 <= it.compacted[usize::from(dot.0)] && !it.added.contains_key(dot);
        let news: Vec<_> = other.added.iter().filter(|(dot, _)| !is_compacted(self, dot)).collect();
        self.added.extend(news);
        self.removed.extend(&other.removed);
        self.added.retain(|dot, _| !self.removed.contains(dot) && !is_compacted(other, dot));
        self.removed.retain(|_| BUG != FORGETS_REMOVALS);
    }

    fn compact(&mut self) {
        for (replica, counter) in self.added.keys().chain(&self.removed) {
            let known = &mut self.compacted[usize::from(*replica)];
            *known = (*known).max(*counter);
        }
        self.removed.retain(|_| BUG == KEEPS_TOMBSTONES);
        self.added.retain(|dot, _| BUG != COMPACTS_LIVE || dot.1 > 1);
    }

    fn check() -> Check<Self> {
        Check::new()
            .updates(Delivery::AnyOrder, Self::merge)
            .states(Self::merge)
            .saving(Self::clone, |id, saved| Self {
                next: if BUG == LOSES_COUNTER { (id, 0) } else { saved.next },
                ..saved
            })
            .compaction(Self::compact)
            .undo(|it| it.inverse.take().filter(|_| BUG != UNDOES_NOTHING).map(|inverse| it.edit(&inverse)))
            .bounded(|it| it.added.len() + it.removed.len(), Bound { base: 0, per_element: 3 })
    }
}

#[track_caller]
fn failure<R: Replica>(check: Check<R>) -> Failure {
    let Err(Error::Failed(failure)) = check.try_run() else { panic!("the bug was not found") };
    *failure
}

#[track_caller]
fn finds<R: Replica>(check: Check<R>, headline: &str, last_step: &str, most_steps: usize) {
    let failure = failure(check);
    let (rows, text) = (&failure.diagram.rows, failure.to_string());
    assert!(
        text.starts_with(headline) && rows.last().unwrap().step.contains(last_step) && rows.len() <= most_steps,
        "{text}"
    );
}

#[test]
fn correct_set_passes_with_every_capability() {
    Set::<NONE>::check().run();
}

#[test]
fn each_capability_check_finds_its_planted_bug() {
    finds(Set::<LOSES_COUNTER>::check(), "a reads", "add", 4);
    finds(Set::<COMPACTS_LIVE>::check(), "compaction changes the value of", "compacts", 5);
    finds(Set::<UNDOES_NOTHING>::check(), "a reads", "undo", 2);
    finds(Set::<KEEPS_TOMBSTONES>::check(), "metadata grows", "compacts", 8);
    finds(Set::<PANICS>::check(), "the type panics at laws/tests/all/capabilities.rs", "", 3);
}

#[test]
fn check_uses_only_the_declared_delivery_guarantee() {
    let with = |delivery| Check::<Set<FORGETS_REMOVALS>>::new().updates(delivery, Set::merge);
    with(Delivery::Causal).run();
    finds(with(Delivery::ExactlyOnce), "replicas diverge", "<- update of step 1", 4);
    finds(with(Delivery::AnyOrder), "", "<- update of step 1", 4);
    assert!(matches!(Check::<Set<NONE>>::new().try_run(), Err(Error::Unusable(_))));
}

#[test]
fn a_saved_failure_fails_until_the_bug_is_fixed() {
    let saved = failure(Set::<COMPACTS_LIVE>::check()).saved;
    let replayed =
        |replay: fn(&str)| *std::panic::catch_unwind(|| replay(&saved)).unwrap_err().downcast::<String>().unwrap();
    Set::<NONE>::check().replay(&saved);
    assert!(replayed(|saved| Set::<COMPACTS_LIVE>::check().replay(saved)).starts_with("compaction changes"));
    let lacks = |saved: &str| {
        Check::<Set<NONE>>::new().states(Set::merge).bounded(|_| 0, Bound { base: 0, per_element: 0 }).replay(saved);
    };
    assert!(replayed(lacks).contains("needs a type that can"));
}

/// A register that applies writes in the order of their times, and holds those back that come early.
#[derive(Clone)]
struct Register<const SKIPS_ZERO: bool> {
    id: u8,
    applied: BTreeSet<(usize, u8, u32)>,
    held: Vec<(usize, u8, u32)>,
}

impl<const SKIPS_ZERO: bool> Replica for Register<SKIPS_ZERO> {
    type Spec = spec::LwwRegister;
    type Update = Option<(usize, u8, u32)>;

    fn new(id: u8) -> Self {
        Self { id, applied: BTreeSet::new(), held: Vec::new() }
    }

    fn edit(&mut self, command: &spec::RegisterCommand) -> Self::Update {
        let is_skipped = SKIPS_ZERO && command.write == 0;
        let write = (!is_skipped).then_some((self.applied.len(), self.id, command.write));
        self.apply(&write);
        write
    }

    fn read(&self) -> Option<u32> {
        self.applied.last().map(|write| write.2)
    }
}

impl<const SKIPS_ZERO: bool> Register<SKIPS_ZERO> {
    fn apply(&mut self, write: &Option<(usize, u8, u32)>) {
        self.held.extend(write);
        while let Some(due) = self.held.iter().position(|write| write.0 <= self.applied.len()) {
            self.applied.insert(self.held.remove(due));
        }
    }
}

#[test]
fn check_catches_buffered_updates_lost_on_restart_and_zero_read_as_null() {
    let check = || Check::<Register<false>>::new().updates(Delivery::ExactlyOnce, Register::apply);
    check().saving(Register::clone, |_, saved| saved).run();
    let forgets = failure(check().saving(Register::clone, |_, saved| Register { held: Vec::new(), ..saved }));
    assert!(forgets.to_string().contains("saves and loads"));
    finds(Check::<Register<true>>::new().updates(Delivery::Causal, Register::apply), "a reads null", "write 0", 1);
}
