//! The state of the node's background tasks, for `DOT.STATUS`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

/// The state of one task, and the result of its last round.
#[derive(Clone, Debug, Default)]
pub(crate) struct TaskState {
    pub(crate) is_running: bool,
    /// The number of finished rounds.
    pub(crate) rounds: u64,
    pub(crate) finished_at: Option<Instant>,
    /// Why the last round failed, if it did.
    pub(crate) error: Option<String>,
}

/// The states of all tasks, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tasks(Arc<Mutex<BTreeMap<&'static str, TaskState>>>);

impl Tasks {
    /// Changes the state of a task, which is listed from then on.
    pub(crate) fn update(&self, name: &'static str, change: impl FnOnce(&mut TaskState)) {
        change(self.0.lock().entry(name).or_default());
    }

    pub(crate) fn all(&self) -> BTreeMap<&'static str, TaskState> {
        self.0.lock().clone()
    }
}

pub(crate) fn every(period: Duration) -> Interval {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Work that a node repeats for as long as it runs.
pub(crate) struct Task {
    /// Its name in `DOT.STATUS`.
    name: &'static str,
    states: Tasks,
}

impl Task {
    /// Creates a task and lists it in `DOT.STATUS`.
    pub(crate) fn new(name: &'static str, states: &Tasks) -> Self {
        states.update(name, |_| {});
        Self { name, states: states.clone() }
    }

    pub(crate) fn start_round(&self) {
        self.states.update(self.name, |state| state.is_running = true);
    }

    /// Ends a round. Its error is shown in `DOT.STATUS` until the next one ends; logging it is up to the task.
    pub(crate) fn finish_round(&self, error: Option<String>) {
        self.states.update(self.name, |state| {
            assert!(state.is_running, "a round starts before it finishes");
            state.is_running = false;
            state.rounds += 1;
            state.finished_at = Some(Instant::now());
            state.error = error;
        });
    }
}
