//! Requests about a whole partition, such as a scan or a count. One node answers from its own copy. A scan or a count has
//! passed a read barrier before.

use std::sync::Arc;

use crate::core::coordinate::{Coordinator, Origin};
use crate::core::local::durability::WaitFor;
use crate::core::local::turn_state::TurnState;
use crate::id::PartitionId;
use crate::operation::{Answer, Operation, PeerEntropy, Request};
use crate::partition::Partition;
use crate::quorum::Receipt;

impl Coordinator<'_> {
    /// Answers a request about a whole partition. Forwards it to the next owner if a record is unreadable.
    pub(super) fn answer_from_own_copy(&mut self, turn: &mut TurnState<'_>, origin: Origin, request: Request) {
        let partition = request.partition;
        let now_ms = turn.now.wall_ms;
        let receipt = Receipt::read_by(self.local.me.node);
        let answer = match request.operation {
            Operation::Scan { from, count_keys, conflicts_only } => {
                self.local.transact(turn, partition, |copy, txn| {
                    let (keys, next) = copy.page(txn, from, count_keys, conflicts_only, now_ms)?;
                    Ok(Answer::Page(keys, next, receipt))
                })
            }
            Operation::Map { ref job, from, count_keys } => {
                let env = self.local.env(turn.now);
                let procedures = Arc::clone(&self.local.procedures);
                self.local.transact(turn, partition, |copy, txn| {
                    let (mapped, next) = copy.map_page(txn, (from, count_keys), &job.0, &*procedures, env)?;
                    Ok(Answer::Mapped(mapped, next, receipt))
                })
            }
            Operation::Count => self.local.transact(turn, partition, |copy, txn| {
                let count = copy.count(txn, now_ms)?;
                Ok(Answer::Count(count, receipt))
            }),
            Operation::Census { with_ttls } => self.local.transact(turn, partition, |copy, txn| {
                let census = copy.census(txn, with_ttls, now_ms)?;
                Ok(Answer::of_census(census, receipt))
            }),
            Operation::Entropy => Ok(Answer::Entropy(self.entropy(partition))),
            Operation::Weigh => Ok(Answer::Weighed(self.local.partitions.get(partition).and_then(Partition::bytes))),
            Operation::Read(_) | Operation::Write(_) | Operation::Explain | Operation::ExplainStored => {
                unreachable!("a request about one key needs a quorum")
            }
        };
        // A census has the form of a page. That of `INFO` must not wait for the disk.
        let is_statistic = matches!(request.operation, Operation::Census { .. }) && !request.is_listing();
        match answer {
            // A page shows keys, so it waits for their writes like a read.
            Ok(page @ (Answer::Page(..) | Answer::Mapped(..))) if !is_statistic => {
                self.local.emit_after(
                    turn,
                    WaitFor::Promised(self.local.last_batch_of(partition)),
                    origin.answer(page),
                );
            }
            Ok(answer) => turn.out.push(origin.answer(answer)),
            Err(failure) => self.fail_or_forward(turn, origin, request, failure),
        }
    }

    /// Counts the events that this node and each other replica lack of each other.
    pub(super) fn entropy(&self, partition: PartitionId) -> Vec<PeerEntropy> {
        let Some(copy) = self.local.partitions.get(partition) else { return Vec::new() };
        let is_replica = self.local.is_replica(partition);
        if !is_replica && !copy.holds_anything() {
            return Vec::new();
        }
        let mut entropy = Vec::new();
        for (&node, peer) in copy.peers.iter() {
            let missing_there = if self.local.is_alive_in_view(node) && peer.has_fresh_report {
                peer.clock.lacking(&copy.overdue_dots()).events()
            } else {
                peer.clock.lacking(copy.clock()).events()
            };
            // A stand-in is not expected to have everything.
            let missing_here = if is_replica { copy.clock().lacking(&peer.clock).events() } else { 0 };
            let peer_is_replica = self.local.view.as_ref().is_some_and(|view| view.replicas(partition).contains(node));
            if peer_is_replica || missing_here > 0 {
                entropy.push(PeerEntropy { node, missing_there, missing_here });
            }
        }
        entropy
    }
}
