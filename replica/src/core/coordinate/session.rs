//! Requests that wait for nodes to catch up: sessions and write-back reads.
//!
//! A client sends the clock of everything that it has read and written, and the coordinator of its next request must
//! have all of that first. This one rule gives the session all four guarantees of "Session Guarantees for Weakly
//! Consistent Replicated Data" (Terry et al. 1994): read your writes, monotonic reads, writes follow reads and
//! monotonic writes. Other clients see its writes in order per cell. A coordinator that is behind pulls from the other
//! replicas while the request waits. The request fails if no reachable node has the missing events.
//!
//! Invariant: the clock returned to a session covers everything that it was shown. So a request also waits while cells
//! are ahead of the clock.

use crate::context::Context;
use crate::core::durability::Until;
use crate::core::{Core, Origin, Step, TICK_MS};
use crate::id::{NodeId, PartitionId};
use crate::operation::{Answer, Failure, Found, Operation, Request};
use crate::quorum::{AckLevel, Holder, Need, Part, Receipt, Route, Verdict};

/// The time after which a waiting request lets another node be asked. It exceeds a round trip between continents.
const PULL_MS: u64 = 5 * TICK_MS;

/// A request that waits for this node to catch up with its session, or for earlier reads.
#[derive(Debug)]
pub(in crate::core) struct Parked {
    pub(super) origin: Origin,
    pub(super) request: Request,
    pub(super) deadline_ms: u64,
}

/// A write-back read, which is answered once a quorum has what it found.
#[derive(Debug)]
pub(in crate::core) struct WriteBack {
    pub(super) origin: Origin,
    pub(super) deadline_ms: u64,
    pub(super) need: Need,
    pub(super) partition: PartitionId,
    pub(super) found: Found,
    /// The union of the clocks of the nodes that answered.
    pub(super) known: Context,
    pub(super) declined: Vec<NodeId>,
}

impl Core {
    /// Returns whether the session has seen events that are missing here, or could be shown cells that are ahead of the
    /// clock. Cells are ahead during a bootstrap and just after a read repair.
    pub(super) fn is_behind(&self, request: &Request) -> bool {
        let follows = matches!(request.operation, Operation::Write(_) | Operation::Read(_));
        let slot = self.partitions[usize::from(request.partition.number())].as_ref();
        match (&request.session, slot) {
            (Some(session), Some(slot)) if follows => {
                let is_ahead = !slot.clock().has_all_of(&slot.ahead) || !self.can_be_read(request.partition);
                !slot.clock().has_all_of(session) || is_ahead
            }
            _ => false,
        }
    }

    /// Returns the clock for a session's answer, including dots merged ahead of the partition clock.
    pub(super) fn seen(&self, partition: PartitionId, keeps_session: bool) -> Option<Box<Context>> {
        let slot = self.partitions[usize::from(partition.number())].as_ref();
        slot.filter(|_| keeps_session).map(|slot| {
            let mut seen = slot.clock().clone();
            seen.union(&slot.ahead);
            Box::new(seen)
        })
    }

    /// Keeps a request until this node has caught up, and asks for what it lacks.
    pub(super) fn park(&mut self, step: &mut Step<'_>, origin: Origin, request: Request) {
        let (partition, deadline_ms) = (request.partition, step.now.mono_ms.saturating_add(self.timeout_ms(&request)));
        let parked = self.parked.entry(partition).or_default();
        parked.push(Parked { origin, request, deadline_ms });
        if parked.len() == 1 {
            self.ask_for_more(step, partition);
        }
    }

    /// Answers a write-back read once a quorum has what it found.
    pub(super) fn bring(&mut self, step: &mut Step<'_>, bringing: WriteBack) {
        let partition = bringing.partition;
        self.bringing.entry(partition).or_default().push(bringing);
        self.settle_write_backs(step, partition);
    }

    fn ask_for_more(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let Some(view) = self.view.clone() else { return };
        if let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() {
            // The node that was asked before may have failed.
            slot.expire_questions(step.now.mono_ms, PULL_MS);
        }
        let me = self.me.node;
        for node in self.candidates(partition.into()).into_iter().filter(|node| *node != me) {
            self.tell(step, &view, partition, node, true);
        }
    }

