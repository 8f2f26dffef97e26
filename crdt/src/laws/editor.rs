//! The specifications of undo, change events, cursors and compaction. Each wraps a type under test, and panics on a
//! violation, which the harness shrinks like any other.

use std::collections::BTreeSet;

use causal::{Dot, Hlc};
use quickcheck::{Arbitrary, Gen};

use super::{Editing, Site, Specified, Subject, Typed, Visible};
use crate::bytes::change::Changes;
use crate::kernel::store::Purpose;
use crate::kernel::undo::{Direction, Effect, UndoStack};
use crate::{Bias, ChangeEvent, ChangeKind, Delta, Seq, State, StoreBytes, TextCursor};

/// Writes the methods of [`Subject`] that a wrapper leaves to its field `typed`.
macro_rules! as_typed {
    ($store:ty) => {
        type Value = <$store as Specified>::Value;
        type Delta = Delta<$store>;

        fn group(first: &Self::Delta, second: &Self::Delta) -> Option<Self::Delta> {
            Typed::group(first, second)
        }

        fn value(&self) -> Self::Value {
            self.typed.value()
        }

        fn same(&self, other: &Self) -> bool {
            self.typed.same(&other.typed)
        }

        fn renew(&mut self, site: Site) {
            self.typed.renew(site);
        }

        fn live(&self) -> BTreeSet<String> {
            self.typed.live()
        }
    };
}

/// A command, an undo or a redo.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Undoing<C> {
    /// Executes a command.
    Do(C),
    /// Reverts the replica's latest edit.
    Undo,
    /// Reverts its latest undo.
    Redo,
}

impl<C: Arbitrary> Arbitrary for Undoing<C> {
    fn arbitrary(g: &mut Gen) -> Self {
        match u8::arbitrary(g) % 6 {
            0 | 1 => Self::Undo,
            2 => Self::Redo,
            _ => Self::Do(C::arbitrary(g)),
        }
    }
}

/// Checks a type with undo and redo.
///
/// While nothing arrives from other replicas, each undo brings back the value before its edit, and each redo the value
/// after it. Whatever arrives, an undo never removes a visible write of another replica, and all replicas converge.
#[derive(Clone)]
pub struct WithUndo<S: Specified> {
    typed: Typed<S>,
    stack: UndoStack<S>,
    /// The states that undos and redos must read like, back to the last arrival.
    expected: [Vec<State<S>>; 2],
}

impl<S: Specified> Subject for WithUndo<S> {
    type Command = Undoing<S::Command>;

    as_typed!(S);

    fn start(site: Site) -> Self {
        Self { typed: Typed::start(site), stack: UndoStack::new(usize::MAX), expected: Default::default() }
    }

    fn run(&mut self, wall_ms: u64, command: &Self::Command) -> Option<(Delta<S>, Hlc)> {
        let before = self.typed.state().clone();
        let (direction, delta) = match command {
            Undoing::Do(command) => (None, self.typed.run(wall_ms, command)?.0),
            Undoing::Undo | Undoing::Redo => {
                let direction = if matches!(command, Undoing::Undo) { Direction::Undo } else { Direction::Redo };
                let steps = self.stack.len(direction);
                let delta = self.typed.as_replica(|replica| {
                    let delta =
                        self.stack.prepare(direction, None, replica, wall_ms).expect("an undo does not fail")?;
                    replica.take(&delta);
                    let lost = before.dots().minus(&replica.dots());
                    let is_own = |dot: Dot<Site>| dot.actor.replica == replica.actor().replica;
                    assert!(direction == Direction::Redo || lost.dots().all(is_own), "an undo removed another's write");
                    Some(delta)
                });
                // It passes over steps that have nothing to revert.
                let reverted = steps - self.stack.len(direction) + usize::from(delta.is_some());
                if let Some(expected) = (0..reverted).fold(None, |_, _| self.expected[direction as usize].pop()) {
                    assert_eq!(self.value(), expected.read(), "the value after an undo or a redo");
                }
                (Some(direction), delta?)
            }
        };
        if !delta.is_empty() {
            let effect = Effect { changes: before.effect(&delta, Purpose::Undo), entries: 0..0 };
            match direction {
                Some(direction) => self.stack.record_reversal(direction, effect),
                None => self.stack.record(None, effect),
            }
            self.expected[usize::from(direction == Some(Direction::Undo))].push(before);
            self.expected[Direction::Redo as usize].retain(|_| direction.is_some());
        }
        Some((delta, Hlc(0)))
    }

    fn apply(&mut self, delta: &Delta<S>) {
        self.typed.apply(delta);
        self.expected = Default::default();
    }

    fn merge(&mut self, other: &Self) {
        self.typed.merge(&other.typed);
        self.expected = Default::default();
    }
}

/// Checks change events.
///
/// A delta that changes the value has an event. The splices of a sequence turn the old elements into the new ones, and
/// leave every other element in its place.
#[derive(Clone)]
pub struct Mirrored<S: Specified> {
    typed: Typed<S>,
}

