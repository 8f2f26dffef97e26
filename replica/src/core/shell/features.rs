//! Turns on the optional mechanisms of a core. The server and every test driver call the same two functions, so the tests run
//! what users run.

use std::sync::Arc;

use crate::core::{Action, Core, Event, Now, Settings};
use crate::error::StoreError;
use crate::history::{HiddenValues, HistoryRules};
use crate::id::{NodeId, PartitionId};
use crate::key_hash::KeyGuard;
use crate::model::feed;
use crate::partition::{Findings, Watcher};
use crate::store::Store;

impl Core {
    /// Turns on the mechanisms that the server runs and the simulator tests.
    ///
    /// - *Handovers*: a coordinator that stops, or is silent, hands its partitions to the next owners, and requests are retried there.
    /// - *Read barriers*: any owner answers a read from its own copy, once its clock covers the coordinator's.
    ///
    /// The driver gives all events to [`Core::handle`], and calls [`Cluster::ping`](crate::Cluster::ping).
    #[must_use]
    pub fn with_handovers(mut self) -> Self {
        self.set_handovers(true);
        self.sends_own_bundles = true;
        self
    }

    /// Refuses every use of a key outside its partition, which `partition_of` tells, such as [`PartitionId::of_key`]. Without that,
    /// such a write is stored and acknowledged, and no read of the key finds it.
    ///
    /// The request fails with a [`Failure::Application`](crate::Failure::Application) that names the key, and changes nothing. So
    /// does a call, whatever its procedure returns. Give every node the same function.
    #[must_use]
    pub fn refusing_foreign_keys(mut self, partition_of: fn(&[u8]) -> PartitionId) -> Self {
        self.local.key_guard = KeyGuard(Some(partition_of));
        for copy in self.local.partitions.iter_mut() {
            copy.key_guard = self.local.key_guard;
        }
        self
    }

    /// Handles an event for a driver that knows nothing of bundles.
    pub(in crate::core) fn handle_with_bundles(
        &mut self,
        now: Now,
        event: Event,
        store: &dyn Store,
        out: &mut Vec<Action>,
    ) {
        let members = match &event {
            Event::View(view) => Some(view.members.current().map(|(node, _)| *node).collect()),
            _ => None,
        };
        let mut turn = self.turn(now, store, out);
        turn.handle(event);
        if let Some(members) = members {
            turn.use_bundles(&members);
        }
        drop(turn);
        self.send_bundles(out);
    }

    /// Makes the core keep a [log](Core::use_wal) with [splices](Core::log_splices), and use the [server's protocol](Core::use_server_protocol).
    ///
    /// # Errors
    /// As [`Core::use_wal`].
    #[doc(hidden)]
    pub fn use_server_features(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        self.local.use_wal(store)?;
        self.local.log_splices();
        self.use_server_protocol();
        Ok(())
    }

    /// Turns on handovers, confirmed reads and moves of keys. The shell must deliver and remove each [`Retraction`](crate::Retraction).
    #[doc(hidden)]
    pub fn use_server_protocol(&mut self) {
        self.set_handovers(true);
        self.coordinator.confirm_reads();
        self.upkeep().set_moves_keys(true);
    }

    /// Without handovers an owner executes a write without asking the others first, so a test can choose the author.
    #[doc(hidden)]
    pub fn set_handovers(&mut self, is_enabled: bool) {
        self.coordinator.set_handovers(is_enabled);
    }

    /// Tells the core that the application keeps all keys in this partition, or with `None` that it does not.
    pub fn set_only_partition(&mut self, partition: Option<PartitionId>) {
        self.ownership.set_only_partition(partition);
    }

    /// Names the nodes that may have TTLs in other partitions than their keys. Expired keys wait for them as for a silent owner.
    #[doc(hidden)]
    pub fn set_late_nodes(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.upkeep.set_late_nodes(nodes);
    }

    /// Names the partitions that keys are leaving. They sweep no expired key, because its copy in another partition would expire too.
    #[doc(hidden)]
    pub fn set_exporting_partitions(&mut self, partitions: std::collections::BTreeSet<crate::PartitionId>) {
        self.upkeep.set_exporting_partitions(partitions);
    }

    /// Sets the bits of a [`RequestId`](crate::RequestId) that name its connection.
    ///
    /// A connection's reads and writes on a partition execute in the order of their submission, so a write waits for the quorum of
    /// an earlier read. Requests of different connections do not wait for each other. By default all count as one connection's.
    pub fn set_connection_mask(&mut self, mask: u64) {
        self.coordinator.set_connection_mask(mask);
    }

    /// Replaces the settings, from the next event on.
    pub fn set(&mut self, settings: Settings) {
        if settings.limits() != self.local.settings.limits() {
            self.local.partitions.iter_mut().for_each(|partition| partition.limits = settings.limits());
        }
        if settings.stand_in_bytes > self.local.settings.stand_in_bytes {
            self.ownership.note_more_hint_room();
        }
        self.local.set_settings(settings);
    }

    /// Sets the prefixes of the keys that have a change feed, which [`Keys::read_feed`](crate::Keys::read_feed) reads.
    ///
    /// A write to such a key has one more event for each of its feeds. A feed is complete once every node has it, and the
    /// keys that were written before have been [added](crate::Keys::add_to_feeds).
    pub fn set_feeds(&mut self, prefixes: &[Vec<u8>]) {
        let hidden_keys = prefixes.iter().map(|prefix| feed::key_of(prefix)).collect();
        self.local.partitions.iter_mut().for_each(|partition| partition.set_feeds(&hidden_keys));
    }

    /// Makes writes keep what they displace in the history of their partition, which [`Keys::history`](crate::Keys::history) reads.
    #[doc(hidden)]
    pub fn set_history(&mut self, rules: &Arc<HistoryRules>, hidden: HiddenValues) {
        self.local.partitions.iter_mut().for_each(|partition| partition.set_history(rules, hidden));
    }

    /// Iterates over the partitions that may have history, each with the bytes by which that has grown since the start.
    #[doc(hidden)]
    pub fn history_growth(&self) -> impl Iterator<Item = (PartitionId, i64)> {
        self.local.partitions.iter().filter_map(|copy| Some((copy.id, copy.history_growth()?)))
    }

    /// Takes what the merges since the last call have found.
    #[doc(hidden)]
    pub fn take_findings(&mut self) -> Vec<Findings> {
        let partitions = &mut self.local.partitions;
        let found: Vec<PartitionId> =
            partitions.iter().filter(|copy| copy.has_findings()).map(|copy| copy.id).collect();
        found
            .into_iter()
            .filter_map(|id| partitions.get_mut_unwatched(id)?.take_findings())
            .map(|findings| *findings)
            .collect()
    }

    /// Forwards all further reads and writes to the next owner. A node that is about to stop calls this before it tells the others,
    /// so that it executes nothing beside its successor.
    pub fn stop_coordinating(&mut self) {
        self.coordinator.stop_coordinating();
    }

    /// Returns the partitions that have loaded or stored retractions since the last call.
    #[doc(hidden)]
    pub fn take_retracting(&mut self) -> impl Iterator<Item = PartitionId> {
        self.local.partitions.take_changed(Watcher::Retractions).filter(|partition| {
            let copy = self.local.partitions.get_mut_unwatched(*partition);
            copy.is_some_and(|copy| std::mem::take(&mut copy.has_new_retractions))
        })
    }
}
