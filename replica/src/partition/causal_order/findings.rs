//! Notes what a replica learns when it merges events that were concurrent with its own: the keys that both sides have written, and the documents that
//! were deleted beside an edit. The shell takes these *findings* once a second.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use crdt::reading;

use crate::error::StoreError;
use crate::history::OldCell;
use crate::id::Dot;
use crate::message::KeyState;
use crate::model::feed;
use crate::model::place::{CellKind, Place};
use crate::partition::Partition;
use crate::partition::records::cursor::CellCursor;
use crate::partition::records::open::OpenKey;
use crate::partition::records::overlap::{Overlap, OverlapSearch};
use crate::partition::records::walk::Start;
use crate::store::Txn;
use crate::vector_clock::Context;

/// The most overlaps that wait for the shell. Further ones are not reported.
const MAX_OVERLAPS: usize = 100_000;
/// With more events that the other side lacks, their log is not read. Only the cells that both sides have written are then noticed.
const MAX_OWN_EVENTS: u64 = 100_000;

/// The keys of the events that the other side lacks. A key has `true` if it was removed as a whole.
type OwnKeys = BTreeMap<Vec<u8>, bool>;

/// The findings of a partition.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// The stored names of the keys that both sides have written.
    pub overlaps: Vec<(Vec<u8>, Overlap)>,
    /// Documents with all their cells, as they were here when a deletion arrived that had not seen some of them.
    pub stranded: Vec<(Vec<u8>, Vec<OldCell>)>,
    /// The last events that were looked up in the log, and their keys.
    own_keys: Option<(Context, Arc<OwnKeys>)>,
}

impl Partition {
    pub(crate) fn has_findings(&self) -> bool {
        self.findings.is_some()
    }

    pub(crate) fn take_findings(&mut self) -> Option<Box<Findings>> {
        self.findings.take()
    }

    /// Returns the keys of the events that a replica with this clock lacks, as far as they are known. `None`: nothing is concurrent.
    pub(in crate::partition) fn keys_unseen_by(&mut self, txn: &Txn<'_>, clock: &Context) -> Option<Arc<OwnKeys>> {
        let events = clock.lacking(&self.meta.clock);
        if events.is_empty() || !self.history.rules.is_on() {
            return None;
        }
        if let Some((known, keys)) = self.findings.as_ref().and_then(|findings| findings.own_keys.as_ref())
            && *known == events
        {
            return Some(Arc::clone(keys));
        }
        // A damaged log must not stop the merge.
        let touched = if events.len() > MAX_OWN_EVENTS { None } else { self.touched_by(txn, &events).ok().flatten() };
        let is_removal = |(_, place): &(Dot, Place)| matches!(place, Place::Key(_));
        let keys = touched.into_iter().flatten().map(|(key, events)| (key, events.iter().any(is_removal)));
        let keys = Arc::new(keys.collect());
        self.findings.get_or_insert_default().own_keys = Some((events, Arc::clone(&keys)));
        Some(keys)
    }

    /// Begins the search in a key that another replica's state is about to be joined with.
    pub(in crate::partition) fn begin_overlap(open: &mut OpenKey, own_keys: Option<&OwnKeys>) {
        let Some(own) = own_keys.map(|keys| keys.get(&open.key)) else { return };
        let has_own_removal = own.is_some_and(|is_removed| *is_removed || !open.record.is_present());
        open.overlap = Some(Box::new(OverlapSearch { has_own_write: own.is_some(), has_own_removal, found: None }));
    }

    pub(in crate::partition) fn end_overlap(&mut self, open: &OpenKey, theirs: Option<&KeyState>) {
        let Some(search) = &open.overlap else { return };
        let Some(mut found) = search.found else { return };
        if !search.has_own_write || !open.record.is_present() || feed::is_hidden(&open.key) {
            return;
        }
        let mut events = theirs.into_iter().flat_map(|key| &key.events);
        let has_removal = search.has_own_removal || events.any(|(_, place)| matches!(place, Place::Key(_)));
        let is_string = open.record.kind() == Some(CellKind::Value);
        if open.record.kinds_present() > 1 {
            found = Overlap::Conflict;
        } else if is_string
            && reading::winner(&open.record.value.live).is_some_and(|value| (self.history.hidden.is_merged)(&value))
        {
            found = Overlap::Merged;
        } else if has_removal && !is_string {
            found = found.max(Overlap::DeletedAndAdded);
        }
        let overlaps = &mut self.findings.get_or_insert_default().overlaps;
        if overlaps.len() < MAX_OVERLAPS {
            overlaps.push((open.key.clone(), found));
        }
    }

    /// Returns the cells of a key's document, if it has one that a merge with this state may delete. Without a state, any merge may.
    #[inline]
    pub(in crate::partition) fn endangered_document(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        theirs: Option<&KeyState>,
    ) -> Result<Option<Vec<OldCell>>, StoreError> {
        if open.record.live_cells_by_kind.of(CellKind::Document) == 0 || !self.history.rules.is_on() {
            return Ok(None);
        }
        let mut their_cells = theirs.into_iter().flat_map(|key| &key.cells);
        if their_cells.any(|(id, cell)| id.kind == CellKind::Document && reading::is_present(&cell.live)) {
            return Ok(None);
        }
        let mut document = Vec::new();
        let mut cells = CellCursor::new(self.id, open);
        while let Some(listed) = cells.next(txn)? {
            if matches!(listed.0.kind, CellKind::Note | CellKind::Document)
                && let Ok(cell) = self.load_listed(txn, open, listed)
            {
                document.push(OldCell::new(cell.id, cell.state.live));
            }
        }
        Ok(Some(document))
    }

    /// Keeps such a document if the merge has deleted it, and has left some of its notes. The deletion had not seen those.
    pub(in crate::partition) fn note_if_stranded(&mut self, txn: &Txn<'_>, open: &OpenKey, document: Vec<OldCell>) {
        if open.record.live_cells_by_kind.of(CellKind::Document) > 0 {
            return;
        }
        let mut has_notes = false;
        let walked = self.walk(txn, &open.key, CellKind::Note, Start::First, &mut |_, _| {
            has_notes = true;
            ControlFlow::Break(())
        });
        if has_notes || walked.is_err() {
            self.findings.get_or_insert_default().stranded.push((open.key.clone(), document));
        }
    }
}
