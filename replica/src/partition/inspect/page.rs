//! Lists the keys of a partition in pages, in the order of their hashes.

use std::ops::ControlFlow;

use crdt::reading;

use crate::error::StoreError;
use crate::model::feed;
use crate::model::place::{CellId, CellKind};
use crate::operation::{ByteString, Read};
use crate::pack::key;
use crate::partition::Partition;
use crate::partition::records::meter::MemoryMeter;
use crate::partition::records::walk::Start;
use crate::record::{self, KeyHash, KeyRecord};
use crate::store::Txn;

/// A page of keys ends early once its records take one part in this many of a request's memory limit.
const PAGE_SHARE: usize = 16;

/// Gives the type under which a key is listed, or `None` to leave it out.
type ListedAs<'f> = dyn Fn(&[u8], &KeyRecord) -> Result<Option<CellKind>, StoreError> + 'f;

/// Keys with their types, and the hash to go on from.
pub(in crate::partition) type Page = (Vec<(ByteString, CellKind)>, Option<KeyHash>);

impl Partition {
    /// Returns a page of present keys from a hash on. Keys with the same [`KeyHash::page`] are on one page.
    pub(crate) fn page(
        &self,
        txn: &Txn<'_>,
        from: KeyHash,
        count: u32,
        conflicts_only: bool,
        now_ms: u64,
    ) -> Result<Page, StoreError> {
        // To find no key, a store may have to read the next record, which can be megabytes, for each of a thousand
        // partitions.
        if self.meta.live_keys == 0 {
            return Ok(Page::default());
        }
        self.page_of(txn, (from, count), now_ms, &|key, record| match record.kind() {
            Some(_) if conflicts_only && !self.has_conflict(txn, key, record)? => Ok(None),
            kind => Ok(kind),
        })
    }

    /// A page of present keys, and of keys that have nothing but notes.
    pub(in crate::partition) fn page_with_notes(
        &self,
        txn: &Txn<'_>,
        from: KeyHash,
        count: u32,
        now_ms: u64,
    ) -> Result<Page, StoreError> {
        if !self.holds_anything() {
            return Ok(Page::default());
        }
        self.page_of(txn, (from, count), now_ms, &|key, record| {
            let mut kind = record.kind();
            if kind.is_none() && record.cell_count > 0 && !feed::is_hidden(key) {
                self.walk(txn, key, CellKind::Note, Start::First, &mut |_, _| {
                    kind = Some(CellKind::Note);
                    ControlFlow::Break(())
                })?;
            }
            Ok(kind)
        })
    }

    /// A page of the keys that have not expired and for which `listed_as` gives a type.
    pub(in crate::partition) fn page_of(
        &self,
        txn: &Txn<'_>,
        (from, count): (KeyHash, u32),
        now_ms: u64,
        listed_as: &ListedAs<'_>,
    ) -> Result<Page, StoreError> {
        let mut keys = Vec::new();
        let mut visited = 0;
        let mut last = None;
        let mut next = None;
        let mut candidates = Vec::new();
        let mut bytes = 0;
        let mut damaged = None;
        txn.scan(&record::keys(self.id), &record::keys_from(self.id, from), &mut |path, value| {
            let hash = record::hash_in(path).page();
            // A caller that asks for every key does not look for a next page.
            let is_full = visited >= count || (count < u32::MAX && bytes > self.limits.request_bytes / PAGE_SHARE);
            if is_full && last != Some(hash) {
                next = Some(hash);
                return ControlFlow::Break(());
            }
            visited += 1;
            last = Some(hash);
            bytes += path.len() + value.len();
            match record::key_in(path).and_then(|key| Ok((key.to_vec(), key::unpack(value, &self.actors)?))) {
                Ok(candidate) => candidates.push(candidate),
                Err(error) => damaged = Some(error),
            }
            ControlFlow::Continue(())
        })?;
        damaged.map_or(Ok(()), Err)?;
        for (key, mut record) in candidates {
            if record.cell_count > 0 && self.may_expire(now_ms) && self.ttls_if_expired(txn, &key, now_ms)?.is_some() {
                let found = self.read_metered(
                    txn,
                    &key,
                    &Read::Cells(vec![CellId::value()]),
                    &MemoryMeter::new(usize::MAX),
                    now_ms,
                )?;
                if found.kind.is_none() {
                    continue;
                }
                record.live_cells_by_kind = found.counts;
                record.value = found.cell(&CellId::value()).cloned().unwrap_or_default();
            }
            keys.extend(listed_as(&key, &record)?.map(|kind| (ByteString(key), kind)));
        }
        Ok((keys, next))
    }

    pub(in crate::partition) fn has_conflict(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        record: &KeyRecord,
    ) -> Result<bool, StoreError> {
        if record.kinds_present() > 1 || reading::siblings(&record.value.live).len() > 1 {
            return Ok(true);
        }
        if record.live_cells_by_kind.of(CellKind::Member) == record.cell_count {
            return Ok(false);
        }
        let open = self.open(txn, key)?;
        for id in self.cell_ids(txn, &open)?.into_iter().filter(|id| id.kind.may_have_siblings()) {
            if reading::siblings(&self.load_cell(txn, &open, id)?.state.live).len() > 1 {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
