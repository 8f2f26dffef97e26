//! Opens and stores a key without copying its large string.
//!
//! The open key has a *stub* in the place of the value, so the merge rules run as on any other. The value stays in its record, which is
//! [spliced](crate::wal::splice) around it.
//!
//! The record is logged whole only once for each checkpoint. The delta has a *patch*: the changed bytes, and the dot of
//! the value that they change (`core/receive/patches.rs`).

use std::sync::Arc;

use crdt::Content;
use crdt::rules::{Label, number};

use crate::error::StoreError;
use crate::id::{Cell, Dot, Entry};
use crate::message::Change;
use crate::model::patch::Patch;
use crate::model::place::{CellKind, Place};
use crate::pack::ActorTable;
use crate::pack::key::{self, ValueSpan};
use crate::store::Txn;
use crate::wal::splice::{MIN_SPLICED_BYTES, Splice, Splices};

/// A stub has this much of each end of its value, which is what a fingerprint covers.
pub(in crate::partition) const END_BYTES: usize = 64;

/// The only value of an open key, which is still in its record.
pub(in crate::partition) struct LargeValue {
    /// The path and the record, as the table has them.
    stored: Arc<Vec<u8>>,
    path_len: usize,
    span: ValueSpan,
    /// The dot of the stub, and the patches that have led to it.
    pub(in crate::partition) dot: Dot,
    pub(in crate::partition) patches: Vec<Patch>,
}

impl LargeValue {
    /// Returns the large value of a key, if it has no sibling and the table has its record.
    pub(in crate::partition) fn find(txn: &Txn<'_>, path: &[u8], actors: &ActorTable) -> Option<Self> {
        let stored = txn.shared(path)?;
        let span =
            key::only_value(&stored[path.len()..], actors).filter(|span| span.bytes.len() >= MIN_SPLICED_BYTES)?;
        Some(Self { stored, path_len: path.len(), dot: span.dot, span, patches: Vec::new() })
    }

    pub(in crate::partition) fn record(&self) -> &[u8] {
        &self.stored[self.path_len..]
    }

    /// Returns the value without the patches.
    pub(in crate::partition) fn stored_bytes(&self) -> &[u8] {
        &self.record()[self.span.bytes.clone()]
    }

    pub(in crate::partition) fn stub(&self) -> Vec<u8> {
        let bytes = self.stored_bytes();
        [&bytes[..END_BYTES], &bytes[bytes.len() - END_BYTES..]].concat()
    }

    /// Returns the record with the stub.
    pub(super) fn short_record(&self) -> Vec<u8> {
        let stub = self.stub();
        [&self.span.head(self.record(), stub.len()), &stub, &self.record()[self.span.bytes.end..]].concat()
    }

    /// Replaces the stub with the value, if it is still live.
    pub(in crate::partition) fn restore(self, live: &mut Cell) {
        let Some(Entry { at, content: Content::Value { seen, .. } }) = live.get(&self.dot).cloned() else { return };
        let mut bytes = self.stored_bytes().to_vec();
        self.patches.iter().for_each(|patch| patch.apply(&mut bytes));
        live.retain(|dot, _| *dot != self.dot);
        live.insert(self.dot, Entry { at, content: Content::Value { bytes, seen } });
    }

    /// Returns the splices that make its record a new one, and the length of that. `short` is the new record with the stub at `stub`.
    pub(in crate::partition) fn into_splices(self, short: &[u8], stub: &ValueSpan) -> (Splices, usize) {
        let old = self.span.bytes.clone();
        let len = self.patches.iter().map(Patch::end).fold(old.len(), usize::max);
        let head = stub.head(short, len);
        let tail = short[stub.bytes.end..].to_vec();
        let record_len = head.len() + len + tail.len();

        // The head comes last, because its length may change.
        let mut all =
            vec![Splice { at: old.end, removed: self.record().len() - old.end, zeros: len - old.len(), bytes: tail }];
        for (offset, bytes) in self.patches.iter().flat_map(Patch::writes) {
            all.push(Splice { at: old.start + offset, removed: bytes.len(), zeros: 0, bytes: bytes.to_vec() });
        }
        all.push(Splice { at: 0, removed: old.start, zeros: 0, bytes: head });
        (Splices { old_head: self.record()[..old.start].to_vec(), all }, record_len)
    }
}

/// Returns the dot that an event patches, and the patch, if both are well-formed.
pub(in crate::partition) fn patch_in(change: &Change, max_bytes: u64) -> Option<(Dot, Patch)> {
    let is_of_string = matches!(&change.place, Place::Cell(_, id) if id.kind == CellKind::Value);
    if !is_of_string || change.seen.len() != 1 {
        return None;
    }
    let base = change.seen.dots().next()?;
    let patch = Patch::read_from(change.entry.as_ref()?)?;
    (patch.end() as u64 <= max_bytes).then_some((base, patch))
}

/// Returns an event with the result of its patch.
pub(in crate::partition) fn resolve(
    change: &Change,
    live: &Cell,
    large: Option<&mut LargeValue>,
    max_bytes: u64,
) -> Result<Change, StoreError> {
    let lacks_base = || StoreError("a patch lacks the value that it changes".to_owned());
    let (base, patch) = patch_in(change, max_bytes).ok_or_else(lacks_base)?;
    let mut value = live.get(&base).and_then(|entry| number::value(&base, entry)).ok_or_else(lacks_base)?.to_vec();
    match large.filter(|large| large.dot == base) {
        Some(large) => {
            large.dot = change.dot;
            large.patches.push(patch);
        }
        None => patch.apply(&mut value),
    }
    let mut resolved = change.clone();
    if let Some(Entry { content: Content::Value { bytes, seen }, .. }) = &mut resolved.entry {
        *bytes = value;
        seen.retain(|mark| *mark != Label::Patch.to_mark(&change.dot));
    }
    Ok(resolved)
}
