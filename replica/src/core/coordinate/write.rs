//! Write coordination: applies a write, sends its delta to all replicas and stand-ins, and waits for a quorum.

use std::sync::Arc;

use crate::context::MAX_RUN_EVENTS;
use crate::core::coordinate::{Awaited, Pending, Share, Task};
use crate::core::replicate::bytes_of;
use crate::core::{Action, Core, Origin, Step};
use crate::id::{NodeId, PartitionId};
use crate::message::{Change, Horizon, Message, Ticket};
use crate::operation::{Answer, Exposure, Failure, Request, Write, Written};
use crate::partition::{Moment, Order};
use crate::quorum::{AckLevel, Holder, Need, Nodes, QuorumKind, Receipt};

/// From this size on, the coordinator counts a write's acknowledgements itself, since its delta is a large message.
pub(super) const COUNTED_BYTES: u64 = 32 * 1024;

/// A long call takes time to decode before it touches any record, so its bytes count against the budget of a request.
pub(in crate::core) const CALL_BYTES_PER_RECORD: u64 = 128;

impl Core {
    /// Applies a write and starts replicating it.
    ///
    /// # Errors
    /// The reason why the write was refused. Nothing was changed.
    pub(super) fn coordinate_write(
        &mut self,
        step: &mut Step<'_>,
        task: Task,
        key: &[u8],
        write: &Write,
    ) -> Result<(), Failure> {
        let partition = task.partition;
        if self.amnesia {
            return Err(Failure::NotAnOwner);
        }
        // Other replicas would reject this write, and every later one to the cell.
        let slot = self.partitions[usize::from(partition.number())].as_ref();
        if slot.is_some_and(|slot| write.goes_beyond(&Horizon::at(step.now.wall_ms, &slot.roster))) {
            let why = "BADCONTEXT the context names an incarnation that cannot have started: read the key again";
            return Err(Failure::Application(why.as_bytes().into()));
        }
        let stands_in = !self.is_replica(partition);
        let (limit_bytes, room_bytes) =
            (self.settings.stand_in_bytes, if stands_in { self.room_to_stand_in() } else { 0 });
        if stands_in && room_bytes == 0 {
            self.refused_to_stand_in += 1;
            return Err(Failure::StandInFull { limit_bytes });
        }
        let moment = Moment { is_blind: !self.may_read(task.route()), ..self.moment(step.now) };
        let procedures = Arc::clone(&self.procedures);
        let order = Order { write, moment, procedures: procedures.as_ref() };
        let may_be_job = !moment.is_blind && !matches!(write, Write::Call(call) if !procedures.may_become_job(&call.0));
        let budget = self.budget(step, partition).filter(|_| may_be_job);
        let outcome = self.attempt(step, partition, budget, |p, txn| {
            if let Write::Call(call) = write {
                txn.expect(call.0.len() as u64 / CALL_BYTES_PER_RECORD)?;
            }
            let (written, changes) = match task.tells {
                Exposure::Values => p.write(txn, key, &order)?,
                Exposure::Events => p.show_all_within(|p| p.write(txn, key, &order))?,
            };
            if stands_in && !changes.is_empty() {
                let bytes = bytes_of(&changes);
                if bytes > room_bytes {
                    return Err(Failure::StandInFull { limit_bytes });
                }
                p.count_standing(bytes);
            }
            Ok::<_, Failure>((written, changes))
        });
        self.refused_to_stand_in += u64::from(matches!(outcome, Err(Failure::StandInFull { .. })));
        let (written, changes) = outcome?;
        self.replicate(step, task, written, changes, Vec::new())
    }

