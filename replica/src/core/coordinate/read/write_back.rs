//! Write-back reads, which are answered only once a quorum has their result. No later read then shows less.

use crate::core::Action;
use crate::core::coordinate::read::{ReadQuorum, is_of_one_key};
use crate::core::coordinate::{Coordinator, Origin, Task};
use crate::core::local::durability::WaitFor;
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, PartitionId, Ticket};
use crate::message::Message;
use crate::operation::{Answer, Found, Operation, Request};
use crate::quorum::{AckLevel, Holder, Nodes, Part, QuorumCounts, QuorumState, Receipt, Route};
use crate::store::Txn;
use crate::vector_clock::Context;

/// A read that has been executed.
#[derive(Debug)]
pub(in crate::core::coordinate) struct WriteBack {
    pub(in crate::core::coordinate) origin: Origin,
    pub(super) ticket: Ticket,
    pub(in crate::core::coordinate) began_ms: u64,
    pub(in crate::core::coordinate) deadline_ms: u64,
    pub(super) required_quorum: QuorumCounts,
    pub(super) result: Found,
    /// The events that the result may show. A node that reports them has the result.
    pub(super) shown_clock: Context,
    /// The nodes that have confirmed it directly.
    pub(super) holders: Nodes,
    pub(super) declined_by: Vec<NodeId>,
}

impl Coordinator<'_> {
    /// Answers a read of this node's copy once a quorum has its result.
    pub(super) fn write_back_own_copy(
        &mut self,
        turn: &mut TurnState<'_>,
        task: Task,
        request: &Request,
        quorum: ReadQuorum,
        result: Found,
    ) {
        let partition = task.partition;
        let ticket = self.local.new_ticket();
        let write_back = WriteBack {
            origin: task.origin,
            ticket,
            began_ms: turn.now.mono_ms,
            deadline_ms: turn.now.mono_ms.saturating_add(task.timeout_ms),
            required_quorum: task.required_quorum,
            result,
            shown_clock: self.local.clock(partition).cloned().unwrap_or_default(),
            holders: quorum.sharing,
            declined_by: quorum.declined_by.into_vec(),
        };
        self.start_write_back(turn, partition, write_back);
        if self.write_back_mut(partition, ticket).is_none() {
            return;
        }
        // Durable clocks are reported only once a second, so the nodes are asked, behind the deltas that are on their way.
        let query = self.write_back_query(turn, ticket, request);
        self.replication.bundles.send_before(partition, turn.out);
        for node in self.candidates(task.route()) {
            if node != self.local.me.node {
                turn.out.push(Action::Send(node, query.clone()));
            }
        }
    }

    /// Returns the question whether a node has a result. With the key's digest, a node that lacks other keys can confirm it.
    fn write_back_query(&self, turn: &TurnState<'_>, ticket: Ticket, request: &Request) -> Message {
        let txn = Txn::new(turn.store, &self.local.table);
        if let (Operation::Read(read), Some(copy)) = (&request.operation, self.local.partitions.get(request.partition))
            && is_of_one_key(request)
            && !copy.has_costly_view(&txn, &request.key, read)
            && let Ok(digest) = copy.read_digest(&txn, &request.key, read)
        {
            return Message::Fetch(ticket, request.partition, request.key.clone().into(), read.for_peers(), digest);
        }
        Message::clock_query(ticket, request.route())
    }

    fn write_back_mut(&mut self, partition: PartitionId, ticket: Ticket) -> Option<&mut WriteBack> {
        self.state.pending_write_backs.get_mut(&partition)?.iter_mut().find(|write_back| write_back.ticket == ticket)
    }

    /// Takes a node's answer, which has no clock if its digest is the same.
    pub(super) fn on_write_back_answer(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        ticket: Ticket,
        clock: Option<&Context>,
    ) {
        let Some(write_back) = self.write_back_mut(partition, ticket) else { return };
        if clock.is_none_or(|clock| clock.has_all_of(&write_back.shown_clock)) {
            write_back.holders.push(from);
        } else {
            self.start_read_repair(turn, partition, from);
        }
    }

    pub(super) fn start_write_back(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, write_back: WriteBack) {
        self.state.pending_write_backs.entry(partition).or_default().push(write_back);
        self.try_finish_write_backs(turn, partition);
    }

    /// Fails those that have timed out, and asks again for the clocks that the others wait for.
    pub(in crate::core::coordinate) fn watch_write_backs(&mut self, turn: &mut TurnState<'_>) {
        for partition in self.state.pending_write_backs.keys().copied().collect::<Vec<_>>() {
            self.try_finish_write_backs(turn, partition);
            if self.state.pending_write_backs.contains_key(&partition) {
                self.request_peer_clocks(turn, partition);
            }
        }
    }

    pub(in crate::core::coordinate) fn try_finish_write_backs(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
    ) {
        let Some(view) = self.local.view.clone() else { return };
        for write_back in self.state.pending_write_backs.remove(&partition).unwrap_or_default() {
            let route = Route { partition, locality: write_back.required_quorum.locality };
            let candidates = self.candidates(route);
            let copy = self.local.partitions.get(partition);
            let has_result = |node: &NodeId| {
                let clock = copy.and_then(|copy| match *node == self.local.me.node {
                    true => Some(copy.clock()),
                    false => copy.peers.get(node).map(|peer| &peer.clock),
                });
                write_back.holders.contains(node)
                    || clock.is_some_and(|clock| clock.has_all_of(&write_back.shown_clock))
            };
            let holder = |node: &NodeId| Holder {
                node: *node,
                part: self.local.role_of(*node, partition),
                medium: AckLevel::Memory,
            };
            let mut receipt = Receipt::default();
            let mut possible = candidates.clone();
            candidates.iter().filter(|node| has_result(node)).for_each(|node| receipt.record(holder(node)));
            // A stand-in does not pull.
            possible.retain(|node| {
                has_result(node)
                    || (self.local.role_of(*node, partition) == Part::Owner && !write_back.declined_by.contains(node))
            });
            let replicas = view.replicas_on(route);
            match replicas.verdict(write_back.required_quorum, &receipt, &possible) {
                QuorumState::Reached => {
                    let answer = write_back.origin.answer(Answer::Found(Found { receipt, ..write_back.result }));
                    self.local.emit_after(turn, WaitFor::Promised(self.local.last_batch_of(partition)), answer);
                }
                QuorumState::Waiting if write_back.deadline_ms > turn.now.mono_ms => {
                    self.state.pending_write_backs.entry(partition).or_default().push(write_back);
                }
                _ => {
                    let failure =
                        self.no_quorum(partition, write_back.required_quorum, receipt.all().into_vec(), false);
                    turn.out.push(write_back.origin.fail(failure));
                }
            }
        }
    }
}