    /// Resumes the partition's waiting requests that can proceed now.
    pub(in crate::core) fn resume(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        if !self.bringing.is_empty() {
            self.settle_write_backs(step, partition);
        }
        if self.parked.is_empty() {
            return;
        }
        for parked in self.parked.remove(&partition).unwrap_or_default() {
            if !self.is_behind(&parked.request) {
                self.dispatch(step, parked);
            } else if parked.deadline_ms <= step.now.mono_ms {
                let slot = self.partitions[usize::from(partition.number())].as_ref();
                let missing = parked.request.session.as_ref().zip(slot);
                let missing = missing.map_or(0, |(session, slot)| slot.clock().lacking(session).events());
                step.out.push(parked.origin.fail(Failure::Behind { missing }));
            } else {
                self.parked.entry(partition).or_default().push(parked);
            }
        }
    }

    /// Fails the requests that have timed out, and asks again for what the others are missing.
    pub(in crate::core) fn resume_all(&mut self, step: &mut Step<'_>) {
        let waiting = self.parked.keys().chain(self.bringing.keys()).copied();
        for partition in waiting.collect::<std::collections::BTreeSet<_>>() {
            self.resume(step, partition);
            if self.parked.contains_key(&partition) || self.bringing.contains_key(&partition) {
                self.ask_for_more(step, partition);
            }
        }
    }

    /// Routes all parked requests again, since their coordinator may have changed.
    pub(in crate::core) fn dispatch_parked(&mut self, step: &mut Step<'_>) {
        for parked in std::mem::take(&mut self.parked).into_values().flatten() {
            self.dispatch(step, parked);
        }
    }

    /// Restarts a request with its remaining time.
    pub(super) fn dispatch(&mut self, step: &mut Step<'_>, parked: Parked) {
        let Parked { origin, request, deadline_ms } = parked;
        let left_ms = deadline_ms.saturating_sub(step.now.mono_ms);
        let timeout_ms = Some(u32::try_from(left_ms).unwrap_or(u32::MAX));
        let request = Request { timeout_ms, ..request };
        match origin {
            Origin::Client(id) => self.on_client(step, id, request),
            Origin::Node(from, ticket, _) => self.on_forward(step, from, ticket, request, None),
        }
    }

    fn settle_write_backs(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let Some(view) = self.view.clone() else { return };
        for bringing in self.bringing.remove(&partition).unwrap_or_default() {
            let route = Route { partition, locality: bringing.need.locality };
            let candidates = self.candidates(route);
            let slot = self.partitions[usize::from(partition.number())].as_ref();
            let knows = |node: &NodeId| {
                let clock = slot.and_then(|slot| match *node == self.me.node {
                    true => Some(slot.clock()),
                    false => slot.peers.get(node).map(|peer| &peer.clock),
                });
                clock.is_some_and(|clock| clock.has_all_of(&bringing.known))
            };
            let holder =
                |node: &NodeId| Holder { node: *node, part: self.part_of(*node, partition), medium: AckLevel::Memory };
            let (mut receipt, mut possible) = (Receipt::default(), candidates.clone());
            candidates.iter().filter(|node| knows(node)).for_each(|node| receipt.note(holder(node)));
            // A stand-in does not pull.
            possible.retain(|node| {
                knows(node) || (self.part_of(*node, partition) == Part::Owner && !bringing.declined.contains(node))
            });
            let replicas = view.on(route);
            match replicas.verdict(bringing.need, &receipt, &possible) {
                Verdict::Reached => {
                    let answer = bringing.origin.answer(Answer::Found(Found { receipt, ..bringing.found }));
                    self.release(step, Until::Promised(self.batch_of(partition)), answer);
                }
                Verdict::Open if bringing.deadline_ms > step.now.mono_ms => {
                    self.bringing.entry(partition).or_default().push(bringing);
                }
                _ => {
                    let failure = self.no_quorum(partition, bringing.need, receipt.all().into_vec(), false);
                    step.out.push(bringing.origin.fail(failure));
                }
            }
        }
    }
}
