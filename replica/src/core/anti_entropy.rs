//! Anti-entropy: replicas exchange clocks, pull missing events, bootstrap new owners, and drop copies that are no
//! longer needed. Nothing is sent once all replicas know that their clocks are equal.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::cluster::SILENCE_MS;
use crate::context::Context;
use crate::core::durability::Until;
use crate::core::in_flight::Asked;
use crate::core::{ANSWER_MS, Action, Core, Step};
use crate::id::{Actor, Incarnation, NodeId, PARTITIONS, PartitionId};
use crate::layout::View;
use crate::message::{ClockNote, Message, MissingKeys, StreamedRange};
use crate::partition::{Backlog, Peer};

/// A stream without progress for this long is restarted, possibly from another source.
const STREAM_MS: u64 = 600_000;

/// The most logs that are truncated per tick while their total size is over the limit.
const LOGS_PER_TICK: usize = 8;

/// Returns whether this node bootstraps a partition, and no majority of its serving owners is reachable.
fn bootstraps_without_majority(view: &View, partition: PartitionId) -> bool {
    let replicas = view.replicas(partition);
    let reachable = || replicas.serving.iter().copied().filter(|node| view.alive.contains(node)).collect::<Vec<_>>();
    replicas.filling.contains(&view.me) && !replicas.reached(&reachable(), replicas.majority())
}

impl Core {
    /// One comparison of a partition with its other replicas.
    pub(super) fn compare(&mut self, step: &mut Step<'_>, number: u16) {
        let (Some(view), Some(partition)) = (self.view.clone(), PartitionId::new(number)) else { return };
        if self.jobs.has(partition) {
            return;
        }
        self.ask_after_formers(step, &view, partition);
        self.probe_lag(&view, partition, Some(step.now.mono_ms));
        let Some(slot) = self.partitions[usize::from(number)].as_mut() else { return };
        slot.age(step.now.mono_ms);
        let me = self.me.node;
        let replicas = view.replicas(partition);
        let (owner, holds) = (replicas.contains(me), slot.holds_anything());
        let placement = view.placement_of(partition);
        if !owner && !holds {
            if slot.has_debris() {
                self.quietly(step, partition, |p, txn| p.drop_all(txn));
            }
            if view.members.nodes.get(&me).is_some_and(|own| own.filled.contains(partition)) {
                step.out.push(Action::Dropped(partition));
            }
            return;
        }
        slot.long_ago = match self.settings.over_after_ms {
            0 => Incarnation(u32::MAX),
            after_ms => Incarnation::by(step.now.wall_ms.saturating_sub(after_ms)),
        };
        if view.coordinator(partition) == Some(me) && slot.may_expire(step.now.wall_ms) {
            self.active_expiry.add(partition);
        }
        let Some(slot) = self.partitions[usize::from(number)].as_mut() else { return };
        let formers = if owner { self.formers.of(partition).clone() } else { BTreeSet::new() };
        slot.expire_questions(step.now.mono_ms, ANSWER_MS);
        if slot.awaits_stability() {
            self.quietly(step, partition, |p, txn| p.advance_stability(txn));
        }
        let Some(slot) = self.partitions[usize::from(number)].as_mut() else { return };
        if slot.may_strip() {
            self.quietly(step, partition, |p, txn| p.strip(txn));
        }
        let Some(slot) = self.partitions[usize::from(number)].as_mut() else { return };
        if slot.is_log_counted_in_part() {
            self.quietly(step, partition, |p, txn| p.count_log(txn));
        }
        self.settle_what_is_behind(&view, partition, step.now.mono_ms);
        if !replicas.serving.is_empty() && replicas.all().chain(formers.iter().copied()).all(|node| node == me) {
            return;
        }
        self.watch_stream(step, &view, partition);
        if let Some(slot) = self.partitions[usize::from(number)].as_mut()
            && slot.is_filling()
            && slot.inbound().is_none()
        {
            // The rest of an abandoned stream may have arrived by other means, and would then never be requested.
            let has_all_of =
                |node: &NodeId| slot.peers.get(node).is_some_and(|peer| slot.clock().has_all_of(&peer.clock));
            if !replicas.serving.is_empty() && replicas.serving.iter().filter(|node| **node != me).all(has_all_of) {
                slot.is_complete();
            }
        }
        let asked_of = self.partitions[usize::from(number)].iter().filter(|_| owner).flat_map(|slot| slot.asked_of());
        for node in asked_of.filter(|node| view.alive.contains(node)).collect::<Vec<_>>() {
            self.tell(step, &view, partition, node, true);
        }
        let to_close = self.partitions[usize::from(number)].iter().flat_map(|slot| slot.to_close());
        for (node, actor) in to_close.filter(|(node, _)| view.alive.contains(node)).collect::<Vec<_>>() {
            step.out.push(Action::Send(node, Message::Close(partition, actor)));
        }
        let is_orphaned = replicas.serving.is_empty();
        // A copy is dropped only on fresh reports.
        let may_let_go = !owner && replicas.filling.is_empty();
        let asks_all_members = is_orphaned || bootstraps_without_majority(&view, partition);
        let live_members = view.alive.iter().copied().filter(|_| asks_all_members);
        // If copies were lost, this node bootstraps from all the other holders.
        let is_filled_by_all = replicas.filling.contains(&me) && replicas.owners_with_lost() > replicas.owners();
        let former = replicas.former.iter().copied().filter(|_| is_filled_by_all);
        let others = replicas.all().chain(live_members).chain(formers.iter().copied()).chain(former);
        let others: BTreeSet<NodeId> = others.collect();
        for node in others.into_iter().filter(|node| *node != me && view.alive.contains(node)) {
            let Some(slot) = self.partitions[usize::from(number)].as_mut() else { return };
            let peer = slot.peers.get(&node);
            let is_unsure = slot.is_behind || slot.was_away || slot.awaits_reports();
            let wants_word = asks_all_members || may_let_go || is_filled_by_all || is_unsure;
            let known = peer.is_some_and(|peer| {
                let told = peer.told.as_ref().is_some_and(|(in_, told)| *in_ == placement && told == slot.clock());
                // A node that is not a replica receives no further writes.
                let is_covered = if owner { peer.clock == *slot.clock() } else { peer.clock.has_all_of(slot.clock()) };
                told && is_covered
                    && peer.placement == placement
                    && (peer.serves || !replicas.serving.contains(&node))
                    && (peer.counts_me || !owner)
                    && (peer.is_fresh || !wants_word)
            });
            if !known || formers.contains(&node) {
                self.tell(step, &view, partition, node, true);
            }
        }
        self.settle_ownership(step, partition);
        self.verify(step, partition);
    }

