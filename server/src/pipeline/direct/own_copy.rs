//! The direct route in a cluster: a connection's reads share one [confirmation](replica::Core::confirm), and then run on this
//! node's copy, as they do on a single node.
//!
//! A confirmation covers the commands that had arrived when it was asked for. A request may show its connection more than this
//! copy has. So a read behind one on the same partition is direct only at the coordinator, once that has executed the request.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use replica::{Confirmation, Core, Declined, Event, Exposure, Namespace, Now, PARTITIONS, PartitionId, Quorum};
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::cluster::mailbox::{ToWorker, worker_of};
use crate::pipeline::direct::{Direct, Reach, Work};
use crate::pipeline::worker::shards::{Shard, ShardGuard};

const WORDS: usize = PARTITIONS as usize / 64;
/// The longest wait for another worker's lock.
const LOCK_TIME: Duration = Duration::from_millis(2);

/// The confirmations that a connection waits for, each with the worker whose core gives it.
pub(crate) type Awaited = SmallVec<[(usize, oneshot::Receiver<Confirmation>); 1]>;

/// A connection's state of reading this node's copy.
#[derive(Default)]
pub(crate) struct OwnCopy {
    /// Whether the current command may do so.
    pub(crate) is_allowed: Cell<bool>,
    /// Whether the commands that have arrived have had their chance of a confirmation.
    has_asked: Cell<bool>,
    /// Each with the worker whose core has given it.
    confirmations: RefCell<SmallVec<[(usize, Confirmation); 1]>>,
    /// The time that they took, which counts towards the latency of each read.
    pub(crate) waited: Cell<Duration>,
    /// One bit for each partition with a request that was in flight when they were asked for, or is newer.
    requested: RefCell<[u64; WORDS]>,
    has_requests: Cell<bool>,
    has_newer_requests: Cell<bool>,
}

impl OwnCopy {
    /// Drops the confirmations, because more commands have arrived.
    #[inline]
    pub(crate) fn note_input(&self) {
        self.has_asked.set(false);
        self.confirmations.borrow_mut().clear();
    }

    #[inline]
    pub(crate) fn note_request(&self, partition: PartitionId) {
        let number = usize::from(partition.number());
        self.requested.borrow_mut()[number / 64] |= 1 << (number % 64);
        self.has_requests.set(true);
        self.has_newer_requests.set(true);
    }

    /// Notes a command that may wait for long, or send requests on any partition.
    pub(crate) fn note_any_requests(&self) {
        self.confirmations.borrow_mut().clear();
        self.requested.replace([u64::MAX; WORDS]);
        self.has_requests.set(true);
        self.has_newer_requests.set(true);
    }

    /// Returns whether the next read should ask for a confirmation. `is_idle` says that no command is in flight.
    #[inline]
    pub(crate) fn should_ask(&self, is_idle: bool) -> bool {
        !self.has_asked.get() || (is_idle && self.has_newer_requests.get())
    }

    /// Begins to ask. Requests that have ended come before the new confirmations, and no longer matter.
    pub(crate) fn begin(&self, is_idle: bool) {
        self.has_asked.set(true);
        self.has_newer_requests.set(false);
        self.confirmations.borrow_mut().clear();
        if is_idle && self.has_requests.take() {
            self.requested.take();
        }
    }

    pub(crate) fn add(&self, worker: usize, confirmation: Confirmation) {
        self.confirmations.borrow_mut().push((worker, confirmation));
    }

    #[inline]
    pub(crate) fn has_confirmation(&self) -> bool {
        !self.confirmations.borrow().is_empty()
    }

    #[inline]
    pub(crate) fn has_requests(&self) -> bool {
        self.has_requests.get()
    }

    #[inline]
    fn has_requested(&self, partition: PartitionId) -> bool {
        let number = usize::from(partition.number());
        self.has_requests.get() && self.requested.borrow()[number / 64] & 1 << (number % 64) != 0
    }
}

impl Direct {
    /// Asks for the confirmation of one partition, or of all. Nothing is awaited of a core that cannot give one.
    pub(crate) fn confirm(&self, only_partition: Option<PartitionId>, quorum: Quorum, at: Instant) -> Awaited {
        let worker = &*self.worker;
        let node = &worker.node;
        let mut owners = 0..node.workers();
        if let Some(partition) = only_partition {
            owners.start = worker_of(partition, node.workers());
            owners.end = owners.start + 1;
        }

        let rules_version = node.slots.version();
        let mut awaited = Awaited::new();
        for owner in owners {
            let Some(mut shard) = self.lock_for_read(owner) else { continue };
            if only_partition.is_some_and(|partition| !self.follows_requests(owner, &shard.core, partition)) {
                continue;
            }
            let now = Now { mono_ms: shard.mono_ms(at), ..worker.clock.now_at(at) };
            shard.core.set_rules_version(rules_version);
            // New rules end the earlier rounds.
            shard.deliver_confirmations();
            let Some(round) = shard.core.confirm(now, only_partition, quorum) else { continue };
            let (sender, receiver) = oneshot::channel();
            shard.confirmation_waiters.push((round, sender));
            awaited.push((owner, receiver));
            drop(shard);
            // The end of that worker's turn sends the queries.
            if owner != worker.index {
                node.send_to_worker(owner, ToWorker::Event(Event::Due));
            }
        }
        awaited
    }

