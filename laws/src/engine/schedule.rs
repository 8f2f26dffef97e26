//! Schedules: the steps of one run, and how they are drawn.
//!
//! A step names an earlier one by its label, so any step can be left out. One that does not apply is skipped.

mod collections;
mod gaps;
mod streaks;
mod swarm;

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::subject::Abilities;

/// The number of replicas, unless a check asks for more.
pub const REPLICAS: usize = 3;
/// The labels from here on are those of the states that a sync sends.
const SYNC_LABELS: usize = 1_000;

/// An action, and the index of the replica that takes it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Step<C>(pub usize, pub Action<C>);

/// The things that a replica can do.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action<C> {
    /// Executes a command under a label.
    Edit(usize, C),
    /// Undoes the replica's last edit, under a label.
    Undo(usize),
    /// Applies the update with this label.
    Apply(usize),
    /// Merges the current state of this replica.
    Merge(usize),
    /// Sets the replica's state aside under a label, as a message that is delayed.
    Send(usize),
    /// Merges the state with this label.
    Receive(usize),
    /// Saves and loads.
    Reload,
    /// Compacts.
    Compact,
    /// Loses so many of its latest changes.
    Crash(usize),
    /// Tells the others what they need to collect garbage.
    Report,
    /// Collects garbage, with the last reports.
    Collect,
}

impl<C> Action<C> {
    /// Returns the name of the ability that the action needs, if the type lacks it.
    pub(crate) fn lacks(&self, abilities: Abilities) -> Option<&'static str> {
        let (has, name) = match self {
            Self::Edit(..) => return None,
            Self::Undo(_) => (abilities.undoes, "undo"),
            Self::Apply(_) => (abilities.delivery.is_some(), "apply updates"),
            Self::Merge(_) | Self::Send(_) | Self::Receive(_) => (abilities.merges, "merge states"),
            Self::Reload => (abilities.saves, "save and load"),
            Self::Compact => (abilities.compacts, "compact"),
            Self::Crash(_) => (abilities.crashes, "crash"),
            Self::Report | Self::Collect => (abilities.collects, "collect garbage"),
        };
        (!has).then_some(name)
    }
}

/// Returns the number of replicas up to the last that the steps name, and at least the usual one.
pub(crate) fn replicas_of<C>(steps: &[Step<C>]) -> usize {
    let last = |Step(at, action): &Step<C>| if let Action::Merge(from) = action { *at.max(from) } else { *at };
    steps.iter().map(|step| last(step).saturating_add(1)).fold(REPLICAS, usize::max)
}

fn updates<C>(steps: &[Step<C>]) -> Vec<usize> {
    steps
        .iter()
        .filter_map(|step| if let Action::Edit(label, _) | Action::Undo(label) = step.1 { Some(label) } else { None })
        .collect()
}

/// Appends the steps that bring every replica all edits, each in another order. It has those before the index `since`.
pub(crate) fn sync<C>(steps: &mut Vec<Step<C>>, replicas: usize, since: usize, abilities: Abilities, by_states: bool) {
    if abilities.merges && (by_states || abilities.delivery.is_none()) {
        let sent = steps.len();
        steps.extend((0..replicas).map(|at| Step(at, Action::Send(SYNC_LABELS + sent + at))));
        for (at, from) in (0..replicas).flat_map(|at| (1..=replicas).map(move |next| (at, (at + next) % replicas))) {
            steps.push(Step(at, Action::Receive(SYNC_LABELS + sent + from)));
        }
    }
    // An update that came too early for causal delivery gets its turn in the second pass.
    let labels = if abilities.delivery.is_some() { updates(&steps[since..]) } else { Vec::new() };
    for at in 0..replicas {
        let backwards = labels.iter().rev().filter(|_| at % 2 == 1);
        steps.extend(backwards.chain(&labels).map(|label| Step(at, Action::Apply(*label))));
    }
}

/// Returns a schedule that takes each command through every ability of a type, without any concurrency.
pub(crate) fn trial<C: Clone>(commands: &[C], abilities: Abilities, by_states: bool) -> Vec<Step<C>> {
    let mut steps = Vec::new();
    for (label, command) in commands.iter().enumerate() {
        let since = steps.len();
        steps.push(Step(0, Action::Edit(label, command.clone())));
        if abilities.undoes && label + 1 == commands.len() {
            steps.push(Step(0, Action::Undo(label + 1)));
        }
        sync(&mut steps, REPLICAS, since, abilities, by_states);
        steps.extend([Action::Compact, Action::Reload].map(|action| Step(1, action)));
    }
    steps.retain(|step| step.1.lacks(abilities).is_none());
    steps
}