    /// Truncates the largest logs if their total size is over the limit. Data held as a stand-in has its own limit.
    pub(super) fn bound_logs(&mut self, step: &mut Step<'_>) {
        let slots = self.partitions.iter().flatten().filter(|slot| slot.is_replica() && !self.jobs.has(slot.id));
        let mut logs: Vec<(u64, PartitionId)> = slots.map(|slot| (slot.log_bytes(), slot.id)).collect();
        let mut all_bytes: u64 = logs.iter().map(|(bytes, _)| bytes).sum();
        self.logs_are_too_large = all_bytes > self.settings.log_bytes;
        if !self.logs_are_too_large {
            return;
        }
        logs.sort_unstable_by_key(|log| std::cmp::Reverse(*log));
        // Of some logs nothing can be forgotten yet.
        for (bytes, partition) in logs.into_iter().take(LOGS_PER_TICK) {
            if all_bytes <= self.settings.log_bytes {
                break;
            }
            self.quietly(step, partition, |p, txn| p.forget_log(txn));
            let left = self.partitions[usize::from(partition.number())].as_ref().map_or(0, |slot| slot.log_bytes());
            all_bytes = all_bytes.saturating_sub(bytes.saturating_sub(left));
        }
    }

    pub(super) fn tell(&mut self, step: &mut Step<'_>, view: &View, partition: PartitionId, to: NodeId, ask: bool) {
        let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        let clock = slot.clock().clone();
        let placement = view.placement_of(partition);
        slot.peers.entry(to).or_default().told = Some((placement, clock.clone()));
        let replicas = view.replicas(partition);
        let note = ClockNote {
            ask,
            counts_you: replicas.contains(to),
            retired: slot.retired(),
            placement,
            serves: replicas.serving.contains(&self.me.node) && !self.returning.contains(&partition),
        };
        self.release(
            step,
            Until::OnDisk(self.batch_of(partition)),
            Action::Send(to, Message::Clock(partition, note, clock)),
        );
    }

