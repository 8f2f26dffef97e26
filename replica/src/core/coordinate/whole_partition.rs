//! Requests about a whole partition, such as a scan or a count. One node answers from its own copy. A scan or a count has
//! passed a read barrier before.

use std::sync::Arc;

use crate::core::durability::WaitFor;
use crate::core::{Core, Origin, TurnState};
use crate::id::PartitionId;
use crate::model::namespace::Namespace;
use crate::operation::{Answer, KeyCount, Operation, PeerEntropy, Request};
use crate::partition::Partition;
use crate::quorum::Receipt;

impl Core {
    /// Adds up the keys of the partitions whose counts are in memory. Returns the others, which need an [`Operation::Census`].
    #[doc(hidden)]
    pub fn add_known_census(&self, sum: &mut [KeyCount; Namespace::COUNT], wall_ms: u64) -> Vec<PartitionId> {
        let is_current = |local: &Partition| {
            let is_serving =
                self.view.as_ref().is_some_and(|view| view.replicas(local.id).serving.contains(&self.me.node));
            is_serving && !local.catch_up.may_be_stale && local.is_whole() && !self.jobs.is_busy(local.id)
        };
        let others =
            self.partitions.iter().filter(|local| !(is_current(local) && local.add_known_census(sum, wall_ms)));
        others.map(|local| local.id).collect()
    }

    /// Answers a request about a whole partition. Forwards it to the next owner if a record is unreadable.
    pub(super) fn answer_from_own_copy(&mut self, turn: &mut TurnState<'_>, origin: Origin, request: Request) {
        let partition = request.partition;
        let now_ms = turn.now.wall_ms;
        let receipt = Receipt::read_by(self.me.node);
        let answer = match request.operation {
            Operation::Scan { from, count_keys, conflicts_only } => self.transact(turn, partition, |local, txn| {
                let (keys, next) = local.page(txn, from, count_keys, conflicts_only, now_ms)?;
                Ok(Answer::Page(keys, next, receipt))
            }),
            Operation::Map { ref job, from, count_keys } => {
                let env = self.env(turn.now);
                let procedures = Arc::clone(&self.procedures);
                self.transact(turn, partition, |local, txn| {
                    let (mapped, next) = local.map_page(txn, (from, count_keys), &job.0, &*procedures, env)?;
                    Ok(Answer::Mapped(mapped, next, receipt))
                })
            }
            Operation::Count => self.transact(turn, partition, |local, txn| {
                let count = local.count(txn, now_ms)?;
                Ok(Answer::Count(count, receipt))
            }),
            Operation::Census { with_ttls } => self.transact(turn, partition, |local, txn| {
                let census = local.census(txn, with_ttls, now_ms)?;
                Ok(Answer::of_census(census, receipt))
            }),
            Operation::Entropy => Ok(Answer::Entropy(self.entropy(partition))),
            Operation::Weigh => Ok(Answer::Weighed(self.partitions.get(partition).and_then(Partition::bytes))),
            Operation::Read(_) | Operation::Write(_) | Operation::Explain | Operation::ExplainStored => {
                unreachable!("a request about one key needs a quorum")
            }
        };
        // A census has the form of a page. That of `INFO` must not wait for the disk.
        let is_statistic = matches!(request.operation, Operation::Census { .. }) && !request.is_listing();
        match answer {
            // A page shows keys, so it waits for their writes like a read.
            Ok(page @ (Answer::Page(..) | Answer::Mapped(..))) if !is_statistic => {
                self.emit_after(turn, WaitFor::Promised(self.last_batch_of(partition)), origin.answer(page));
            }
            Ok(answer) => turn.out.push(origin.answer(answer)),
            Err(failure) => self.fail_or_forward(turn, origin, request, failure),
        }
    }

    /// Counts the events that this node and each other replica lack of each other.
    pub(super) fn entropy(&self, partition: PartitionId) -> Vec<PeerEntropy> {
        let Some(local) = self.partitions.get(partition) else { return Vec::new() };
        let is_replica = self.is_replica(partition);
        if !is_replica && !local.holds_anything() {
            return Vec::new();
        }
        let mut entropy = Vec::new();
        for (&node, peer) in local.peers.iter() {
            let missing_there = if self.is_alive_in_view(node) && peer.has_fresh_report {
                peer.clock.lacking(&local.overdue_dots()).events()
            } else {
                peer.clock.lacking(local.clock()).events()
            };
            // A stand-in is not expected to have everything.
            let missing_here = if is_replica { local.clock().lacking(&peer.clock).events() } else { 0 };
            let peer_is_replica = self.view.as_ref().is_some_and(|view| view.replicas(partition).contains(node));
            if peer_is_replica || missing_here > 0 {
                entropy.push(PeerEntropy { node, missing_there, missing_here });
            }
        }
        entropy
    }
}
