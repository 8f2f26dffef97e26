//! Schedules that each favour a few kinds of steps and leave others out, after "Swarm Testing" (Groce and others, 2012).
//!
//! In an even mix, a merge soon repairs the state that a bug needs, or an edit covers it.

use crate::engine::schedule::{Drawing, updates};
use crate::engine::{Action, Step};

#[derive(Clone, Copy)]
enum Kind {
    Edit,
    Apply,
    Merge,
    Send,
    Receive,
    Reload,
    Undo,
    Compact,
    Collect,
    Crash,
}

impl<C: Clone> Drawing<'_, C> {
    /// Gives the run so many replicas. Often only two or three take steps before a sync, so that their edits meet.
    pub(crate) fn cast(&mut self, replicas: usize) {
        self.replicas = replicas;
        self.active = (0..replicas).collect();
        self.random.shuffle(&mut self.active);
        self.active.truncate([2, 2, 3, replicas][self.random.usize(..4)]);
    }

    /// Appends so many edits of one replica and a sync, so that later edits have something in common to change.
    pub(crate) fn common_start(&mut self, edits: usize) {
        if edits > 0 {
            self.edits(self.active[0], edits);
            self.settle();
        }
    }

    /// Appends so many steps, of kinds whose weights are drawn for this run.
    pub(crate) fn weighted(&mut self, length: usize) {
        let kinds = self.kinds();
        let stay_share = [0, 1, 3][self.random.usize(..3)];
        let mut at = self.any_active();
        for _ in 0..length {
            if self.random.u8(..4) >= stay_share {
                at = self.any_active();
            }
            let kind = kinds[self.random.usize(..kinds.len())];
            self.step(at, kind);
        }
    }

    /// Appends rounds in which messages cross: each replica sends, edits on, and only then receives what another has sent.
    pub(crate) fn crossings(&mut self, rounds: usize) {
        for _ in 0..rounds {
            self.random.shuffle(&mut self.active);
            let ring = self.active.clone();
            let mut messages = Vec::new();
            for at in &ring {
                messages.push(self.send_between_edits(*at));
            }
            messages.rotate_left(1);
            for (at, message) in ring.iter().zip(messages) {
                self.steps.extend(message.into_iter().map(|action| Step(*at, action)));
            }
            if self.abilities.saves && self.random.u8(..4) == 0 {
                self.step(ring[0], Kind::Reload);
            }
            // The next edits would cover what the crossing has left, so most rounds end with a merge or a sync.
            match self.random.u8(..4) {
                0 => {}
                1 => self.settle(),
                _ if self.merges() => self.steps.push(Step(ring[0], Action::Merge(ring[1]))),
                _ => self.settle(),
            }
        }
    }

    /// Appends a few edits. Returns the actions that deliver the earlier ones.
    fn send_between_edits(&mut self, at: usize) -> Vec<Action<C>> {
        let (start, early, late) = (self.steps.len(), self.random.usize(1..3), self.random.usize(1..3));
        self.edits(at, early);
        let message = if self.applies() && (!self.merges() || self.random.bool()) {
            updates(&self.steps[start..]).into_iter().map(Action::Apply).collect()
        } else {
            let label = self.label();
            self.steps.push(Step(at, Action::Send(label)));
            vec![Action::Receive(label)]
        };
        self.edits(at, late);
        message
    }

    /// Returns the kinds of steps in this run, each as often as its weight.
    fn kinds(&mut self) -> Vec<Kind> {
        let delays = self.merges() && self.random.u8(..4) > 0;
        let optional = [
            (Kind::Apply, self.applies(), [2, 6, 12]),
            (Kind::Merge, self.merges(), [0, 2, 6]),
            (Kind::Send, delays, [2, 3, 4]),
            (Kind::Receive, delays, [2, 4, 6]),
            (Kind::Reload, self.abilities.saves, [0, 1, 4]),
            // After an undo the specification is silent, so most runs have none.
            (Kind::Undo, self.abilities.undoes, [0, 0, 3]),
            (Kind::Compact, self.abilities.compacts, [0, 0, 1]),
            (Kind::Collect, self.abilities.collects, [0, 2, 4]),
            (Kind::Crash, self.abilities.crashes, [0, 1, 3]),
        ];
        let mut kinds = vec![Kind::Edit; self.random.usize(4..9)];
        for (kind, is_possible, weights) in optional {
            if is_possible {
                kinds.extend(std::iter::repeat_n(kind, weights[self.random.usize(..3)]));
            }
        }
        kinds
    }

    fn step(&mut self, at: usize, kind: Kind) {
        let label = self.label();
        let action = match kind {
            Kind::Edit => Action::Edit(label, (self.generate)(&mut self.random)),
            Kind::Apply => Action::Apply(self.random.choice(updates(&self.steps)).unwrap_or(label)),
            Kind::Merge => Action::Merge(self.any_active()),
            Kind::Send => Action::Send(*self.sent.push_mut(label)),
            Kind::Receive => Action::Receive(self.random.choice(&self.sent).copied().unwrap_or(label)),
            Kind::Reload => Action::Reload,
            Kind::Undo => Action::Undo(label),
            Kind::Compact => {
                self.settle();
                Action::Compact
            }
            Kind::Collect => {
                self.reports();
                Action::Collect
            }
            Kind::Crash => Action::Crash(self.random.usize(..3)),
        };
        self.steps.push(Step(at, action));
    }

    /// Appends a sync, whose updates later syncs need not deliver again.
    pub(super) fn settle(&mut self) {
        self.sync();
        self.synced = self.steps.len();
    }

    pub(super) fn edits(&mut self, at: usize, count: usize) {
        for _ in 0..count {
            self.step(at, Kind::Edit);
        }
    }

    pub(super) fn label(&mut self) -> usize {
        self.labels.next().unwrap_or_default()
    }

    pub(super) fn any_active(&mut self) -> usize {
        self.active[self.random.usize(..self.active.len())]
    }
}