    pub(super) fn on_clock(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        partition: PartitionId,
        note: ClockNote,
        clock: Context,
    ) {
        let Some(view) = self.view.clone() else { return };
        let waits_for_relay = self.leaves_pull_to_relay(&view, partition, from);
        let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        if slot.roster.gone.contains_key(&from) {
            return;
        }
        let behind = !slot.clock().has_all_of(&clock);
        slot.hear(from, clock, note, step.now.wall_ms);
        self.probe_lag(&view, partition, None);
        let says_that_it_does_not_serve = note.placement == view.placement_of(partition) && !note.serves;
        if says_that_it_does_not_serve {
            self.forget_former(step, partition, from);
        }
        let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        let idle = slot.inbound().is_none() && !slot.is_asking_anybody();
        if note.ask {
            self.tell(step, &view, partition, from, false);
        }
        if behind && idle && !waits_for_relay && view.replicas(partition).contains(self.me.node) {
            self.pull(step, partition, from);
        }
        self.quietly(step, partition, |p, txn| p.advance_stability(txn));
        self.settle_ownership(step, partition);
        self.sweep_if_heard(step, &view, partition);
    }

    /// Answers whether this node has fenced an actor, and with the events that it has of it.
    pub(super) fn on_close(&mut self, step: &mut Step<'_>, from: NodeId, partition: PartitionId, actor: Actor) {
        let Some(slot) = self.partitions[usize::from(partition.number())].as_ref() else { return };
        if slot.roster.has_fenced(&actor) {
            let closed = Action::Send(from, Message::Closed(partition, actor, slot.clock().until(&actor)));
            self.release(step, Until::OnDisk(self.batch_of(partition)), closed);
        }
    }

    fn pull(&mut self, step: &mut Step<'_>, partition: PartitionId, from: NodeId) {
        let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        slot.ask(from, step.now.mono_ms);
        step.out.push(Action::Send(from, Message::Pull(partition, slot.clock().clone())));
    }

    pub(super) fn on_pull(&mut self, step: &mut Step<'_>, from: NodeId, partition: PartitionId, clock: &Context) {
        let Some(view) = self.view.clone() else { return };
        let (now_ms, asked) = (step.now.mono_ms, Asked::Missing(clock.clone()));
        if self.in_flight.has(from, partition, &asked, now_ms) {
            return;
        }
        let backlog = self
            .quietly(step, partition, |p, txn| Ok((p.backlog(txn, clock)?, p.clock().clone(), p.residual().clone())));
        // Send only durable state: the receiver will rely on it.
        let until = Until::OnDisk(self.batch_of(partition));
        match backlog {
            None => {}
            Some((Backlog::None, ..)) => self.tell(step, &view, partition, from, false),
            Some((Backlog::Stream, ..)) => step.out.push(Action::Send(from, Message::MustStream(partition))),
            Some((Backlog::Keys(keys, more), own, residual)) => {
                self.in_flight.note(from, partition, asked, now_ms);
                let missing = Message::Missing(
                    partition,
                    Box::new(MissingKeys { keys, clock: own, residual, more, asked_with: clock.clone() }),
                );
                self.release(step, until, Action::Send(from, missing));
            }
        }
    }

