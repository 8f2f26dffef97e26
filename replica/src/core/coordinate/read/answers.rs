//! Receives the other nodes' answers to a read: merges those that differ, and decides which count towards the quorum.

use crate::context::Context;
use crate::core::coordinate::Awaited;
use crate::core::coordinate::read::PendingRead;
use crate::core::{Core, TurnState};
use crate::id::{Actor, Dot, NodeId};
use crate::message::{KeyState, Ticket};
use crate::partition::KeyView;
use crate::quorum::{AckLevel, Part};
use crate::store::Txn;

impl Core {
    /// Handles a node's answer to a read. It has no `state` if that node's digest is the same as this node's.
    pub(in crate::core) fn on_fetched(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        claimed_role: Part,
        ticket: Ticket,
        state: Option<(KeyState, Context)>,
    ) {
        // A read of the fast path handles its own answers.
        if self.on_checked(turn, from, claimed_role, ticket, state.as_ref().map(|(_, clock)| clock)) {
            return;
        }
        let Some(pending) = self.pending_requests.get_mut(&ticket) else { return };
        let Awaited::Read(reading) = &mut pending.awaited else { return };
        // Each node counts once.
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
            let is_ahead = reading.lacks_events_of(&state, &clock, self.me, local.minted());
            let differs = is_ahead || !clock.has_all_of(&reading.start_clock);
            let theirs = KeyView { state, clock };
            if differs || reading.compares_clocks {
                their_digest = theirs.digest();
            }
            if is_ahead {
                reading.nodes_ahead.push((from, theirs.clock.clone()));
            }
            // A copy that is not an owner's may have a write without those before it. It is pulled from instead.
            let is_left_out = claimed_role == Part::StandIn && has_owner;
            if differs && !is_left_out {
                let lacks_own_state = reading.merged_state.is_none() && local.is_in_step();
                if reading.compares_clocks || lacks_own_state {
                    // There are no two states to merge, so this node has to catch up with that clock.
                    reading.unmerged_clock.union(&theirs.clock);
                } else {
                    if reading.merged_state.is_none() {
                        let txn = Txn::new(turn.store, &self.table);
                        let Ok(Some(own)) = local.view(&txn, &reading.key, &reading.read) else {
                            // Too large to be compared, or damaged.
                            return self.on_declined(turn, from, ticket);
                        };
                        reading.merged_state = Some(Box::new(own));
                    }
                    reading.merge(&theirs, claimed_role);
                }
            }
        }

        let stands_in = self.role_of(from, partition) == Part::StandIn;
        // A stand-in without data cannot know that the key is absent.
        let is_empty_stand_in = stands_in && their_digest == 0;
        // A node that is an owner only in this node's view does not count.
        let denies_ownership = !stands_in && claimed_role == Part::StandIn;
        // Nor does a bootstrapping node count while an owner is reachable.
        let is_bootstrapping =
            sees_owner && self.view.as_ref().is_some_and(|view| view.replicas(partition).filling.contains(&from));
        if is_empty_stand_in || denies_ownership || is_bootstrapping {
            self.on_declined(turn, from, ticket);
        } else {
            self.count_response(turn, from, ticket, AckLevel::Memory);
        }
    }
}

impl PendingRead {
    /// Returns whether another node's answer shows events that this copy lacked when the read arrived. `dot_counter` is
    /// this node's last one by now.
    fn lacks_events_of(&self, state: &KeyState, clock: &Context, me: Actor, dot_counter: u64) -> bool {
        // Ignore this node's own later writes: a read must not see the commands that follow it.
        let ignored = if self.omits_own_copy {
            Context::new()
        } else {
            dots_minted_between(me, self.start_dot_counter, dot_counter)
        };
        let has_new_events = |theirs: &Context| !ignored.covers(&self.start_clock.lacking(theirs));
        if has_new_events(clock) || has_new_events(&state.residual) {
            return true;
        }
        for (_, cell) in &state.cells {
            if has_new_events(&cell.residual) {
                return true;
            }
            if cell.live.dots().any(|dot| !self.start_clock.contains(dot) && !ignored.contains(dot)) {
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

/// Returns the dots that an actor minted between two counter values.
fn dots_minted_between(me: Actor, then: u64, now: u64) -> Context {
    let mut since = Context::new();
    since.insert_stretch(&Dot { actor: me, counter: then + 1 }, &Dot { actor: me, counter: now });
    since
}