    /// Sends the delta of an applied write to the other replicas, and answers once a quorum has it. A job has made
    /// `copies` of it beforehand.
    pub(super) fn replicate(
        &mut self,
        step: &mut Step<'_>,
        task: Task,
        mut written: Written,
        changes: Vec<Change>,
        copies: Vec<Vec<Change>>,
    ) -> Result<(), Failure> {
        let Task { origin, partition, need, .. } = task;
        let minted = self.partitions[usize::from(partition.number())].as_ref().map_or(0, |slot| slot.minted());
        if minted > MAX_RUN_EVENTS / 2 && !std::mem::replace(&mut self.amnesia, true) {
            step.out.push(Action::Amnesia(None));
        }
        // A node with a partial copy cannot know that there was nothing to change.
        if changes.is_empty() && !self.may_read(task.route()) {
            return Err(self.no_quorum(partition, need, Vec::new(), false));
        }
        written.seen = self.seen(partition, task.keeps_session);
        let seq = self.batch_of(partition);
        let asked = if need.on_disk > 0 { AckLevel::Disk } else { AckLevel::Memory };
        let medium = self.promised(asked);
        let until = self.held_until(medium, seq);
        let others = self.told(task);
        if !changes.is_empty() && self.view.as_ref().is_some_and(|view| view.has_zones()) {
            self.lag.weigh(&changes);
            self.send_to_other_zones(step, task.route(), &changes);
        }
        let is_reachable = |node: &NodeId| self.view.as_ref().is_some_and(|view| view.alive.contains(node));
        if !changes.is_empty() && !others.iter().any(is_reachable) {
            self.note_sole_write(partition);
        }
        // Previous owners that may still be serving get no delta, but a strict write waits for them.
        let is_alone = others.is_empty() && (!need.strict || self.formers_on(task.route()).is_empty());
        if changes.is_empty() || (need.greatest() == 1 && is_alone) {
            // If nothing changed, the receipt names the node that decided so.
            let part = self.part_of(self.me.node, partition);
            written.receipt = Receipt { holders: vec![Holder { node: self.me.node, part, medium }] };
            self.release(step, until, origin.answer(Answer::Written(written)));
            return Ok(());
        }
        // Deltas are sent in parallel with the local flush.
        if let (Some((counting, Share::Counts)), Origin::Node(_, ticket, _)) = (task.shared, origin)
            && others.contains(&counting)
            // A large value queues behind bulk traffic; a short answer does not.
            && copies.is_empty()
            && bytes_of(&changes) < COUNTED_BYTES
        {
            for node in others.into_iter().filter(|node| *node != counting) {
                let delta = Message::DeltaFor(counting, ticket, partition, asked, changes.clone());
                step.out.push(Action::Send(node, delta));
            }
            let holds = self.waits_for(until).is_none();
            if holds {
                let part = self.part_of(self.me.node, partition);
                written.receipt.note(Holder { node: self.me.node, part, medium });
            }
            let delta = Message::DeltaWritten(ticket, partition, asked, Box::new(written), changes);
            step.out.push(Action::Send(counting, delta));
            if !holds {
                self.say_held(step, counting, ticket, partition, asked);
            }
            return Ok(());
        }
        let ticket = self.ticket();
        let rest = std::iter::repeat_n(changes, others.len().saturating_sub(copies.len()));
        let deltas = copies.into_iter().chain(rest).map(|changes| Message::Delta(ticket, partition, asked, changes));
        step.out.extend(others.into_iter().zip(deltas).map(|(node, delta)| Action::Send(node, delta)));
        let weight = self.scales.reserve_if_large(written.said.0.len());
        self.pending.insert(ticket, Pending { weight, ..task.pending(step, Awaited::Write(Box::new(written))) });
        self.say_held(step, self.me.node, ticket, partition, asked);
        Ok(())
    }

    /// Returns the quorum of a forwarded write if this node counts the acknowledgements itself. That saves two
    /// messages, and the client is answered even if the coordinator fails after sending the delta.
    ///
    /// This node must be a readable owner, and two nodes must suffice, because the third may run a release that
    /// acknowledges only to the coordinator. Strict and session writes depend on the coordinator's view or clock, so it
    /// counts those.
    pub(super) fn need_counted_here(&self, request: &Request) -> Option<Need> {
        let is_plain = request.quorum.kind == QuorumKind::Sloppy && request.session.is_none();
        let view = self.view.as_ref().filter(|_| is_plain && self.may_read(request.route()))?;
        let need = request.quorum.need(view.on(request.route()).majority());
        (need.greatest() <= 2).then_some(need)
    }

