//! The one queue in which requests wait before they are executed or forwarded.
//!
//! A *pipeline* has the requests of one connection, or of one forwarding node, on one route. They start in their order. If the
//! first has to wait, for a read quorum, a term, an atomic apply or an old route, the others wait behind it. A pipeline exists only
//! while a request waits in it, or a read or a decision of it is in flight.
//!
//! A forwarded read can be sent again if its node fails, but only if no later write has been sent. So a write waits for the reads
//! in flight. It then leaves with everything behind it, which keeps the number of round trips independent of the pipeline's
//! length. (Model: `tests/tests/models/read_order.rs`.)

mod start;
mod timeouts;

use std::collections::VecDeque;

use crate::core::Reservation;
use crate::core::coordinate::read::Barrier;
use crate::core::coordinate::{Caller, Coordinator, CoordinatorState, Origin};
use crate::core::local::turn_state::TurnState;
use crate::digest::hash_of;
use crate::id::{Dot, NodeId, PARTITIONS, PartitionId, Ticket};
use crate::operation::{Operation, Request, Write};
use crate::partition::calls::procedure::Procedures;
use crate::quorum::Locality;

/// After reads with results of this size, an event ends, so that the shell can deliver or drop them.
const RESULT_BYTES_PER_EVENT: usize = 8 * 1024 * 1024;
/// The number of empty queues that are kept for their allocations, and the capacity of each.
const SPARE_QUEUES: usize = 1_024;
const SPARE_CAPACITY: usize = 4;

/// The sender of a pipeline's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Connection(u64),
    Node(NodeId),
    /// Scans and counts with a quorum. They may wait long, and have no order with requests on keys.
    Listings,
    /// The other requests about a whole partition. They wait for no other node.
    Reports,
}

/// A request that has not been executed or forwarded yet.
#[derive(Debug)]
pub(super) struct Unstarted {
    pub(super) caller: Caller,
    pub(super) request: Box<Request>,
    pub(super) arrived_ms: u64,
    pub(super) deadline_ms: u64,
    pub(super) barrier: Barrier,
    /// The ticket of its first attempt.
    pub(super) retry_of: Option<Ticket>,
    /// The [round](Pipelines::round) in which it last asked other nodes for a term or for its session's events.
    asked_in_round: Option<u64>,
    /// The memory that its result is expected to take.
    reservation: Option<Reservation>,
}

impl Unstarted {
    /// Returns whether it may ask other nodes, which it does once in each round.
    fn take_turn_to_ask(&mut self, round: u64) -> bool {
        self.asked_in_round.replace(round) != Some(round)
    }
}

/// A write that was forwarded behind a read in flight.
#[derive(Debug)]
pub(super) struct LaterWrite {
    pub(super) ticket: Ticket,
    /// The first event that it can be.
    pub(super) first_event: Option<Dot>,
    /// `None` if it may change any key.
    key_hash: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Pipeline {
    pub(super) source: Source,
    locality: Locality,
    pub(super) unstarted: VecDeque<Unstarted>,
    /// The reads that were forwarded or are being merged, from the oldest that has not ended.
    pub(super) reads_in_flight: VecDeque<Ticket>,
    later_writes: Vec<LaterWrite>,
    /// The decisions and named writes that have started, from the oldest that has not ended, each with the node that has it.
    proposed_in_flight: VecDeque<(Ticket, NodeId)>,
    /// The node that has those reads, or whose clock a read of this node's copy awaits.
    pub(super) destination: Option<NodeId>,
    /// The ticket of the last request that was forwarded.
    last_forwarded: Ticket,
    /// The number of requests at the front that need not wait for the reads in flight.
    released: usize,
}

impl Pipeline {
    fn is_idle(&self) -> bool {
        self.unstarted.is_empty() && self.reads_in_flight.is_empty() && self.proposed_in_flight.is_empty()
    }

    /// Returns whether a write was forwarded behind a read in flight.
    pub(super) fn has_later_writes(&self) -> bool {
        !self.later_writes.is_empty()
    }

