//! Request coordination: chooses the nodes that take part, and decides when a quorum is reached.

mod explain;
mod hedge;
mod in_place;
mod long;
mod read;
mod retry;
mod route;
mod session;
mod write;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::core::coordinate::read::Reading;
use crate::core::durability::Until;
use crate::core::read_budget::Reservation;
use crate::core::{Core, Durability, Origin, Step};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::message::Ticket;
use crate::operation::{Answer, Exposure, Failure, Operation, OwnerReport, PeerEntropy, Request, Written};
use crate::partition::{Partition, Peer};
use crate::quorum::{AckLevel, Holder, Locality, Need, Nodes, Part, QuorumKind, Receipt, Route, Verdict};

pub use hedge::HedgeCount;
pub(super) use hedge::Hedges;
pub(super) use in_place::InPlace;
pub(super) use session::{Parked, WriteBack};
pub(super) use write::CALL_BYTES_PER_RECORD;

/// A request that waits for other nodes.
#[derive(Debug)]
pub(super) struct Pending {
    origin: Origin,
    deadline_ms: u64,
    partition: PartitionId,
    need: Need,
    /// The nodes that have acknowledged or answered.
    receipt: Receipt,
    /// The nodes that have declined.
    declined: Vec<NodeId>,
    what: Awaited,
    /// Bootstrapping nodes that hold the write.
    being_filled: Vec<(NodeId, AckLevel)>,
    /// The placement under which the request runs, and acknowledgements given under other placements.
    placement: u64,
    elsewhere: Vec<(NodeId, u64, AckLevel)>,
    /// The memory that the request holds.
    #[expect(dead_code, reason = "it reserves memory until dropped")]
    weight: Option<Reservation>,
}

#[derive(Debug)]
enum Awaited {
    Write(Box<Written>),
    Read(Box<Reading>),
    Explain {
        order: Vec<(NodeId, Part)>,
        reports: BTreeMap<NodeId, OwnerReport>,
        asked: usize,
    },
    /// A forwarded request. Reads and retryable writes are kept, to be sent to another node if this one fails.
    Forwarded {
        to: NodeId,
        read: Option<Box<Request>>,
        write: Option<Box<Request>>,
        /// A write that may be retried only once the node's process is known to have exited.
        if_ended: Option<Box<Request>>,
        /// The time until which an answer is awaited after the node became unreachable (see `in_place`), even if it is
        /// reachable again by then.
        last_words_ms: Option<u64>,
    },
}

/// A request being coordinated: its origin, partition, quorum and options.
#[derive(Clone, Copy)]
struct Task {
    origin: Origin,
    partition: PartitionId,
    need: Need,
    timeout_ms: u64,
    keeps_session: bool,
    tells: Exposure,
    /// For a forwarded request, the forwarding node and its share of the work.
    shared: Option<(NodeId, Share)>,
    placement: u64,
}

/// The work that an owner does itself for a request that it forwards.
#[derive(Clone, Copy)]
pub(super) enum Share {
    /// It has read its own copy, with this digest.
    Looked(u64),
    /// It counts the acknowledgements of the write.
    Counts,
}

impl Pending {
    fn route(&self) -> Route {
        Route { partition: self.partition, locality: self.need.locality }
    }
}

impl Task {
    fn route(self) -> Route {
        Route { partition: self.partition, locality: self.need.locality }
    }

    fn pending(self, step: &Step<'_>, what: Awaited) -> Pending {
        let Task { origin, partition, need, timeout_ms, placement, .. } = self;
        let deadline_ms = step.now.mono_ms.saturating_add(timeout_ms);
        Pending {
            origin,
            deadline_ms,
            partition,
            need,
            receipt: Receipt::default(),
            declined: Vec::new(),
            what,
            being_filled: Vec::new(),
            placement,
            elsewhere: Vec::new(),
            weight: None,
        }
    }
}

impl Core {
    /// Returns whether this node's copy may answer. An owner that is catching up by a stream still answers for its zone,
    /// which never waits for the writes of others.
    pub(super) fn can_be_read(&self, route: impl Into<Route>) -> bool {
        let Route { partition, locality } = route.into();
        let is_local = || locality == Locality::Zone && self.part_of(self.me.node, partition) == Part::Owner;
        !self.returning.contains(&partition)
            && self.partitions[usize::from(partition.number())]
                .as_ref()
                .is_some_and(|partition| (!partition.is_filling() || is_local()) && !partition.is_behind)
    }

