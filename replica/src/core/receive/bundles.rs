//! Handles the items of a bundle. Anything but the usual case becomes the ordinary message that the item stands for.
//!
//! Each `take_` function returns whether it has handled its item. If not, the ordinary message does the work.

use crate::core::Action;
use crate::core::coordinate::{Caller, Origin};
use crate::core::local::turn_state::TurnState;
use crate::core::receive::Receiver;
use crate::core::replicate::bundles::MemberIndex;
use crate::id::{Dot, NodeId, PartitionId};
use crate::message::claims::Limit as _;
use crate::message::{Change, IncarnationLimit, Message};
use crate::operation::Operation;
use crate::pack::ActorTable;
use crate::pack::bundle::{Delta, Item, Items, Kind, Recipient};
use crate::partition::Partition;
use crate::quorum::AckLevel;
use crate::vector_clock::Context;

/// Tells whether a forwarded request on this stored key may be executed at once. The flag is set for a write.
pub(in crate::core) type Admits<'a> = dyn FnMut(PartitionId, &[u8], bool) -> bool + 'a;

/// The sender of a bundle, and how long the bundle has waited on this node.
#[derive(Clone, Copy)]
struct Arrival {
    from: NodeId,
    /// `None` if the sender is not among the members of the bundles.
    sender: Option<MemberIndex>,
    waited_ms: u64,
}

