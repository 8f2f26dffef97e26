//! The type under test behind `dyn`, so that the runner is compiled once and not for each type.
//!
//! A [`Subject`] need not be `'static`, so its states cannot be downcast. They stay in a [`Pool`], and the runner holds
//! their indexes.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::rc::Rc;

use causal::Hlc;
use quickcheck::{Arbitrary, Gen};

use super::{Event, Site, Subject, Visible};

/// The most commands that are tried in place of one in a failure.
const MAX_SIMPLER: usize = 100;

/// A command of the type under test.
pub(super) type Command = Rc<dyn AnyCommand>;

pub(super) trait AnyCommand: Any + Debug {
    /// Returns the commands to try in its place.
    fn simpler(&self) -> Vec<Command>;

    /// Returns an `Event<Self>`, which a specification can read.
    fn typed_event(&self, event: &Event<()>) -> Rc<dyn Any>;
}

impl<C: Arbitrary + Debug> AnyCommand for C {
    fn simpler(&self) -> Vec<Command> {
        let mut simpler: Vec<Command> = Vec::new();
        for command in self.shrink().take(MAX_SIMPLER) {
            simpler.push(Rc::new(command));
        }
        simpler
    }

    fn typed_event(&self, event: &Event<()>) -> Rc<dyn Any> {
        Rc::new(Event { id: event.id, command: self.clone(), site: event.site, at: event.at, past: event.past.clone() })
    }
}

pub(super) fn downcast<C: 'static>(value: &dyn Any) -> &C {
    value.downcast_ref().expect("a run has one type of command")
}

/// The methods of a [`Subject`], on the indexes of its states and deltas.
pub(super) trait AnySubject {
    fn arbitrary(&self, generator: &mut Gen) -> Command;
    fn start(&self, site: Site) -> usize;
    fn copy(&self, index: usize) -> usize;
    fn free(&self, index: usize);
    fn run(&self, state: usize, wall_ms: u64, command: &Command) -> Option<(usize, Hlc)>;
    fn apply(&self, state: usize, delta: usize);
    fn group(&self, first: usize, second: usize) -> Option<usize>;
    fn merge(&self, state: usize, other: usize);
    fn renew(&self, state: usize, site: Site);
    fn same(&self, state: usize, other: usize) -> bool;
    fn value_text(&self, state: usize) -> String;
    fn live(&self, state: usize) -> BTreeSet<String>;
    fn check(&self, state: usize) -> Result<(), String>;
    fn check_complete(&self, state: usize) -> Result<(), String>;
    fn check_spec(&self, state: usize, visible: &[&dyn Any]) -> Result<(), String>;
}

enum Slot<T: Subject> {
    Free,
    State(T),
    Delta(T::Delta),
}

impl<T: Subject> Slot<T> {
    fn state(&self) -> &T {
        let Self::State(state) = self else { unreachable!("the index is that of a state") };
        state
    }

    fn state_mut(&mut self) -> &mut T {
        let Self::State(state) = self else { unreachable!("the index is that of a state") };
        state
    }

    fn delta(&self) -> &T::Delta {
        let Self::Delta(delta) = self else { unreachable!("the index is that of a delta") };
        delta
    }
}

/// The states and deltas of one type.
pub(super) struct Pool<T: Subject> {
    slots: RefCell<Vec<Slot<T>>>,
    free_indexes: RefCell<Vec<usize>>,
}

impl<T: Subject> Pool<T> {
    pub(super) fn new() -> Self {
        Self { slots: RefCell::new(Vec::new()), free_indexes: RefCell::default() }
    }

    fn insert(&self, slot: Slot<T>) -> usize {
        let mut slots = self.slots.borrow_mut();
        if let Some(index) = self.free_indexes.borrow_mut().pop() {
            slots[index] = slot;
            return index;
        }
        slots.push(slot);
        slots.len() - 1
    }
}

impl<T: Subject> AnySubject for Pool<T> {
    fn arbitrary(&self, generator: &mut Gen) -> Command {
        Rc::new(T::Command::arbitrary(generator))
    }

    fn start(&self, site: Site) -> usize {
        self.insert(Slot::State(T::start(site)))
    }

    fn copy(&self, index: usize) -> usize {
        let copy = self.slots.borrow()[index].state().clone();
        self.insert(Slot::State(copy))
    }

    fn free(&self, index: usize) {
        self.slots.borrow_mut()[index] = Slot::Free;
        self.free_indexes.borrow_mut().push(index);
    }

