//! Every majority read returns each earlier majority write, or something that replaced it.
//!
//! This holds through crashes, netsplits and moves. It does not hold once an owner's disk is restored from an older
//! copy, so checking stops then.

use std::collections::BTreeMap;

use crdt::Content;

use crate::sim::{Oracle, World};
use crate::{CellId, CellKind, Context, Dot, Found, Locality, Operation, Place, QuorumKind, Read, Request, RequestId};

#[derive(Debug, Default)]
pub(in crate::sim) struct QuorumCheck {
    /// The dots of majority writes, in the order acknowledged.
    acked_dots: Vec<Dot>,
    /// Pending requests, with the length of `acked_dots` when they were sent.
    acked_count_at_request: BTreeMap<RequestId, usize>,
    is_disabled: bool,
}

impl QuorumCheck {
    pub(in crate::sim) fn disable(&mut self) {
        self.is_disabled = true;
    }

    pub(in crate::sim) fn on_request(&mut self, id: RequestId, request: &Request) {
        let is_strict = request.quorum.kind == QuorumKind::Strict
            && request.quorum.nodes.is_none()
            && request.quorum.locality == Locality::Cluster;
        if is_strict && !self.is_disabled {
            self.acked_count_at_request.insert(id, self.acked_dots.len());
        }
    }

    pub(in crate::sim) fn on_write(&mut self, id: RequestId, dots: &Context) {
        if self.acked_count_at_request.remove(&id).is_some() {
            self.acked_dots.extend(dots.dots());
        }
    }
}

impl World<'_> {
    /// Describes a write that the read missed.
    pub(in crate::sim) fn check_read(&mut self, id: RequestId, request: &Request, found: &Found) -> Option<String> {
        let Self { quorum_check: check, oracle, outcome, .. } = self;
        let acked = check.acked_count_at_request.remove(&id).filter(|_| !check.is_disabled)?;
        let Operation::Read(read) = &request.operation else { return None };
        let is_read = |cell: &CellId| match read {
            Read::All => true,
            Read::Cells(cells) => cells.contains(cell),
            _ => false,
        };
        // Expired entries are not returned.
        if oracle.has_ttl(&request.key) {
            return None;
        }
        outcome.compared += 1;
        let missed = check.acked_dots[..acked].iter().find(|dot| match oracle.value_at(dot) {
            Some(Place::Cell(key, cell)) if *key == request.key && is_read(cell) => {
                let shows = found.cell(cell).is_some_and(|state| state.live.get(dot).is_some());
                !shows && !oracle.has_successor(dot)
            }
            _ => false,
        })?;
        Some(format!("a majority had taken {missed}, nothing has replaced it, and a majority does not show it"))
    }
}

impl Oracle {
    /// The place of the value or member that this event wrote.
    fn value_at(&self, dot: &Dot) -> Option<&Place> {
        let event = self.events.get(dot)?;
        matches!(event.entry.as_ref()?.content, Content::Value { .. } | Content::Member).then_some(&event.place)
    }

    pub(super) fn has_ttl(&self, key: &[u8]) -> bool {
        self.events
            .values()
            .any(|event| matches!(&event.place, Place::Cell(of, cell) if cell.kind == CellKind::Deadline && of == key))
    }
}
