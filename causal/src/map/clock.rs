//! [`Clock`], the dots of a map in the form in which they are sent.
//!
//! Each start is a writer, so the dots themselves would grow with the age of an app. Every peer has those of a device's old starts,
//! and they no longer change. So they are sent as a *fold*: a hash, which the peer compares with that of its own dots.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::map::writer::{self, Writer};
use crate::{ActorId, CausalContext, Dot};

/// Tells a peer which changes a device has. Its size depends on the number of devices, and on the starts that a peer has missed.
///
/// The default is the clock of a new device. The changes for it have all rows, and any device can receive them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clock {
    folds: Vec<Fold>,
    /// The dots outside the folds.
    recent: CausalContext<Writer>,
}

impl Default for Clock {
    fn default() -> Self {
        Self::fold(&CausalContext::new(), &Boundaries::new()).marked(0)
    }
}

/// The dots of one device's starts before a number. One before 0 has no dots, and is the mark of [`Clock::marked`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Fold {
    device: ActorId,
    before: u64,
    hash: u64,
}

/// For some devices, the first start that is not folded.
pub(super) type Boundaries = BTreeMap<ActorId, u64>;

/// A clock, as far as it can be read with a device's own dots.
pub(super) struct Unfolded {
    /// The clock's owner has at least these.
    pub(super) dots: CausalContext<Writer>,
    /// The folds that matched.
    pub(super) boundaries: Boundaries,
    /// Whether all did.
    pub(super) is_exact: bool,
}

/// Returns the boundaries that leave only each device's latest start unfolded.
pub(super) fn latest_starts(dots: &CausalContext<Writer>) -> Boundaries {
    dots.iter().map(|(writer, _)| (writer.device, writer.start)).collect()
}

/// Returns the dots before the boundaries.
fn before(boundaries: &Boundaries, dots: &CausalContext<Writer>) -> CausalContext<Writer> {
    let mut old = CausalContext::new();
    for (writer, run) in dots.runs() {
        if boundaries.get(&writer.device).is_some_and(|boundary| writer.start < *boundary) {
            old.insert_run(*writer, run);
        }
    }
    old
}

/// Returns the hash of each device's dots. A writer's dots have no gap, so the last stands for all.
fn hashes(dots: &CausalContext<Writer>) -> BTreeMap<ActorId, u64> {
    let mut hashes = BTreeMap::new();
    for (writer, counters) in dots.iter() {
        *hashes.entry(writer.device).or_default() ^= writer::hash(&Dot::new(*writer, counters.max()));
    }
    hashes
}

impl Clock {
    pub(super) fn fold(dots: &CausalContext<Writer>, boundaries: &Boundaries) -> Self {
        let old = before(boundaries, dots);
        let mut folds = Vec::new();
        for (device, hash) in hashes(&old) {
            folds.push(Fold { device, before: boundaries[&device], hash });
        }
        Self { folds, recent: dots.minus(&old) }
    }

    /// Marks the clock of a device that takes values as they were written, which 0.6.0 does not. That release ignores the mark.
    ///
    /// `values_hash` is that of the device's values without their keys, or 0 if it does not know that.
    pub(super) fn marked(mut self, values_hash: u64) -> Self {
        self.folds.insert(0, Fold { device: ActorId(0), before: 0, hash: values_hash });
        self
    }

    /// Returns the hash of a marked clock.
    pub(super) fn mark(&self) -> Option<u64> {
        self.folds.first().filter(|fold| fold.before == 0).map(|fold| fold.hash)
    }

    /// Iterates over the devices that have a fold.
    pub(super) fn folded_devices(&self) -> impl Iterator<Item = ActorId> {
        self.folds.iter().map(|fold| fold.device)
    }

    pub(super) fn unfold(&self, own: &CausalContext<Writer>) -> Unfolded {
        let folds = &self.folds[usize::from(self.mark().is_some())..];
        let mut boundaries: Boundaries = folds.iter().map(|fold| (fold.device, fold.before)).collect();
        let own_hashes = hashes(&before(&boundaries, own));
        let mut is_exact = true;
        for fold in folds {
            // One side is new or restored, or has writes of a copy that the other lacks.
            if own_hashes.get(&fold.device) != Some(&fold.hash) {
                boundaries.remove(&fold.device);
                is_exact = false;
            }
        }
        let mut dots = before(&boundaries, own);
        dots.union(&self.recent);
        Unfolded { dots, boundaries, is_exact }
    }
}
