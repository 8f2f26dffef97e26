//! Local storage: this node's copies of a core's partitions, and the one way to change them.
//!
//! A change runs in a [`transaction`], and joins the batch of its turn. The batch reaches the store as [`checkpoint`] describes, and
//! [`durability`] holds back what must not be seen before that. Long work runs as one of the [`jobs`].
//!
//! Every other part borrows this one, so it also has what they all read: the settings and the view.

pub(super) mod checkpoint;
mod clock;
mod copies;
pub(super) mod durability;
mod expiry_queue;
pub(super) mod intake;
pub(super) mod jobs;
pub(super) mod large_writes;
pub(super) mod read_budget;
mod reports;
pub(super) mod totals;
mod transaction;
pub(super) mod turn_state;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use causal::HybridClock;

use crate::core::local::checkpoint::Output;
use crate::core::local::clock::{ClockLeads, MAX_DRIFT_MS};
use crate::core::local::durability::Deferred;
use crate::core::local::expiry_queue::ExpiryQueue;
use crate::core::local::jobs::Jobs;
use crate::core::local::totals::Totals;
use crate::core::{Intake, ReadBudget, Settings, Usage};
use crate::error::StoreError;
use crate::id::{Actor, PartitionId, Ticket};
use crate::key_hash::KeyGuard;
use crate::layout::View;
use crate::partition::calls::procedure::{NoProcedures, Procedures};
use crate::partition::{IndexBudget, Partition, Partitions};
use crate::store::{BatchSeq, Store, Table};
use crate::vector_clock::Context;

#[derive(Debug)]
pub(super) struct Local {
    pub(super) me: Actor,
    pub(super) settings: Settings,
    /// The members, partition owners and live nodes. `None` until the first [`Event::View`](crate::Event::View).
    pub(super) view: Option<Arc<View>>,
    /// Whether the view has this node as the only member, and as the owner of every partition.
    pub(super) is_only_node: bool,
    /// Whether creating another dot is unsafe, so that writes are refused until the node has a new incarnation.
    pub(super) needs_incarnation: bool,
    pub(super) tick_count: u64,
    pub(super) partitions: Partitions,
    /// Partitions that this node is listed as serving again, but must first copy anew because it missed writes.
    pub(super) partitions_to_bootstrap: BTreeSet<PartitionId>,
    /// The records of the partitions that are in memory.
    pub(super) table: RefCell<Table>,
    /// Work on large keys that runs on other threads.
    pub(super) jobs: Jobs,
    pub(super) expiry_queue: ExpiryQueue,
    /// The application's server-side code, which requests can invoke.
    pub(super) procedures: Arc<dyn Procedures>,
    pub(super) key_guard: KeyGuard,
    /// Counts the memory held by answers that wait for other nodes or for a flush.
    pub(super) read_budget: ReadBudget,
    pub(super) large_writes: large_writes::LargeWrites,

    /// Counts the views that have changed more than conditions.
    view_count: u64,
    /// The last correlation id of a request to another node.
    last_ticket: u64,
    first_ticket: Ticket,
    /// The way in which changes reach the store.
    output: Output,
    /// The sequence number of the last storage batch that this core has emitted.
    last_batch: BatchSeq,
    flushed_batch: BatchSeq,
    /// Actions and acknowledgements that wait until their batch is on disk.
    awaiting_flush: BTreeMap<BatchSeq, Vec<Deferred>>,
    /// Set while the last batch has only committed proposals: that batch, and the last one with anything else.
    delayable: Option<(BatchSeq, BatchSeq)>,
    /// The number of ticks for which something has waited without any flush.
    ticks_without_flush: u64,
    /// Whether a transfer has begun to wait for a flush since the shell last asked.
    wants_flush: bool,
    intake: Intake,
    hlc: HybridClock,
    /// Time of the last warning that another node's clock is too far ahead.
    skew_warned_at_ms: Option<u64>,
    clock_leads: ClockLeads,
    /// The bytes and records stored, summed over the partitions. Each tick recomputes it.
    storage_usage: Usage,
    totals: Totals,
}

impl Local {
    pub(super) fn load(
        me: Actor,
        settings: Settings,
        share: impl Iterator<Item = PartitionId>,
        store: &dyn Store,
    ) -> Result<Self, StoreError> {
        let rank_budget = IndexBudget::default();
        let mut partitions = Vec::new();
        for id in share {
            let mut partition = Partition::load(id, me, settings.limits(), store)?;
            partition.set_index_budget(rank_budget.clone());
            partitions.push(Box::new(partition));
        }
        // No answer to an earlier incarnation, and no run of replies for another core, may match this core's tickets.
        let core_tag = partitions.iter().map(|partition| u64::from(partition.id.number())).min().unwrap_or(0);
        let last_ticket = core_tag << 54 | u64::from(me.incarnation.0 % (1 << 21)) << 32;
        let mut table = Table::new(partitions.iter().map(|partition| partition.id));
        table.set_block_bytes(settings.block_bytes);
        Ok(Self {
            me,
            settings,
            view: None,
            is_only_node: false,
            needs_incarnation: false,
            tick_count: 0,
            table: RefCell::new(table),
            partitions: Partitions::new(partitions),
            partitions_to_bootstrap: BTreeSet::new(),
            jobs: Jobs::default(),
            expiry_queue: ExpiryQueue::default(),
            procedures: Arc::new(NoProcedures),
            key_guard: KeyGuard::default(),
            read_budget: ReadBudget::default(),
            large_writes: large_writes::LargeWrites::default(),
            view_count: 0,
            last_ticket,
            first_ticket: Ticket(last_ticket),
            output: Output::default(),
            last_batch: BatchSeq::default(),
            flushed_batch: BatchSeq::default(),
            awaiting_flush: BTreeMap::new(),
            delayable: None,
            ticks_without_flush: 0,
            wants_flush: false,
            intake: Intake::All,
            hlc: HybridClock::new(MAX_DRIFT_MS),
            skew_warned_at_ms: None,
            clock_leads: ClockLeads::default(),
            storage_usage: Usage::default(),
            totals: Totals::default(),
        })
    }

    /// See [`Core::clock`](crate::Core::clock).
    #[inline]
    pub(super) fn clock(&self, partition: PartitionId) -> Option<&Context> {
        self.partitions.get(partition).map(|partition| partition.clock())
    }

    /// See [`Core::share`](crate::Core::share).
    #[inline]
    pub(super) fn share(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.partitions.iter().map(|partition| partition.id)
    }

    #[inline]
    pub(super) fn new_ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        Ticket(self.last_ticket)
    }

    /// Returns a ticket that differs for each core and each start of this node.
    pub(super) fn first_ticket(&self) -> Ticket {
        self.first_ticket
    }

    /// Returns the ticket that was given out last.
    #[inline]
    pub(super) fn last_ticket(&self) -> Ticket {
        Ticket(self.last_ticket)
    }

    #[inline]
    pub(super) fn has_partition(&self, partition: PartitionId) -> bool {
        self.partitions.get(partition).is_some()
    }
}
