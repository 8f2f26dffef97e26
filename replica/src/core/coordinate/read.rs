//! Read coordination: asks a quorum, and merges the answers.
//!
//! 1. [`Core::coordinate_read`] reads this node's copy. It answers at once if this node is a quorum, alone or with a
//!    forwarding owner that has read the same.
//! 2. Otherwise [`Core::query_quorum`] sends other nodes a digest of this node's state. They answer in full only if
//!    theirs differs. For a part of a large key they send their clocks instead.
//! 3. [`Core::on_fetched`] merges each answer and counts it.
//! 4. [`Core::finish_read`] answers at the quorum. `lagging.rs` takes over a read that has found a difference.

mod alone;
mod answers;

use std::sync::Arc;

use crdt::rules::number;

use crate::context::Context;
use crate::core::coordinate::{Awaited, ForwarderRole, PendingRequest, Task};
use crate::core::durability::WaitFor;
use crate::core::{Core, TurnState};
use crate::id::NodeId;
use crate::model::place::{CellId, CellKind};
use crate::operation::{Answer, ByteString, Failure, Found, Read};
use crate::pack::bundle::NO_DIGEST;
use crate::partition::procedure::Procedures;
use crate::partition::{KeyView, Partition, WriteEnv};
use crate::quorum::{AckLevel, Holder, Part, QuorumCounts, QuorumState, Receipt};
use crate::store::Txn;

/// Returns whether a read is a call that may use any key of its partition.
pub(super) fn reads_any_key(key: &[u8], read: &Read) -> bool {
    key.is_empty() && matches!(read, Read::Call(_))
}

/// A read that waits for other nodes.
#[derive(Debug)]
pub(super) struct PendingRead {
    pub(super) key: Vec<u8>,
    pub(super) read: Read,
    /// The local result when the read arrived, without the values that `merged_state` holds.
    pub(super) local_result: Found,
    /// The partition's clock when the read arrived.
    start_clock: Context,
    /// This node's last dot counter when the read arrived. The read must not see its later writes.
    start_dot_counter: u64,
    /// Whether this owner's copy is not whole, and so is left out.
    pub(super) omits_own_copy: bool,
    pub(super) own_digest: u64,
    /// Whether the other nodes answer with their clocks alone.
    pub(super) compares_clocks: bool,
    /// The task, if it can start again and compare states.
    pub(super) fallback: Option<Task>,
    /// Whether another node's state has been merged into `merged_state`.
    pub(super) has_merged: bool,
    /// The local state if the read names specific values or fields; the merged state once a node differs.
    pub(super) merged_state: Option<Box<KeyView>>,
    /// The nodes that have shown events which this copy lacked, each with its clock.
    pub(super) nodes_ahead: Vec<(NodeId, Context)>,
    /// The union of the clocks of the owners among them whose states could not be merged.
    pub(super) unmerged_clock: Context,
    /// The union of the clocks of the stand-ins whose copies are in the result.
    stand_in_clock: Context,
    /// The nodes that were asked.
    pub(super) queried_nodes: Vec<NodeId>,
    /// Whether there are further nodes to hedge to.
    pub(super) can_hedge: bool,
    started_ms: u64,
}

/// The use that a read can make of this node's copy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OwnCopy {
    /// An owner's copy that may answer.
    Readable,
    /// An owner's copy that is not whole, and so is left out.
    Omitted,
    /// A stand-in's copy, which has only the writes that it keeps for absent owners.
    StandIn,
}

/// This node's result of a read, with the state that other nodes' answers are compared to.
struct OwnResult {
    found: Found,
    /// Zero if the copy has no data for the read.
    digest: u64,
    state: Option<Box<KeyView>>,
    clock: Context,
    dot_counter: u64,
}

impl OwnResult {
    #[inline]
    fn new(local: &Partition, found: Found, digest: u64, state: Option<Box<KeyView>>) -> Self {
        Self { found, digest, state, clock: local.clock().clone(), dot_counter: local.minted() }
    }

