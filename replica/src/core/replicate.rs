//! Replication, on the sending side: the ways in which deltas and acknowledgements leave this node.
//!
//! Most travel in [`bundles`]. The coordinator of a write chooses its recipients (`coordinate/write.rs`), and they apply its delta in
//! `receive/deltas.rs`. Nothing is sent twice: anti-entropy replaces what is lost.

pub(super) mod bundles;
pub(super) mod deltas;
pub(super) mod sole_writes;
pub(super) mod zones;

use std::collections::BTreeMap;

use crate::core::SoleWrites;
use crate::core::local::Local;
use crate::core::replicate::bundles::Bundles;
use crate::core::replicate::zones::ZoneLagSamples;
use crate::id::PartitionId;
use crate::vector_clock::Context;

#[derive(Debug)]
pub(super) struct Replication {
    pub(super) bundles: Bundles,
    zone_lag_samples: ZoneLagSamples,
    /// Partitions that may hold writes that no other node has, each with the clock that a peer must report to clear it.
    unreplicated_writes: BTreeMap<PartitionId, (SoleWrites, Context)>,
}

impl Replication {
    pub(super) fn new(local: &Local) -> Self {
        let loaded = local.partitions.iter().map(|copy| (copy.id, (SoleWrites::Unknown, copy.clock().clone())));
        Self {
            bundles: Bundles::default(),
            zone_lag_samples: ZoneLagSamples::default(),
            unreplicated_writes: loaded.collect(),
        }
    }
}