    /// Returns whether the commands that have arrived have a confirmation of this partition.
    pub(crate) fn is_confirmed(&self, partition: PartitionId) -> bool {
        let owner = worker_of(partition, self.worker.node.workers());
        let confirmations = self.own_copy.confirmations.borrow();
        let Some((_, confirmation)) = confirmations.iter().find(|(of, _)| *of == owner) else { return false };
        let now = self.worker.clock.now_at(Instant::now());
        self.lock_for_read(owner).is_some_and(|shard| shard.core.is_confirmed(confirmation, partition, now))
    }

    /// Locks a worker's shard, unless it has stopped or is busy. This worker has its own partitions to serve, so it waits only
    /// briefly, and only once for each long command.
    #[inline]
    fn lock_for_read(&self, owner: usize) -> Option<ShardGuard<'_>> {
        let is_busy = &self.worker.is_busy[owner];
        let shard = self.worker.shards.lock_within(owner, if is_busy.get() { Duration::ZERO } else { LOCK_TIME });
        is_busy.set(shard.is_none());
        let shard = shard?;
        if shard.is_stopped { None } else { Some(shard) }
    }

    /// Returns whether a read of a partition would see all that this connection's requests have written or shown there.
    #[inline]
    fn follows_requests(&self, owner: usize, core: &Core, partition: PartitionId) -> bool {
        if !self.own_copy.has_requested(partition) {
            return true;
        }
        // A request for another worker may still be on its way there.
        owner == self.worker.index && core.has_executed_all(self.connection, partition)
    }

    /// Executes a read on the confirmed copies.
    #[inline(never)]
    pub(crate) fn read_own_copy(&self, reach: Reach<'_>, now: Now, work: &mut Work<'_>) -> Result<(), Declined> {
        let outcome = match reach {
            Reach::Partition(partition, exposure) => self.read_in(partition, exposure, now, work),
            Reach::Across(database, keys) => self.read_across(database, keys, now, work),
        };
        // The requests that follow must not be passed by another part of the same command.
        if outcome.is_err() {
            self.own_copy.is_allowed.set(false);
        }
        outcome
    }

    #[inline]
    fn read_in(
        &self,
        partition: PartitionId,
        exposure: Exposure,
        now: Now,
        work: &mut Work<'_>,
    ) -> Result<(), Declined> {
        let owner = worker_of(partition, self.worker.node.workers());
        let confirmations = self.own_copy.confirmations.borrow();
        let (_, confirmation) = confirmations.iter().find(|(of, _)| *of == owner).ok_or(Declined::NeedsRequest)?;
        let mut shard = self.lock_for_read(owner).ok_or(Declined::NeedsRequest)?;
        let Shard { core, disk, .. } = &mut *shard;
        if !self.follows_requests(owner, core, partition) {
            return Err(Declined::NeedsRequest);
        }
        let outcome = core.turn(now, &disk.store, &mut Vec::new()).read(confirmation, partition, exposure, work);
        if !matches!(outcome, Err(Declined::NeedsRequest)) {
            self.await_batch(owner, core.awaited_flush(Some(partition)));
        }
        outcome
    }

    /// Reads these keys, or without any all keys, under the locks of their workers.
    fn read_across(&self, database: Namespace, keys: &[&[u8]], now: Now, work: &mut Work<'_>) -> Result<(), Declined> {
        let worker = &*self.worker;
        let node = &worker.node;
        let partition_of = |key| node.slots.partition_in(database, key);
        let mut owners = SmallVec::<[usize; 16]>::new();
        if keys.is_empty() || node.workers() == 1 {
            owners.extend(0..node.workers());
        } else {
            owners.extend(keys.iter().map(|key| worker_of(partition_of(key), node.workers())));
            // Locks are taken in ascending order, so that two calls cannot deadlock.
            owners.sort_unstable();
            owners.dedup();
        }

        let all = self.own_copy.confirmations.borrow();
        let mut confirmations = SmallVec::<[&Confirmation; 2]>::new();
        let mut locked = SmallVec::<[ShardGuard<'_>; 2]>::new();
        for owner in &owners {
            let (_, confirmation) = all.iter().find(|(of, _)| of == owner).ok_or(Declined::NeedsRequest)?;
            confirmations.push(confirmation);
            locked.push(self.lock_for_read(*owner).ok_or(Declined::NeedsRequest)?);
        }
        if self.own_copy.has_requests() {
            if keys.is_empty() {
                return Err(Declined::NeedsRequest);
            }
            for key in keys {
                let partition = partition_of(key);
                let owner = worker_of(partition, node.workers());
                let index = owners.binary_search(&owner).expect("the workers of all keys are locked");
                if !self.follows_requests(owner, &locked[index].core, partition) {
                    return Err(Declined::NeedsRequest);
                }
            }
        }

        let home = partition_of(keys.first().copied().unwrap_or_default());
        let (first, others) = locked.split_first_mut().expect("a node has a worker");
        let Shard { core, disk, .. } = &mut **first;
        let mut cores = SmallVec::<[&mut Core; 2]>::from_iter([core]);
        cores.extend(others.iter_mut().map(|shard| &mut shard.core));
        let outcome = Core::read_across(&mut cores, &confirmations, now, (home, &*worker.locate), &disk.store, work);
        if !matches!(outcome, Err(Declined::NeedsRequest)) {
            for (owner, core) in owners.iter().zip(&cores) {
                self.await_batch(*owner, core.awaited_flush(None));
            }
        }
        outcome
    }
}