    /// Handles the result and delta of a forwarded write.
    pub(in crate::core) fn on_written(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        ticket: Ticket,
        (partition, medium): (PartitionId, AckLevel),
        mut written: Box<Written>,
        changes: Vec<Change>,
    ) {
        let holders = std::mem::take(&mut written.receipt.holders);
        if let Some(pending) = self.pending.get_mut(&ticket)
            && matches!(pending.what, Awaited::Forwarded { to, read: None, .. } if to == from)
        {
            pending.what = Awaited::Write(written);
            self.note_executed(partition, ticket);
        }
        for holder in holders {
            self.on_held(step, holder.node, ticket, holder.medium, None);
        }
        self.on_delta(step, (from, self.me.node), ticket, partition, medium, changes);
    }

    /// Returns the recipients of a write: all other replicas on its route, reachable or not, and the stand-ins.
    pub(super) fn told(&self, task: Task) -> Nodes {
        let Some(view) = &self.view else { return Nodes::new() };
        let replicas = view.on(task.route());
        let stand_ins = view.stand_ins_on(task.route()).into_iter().filter(|node| !replicas.contains(*node));
        replicas.all().chain(stand_ins).filter(|node| *node != self.me.node).collect()
    }

    /// Records that a node, possibly this one, holds a write under the given placement. For a strict write that must be
    /// this node's placement, because new owners may have bootstrapped from that node's earlier state.
    pub(in crate::core) fn on_held(
        &mut self,
        step: &mut Step<'_>,
        by: NodeId,
        ticket: Ticket,
        medium: AckLevel,
        placement: Option<u64>,
    ) {
        let Some(pending) = self.pending.get_mut(&ticket) else { return };
        match placement.filter(|theirs| pending.need.strict && *theirs != pending.placement) {
            // A replica's acknowledgement of a forwarded write may arrive before the coordinator's result.
            _ if !matches!(pending.what, Awaited::Write(_) | Awaited::Forwarded { read: None, .. }) => {}
            Some(theirs) => pending.elsewhere.push((by, theirs, medium)),
            None => self.took_part(step, by, ticket, medium),
        }
    }

    /// Moves pending strict writes to the current placement. Only acknowledgements given under it count.
    pub(in crate::core) fn go_on_under_this_placement(&mut self, step: &mut Step<'_>) {
        let Some(placement) = self.view.as_ref().map(|view| view.placement) else { return };
        let me = self.me.node;
        let is_bound = |pending: &Pending| pending.need.strict && matches!(pending.what, Awaited::Write(_));
        let mut said = Vec::new();
        for (ticket, pending) in &mut self.pending {
            if is_bound(pending) && pending.placement != placement {
                pending.placement = placement;
                pending.receipt.holders.retain(|holder| holder.node == me);
                pending.being_filled.clear();
                let (now, later): (Vec<_>, Vec<_>) =
                    pending.elsewhere.drain(..).partition(|(_, theirs, _)| *theirs == placement);
                pending.elsewhere = later;
                said.extend(now.into_iter().map(|(by, _, medium)| (*ticket, by, medium)));
            }
        }
        for (ticket, by, medium) in said {
            self.took_part(step, by, ticket, medium);
        }
    }

    /// Re-evaluates the pending writes of a partition.
    pub(in crate::core) fn settle_writes_of(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let of_it = |pending: &Pending| pending.partition == partition && matches!(pending.what, Awaited::Write(_));
        let tickets: Vec<Ticket> =
            self.pending.iter().filter(|(_, pending)| of_it(pending)).map(|(ticket, _)| *ticket).collect();
        for ticket in tickets {
            self.settle_one(step, ticket);
        }
    }
}
