//! Reads on the fast path. An owner reads a plain key from its own copy, and has another owner check the key's digest.
//!
//! Any other owner asks the coordinator, and sends the read along. If the digests differ, the coordinator [sends its own](Core::send_digests), or
//! executes the read at its place among the client's other commands. The coordinator asks the next owner. If that one
//! differs and has nothing that the coordinator lacked, it is only behind, and the result stands.

mod reread;

use crate::context::Context;
use crate::core::bundles::{MAX_ITEM_BYTES, MemberIndex, Owners};
use crate::core::coordinate::fast::queue::{Queued, State};
use crate::core::coordinate::fast::{Brief, Caller, Plan};
use crate::core::coordinate::{Awaited, PendingRequest, QueuedRequest};
use crate::core::read_budget::Reservation;
use crate::core::{Core, Origin, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::message::Ticket;
use crate::operation::{Answer, CELL_BYTES, Failure, Found, Operation, Read, Request};
use crate::partition::procedure::Procedures;
use crate::partition::{Partition, Value};
use crate::quorum::{AckLevel, Holder, Part, Receipt};
use crate::store::Txn;

/// A read with more cells is not sent in a bundle.
const MAX_NAMED_CELLS: usize = 64;

/// The result of a read from this node's copy, with the memory that a large one holds.
#[derive(Debug)]
pub(in crate::core) struct LocalResult(Held, Option<Reservation>);

#[derive(Debug)]
enum Held {
    /// For a [`Caller::Brief`].
    Value(Value),
    Found(Box<Found>),
}

/// A read that waits for the check of its digest.
#[derive(Debug)]
pub(super) struct CheckedRead {
    request: Box<Request>,
    result: LocalResult,
    digest: u64,
    /// If this node coordinates it: the [foreign events](foreign_events) of its copy at that time.
    foreign_events: Option<u64>,
}

/// Returns a number that changes whenever a copy applies an event of another actor.
#[inline]
fn foreign_events(local: &Partition) -> u64 {
    local.clock().len().wrapping_sub(local.minted())
}

/// Returns whether a read may be executed by any owner, and is small enough to be sent along.
#[inline]
fn can_be_sent(key: &[u8], read: &Read, procedures: &dyn Procedures) -> bool {
    let name_bytes = |name: &Option<crate::operation::ByteString>| name.as_ref().map_or(0, |name| name.0.len());
    let bytes = match read {
        Read::Cells(ids) if ids.len() <= MAX_NAMED_CELLS => ids.iter().map(|id| id.name.len()).sum(),
        Read::Call(call) if procedures.may_look_on_any_owner(&call.0) => call.0.len(),
        Read::Cells(_) | Read::Call(_) => return false,
        Read::After { name, .. } | Read::Before { name, .. } => name_bytes(name),
        Read::Within { from, below, .. } => name_bytes(from) + name_bytes(below),
        Read::All | Read::Summary | Read::Slice { .. } => 0,
    };
    key.len() + bytes <= MAX_ITEM_BYTES
}

impl Core {
    #[inline]
    pub(super) fn read_fast(
        &mut self,
        turn: &mut TurnState<'_>,
        caller: Caller,
        coordinates: bool,
        Plan { owners, needed }: Plan,
        mut request: Box<Request>,
    ) -> Result<(), Box<Request>> {
        let partition = request.partition;
        let Operation::Read(read) = &request.operation else { return Err(request) };
        let is_prompt = |position: &u8| {
            owners.alive & 1 << position != 0 && !self.hedges.is_slow(self.bundles.node(owners.member(*position)))
        };
        let asked = match coordinates {
            true => owners.others().find(is_prompt).filter(|_| request.key.len() <= MAX_ITEM_BYTES),
            false => Some(owners.coordinator())
                .filter(|it| is_prompt(it) && can_be_sent(&request.key, read, &*self.procedures)),
        };
        // A call without a key may read any.
        let may_read = !request.key.is_empty() && self.unflushed_batch_of(partition).is_none();
        let Some(asked) = asked.filter(|_| may_read) else { return Err(request) };
        let Some((result, digest)) = self.read_own_copy(turn, caller, partition, &request.key, read) else {
            return Err(request);
        };
        if coordinates && needed == 1 {
            self.answer_read(turn, caller, result, &[self.me.node]);
            return Ok(());
        }
        let ticket = self.new_ticket();
        let started_ms = turn.now.mono_ms;
        let deadline_ms = match coordinates {
            true => started_ms.saturating_add(self.timeout_ms(&request)),
            false => self.set_forwarded_timeout(turn, &mut request),
        };
        self.bundles.add(owners.member(asked), partition, |bundle, delta| match coordinates {
            true => bundle.add_check(partition, ticket, &request.key, digest),
            false => bundle.add_request(ticket, &request, Some(digest), &mut delta.actors),
        });
        self.bundles.send_if_full(turn.out);
        if !coordinates || owners.alive.count_ones() > 2 {
            self.hedges.start(ticket, started_ms);
        }
        let foreign_events = self.partitions.get(partition).filter(|_| coordinates).map(foreign_events);
        let state = State::Read(CheckedRead { request, result, digest, foreign_events });
        let owners = 1 << asked;
        self.queue
            .push(ticket, Queued { caller, partition, started_ms, deadline_ms, needed, owners, on_disk: 0, state });
        Ok(())
    }

    /// Returns the result of a read and the digest of its key, if the key is plain and the read is short and succeeds.
    #[inline]
    fn read_own_copy(
        &mut self,
        turn: &mut TurnState<'_>,
        caller: Caller,
        partition: PartitionId,
        key: &[u8],
        read: &Read,
    ) -> Option<(LocalResult, u64)> {
        let now_ms = turn.now.wall_ms;
        if let (Caller::Brief(_), Read::Cells(ids)) = (caller, read)
            && let [id] = &ids[..]
        {
            let local = self.partitions.get(partition)?;
            let txn = Txn::new(turn.store, &self.table);
            let (value, digest) = local.plain_value_and_digest(&txn, key, now_ms, id.kind, &id.name).ok()??;
            let bytes = CELL_BYTES + id.name.len() + value.1.as_ref().map_or(0, Vec::len);
            (bytes <= local.limits.request_bytes).then_some(())?;
            return Some((LocalResult(Held::Value(value), self.read_budget.reserve_if_large(bytes)), digest));
        }
        let may_be_job = !matches!(read, Read::Call(call) if !self.procedures.may_become_job(&call.0));
        let budget = self.record_budget(turn, partition).filter(|_| may_be_job);
        let procedure = self.prepare_procedure(turn, read);
        let found = self.transact_within(turn, partition, budget, |p, txn| {
            let Some(digest) = p.plain_digest(txn, key, now_ms)? else { return Ok(None) };
            let found = p.read(txn, key, read, now_ms)?;
            Ok::<_, Failure>(Some((Box::new(procedure.run(p, txn, found)?), digest)))
        });
        let (found, digest) = found.ok()??;
        let reservation = self.read_budget.reserve_if_large(found.size_bytes());
        Some((LocalResult(Held::Found(found), reservation), digest))
    }

    /// Answers a read from this node's copy, with a receipt of these owners.
    #[inline]
    fn answer_read(&mut self, turn: &mut TurnState<'_>, caller: Caller, result: LocalResult, owners: &[NodeId]) {
        match (caller.origin(), result) {
            (Origin::Client(id), LocalResult(Held::Value((kind, bytes)), reservation)) => {
                self.briefs.push((id, Brief { kind, bytes, reservation, ..Brief::default() }));
            }
            (Origin::Node(..), LocalResult(Held::Value(_), _)) => unreachable!("only a local client takes a brief"),
            (origin, LocalResult(Held::Found(found), _)) => {
                let holder = |node: &NodeId| Holder { node: *node, part: Part::Owner, medium: AckLevel::Memory };
                let receipt = Receipt { holders: owners.iter().map(holder).collect() };
                turn.out.push(origin.answer(Answer::Found(Found { receipt, ..*found })));
            }
        }
    }

    /// Answers a queued read if this member was asked to check it.
    #[inline]
    pub(super) fn on_queued_match(&mut self, turn: &mut TurnState<'_>, by: MemberIndex, ticket: Ticket) {
        let was_asked = |queued: &Queued| {
            let position = self.bundles.owners(queued.partition).and_then(|owners| owners.position(by));
            matches!(queued.state, State::Read(_))
                && position.is_some_and(|position| queued.owners & 1 << position != 0)
        };
        if self.queue.get(ticket).is_some_and(was_asked)
            && let Some(Queued { caller, needed, started_ms, state: State::Read(read), .. }) = self.queue.take(ticket)
        {
            self.hedges.record_latency(turn.now.mono_ms.saturating_sub(started_ms));
            let (me, other) = (self.me.node, self.bundles.node(by));
            let coordinator_first = if read.foreign_events.is_some() { [me, other] } else { [other, me] };
            self.answer_read(turn, caller, read.result, &coordinator_first[..needed.into()]);
        }
    }

    /// Handles an ordinary answer to the check of a read, with the sender's clock if its digest differs. Returns whether
    /// the read was one of the fast path.
    pub(in crate::core) fn on_checked(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        role: Part,
        ticket: Ticket,
        clock: Option<&Context>,
    ) -> bool {
        let Some(Queued { partition, state: State::Read(read), .. }) = self.queue.get(ticket) else {
            return clock.is_none() && role == Part::Owner && self.on_promoted_match(turn, from, ticket);
        };
        let (partition, local) = (*partition, self.partitions.get(*partition));
        let is_only_behind = |clock| {
            local.is_some_and(|it| read.foreign_events == Some(foreign_events(it)) && it.clock().has_all_of(clock))
        };
        let is_behind = clock.zip(local).is_some_and(|(clock, local)| !clock.has_all_of(local.clock()));
        match self.bundles.index_of(from).filter(|_| role == Part::Owner && clock.is_none_or(is_only_behind)) {
            Some(member) => self.on_queued_match(turn, member, ticket),
            None => self.promote(turn, ticket),
        }
        // Read repair: it pulls what it lacks.
        if let Some(view) = self.view.clone().filter(|_| is_behind && !self.jobs.is_busy(partition)) {
            self.send_clock(turn, &view, partition, from, true);
        }
        true
    }

    /// Answers a read that was promoted while its coordinator checked it. Returns whether this is one.
    fn on_promoted_match(&mut self, turn: &mut TurnState<'_>, from: NodeId, ticket: Ticket) -> bool {
        let is_checked = |pending: &PendingRequest| matches!(pending.awaited, Awaited::Forwarded { to, local_result: Some(_), .. } if to == from);
        if self.pending_requests.get(&ticket).is_some_and(is_checked)
            && let Some(pending) = self.pending_requests.remove(&ticket)
            && let Awaited::Forwarded { local_result: Some(result), .. } = pending.awaited
        {
            self.answer_read(turn, Caller::Answer(pending.origin), *result, &[from, self.me.node]);
            return true;
        }
        false
    }

    /// Hedges a read that this node coordinates: the other owners check it too. Any other queued read is promoted.
    /// Returns whether it was the former.
    pub(in crate::core) fn hedge_queued(&mut self, turn: &mut TurnState<'_>, ticket: Ticket) -> bool {
        let Some(Queued { partition, owners: asked, state: State::Read(read), .. }) = self.queue.get_mut(ticket) else {
            return false;
        };
        let Some(owners) = self.bundles.owners(*partition).filter(|_| read.foreign_events.is_some()) else {
            self.promote(turn, ticket);
            return false;
        };
        for position in owners.others().filter(|position| owners.alive & 1 << position != 0) {
            let member = owners.member(position);
            if *asked & 1 << position != 0 {
                self.hedges.mark_slow(self.bundles.node(member));
                continue;
            }
            *asked |= 1 << position;
            self.bundles.add(member, *partition, |bundle, _| {
                bundle.add_check(*partition, ticket, &read.request.key, read.digest);
            });
        }
        self.bundles.send_if_full(turn.out);
        true
    }

    /// A forwarded read goes on waiting for its coordinator. One that this node coordinates starts again.
    pub(super) fn promote_read(&mut self, turn: &mut TurnState<'_>, ticket: Ticket, owners: Owners, queued: Queued) {
        let Queued { caller, partition, deadline_ms, state: State::Read(read), .. } = queued else { return };
        if read.foreign_events.is_some() {
            return self.dispatch(turn, QueuedRequest { origin: caller.origin(), request: *read.request, deadline_ms });
        }
        let awaited = Awaited::Forwarded {
            to: self.bundles.node(owners.member(owners.coordinator())),
            read: Some(read.request),
            write: None,
            retry_on_exit: None,
            grace_until_ms: None,
            local_result: Some(Box::new(read.result)),
        };
        let pending = self.task_of(caller, partition, 1, 0).into_pending(turn, awaited);
        self.pending_requests.insert(ticket, PendingRequest { deadline_ms, ..pending });
    }
}
