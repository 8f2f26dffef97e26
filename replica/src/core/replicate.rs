//! The replica's side of a request: applies deltas and returns the state of keys.

use crate::core::durability::{Held, Until};
use crate::core::{Action, Core, Step};
use crate::id::{NodeId, PartitionId};
use crate::message::{Change, Message, Ticket};
use crate::operation::{Failure, Read};
use crate::partition::Joined;
use crate::quorum::AckLevel;

impl Core {
    /// Applies a delta, and acknowledges it to the node that counts the quorum.
    pub(super) fn on_delta(
        &mut self,
        step: &mut Step<'_>,
        (from, counting): (NodeId, NodeId),
        ticket: Ticket,
        partition: PartitionId,
        medium: AckLevel,
        changes: Vec<Change>,
    ) {
        // Reject deltas of a fenced incarnation, so that it can be closed. Anti-entropy brings its last writes.
        let slot = self.partitions[usize::from(partition.number())].as_ref();
        if slot.is_some_and(|slot| changes.iter().any(|change| slot.roster.has_fenced(&change.dot.actor))) {
            return;
        }
        let standing_bytes = if self.is_replica(partition) { 0 } else { bytes_of(&changes) };
        if standing_bytes > 0 && standing_bytes > self.room_to_stand_in() {
            self.refused_to_stand_in += 1;
            return match counting {
                _ if ticket == Ticket::NOBODY => {}
                counting if counting == self.me.node => self.on_nothing(step, counting, ticket),
                counting => step.out.push(Action::Send(counting, Message::DeltaRefused(ticket, partition))),
            };
        }
        for entry in changes.iter().filter_map(|change| change.entry.as_ref()) {
            self.follow_writer(step, from, entry.at);
        }
        if self.view.as_ref().is_some_and(|view| view.has_zones()) {
            self.lag.weigh(&changes);
        }
        let budget = self.budget(step, partition).filter(|_| standing_bytes == 0);
        let taken = self.attempt(step, partition, budget, |p, txn| {
            if standing_bytes > 0 && changes.iter().any(|change| !p.clock().contains(&change.dot)) {
                p.count_standing(standing_bytes);
            }
            txn.expect(changes.len() as u64)?;
            Ok(p.incorporate(txn, &changes)?)
        });
        let acknowledge = move |core: &mut Core, step: &mut Step<'_>, taken: Result<Joined, Failure>| match taken {
            Ok(joined) => {
                core.report(step, from, joined);
                core.say_held(step, counting, ticket, partition, medium);
            }
            Err(Failure::Store(error)) => step.out.push(Action::Alarm(format!("partition {partition}: {error}"))),
            Err(_) => {}
        };
        if taken.is_ok() || !step.is_exhausted {
            return acknowledge(self, step, taken);
        }
        // A discarded delta is lost like any message: anti-entropy brings its events.
        self.start_job(
            partition,
            (),
            move |(), p, txn| Ok(p.incorporate(txn, &changes)?),
            move |core, step, (), taken| taken.into_iter().for_each(|taken| acknowledge(core, step, taken)),
        );
    }

    /// Acknowledges a write to the counting node, possibly this one, once the partition's last batch is durable enough.
    pub(super) fn say_held(
        &mut self,
        step: &mut Step<'_>,
        counting: NodeId,
        ticket: Ticket,
        partition: PartitionId,
        asked: AckLevel,
    ) {
        if ticket == Ticket::NOBODY {
            return;
        }
        let medium = self.promised(asked);
        let until = self.held_until(medium, self.batch_of(partition));
        if counting != self.me.node {
            let placement = self.view.as_ref().map_or(0, |view| view.placement);
            let held = Message::HeldUnder(ticket, partition, medium, placement);
            self.release(step, until, Action::Send(counting, held));
        } else if let Some(seq) = self.waits_for(until) {
            self.hold(seq, Held::OwnWrite(ticket, medium));
        } else {
            self.on_held(step, self.me.node, ticket, medium, None);
        }
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of the message")]
    pub(super) fn on_fetch(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        ticket: Ticket,
        partition: PartitionId,
        key: &[u8],
        read: &Read,
        digest: u64,
    ) {
        let me = self.me.node;
        let serves = self.view.as_ref().is_some_and(|view| view.replicas(partition).serving.contains(&me));
        let counts = serves && self.can_be_read(partition);
        // A stand-in or bootstrapping node reports what it has, but never that a key is absent.
        let tells = counts || !serves;
        let looked = self.quietly(step, partition, |p, txn| {
            if !tells {
                return Ok(None);
            }
            let own = p.read_digest(txn, key, read)?;
            match own == digest {
                true if own == 0 && !counts => Ok(None),
                true => Ok(Some(None)),
                // Removals are still reported, though they do not count as an answer.
                false if own == 0 && !counts && !p.holds_anything() => Ok(None),
                false => Ok(p.view(txn, key, read)?.map(Some)),
            }
        });
        let reply = match looked.flatten() {
            None => Message::FetchedNothing(ticket, partition),
            // A node with another view may take this one for an owner.
            Some(state) if !serves => {
                let state = state.map(|view| Box::new((view.state, view.clock)));
                Message::FetchedAside(ticket, partition, state)
            }
            Some(None) => Message::FetchedSame(ticket, partition),
            Some(Some(view)) => Message::FetchedState(ticket, partition, Box::new(view.state), view.clock),
        };
        self.release(step, Until::Promised(self.batch_of(partition)), Action::Send(from, reply));
    }

    pub(super) fn on_inspect(
        &mut self,
        step: &mut Step<'_>,
        (from, ticket): (NodeId, Ticket),
        partition: PartitionId,
        key: &[u8],
        medium: AckLevel,
    ) {
        if let Some(report) = self.quietly(step, partition, |p, txn| p.explain(txn, key)) {
            let report = Box::new(self.told_of(report, medium));
            let said = Action::Send(from, Message::Inspected(ticket, partition, report));
            match medium {
                AckLevel::Memory => step.out.push(said),
                AckLevel::Disk => self.release(step, Until::OnDisk(self.batch_of(partition)), said),
            }
        }
    }
}

/// Estimates the stored size of changes.
pub(super) fn bytes_of(changes: &[Change]) -> u64 {
    let size = |change: &Change| {
        let place = change.place.name_bytes();
        let payload = match change.entry.as_ref().map(|entry| &entry.content) {
            Some(crdt::Content::Value { bytes, .. }) => bytes.len(),
            _ => 0,
        };
        let seen = change.seen.runs().count() + change.entry.as_ref().map_or(0, |entry| entry.content.seen().len());
        (64 + 2 * place + payload + 32 * seen) as u64
    };
    changes.iter().map(size).sum()
}
