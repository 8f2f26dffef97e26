//! The one way in which a partition changes its coordinator: an owner *claims* a [`Route`] before it executes a write on it.
//!
//! 1. It asks every other reachable owner for a *grant*.
//! 2. An owner that grants stops executing, and sends its clock.
//! 3. The claimant executes once it has all of those clocks, and until it grants in turn.
//!
//! So two owners that answer each other in time never execute side by side, however much their views differ, and each has its
//! predecessor's writes. Views only choose where requests go. Concurrent claims are ordered as in Ricart and Agrawala's
//! mutual exclusion (1981).
//!
//! Writes must stay available, so a claim goes on without an owner:
//!
//! - at once, if that is silent or unreachable. A grant is a short lease, so one that has just got one is still waited for;
//! - after [`IMPAIRED_WAIT_MS`], if it has stepped aside for its disk;
//! - after three quarters of the writes' timeout, in any other case. The time for which it says that it is busy does not count.
//!
//! That owner may then execute beside this one, until the claim reaches it or it notices that it was bypassed. Their writes are
//! concurrent and merge, as after a netsplit. Only [terms](super::terms) keep both from being acknowledged.

mod leave;

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::pings::SILENT_AFTER_MS;
use crate::core::coordinate::{Coordinator, Task};
use crate::core::local::turn_state::TurnState;
use crate::core::{Action, TICK_MS};
use crate::id::{NodeId, PARTITIONS, PartitionId, Ticket};
use crate::layout::View;
use crate::message::handover::Handover;
use crate::message::{HandoverMessage, Message};
use crate::quorum::{Locality, Nodes, Part, Route};
use crate::vector_clock::Context;

/// The time after which a claim counts as lost, and is sent again.
const ASK_AGAIN_MS: u64 = 2 * TICK_MS;
/// The longest wait for an owner with a bad disk, on which its worker may hang.
const IMPAIRED_WAIT_MS: u64 = 500;

#[derive(Debug)]
struct Claim {
    number: u64,
    /// `None` until it is sent, and after its grants have lapsed.
    ticket: Option<Ticket>,
    began_ms: u64,
    /// The shortest timeout of the writes that have waited for it. Each further hop shortens a request's.
    timeout_ms: u64,
    ask_at_ms: u64,
    grants: BTreeMap<NodeId, Context>,
    /// The claims of other owners that come after this one.
    later_claims: BTreeMap<NodeId, Ticket>,
}

/// The latest grant that this node has given on a route.
#[derive(Debug)]
struct Lease {
    ticket: Ticket,
    until_ms: u64,
}

#[derive(Debug)]
pub(super) struct Handovers {
    /// See [`Core::with_handovers`](crate::Core::with_handovers).
    pub(super) is_enabled: bool,
    /// The time at which this node last heard that a peer had gone on without it.
    pub(super) bypassed_at_ms: Option<u64>,
    /// For each route, whether this node may execute its writes.
    held: Box<[bool]>,
    claims: BTreeMap<Route, Claim>,
    last_number: u64,
    /// The claims to grant once this node's current writes have run.
    due_grants: Vec<(Route, NodeId, Ticket)>,
    leases: BTreeMap<(Route, NodeId), Lease>,
    /// The routes within a zone that this node has not claimed since it was away.
    unclaimed_since_absence: BTreeSet<Route>,
    /// While this node leaves: the members that may still need it for a partition.
    needed_by: Option<BTreeSet<(PartitionId, NodeId)>>,
}

impl Default for Handovers {
    fn default() -> Self {
        Self {
            is_enabled: false,
            bypassed_at_ms: None,
            held: vec![false; 2 * usize::from(PARTITIONS)].into(),
            claims: BTreeMap::new(),
            last_number: 0,
            due_grants: Vec::new(),
            leases: BTreeMap::new(),
            unclaimed_since_absence: BTreeSet::new(),
            needed_by: None,
        }
    }
}

#[inline]
fn index_of(route: Route) -> usize {
    2 * usize::from(route.partition.number()) + usize::from(route.locality == Locality::Zone)
}

fn route_of(partition: PartitionId, is_in_zone: bool) -> Route {
    Route { partition, locality: if is_in_zone { Locality::Zone } else { Locality::Cluster } }
}