    fn timeout_ms(&self, request: &Request) -> u64 {
        request.timeout_ms.map_or(self.settings.timeout_ms, u64::from)
    }

    fn coordinate(&mut self, step: &mut Step<'_>, origin: Origin, request: Request, shared: Option<(NodeId, Share)>) {
        let Some(view) = self.view.clone() else { return };
        let partition = request.partition;
        let replicas = view.on(request.route());
        let timeout_ms = self.timeout_ms(&request);
        let need = match request.operation {
            Operation::Read(_) if request.quorum.kind == QuorumKind::Strict => {
                request.quorum.need(replicas.majority_with_lost())
            }
            Operation::Write(_) | Operation::Read(_) => request.quorum.need(replicas.majority()),
            _ => Need::ANYBODY,
        };
        let owners = replicas.owners_with_lost();
        if need.greatest() > owners.max(1) {
            return step.out.push(origin.fail(Failure::TooManyOwners { owners }));
        }
        if replicas.serving.is_empty() || !self.has(partition) {
            return step.out.push(origin.fail(Failure::NotAnOwner));
        }
        if self.is_behind(&request) {
            return self.park(step, origin, request);
        }
        let (keeps_session, tells, placement) = (request.session.is_some(), request.tells, view.placement);
        let task = Task { origin, partition, need, timeout_ms, keeps_session, tells, shared, placement };
        let is_plain = need.on_disk == 0 && replicas.is_healthy(&view.alive);
        if !is_plain && let Some(failure) = self.hopeless(&view, task, &request) {
            return step.out.push(origin.fail(failure));
        }
        if tells == Exposure::Events
            && let Some(slot) = self.partitions[usize::from(partition.number())].as_ref()
        {
            slot.show();
        }
        match request.operation {
            Operation::Write(ref write) => {
                step.is_exhausted = false;
                match self.coordinate_write(step, task, &request.key, write) {
                    Ok(()) => {}
                    Err(_) if step.is_exhausted => self.write_as_job(step, task, request),
                    Err(failure) => self.fail_here(step, origin, request, failure),
                }
            }
            Operation::Read(_) => self.read_or_fail(step, task, request, None),
            Operation::Explain => self.coordinate_explain(step, task, request.key, AckLevel::Memory),
            Operation::ExplainStored => self.coordinate_explain(step, task, request.key, AckLevel::Disk),
            Operation::Scan { from, count_keys, conflicts_only } => {
                let now_ms = step.now.wall_ms;
                let page =
                    self.on_partition(step, partition, |p, txn| p.page(txn, from, count_keys, conflicts_only, now_ms));
                let page = page
                    .map(|(keys, next)| Answer::Page(keys, next, Receipt::read_by(self.me.node)))
                    .map_err(Failure::from);
                self.answer_with(step, origin, request, page);
            }
            Operation::Map { ref job, from, count_keys } => {
                let (moment, procedures) = (self.moment(step.now), Arc::clone(&self.procedures));
                let page = self.on_partition(step, partition, |p, txn| {
                    p.map_page(txn, (from, count_keys), &job.0, procedures.as_ref(), moment)
                });
                let page = page.map(|(mapped, next)| Answer::Mapped(mapped, next, Receipt::read_by(self.me.node)));
                self.answer_with(step, origin, request, page);
            }
            Operation::Entropy => step.out.push(origin.answer(Answer::Entropy(self.entropy(partition)))),
            Operation::Count => {
                let now_ms = step.now.wall_ms;
                let count = self.on_partition(step, partition, |p, txn| Ok(p.count(txn, now_ms)?));
                let answer = count.map(|count| Answer::Count(count, Receipt::read_by(self.me.node)));
                match answer {
                    Ok(answer) => step.out.push(origin.answer(answer)),
                    Err(failure) => self.fail_here(step, origin, request, failure),
                }
            }
            Operation::Census { with_ttls } => {
                let now_ms = step.now.wall_ms;
                match self.on_partition(step, partition, |p, txn| Ok(p.census(txn, with_ttls, now_ms)?)) {
                    Ok(counts) => {
                        step.out.push(origin.answer(Answer::of_census(counts, Receipt::read_by(self.me.node))))
                    }
                    Err(failure) => self.fail_here(step, origin, request, failure),
                }
            }
            Operation::Weigh => {
                let slot = self.partitions[usize::from(partition.number())].as_ref();
                step.out.push(origin.answer(Answer::Weighed(slot.and_then(|slot| slot.bytes()))));
            }
        }
    }

