//! The state of the node's background tasks, for `DOT.STATUS`.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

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
#[derive(Debug, Default)]
pub(crate) struct Tasks(Mutex<BTreeMap<&'static str, TaskState>>);

impl Tasks {
    /// Changes the state of a task, which is listed from then on.
    pub(crate) fn update(&self, name: &'static str, change: impl FnOnce(&mut TaskState)) {
        change(self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(name).or_default());
    }

    pub(crate) fn all(&self) -> BTreeMap<&'static str, TaskState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
