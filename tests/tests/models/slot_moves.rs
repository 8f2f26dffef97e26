//! The transfer of a key to another partition (`server/src/moves/transfer.rs`).
//!
//! Two movers race, and may stop at any step. The target has two coordinators whose failed calls still take effect. A second write
//! reaches the source at any time. Terms are taken as `terms.rs` shows them, and the source as one copy, which majorities make of it.
//! Loans, and partitions without most of their owners, are left out.

use stateright::{Model, Property};

use crate::{assert_fails, assert_holds};

const NOT_LOST: &str = "a write is at the source or at the target";
const NOT_DOUBLED: &str = "a write is delivered once";

/// A set of writes or of calls, as bits.
type Set = u8;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Guard {
    ProbeReceipts,
    CompareStamps,
    RemoveOnlyExported,
    UndoVoidReceipts,
    DecideInTerm,
    LatestTermCounts,
}

#[derive(Clone, Copy, Debug)]
struct Transfers {
    without: Option<Guard>,
    calls: usize,
    terms: u8,
}

/// A call that has written the ledger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Call {
    /// The term, and the number of deliveries.
    stamp: (u8, u8),
    valid: Set,
    delivered: Set,
}

/// The state of one replica of the target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct View {
    calls: Set,
    dropped_receipts: Set,
}

