//! Notices *strays*: writes that reach a partition after their key has left it, from a node that had earlier rules.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard};
use replica::wal::Changes;
use replica::{NodeId, PartitionId};
use tokio::sync::Notify;

use crate::cluster::slots::Known;
use crate::cluster::slots::transit::HIDDEN_KEY;
use crate::pipeline::Host;

#[derive(Debug, Default)]
pub(crate) struct Strays {
    /// The partitions whose receipts must be inspected, and whether their keys must be too.
    suspects: Mutex<BTreeMap<PartitionId, bool>>,
    pub(crate) has_suspects: Notify,
    /// The partitions that may have retractions.
    retracting: Mutex<BTreeSet<PartitionId>>,
    pub(crate) has_retracting: Notify,
    /// See [`replica::Core::set_late_nodes`].
    late_nodes: Mutex<BTreeSet<NodeId>>,
    /// Whether the node has an application, whose procedures can store any key in any partition.
    pub(crate) has_application: bool,
}

impl Strays {
    pub(crate) fn late_nodes(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.late_nodes.lock()
    }

    pub(crate) fn retracting(&self) -> MutexGuard<'_, BTreeSet<PartitionId>> {
        self.retracting.lock()
    }

    pub(crate) fn note_retracting(&self, partitions: impl Iterator<Item = PartitionId>) {
        for partition in partitions {
            self.retracting().insert(partition);
            self.has_retracting.notify_one();
        }
    }

    pub(crate) fn suspects(&self) -> MutexGuard<'_, BTreeMap<PartitionId, bool>> {
        self.suspects.lock()
    }

    pub(crate) fn suspect(&self, partition: PartitionId, may_have_strays: bool) {
        *self.suspects().entry(partition).or_default() |= may_have_strays;
        self.has_suspects.notify_one();
    }

    pub(crate) fn suspect_all(&self) {
        PartitionId::all().for_each(|partition| self.suspect(partition, true));
    }

    /// Returns whether a key that is found in a partition must be brought home.
    pub(crate) fn is_stray(&self, name: &[u8], partition: PartitionId, known: &Known) -> bool {
        known.rules().partition(name) != partition && (!self.has_application || known.was_home(name, partition))
    }

    /// Looks for strays and deliveries in a worker's latest changes.
    pub(crate) fn note(&self, changes: Changes<'_>, known: &Known, node: &Host) {
        for (_, partition) in changes.feeds().filter(|(name, _)| *name == HIDDEN_KEY) {
            node.memory.note_transit(changes.size_bytes() as u64);
            self.suspect(partition, false);
        }
        if node.is_standalone() {
            return;
        }
        for (partition, name) in changes.stored_keys() {
            if self.is_stray(name, partition, known) {
                self.suspect(partition, true);
            }
        }
    }
}
