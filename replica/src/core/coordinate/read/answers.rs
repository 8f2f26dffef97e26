//! Receives the other nodes' answers to a read: merges those that differ, and decides which count towards the quorum.

use crate::core::coordinate::read::MergedRead;
use crate::core::coordinate::{Awaited, Caller, Coordinator};
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, PartitionId, Ticket};
use crate::message::KeyState;
use crate::partition::KeyView;
use crate::quorum::{AckLevel, Part};
use crate::store::Txn;
use crate::vector_clock::Context;

impl Coordinator<'_> {
    /// Handles a node's answer to a read. It has no `state` if that node's digest is the same as this node's.
    pub(in crate::core) fn on_fetched(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        claimed_role: Part,
        partition: PartitionId,
        ticket: Ticket,
        state: Option<(KeyState, Context)>,
    ) {
        let stands_in = self.local.role_of(from, partition) == Part::StandIn;
        // A node that is an owner only in this node's view does not count.
        let denies_ownership = !stands_in && claimed_role == Part::StandIn;
        let clock = state.as_ref().map(|(_, clock)| clock);
        if self.on_barrier_clock(turn, from, partition, ticket, if denies_ownership { None } else { clock }) {
            return;
        }
        if !denies_ownership {
            self.on_write_back_answer(turn, from, partition, ticket, clock);
        }
        let has_whole_copy = self.local.is_readable_owner(partition);
        let Some(pending) = self.state.pending_requests.get_mut(&ticket) else { return };
        let Awaited::Read(reading) = &mut pending.awaited else { return };
        // Each node counts once.
        if pending.receipt.contains(from) || pending.declined_by.contains(&from) {
            return;
        }
        let partition = pending.partition;
        let Some(copy) = self.local.partitions.get(partition) else { return };
        let sees_owner = self.local.view.as_ref().is_some_and(|view| view.coordinator(partition).is_some());
        let has_owner_answered = pending.receipt.nodes(Part::Owner).next().is_some();

        // This node's state of the key is not loaded yet, so it will include writes that have arrived during the read.
        if !has_whole_copy && reading.merged_state.is_none() {
            reading.stand_in_clock.union(copy.clock());
        }
        // An owner has come into reach since the read began. Its answer would make the result count as whole,
        // though the stand-ins may have writes without those before them.
        let covers_stand_ins = match clock {
            Some(clock) => clock.has_all_of(&reading.stand_in_clock),
            // An equal digest confirms this node's state, and nothing that was merged into it.
            None => !reading.has_merged || reading.stand_in_clock.is_empty() || has_owner_answered,
        };
        if claimed_role == Part::Owner && !covers_stand_ins {
            return self.on_declined(turn, from, ticket);
        }

        let mut their_digest = reading.own_digest;
        if let Some((state, clock)) = state {
            let has_owner = sees_owner || has_owner_answered;
            let differs = reading.lacks_events_of(&state, &clock) || !clock.has_all_of(&reading.start_clock);
            let theirs = KeyView { state, clock };
            if differs {
                their_digest = theirs.digest();
            }
            // A copy that is not an owner's may have a write without those before it.
            let is_left_out = claimed_role == Part::StandIn && has_owner;
            if differs && !is_left_out {
                if reading.merged_state.is_none() && copy.is_applying_atomically() {
                    return self.restart_merged_read(turn, ticket);
                }
                if reading.merged_state.is_none() {
                    let txn = Txn::new(turn.store, &self.local.table);
                    let Ok(Some(own)) = copy.view(&txn, &reading.request.key, reading.read()) else {
                        // Too large to be compared, or damaged.
                        return self.on_declined(turn, from, ticket);
                    };
                    reading.merged_state = Some(Box::new(own));
                }
                reading.merge(&theirs, claimed_role);
            }
        }

        // A stand-in without data cannot know that the key is absent.
        let is_empty_stand_in = stands_in && their_digest == 0;
        // A bootstrapping node does not count while an owner is reachable.
        let is_bootstrapping =
            sees_owner && self.local.view.as_ref().is_some_and(|view| view.replicas(partition).filling.contains(&from));
        if is_empty_stand_in || denies_ownership || is_bootstrapping {
            self.on_declined(turn, from, ticket);
        } else {
            self.count_response(turn, from, ticket, AckLevel::Memory);
        }
    }

    /// Handles a node's refusal to answer a read.
    pub(in crate::core) fn on_fetched_nothing(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        ticket: Ticket,
    ) {
        if !self.on_barrier_clock(turn, from, partition, ticket, None) {
            self.on_declined(turn, from, ticket);
        }
    }

    /// Returns a read to its pipeline, because an atomic apply has begun and this node has no state to merge.
    fn restart_merged_read(&mut self, turn: &TurnState<'_>, ticket: Ticket) {
        let Some(pending) = self.state.pending_requests.remove(&ticket) else { return };
        let Awaited::Read(reading) = pending.awaited else { return };
        let mut again = self.unstarted(turn, Caller::Answer(pending.origin), Box::new(reading.request));
        again.deadline_ms = pending.deadline_ms;
        self.requeue(again, ticket);
    }
}

impl MergedRead {
    /// Returns whether another node's answer shows events that this copy lacked when the read started.
    fn lacks_events_of(&self, state: &KeyState, clock: &Context) -> bool {
        let has_new_events = |theirs: &Context| !self.start_clock.has_all_of(theirs);
        if has_new_events(clock) || has_new_events(&state.residual) {
            return true;
        }
        for (_, cell) in &state.cells {
            if has_new_events(&cell.residual) {
                return true;
            }
            if cell.live.dots().any(|dot| !self.start_clock.contains(dot)) {
                return true;
            }
        }
        false
    }

    /// Merges another node's state into the result.
    fn merge(&mut self, theirs: &KeyView, role: Part) {
        if let Some(merged) = &mut self.merged_state {
            merged.join(&theirs.state, &theirs.clock);
        }
        self.has_merged = true;
        if role == Part::StandIn {
            self.stand_in_clock.union(&theirs.clock);
        }
    }
}