    /// Iterates over the writes that were sent after a read, and may change its key.
    pub(super) fn writes_after(&self, read: Ticket, key: &[u8]) -> impl Iterator<Item = &LaterWrite> {
        let may_change_key = |write: &LaterWrite| key.is_empty() || write.key_hash.is_none_or(|it| it == hash_of(key));
        self.later_writes.iter().filter(move |write| write.ticket > read && may_change_key(write))
    }
}

/// Returns the hash of a write's key, unless it may change others too.
#[inline]
pub(super) fn only_key_of(request: &Request, procedures: &dyn Procedures) -> Option<u64> {
    let Operation::Write(write) = &request.operation else { return None };
    let has_one_key = match write {
        Write::Call(call) => procedures.has_one_key(&call.0),
        _ => !write.clears(),
    };
    if has_one_key { Some(hash_of(&request.key)) } else { None }
}

#[derive(Debug, Default)]
struct PartitionPipelines {
    /// The oldest is first.
    all: Vec<Pipeline>,
    is_woken: bool,
}

/// The pipelines of a core.
#[derive(Debug)]
pub(super) struct Pipelines {
    by_partition: Vec<PartitionPipelines>,
    count: usize,
    /// The partitions in which a request may be able to start.
    woken: VecDeque<PartitionId>,
    /// Counts the ticks and views. A request that waits asks other nodes again once in each round.
    round: u64,
    /// See [`Core::set_connection_mask`](crate::Core::set_connection_mask).
    connection_mask: u64,
    /// The size of the results that reads have had since the pipelines last advanced.
    pub(super) result_bytes: usize,
    spare_queues: Vec<VecDeque<Unstarted>>,
}

impl Default for Pipelines {
    fn default() -> Self {
        Self {
            by_partition: (0..PARTITIONS).map(|_| PartitionPipelines::default()).collect(),
            count: 0,
            woken: VecDeque::new(),
            round: 0,
            connection_mask: 0,
            result_bytes: 0,
            spare_queues: Vec::new(),
        }
    }
}

impl Pipelines {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    #[inline]
    pub(super) fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    #[inline]
    pub(super) fn of(&self, partition: PartitionId) -> &[Pipeline] {
        &self.by_partition[usize::from(partition.number())].all
    }

    #[inline]
    fn of_mut(&mut self, partition: PartitionId) -> &mut Vec<Pipeline> {
        &mut self.by_partition[usize::from(partition.number())].all
    }

    /// Returns the source of a sender's reads and writes.
    #[inline]
    pub(super) fn source_of(&self, origin: Origin) -> Source {
        match origin {
            Origin::Client(id) => Source::Connection(id.0 & self.connection_mask),
            Origin::Node(node, ..) => Source::Node(node),
        }
    }

    /// Returns whether a new request of this sender would have to queue behind an earlier one.
    #[inline]
    pub(super) fn has_earlier(&self, origin: Origin, partition: PartitionId) -> bool {
        let source = self.source_of(origin);
        !self.is_empty() && self.of(partition).iter().any(|pipeline| pipeline.source == source)
    }

    /// Returns the pipeline that has a read in flight.
    pub(super) fn with_read(&self, partition: PartitionId, read: Ticket) -> Option<&Pipeline> {
        self.of(partition).iter().find(|pipeline| pipeline.reads_in_flight.binary_search(&read).is_ok())
    }

    /// Returns the barrier that has asked for clocks under this ticket.
    #[inline]
    pub(super) fn barrier_mut(&mut self, partition: PartitionId, ticket: Ticket) -> Option<&mut Barrier> {
        for pipeline in self.of_mut(partition) {
            // Retries stand in front with newer tickets. The others are in the order of their tickets.
            let queue = &mut pipeline.unstarted;
            let retries = queue.partition_point(|it| it.retry_of.is_some());
            let index = match queue.range(..retries).position(|it| it.barrier.ticket == ticket) {
                Some(index) => index,
                None => queue.partition_point(|it| it.retry_of.is_some() || it.barrier.ticket < ticket),
            };
            if let Some(found) = queue.get_mut(index)
                && found.barrier.ticket == ticket
            {
                return Some(&mut found.barrier);
            }
        }
        None
    }

    /// Has the partition's first requests tried again at the end of the event.
    #[inline]
    pub(super) fn wake(&mut self, partition: PartitionId) {
        if !self.is_empty() && !self.of(partition).is_empty() {
            self.wake_later(partition);
        }
    }

    /// As [`Pipelines::wake`], also while one of the partition's requests is being started.
    #[inline]
    pub(super) fn wake_later(&mut self, partition: PartitionId) {
        let pipelines = &mut self.by_partition[usize::from(partition.number())];
        if !pipelines.is_woken {
            pipelines.is_woken = true;
            self.woken.push_back(partition);
        }
    }

    /// Returns the index of a request's pipeline among those of its partition. Creates it if there is none.
    #[inline]
    fn open(&mut self, origin: Origin, request: &Request) -> usize {
        let source = match request.operation {
            Operation::Read(_) | Operation::Write(_) => self.source_of(origin),
            _ if request.is_listing() => Source::Listings,
            _ => Source::Reports,
        };
        let locality = request.quorum.locality;
        let all = self.of(request.partition);
        if let Some(index) = all.iter().rposition(|it| it.source == source && it.locality == locality) {
            return index;
        }
        let index = all.len();
        let unstarted = self.spare_queues.pop().unwrap_or_default();
        self.count += 1;
        self.of_mut(request.partition).push(Pipeline {
            source,
            locality,
            unstarted,
            reads_in_flight: VecDeque::new(),
            later_writes: Vec::new(),
            proposed_in_flight: VecDeque::new(),
            destination: None,
            last_forwarded: Ticket::NOBODY,
            released: 0,
        });
        index
    }

