//! The read of a key on a node whose copy lacks writes: a stand-in, or an owner that is far behind.
//!
//! The node sends the digest of its own state of the key to a quorum. They return their states if those
//! differ (`answers.rs`). The answer comes from the merged states of a quorum, which are not stored.

use crdt::rules::number;

use crate::core::Action;
use crate::core::coordinate::read::WriteBack;
use crate::core::coordinate::{Awaited, Coordinator, PendingRequest, Task};
use crate::core::local::durability::WaitFor;
use crate::core::local::turn_state::TurnState;
use crate::error::StoreError;
use crate::id::{NodeId, PartitionId, Ticket};
use crate::message::Message;
use crate::model::place::{CellId, CellKind};
use crate::operation::{Answer, ByteString, Failure, Found, Operation, Read, Request};
use crate::partition::{KeyView, Partition};
use crate::quorum::{AckLevel, Nodes, Part, Receipt};
use crate::store::{MemoryStore, Table, Txn};
use crate::vector_clock::Context;

/// A read that waits for the states of other nodes.
#[derive(Debug)]
pub(in crate::core::coordinate) struct MergedRead {
    pub(super) request: Request,
    /// The local result when the read started, without the values that `merged_state` holds.
    local_result: Found,
    /// The partition's clock at that time.
    pub(super) start_clock: Context,
    /// Whether this owner's copy is not whole, and so is left out.
    omits_own_copy: bool,
    pub(super) own_digest: u64,
    /// Whether another node's state has been merged into `merged_state`.
    pub(super) has_merged: bool,
    /// The local state if the read names specific values or fields; the merged state once a node differs.
    pub(super) merged_state: Option<Box<KeyView>>,
    /// The union of the clocks of the stand-ins whose copies are in the result.
    pub(super) stand_in_clock: Context,
    asked: Vec<NodeId>,
}

/// This node's result of a read, with the state that other nodes' answers are compared to.
pub(super) struct OwnState {
    found: Found,
    /// Zero if the copy has no data for the read.
    digest: u64,
    state: Option<Box<KeyView>>,
    clock: Context,
}

impl MergedRead {
    pub(super) fn read(&self) -> &Read {
        let Operation::Read(read) = &self.request.operation else { unreachable!("only a read is merged") };
        read
    }

    /// Returns the size of the result that is kept while the read waits.
    fn kept_bytes(&self) -> usize {
        let cells = match &self.merged_state {
            Some(view) => &view.state.cells,
            None => &self.local_result.cells,
        };
        let cell_bytes: usize = cells.iter().map(|(id, cell)| id.name.len() + cell.payload_bytes()).sum();
        cell_bytes + self.local_result.said.0.len()
    }

    /// Takes the result from this node's copy alone.
    fn take_local_result(&mut self) -> Found {
        let found = std::mem::take(&mut self.local_result);
        match self.merged_state.take() {
            Some(view) => Found { cells: view.into_cells(), ..found },
            None => found,
        }
    }
}