pub(super) fn send(to: NodeId, partition: PartitionId, body: Handover) -> Action {
    Action::Send(to, Message::Handover(partition, Box::new(HandoverMessage(body))))
}

impl Handovers {
    #[inline]
    pub(super) fn holds(&self, route: Route) -> bool {
        !self.is_enabled || self.held[index_of(route)]
    }

    #[inline]
    pub(super) fn has_due_grants(&self) -> bool {
        !self.due_grants.is_empty()
    }

    /// Lets all grants lapse, because another owner may have executed without this node's.
    pub(super) fn lapse(&mut self) {
        self.held.fill(false);
        for claim in self.claims.values_mut() {
            claim.ticket = None;
            claim.ask_at_ms = 0;
            claim.grants.clear();
        }
    }

    /// As [`Handovers::lapse`]. The time of the pause does not count as a wait for other owners.
    pub(super) fn lapse_after_pause(&mut self, pause_ms: u64) {
        self.lapse();
        for claim in self.claims.values_mut() {
            claim.began_ms += pause_ms.saturating_sub(crate::core::SHORT_PAUSE_MS);
        }
    }

    /// Makes the claims wait longer for a busy owner. It grants only after its command, which must not get a rival.
    pub(super) fn allow_busy_time(&mut self, busy_ms: u64, now_ms: u64, is_delayed: impl Fn(PartitionId) -> bool) {
        for (route, claim) in &mut self.claims {
            if is_delayed(route.partition) {
                claim.began_ms = claim.began_ms.max((claim.began_ms + busy_ms).min(now_ms));
            }
        }
    }

    /// Records that another zone may have taken this one's requests on a partition, and retried those that wait here.
    pub(super) fn note_absence_from_zone(&mut self, partition: PartitionId) {
        self.unclaimed_since_absence.insert(route_of(partition, true));
    }

    /// Lets the grants of one partition lapse.
    pub(super) fn lapse_in(&mut self, partition: PartitionId) {
        for is_in_zone in [false, true] {
            self.held[index_of(route_of(partition, is_in_zone))] = false;
        }
    }
}

