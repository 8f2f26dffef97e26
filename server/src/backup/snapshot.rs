//! A connection's snapshot, and the calls on its frozen partitions.

pub(crate) mod commands;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use replica::{ByteString, CellKind, Namespace, Operation, PartitionId, Quorum, Request, Write};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::backup::frozen::LEASE;
use crate::cluster::slots::protocol::encode;
use crate::cluster::slots::rules::Rules;
use crate::pipeline::Host;
use crate::pipeline::group::call::Call;

/// The start of the error for a snapshot that cannot be read any more.
pub(crate) const SNAPSHOT_LOST: &str = "ERR the snapshot has ended";

/// A page can have a large value.
const TIMEOUT_MS: u32 = 30_000;

/// The number of keys in each database of a partition.
pub(crate) type KeyCounts = [u64; Namespace::COUNT];

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotCall {
    /// Freezes the partitions that the call has, and returns the [`KeyCounts`] of those that were ever written.
    Freeze {
        is_restricted: bool,
    },
    /// Returns some keys after a stored name with their first pages, and the name to go on from.
    Scan {
        database: Namespace,
        pattern: Option<ByteString>,
        after: Option<ByteString>,
    },
    /// Returns the page of a key that follows a cell.
    Export(ByteString, CellKind, ByteString),
    Renew,
    Release,
}

/// Dropping it releases its partitions.
pub(crate) struct Snapshot {
    id: u64,
    node: Arc<Host>,
    /// The slot rules of its time.
    pub(crate) rules: Rules,
    pub(crate) partitions: BTreeMap<PartitionId, KeyCounts>,
    renewed_at: Cell<Instant>,
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Snapshot({})", self.id)
    }
}

impl Snapshot {
    pub(crate) fn new(node: &Arc<Host>) -> Self {
        Self {
            id: uuid::Uuid::new_v4().as_u64_pair().1,
            node: Arc::clone(node),
            rules: node.slots.known().rules().clone(),
            partitions: BTreeMap::new(),
            renewed_at: Instant::now().into(),
        }
    }

    pub(crate) fn encode(&self, call: &SnapshotCall) -> ByteString {
        Call::Snapshot(encode(&(self.id, call)).into()).encode()
    }

    /// It is sent as a write, because only the coordinator has the frozen partition, and a read may go to any owner.
    pub(crate) fn request(&self, partition: PartitionId, call: &SnapshotCall) -> Request {
        let request = Request::new(partition, "", Operation::Write(Write::Call(self.encode(call))));
        Request { quorum: Quorum::strict(1), timeout_ms: Some(TIMEOUT_MS), ..request }
    }

    /// Renews its lease at the nodes that are not being read, if that is due.
    pub(crate) fn renew(&self) {
        if self.renewed_at.get().elapsed() > LEASE / 8 {
            self.renewed_at.set(Instant::now());
            self.tell_coordinators(&SnapshotCall::Renew);
        }
    }

    fn tell_coordinators(&self, call: &SnapshotCall) {
        let view = self.node.view();
        let mut told = BTreeSet::new();
        for partition in PartitionId::all().filter(|partition| told.insert(view.coordinator(*partition))) {
            // The request is sent whether or not its answer is awaited.
            drop(self.node.ask(self.request(partition, call)));
        }
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.tell_coordinators(&SnapshotCall::Release);
    }
}
