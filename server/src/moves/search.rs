//! Searches partitions for the keys that belong elsewhere, and brings them home.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use replica::{ByteString, PartitionId};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::cluster::slots::rules::ONLY_SLOT;
use crate::moves;
use crate::moves::ledger::Scope;
use crate::moves::transfer::{Failed, Mover};
use crate::pipeline::Host;

/// The number of partitions that are searched at once, and of transfers. Those of a gather all go to one worker, which also serves clients.
const SEARCHES_AT_ONCE: usize = 8;
const TRANSFERS_AT_ONCE: usize = 8;
/// The search of a partition with few events costs only round trips, so many run at once.
const SMALL_SEARCHES_AT_ONCE: usize = 256;
const SMALL_SEARCH_EVENTS: u64 = 32;
/// The most keys of a transfer, and the number of small transfers that a full one counts as.
const TRANSFER_KEYS: usize = 128;
const FULL_WEIGHT: usize = 2;
/// After this many keys, batches go one or two at a time, with pauses. A client's own fetch takes six requests, and each could wait for a batch.
const UNPACED_KEYS: usize = 5_000;
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// The size of the names that are collected before they are moved, so that each of a thousand targets gets a batch.
const LISTED_BYTES: usize = 4 << 20;
const NAME_BYTES: usize = 32;

/// The pace of a spread among nodes that share two slow cores and a disk. An estimate should rather be too long than too short.
const KEYS_PER_S: u64 = 3_500;
const BYTES_PER_S: u64 = 4 << 20;

/// Estimates the time that a move of these keys takes.
pub(crate) fn estimated_seconds(keys: u64, bytes: u64) -> u64 {
    keys.div_ceil(KEYS_PER_S).max(bytes.div_ceil(BYTES_PER_S))
}

pub(crate) async fn for_each<I, F: Future<Output = Result<(), Failed>>>(
    all: impl IntoIterator<Item = I>,
    work: impl FnMut(I) -> F,
) -> Result<(), Failed> {
    stream::iter(all).map(Ok).try_for_each_concurrent(SEARCHES_AT_ONCE, work).await
}

pub(crate) struct Searcher<'n> {
    mover: Mover<'n, &'n Host>,
    large_searches: Semaphore,
    transfers: Semaphore,
    /// The number of keys whose transfer has begun.
    keys: AtomicUsize,
}

impl<'n> Searcher<'n> {
    pub(crate) fn new(node: &'n Host) -> Self {
        Self {
            mover: Mover::new(node, node),
            large_searches: Semaphore::new(SEARCHES_AT_ONCE),
            transfers: Semaphore::new(TRANSFERS_AT_ONCE),
            keys: AtomicUsize::new(0),
        }
    }

    /// Brings home all keys that former rules have put elsewhere.
    pub(crate) async fn search_all(&self) -> Result<(), Failed> {
        let Mover { node, period, .. } = self.mover;
        let sources = node.slots.known().sources();
        // A transfer under former rules must be finished or void before its keys take another way.
        let former = node.slots.known().state.history.former.clone();
        let mut earlier_targets: BTreeSet<_> = former.iter().flat_map(|rules| rules.common_partitions()).collect();
        earlier_targets.extend(former.windows(2).flat_map(|rules| rules[1].partitions_unlike(&rules[0])));
        for_each(&earlier_targets & &sources, |partition| self.mover.settle(partition, Scope::ALL)).await?;

        node.transit.progress(period.rules, |progress| progress.partitions = 0);
        let search = async |partition| {
            self.search(partition).await?;
            node.transit.progress(period.rules, |progress| progress.partitions += 1);
            Ok::<(), Failed>(())
        };
        stream::iter(sources).map(Ok).try_for_each_concurrent(SMALL_SEARCHES_AT_ONCE, &search).await?;

        // A listing with a quorum of one reads any copy, and the copies of a node that has missed the move lack them.
        if node.slots.known().has_returning_node() {
            let catch_up = async |partition| {
                let events = self.mover.events(partition).await?;
                self.mover.list(partition, None, &events).await.map(drop)
            };
            let targets: BTreeSet<_> =
                former.iter().flat_map(|rules| node.slots.known().rules().partitions_unlike(rules)).collect();
            for_each(targets, &catch_up).await?;
        }
        Ok(())
    }

    /// Brings home the strays that any reachable replica of a partition has.
    pub(crate) async fn search(&self, source: PartitionId) -> Result<(), Failed> {
        let events = self.mover.events(source).await?;
        let _permit = if events.len() > SMALL_SEARCH_EVENTS { Some(self.large_searches.acquire().await) } else { None };
        let mut by_target = BTreeMap::<PartitionId, Vec<ByteString>>::new();
        let mut bytes = 0;
        let mut after = None;
        // With all keys at home there, a listing would read the whole store and find nothing.
        let mut has_more = !events.is_empty() && !self.mover.node.slots.is_default_home(source);
        while has_more {
            let names;
            (names, after) = self.mover.list(source, after, &events).await?;
            has_more = after.is_some();
            for name in names {
                bytes += NAME_BYTES + name.0.len();
                by_target.entry(self.mover.node.slots.partition_of_stored(&name.0)).or_default().push(name);
            }
            if bytes >= LISTED_BYTES || !has_more {
                // The rules may have changed since the listing.
                by_target.remove(&source);
                for_each(std::mem::take(&mut by_target), |(target, names)| self.transfer(source, target, names))
                    .await?;
                bytes = 0;
            }
        }
        if events.is_empty() { Ok(()) } else { self.mover.forward_retractions(source).await }
    }

    async fn transfer(&self, source: PartitionId, target: PartitionId, names: Vec<ByteString>) -> Result<(), Failed> {
        for names in names.chunks(TRANSFER_KEYS) {
            let is_paced = self.keys.fetch_add(names.len(), Ordering::Relaxed) >= UNPACED_KEYS;
            let weight = if !is_paced {
                (FULL_WEIGHT * names.len()).div_ceil(TRANSFER_KEYS)
            } else if target == PartitionId::of_slot(ONLY_SLOT) {
                TRANSFERS_AT_ONCE
            } else {
                // A batch mostly waits for disks. The targets of a spread differ, so two overlap well.
                TRANSFERS_AT_ONCE / 2
            };
            let _permit = self.transfers.acquire_many(weight as u32).await;
            let began = Instant::now();
            self.mover.transfer(source, target, names).await?;
            if is_paced {
                sleep((began.elapsed() / 2).min(MAX_PAUSE)).await;
            }
        }
        Ok(())
    }

    /// Forwards the retractions of a partition's strays. With `ends_others` it [ends](Mover::end_retractions) the rest.
    pub(crate) async fn settle_retractions(&self, partition: PartitionId, ends_others: bool) -> Result<(), Failed> {
        let node = self.mover.node;
        if node.slots.version() > 0 {
            self.mover.forward_retractions(partition).await?;
        }
        if !ends_others {
            return Ok(());
        }
        let is_home = |name: &[u8]| !moves::state(node).strays.is_stray(name, partition, &node.slots.known());
        self.mover.end_retractions(partition, is_home, |name| node.slots.known().has_moved(name)).await
    }

    /// See [`Mover::repair`].
    pub(crate) async fn repair(&self, partition: PartitionId) -> Result<(), Failed> {
        self.mover.repair(partition, |name| self.mover.node.slots.partition_of_stored(name) == partition).await
    }
}