    pub(super) fn on_missing(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        partition: PartitionId,
        missing: MissingKeys,
    ) {
        let owner = self.view.as_ref().is_some_and(|view| view.replicas(partition).contains(self.me.node));
        let slot = self.partitions[usize::from(partition.number())].as_ref();
        // A late answer to a pull from before the partition was dropped or lost assumes state that is gone.
        let wanted = slot.is_some_and(|slot| slot.is_asking(from) && slot.clock().covers(&missing.asked_with));
        if !owner || !wanted {
            return;
        }
        for (_, state) in missing.keys.iter().flat_map(|key| &key.cells) {
            self.follow(crdt::reading::latest(&state.live), step.now.wall_ms);
        }
        let taken = self.quietly(step, partition, |p, txn| {
            p.answered(from);
            let joined = p.take_missing(txn, &missing)?;
            if !missing.more {
                p.is_complete();
            }
            Ok(joined)
        });
        let Some(joined) = taken else { return };
        self.report(step, from, joined);
        if missing.more {
            self.pull(step, partition, from);
        } else {
            // Report the new clock at once: the peer may be waiting for it.
            if let Some(view) = self.view.clone() {
                self.tell(step, &view, partition, from, false);
                if view.is_remote(from) {
                    self.tell_own_zone(step, &view, partition);
                }
            }
            self.settle_ownership(step, partition);
        }
    }

    /// The source has damaged records in what it was to stream.
    pub(super) fn on_unreadable(&mut self, from: NodeId, partition: PartitionId) {
        let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        if slot.inbound().is_some_and(|(source, ..)| source == from) {
            slot.abandon_stream();
            slot.unreadable_at = Some(from);
        }
    }

    pub(super) fn on_must_stream(&mut self, step: &mut Step<'_>, from: NodeId, partition: PartitionId) {
        let serving = |view: &Arc<View>| view.replicas(partition).serving.contains(&self.me.node);
        let has_fallen_behind = self.view.as_ref().is_some_and(serving) && !self.returning.contains(&partition);
        let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        slot.answered(from);
        // Skip a source with damaged records only once: it may have the only copy, and be repaired by the next try.
        if slot.inbound().is_none() && slot.unreadable_at.take() != Some(from) {
            slot.begin_stream(from, step.now.mono_ms, has_fallen_behind);
            step.out.push(Action::Send(from, Message::Stream(partition, None)));
        }
    }

    pub(super) fn on_streamed(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        partition: PartitionId,
        range: &StreamedRange,
    ) {
        let now_ms = step.now.mono_ms;
        for (_, state) in range.keys.iter().flat_map(|key| &key.cells) {
            self.follow(crdt::reading::latest(&state.live), step.now.wall_ms);
        }
        let taken = self.quietly(step, partition, |p, txn| p.take_range(txn, from, range, now_ms));
        let Some(Some((joined, complete))) = taken else { return };
        self.report(step, from, joined);
        if complete {
            self.compare(step, partition.number());
        } else {
            step.out.push(Action::Send(from, Message::Stream(partition, range.upto.clone())));
        }
    }

    /// Requests a lost range again, and abandons the stream if its source is unreachable or stalled.
    fn watch_stream(&mut self, step: &mut Step<'_>, view: &View, partition: PartitionId) {
        let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        let Some((source, cursor, heard_at_ms)) = slot.inbound() else { return };
        let silence_ms = step.now.mono_ms.saturating_sub(heard_at_ms);
        if !view.alive.contains(&source) || silence_ms > STREAM_MS {
            slot.abandon_stream();
        } else if silence_ms > ANSWER_MS {
            step.out.push(Action::Send(source, Message::Stream(partition, cursor.cloned())));
        }
    }

    /// Clears `is_behind` once this node has everything that the reachable holders have, and `was_away` if a majority
    /// of the owners is reachable too.
    fn settle_what_is_behind(&mut self, view: &View, partition: PartitionId, now_ms: u64) {
        let (me, replicas) = (self.me.node, view.replicas(partition));
        let slot = self.partitions[usize::from(partition.number())].as_mut();
        let Some(slot) = slot.filter(|slot| slot.is_behind || slot.was_away) else { return };
        let holds = |node: &&NodeId| **node != me && (replicas.contains(**node) || replicas.former.contains(node));
        if view.alive.iter().filter(holds).all(|node| slot.knows_all_of(node)) {
            let answering = replicas.serving.iter().filter(|node| view.alive.contains(node)).count();
            slot.was_away &= answering < usize::from(replicas.majority());
            slot.is_behind = false;
            // Right after a start, owners that are up have not been heard yet.
            slot.resumed_ms.take_if(|since_ms| answering > 1 || now_ms > *since_ms + 2 * SILENCE_MS);
        }
    }

