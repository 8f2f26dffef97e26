//! The interface through which the harness drives a type, in this process or in another.

use serde::Deserialize;

use crate::spec::Spec;

/// The guarantees that a type needs from the network for its updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Delivery {
    /// Each update arrives once, after all that its author had seen. Most operation-based types need this.
    Causal,
    /// Each update arrives once, in any order.
    ExactlyOnce,
    /// Updates arrive in any order and any number of times, as deltas may.
    AnyOrder,
}

/// The steps that a type supports, besides edits.
#[derive(Clone, Copy, Debug, Default)]
#[expect(missing_docs, reason = "each field is named after its step")]
pub struct Abilities {
    pub delivery: Option<Delivery>,
    pub merges: bool,
    pub saves: bool,
    pub compacts: bool,
    pub undoes: bool,
    pub measures: bool,
    pub crashes: bool,
    pub collects: bool,
}

impl Abilities {
    /// Returns whether an update may overtake one that its author had seen.
    pub(crate) fn may_have_gaps(self) -> bool {
        matches!(self.delivery, Some(Delivery::ExactlyOnce | Delivery::AnyOrder))
    }
}

/// The reason that a run has ended.
#[derive(Clone, Debug)]
pub enum Fault {
    /// The type has broken a law, panicked or reported an error.
    Violation(String),
    /// Its program has ended, or has not kept to the protocol.
    Broken(String),
    /// Its program does not answer.
    Hung(String),
}

impl Fault {
    /// Returns the description.
    #[must_use]
    pub fn message(&self) -> &str {
        let (Self::Violation(message) | Self::Broken(message) | Self::Hung(message)) = self;
        message
    }
}

/// The replicas of a type, by their indexes. Only the methods that its abilities name are called.
pub(crate) trait Subject<S: Spec> {
    type Update;
    type State;
    type Backup;

    fn abilities(&self) -> Abilities;

    fn has_clock(&self) -> bool;

    fn joins(&self) -> bool;

    /// Joins two updates that are on their way to a replica.
    fn join(&mut self, at: usize, first: &Self::Update, second: &Self::Update) -> Result<Self::Update, Fault>;

    /// Sets a replica's wall clock, in milliseconds since 1970.
    fn set_clock(&mut self, at: usize, time: u64) -> Result<(), Fault>;

    /// Starts a run with new replicas.
    fn reset(&mut self, replicas: usize) -> Result<(), Fault>;

    /// Returns `None` if the replica rejects the command.
    fn edit(&mut self, at: usize, command: &S::Command) -> Result<Option<Self::Update>, Fault>;

    fn read(&mut self, at: usize) -> Result<S::Value, Fault>;

    fn apply(&mut self, at: usize, update: &Self::Update) -> Result<(), Fault>;

    fn state(&mut self, at: usize) -> Result<Self::State, Fault>;

    fn merge(&mut self, at: usize, state: &Self::State) -> Result<(), Fault>;

    /// Saves a replica, and replaces it with what it loads from that.
    fn reload(&mut self, at: usize) -> Result<(), Fault>;

    fn compact(&mut self, at: usize) -> Result<(), Fault>;

    /// Notes what a replica tells the others for their garbage collection.
    fn report(&mut self, at: usize) -> Result<(), Fault>;

    /// Collects garbage, with the last report of each replica.
    fn collect(&mut self, at: usize) -> Result<(), Fault>;

    fn back_up(&mut self, at: usize) -> Result<Self::Backup, Fault>;

    /// Replaces a replica with a backup of it. `incarnation` counts its restores.
    fn restore(&mut self, at: usize, incarnation: u8, backup: &Self::Backup) -> Result<(), Fault>;

    /// Checks the type's own invariants, if it has any.
    fn check_invariants(&mut self, at: usize) -> Result<(), Fault> {
        let _ = at;
        Ok(())
    }

    /// Returns bytes that are equal for all replicas with the same edits, if the type has such.
    fn canonical_state(&mut self, at: usize) -> Result<Option<Vec<u8>>, Fault> {
        let _ = at;
        Ok(None)
    }

    /// Returns `None` if there is nothing to undo.
    fn undo(&mut self, at: usize) -> Result<Option<Self::Update>, Fault>;

    fn size(&mut self, at: usize) -> Result<u64, Fault>;

    /// Returns the end of what the type has logged during this run.
    fn log(&mut self) -> String {
        String::new()
    }
}