    /// Returns the result of a copy that is left out: an empty state, into which the other nodes' states merge.
    fn empty(local: &Partition, key: &[u8], read: &Read) -> Self {
        let state = Some(Box::new(KeyView::empty(key, read)));
        Self { found: Found::default(), digest: 0, state, clock: Context::new(), dot_counter: local.minted() }
    }
}

impl PendingRead {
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
    pub(super) fn take_local_result(&mut self) -> Found {
        let found = std::mem::take(&mut self.local_result);
        match self.merged_state.take() {
            Some(view) => Found { cells: view.into_cells(), ..found },
            None => found,
        }
    }
}

impl Core {
    /// Reads locally, unless a job has `found` the result, and asks other nodes if the quorum needs them.
    ///
    /// # Errors
    /// The failure, with the key and the read so that the caller can forward them.
    pub(super) fn coordinate_read(
        &mut self,
        turn: &mut TurnState<'_>,
        task: Task,
        key: Vec<u8>,
        read: Read,
        found: Option<Found>,
    ) -> Result<(), Box<(Failure, Vec<u8>, Read)>> {
        let partition = task.partition;
        let own = Holder { node: self.me.node, part: self.role_of(self.me.node, partition), medium: AckLevel::Memory };
        let copy = if own.part != Part::Owner {
            OwnCopy::StandIn
        } else if self.can_be_read(partition) {
            OwnCopy::Readable
        } else {
            OwnCopy::Omitted
        };
        // States are merged for one key only, so a call that may use any key needs a whole copy.
        if reads_any_key(&key, &read) && copy != OwnCopy::Readable {
            return Err(Box::new((Failure::NotAnOwner, key, read)));
        }
        let immediate = self.immediate_quorum(turn, task, own, copy, &key, &read);
        let may_be_job = match &read {
            Read::Cells(_) => false,
            Read::Call(call) => self.procedures.may_become_job(&call.0),
            _ => true,
        };
        // Without a budget, the read runs to its end in this turn.
        let budget = if copy == OwnCopy::Readable && may_be_job { self.record_budget(turn, partition) } else { None };
        let procedure = self.prepare_procedure(turn, &read);
        let now_ms = turn.now.wall_ms;

        if let Some(receipt) = immediate {
            let outcome = self.transact_within(turn, partition, budget, |local, txn| {
                if let Some(found) = found {
                    return Ok(found);
                }
                let found = local.read(txn, &key, &read, now_ms)?;
                procedure.run(local, txn, found)
            });
            let seen = self.session_clock(partition, task.has_session);
            let answer = match outcome {
                Ok(found) => Answer::Found(Found { receipt, seen, ..found }),
                Err(failure) => return Err(Box::new((failure, key, read))),
            };
            // The answer waits until the writes that it shows are as durable as this node promises.
            self.emit_after(turn, WaitFor::Promised(self.last_batch_of(partition)), task.origin.answer(answer));
            return Ok(());
        }

        let outcome = self.transact_within(turn, partition, budget, |local, txn| {
            if copy == OwnCopy::Omitted {
                return Ok(OwnResult::empty(local, &key, &read));
            }
            if let Some(found) = found {
                let digest = local.read_digest(txn, &key, &read)?;
                return Ok(OwnResult::new(local, found, digest, None));
            }
            // For a whole key, a later merge uses the state at that time.
            let (mut found, digest, state) = local.read_for_quorum(txn, &key, &read, now_ms)?;
            // The cell shows whether a stand-in holds the whole string.
            let is_summary = matches!(read, Read::Summary | Read::Call(_));
            if copy == OwnCopy::StandIn && is_summary && found.kind == Some(CellKind::Value) {
                found.cells = local.read(txn, &key, &Read::Cells(vec![CellId::value()]), now_ms)?.cells;
            }
            let found = procedure.run(local, txn, found)?;
            Ok::<_, Failure>(OwnResult::new(local, found, digest, state))
        });
        match outcome {
            Ok(result) => self.start_quorum_read(turn, task, copy, key, read, result),
            Err(failure) => return Err(Box::new((failure, key, read))),
        }
        Ok(())
    }

