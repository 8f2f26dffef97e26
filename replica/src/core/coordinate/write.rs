//! Coordinating writes: applied here, sent to every owner and to those that stand in, answered when enough hold it.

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

/// Writes of at least so much are counted by the coordinator: their deltas are long messages.
pub(super) const COUNTED_BYTES: u64 = 32 * 1024;

impl Core {
    /// # Errors
    /// Why it cannot be: nothing has changed then.
    pub(super) fn coordinate_write(
        &mut self,
        step: &mut Step<'_>,
        task: Task,
        key: &[u8],
        write: &Write,
    ) -> Result<(), Failure> {
        let Task { origin, partition, need, .. } = task;
        if self.amnesia {
            return Err(Failure::NotAnOwner);
        }
        // No other replica would take it, nor anything of this cell ever again.
        let slot = self.partitions[usize::from(partition.number())].as_ref();
        if slot.is_some_and(|slot| write.goes_beyond(&Horizon::at(step.now.wall_ms, &slot.roster))) {
            let why = "BADCONTEXT it speaks of a run of a node that cannot have begun: read again";
            return Err(Failure::Application(why.as_bytes().into()));
        }
        let stands_in = !self.is_replica(partition);
        let (limit_bytes, room_bytes) =
            (self.settings.stand_in_bytes, if stands_in { self.room_to_stand_in() } else { 0 });
        if stands_in && room_bytes == 0 {
            self.refused_to_stand_in += 1;
            return Err(Failure::StandInFull { limit_bytes });
        }
        let moment = Moment { is_blind: !self.may_read(partition), ..self.moment(step.now) };
        let procedures = Arc::clone(&self.procedures);
        let order = Order { write, moment, procedures: procedures.as_ref() };
        let outcome = self.on_partition(step, partition, |p, txn| {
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
        let (mut written, changes) = outcome?;
        let minted = self.partitions[usize::from(partition.number())].as_ref().map_or(0, |slot| slot.minted());
        if minted > MAX_RUN_EVENTS / 2 && !std::mem::replace(&mut self.amnesia, true) {
            step.out.push(Action::Amnesia(None));
        }
        // Who has not all of the partition knows what it has done, and nothing of what there was not to do.
        if changes.is_empty() && !self.may_read(partition) {
            return Err(self.no_quorum(partition, need, Vec::new(), false));
        }
        written.seen = self.seen(partition, task.keeps_session);
        let seq = self.batch_of(partition);
        let asked = if need.on_disk > 0 { AckLevel::Disk } else { AckLevel::Memory };
        let medium = self.promised(asked);
        let until = self.held_until(medium, seq);
        let others = self.told(task);
        // Those who take themselves for owners still are asked for nothing, and waited for.
        let is_alone = others.is_empty() && (!need.strict || self.formers.of(partition).is_empty());
        if changes.is_empty() || (need.greatest() == 1 && is_alone) {
            // Where there was nothing to do, it says who found that.
            let part = self.part_of(self.me.node, partition);
            written.receipt = Receipt { holders: vec![Holder { node: self.me.node, part, medium }] };
            self.release(step, until, origin.answer(Answer::Written(written)));
            return Ok(());
        }
        // All leaves in parallel with the own flush.
        if let (Some((counting, Share::Counts)), Origin::Node(_, ticket, _)) = (task.shared, origin)
            && others.contains(&counting)
            // A long value waits behind what fills replicas; a short answer does not.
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
        let copies = std::iter::repeat_n(changes, others.len());
        let deltas = copies.map(|changes| Message::Delta(ticket, partition, asked, changes));
        step.out.extend(others.into_iter().zip(deltas).map(|(node, delta)| Action::Send(node, delta)));
        let weight = self.scales.weigh_if_large(written.said.0.len());
        self.pending.insert(ticket, Pending { weight, ..task.pending(step, Awaited::Write(Box::new(written))) });
        self.say_held(step, self.me.node, ticket, partition, asked);
        Ok(())
    }

    /// How many have to hold a write that is passed on, if this node counts them: its client is answered two messages
    /// earlier then, and also if the coordinator is gone by that time.
    ///
    /// It does where it is an owner like others, and where the two of them are enough: the third may be of a release that
    /// tells the coordinator only. What has to be told by the coordinator's picture, or clock, the coordinator tells.
    pub(super) fn need_counted_here(&self, request: &Request) -> Option<Need> {
        let is_plain = request.quorum.kind == QuorumKind::Sloppy && request.session.is_none();
        let view = self.view.as_ref().filter(|_| is_plain && self.may_read(request.partition))?;
        let need = request.quorum.need(view.replicas(request.partition).majority());
        (need.greatest() <= 2).then_some(need)
    }

    /// What came of a write that was passed on.
    pub(in crate::core) fn on_written(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        ticket: Ticket,
        (partition, medium): (PartitionId, AckLevel),
        mut written: Box<Written>,
        changes: &[Change],
    ) {
        let holders = std::mem::take(&mut written.receipt.holders);
        if let Some(pending) = self.pending.get_mut(&ticket)
            && matches!(pending.what, Awaited::Forwarded { to, read: None, .. } if to == from)
        {
            pending.what = Awaited::Write(written);
            self.note_carried_out(partition, ticket);
        }
        for holder in holders {
            self.on_held(step, holder.node, ticket, holder.medium, None);
        }
        self.on_delta(step, (from, self.me.node), ticket, partition, medium, changes);
    }

    /// Who is told of a write: every replica, whether it seems to answer or not, and those that stand in.
    fn told(&self, task: Task) -> Nodes {
        let Some(view) = &self.view else { return Nodes::new() };
        let replicas = view.replicas(task.partition);
        let stand_ins = view.stand_ins(task.partition).into_iter().filter(|node| !replicas.contains(*node));
        replicas.all().chain(stand_ins).filter(|node| *node != self.me.node).collect()
    }

    /// A node (perhaps this one) holds a write, and lives by these decisions on who owns what, if it says so. For a
    /// strict write they have to be those by which this node lives: others may have been filled since by what that node
    /// had before.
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
            // Who holds a write that was passed on may say so before the coordinator does.
            _ if !matches!(pending.what, Awaited::Write(_) | Awaited::Forwarded { read: None, .. }) => {}
            Some(theirs) => pending.elsewhere.push((by, theirs, medium)),
            None => self.took_part(step, by, ticket, medium),
        }
    }

    /// Strict writes that began under other decisions on who owns what go on under those of now: who holds them has to
    /// say so by these.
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

    /// The writes to a partition that wait: perhaps they need not any more.
    pub(in crate::core) fn settle_writes_of(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let of_it = |pending: &Pending| pending.partition == partition && matches!(pending.what, Awaited::Write(_));
        let tickets: Vec<Ticket> =
            self.pending.iter().filter(|(_, pending)| of_it(pending)).map(|(ticket, _)| *ticket).collect();
        for ticket in tickets {
            self.settle_one(step, ticket);
        }
    }
}
