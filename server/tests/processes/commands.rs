//! Commands on real processes: what a comparison with one redis-server cannot show - several nodes, order, waiting,
//! refusals.

#![allow(clippy::unwrap_used, reason = "a test may stop at what should not be")]

mod connections;
mod keys;
mod replicas;
mod transactions;

use crate::support::{Client, Process, three_spread_nodes};

/// Three nodes that hold everything.
struct ThreeNodes {
    nodes: [Process; 3],
    _data: tempfile::TempDir,
}

impl ThreeNodes {
    fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        Self { nodes: three_spread_nodes(data.path()), _data: data }
    }

    fn client(&self, at: usize) -> Client {
        self.nodes[at].client()
    }
}
