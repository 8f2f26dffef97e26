//! Makes a forwarded write take effect once, although it is not idempotent.
//!
//! The client's node gives it a *name*, and the coordinator [proposes](crate::core::coordinate::proposals) it like a decision. So an attempt
//! that no majority has accepted never shows. One that is committed leaves its result under the name, where a retry finds it
//! (`partition/calls/results.rs`).
//!
//! Decisions always get a name. A write that merges gets one only while a majority can vote, and otherwise goes without it.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::coordinate::pipeline::Unstarted;
use crate::core::coordinate::proposals::is_of_own_zone;
use crate::core::coordinate::{Awaited, Coordinator, Kept, Origin};
use crate::core::local::turn_state::TurnState;
use crate::core::{Action, RequestId, RetryPolicy};
use crate::id::{NodeId, PartitionId, RequestName, Ticket};
use crate::layout::View;
use crate::operation::{Answer, Failure, Operation, Request, Write};
use crate::quorum::Route;
use crate::record;
use crate::store::Txn;

/// A larger write that merges gets no name, because a proposal never becomes a job.
const MAX_BYTES: usize = 1024 * 1024;
/// Nor does a write to a part of a longer string, because a proposal has whole values.
const MAX_PATCHED_BYTES: usize = 4 * 1024;
/// Results are dropped once every member has been reachable for this many timeouts. No attempt is then left anywhere.
const KEPT_TIMEOUTS: u64 = 5;

#[derive(Debug)]
struct OpenName {
    name: (PartitionId, Ticket),
    /// The node of an earlier attempt that may have been committed.
    in_doubt_at: Option<NodeId>,
}

#[derive(Debug, Default)]
pub(in crate::core::coordinate) struct Names {
    /// Those of the local clients' unanswered requests.
    by_request: BTreeMap<RequestId, OpenName>,
    open: BTreeSet<(PartitionId, Ticket)>,
    all_present_since_ms: Option<u64>,
}

impl Names {
    #[inline]
    pub(in crate::core::coordinate) fn is_empty(&self) -> bool {
        self.by_request.is_empty()
    }

    /// Closes the names of the requests that these actions answer. A failure says whether any attempt may take effect.
    pub(in crate::core::coordinate) fn end(&mut self, actions: &mut [Action]) {
        for action in actions {
            let Action::Answer(id, answer) = action else { continue };
            let Some(OpenName { name, in_doubt_at }) = self.by_request.remove(id) else { continue };
            self.open.remove(&name);
            match (answer, in_doubt_at) {
                (Answer::Failed(Failure::NoQuorum { may_take_effect, .. }), Some(_)) => *may_take_effect = true,
                (Answer::Failed(failure), Some(node)) => {
                    let silent = vec![node];
                    *failure = Failure::NoQuorum { needed: 1, answered: Vec::new(), silent, may_take_effect: true };
                }
                _ => {}
            }
        }
    }

    /// Records that this node may have been absent.
    pub(in crate::core::coordinate) fn note_pause(&mut self) {
        self.all_present_since_ms = None;
    }
}

