//! Explain requests: collect the state of a key from each owner and stand-in.

use std::collections::BTreeMap;

use crate::core::Action;
use crate::core::coordinate::{Awaited, Coordinator, PendingRequest, Task};
use crate::core::local::durability::{Deferred, WaitFor};
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, Ticket};
use crate::message::Message;
use crate::operation::{ByteString, Failure, OwnerReport};
use crate::quorum::{AckLevel, Part};

/// The longest time that an explain request waits for a node.
const EXPLAIN_TIMEOUT_MS: u64 = 500;
/// The longer wait for reports of durable state, since a node may flush only once a second.
const STORED_TIMEOUT_MS: u64 = 1_500;

impl Coordinator<'_> {
    pub(super) fn coordinate_explain(
        &mut self,
        turn: &mut TurnState<'_>,
        task: Task,
        key: Vec<u8>,
        ack_level: AckLevel,
    ) {
        let Task { origin, partition, .. } = task;
        let own = match self.local.transact(turn, partition, |p, txn| p.explain(txn, &key)) {
            Ok(report) => self.local.report_at_level(report, ack_level),
            Err(error) => return turn.out.push(origin.fail(Failure::Store(error))),
        };
        let Some(view) = self.local.view.clone() else { return };
        let mut nodes: Vec<(NodeId, Part)> = view.replicas(partition).all().map(|node| (node, Part::Owner)).collect();
        // Add the current stand-ins, and earlier ones that still hold data.
        let copy = self.local.partitions.get(partition);
        let stand_ins_with_data = copy.into_iter().flat_map(|copy| copy.stand_ins_with_data());
        for node in view.stand_ins(partition).into_iter().chain(stand_ins_with_data).chain([self.local.me.node]) {
            if !nodes.iter().any(|(known, _)| *known == node) {
                nodes.push((node, Part::StandIn));
            }
        }
        let others = nodes.iter().map(|(node, _)| *node);
        let others: Vec<NodeId> =
            others.filter(|node| *node != self.local.me.node && view.alive.contains(node)).collect();
        let ticket = self.local.new_ticket();
        for node in &others {
            let key = ByteString(key.clone());
            let message = match ack_level {
                AckLevel::Memory => Message::Inspect(ticket, partition, key),
                AckLevel::Disk => Message::InspectStored(ticket, partition, key),
            };
            turn.out.push(Action::Send(*node, message));
        }
        let max_ms = if ack_level == AckLevel::Disk { STORED_TIMEOUT_MS } else { EXPLAIN_TIMEOUT_MS };
        let awaited = Awaited::Explain { nodes, reports: BTreeMap::new(), expected_reports: others.len() + 1 };
        let task = Task { timeout_ms: task.timeout_ms.min(max_ms), ..task };
        self.state.pending_requests.insert(ticket, task.into_pending(turn, awaited));
        let unsynced_batch = self.local.awaited_batch(WaitFor::OnDisk(self.local.last_change_of(partition)));
        match unsynced_batch {
            Some(seq) if ack_level == AckLevel::Disk => {
                self.local.defer(seq, Deferred::OwnReport(ticket, Box::new(own)))
            }
            _ => self.on_inspected(turn, self.local.me.node, ticket, own),
        }
    }

    pub(in crate::core) fn on_inspected(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        ticket: Ticket,
        report: OwnerReport,
    ) {
        if let Some(PendingRequest { awaited: Awaited::Explain { reports, .. }, .. }) =
            self.state.pending_requests.get_mut(&ticket)
        {
            reports.insert(from, report);
            self.finish_explain(turn, ticket);
        }
    }

    fn finish_explain(&mut self, turn: &mut TurnState<'_>, ticket: Ticket) {
        let is_complete = match self.state.pending_requests.get(&ticket) {
            Some(PendingRequest { awaited: Awaited::Explain { reports, expected_reports, .. }, .. }) => {
                reports.len() >= *expected_reports
            }
            _ => false,
        };
        if is_complete && let Some(pending) = self.state.pending_requests.remove(&ticket) {
            self.finish_without_quorum(turn, pending);
        }
    }
}
