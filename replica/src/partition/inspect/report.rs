//! Reports the stored state of a key or a whole partition, to explain it or to compare replicas.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::error::StoreError;
use crate::model::place::CellId;
use crate::operation::OwnerReport;
use crate::pack::key;
use crate::partition::Partition;
use crate::record::{CellState, DotTable};
use crate::store::Txn;
use crate::vector_clock::Context;

/// The most cells that an explain report lists.
const MAX_EXPLAINED_CELLS: usize = 64;

/// The complete state of one replica of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// Its clock.
    pub clock: Context,
    /// Its partition-wide residual.
    pub residual: Context,
    /// Its cells, by key.
    pub cells: BTreeMap<(Vec<u8>, CellId), CellState>,
}

impl Partition {
    pub(crate) fn explain(&self, txn: &Txn<'_>, key: &[u8]) -> Result<OwnerReport, StoreError> {
        let open = self.open(txn, key)?;
        let ids = self.cell_ids(txn, &open)?;
        let mut report = OwnerReport {
            clock: self.meta.clock.clone(),
            cells_total: ids.len() as u64,
            filling: self.inbound().is_some() || (self.cluster.is_replica && !self.is_whole()),
            ..OwnerReport::default()
        };
        let of_key = CellState { residual: open.record.residual.clone(), ..CellState::default() };
        let mut metadata = key::metadata_bytes(&of_key);
        for id in ids {
            let state = self.load_cell(txn, &open, id.clone())?.state;
            metadata += key::metadata_bytes(&state);
            if report.cells.len() < MAX_EXPLAINED_CELLS {
                report.cells.push((id, state.live.dots().copied().collect()));
            }
        }
        report.metadata_bytes = metadata as u64;
        report.log_entries = self.log.buffered.count();
        let prefix = DotTable::Log.prefix(self.id);
        txn.scan(&prefix, &prefix, &mut |_, _| {
            report.log_entries += 1;
            ControlFlow::Continue(())
        })?;
        Ok(report)
    }

    /// The live cells and the clock, for comparing replicas.
    pub(crate) fn contents(&self, txn: &Txn<'_>) -> Result<Contents, StoreError> {
        let mut cells = BTreeMap::new();
        for key in self.keys(txn)? {
            let open = self.open(txn, &key)?;
            for id in self.cell_ids(txn, &open)? {
                cells.insert((key.clone(), id.clone()), self.load_cell(txn, &open, id)?.state);
            }
        }
        Ok(Contents { clock: self.meta.clock.clone(), residual: self.meta.residual.clone(), cells })
    }
}
