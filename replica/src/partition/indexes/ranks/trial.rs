//! Undoes the changes that a [trial](crate::partition::calls::trial) makes to rank indexes. Dropping them would cost each decision a scan of its keys.

use super::{RankIndexes, SortKey};
use crate::model::place::CellKind;

#[derive(Debug)]
struct Update {
    key: Vec<u8>,
    kind: CellKind,
    name: Vec<u8>,
    from: SortKey,
    to: SortKey,
}

#[derive(Debug, Default)]
pub(super) struct Changes {
    updates: Vec<Update>,
    built: Vec<(Vec<u8>, CellKind)>,
}

impl Changes {
    pub(super) fn note_update(&mut self, key: &[u8], kind: CellKind, name: &[u8], from: SortKey, to: SortKey) {
        self.updates.push(Update { key: key.to_vec(), kind, name: name.to_vec(), from, to });
    }

    pub(super) fn note_built(&mut self, key: &[u8], kind: CellKind) {
        self.built.push((key.to_vec(), kind));
    }
}

impl RankIndexes {
    pub(in crate::partition) fn begin_trial(&mut self) {
        self.trial = Some(Changes::default());
    }

    /// Returns the indexes that the trial has built. They are dropped, because they may have changes from before that.
    pub(in crate::partition) fn undo_trial(&mut self) -> Vec<(Vec<u8>, CellKind)> {
        let Changes { updates, built } = self.trial.take().unwrap_or_default();
        self.last_uncached_index = None;
        for (key, _) in &built {
            self.invalidate(key);
        }
        for Update { key, kind, name, from, to } in updates.into_iter().rev() {
            self.update(&key, kind, &name, to, from);
        }
        built
    }
}
