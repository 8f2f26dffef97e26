//! Counts the responses to a pending request, and ends it once its quorum is reached, impossible or timed out.
//!
//! The rule for a write is `Replicas::verdict_of_write` in `layout/sloppy_quorum.rs`. By default `W` is a majority of the owners.
//!
//! A request is removed from the pending ones when it ends, so a late response finds nothing to count towards.

use std::collections::BTreeSet;

use crate::core::coordinate::{Awaited, Coordinator, PendingRequest, Refusal};
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, PartitionId, Ticket};
use crate::layout::View;
use crate::operation::{Answer, Failure};
use crate::quorum::{AckLevel, Holder, Nodes, Part, QuorumCounts, QuorumState, Route};

impl Coordinator<'_> {
    /// Counts a node's acknowledgement or answer.
    pub(super) fn count_response(
        &mut self,
        turn: &mut TurnState<'_>,
        node: NodeId,
        ticket: Ticket,
        ack_level: AckLevel,
    ) {
        let Some(pending) = self.state.pending_requests.get(&ticket) else { return };
        let route = pending.route();
        // A bootstrapping node receives every write and counts as a future owner. It counts towards the quorum only
        // while it stands in for an owner.
        if let Some(view) = &self.local.view
            && view.replicas(route.partition).filling.contains(&node)
            && !view.stand_ins_on(route).contains(&node)
        {
            if let Some(pending) = self.state.pending_requests.get_mut(&ticket)
                && pending.bootstrap_acks.iter().all(|(known, _)| *known != node)
            {
                pending.bootstrap_acks.push((node, ack_level));
            }
        } else {
            let part = self.local.role_of(node, route.partition);
            if let Some(pending) = self.state.pending_requests.get_mut(&ticket) {
                pending.receipt.record(Holder { node, part, medium: ack_level });
            }
        }
        self.try_finish(turn, ticket);
    }

    /// Records that a node cannot take part.
    pub(in crate::core) fn on_declined(&mut self, turn: &mut TurnState<'_>, from: NodeId, ticket: Ticket) {
        self.promote(turn, ticket);
        let Some(pending) = self.state.pending_requests.get_mut(&ticket) else { return };
        if !pending.declined_by.contains(&from) {
            pending.declined_by.push(from);
        }
        // A read may have asked no more nodes than its quorum needs.
        self.query_remaining(turn, ticket);
        self.try_finish(turn, ticket);
    }

    /// Answers a request once its quorum is reached or has become impossible.
    pub(super) fn try_finish(&mut self, turn: &mut TurnState<'_>, ticket: Ticket) {
        self.promote_bootstrap_acks(ticket);
        let Some(pending) = self.state.pending_requests.get(&ticket) else { return };
        match self.verdict(pending) {
            // No better acknowledgement can come, so those of nodes that do not show the write yet count now.
            QuorumState::Waiting if self.has_only_waiting_left(pending) => self.count_waiting_acks(turn, ticket),
            QuorumState::Waiting => {}
            QuorumState::Impossible => {
                if let Some(pending) = self.state.pending_requests.remove(&ticket) {
                    self.retry_or_fail(turn, ticket, pending);
                }
            }
            QuorumState::Reached => {
                let Some(pending) = self.state.pending_requests.remove(&ticket) else { return };
                match pending.awaited {
                    Awaited::Write(_) => self.answer_write(turn, pending),
                    _ => self.finish_merged_read(turn, pending),
                }
            }
        }
    }

    /// Returns whether a request's quorum is reached, still possible or impossible.
    fn verdict(&self, pending: &PendingRequest) -> QuorumState {
        let Some(view) = &self.local.view else { return QuorumState::Impossible };
        match &pending.awaited {
            Awaited::Forwarded { to, grace_until_ms: None, .. } if !view.alive.contains(to) => QuorumState::Impossible,
            Awaited::Forwarded { .. } | Awaited::Explain { .. } | Awaited::Decision { .. } => QuorumState::Waiting,
            _ if self.is_reached_without_impaired(view, pending) => QuorumState::Reached,
            Awaited::Write(_) | Awaited::Read(_) => match Self::healthy_verdict(view, pending) {
                Some(verdict) => verdict,
                None => self.general_verdict(view, &view.alive, pending),
            },
        }
    }

    /// Returns whether a sloppy quorum would be reached if the impaired nodes were unreachable.
    fn is_reached_without_impaired(&self, view: &View, pending: &PendingRequest) -> bool {
        let is_awaited = |node: &NodeId| *node == view.me || !view.is_impaired(*node);
        if pending.required_quorum.is_strict || view.replicas_on(pending.route()).all().all(|node| is_awaited(&node)) {
            return false;
        }
        let awaited = view.alive.iter().copied().filter(is_awaited).collect();
        self.general_verdict(view, &awaited, pending) == QuorumState::Reached
    }

    /// Returns the verdict of a sloppy quorum in memory among healthy owners, which only needs them counted.
    fn healthy_verdict(view: &View, pending: &PendingRequest) -> Option<QuorumState> {
        let PendingRequest { required_quorum: need, receipt, declined_by, .. } = pending;
        let replicas = view.replicas_on(pending.route());
        let is_sloppy_in_memory = need.on_disk == 0 && !need.is_strict;
        if !is_sloppy_in_memory || !declined_by.is_empty() || !replicas.is_healthy(&view.alive) {
            return None;
        }
        let needed = usize::from(need.max_count());
        let is_of_owners = receipt.holders.iter().all(|holder| replicas.serving.contains(&holder.node));
        if !is_of_owners || needed > replicas.serving.len() {
            return None;
        }
        if receipt.holders.len() >= needed { Some(QuorumState::Reached) } else { Some(QuorumState::Waiting) }
    }

    /// Returns the verdict of any read or write, from the nodes that have responded and those that still can.
    fn general_verdict(&self, view: &View, alive: &BTreeSet<NodeId>, pending: &PendingRequest) -> QuorumState {
        let mut possible = self.candidates(pending.route());
        possible.retain(|node| !pending.declined_by.contains(node) && (alive.contains(node) || *node == view.me));
        // A response still counts after its node has become unreachable.
        let responded: Nodes = pending.receipt.all().into_iter().filter(|node| !possible.contains(node)).collect();
        possible.extend(responded);

        let replicas = view.replicas_on(pending.route());
        let need = pending.required_quorum;
        if !matches!(pending.awaited, Awaited::Write(_)) {
            return replicas.verdict(need, &pending.receipt, &possible);
        }
        let previous_owners = self.previous_owners_on(pending.route());
        let bootstrapping: Vec<NodeId> = pending.bootstrap_acks.iter().map(|(node, _)| *node).collect();
        replicas.verdict_of_write(need, &pending.receipt, &bootstrapping, &possible, (alive, &*previous_owners))
    }

    /// Counts nodes that acknowledged a write while bootstrapping, and have since become owners or stand-ins.
    fn promote_bootstrap_acks(&mut self, ticket: Ticket) {
        let (Some(pending), Some(view)) = (self.state.pending_requests.get_mut(&ticket), &self.local.view) else {
            return;
        };
        if pending.bootstrap_acks.is_empty() {
            return;
        }
        let serving = &view.replicas(pending.partition).serving;
        let stand_ins = view.stand_ins_on(pending.route());
        for (node, ack_level) in std::mem::take(&mut pending.bootstrap_acks) {
            if serving.contains(&node) {
                pending.receipt.record(Holder { node, part: Part::Owner, medium: ack_level });
            } else if stand_ins.contains(&node) {
                pending.receipt.record(Holder { node, part: Part::StandIn, medium: ack_level });
            } else {
                pending.bootstrap_acks.push((node, ack_level));
            }
        }
    }

    /// Re-evaluates pending requests under a new view, so that none waits for its timeout needlessly.
    pub(super) fn reevaluate_pending(&mut self, turn: &mut TurnState<'_>) {
        self.rebind_strict_writes(turn);
        self.await_final_answers(turn);
        self.retry_past_impaired(turn);
        let tickets: Vec<Ticket> = self.state.pending_requests.keys().copied().collect();
        for ticket in tickets {
            self.query_remaining(turn, ticket);
            self.try_finish(turn, ticket);
        }
    }

    /// Fails or retries the requests that have timed out.
    pub(in crate::core) fn expire_requests(&mut self, turn: &mut TurnState<'_>) {
        self.promote_if_late(turn);
        let mut timed_out = Vec::new();
        for (ticket, pending) in &mut self.state.pending_requests {
            let is_late = pending.deadline_ms <= turn.now.mono_ms;
            if is_late && pending.may_wait_longer && awaits_failing_node(self.local.view.as_deref(), pending) {
                pending.may_wait_longer = false;
                pending.deadline_ms = pending.deadline_ms.saturating_add(self.local.settings.timeout_ms);
            }
            let until_ms = match pending.awaited {
                Awaited::Forwarded { grace_until_ms: Some(until_ms), .. } => until_ms.min(pending.deadline_ms),
                _ => pending.deadline_ms,
            };
            if until_ms <= turn.now.mono_ms {
                timed_out.push(*ticket);
            }
        }

        for ticket in timed_out {
            // These may still complete the quorum, and so end the request.
            self.count_waiting_acks(turn, ticket);
            let Some(pending) = self.state.pending_requests.remove(&ticket) else { continue };
            if pending.deadline_ms > turn.now.mono_ms {
                // Only the grace period has ended, so there is time for a retry.
                self.retry_or_fail(turn, ticket, pending);
            } else {
                self.cancel_and_fail(turn, ticket, pending);
            }
        }
    }

    /// Ends a request with the answers received so far.
    pub(super) fn finish_without_quorum(&mut self, turn: &mut TurnState<'_>, pending: PendingRequest) {
        let PendingRequest {
            origin, partition, required_quorum: need, receipt, bootstrap_acks, awaited, refusal, ..
        } = pending;
        let failure = match awaited {
            Awaited::Explain { nodes, mut reports, .. } => {
                let reports = nodes.into_iter().map(|(node, part)| (node, part, reports.remove(&node))).collect();
                return turn.out.push(origin.answer(Answer::Explained(reports)));
            }
            Awaited::Forwarded { to, kept, .. } => {
                // The other node may have executed a write without answering.
                Failure::NoQuorum {
                    needed: 1,
                    answered: Vec::new(),
                    silent: vec![to],
                    may_take_effect: !kept.is_read() && refusal != Some(Refusal::Void),
                }
            }
            Awaited::Write(written) => {
                // In a term, a call that has changed nothing waits too.
                let may_take_effect = !need.is_strict || !written.own.context.is_empty();
                let mut failure = self.no_quorum(partition, need, receipt.all().into_vec(), may_take_effect);
                // Bootstrapping nodes that have acknowledged are not in the receipt, but were not silent.
                if let Failure::NoQuorum { silent, .. } = &mut failure {
                    silent.retain(|node| bootstrap_acks.iter().all(|(held, _)| held != node));
                }
                failure
            }
            Awaited::Decision { may_take_effect } => {
                self.no_quorum(partition, need, vec![self.local.me.node], may_take_effect)
            }
            Awaited::Read(_) => self.no_quorum(partition, need, receipt.all().into_vec(), false),
        };
        turn.out.push(origin.fail(failure));
    }

    /// Returns the failure of a request without a quorum, which names the nodes that have not answered.
    pub(super) fn no_quorum(
        &self,
        partition: PartitionId,
        need: QuorumCounts,
        answered: Vec<NodeId>,
        may_take_effect: bool,
    ) -> Failure {
        let route = Route { partition, locality: need.locality };
        let mut silent: Vec<NodeId> = Vec::new();
        if let Some(view) = &self.local.view {
            silent.extend(&view.replicas_on(route).serving);
        }
        // Include previous owners that may still be serving.
        if need.is_strict {
            silent.extend(self.previous_owners_on(route).iter());
        }
        // Include bootstrapping nodes, which must receive writes too.
        if (need.is_strict || may_take_effect)
            && let Some(view) = &self.local.view
        {
            silent.extend(&view.replicas_on(route).filling);
        }
        silent.retain(|node| !answered.contains(node));
        Failure::NoQuorum { needed: need.max_count(), answered, silent, may_take_effect }
    }
}

/// Returns whether a retryable request was forwarded to a node that is about to answer, or to be replaced.
fn awaits_failing_node(view: Option<&View>, pending: &PendingRequest) -> bool {
    let Some(view) = view else { return false };
    let Awaited::Forwarded { to, kept, .. } = &pending.awaited else { return false };
    let is_failing = view.is_overdue(*to) || !view.alive.contains(to);
    kept.is_retryable() && is_failing
}