impl Receiver<'_> {
    /// See [`Turn::receive`](crate::Turn::receive).
    pub(in crate::core) fn receive_items(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        items: &mut Items<'_>,
        waited_ms: u64,
        admits: &mut Admits<'_>,
    ) -> Option<Message> {
        self.coordinator.note_message_from(from);
        let arrival = Arrival { from, sender: self.replication.bundles.index_of(from), waited_ms };
        while let Some(item) = items.take_next() {
            let actors = &items.actors;
            if let Ok(item) = &item
                && self.take_item(turn, arrival, item, actors, admits)
            {
                continue;
            }
            match item.and_then(|item| item.to_message(from, actors)) {
                Ok(message) => return Some(message),
                Err(error) => turn.out.push(Action::Alarm(format!("ignored a message from node {from}: {error}"))),
            }
        }
        None
    }

    /// Handles one item according to its kind.
    #[inline]
    fn take_item(
        &mut self,
        turn: &mut TurnState<'_>,
        arrival: Arrival,
        item: &Item<'_>,
        actors: &ActorTable,
        admits: &mut Admits<'_>,
    ) -> bool {
        let Arrival { from, sender, waited_ms } = arrival;
        if let Some((level, tickets)) = item.replies() {
            for ticket in tickets {
                self.coordinator().on_reply(turn, from, sender, ticket, level);
            }
            return true;
        }
        if item.kind == Kind::Clock {
            let Ok(report) = item.clock(actors) else { return false };
            return self.coordinator().on_bundled_clock(turn, from, item.partition, item.ticket, &report);
        }
        // The other items are answered in a bundle, and only a member has one.
        let Some(sender) = sender else { return false };
        match item.kind {
            Kind::Write => self.take_write(turn, from, item, actors, waited_ms, admits),
            Kind::Executed => {
                let Ok(executed) = item.executed(actors) else { return false };
                self.coordinator.keep_outcome(turn.now.mono_ms, item.partition, executed);
                true
            }
            Kind::ClockQuery | Kind::CoordinatorQuery => self.take_clock_query(turn, sender, item, admits),
            Kind::SummaryQuery => {
                let Ok(extent) = item.extent() else { return false };
                self.coordinator().on_summary_query(turn, sender, item.partition, item.ticket, extent);
                true
            }
            Kind::Summary => {
                let Ok(report) = item.summary(actors) else { return false };
                self.coordinator().on_summary(turn, sender, item.ticket, &report);
                true
            }
            _ => match item.delta(actors) {
                Ok(delta) => self.take_delta(turn, sender, item, delta),
                Err(_) => false,
            },
        }
    }

    /// Executes a forwarded write. A call goes to the shell instead, since it may take long, or name further keys.
    #[inline]
    fn take_write(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        item: &Item<'_>,
        actors: &ActorTable,
        waited_ms: u64,
        admits: &mut Admits<'_>,
    ) -> bool {
        let Ok(mut request) = item.request(actors).map(Box::new) else { return false };
        let is_call = matches!(request.operation, Operation::Write(crate::operation::Write::Call(_)));
        // The sender's timeout has been running while the bundle waited here.
        let left_ms = item.timeout_ms().saturating_sub(waited_ms);
        request.timeout_ms = Some(left_ms as u32);
        let caller = Caller::CountsAcks(Origin::Node(from, item.ticket, item.partition));
        let Some(plan) = self.coordinator().plan_fast(&request) else { return false };
        if self.coordinator.has_earlier_request(caller.origin(), item.partition) {
            return false;
        }
        if is_call || left_ms == 0 || !admits(item.partition, &request.key, true) {
            return false;
        }
        self.coordinator().start_fast(turn, caller, plan, request).is_ok()
    }

    /// Sends this node's clock for another owner's read. It follows the deltas that are on their way to that owner.
    #[inline]
    fn take_clock_query(
        &mut self,
        turn: &mut TurnState<'_>,
        sender: MemberIndex,
        item: &Item<'_>,
        admits: &mut Admits<'_>,
    ) -> bool {
        let Item { partition, ticket, .. } = *item;
        let is_from_owner =
            self.replication.bundles.owners(partition).is_some_and(|owners| owners.position(sender).is_some());
        if !is_from_owner || !self.local.can_be_read_now(partition) {
            return false;
        }
        let reader = if item.kind == Kind::CoordinatorQuery {
            self.local.me.node
        } else {
            self.replication.bundles.node(sender)
        };
        if self.coordinator.hides_decision_from(reader, partition.into()) {
            return false;
        }
        if item.kind == Kind::CoordinatorQuery {
            // The clock stands for the read itself, so every earlier request of its sender must have been executed here.
            let origin = Origin::Node(self.replication.bundles.node(sender), ticket, partition);
            let is_in_order =
                self.coordinator().is_current(partition) && !self.coordinator.has_earlier_request(origin, partition);
            if !is_in_order || !admits(partition, item.body(), false) {
                return false;
            }
        }
        let Some(copy) = self.local.partitions.get(partition) else { return false };
        self.replication.bundles.add(sender, partition, |bundle, delta| {
            bundle.add_clock(partition, ticket, copy.clock(), copy.checksum(), turn.now.wall_ms, &mut delta.actors);
        });
        self.replication.bundles.send_if_full(turn.out);
        true
    }

    /// Applies and acknowledges a new delta of the sender's current incarnation, if nothing has to wait.
    #[inline]
    fn take_delta(&mut self, turn: &mut TurnState<'_>, sender: MemberIndex, item: &Item<'_>, delta: Delta<'_>) -> bool {
        let Delta { recipient, dependencies, mut changes } = delta;
        let Item { partition, ticket, .. } = *item;
        let author = self.replication.bundles.members[usize::from(sender)].actor;
        let first = changes.next;
        let acks_to = match recipient {
            Recipient::AcksToSender => Some(sender),
            Recipient::AcksTo(node) if node != self.local.me.node => self.replication.bundles.index_of(node),
            Recipient::Forwarder(..) if self.coordinator().is_forwarded_to(sender, partition, ticket) => Some(sender),
            Recipient::AcksTo(_) | Recipient::Forwarder(..) => None,
        };
        let Some(acks_to) = acks_to else { return false };
        // Another incarnation may be fenced, which the ordinary path checks.
        if first.actor != author || author.node == self.local.me.node {
            return false;
        }
        if !self.can_apply_at_once(partition, dependencies.as_deref(), &first) {
            return false;
        }

        // The changes join this turn's batch, which the shell stores. If one fails, all are rolled back.
        let wall_ms = turn.now.wall_ms;
        let is_valid = |copy: &Partition, change: &Change| {
            change.is_well_formed()
                && !copy.last_event().is_before_change(change)
                && !IncarnationLimit::at(wall_ms, &copy.cluster.roster).is_before_change(change)
        };
        let budget = self.local.record_budget(turn, partition);
        let applied = self
            .local
            .transact_within(turn, partition, budget, |copy, txn| copy.apply_packed(txn, &mut changes, is_valid));
        let Ok((merged, latest)) = applied else { return false };
        let last_counter = changes.next.counter - 1;
        self.local.observe_writer_hlc(turn, author.node, latest);
        if self.local.view.as_ref().is_some_and(|view| view.has_zones()) {
            self.replication.sample_packed(last_counter + 1 - first.counter, item.len());
        }
        if !merged.merge_notes.is_empty() || merged.reused_dot.is_some() {
            turn.report_merges(author.node, merged);
        }

        match recipient {
            // This node has forwarded the write, so it counts the acknowledgements, including its own.
            Recipient::Forwarder(outcome, level) => {
                self.coordinator().on_forwarded_outcome(turn, sender, level, ticket, outcome, (first, last_counter));
            }
            Recipient::AcksToSender | Recipient::AcksTo(_) => {
                let level = self.local.granted_ack_level(AckLevel::Memory);
                self.replication.reply_when_durable(self.local, turn, acks_to, partition, ticket, level);
            }
        }
        self.resume_waiters(turn, partition);
        true
    }

    /// Returns whether the delta that begins with `first` is next in causal order, on a replica where nothing else waits.
    #[inline]
    fn can_apply_at_once(&self, partition: PartitionId, dependencies: Option<&Context>, first: &Dot) -> bool {
        if self.local.jobs.is_busy(partition) || !self.local.has_room() {
            return false;
        }
        let Some(copy) = self.local.partitions.get(partition) else { return false };
        if !copy.cluster.is_replica || copy.has_waiting() {
            return false;
        }
        match dependencies {
            Some(dependencies) => copy.are_met(dependencies, first),
            None => copy.follows(first),
        }
    }
}
