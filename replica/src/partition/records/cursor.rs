//! Cursors over stored records. They scan a page at a time, which is several times cheaper than a lookup per record,
//! and leave the transaction free in between, so that the caller can edit the record that it was just given.

use std::ops::ControlFlow;

use crate::error::StoreError;
use crate::id::PartitionId;
use crate::model::place::CellId;
use crate::partition::records::open::OpenKey;
use crate::record;
use crate::store::Txn;

/// A page ends once it is this large, counting `RECORD_BYTES` extra for each record. The first is small, for callers
/// that stop early, and each further one is four times as large.
const FIRST_PAGE_BYTES: usize = 8 * 1024;
const PAGE_BYTES: usize = 512 * 1024;
const RECORD_BYTES: usize = 64;

/// A record's path and contents.
type Record = (Vec<u8>, Vec<u8>);

/// The records with a prefix, in order.
pub(in crate::partition) struct RecordCursor {
    prefix: Vec<u8>,
    page: std::vec::IntoIter<Record>,
    /// The start of the next page, if there may be one.
    next_page_from: Option<Vec<u8>>,
    /// The size limit of the next page. It grows with each page.
    page_bytes: usize,
}

impl RecordCursor {
    pub(in crate::partition) fn new(prefix: Vec<u8>) -> Self {
        Self { prefix, page: Vec::new().into_iter(), next_page_from: Some(Vec::new()), page_bytes: FIRST_PAGE_BYTES }
    }

    /// Starts after the record with this path, if one is given.
    pub(in crate::partition) fn after(prefix: Vec<u8>, path: Option<Vec<u8>>) -> Self {
        let from = path.map_or_else(Vec::new, |path| [&path[..], &[0]].concat());
        Self { next_page_from: Some(from), ..Self::new(prefix) }
    }

    pub(in crate::partition) fn next(&mut self, txn: &Txn<'_>) -> Result<Option<Record>, StoreError> {
        if self.page.len() == 0
            && let Some(from) = self.next_page_from.take()
        {
            let mut page = Vec::new();
            let mut bytes = 0;
            txn.scan(&self.prefix, (&from).max(&self.prefix), &mut |path, record| {
                page.push((path.to_vec(), record.to_vec()));
                bytes += RECORD_BYTES + path.len() + record.len();
                if bytes < self.page_bytes {
                    return ControlFlow::Continue(());
                }
                self.next_page_from = Some([path, &[0]].concat());
                ControlFlow::Break(())
            })?;
            self.page = page.into_iter();
            self.page_bytes = PAGE_BYTES.min(4 * self.page_bytes);
        }
        Ok(self.page.next())
    }
}

/// A cell's id, and its record if a scan has read it.
pub(in crate::partition) type Listed = (CellId, Option<Vec<u8>>);

/// The stored cells of a key, the value first if it has anything.
pub(in crate::partition) struct CellCursor {
    /// The key's string value, if it has one that is not yielded yet.
    value_cell: Option<CellId>,
    /// The id of the key's TTL, if that is its only separate record and is not yielded yet. It saves a scan.
    ttl_cell: Option<CellId>,
    records: Option<RecordCursor>,
}

impl CellCursor {
    pub(in crate::partition) fn new(partition: PartitionId, open: &OpenKey) -> Self {
        // Most expiring keys have no other cell, and a scan would be most of the cost of removing them.
        let has_only_ttl = open.record.cell_count == 1 && open.record.has_ttl;
        let is_scanned = open.record.cell_count > 0 && !has_only_ttl;
        Self {
            value_cell: (!open.record.value.is_empty()).then(CellId::value),
            ttl_cell: has_only_ttl.then(CellId::deadline),
            records: is_scanned.then(|| RecordCursor::new(record::cells(partition, &open.key))),
        }
    }

    pub(in crate::partition) fn next(&mut self, txn: &Txn<'_>) -> Result<Option<Listed>, StoreError> {
        if let Some(id) = self.value_cell.take().or_else(|| self.ttl_cell.take()) {
            return Ok(Some((id, None)));
        }
        let next = self.records.as_mut().map_or(Ok(None), |records| records.next(txn))?;
        next.map(|(path, bytes)| Ok((record::cell_in(&path)?, Some(bytes)))).transpose()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::{PAGE_BYTES, RecordCursor};
    use crate::id::PartitionId;
    use crate::store::{Batch, BatchSeq, MemoryStore, Table, Txn};

    #[test]
    fn cursor_yields_each_record_once_while_records_are_edited() {
        for value_bytes in [0, PAGE_BYTES / 3, PAGE_BYTES] {
            let inside: Vec<Vec<u8>> = (0..7).map(|zeros| [b"C\0\0p".as_slice(), &vec![0; zeros]].concat()).collect();
            let all = inside.iter().cloned().chain([b"C\0\0o".to_vec(), b"C\0\0q".to_vec()]);
            let mut store = MemoryStore::new();
            store.apply(&Batch {
                seq: BatchSeq(1),
                edits: all.map(|path| (path, Some(vec![1; value_bytes]))).collect(),
            });
            let table = RefCell::new(Table::new(PartitionId::new(0)));
            let mut txn = Txn::new(&store, &table);
            let mut records = RecordCursor::new(b"C\0\0p".into());
            let mut given = vec![];
            while let Some((path, record)) = records.next(&txn).unwrap() {
                given.push(path.clone());
                if given.len() % 2 == 0 { txn.remove(&path) } else { txn.put(&path, &record) }
            }
            assert_eq!(given, inside);
        }
    }
}