impl Coordinator<'_> {
    /// Returns whether this node may execute a write on a route. If not, it asks for the grants and events that it lacks.
    #[inline]
    pub(super) fn claim(&mut self, turn: &mut TurnState<'_>, view: &View, task: Task) -> bool {
        let route = task.route();
        if self.state.handovers.holds(route) || self.continue_claim(turn, view, route) {
            return true;
        }
        if let Some(claim) = self.state.handovers.claims.get_mut(&route) {
            // A client's own short timeout must not end the claim before healthy owners can answer.
            claim.timeout_ms = claim.timeout_ms.min(task.timeout_ms.max(self.local.settings.timeout_ms / 3));
        }
        false
    }

    fn continue_claim(&mut self, turn: &mut TurnState<'_>, view: &View, route: Route) -> bool {
        let claim = self.state.handovers.claims.remove(&route);
        // A stand-in executes only while it reaches no owner.
        if self.local.role_of(self.local.me.node, route.partition) != Part::Owner {
            return true;
        }
        let mut claim = claim.unwrap_or_else(|| {
            self.state.handovers.last_number = self.state.handovers.last_number.saturating_add(1);
            let (grants, later_claims) = Default::default();
            let number = self.state.handovers.last_number;
            Claim {
                number,
                ticket: None,
                began_ms: turn.now.mono_ms,
                timeout_ms: self.local.settings.timeout_ms,
                ask_at_ms: 0,
                grants,
                later_claims,
            }
        });
        let owners = self.owners_to_ask(view, route);
        if turn.now.mono_ms >= claim.ask_at_ms {
            claim.ask_at_ms = turn.now.mono_ms + ASK_AGAIN_MS;
            let ticket = *claim.ticket.get_or_insert_with(|| self.local.new_ticket());
            let is_in_zone = route.locality == Locality::Zone;
            for node in owners.iter().filter(|node| !claim.grants.contains_key(node)) {
                let body = Handover::Claim { is_in_zone, ticket, number: claim.number, wall_ms: turn.now.wall_ms };
                turn.out.push(send(*node, route.partition, body));
            }
        }
        if owners.iter().any(|node| self.awaits_owner(turn, view, route, &claim, *node)) {
            self.state.handovers.claims.insert(route, claim);
            return false;
        }
        self.state.handovers.held[index_of(route)] = true;
        self.state.handovers.unclaimed_since_absence.remove(&route);
        self.state
            .handovers
            .due_grants
            .extend(claim.later_claims.into_iter().map(|(node, ticket)| (route, node, ticket)));
        self.state.pipelines.wake_later(route.partition);
        true
    }

    fn owners_to_ask(&self, view: &View, route: Route) -> Nodes {
        let others_on = |route| -> Nodes {
            let owners = view.replicas_on(route).serving.iter().copied();
            owners.filter(|node| *node != self.local.me.node && view.alive.contains(node)).collect()
        };
        let others = others_on(route);
        let may_be_stale = self.local.partitions.get(route.partition).is_some_and(|copy| copy.catch_up.may_be_stale);
        // Clocks that were sent during the absence can end the staleness early. Only a grant is known to be newer.
        let was_away = may_be_stale || self.state.handovers.unclaimed_since_absence.contains(&route);
        // While a zone's only owner was away, another zone has taken its requests.
        let was_replaced = others.is_empty() && was_away;
        // The last writes of an owner that gives no grant may have reached only other zones, whose clients may have seen them.
        let earlier_owners = view.replicas_on(route).serving.iter().take_while(|node| **node != view.me);
        let takes_over = earlier_owners.copied().any(|node| !view.alive.contains(&node) || view.is_passed_over(node));
        if was_replaced || takes_over { others_on(route.partition.into()) } else { others }
    }

    /// Returns whether a claim still waits for an owner's grant or events. It pulls those.
    fn awaits_owner(
        &mut self,
        turn: &mut TurnState<'_>,
        view: &View,
        route: Route,
        claim: &Claim,
        node: NodeId,
    ) -> bool {
        let partition = route.partition;
        // An owner that resumes just as it is taken for silent executes its old requests. Their retries must follow them.
        let has_lease =
            self.state.handovers.leases.get(&(route, node)).is_some_and(|it| turn.now.mono_ms < it.until_ms);
        if view.is_silent(node) && !has_lease {
            return false;
        }
        // The grant follows that owner's abandoned requests in this node's backlog. They could run until they time out.
        let timeout_ms = self.local.settings.timeout_ms.saturating_add(TICK_MS);
        let was_bypassed =
            self.state.handovers.bypassed_at_ms.is_some_and(|ms| turn.now.mono_ms.saturating_sub(ms) < timeout_ms);
        if was_bypassed && !claim.grants.contains_key(&node) && !view.is_impaired(node) {
            return true;
        }
        // An owner whose worker is stuck must not fail the writes, so the wait ends before they time out.
        let limit_ms = if view.is_impaired(node) { IMPAIRED_WAIT_MS } else { claim.timeout_ms / 4 * 3 };
        if turn.now.mono_ms >= claim.began_ms.saturating_add(limit_ms) {
            return false;
        }
        let (Some(clock), Some(copy)) = (claim.grants.get(&node), self.local.partitions.get(partition)) else {
            return true;
        };
        if copy.clock().has_all_of(clock) || copy.is_blocked_on(clock) {
            return false;
        }
        if copy.is_behind(node, clock) && !self.local.jobs.is_busy(partition) {
            self.pull_if_lacking(turn, partition, node, clock);
        }
        true
    }

    /// Claims the routes that this node coordinates before a write has to wait for that.
    pub(in crate::core) fn claim_ahead(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        if self.ownership.is_unused(partition) {
            return;
        }
        for route in [false, view.has_zones()].map(|is_in_zone| route_of(partition, is_in_zone)) {
            if self.state.handovers.holds(route) {
                continue;
            }
            let is_next_coordinator = view.next_hop(route) == Some(self.local.me.node) && !view.awaits_probes(route);
            if is_next_coordinator && self.is_current(partition) {
                self.continue_claim(turn, view, route);
            }
        }
    }

    /// Repeats or ends the open claims. Each tick and each new view does this.
    pub(super) fn watch_handovers(&mut self, turn: &mut TurnState<'_>, view: &View) {
        for route in self.state.handovers.claims.keys().copied().collect::<Vec<_>>() {
            self.continue_claim(turn, view, route);
        }
        self.ask_to_leave(turn, view);
        self.local.follow_owner_clocks(view);
    }

    pub(in crate::core) fn on_handover(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        HandoverMessage(body): HandoverMessage,
    ) {
        if let Handover::Claim { wall_ms, .. } | Handover::Grant { wall_ms, .. } = body {
            self.local.note_owner_clock(from, wall_ms, turn.now);
        }
        match body {
            Handover::Claim { is_in_zone, ticket, number, .. } => {
                self.on_claim(turn, from, route_of(partition, is_in_zone), ticket, number);
            }
            Handover::Grant { is_in_zone, ticket, clock, .. } => {
                self.on_grant(turn, from, route_of(partition, is_in_zone), ticket, clock);
            }
            Handover::Leave => self.on_leave(turn, from, partition),
            Handover::MayLeave => self.on_may_leave(from, partition),
            Handover::Cancel(attempt) => self.cancel_attempt(turn, partition, attempt),
            Handover::Abandon(ticket) => self.on_abandoned(turn.now.mono_ms, from, ticket),
            Handover::Unflushed { ticket, answer, clock } => self.on_unflushed(turn, from, ticket, *answer, clock),
            Handover::AskDurable { ticket, clock } => self.on_ask_durable(turn, from, partition, ticket, &clock),
            Handover::Executed(all) | Handover::Pulled(all) => {
                all.into_iter().for_each(|executed| self.state.keep_outcome(turn.now.mono_ms, partition, executed));
            }
            Handover::Durable(ticket) => self.on_durable(turn, ticket),
        }
    }

    fn on_claim(&mut self, turn: &mut TurnState<'_>, from: NodeId, route: Route, ticket: Ticket, number: u64) {
        self.state.handovers.last_number = self.state.handovers.last_number.max(number);
        if let Some(own) = self.state.handovers.claims.get_mut(&route)
            && (own.number, self.local.me.node) < (number, from)
        {
            own.later_claims.insert(from, ticket);
        } else {
            self.grant(turn, from, route, ticket);
        }
    }

    fn grant(&mut self, turn: &mut TurnState<'_>, to: NodeId, route: Route, ticket: Ticket) {
        let Some(clock) = self.local.clock(route.partition).cloned() else { return };
        let is_in_zone = route.locality == Locality::Zone;
        // Each zone has its own coordinator.
        let is_rival = !is_in_zone || self.local.view.as_ref().is_none_or(|view| !view.is_remote(to));
        if is_rival {
            self.state.handovers.held[index_of(route)] = false;
            if let Some(own) = self.state.handovers.claims.get_mut(&route) {
                own.grants.remove(&to);
            }
        }
        // A job may still add a write. The claimant's term would fail the calls that still await their votes.
        if self.local.jobs.is_busy(route.partition) || self.awaits_votes(route) {
            if !self.state.handovers.due_grants.contains(&(route, to, ticket)) {
                self.state.handovers.due_grants.push((route, to, ticket));
            }
            return;
        }
        // An owner that hears nothing repeats its claim, which must not renew the lease.
        if self.state.handovers.leases.get(&(route, to)).is_none_or(|lease| lease.ticket != ticket) {
            self.state
                .handovers
                .leases
                .insert((route, to), Lease { ticket, until_ms: turn.now.mono_ms + SILENT_AFTER_MS });
        }
        // The deltas go first, so that the claimant need not pull.
        self.replication.bundles.send_before(route.partition, turn.out);
        let body = Handover::Grant { is_in_zone, ticket, clock, wall_ms: turn.now.wall_ms };
        turn.out.push(send(to, route.partition, body));
    }

    fn on_grant(&mut self, turn: &mut TurnState<'_>, from: NodeId, route: Route, ticket: Ticket, clock: Context) {
        if let Some(claim) = self.state.handovers.claims.get_mut(&route)
            && claim.ticket == Some(ticket)
            && let Some(view) = self.local.view.clone()
        {
            claim.grants.insert(from, clock);
            self.continue_claim(turn, &view, route);
        }
    }

    /// Grants the claims that have waited for this node's writes.
    pub(super) fn send_due_grants(&mut self, turn: &mut TurnState<'_>) {
        for (route, node, ticket) in std::mem::take(&mut self.state.handovers.due_grants) {
            self.grant(turn, node, route, ticket);
        }
    }
}
