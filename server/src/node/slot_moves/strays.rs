//! Notices *strays*: writes that reach a partition after their key has left it, from a node that had earlier rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use replica::wal::Changes;
use replica::{NodeId, PartitionId};
use tokio::sync::Notify;

use crate::keyspace::slots::Known;
use crate::node::Node;
use crate::node::slot_moves::HIDDEN_KEY;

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
        self.late_nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn retracting(&self) -> MutexGuard<'_, BTreeSet<PartitionId>> {
        self.retracting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn note_retracting(&self, partitions: impl Iterator<Item = PartitionId>) {
        for partition in partitions {
            self.retracting().insert(partition);
            self.has_retracting.notify_one();
        }
    }

    pub(crate) fn suspects(&self) -> MutexGuard<'_, BTreeMap<PartitionId, bool>> {
        self.suspects.lock().unwrap_or_else(PoisonError::into_inner)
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
}

impl Node {
    /// Looks for strays and deliveries in a worker's latest changes.
    pub(crate) fn note_strays(&self, changes: Changes<'_>) {
        let Some(known) = self.slots.if_ruled() else { return };
        let strays = &self.slot_moves.strays;
        for (_, partition) in changes.feeds().filter(|(name, _)| *name == HIDDEN_KEY) {
            self.memory.note_transit(changes.size_bytes() as u64);
            strays.suspect(partition, false);
        }
        if self.is_standalone() {
            return;
        }
        for (partition, name) in changes.stored_keys() {
            if strays.is_stray(name, partition, &known) {
                strays.suspect(partition, true);
            }
        }
    }
}