    /// Takes a partition's pipelines out, so that the core can be borrowed beside them.
    #[inline]
    fn take(&mut self, partition: PartitionId) -> Vec<Pipeline> {
        std::mem::take(self.of_mut(partition))
    }

    /// Puts them back, except those that are idle.
    #[inline]
    fn put_back(&mut self, partition: PartitionId, mut all: Vec<Pipeline>) {
        assert!(self.of(partition).is_empty(), "starting a request queues no other");
        for idle in all.extract_if(.., |pipeline| pipeline.is_idle()) {
            self.count -= 1;
            if self.spare_queues.len() < SPARE_QUEUES && idle.unstarted.capacity() <= SPARE_CAPACITY {
                self.spare_queues.push(idle.unstarted);
            }
        }
        *self.of_mut(partition) = all;
    }
}

impl CoordinatorState {
    /// See [`Core::set_connection_mask`](crate::Core::set_connection_mask).
    pub(in crate::core) fn set_connection_mask(&mut self, mask: u64) {
        self.pipelines.connection_mask = mask;
    }
}

impl Coordinator<'_> {
    #[inline]
    pub(super) fn unstarted(&mut self, turn: &TurnState<'_>, caller: Caller, request: Box<Request>) -> Unstarted {
        let arrived_ms = turn.now.mono_ms;
        let deadline_ms = arrived_ms.saturating_add(self.timeout_ms(&request));
        let barrier = Barrier::new(self.local.new_ticket());
        Unstarted {
            caller,
            request,
            arrived_ms,
            deadline_ms,
            barrier,
            retry_of: None,
            asked_in_round: None,
            reservation: None,
        }
    }

    /// Adds a new request to its pipeline, and starts it unless it has to wait.
    #[inline]
    pub(super) fn enqueue(&mut self, turn: &mut TurnState<'_>, new: Unstarted) {
        let partition = new.request.partition;
        let ticket = new.barrier.ticket;
        let index = self.state.pipelines.open(new.caller.origin(), &new.request);
        let mut all = self.state.pipelines.take(partition);
        let pipeline = &mut all[index];
        pipeline.unstarted.push_back(new);
        // A request that waits for its session's events holds up no other, and neither does a report.
        let may_start = pipeline.unstarted.len() == 1
            || pipeline.unstarted[0].request.session.is_some()
            || pipeline.source == Source::Reports;
        if may_start {
            self.state.pipelines.result_bytes = 0;
            self.advance(turn, pipeline);
        }
        if let Some(last) = pipeline.unstarted.back_mut()
            && last.barrier.ticket == ticket
        {
            last.reservation = self.reserve_for_result(turn, &last.request);
            if pipeline.unstarted.len() > 1 {
                self.prepare_read(turn, pipeline, pipeline.unstarted.len() - 1);
            }
        }
        self.state.pipelines.put_back(partition, all);
    }

    /// Returns a request to its pipeline, ahead of all that came after its first attempt, which had this ticket.
    pub(super) fn requeue(&mut self, mut again: Unstarted, ticket: Ticket) {
        let partition = again.request.partition;
        let index = self.state.pipelines.open(again.caller.origin(), &again.request);
        let pipeline = &mut self.state.pipelines.of_mut(partition)[index];
        let place = pipeline.unstarted.partition_point(|it| it.retry_of.is_some_and(|earlier| earlier < ticket));
        again.retry_of = Some(ticket);
        pipeline.unstarted.insert(place, again);
        pipeline.released = 0;
        self.state.pipelines.wake(partition);
    }

    /// Has the waiting reads of a sender ask for clocks again. Those that they have asked for may be older than its last write.
    pub(super) fn restart_barriers(&mut self, origin: Origin, partition: PartitionId) {
        let source = self.state.pipelines.source_of(origin);
        for pipeline in self.state.pipelines.of_mut(partition).iter_mut().filter(|it| it.source == source) {
            if pipeline.unstarted.iter().all(|waiting| waiting.barrier.asked_count() == 0) {
                continue;
            }
            // Late answers name the old tickets. Every request gets a new one, so that they stay in order.
            for waiting in &mut pipeline.unstarted {
                waiting.barrier = Barrier::new(self.local.new_ticket());
            }
        }
        self.state.pipelines.wake(partition);
    }

    /// Starts the requests that the current event has let through.
    pub(super) fn advance_woken(&mut self, turn: &mut TurnState<'_>) {
        self.state.pipelines.result_bytes = 0;
        while let Some(partition) = self.state.pipelines.woken.pop_front() {
            self.state.pipelines.by_partition[usize::from(partition.number())].is_woken = false;
            let mut all = self.state.pipelines.take(partition);
            for pipeline in &mut all {
                self.advance(turn, pipeline);
            }
            self.state.pipelines.put_back(partition, all);
            if self.state.pipelines.result_bytes > RESULT_BYTES_PER_EVENT {
                return self.state.pipelines.wake(partition);
            }
        }
    }
}
