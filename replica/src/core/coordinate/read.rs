//! Read coordination: asks a quorum, and merges the answers. The other nodes receive a digest of this node's state, and
//! answer in full only if theirs differs. For a part of a large key they send their clocks instead. `lagging.rs` answers a read that has found a difference.

use std::sync::Arc;

use crdt::rules::number;

use crate::context::Context;
use crate::core::coordinate::{Awaited, ForwarderRole, PendingRequest, Task};
use crate::core::durability::WaitFor;
use crate::core::{Core, Now, TurnState};
use crate::id::{Actor, Dot, NodeId};
use crate::message::{KeyState, Ticket};
use crate::model::place::{CellId, CellKind};
use crate::operation::{Answer, ByteString, Exposure, Failure, Found, Operation, Read, Request};
use crate::pack::bundle::NO_DIGEST;
use crate::partition::procedure::Procedures;
use crate::partition::{KeyView, Partition, WriteEnv};
use crate::quorum::{AckLevel, Holder, Part, QuorumCounts, QuorumState, Receipt};
use crate::record::CellState;
use crate::store::{Store, Txn};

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

impl PendingRead {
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
    /// Answers a read at once if this node is the only owner and there is nothing to wait for. Otherwise returns
    /// `None`, and the caller submits the request as an [`Event::Client`](crate::Event::Client).
    #[must_use]
    pub fn read_alone(&self, now: Now, request: &Request, store: &dyn Store) -> Option<Answer> {
        if self.jobs.is_busy(request.partition) { None } else { self.read_ahead(now, request, store) }
    }

    /// As [`Core::read_alone`], but ahead of a [job](crate::Job) on the partition and the requests that wait for it. Its
    /// client must have no other request in flight.
    #[must_use]
    pub fn read_ahead(&self, now: Now, request: &Request, store: &dyn Store) -> Option<Answer> {
        let Operation::Read(read) = &request.operation else { return None };
        let partition = request.partition;
        let replicas = self.view.as_ref()?.replicas(partition);
        let is_alone = replicas.serving == [self.me.node] && replicas.owners_with_lost() == 1;
        let may_be_read = is_alone && self.can_be_read_now(partition) && self.unflushed_batch_of(partition).is_none();
        let is_procedure_call = matches!(read, Read::Call(_));
        if !may_be_read || is_procedure_call || request.session.is_some() || request.quorum.need(1).max_count() > 1 {
            return None;
        }
        let local = self.partitions.get(partition)?;
        if request.tells == Exposure::Events {
            local.mark_observed();
        }
        let mut txn = Txn::new(store, &self.table);
        txn.set_budget(self.settings.job_records);
        let found = local.read(&txn, &request.key, read, now.wall_ms);
        // A job takes effect as of its start, when the key may not have expired yet.
        let has_expired = || local.read(&txn, &request.key, read, 0) != found;
        if txn.is_over_budget() || (self.jobs.is_busy(partition) && has_expired()) {
            return None;
        }
        let receipt = Receipt::read_by(self.me.node);
        Some(match found {
            Ok(found) => Answer::Found(Found { receipt, ..found }),
            Err(failure) => Answer::Failed(failure),
        })
    }