    /// Announces that the bootstrap is complete, or drops a partition that this node no longer owns, once that is safe.
    fn settle_ownership(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let Some(view) = self.view.clone() else { return };
        self.settle_what_is_behind(&view, partition, step.now.mono_ms);
        let Some(slot) = self.partitions[usize::from(partition.number())].as_ref() else { return };
        let (me, replicas) = (self.me.node, view.replicas(partition));
        let placement = view.placement_of(partition);
        // Ignore reports made under older layouts, or by a node that does not serve under the current ones.
        let covered = |node: &&NodeId| {
            let relies_on = |peer: &Peer| peer.counts_me && peer.serves_by(placement);
            slot.peers.get(node).is_some_and(|peer| relies_on(peer) && slot.clock().has_all_of(&peer.clock))
        };
        if bootstraps_without_majority(&view, partition)
            && slot.inbound().is_none()
            && slot.has_all_of_live_holders(&view)
        {
            let filled = Action::Filled(partition, view.placement);
            self.release(step, Until::OnDisk(self.batch_of(partition)), filled);
        } else if replicas.filling.contains(&me) && replicas.serving.is_empty() {
            // No node serves the partition: its targets have all announced that they may have lost it. A node starts
            // serving once it has everything that every member has reported. Each report must date from when its sender
            // saw no serving node, to which it could have handed data off since. A node that has set its records aside
            // cannot report what it had.
            let tells_all = |node: &NodeId| {
                slot.knows_all_of(node) && slot.peers.get(node).is_some_and(|peer| peer.placement == placement)
            };
            let mut others = view.members.current().map(|(node, _)| node).filter(|node| **node != me);
            let is_known = !view.members.are_yet_to_join()
                && view.members.current().all(|(_, member)| !member.lost.contains(partition))
                && others.all(|node| view.alive.contains(node) && tells_all(node));
            if is_known && slot.inbound().is_none() {
                let filled = Action::Filled(partition, view.placement);
                self.release(step, Until::OnDisk(self.batch_of(partition)), filled);
            }
        } else if replicas.filling.contains(&me) && slot.inbound().is_none() {
            // Catch up with every reachable owner, and with enough owners that no acknowledged write is missed.
            let caught_up: Vec<NodeId> = replicas.serving.iter().filter(covered).copied().collect();
            let mut answering = replicas.serving.iter().filter(|node| view.alive.contains(node));
            // If copies were lost, the serving owners may be less than a majority. The rest of that majority may be
            // bootstrapping too.
            let has_lost = replicas.owners_with_lost() > replicas.owners();
            let mut others = replicas.filling.iter().chain(&replicas.former).filter(|node| **node != me && has_lost);
            let knows_the_rest = others.all(|node| !view.alive.contains(node) || slot.knows_all_of(node));
            if replicas.reached(&caught_up, replicas.majority())
                && answering.all(|node| caught_up.contains(node))
                && knows_the_rest
            {
                let filled = Action::Filled(partition, view.placement);
                self.release(step, Until::OnDisk(self.batch_of(partition)), filled);
            }
        } else if !replicas.contains(me) && slot.holds_anything() {
            // Keep the copy while replicas are bootstrapping, as few may be serving. A report from before the last view
            // change may describe a disk that has been lost since.
            let holds_all = |node: &NodeId| {
                let peer = slot.peers.get(node).filter(|peer| peer.is_fresh && peer.serves_by(placement));
                peer.is_some_and(|peer| peer.clock.has_all_of(slot.clock()))
            };
            if replicas.filling.is_empty() && !replicas.serving.is_empty() && replicas.serving.iter().all(holds_all) {
                self.quietly(step, partition, |p, txn| p.drop_all(txn));
                for node in replicas.serving.iter().filter(|node| view.alive.contains(node)) {
                    self.tell(step, &view, partition, *node, false);
                }
            }
        }
    }

    /// The partitions this core keeps.
    pub fn share(&self) -> impl Iterator<Item = PartitionId> + '_ {
        (0..PARTITIONS).filter(|n| self.partitions[usize::from(*n)].is_some()).filter_map(PartitionId::new)
    }
}