impl Coordinator<'_> {
    /// Reads this node's state of a key. A job may have `found` the result already.
    pub(super) fn read_own_state(
        &mut self,
        turn: &mut TurnState<'_>,
        request: &Request,
        budget: Option<u64>,
        found: Option<Found>,
    ) -> Result<OwnState, Failure> {
        let Request { partition, key, operation: Operation::Read(read), .. } = request else {
            return Err(Failure::NotUnderstood);
        };
        let stands_in = self.local.role_of(self.local.me.node, *partition) == Part::StandIn;
        if !stands_in && !self.local.can_be_read(*partition) {
            // The copy is left out, so the other nodes' states merge into an empty one.
            let state = Some(Box::new(KeyView::empty(key, read)));
            return Ok(OwnState { found: Found::default(), digest: 0, state, clock: Context::new() });
        }
        let procedure = self.prepare_procedure(turn, read);
        let now_ms = turn.now.wall_ms;
        self.local.transact_within(turn, *partition, budget, |copy, txn| {
            let clock = copy.clock().clone();
            if let Some(found) = found {
                return Ok(OwnState { found, digest: copy.read_digest(txn, key, read)?, state: None, clock });
            }
            // For a whole key, a later merge uses the state at that time.
            let (mut found, digest, state) = copy.read_for_quorum(txn, key, read, now_ms)?;
            // The cell shows whether a stand-in holds the whole string.
            let is_summary = matches!(read, Read::Summary | Read::Call(_));
            if stands_in && is_summary && found.kind == Some(CellKind::Value) {
                found.cells = copy.read(txn, key, &Read::Cells(vec![CellId::value()]), now_ms)?.cells;
            }
            Ok(OwnState { found: procedure.run(copy, txn, found)?, digest, state, clock })
        })
    }

    /// Makes a read pending, asks the other nodes, and counts this node's own result.
    pub(super) fn start_merged_read(&mut self, turn: &mut TurnState<'_>, task: Task, request: Request, own: OwnState) {
        let partition = task.partition;
        let stands_in = self.local.role_of(self.local.me.node, partition) == Part::StandIn;
        let is_readable = self.local.is_readable_owner(partition);
        let omits_own_copy = !stands_in && !is_readable;
        // A stand-in counts only if it has data and no owner is reachable.
        let stands_in_with_data = stands_in && own.digest != 0;
        let counts = is_readable || (stands_in_with_data && !self.local.sees_owner(partition));
        let reading = MergedRead {
            request,
            local_result: Found { seen: self.session_clock(partition, task.has_session), ..own.found },
            // A copy without data can still hold removals.
            stand_in_clock: if stands_in { own.clock.clone() } else { Context::new() },
            start_clock: own.clock,
            omits_own_copy,
            own_digest: own.digest,
            has_merged: omits_own_copy,
            merged_state: own.state,
            asked: Vec::new(),
        };
        let ticket = self.local.new_ticket();
        let reservation = Some(self.local.read_budget.reserve(reading.kept_bytes()));
        let awaited = Awaited::Read(Box::new(reading));
        self.state.pending_requests.insert(ticket, PendingRequest { reservation, ..task.into_pending(turn, awaited) });

        // Asking all at once would let the quickest decide, and reads would show a value and miss it in turn.
        let mut candidates = self.candidates(task.route());
        candidates.retain(|node| *node != self.local.me.node);
        let owners_needed = usize::from(task.required_quorum.max_count()) - usize::from(is_readable);
        let is_settled =
            self.local.view.as_ref().is_some_and(|view| view.replicas_on(task.route()).is_healthy(&view.alive));
        if is_settled && candidates.len() > owners_needed {
            candidates.sort_by_key(|node| self.state.hedges.is_slow(*node));
            candidates.truncate(owners_needed);
            self.state.hedges.start(partition, ticket, turn.now.mono_ms);
        }
        self.ask_for_states(turn, ticket, &candidates);
        // Last, because this node's own response may already end the pending request.
        if counts {
            self.count_response(turn, self.local.me.node, ticket, AckLevel::Memory);
        } else if let Some(pending) = self.state.pending_requests.get_mut(&ticket) {
            pending.declined_by.push(self.local.me.node);
            self.try_finish(turn, ticket);
        }
    }

    /// Asks every candidate of a merged read that has not been asked, including new ones.
    pub(in crate::core::coordinate) fn query_remaining(&mut self, turn: &mut TurnState<'_>, ticket: Ticket) {
        if let Some(pending @ PendingRequest { awaited: Awaited::Read(_), .. }) =
            self.state.pending_requests.get(&ticket)
        {
            let candidates = self.candidates(pending.route());
            self.ask_for_states(turn, ticket, &candidates);
        }
    }

    fn ask_for_states(&mut self, turn: &mut TurnState<'_>, ticket: Ticket, nodes: &[NodeId]) {
        let Some(pending) = self.state.pending_requests.get_mut(&ticket) else { return };
        let Awaited::Read(reading) = &mut pending.awaited else { return };
        self.replication.bundles.send_before(pending.partition, turn.out);
        for &node in nodes {
            if node != self.local.me.node && !reading.asked.contains(&node) {
                reading.asked.push(node);
                let key = ByteString(reading.request.key.clone());
                let fetch =
                    Message::Fetch(ticket, pending.partition, key, reading.read().for_peers(), reading.own_digest);
                turn.out.push(Action::Send(node, fetch));
            }
        }
    }

    /// Answers a merged read that has its quorum.
    pub(in crate::core::coordinate) fn finish_merged_read(
        &mut self,
        turn: &mut TurnState<'_>,
        pending: PendingRequest,
    ) {
        let PendingRequest { origin, deadline_ms, partition, required_quorum, receipt, declined_by, awaited, .. } =
            pending;
        let Awaited::Read(mut reading) = awaited else { return };
        let mut shown_clock = reading.start_clock.clone();
        let has_merged = reading.has_merged;
        let found = if let Some(view) = reading.merged_state.take_if(|_| has_merged) {
            shown_clock.union(&view.clock);
            for node in receipt.all() {
                if node != self.local.me.node {
                    self.start_read_repair(turn, partition, node);
                }
            }
            self.found_in_merged(turn, partition, &mut reading, *view)
        } else {
            Ok(reading.take_local_result())
        };
        let mut result = match found {
            Ok(found) if may_be_partial(reading.read(), &found, &receipt) => {
                return turn.out.push(origin.fail(self.no_quorum(partition, required_quorum, Vec::new(), false)));
            }
            Ok(found) if has_merged => reading.read().select_from(found),
            Ok(found) => found,
            Err(failure) => return turn.out.push(origin.fail(failure)),
        };
        if reading.request.session.is_some() {
            result.seen = Some(Box::new(shown_clock.clone()));
        }
        if required_quorum.write_back && has_merged {
            let write_back = WriteBack {
                origin,
                ticket: Ticket::NOBODY,
                began_ms: turn.now.mono_ms,
                deadline_ms,
                required_quorum,
                result,
                shown_clock,
                holders: Nodes::new(),
                declined_by,
            };
            return self.start_write_back(turn, partition, write_back);
        }
        let answer = origin.answer(Answer::Found(Found { receipt, ..result }));
        self.local.emit_after(turn, WaitFor::Promised(self.local.last_batch_of(partition)), answer);
    }

    /// Returns all cells of the merged state, with the reply of the read's procedure.
    fn found_in_merged(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        reading: &mut MergedRead,
        view: KeyView,
    ) -> Result<Found, Failure> {
        let is_own_state = !reading.omits_own_copy && view.digest() == reading.own_digest;
        let own = std::mem::take(&mut reading.local_result);
        let said = match reading.read() {
            Read::Call(_) if !is_own_state => self.reply_from_merged(turn, partition, reading, &view)?,
            _ => own.said.clone(),
        };
        let merged = view.found(turn.now.wall_ms);
        // A few cells do not determine the key's type. If the merge did not change them, the local record does.
        let keeps_summary = is_own_state && matches!(reading.read(), Read::Cells(_));
        Ok(if keeps_summary { Found { cells: merged.cells, ..own } } else { Found { said, ..merged } })
    }

    /// Runs the read's procedure on the merged state, which is applied to this copy or an empty one, and rolled back.
    fn reply_from_merged(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        reading: &MergedRead,
        view: &KeyView,
    ) -> Result<ByteString, Failure> {
        let procedure = self.prepare_procedure(turn, reading.read());
        let run = |copy: &mut Partition, txn: &mut Txn<'_>| -> Result<(), RolledBack> {
            copy.repair(txn, &view.state, &view.clock)?;
            Err(RolledBack(procedure.run(copy, txn, Found::default()).map(|found| found.said)))
        };
        let outcome = if reading.omits_own_copy
            || self.local.is_applying_atomically(partition)
            || self.local.jobs.is_busy(partition)
        {
            let store = MemoryStore::new();
            let mut empty = Partition::load(partition, self.local.me, self.local.settings.limits(), &store)?;
            empty.key_guard = self.local.key_guard;
            run(&mut empty, &mut Txn::new(&store, &std::cell::RefCell::new(Table::new([partition]))))
        } else {
            self.local.transact(turn, partition, run)
        };
        outcome.err().map_or(Err(Failure::NotUnderstood), |RolledBack(reply)| reply)
    }
}

/// A procedure's outcome, passed as an error so that the temporary merge is rolled back.
struct RolledBack(Result<ByteString, Failure>);

impl From<StoreError> for RolledBack {
    fn from(error: StoreError) -> Self {
        Self(Err(error.into()))
    }
}

/// Returns whether only stand-ins answered, with a possibly partial value. They hold the whole of an overwritten cell,
/// but only those additions to a collection or counter that were made during the netsplit.
fn may_be_partial(read: &Read, found: &Found, receipt: &Receipt) -> bool {
    if receipt.nodes(Part::Owner).next().is_some() {
        return false;
    }
    let cells = found.by_id();
    let is_whole = |id: &CellId| {
        let Some(cell) = cells.get(id) else { return false };
        crdt::reading::is_present(&cell.live) && !cell.live.iter().any(|(dot, entry)| number::is_increment(dot, entry))
    };
    match read {
        Read::Cells(ids) if ids.iter().any(|id| found.kind == Some(id.kind)) => {
            !ids.iter().filter(|id| found.kind == Some(id.kind)).all(is_whole)
        }
        _ => !is_whole(&CellId::value()),
    }
}
