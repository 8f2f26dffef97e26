//! Keeps pipelined commands in order when a read bypasses a slow coordinator, or the coordinator changes.
//!
//! The node that received a read may execute it in place of a slow coordinator, but not ahead of writes that it
//! forwarded earlier. Later commands wait here until that read is answered, or the owners it asks could return a later
//! write.
//!
//! A node that is shutting down still answers the requests forwarded to it before it said so. If one of them is a write
//! that cannot be retried, the partition's other forwarded requests wait for those answers too, and later ones wait
//! here: the new coordinator may not know the write yet. A killed node sends nothing, so the wait ends after
//! [`LAST_WORDS_MS`], or earlier if everything can be retried (`retry.rs`). Likewise, when a new view changes the route
//! to a partition, requests wait until the reads and writes on the old route are answered.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use crate::core::coordinate::route::in_time_left;
use crate::core::coordinate::{Awaited, Parked, Pending};
use crate::core::{Core, LAST_WORDS_MS, Origin, Step};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::message::Ticket;
use crate::operation::{Operation, Request};
use crate::quorum::{Locality, Part, Route};

/// The most pending requests that are searched for a forwarded write.
const LOOKED_THROUGH: usize = 512;

/// The reads on a route that wait for other owners, and the requests queued behind them.
#[derive(Debug, Default)]
pub(in crate::core) struct InPlace {
    reads: Vec<Ticket>,
    /// Requests on an old route that may still be answered, and until when to wait for each.
    last_words: Vec<(Ticket, u64)>,
    behind: Vec<Parked>,
}

impl Core {
    /// Returns whether this node is an owner with a readable copy of the partition.
    pub(super) fn may_read(&self, route: Route) -> bool {
        self.part_of(self.me.node, route.partition) == Part::Owner && self.can_be_read(route)
    }

    /// Returns whether this node may coordinate reads in place of another. A non-replica gets everything from the
    /// owners.
    pub(super) fn may_read_in_place(&self, route: Route) -> bool {
        self.may_read(route) || !self.is_replica(route.partition)
    }

    /// Returns whether this node executes a read itself because the coordinator is slow.
    pub(super) fn reads_in_place_of(&self, coordinator: NodeId, request: &Request) -> bool {
        matches!(request.operation, Operation::Read(_))
            && self.hedges.is_late(coordinator)
            && self.may_read_in_place(request.route())
            && !self.is_behind(request)
            && !self.awaits_write(request.partition)
    }

    /// Returns whether a forwarded write to the partition has produced neither an answer nor a delta yet.
    fn awaits_write(&self, partition: PartitionId) -> bool {
        let is_one = |pending: &Pending| {
            pending.partition == partition && matches!(pending.what, Awaited::Forwarded { read: None, .. })
        };
        // With too many to search, assume that there is one.
        self.pending.len() > LOOKED_THROUGH || self.pending.values().any(is_one)
    }

    pub(super) fn read_in_place(&mut self, step: &mut Step<'_>, origin: Origin, request: Request) {
        let (route, ticket) = (request.route(), Ticket(self.next_ticket + 1));
        self.coordinate(step, origin, request, None);
        if self.pending.contains_key(&ticket) {
            self.in_place.entry(route).or_default().reads.push(ticket);
        }
    }

    /// Executes a forwarded read locally, if that preserves the order of commands.
    pub(super) fn read_instead(&mut self, step: &mut Step<'_>, ticket: Ticket) {
        let Some(Pending { partition, what: Awaited::Forwarded { to, read: Some(request), .. }, .. }) =
            self.pending.get(&ticket)
        else {
            return;
        };
        let (to, partition) = (*to, *partition);
        // The read must not see a later write either.
        let is_last = self.last_write_forwarded[usize::from(partition.number())] < ticket;
        let may = is_last
            && self.may_read_in_place(request.route())
            && !self.is_behind(request)
            && !self.awaits_write(partition);
        self.hedges.note_late(to);
        if may
            && let Some(Pending { origin, deadline_ms, what: Awaited::Forwarded { read: Some(request), .. }, .. }) =
                self.pending.remove(&ticket)
        {
            let request = in_time_left(step, *request, deadline_ms);
            self.read_in_place(step, origin, request);
        }
    }

    /// Returns the partitions in which a client's non-retryable write was forwarded to a node that is now unreachable.
    pub(super) fn partitions_in_doubt(&self) -> BTreeSet<PartitionId> {
        let has_gone = |to: &NodeId| self.view.as_ref().is_some_and(|view| !view.alive.contains(to));
        let writes = self.pending.values().filter(|pending| {
            let is_clients = matches!(pending.origin, Origin::Client(_));
            is_clients
                && matches!(&pending.what, Awaited::Forwarded { to, read: None, write: None, .. } if has_gone(to))
        });
        writes.map(|pending| pending.partition).collect()
    }