/// A schedule that is being drawn.
pub(crate) struct Drawing<'d, C> {
    steps: Vec<Step<C>>,
    abilities: Abilities,
    generate: &'d mut dyn FnMut(&mut Rng) -> C,
    random: Rng,
    replicas: usize,
    /// The replicas that take the steps of a swarm run.
    active: Vec<usize>,
    /// Some runs use only updates or only states, and each has its own share of edits.
    mix: u8,
    edit_share: u8,
    labels: std::ops::RangeFrom<usize>,
    /// The labels of the states that were set aside.
    sent: Vec<usize>,
    /// The number of steps before the last sync of a long run.
    synced: usize,
}

impl<'d, C: Clone> Drawing<'d, C> {
    pub(crate) fn new(abilities: Abilities, seed: u64, generate: &'d mut dyn FnMut(&mut Rng) -> C) -> Self {
        let mut random = Rng::with_seed(seed);
        let (mix, edit_share) = (random.u8(..3), random.u8(6..14));
        Self {
            steps: Vec::new(),
            abilities,
            generate,
            random,
            replicas: REPLICAS,
            active: (0..REPLICAS).collect(),
            mix,
            edit_share,
            labels: 0..,
            sent: Vec::new(),
            synced: 0,
        }
    }

    /// Returns the number of steps so far.
    pub(crate) fn len(&self) -> usize {
        self.steps.len()
    }

    fn merges(&self) -> bool {
        self.abilities.merges && (self.mix > 0 || self.abilities.delivery.is_none())
    }

    fn applies(&self) -> bool {
        self.abilities.delivery.is_some() && (self.mix < 2 || !self.merges())
    }

    fn sync(&mut self) {
        let by_states = !self.applies();
        sync(&mut self.steps, self.replicas, self.synced, self.abilities, by_states);
    }

    /// Appends about so many steps of all kinds.
    pub(crate) fn mixed(&mut self, length: usize) {
        let (abilities, merges, applies, mut at) = (self.abilities, self.merges(), self.applies(), 0);
        for _ in 0..length {
            let (label, random) = (self.labels.next().unwrap_or_default(), &mut self.random);
            // A replica often takes several steps in a row.
            at = if random.u8(..3) == 0 { at } else { random.usize(..REPLICAS) };
            let action = match random.u8(..24) {
                roll if roll < self.edit_share => match self.steps.last() {
                    // It often repeats a command, as in typing.
                    Some(Step(author, Action::Edit(_, last))) if *author == at && random.bool() => {
                        Action::Edit(label, last.clone())
                    }
                    _ => Action::Edit(label, (self.generate)(random)),
                },
                17 if abilities.collects => {
                    self.reports();
                    Action::Collect
                }
                18 | 19 if abilities.crashes => Action::Crash(random.usize(..3)),
                20 if abilities.saves => Action::Reload,
                21 | 22 if abilities.undoes && self.mix == 1 => Action::Undo(label),
                23 if abilities.compacts => {
                    self.sync();
                    Action::Compact
                }
                _ if applies && (!merges || random.bool()) => {
                    Action::Apply(random.choice(updates(&self.steps[self.synced..])).unwrap_or(0))
                }
                _ => match random.u8(..4) {
                    0 => Action::Send(*self.sent.push_mut(label)),
                    1 if !self.sent.is_empty() => Action::Receive(self.sent[random.usize(..self.sent.len())]),
                    _ => Action::Merge(random.usize(..REPLICAS)),
                },
            };
            self.steps.push(Step(at, action));
        }
    }

    /// Appends bursts of edits, so many in all. Each is followed by mixed steps, and most by a sync. With an `author`, that
    /// replica makes them all, and in half of the runs repeats one command.
    pub(crate) fn bursts(&mut self, mut edits: usize, author: Option<usize>) {
        let repeated = (author.is_some() && self.random.bool()).then(|| (self.generate)(&mut self.random));
        while edits > 0 {
            let at = author.unwrap_or_else(|| self.random.usize(..REPLICAS));
            let length = if author.is_some() { self.random.usize(32..96) } else { self.random.usize(1..24) }.min(edits);
            let repeated =
                repeated.clone().or_else(|| (self.random.u8(..3) == 0).then(|| (self.generate)(&mut self.random)));
            for label in self.labels.by_ref().take(length) {
                let command = repeated.clone().unwrap_or_else(|| (self.generate)(&mut self.random));
                self.steps.push(Step(at, Action::Edit(label, command)));
            }
            edits -= length;
            self.mixed(6);
            if self.random.u8(..4) > 0 {
                self.sync();
                self.synced = self.steps.len();
            }
        }
    }

    /// Ends the schedule with the steps that sync and compact.
    pub(crate) fn finish(mut self) -> Vec<Step<C>> {
        self.sync();
        if self.abilities.collects {
            self.steps.extend((0..self.replicas).map(|at| Step(at, Action::Report)));
            self.steps.extend((0..self.replicas).map(|at| Step(at, Action::Collect)));
        }
        if self.abilities.compacts {
            self.steps.extend((0..self.replicas).map(|at| Step(at, Action::Compact)));
        }
        self.steps
    }
}