    /// Reads locally, unless a job has `found` the result, and asks other nodes if the quorum needs them.
    ///
    /// # Errors
    /// The failure, with the key and the read so that the caller can forward them.
    pub(super) fn coordinate_read(
        &mut self,
        turn: &mut TurnState<'_>,
        task: Task,
        (key, read): (Vec<u8>, Read),
        found: Option<Found>,
    ) -> Result<(), Box<(Failure, Vec<u8>, Read)>> {
        let Task { origin, partition, has_session, .. } = task;
        let me = self.me.node;
        let now_ms = turn.now.wall_ms;
        let owns = self.role_of(me, partition) == Part::Owner;
        let own = Holder { node: me, part: self.role_of(me, partition), medium: AckLevel::Memory };
        let can_answer = owns && self.can_be_read(task.partition);
        let is_of_any_key = reads_any_key(&key, &read);
        let sees_owner = self.view.as_ref().is_some_and(|view| view.coordinator(partition).is_some());
        if is_of_any_key && !can_answer {
            return Err(Box::new((Failure::NotAnOwner, key, read)));
        }
        let omits_own_copy = owns && !can_answer;
        let alone = can_answer.then(|| Receipt { holders: vec![own] }).filter(|own| self.is_quorum(task, own));
        let immediate = alone.or_else(|| {
            self.quorum_with_forwarder(turn, task, own, (&key, &read)).filter(|_| can_answer && !is_of_any_key)
        });
        let may_be_job = match &read {
            Read::Cells(_) => false,
            Read::Call(call) => self.procedures.may_become_job(&call.0),
            _ => true,
        };
        let budget = self.record_budget(turn, partition).filter(|_| can_answer && may_be_job);
        if let Some(receipt) = immediate {
            let procedure = self.prepare_procedure(turn, &read);
            let found = self.transact_within(turn, partition, budget, |p, txn| {
                if let Some(found) = found {
                    return Ok(found);
                }
                let found = p.read(txn, &key, &read, now_ms)?;
                procedure.run(p, txn, found)
            });
            let seen = self.session_clock(partition, has_session);
            let answer = match found {
                Ok(found) => Answer::Found(Found { receipt, seen, ..found }),
                Err(failure) => return Err(Box::new((failure, key, read))),
            };
            self.emit_after(turn, WaitFor::Promised(self.last_batch_of(partition)), origin.answer(answer));
            return Ok(());
        }
        let procedure = self.prepare_procedure(turn, &read);
        let local_read = self.transact_within(turn, partition, budget, |p, txn| {
            let state = |p: &Partition| (p.clock().clone(), p.minted());
            if omits_own_copy {
                let nothing = Box::new(KeyView::empty(&key, &read));
                return Ok((0, Found::default(), Some(nothing), (Context::new(), p.minted())));
            }
            if let Some(found) = found {
                return Ok((p.read_digest(txn, &key, &read)?, found, None, state(p)));
            }
            // For a whole key, a later merge uses the state at that time.
            let (mut found, digest, view) = p.read_for_quorum(txn, &key, &read, now_ms)?;
            // The cell shows whether a stand-in holds the whole string.
            let is_summary = matches!(read, Read::Summary | Read::Call(_));
            if !owns && is_summary && found.kind == Some(CellKind::Value) {
                found.cells = p.read(txn, &key, &Read::Cells(vec![CellId::value()]), now_ms)?.cells;
            }
            let found = procedure.run(p, txn, found)?;
            Ok::<_, Failure>((digest, found, view, state(p)))
        });
        let (own_digest, found, merged_state, (start_clock, start_counter)) = match local_read {
            Ok(local_read) => local_read,
            Err(failure) => return Err(Box::new((failure, key, read))),
        };
        let has_costly_view = can_answer && !is_of_any_key && self.should_compare_clocks(turn, task, &key, &read);
        let compares_clocks = is_of_any_key || has_costly_view;
        // Each node then answers with its clock.
        let own_digest = if compares_clocks { NO_DIGEST } else { own_digest };
        // A stand-in counts only if it has data and no owner is reachable.
        let counts = if owns { can_answer } else { own_digest != 0 && !sees_owner };
        let found = Found { seen: self.session_clock(partition, has_session), ..found };
        let stand_in_clock = if !owns && own_digest != 0 { start_clock.clone() } else { Context::new() };
        let reading = PendingRead {
            key,
            read,
            local_result: found,
            start_clock,
            start_dot_counter: start_counter,
            omits_own_copy,
            own_digest,
            compares_clocks,
            fallback: has_costly_view.then_some(Task { compares_states: true, ..task }),
            has_merged: omits_own_copy,
            merged_state,
            nodes_ahead: Vec::new(),
            unmerged_clock: Context::new(),
            stand_in_clock,
            queried_nodes: Vec::new(),
            can_hedge: false,
            started_ms: turn.now.mono_ms,
        };
        let ticket = self.new_ticket();
        let kept = reading.merged_state.as_ref().map_or(&reading.local_result.cells, |view| &view.state.cells);
        let kept_bytes: usize = kept.iter().map(|(id, cell)| id.name.len() + cell.payload_bytes()).sum();
        let reservation = Some(self.read_budget.reserve(kept_bytes + reading.local_result.said.0.len()));
        self.pending_requests.insert(
            ticket,
            PendingRequest { reservation, ..task.into_pending(turn, Awaited::Read(Box::new(reading))) },
        );
        self.query_quorum(turn, task, ticket);
        if counts {
            self.count_response(turn, me, ticket, AckLevel::Memory);
        } else if let Some(pending) = self.pending_requests.get_mut(&ticket) {
            pending.declined_by.push(me);
            self.try_finish(turn, ticket);
        }
        Ok(())
    }

