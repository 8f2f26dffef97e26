//! Handles the items of a bundle. Anything but the usual case becomes the ordinary message that the item stands for.

use crate::core::bundles::MemberIndex;
use crate::core::coordinate::Caller;
use crate::core::{Action, Core, Durability, Origin, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::message::claims::Limit as _;
use crate::message::{Change, IncarnationLimit, Message};
use crate::operation::Operation;
use crate::pack::ActorTable;
use crate::pack::bundle::{Delta, Item, Items, Kind, Recipient, Reply};
use crate::partition::Partition;
use crate::quorum::AckLevel;
use crate::store::Txn;

/// Tells whether a forwarded request on this stored key may be executed at once. The flag is set for a write.
pub(in crate::core) type Admits<'a> = dyn FnMut(PartitionId, &[u8], bool) -> bool + 'a;

impl Core {
    /// See [`Turn::receive`](crate::Turn::receive).
    pub(in crate::core) fn receive_items(
        &mut self,
        turn: &mut TurnState<'_>,
        (from, items): (NodeId, &mut Items<'_>),
        waited_ms: u64,
        admits: &mut Admits<'_>,
    ) -> Option<Message> {
        self.hedges.clear_slow(from);
        let sender = self.bundles.index_of(from);
        while let Some(item) = items.take_next() {
            let actors = &items.actors;
            let is_handled = |item: &Item<'_>| match (item.replies(), sender) {
                (Some((reply, tickets)), _) => {
                    tickets.for_each(|ticket| self.on_reply(turn, (from, sender), ticket, reply));
                    true
                }
                (None, _) if item.kind == Kind::Digest => {
                    self.on_coordinator_digest(turn, from, item.ticket, item.digest());
                    true
                }
                (None, None) => false,
                (None, Some(sender)) => match item.kind {
                    Kind::Write => self.take_write(turn, from, (item, actors), waited_ms, admits),
                    Kind::Read if item.timeout_ms() <= waited_ms => false,
                    Kind::Read | Kind::Check => self.take_check(turn, sender, (item, actors), admits),
                    _ => item.delta(actors).is_ok_and(|delta| self.take_delta(turn, sender, item, delta)),
                },
            };
            if item.as_ref().is_ok_and(is_handled) {
                continue;
            }
            match item.and_then(|item| item.to_message(from, actors)) {
                Ok(message) => return Some(message),
                Err(error) => turn.out.push(Action::Alarm(format!("ignored a message from node {from}: {error}"))),
            }
        }
        None
    }

    /// Executes a forwarded write. A call goes to the shell instead, since it may take long, or name further keys.
    #[inline]
    fn take_write(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        (item, actors): (&Item<'_>, &ActorTable),
        waited_ms: u64,
        admits: &mut Admits<'_>,
    ) -> bool {
        let Ok(mut request) = item.request(actors).map(Box::new) else { return false };
        let is_call = matches!(request.operation, Operation::Write(crate::operation::Write::Call(_)));
        let left_ms = item.timeout_ms().saturating_sub(waited_ms);
        request.timeout_ms = Some(left_ms as u32);
        let caller = Caller::CountsAcks(Origin::Node(from, item.ticket, item.partition));
        let Some(plan) = self.plan_fast(&request).filter(|_| !is_call && left_ms > 0) else { return false };
        admits(item.partition, &request.key, true) && self.start_fast(turn, caller, plan, request).is_ok()
    }

    /// Replies to a read whose digest matches, or whose sender may only lack the deltas that are on their way.
    #[inline]
    fn take_check(
        &mut self,
        turn: &mut TurnState<'_>,
        sender: MemberIndex,
        (item, actors): (&Item<'_>, &ActorTable),
        admits: &mut Admits<'_>,
    ) -> bool {
        let partition = item.partition;
        let is_coordinator = item.kind == Kind::Read;
        let counts = self.bundles.owners(partition).is_some_and(|owners| owners.position(sender).is_some())
            && if is_coordinator { self.is_current(partition) } else { self.can_be_read_now(partition) };
        let (true, Some(local), Some((key, digest))) =
            (counts, self.partitions.get(partition), item.key_and_digest(actors))
        else {
            return false;
        };
        // The coordinator's clock decides what has expired.
        let now_ms = if is_coordinator { turn.now.wall_ms } else { 0 };
        let Ok(Some(own_digest)) = local.plain_digest(&Txn::new(turn.store, &self.table), key, now_ms) else {
            return false;
        };
        // A digest cannot wait for a flush, because later deltas would pass it.
        let may_send_digest = is_coordinator && self.sends_digests && self.settings.durability != Durability::Flushed;
        if (own_digest != digest && !may_send_digest) || (is_coordinator && !admits(partition, key, false)) {
            return false;
        }
        let about = (partition, item.ticket);
        if own_digest == digest {
            self.reply_when_durable(sender, about, Reply::Matches, turn);
        } else {
            self.bundles
                .add((sender, partition), |bundle, delta| bundle.add_digest(about, own_digest, &mut delta.actors));
            self.bundles.send_if_full(turn.out);
        }
        true
    }

    /// Applies and acknowledges a new delta of the sender's current incarnation, if nothing has to wait.
    #[inline]
    fn take_delta(&mut self, turn: &mut TurnState<'_>, sender: MemberIndex, item: &Item<'_>, delta: Delta<'_>) -> bool {
        let Delta { recipient, needs, mut changes } = delta;
        let Item { partition, ticket, .. } = *item;
        let (author, first) = (self.bundles.members[usize::from(sender)].actor, changes.next);
        let is_next = |local: &Partition| {
            local.cluster.is_replica
                && !local.has_waiting()
                && needs.as_deref().map_or_else(|| local.follows(&first), |needs| local.are_met(needs, &first))
        };
        let acks_to = match recipient {
            Recipient::AcksToSender => Some(sender),
            Recipient::AcksTo(node) => self.bundles.index_of(node).filter(|_| node != self.me.node),
            Recipient::Forwarder(..) => self.is_forwarded_to(sender, partition, ticket).then_some(sender),
        };
        let is_usual = first.actor == author
            && author.node != self.me.node
            && !self.jobs.is_busy(partition)
            && self.partitions.get(partition).is_some_and(is_next);
        let Some(acks_to) = acks_to.filter(|_| is_usual) else { return false };
        let wall_ms = turn.now.wall_ms;
        let is_valid = |local: &Partition, change: &Change| {
            change.is_well_formed()
                && !local.last_event().is_before_change(change)
                && !IncarnationLimit::at(wall_ms, &local.cluster.roster).is_before_change(change)
        };
        let budget = self.record_budget(turn, partition);
        let applied =
            self.transact_within(turn, partition, budget, |p, txn| p.apply_packed(txn, &mut changes, is_valid));
        let Ok((merged, latest)) = applied else { return false };
        let last_counter = changes.next.counter - 1;
        self.observe_writer_hlc(turn, author.node, latest);
        if self.view.as_ref().is_some_and(|view| view.has_zones()) {
            self.zone_lag_samples.record_packed(last_counter + 1 - first.counter, item.len());
        }
        if !merged.merge_notes.is_empty() || merged.reused_dot.is_some() {
            self.report_merges(turn, author.node, merged);
        }
        match recipient {
            Recipient::Forwarder(outcome, level) => {
                self.on_forwarded_outcome(turn, (sender, level), ticket, (outcome, (first, last_counter)));
            }
            _ => {
                let level = self.granted_ack_level(AckLevel::Memory);
                self.reply_when_durable(acks_to, (partition, ticket), Reply::Held(level), turn);
            }
        }
        self.resume_waiters(turn, partition);
        true
    }
}
