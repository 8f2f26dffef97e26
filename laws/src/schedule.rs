//! Schedules: the steps of one run, and how they are drawn.
//!
//! A step names an earlier one by its label, so any step can be left out. One that does not apply is skipped.

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::spec::Spec;
use crate::subject::Abilities;

pub(crate) const REPLICAS: usize = 3;
/// The labels from here on are those of the states that a sync sends.
const SYNC_LABELS: usize = 1_000;

/// An action, and the index of the replica that takes it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Step<C>(pub(crate) usize, pub(crate) Action<C>);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Action<C> {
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
    Reload,
    Compact,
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
        };
        (!has).then_some(name)
    }
}

fn updates<C>(steps: &[Step<C>]) -> Vec<usize> {
    steps
        .iter()
        .filter_map(|step| if let Action::Edit(label, _) | Action::Undo(label) = step.1 { Some(label) } else { None })
        .collect()
}

/// Appends the steps that bring every replica all edits, each in another order.
pub(crate) fn sync<C>(steps: &mut Vec<Step<C>>, abilities: Abilities, by_states: bool) {
    if abilities.merges && (by_states || abilities.delivery.is_none()) {
        let sent = steps.len();
        steps.extend((0..REPLICAS).map(|at| Step(at, Action::Send(SYNC_LABELS + sent + at))));
        for (at, from) in (0..REPLICAS).flat_map(|at| (1..=REPLICAS).map(move |next| (at, (at + next) % REPLICAS))) {
            steps.push(Step(at, Action::Receive(SYNC_LABELS + sent + from)));
        }
    }
    // An update that came too early for causal delivery gets its turn in the second pass.
    let labels = if abilities.delivery.is_some() { updates(steps) } else { Vec::new() };
    for at in 0..REPLICAS {
        let backwards = labels.iter().rev().filter(|_| at % 2 == 1);
        steps.extend(backwards.chain(&labels).map(|label| Step(at, Action::Apply(*label))));
    }
}

/// Draws a schedule with about so many steps, and then those that sync.
pub(crate) fn draw<S: Spec>(spec: &S, abilities: Abilities, length: usize, random: &mut Rng) -> Vec<Step<S::Command>> {
    let (mut steps, mut sent, mut at) = (Vec::new(), Vec::new(), 0);
    // Some runs use only updates or only states, and each has its own share of edits.
    let (mix, edits) = (random.u8(..3), random.u8(6..14));
    let merges = abilities.merges && (mix > 0 || abilities.delivery.is_none());
    let applies = abilities.delivery.is_some() && (mix < 2 || !merges);
    for label in 0..length {
        // A replica often takes several steps in a row.
        at = if random.u8(..3) == 0 { at } else { random.usize(..REPLICAS) };
        let action = match random.u8(..24) {
            roll if roll < edits => Action::Edit(
                label,
                match steps.last() {
                    // It often repeats a command, as in typing.
                    Some(Step(author, Action::Edit(_, command))) if *author == at && random.bool() => {
                        S::Command::clone(command)
                    }
                    _ => spec.generate(random),
                },
            ),
            20 if abilities.saves => Action::Reload,
            21 | 22 if abilities.undoes && mix == 1 => Action::Undo(label),
            23 if abilities.compacts => {
                sync(&mut steps, abilities, !applies);
                Action::Compact
            }
            _ if applies && (!merges || random.bool()) => Action::Apply(random.choice(updates(&steps)).unwrap_or(0)),
            _ => match random.u8(..4) {
                0 => Action::Send(*sent.push_mut(label)),
                1 if !sent.is_empty() => Action::Receive(sent[random.usize(..sent.len())]),
                _ => Action::Merge(random.usize(..REPLICAS)),
            },
        };
        steps.push(Step(at, action));
    }
    sync(&mut steps, abilities, !applies);
    if abilities.compacts {
        steps.extend((0..REPLICAS).map(|at| Step(at, Action::Compact)));
    }
    steps
}