    /// Makes a read pending, asks the other nodes, and counts this node's own result.
    #[inline]
    fn start_quorum_read(
        &mut self,
        turn: &mut TurnState<'_>,
        task: Task,
        copy: OwnCopy,
        key: Vec<u8>,
        read: Read,
        own: OwnResult,
    ) {
        let is_of_any_key = reads_any_key(&key, &read);
        let has_costly_view =
            copy == OwnCopy::Readable && !is_of_any_key && self.should_compare_clocks(turn, task, &key, &read);
        let compares_clocks = is_of_any_key || has_costly_view;
        // Without a digest, each node answers with its clock.
        let own_digest = if compares_clocks { NO_DIGEST } else { own.digest };
        // A stand-in counts only if it has data and no owner is reachable.
        let stands_in_with_data = copy == OwnCopy::StandIn && own_digest != 0;
        let counts = copy == OwnCopy::Readable || (stands_in_with_data && !self.sees_owner(task.partition));
        let stand_in_clock = if stands_in_with_data { own.clock.clone() } else { Context::new() };
        let reading = PendingRead {
            key,
            read,
            local_result: Found { seen: self.session_clock(task.partition, task.has_session), ..own.found },
            start_clock: own.clock,
            start_dot_counter: own.dot_counter,
            omits_own_copy: copy == OwnCopy::Omitted,
            own_digest,
            compares_clocks,
            fallback: if has_costly_view { Some(Task { compares_states: true, ..task }) } else { None },
            has_merged: copy == OwnCopy::Omitted,
            merged_state: own.state,
            nodes_ahead: Vec::new(),
            unmerged_clock: Context::new(),
            stand_in_clock,
            queried_nodes: Vec::new(),
            can_hedge: false,
            started_ms: turn.now.mono_ms,
        };
        let ticket = self.new_ticket();
        let reservation = Some(self.read_budget.reserve(reading.kept_bytes()));
        let awaited = Awaited::Read(Box::new(reading));
        self.pending_requests.insert(ticket, PendingRequest { reservation, ..task.into_pending(turn, awaited) });

        self.query_quorum(turn, task, ticket);
        // Last, because this node's own response may already end the pending request.
        if counts {
            self.count_response(turn, self.me.node, ticket, AckLevel::Memory);
        } else if let Some(pending) = self.pending_requests.get_mut(&ticket) {
            pending.declined_by.push(self.me.node);
            self.try_finish(turn, ticket);
        }
    }

    /// Returns the receipt of a read that has its quorum without asking any node.
    #[inline]
    fn immediate_quorum(
        &mut self,
        turn: &mut TurnState<'_>,
        task: Task,
        own: Holder,
        copy: OwnCopy,
        key: &[u8],
        read: &Read,
    ) -> Option<Receipt> {
        if copy == OwnCopy::Readable {
            let alone = Receipt { holders: vec![own] };
            if self.is_quorum(task, &alone) {
                return Some(alone);
            }
        }
        let with_forwarder = self.quorum_with_forwarder(turn, task, own, key, read);
        // A digest covers one key, so it cannot confirm a call that may use any.
        if copy == OwnCopy::Readable && !reads_any_key(key, read) { with_forwarder } else { None }
    }

    /// Returns whether the key's state is costly to send, and the clocks of owners can confirm the read instead.
    fn should_compare_clocks(&self, turn: &TurnState<'_>, task: Task, key: &[u8], read: &Read) -> bool {
        let Some(view) = &self.view else { return false };
        let Some(local) = self.partitions.get(task.partition) else { return false };
        // A stand-in counts only with its state.
        let owners = view.replicas_on(task.route()).serving.iter().filter(|owner| view.alive.contains(owner)).count();
        !task.compares_states
            && owners >= task.required_quorum.nodes.into()
            && local.has_costly_view(&Txn::new(turn.store, &self.table), key, read)
    }