impl<S: Specified + StoreBytes> Mirrored<S> {
    fn check_events(&self, before: &State<S>, delta: &Delta<S>) {
        let events = Changes::of(&**self.typed.state(), &before.effect(delta, Purpose::Events), false);
        assert!(!events.is_empty() || before.read() == self.value(), "a change has no event");
        let (Some(mut mirror), Some(elements)) = (before.elements(), self.typed.state().elements()) else { return };
        for ChangeEvent { path, kind, .. } in events {
            match kind {
                ChangeKind::Splice { index, removed, inserted } if path.is_empty() => {
                    mirror.splice(index..index + removed, elements[index..index + inserted].iter().cloned());
                }
                _ => return,
            }
        }
        assert_eq!(mirror, elements, "the splices do not give the new elements");
    }
}

impl<S: Specified + StoreBytes> Subject for Mirrored<S> {
    type Command = S::Command;

    as_typed!(S);

    fn start(site: Site) -> Self {
        Self { typed: Typed::start(site) }
    }

    fn run(&mut self, wall_ms: u64, command: &S::Command) -> Option<(Delta<S>, Hlc)> {
        let before = self.typed.state().clone();
        self.typed.run(wall_ms, command).inspect(|(delta, _)| self.check_events(&before, delta))
    }

    fn apply(&mut self, delta: &Delta<S>) {
        let before = self.typed.state().clone();
        self.typed.apply(delta);
        self.check_events(&before, delta);
    }

    fn merge(&mut self, other: &Self) {
        self.apply(&other.typed.state().to_delta());
    }
}

/// Checks cursors, which it puts at every index after every edit.
///
/// A cursor stays beside its neighbour while that is visible, and no two cursors ever swap.
#[derive(Clone)]
pub struct Cursors {
    typed: Typed<Seq<Site, u8>>,
    /// The cursors of each edit in order, with their neighbours.
    rows: Vec<Vec<Placed>>,
}

type Placed = (TextCursor<Site>, Bias, Option<Dot<Site>>);

impl Subject for Cursors {
    type Command = Editing;

    as_typed!(Seq<Site, u8>);

    fn start(site: Site) -> Self {
        Self { typed: Typed::start(site), rows: Vec::new() }
    }

    fn run(&mut self, wall_ms: u64, command: &Editing) -> Option<(Self::Delta, Hlc)> {
        let outcome = self.typed.run(wall_ms, command)?;
        let seq = self.typed.state();
        let cursor = |(index, bias): (usize, Bias)| {
            let cursor = TextCursor::from_bytes(&seq.cursor(index, bias)?.to_bytes()).ok()?;
            assert_eq!(seq.index_of(&cursor), Some(index));
            Some((cursor, bias, index.checked_sub(usize::from(bias == Bias::Left)).and_then(|it| seq.dot_at(it))))
        };
        let places = (0..=seq.len()).flat_map(|index| [(index, Bias::Left), (index, Bias::Right)]);
        self.rows.push(places.map(|place| cursor(place).expect("every index has a cursor")).collect());
        Some(outcome)
    }

    fn apply(&mut self, delta: &Self::Delta) {
        self.typed.apply(delta);
    }

    fn merge(&mut self, other: &Self) {
        self.typed.merge(&other.typed);
    }

    fn check(&self) -> Result<(), String> {
        let seq = self.typed.state();
        let visible: Vec<Option<Dot<Site>>> = (0..seq.len()).map(|index| seq.dot_at(index)).collect();
        let is_beside = |(cursor, bias, neighbour): &Placed| {
            let index = visible.iter().position(|dot| dot == neighbour);
            index.is_none_or(|index| seq.index_of(cursor) == Some(index + usize::from(*bias == Bias::Left)))
        };
        let holds = |row: &Vec<_>| row.iter().all(is_beside) && row.iter().map(|(it, ..)| seq.index_of(it)).is_sorted();
        if self.rows.iter().all(holds) { Ok(()) } else { Err("a cursor has left its place".to_owned()) }
    }
}

/// Checks compaction.
///
/// Each edit is also made on two copies of its replica, of which one has just compacted. They must read alike, and be equal
/// once they have exchanged their deltas in either order.
#[derive(Clone)]
pub struct Compacting<S: Specified> {
    typed: Typed<S>,
}

impl<S: Specified> Subject for Compacting<S> {
    type Command = S::Command;

    as_typed!(S);

    fn start(site: Site) -> Self {
        Self { typed: Typed::start(site) }
    }

    fn run(&mut self, wall_ms: u64, command: &S::Command) -> Option<(Delta<S>, Hlc)> {
        let [mut compacted, mut other] = [self.typed.clone(), self.typed.clone()];
        other.renew(Site { replica: 25, life: 0 });
        let compaction = compacted.as_replica(|replica| replica.compact(&[])).expect("it has no other replica to lack");
        assert_eq!(compacted.value(), self.value(), "a compaction changed the value");
        let outcome = self.typed.run(wall_ms, command)?;
        let (ours, theirs) = (compacted.run(wall_ms, command)?.0, other.run(wall_ms, command)?.0);
        compacted.apply(&theirs);
        for order in [[&compaction, &ours], [&ours, &compaction]] {
            let mut other = other.clone();
            order.into_iter().for_each(|delta| other.apply(delta));
            assert!(other.same(&compacted), "replicas differ after a compaction");
        }
        Some(outcome)
    }

    fn apply(&mut self, delta: &Delta<S>) {
        self.typed.apply(delta);
    }

    fn merge(&mut self, other: &Self) {
        self.typed.merge(&other.typed);
    }

    fn spec(visible: &Visible<'_, S::Command>) -> Option<S::Value> {
        S::spec(visible)
    }
}