impl Coordinator<'_> {
    /// Returns whether a client's write that merges is to get a name when it is forwarded.
    #[inline]
    pub(in crate::core::coordinate) fn needs_name(
        &self,
        turn: &TurnState<'_>,
        origin: Origin,
        request: &Request,
    ) -> bool {
        let Operation::Write(write) = &request.operation else { return false };
        if self.local.settings.repeats_writes != RetryPolicy::Once || !matches!(origin, Origin::Client(_)) {
            return false;
        }
        let is_idempotent = match write {
            Write::Call(call) => self.local.procedures.may_be_repeated(&call.0),
            _ => write.may_be_repeated(),
        };
        !is_idempotent && self.can_have_name(turn, request, write)
    }

    fn can_have_name(&self, turn: &TurnState<'_>, request: &Request, write: &Write) -> bool {
        let Some(view) = &self.local.view else { return false };
        let replicas = view.replicas_on(request.route());
        let majority = replicas.majority_with_lost();
        let is_healthy =
            |node: &&NodeId| view.alive.contains(node) && !view.is_impaired(**node) && !view.is_overdue(**node);
        // Of two owners, the coordinator is a part of every majority.
        let can_vote = replicas.is_settled()
            && replicas.serving.len() > 2
            && replicas.serving.iter().filter(is_healthy).count() >= usize::from(majority);
        let waits_for_majority = request.quorum.need(majority).max_count() >= majority;
        if !can_vote || !waits_for_majority || !is_of_own_zone(view, request.route()) {
            return false;
        }

        // A long string stays in memory once it has been written, so it is sent whole at most once.
        let is_short = |key: &[u8]| {
            let stored = Txn::new(turn.store, &self.local.table).shared(&record::key_record(request.partition, key));
            replicas.contains(view.me) && stored.is_none_or(|record| record.len() <= MAX_PATCHED_BYTES)
        };
        match write {
            _ if write.size_bytes() > MAX_BYTES => false,
            Write::Call(call) => self.local.procedures.may_be_proposed(&call.0, &is_short),
            _ => write.observed().is_none() && !write.clears(),
        }
    }

    /// Returns whether a request that is about to be forwarded gets a name. An idempotent write gets one if it `follows_proposed` writes of its
    /// connection, which it would otherwise have to wait for.
    #[inline]
    pub(in crate::core::coordinate) fn gets_name(
        &self,
        turn: &TurnState<'_>,
        next: &Unstarted,
        follows_proposed: bool,
    ) -> bool {
        let origin = next.caller.origin();
        let Operation::Write(write) = &next.request.operation else { return false };
        if self.local.settings.repeats_writes != RetryPolicy::Once || !matches!(origin, Origin::Client(_)) {
            return false;
        }
        if next.request.name.is_some() || self.state.attempts.history(origin).is_some() {
            return false;
        }
        match next.retry_of {
            _ if self.is_decision(&next.request) => true,
            Some(_) => false,
            None if follows_proposed => self.can_have_name(turn, &next.request, write),
            None => self.needs_name(turn, origin, &next.request),
        }
    }

    /// Names a client's write. A decision that is the only request of its connection stays so, because many change nothing.
    pub(in crate::core::coordinate) fn give_name(&mut self, origin: Origin, request: &mut Request, is_only: bool) {
        let is_alone = is_only && self.is_decision(request);
        let Origin::Client(id) = origin else { return };
        let name = (request.partition, self.local.new_ticket());
        let names = &mut self.state.names;
        names.by_request.insert(id, OpenName { name, in_doubt_at: None });
        names.open.insert(name);
        let (_, oldest_open) =
            *names.open.range((request.partition, Ticket::NOBODY)..).next().expect("this one is open");
        request.name = Some(Box::new(RequestName {
            sender: self.local.me.node,
            first_ticket: self.local.first_ticket(),
            ticket: name.1,
            oldest_open,
            is_retry: false,
            is_alone,
            is_detour: false,
        }));
    }

    /// Returns whether no request of its connection may follow this proposed write yet.
    pub(in crate::core::coordinate) fn holds_later_requests(&self, ticket: Ticket) -> bool {
        let Some(pending) = self.state.pending_requests.get(&ticket) else { return false };
        let Awaited::Forwarded { kept: Kept::RetryableWrite(write), .. } = &pending.awaited else { return false };
        pending.refusal.is_some() || write.name.as_ref().is_some_and(|name| name.is_alone)
    }

    /// Records that a named write is retried, although its attempt at this node may be committed.
    pub(super) fn retry_named(&mut self, origin: Origin, name: &mut RequestName, node: NodeId) {
        name.is_retry = true;
        if let Origin::Client(id) = origin
            && let Some(open) = self.state.names.by_request.get_mut(&id)
        {
            open.in_doubt_at = Some(node);
        }
    }

    /// Takes the name off a client's write, unless it has had an attempt that may be committed. Returns whether it has none now.
    pub(in crate::core::coordinate) fn drop_name(&mut self, origin: Origin, request: &mut Request) -> bool {
        let Some(name) = &request.name else { return true };
        let Origin::Client(id) = origin else { return false };
        if name.is_retry {
            return false;
        }
        request.name = None;
        if let Some(open) = self.state.names.by_request.remove(&id) {
            self.state.names.open.remove(&open.name);
        }
        true
    }

    pub(in crate::core::coordinate) fn watch_members(&mut self, view: &View, now_ms: u64) {
        let are_all_present = view.members.nodes.keys().all(|node| view.alive.contains(node) && !view.is_silent(*node));
        let since_ms = &mut self.state.names.all_present_since_ms;
        *since_ms = if are_all_present { since_ms.or(Some(now_ms)) } else { None };
        if let Some(since_ms) = *since_ms {
            self.state.localities.forget_old_events(since_ms, now_ms);
        }
    }

    /// Removes the results for which no retry can ask any more.
    pub(in crate::core) fn drop_old_results(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let kept_ms = self.local.settings.timeout_ms.saturating_mul(KEPT_TIMEOUTS);
        let is_calm = self.state.names.all_present_since_ms.is_some_and(|ms| turn.now.mono_ms - ms >= kept_ms);
        let is_responsible = Route::both(partition).into_iter().any(|route| {
            view.coordinator_for(partition, route.locality) == Some(view.me) && self.state.proposals.has_voted(route)
        });
        if !is_calm || !is_responsible || !self.local.can_write_unasked(partition) {
            return;
        }
        let env = self.local.env(turn.now);
        let before_ms = turn.now.wall_ms.saturating_sub(kept_ms);
        // The scrub reports damaged records.
        if let Ok(changes) = self.local.transact(turn, partition, |copy, txn| copy.drop_results(txn, env, before_ms)) {
            self.replication.send_unacknowledged(self.local, turn, partition, &changes);
        }
    }
}