    fn should_compare_clocks(&self, turn: &TurnState<'_>, task: Task, key: &[u8], read: &Read) -> bool {
        let (Some(view), Some(local)) = (&self.view, self.partitions.get(task.partition)) else { return false };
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
        (key, read): (&[u8], &Read),
    ) -> Option<Receipt> {
        let Some((other, ForwarderRole::HasRead(digest))) = task.forwarder.filter(|_| !task.required_quorum.write_back)
        else {
            return None;
        };
        let part = self.role_of(other, task.partition);
        let receipt = Receipt { holders: vec![own, Holder { node: other, part, medium: AckLevel::Memory }] };
        if part != Part::Owner || !self.is_quorum(task, &receipt) {
            return None;
        }
        let own_digest = self.transact_or_warn(turn, task.partition, |p, txn| p.read_digest(txn, key, read));
        (own_digest == Some(digest)).then_some(receipt)
    }

    /// Returns whether these nodes form a quorum.
    fn is_quorum(&self, task: Task, receipt: &Receipt) -> bool {
        let QuorumCounts { nodes, owners, is_strict: strict, .. } = task.required_quorum;
        let held = receipt.holders.len();
        usize::from(nodes) <= held
            && usize::from(owners) <= held
            && self.view.as_ref().is_some_and(|view| {
                let need = QuorumCounts { nodes, owners, is_strict: strict, ..QuorumCounts::ANY_NODE };
                view.replicas_on(task.route()).verdict(need, receipt, &self.candidates(task.route()))
                    == QuorumState::Reached
            })
    }