    fn run(&self, state: usize, wall_ms: u64, command: &Command) -> Option<(usize, Hlc)> {
        let (delta, at) = self.slots.borrow_mut()[state].state_mut().run(wall_ms, downcast(&**command))?;
        Some((self.insert(Slot::Delta(delta)), at))
    }

    fn apply(&self, state: usize, delta: usize) {
        let mut slots = self.slots.borrow_mut();
        let [state, delta] = slots.get_disjoint_mut([state, delta]).expect("each has its own slot");
        state.state_mut().apply(delta.delta());
    }

    fn group(&self, first: usize, second: usize) -> Option<usize> {
        let slots = self.slots.borrow();
        let group = T::group(slots[first].delta(), slots[second].delta())?;
        drop(slots);
        Some(self.insert(Slot::Delta(group)))
    }

    fn merge(&self, state: usize, other: usize) {
        let mut slots = self.slots.borrow_mut();
        let [state, other] = slots.get_disjoint_mut([state, other]).expect("each has its own slot");
        state.state_mut().merge(other.state());
    }

    fn renew(&self, state: usize, site: Site) {
        self.slots.borrow_mut()[state].state_mut().renew(site);
    }

    fn same(&self, state: usize, other: usize) -> bool {
        let slots = self.slots.borrow();
        slots[state].state().same(slots[other].state())
    }

    fn value_text(&self, state: usize) -> String {
        format!("{:?}", self.slots.borrow()[state].state().value())
    }

    fn live(&self, state: usize) -> BTreeSet<String> {
        self.slots.borrow()[state].state().live()
    }

    fn check(&self, state: usize) -> Result<(), String> {
        self.slots.borrow()[state].state().check()
    }

    fn check_complete(&self, state: usize) -> Result<(), String> {
        self.slots.borrow()[state].state().check_complete()
    }

    fn check_spec(&self, state: usize, visible: &[&dyn Any]) -> Result<(), String> {
        let mut events = Vec::new();
        for event in visible {
            events.push(downcast(*event));
        }
        let expected = T::spec(&Visible::new(events));
        // Also without a specification: the read may panic.
        let read = self.slots.borrow()[state].state().value();
        match expected {
            Some(expected) if read != expected => Err(format!("reads {read:?} but should read {expected:?}")),
            _ => Ok(()),
        }
    }
}

/// A state in a pool, which is freed on drop.
pub(super) struct State<'s> {
    subject: &'s dyn AnySubject,
    index: usize,
}

impl<'s> State<'s> {
    pub(super) fn start(subject: &'s dyn AnySubject, site: Site) -> Self {
        Self { subject, index: subject.start(site) }
    }

    pub(super) fn run(&mut self, wall_ms: u64, command: &Command) -> Option<(Rc<Delta<'s>>, Hlc)> {
        let (index, at) = self.subject.run(self.index, wall_ms, command)?;
        Some((Rc::new(Delta { subject: self.subject, index }), at))
    }

    pub(super) fn apply(&mut self, delta: &Delta<'s>) {
        self.subject.apply(self.index, delta.index);
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.subject.merge(self.index, other.index);
    }

    pub(super) fn renew(&mut self, site: Site) {
        self.subject.renew(self.index, site);
    }

    pub(super) fn same(&self, other: &Self) -> bool {
        self.subject.same(self.index, other.index)
    }

    pub(super) fn value_text(&self) -> String {
        self.subject.value_text(self.index)
    }

    pub(super) fn live(&self) -> BTreeSet<String> {
        self.subject.live(self.index)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        self.subject.check(self.index)
    }

    pub(super) fn check_complete(&self) -> Result<(), String> {
        self.subject.check_complete(self.index)
    }

    /// Compares its value with the specification of these [typed events](AnyCommand::typed_event).
    pub(super) fn check_spec(&self, visible: &[&dyn Any]) -> Result<(), String> {
        self.subject.check_spec(self.index, visible)
    }
}

impl Clone for State<'_> {
    fn clone(&self) -> Self {
        Self { subject: self.subject, index: self.subject.copy(self.index) }
    }
}

impl Drop for State<'_> {
    fn drop(&mut self) {
        self.subject.free(self.index);
    }
}

/// A delta in a pool, which is freed on drop.
pub(super) struct Delta<'s> {
    subject: &'s dyn AnySubject,
    index: usize,
}

impl Delta<'_> {
    pub(super) fn group(&self, second: &Self) -> Option<Rc<Self>> {
        let index = self.subject.group(self.index, second.index)?;
        Some(Rc::new(Self { subject: self.subject, index }))
    }
}

impl Drop for Delta<'_> {
    fn drop(&mut self) {
        self.subject.free(self.index);
    }
}