    /// Returns the failure of a request whose quorum the reachable nodes cannot form.
    fn hopeless(&self, view: &View, task @ Task { partition, need, .. }: Task, request: &Request) -> Option<Failure> {
        let (replicas, candidates) = (view.on(task.route()), self.candidates(task.route()));
        let verdict = match request.operation {
            Operation::Write(_) => {
                let in_sight = (&view.alive, &*self.formers_on(task.route()));
                replicas.verdict_of_write(need, &Receipt::default(), &[], &candidates, in_sight)
            }
            _ => replicas.verdict(need, &Receipt::default(), &candidates),
        };
        // This node is a candidate whether or not it has a disk.
        let disks = candidates.len() - usize::from(self.settings.durability == Durability::Volatile);
        (verdict == Verdict::Hopeless || disks < usize::from(need.on_disk)).then(|| {
            let answered = candidates.into_iter().filter(|node| replicas.serving.contains(node)).collect();
            self.no_quorum(partition, need, answered, false)
        })
    }

    /// Answers with the local result, or forwards to the next owner if a record is unreadable.
    fn answer_with(&mut self, step: &mut Step<'_>, origin: Origin, request: Request, found: Result<Answer, Failure>) {
        match found {
            Ok(answer) => {
                self.release(step, Until::Promised(self.batch_of(request.partition)), origin.answer(answer));
            }
            Err(failure) => self.fail_here(step, origin, request, failure),
        }
    }

    /// Counts the events that this node and each other replica lack of each other.
    fn entropy(&self, partition: PartitionId) -> Vec<PeerEntropy> {
        let slot = self.partitions.get(usize::from(partition.number())).and_then(Option::as_deref);
        // A stand-in is not expected to have everything.
        let is_replica = self.is_replica(partition);
        let differs = |slot: &Partition| {
            let answers = |node: &NodeId| self.view.as_ref().is_some_and(|view| view.alive.contains(node));
            let due = |node: &NodeId, peer: &Peer| match answers(node) && peer.is_fresh {
                true => peer.clock.lacking(&slot.due()),
                false => peer.clock.lacking(slot.clock()),
            };
            let peers = slot.peers.iter().map(|(node, peer)| PeerEntropy {
                node: *node,
                missing_there: due(node, peer).events(),
                missing_here: if is_replica { slot.clock().lacking(&peer.clock).events() } else { 0 },
            });
            let replicas = self.view.iter().flat_map(|view| view.replicas(partition).all()).collect::<Vec<_>>();
            peers.filter(|peer| replicas.contains(&peer.node) || peer.missing_here > 0).collect()
        };
        slot.filter(|slot| is_replica || slot.holds_anything()).map_or(Vec::new(), differs)
    }

    /// Returns the nodes that could take part: reachable owners, stand-ins for the others, and this node.
    fn candidates(&self, route: Route) -> Nodes {
        let Some(view) = &self.view else { return Nodes::new() };
        let owners = view.on(route).serving.iter().filter(|node| view.alive.contains(node));
        let mut candidates: Nodes = owners.copied().chain(view.stand_ins_on(route)).collect();
        if !candidates.contains(&self.me.node) {
            candidates.push(self.me.node);
        }
        candidates
    }