    /// Returns a receipt for this node and the forwarding one, if they agree and form a quorum.
    fn quorum_with_forwarder(
        &mut self,
        turn: &mut TurnState<'_>,
        task: Task,
        own: Holder,
        key: &[u8],
        read: &Read,
    ) -> Option<Receipt> {
        let Some((other, ForwarderRole::HasRead(digest))) = task.forwarder else { return None };
        if task.required_quorum.write_back {
            return None;
        }
        let part = self.role_of(other, task.partition);
        let receipt = Receipt { holders: vec![own, Holder { node: other, part, medium: AckLevel::Memory }] };
        if part != Part::Owner || !self.is_quorum(task, &receipt) {
            return None;
        }
        let own_digest = self.transact_or_warn(turn, task.partition, |p, txn| p.read_digest(txn, key, read));
        if own_digest == Some(digest) { Some(receipt) } else { None }
    }

    /// Returns whether these nodes form a quorum.
    fn is_quorum(&self, task: Task, receipt: &Receipt) -> bool {
        let QuorumCounts { nodes, owners, is_strict, .. } = task.required_quorum;
        let held = receipt.holders.len();
        if held < usize::from(nodes) || held < usize::from(owners) {
            return false;
        }
        let Some(view) = &self.view else { return false };
        let need = QuorumCounts { nodes, owners, is_strict, ..QuorumCounts::ANY_NODE };
        let candidates = self.candidates(task.route());
        view.replicas_on(task.route()).verdict(need, receipt, &candidates) == QuorumState::Reached
    }

    /// Ends a read that has its quorum.
    pub(super) fn finish_read(&mut self, turn: &mut TurnState<'_>, mut pending: PendingRequest) {
        let Awaited::Read(reading) = &mut pending.awaited else { return };
        if !reading.queried_nodes.is_empty() {
            self.hedges.record_latency(turn.now.mono_ms.saturating_sub(reading.started_ms));
        }
        if reading.has_merged || !reading.nodes_ahead.is_empty() || !reading.unmerged_clock.is_empty() {
            return self.finish_differing_read(turn, pending);
        }
        // No node has added anything, so the result from the start of the read stands.
        let found = reading.take_local_result();
        let is_partial = may_be_partial(&reading.read, &found, &pending.receipt);
        let PendingRequest { origin, partition, required_quorum: need, receipt, .. } = pending;
        if is_partial {
            return turn.out.push(origin.fail(self.no_quorum(partition, need, Vec::new(), false)));
        }
        let answer = origin.answer(Answer::Found(Found { receipt, ..found }));
        self.emit_after(turn, WaitFor::Promised(self.last_batch_of(partition)), answer);
    }

    /// Prepares the read's procedure call, if it has one.
    pub(super) fn prepare_procedure(&mut self, turn: &TurnState<'_>, read: &Read) -> ReadProcedure {
        let Read::Call(call) = read else { return ReadProcedure(None) };
        ReadProcedure(Some((call.clone(), Arc::clone(&self.procedures), self.env(turn.now))))
    }
}

/// Returns whether only stand-ins answered, with a possibly partial value. They hold the whole of an overwritten cell,
/// but only those additions to a collection or counter that were made during the netsplit.
pub(super) fn may_be_partial(read: &Read, found: &Found, receipt: &Receipt) -> bool {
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

/// A read-only procedure call and its time.
pub(super) struct ReadProcedure(Option<(ByteString, Arc<dyn Procedures>, WriteEnv)>);

impl ReadProcedure {
    pub(super) fn run(&self, partition: &mut Partition, txn: &mut Txn<'_>, found: Found) -> Result<Found, Failure> {
        let Some((call, procedures, env)) = &self.0 else { return Ok(found) };
        Ok(Found { said: partition.call_read_only(txn, call, procedures.as_ref(), *env)?, ..found })
    }
}
