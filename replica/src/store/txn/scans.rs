//! The scans of a transaction. They show each cell of a block as a record, and count it against the budget.

use std::ops::{ControlFlow, Range};

use crate::error::StoreError;
use crate::store::Visit;
use crate::store::block::Contents;
use crate::store::scan::Scanner;
use crate::store::tree::{Direction, SHARED_BYTES, Span};
use crate::store::txn::Txn;
use crate::store::txn::cells::ScannedBlock;

impl Txn<'_> {
    /// Counts a record of a scan, and breaks beyond the budget.
    #[inline]
    fn spend_in_scan(&self) -> ControlFlow<()> {
        self.spend();
        if self.check_budget(1).is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    /// Runs a scan of a span, to which it passes the path that an ascending one must start from.
    #[inline]
    fn scan_span(
        &self,
        span @ (from, _): Span<'_>,
        direction: Direction,
        visit: &mut Visit<'_>,
        scan: impl FnOnce(&[u8], &mut Visit<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut counted = |path: &[u8], record: &[u8]| {
            self.spend_in_scan()?;
            visit(path, record)
        };
        let block = self.block_of(from)?;
        scan(block.as_deref().unwrap_or(from), &mut |path, record| match ScannedBlock::of(path, record) {
            Some(block) => block.visit_records(span, direction, &mut counted),
            // After damage a set may have records beside its block. A scan in pages must still advance.
            None if block.is_some() && path < from => ControlFlow::Continue(()),
            None => counted(path, record),
        })?;
        self.check_budget(0)
    }

    pub(super) fn scanner<'p>(&'p self, prefix: &'p [u8], direction: Direction) -> Scanner<'p> {
        debug_assert!(prefix.len() >= SHARED_BYTES, "a scan is within one table of one partition");
        match prefix[0] {
            b'K' => self.table_of(prefix).borrow_mut().store_held(),
            b'C' => self.store_open_block(),
            _ => {}
        }
        Scanner { store: self.store, table: self.table_of(prefix), prefix, direction }
    }

    /// As [`Store::scan`](crate::Store::scan). `visit` may read. A prefix of cells ends before their names, here and below.
    pub(crate) fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.scan_span((from, None), Direction::Ascending, visit, |from, visit| {
            self.scanner(prefix, Direction::Ascending).scan(Some(from), visit)
        })
    }

    /// As [`Txn::scan`], for the records before `end`. It does not search beyond them.
    pub(crate) fn scan_between(
        &self,
        prefix: &[u8],
        paths: Range<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.scan_span((paths.start, Some(paths.end)), Direction::Ascending, visit, |from, visit| {
            self.scanner(prefix, Direction::Ascending).scan_between(from, paths.end, visit)
        })
    }

    /// As [`Store::scan_back`](crate::Store::scan_back). `visit` may read.
    pub(crate) fn scan_back(
        &self,
        prefix: &[u8],
        before: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.scan_span((&[], before), Direction::Descending, visit, |_, visit| {
            self.scanner(prefix, Direction::Descending).scan(before, visit)
        })
    }

    /// Visits the names and contents of the cells of one key and kind, from a path on, or if it `is_backwards` before it.
    /// That is faster than to make their records.
    #[inline]
    pub(crate) fn scan_contents(
        &self,
        prefix: &[u8],
        start: Option<&[u8]>,
        is_backwards: bool,
        mut visit: impl FnMut(&[u8], Contents<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let (direction, span) = if is_backwards {
            (Direction::Descending, (&[][..], start))
        } else {
            (Direction::Ascending, (start.unwrap_or_default(), None))
        };
        let mut counted = |name: &[u8], contents: Contents<'_>| {
            self.spend_in_scan()?;
            visit(name, contents)
        };
        let block = self.block_of(span.0)?;
        self.scanner(prefix, direction).scan(
            block.as_deref().or(start),
            &mut |path, record| match ScannedBlock::of(path, record) {
                Some(block) => block.visit_contents(span, direction, &mut counted),
                None if block.is_some() && path < span.0 => ControlFlow::Continue(()),
                None => counted(&path[prefix.len()..], Contents::Record(record)),
            },
        )?;
        self.check_budget(0)
    }

    /// As [`Txn::scan`], but reads the store also where the table is complete, and keeps nothing. A record that the store
    /// has lost is written again from the table.
    pub(crate) fn scan_stored(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.scan_stored_before(prefix, from, None, visit)
    }

    /// As [`Txn::scan_stored`]. It does not search beyond `end`, which has the prefix.
    pub(crate) fn scan_stored_before(
        &self,
        prefix: &[u8],
        from: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.scan_span((from, end), Direction::Ascending, visit, |from, visit| {
            let restored = self.scanner(prefix, Direction::Ascending).verify((from, end), visit)?;
            self.restored_records.update(|sum| sum + restored);
            Ok(())
        })
    }
}