impl View {
    fn merge(&mut self, other: Self) {
        self.calls |= other.calls;
        self.dropped_receipts |= other.dropped_receipts;
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Mover {
    #[default]
    Idle,
    Export((u8, u8)),
    Deliver((u8, u8), Set),
    Remove(usize),
    Drop(usize),
    Undo(usize),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    written: Set,
    source: Set,
    calls: Vec<Call>,
    views: [View; 2],
    terms: [u8; 2],
    acknowledged: View,
    undone: Set,
    movers: [Mover; 2],
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Stray,
    BeginTerm(usize),
    Gossip(usize),
    Stop(usize),
    Step { mover: usize, coordinator: usize, is_acknowledged: bool },
}

fn members(set: Set) -> impl DoubleEndedIterator<Item = usize> {
    (0..8).filter(move |bit| set >> bit & 1 == 1)
}

impl State {
    fn receipts(&self, view: View) -> Set {
        members(view.calls & !view.dropped_receipts)
            .filter(|call| self.calls[*call].delivered != 0)
            .map(|call| 1 << call)
            .sum()
    }

    fn copies(&self, write: usize, calls: Set) -> usize {
        members(calls & !self.undone)
            .filter(|call| self.calls.get(*call).is_some_and(|it| it.delivered >> write & 1 == 1))
            .count()
    }
}

impl Transfers {
    fn has(&self, guard: Guard) -> bool {
        self.without != Some(guard)
    }

    fn ledger(&self, state: &State, view: View) -> Call {
        let calls = members(view.calls).map(|call| state.calls[call]);
        calls.max_by_key(|call| self.has(Guard::LatestTermCounts).then_some(call.stamp)).unwrap_or_default()
    }

    /// Writes the ledger, and returns the number of the call.
    fn write(&self, state: &mut State, at: usize, delivered: Set, is_acknowledged: bool) -> Option<usize> {
        let number = state.calls.len();
        if number == self.calls || state.terms[at] == 0 || (is_acknowledged && state.terms[at] < state.terms[1 - at]) {
            return None;
        }
        let Call { stamp, valid, .. } = self.ledger(state, state.views[at]);
        // A coordinator that has heard of a later term must not write in its name.
        if stamp.0 > state.terms[at] {
            return None;
        }
        let is_delivery = u8::from(delivered != 0);
        let valid = valid & state.receipts(state.views[at]) | is_delivery << number;
        state.calls.push(Call { stamp: (state.terms[at], stamp.1 + is_delivery), valid, delivered });
        state.views[at].calls |= 1 << number;
        if is_acknowledged {
            state.acknowledged.merge(state.views[at]);
        }
        Some(number)
    }

    fn step(&self, state: &mut State, mover: Mover, at: usize, is_acknowledged: bool) -> Option<Mover> {
        let receipts = state.receipts(state.views[at]);
        let ledger = self.ledger(state, state.views[at]);
        Some(match mover {
            Mover::Idle if receipts == 0 || !self.has(Guard::ProbeReceipts) => Mover::Export(ledger.stamp),
            Mover::Idle => {
                self.write(state, at, 0, is_acknowledged)?;
                match members(receipts & !ledger.valid).next() {
                    _ if !is_acknowledged && self.has(Guard::DecideInTerm) => Mover::Idle,
                    Some(void) if self.has(Guard::UndoVoidReceipts) => Mover::Undo(void),
                    _ => Mover::Remove(members(receipts).next()?),
                }
            }
            Mover::Export(stamp) => (state.source != 0).then_some(Mover::Deliver(stamp, state.source))?,
            Mover::Deliver(stamp, _) if receipts != 0 || (stamp != ledger.stamp && self.has(Guard::CompareStamps)) => {
                Mover::Idle
            }
            Mover::Deliver(_, writes) => {
                let call = self.write(state, at, writes, is_acknowledged)?;
                if is_acknowledged { Mover::Remove(call) } else { Mover::Idle }
            }
            Mover::Remove(call) => {
                state.source &= if self.has(Guard::RemoveOnlyExported) { !state.calls[call].delivered } else { 0 };
                Mover::Drop(call)
            }
            Mover::Drop(call) | Mover::Undo(call) => {
                state.views[at].dropped_receipts |= receipts & 1 << call;
                if mover == Mover::Undo(call) {
                    state.undone |= receipts & 1 << call;
                }
                Mover::Idle
            }
        })
    }
}

impl Model for Transfers {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State { written: 1, source: 1, terms: [1, 0], ..State::default() }]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        actions.push(Action::Stray);
        for one in 0..2 {
            actions.extend([Action::BeginTerm(one), Action::Gossip(one), Action::Stop(one)]);
            for coordinator in 0..2 {
                actions.extend([false, true].map(|is_acknowledged| Action::Step {
                    mover: one,
                    coordinator,
                    is_acknowledged,
                }));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Stray => {
                state.source |= 2 & !state.written;
                state.written = 3;
            }
            Action::BeginTerm(at) => {
                state.terms[at] = Some(state.terms[0].max(state.terms[1]) + 1).filter(|term| *term <= self.terms)?;
                state.views[at].merge(state.acknowledged);
            }
            Action::Gossip(to) => {
                let other = state.views[1 - to];
                state.views[to].merge(other);
            }
            Action::Stop(mover) => state.movers[mover] = Mover::Idle,
            Action::Step { mover, coordinator, is_acknowledged } => {
                let before = state.movers[mover];
                state.movers[mover] = self.step(&mut state, before, coordinator, is_acknowledged)?;
            }
        }
        state.movers.sort();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NOT_LOST, |_, state: &State| {
                members(state.written & !state.source).all(|write| state.copies(write, Set::MAX) > 0)
            }),
            // A delivery whose receipt is dropped is never undone.
            Property::always(NOT_DOUBLED, |_, state: &State| {
                (0..2).all(|write| {
                    state.copies(write, state.views[0].dropped_receipts | state.views[1].dropped_receipts) < 2
                })
            }),
            Property::sometimes("both writes arrive after a void delivery", |_, state: &State| {
                state.undone != 0 && state.written == 3 && state.source == 0
            }),
        ]
    }
}

const ALL_GUARDS: Transfers = Transfers { without: None, calls: 4, terms: 3 };

#[test]
fn every_write_is_delivered_once() {
    assert_holds(Transfers { calls: 3, ..ALL_GUARDS });
}

mod exhaustive {
    use super::*;

    #[test]
    fn every_write_is_delivered_once() {
        assert_holds(ALL_GUARDS);
    }

    #[test]
    fn every_guard_is_needed() {
        for (guard, property) in [
            (Guard::ProbeReceipts, NOT_DOUBLED),
            (Guard::CompareStamps, NOT_DOUBLED),
            (Guard::RemoveOnlyExported, NOT_LOST),
            (Guard::UndoVoidReceipts, NOT_DOUBLED),
            (Guard::DecideInTerm, NOT_LOST),
            (Guard::LatestTermCounts, NOT_LOST),
        ] {
            assert_fails(Transfers { without: Some(guard), ..ALL_GUARDS }, property);
        }
    }
}