    /// Returns the previous owners that may still act as owners for requests on this route.
    fn formers_on(&self, route: Route) -> Cow<'_, BTreeSet<NodeId>> {
        let all = self.formers.of(route.partition);
        match self.view.as_ref().filter(|_| route.locality == Locality::Zone) {
            Some(view) => Cow::Owned(all.iter().copied().filter(|node| !view.is_remote(*node)).collect()),
            None => Cow::Borrowed(all),
        }
    }

    fn part_of(&self, node: NodeId, partition: PartitionId) -> Part {
        let owns = self.view.as_ref().is_some_and(|view| view.replicas(partition).serving.contains(&node));
        if owns { Part::Owner } else { Part::StandIn }
    }

    fn verdict(&self, pending: &Pending) -> Verdict {
        let Some(view) = &self.view else { return Verdict::Hopeless };
        match &pending.what {
            Awaited::Forwarded { to, last_words_ms: None, .. } if !view.alive.contains(to) => Verdict::Hopeless,
            Awaited::Forwarded { .. } | Awaited::Explain { .. } => Verdict::Open,
            Awaited::Write(_) | Awaited::Read(_) => {
                if let Some(verdict) = Self::healthy_verdict(view, pending) {
                    return verdict;
                }
                let mut possible = self.candidates(pending.route());
                possible.retain(|node| !pending.declined.contains(node));
                possible.extend(
                    pending.receipt.all().into_iter().filter(|node| !possible.contains(node)).collect::<Nodes>(),
                );
                let (replicas, need, receipt) = (view.on(pending.route()), pending.need, &pending.receipt);
                match pending.what {
                    Awaited::Write(_) => {
                        let in_sight = (&view.alive, &*self.formers_on(pending.route()));
                        let also: Vec<NodeId> = pending.being_filled.iter().map(|(node, _)| *node).collect();
                        replicas.verdict_of_write(need, receipt, &also, &possible, in_sight)
                    }
                    _ => replicas.verdict(need, receipt, &possible),
                }
            }
        }
    }

    /// Returns the verdict of a plain quorum among healthy owners, which only needs them counted.
    fn healthy_verdict(view: &View, pending: &Pending) -> Option<Verdict> {
        let (Pending { need, receipt, declined, .. }, replicas) = (pending, view.on(pending.route()));
        let is_plain = need.on_disk == 0 && !need.strict && declined.is_empty() && replicas.is_healthy(&view.alive);
        let is_of_owners = receipt.holders.iter().all(|holder| replicas.serving.contains(&holder.node));
        (is_plain && is_of_owners && usize::from(need.greatest()) <= replicas.serving.len()).then(|| {
            if receipt.holders.len() >= usize::from(need.greatest()) { Verdict::Reached } else { Verdict::Open }
        })
    }

    /// Counts a node's acknowledgement or answer.
    fn took_part(&mut self, step: &mut Step<'_>, node: NodeId, ticket: Ticket, medium: AckLevel) {
        let Some(route @ Route { partition, .. }) = self.pending.get(&ticket).map(Pending::route) else { return };
        // A bootstrapping node receives every write and counts as a future owner. It counts towards the quorum only
        // while it stands in for an owner.
        let is_to_come = |view: &Arc<View>| {
            view.replicas(partition).filling.contains(&node) && !view.stand_ins_on(route).contains(&node)
        };
        if self.view.as_ref().is_some_and(is_to_come) {
            if let Some(pending) =
                self.pending.get_mut(&ticket).filter(|it| it.being_filled.iter().all(|(known, _)| *known != node))
            {
                pending.being_filled.push((node, medium));
            }
            return self.settle_one(step, ticket);
        }
        let part = self.part_of(node, partition);
        if let Some(pending) = self.pending.get_mut(&ticket) {
            pending.receipt.note(Holder { node, part, medium });
        }
        self.settle_one(step, ticket);
    }

    /// Records that a node cannot take part.
    pub(super) fn on_nothing(&mut self, step: &mut Step<'_>, from: NodeId, ticket: Ticket) {
        if let Some(pending) = self.pending.get_mut(&ticket) {
            if !pending.declined.contains(&from) {
                pending.declined.push(from);
            }
            self.ask_the_rest(step, ticket);
            self.settle_one(step, ticket);
        }
    }

    /// Answers a request once its quorum is reached or has become impossible.
    fn settle_one(&mut self, step: &mut Step<'_>, ticket: Ticket) {
        self.count_those_filled_since(ticket);
        let Some(pending) = self.pending.get(&ticket) else { return };
        match self.verdict(pending) {
            Verdict::Open => {}
            Verdict::Hopeless => {
                if let Some(pending) = self.pending.remove(&ticket)
                    && let Some(again) = self.repeat_or_give_up(step, ticket, pending)
                {
                    self.dispatch(step, again);
                }
            }
            Verdict::Reached => match self.pending.remove(&ticket) {
                Some(Pending { origin, partition, receipt, what: Awaited::Write(written), .. }) => {
                    let keeps_session = written.seen.is_some();
                    let answer = origin.answer(Answer::Written(Written { receipt, ..*written }));
                    match keeps_session {
                        // State that a session has seen must survive a power loss too.
                        true => self.release(step, Until::Promised(self.batch_of(partition)), answer),
                        false => step.out.push(answer),
                    }
                }
                Some(pending) => self.finish_read(step, pending),
                None => {}
            },
        }
    }

    /// Counts nodes that acknowledged a write while bootstrapping, and have since become owners or stand-ins.
    fn count_those_filled_since(&mut self, ticket: Ticket) {
        let (Some(pending), Some(view)) = (self.pending.get_mut(&ticket), &self.view) else { return };
        if pending.being_filled.is_empty() {
            return;
        }
        let serving = &view.replicas(pending.partition).serving;
        let stand_ins = view.stand_ins_on(pending.route());
        for (node, medium) in std::mem::take(&mut pending.being_filled) {
            if serving.contains(&node) {
                pending.receipt.note(Holder { node, part: Part::Owner, medium });
            } else if stand_ins.contains(&node) {
                pending.receipt.note(Holder { node, part: Part::StandIn, medium });
            } else {
                pending.being_filled.push((node, medium));
            }
        }
    }

    /// Re-evaluates pending requests under a new view, so that none waits for its timeout needlessly.
    pub(super) fn settle_pending(&mut self, step: &mut Step<'_>) {
        self.go_on_under_this_placement(step);
        self.await_last_words(step);
        for ticket in self.pending.keys().copied().collect::<Vec<_>>() {
            self.ask_the_rest(step, ticket);
            self.settle_one(step, ticket);
        }
    }

    /// Ends a request with the answers received so far.
    fn give_up(&mut self, step: &mut Step<'_>, pending: Pending) {
        let Pending { origin, partition, need, receipt, being_filled, what, .. } = pending;
        let failure = match what {
            Awaited::Explain { order, mut reports, .. } => {
                let reports = order.into_iter().map(|(node, part)| (node, part, reports.remove(&node))).collect();
                return step.out.push(origin.answer(Answer::Explained(reports)));
            }
            Awaited::Forwarded { to, read, .. } => {
                Failure::NoQuorum { needed: 1, answered: Vec::new(), silent: vec![to], may_take_effect: read.is_none() }
            }
            Awaited::Write(_) => {
                let mut failure = self.no_quorum(partition, need, receipt.all().into_vec(), true);
                if let Failure::NoQuorum { silent, .. } = &mut failure {
                    silent.retain(|node| being_filled.iter().all(|(held, _)| held != node));
                }
                failure
            }
            Awaited::Read(_) => self.no_quorum(partition, need, receipt.all().into_vec(), false),
        };
        step.out.push(origin.fail(failure));
    }

    fn no_quorum(&self, partition: PartitionId, need: Need, answered: Vec<NodeId>, may_take_effect: bool) -> Failure {
        let route = Route { partition, locality: need.locality };
        let (serving, formers) =
            (self.view.iter().flat_map(|view| view.on(route).serving.iter()), self.formers_on(route));
        // Include previous owners that may still be serving.
        let formers = formers.iter().filter(|_| need.strict);
        // Include bootstrapping nodes, which must receive writes too.
        let counts = need.strict || may_take_effect;
        let filling = self.view.iter().flat_map(|view| view.on(route).filling.iter()).filter(|_| counts);
        let silent = serving.chain(formers).chain(filling).copied().filter(|node| !answered.contains(node)).collect();
        Failure::NoQuorum { needed: need.greatest(), answered, silent, may_take_effect }
    }

    /// Fails or retries the requests that have timed out.
    pub(super) fn expire(&mut self, step: &mut Step<'_>) {
        let until_ms = |pending: &Pending| match pending.what {
            Awaited::Forwarded { last_words_ms: Some(until_ms), .. } => until_ms.min(pending.deadline_ms),
            _ => pending.deadline_ms,
        };
        let late = self.pending.iter().filter(|(_, pending)| until_ms(pending) <= step.now.mono_ms);
        let mut again: BTreeMap<Route, Vec<Parked>> = BTreeMap::new();
        for ticket in late.map(|(ticket, _)| *ticket).collect::<Vec<_>>() {
            match self.pending.remove(&ticket) {
                Some(pending) if pending.deadline_ms > step.now.mono_ms => {
                    let route = pending.route();
                    again.entry(route).or_default().extend(self.repeat_or_give_up(step, ticket, pending));
                }
                Some(pending) => self.give_up(step, pending),
                None => {}
            }
        }
        self.go_before_what_waits(again);
    }
}
