//! Traffic in further partitions of the same cores, so that partitions share batches, bundles, timers and budgets.
//!
//! The oracle knows only the clients' partition. Of the others, the owners must end with equal contents.

use crate::sim::{PARTITION, SimEvent, World};
use crate::{CellId, Operation, PartitionId, Read, Request, RequestId, Write};

/// The clients' requests never reach this id.
const FIRST_REQUEST_ID: u64 = 1 << 40;

impl World<'_> {
    /// Returns the partitions of every core. The first is that of the clients.
    pub(super) fn partitions(&self) -> impl Iterator<Item = PartitionId> + use<> {
        (PARTITION..=PARTITION + u16::from(self.clients.other_partitions())).filter_map(PartitionId::new)
    }

    pub(super) fn send_other_request(&mut self) {
        if self.now_ms >= self.plan.troubled_ms {
            return;
        }
        self.schedule_in(1..120, SimEvent::OtherClient);
        let others: Vec<PartitionId> = self.partitions().skip(1).collect();
        let partition = others[self.rng.below(others.len())];
        let id = RequestId(FIRST_REQUEST_ID + self.last_event_seq);
        let (key, operation) = match self.rng.below(8) {
            0..=2 => ("text", Operation::Write(Write::Set(id.0.to_string().into_bytes()))),
            3 => ("text", Operation::Write(Write::RemoveKey)),
            4 | 5 => ("number", Operation::Write(Write::Increment(CellId::value(), 1))),
            _ => ("text", Operation::Read(Read::Cells(vec![CellId::value()]))),
        };
        let node = self.rng.below(self.nodes.len());
        self.schedule(self.now_ms, SimEvent::OtherRequest(node, id, Box::new(Request::new(partition, key, operation))));
    }

    /// Describes the first of the other partitions whose owners have not converged.
    pub(super) fn check_other_partitions(&self) -> Option<String> {
        let view = self.nodes.iter().find_map(|node| node.view())?;
        for partition in self.partitions().skip(1) {
            let serving = &view.replicas(partition).serving;
            let owners = (0..self.nodes.len()).filter(|n| serving.contains(&self.nodes[*n].id));
            let contents: Vec<_> = owners.map(|n| self.contents_of(n, partition)).collect();
            if contents.iter().any(|other| *other != contents[0]) {
                return Some(format!("the owners of {partition:?} differ: {contents:?}"));
            }
        }
        None
    }
}