    /// Starts waiting for final answers from unreachable nodes, in partitions that have a non-retryable client write
    /// among those requests or are already waiting.
    pub(super) fn await_last_words(&mut self, step: &Step<'_>) {
        let Some(view) = &self.view else { return };
        let awaited = self.in_place.iter().filter(|(_, in_place)| !in_place.last_words.is_empty());
        let mut partitions = self.partitions_in_doubt();
        partitions.extend(awaited.map(|(route, _)| route.partition));
        let until_ms = step.now.mono_ms + LAST_WORDS_MS;
        for (ticket, pending) in self.pending.iter_mut().filter(|(_, pending)| partitions.contains(&pending.partition))
        {
            let route = pending.route();
            if let Awaited::Forwarded { to, last_words_ms: last_words_ms @ None, .. } = &mut pending.what
                && !view.alive.contains(to)
            {
                *last_words_ms = Some(until_ms);
                self.in_place.entry(route).or_default().last_words.push((*ticket, until_ms));
            }
        }
    }

    /// Makes later requests wait for reads and writes that were forwarded along a route that has changed.
    pub(in crate::core) fn await_old_ways(&mut self, step: &Step<'_>, before: &View, view: &View) {
        for (ticket, pending) in &self.pending {
            let Awaited::Forwarded { to, read, .. } = &pending.what else { continue };
            let first = view.asked_first(pending.route());
            let is_old_way =
                first != before.asked_first(pending.route()) && first != Some(*to) && view.alive.contains(to);
            if is_old_way && read.as_ref().is_none_or(|read| matches!(read.operation, Operation::Read(_))) {
                self.in_place.entry(pending.route()).or_default().last_words.push((*ticket, step.now.mono_ms));
            }
        }
    }

    /// Queues earlier requests ahead of everything that waits here.
    pub(super) fn go_before_what_waits(&mut self, earlier: BTreeMap<Route, Vec<Parked>>) {
        for (route, earlier) in earlier {
            self.in_place.entry(route).or_default().behind.splice(0..0, earlier);
        }
    }

    /// Queues a request that earlier reads must not see, or that follows a queued one. Otherwise returns it.
    pub(super) fn keep_behind_reads(&mut self, step: &Step<'_>, origin: Origin, request: Request) -> Option<Request> {
        let deadline_ms = step.now.mono_ms.saturating_add(self.timeout_ms(&request));
        let Some(in_place) = self.in_place.get_mut(&request.route()) else { return Some(request) };
        let waits = match request.operation {
            Operation::Write(_) => true,
            Operation::Read(_) => !in_place.behind.is_empty() || !in_place.last_words.is_empty(),
            _ => false,
        };
        if !waits {
            return Some(request);
        }
        in_place.behind.push(Parked { origin, request, deadline_ms });
        None
    }

    /// Dispatches queued requests whose predecessors are answered, and fails those that have timed out: in all
    /// partitions, or `only` in one.
    pub(in crate::core) fn go_on_behind_reads(&mut self, step: &mut Step<'_>, only: Option<PartitionId>) {
        let (mut free, mut late, now_ms) = (Vec::new(), Vec::new(), step.now.mono_ms);
        let of =
            |partition| (Included(Route::from(partition)), Included(Route { partition, locality: Locality::Zone }));
        let ended = self.in_place.extract_if(only.map_or((Unbounded, Unbounded), of), |_, in_place| {
            late.extend(in_place.behind.extract_if(.., |parked| parked.deadline_ms <= now_ms));
            in_place.reads.retain(|ticket| self.pending.contains_key(ticket));
            in_place.last_words.retain(|(ticket, until_ms)| {
                match self.pending.get(ticket).map(|pending| &pending.what) {
                    // It times out at a tick, and its retry then goes first.
                    Some(Awaited::Forwarded { .. }) => true,
                    // It waits for the other owners by now.
                    Some(_) => *until_ms > now_ms,
                    None => false,
                }
            });
            let is_over = in_place.reads.is_empty() && in_place.last_words.is_empty();
            if is_over {
                free.append(&mut in_place.behind);
            }
            is_over
        });
        ended.for_each(drop);
        for Parked { origin, request, .. } in late {
            let need = request.quorum.need(1);
            step.out.push(origin.fail(self.no_quorum(request.partition, need, Vec::new(), false)));
        }
        for parked in free {
            self.dispatch(step, parked);
        }
    }
}