    pub(in crate::core) fn on_fetched(
        &mut self,
        turn: &mut TurnState<'_>,
        (from, claimed_role): (NodeId, Part),
        ticket: Ticket,
        state: Option<(KeyState, Context)>,
    ) {
        if self.on_checked(turn, (from, claimed_role), ticket, state.as_ref().map(|(_, clock)| clock)) {
            return;
        }
        let Some(pending) = self.pending_requests.get_mut(&ticket) else { return };
        let Awaited::Read(reading) = &mut pending.awaited else { return };
        if pending.receipt.contains(from) || pending.declined_by.contains(&from) {
            return;
        }
        let partition = pending.partition;
        let Some(local) = self.partitions.get(partition) else { return };
        let sees_owner = self.view.as_ref().is_some_and(|view| view.coordinator(partition).is_some());
        let mut their_digest = reading.own_digest;
        if let Some((state, clock)) = state {
            // An owner has come into reach since the read began. Its answer would make the result count as whole,
            // though the stand-ins may have writes without those before them.
            if claimed_role == Part::Owner && !clock.has_all_of(&reading.stand_in_clock) {
                return self.on_declined(turn, from, ticket);
            }
            let has_owner = sees_owner || pending.receipt.nodes(Part::Owner).next().is_some();
            // Ignore this node's own later writes: a read must not see the commands that follow it.
            let since = dots_minted_between(self.me, reading.start_dot_counter, local.minted());
            let since = if reading.omits_own_copy { Context::new() } else { since };
            let own_clock = &reading.start_clock;
            let foreign = |theirs: &Context| !since.covers(&own_clock.lacking(theirs));
            let of_cells = |(_, cell): &(CellId, CellState)| {
                foreign(&cell.residual) || cell.live.dots().any(|dot| !own_clock.contains(dot) && !since.contains(dot))
            };
            let is_ahead = foreign(&clock) || foreign(&state.residual) || state.cells.iter().any(of_cells);
            let differs = is_ahead || !clock.has_all_of(own_clock);
            let theirs = KeyView { state, clock };
            if differs || reading.compares_clocks {
                their_digest = theirs.digest();
            }
            if is_ahead {
                reading.nodes_ahead.push((from, theirs.clock.clone()));
            }
            let lacks_own_state = reading.merged_state.is_none() && local.is_in_step();
            if !differs || (claimed_role == Part::StandIn && has_owner) {
                // A copy that is not an owner's may have a write without those before it. It is pulled from instead.
            } else if reading.compares_clocks || lacks_own_state {
                reading.unmerged_clock.union(&theirs.clock);
            } else {
                if reading.merged_state.is_none() {
                    let txn = Txn::new(turn.store, &self.table);
                    // Too large to be compared, or damaged.
                    let Ok(Some(own)) = local.view(&txn, &reading.key, &reading.read) else {
                        return self.on_declined(turn, from, ticket);
                    };
                    reading.merged_state = Some(Box::new(own));
                }
                reading.merged_state.iter_mut().for_each(|view| view.join(&theirs.state, &theirs.clock));
                reading.has_merged = true;
                if claimed_role == Part::StandIn {
                    reading.stand_in_clock.union(&theirs.clock);
                }
            }
        }
        // A node that is an owner only in this node's view does not count.
        let stands_in = self.role_of(from, partition) == Part::StandIn;
        // Nor does a bootstrapping node count while an owner is reachable.
        let is_filling =
            sees_owner && self.view.as_ref().is_some_and(|it| it.replicas(partition).filling.contains(&from));
        if (their_digest == 0 && stands_in) || (claimed_role == Part::StandIn && !stands_in) || is_filling {
            self.on_declined(turn, from, ticket);
        } else {
            self.count_response(turn, from, ticket, AckLevel::Memory);
        }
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
        let cell = cells.get(id).map(|cell| &cell.live).filter(|live| crdt::reading::is_present(live));
        cell.is_some_and(|live| !live.iter().any(|(dot, entry)| number::is_increment(dot, entry)))
    };
    match read {
        Read::Cells(ids) if ids.iter().any(|id| found.kind == Some(id.kind)) => {
            !ids.iter().filter(|id| found.kind == Some(id.kind)).all(is_whole)
        }
        _ => !is_whole(&CellId::value()),
    }
}

/// Returns the dots that an actor minted between two counter values.
fn dots_minted_between(me: Actor, then: u64, now: u64) -> Context {
    let mut since = Context::new();
    since.insert_stretch(&Dot { actor: me, counter: then + 1 }, &Dot { actor: me, counter: now });
    since
}

/// A read-only procedure call and its time.
pub(super) struct ReadProcedure(Option<(ByteString, Arc<dyn Procedures>, WriteEnv)>);

impl ReadProcedure {
    pub(super) fn run(&self, partition: &mut Partition, txn: &mut Txn<'_>, found: Found) -> Result<Found, Failure> {
        let Some((call, procedures, env)) = &self.0 else { return Ok(found) };
        Ok(Found { said: partition.call_read_only(txn, call, procedures.as_ref(), *env)?, ..found })
    }
}
