//! Scans of the table, which read the store where the table is incomplete.

use std::cell::RefCell;
use std::iter::Peekable;
use std::ops::ControlFlow;

use crate::error::{DAMAGED, StoreError};
use crate::store::table::Removals;
use crate::store::tree::{Direction, Joiner, Lookup, Node, Path, Scan, ScanItem, Span, Tree, span_end};
use crate::store::{Store, Table, Visit, block, prefix_end};

/// The size of the first load of a scan, for callers that stop early. Each further one is four times as large. After
/// the last, the scan reads the store without keeping anything.
const FIRST_LOAD_BYTES: usize = if cfg!(test) { 100 } else { 4 * 1024 };
const MAX_LOAD_BYTES: usize = 256 * FIRST_LOAD_BYTES;

/// A scan of the records with one prefix.
pub(super) struct Scanner<'s> {
    pub(super) store: &'s dyn Store,
    pub(super) table: &'s RefCell<Table>,
    pub(super) prefix: &'s [u8],
    pub(super) direction: Direction,
}

/// Returns the least path after this one.
fn successor(path: &[u8]) -> Vec<u8> {
    [path, &[0]].concat()
}

/// Visits the tree's records up to a stored record, and that record. With `None` it visits the rest of the tree's.
type VisitUpTo<'v> = dyn FnMut(Option<(&[u8], &[u8])>) -> ControlFlow<()> + 'v;

/// The remaining span of a scan.
type Rest = (Vec<u8>, Option<Vec<u8>>);

/// The records that a tree has in a span, to be merged with those of the store.
struct TreeRecords<'t> {
    scan: Peekable<Scan<'t>>,
    direction: Direction,
}

impl<'t> TreeRecords<'t> {
    fn new(tree: &'t Tree, span: Span<'t>, direction: Direction) -> Self {
        Self { scan: tree.scan(span, direction).peekable(), direction }
    }

    /// Returns the leaf and slot of the next record, unless it comes after `limit`.
    ///
    /// The search ends at the limit too. A tree may have millions of markers before its next record, and a page of a scan
    /// must not pay for those beyond it.
    fn next_up_to(&mut self, limit: Option<&[u8]>) -> Option<(&'t Node, usize)> {
        loop {
            let position = match self.scan.peek()? {
                ScanItem::Record(leaf, index) => Some(leaf.path(*index)),
                ScanItem::Unknown(passed) => *passed,
            };
            if let (Some(position), Some(limit)) = (position, limit) {
                let is_beyond = match self.direction {
                    Direction::Ascending => position.compare(limit).is_gt(),
                    Direction::Descending => position.compare(limit).is_lt(),
                };
                if is_beyond {
                    return None;
                }
            }
            #[cfg(test)]
            TREE_STEPS.set(TREE_STEPS.get() + 1);
            if let ScanItem::Record(leaf, index) = self.scan.next()? {
                return Some((leaf, index));
            }
        }
    }
}

#[cfg(test)]
thread_local! {
    /// The number of records and gaps that merges have passed.
    pub(super) static TREE_STEPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

impl Scanner<'_> {
    /// Returns whether the records are worth keeping: the cells of one key, or an index that is read from its start.
    fn is_cached(&self) -> bool {
        matches!(self.prefix, [b'C' | b'D', _, _, _, ..] | [b'E' | b'T' | b'X' | b'R', ..])
    }

    /// Returns a snapshot, so that the visitor may load records meanwhile.
    #[inline]
    fn snapshot(&self) -> Tree {
        self.table.borrow().records(self.prefix).tree.clone()
    }

    /// Visits the records from `start` on, or below it.
    #[inline]
    pub(super) fn scan(&self, start: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let end = span_end(self.prefix);
        let span = match (self.direction, start) {
            (_, None) => (self.prefix, end.as_deref()),
            (Direction::Ascending, Some(from)) if from.starts_with(self.prefix) => (from, end.as_deref()),
            (Direction::Descending, Some(before)) if before.starts_with(self.prefix) => (self.prefix, Some(before)),
            (direction, Some(outside)) if (outside < self.prefix) == (direction == Direction::Ascending) => {
                (self.prefix, end.as_deref())
            }
            _ => return Ok(()),
        };
        self.scan_complete(span, visit).map_or(Ok(()), |(rest, gap)| self.scan_incomplete(rest, gap, visit))
    }

    /// Visits the records from `from` up to, and not including, `end`. Both have the prefix.
    pub(super) fn scan_between(&self, from: &[u8], end: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        debug_assert!(from.starts_with(self.prefix) && end.starts_with(self.prefix));
        let Some((rest, gap)) = self.scan_complete((from, Some(end)), visit) else { return Ok(()) };
        self.scan_incomplete(rest, gap, visit)
    }

    /// Visits records up to the first gap. Returns the span after the last of them, and the span from the gap on.
    #[inline]
    fn scan_complete(&self, span @ (from, end): Span<'_>, visit: &mut Visit<'_>) -> Option<(Rest, Rest)> {
        if end.is_some_and(|end| end <= from) {
            return None;
        }
        let tree = self.snapshot();
        let mut last = None;
        let mut joiner = Joiner::new();
        for step in tree.scan(span, self.direction) {
            match step {
                ScanItem::Record(leaf, index) => {
                    let path = leaf.path(index);
                    leaf.mark_used(index);
                    let (whole_path, value) = joiner.join(path, leaf.value(index));
                    visit(whole_path, value).continue_value()?;
                    last = Some(path);
                }
                ScanItem::Unknown(passed) => return Some(self.split_at_gap(span, last, passed)),
            }
        }
        None
    }

    #[cold]
    fn split_at_gap(&self, (from, end): Span<'_>, last: Option<Path<'_>>, passed: Option<Path<'_>>) -> (Rest, Rest) {
        let paths = [last, passed].map(|path| path.map(Path::to_buf));
        let [last, passed] = paths.each_ref().map(Option::as_deref);
        let owned = |path: Option<&[u8]>| path.map(<[u8]>::to_vec);
        match self.direction {
            Direction::Ascending => {
                ((last.map_or(from.to_vec(), successor), owned(end)), (passed.unwrap_or(from).to_vec(), owned(end)))
            }
            Direction::Descending => {
                let gap_end = if passed == end { owned(end) } else { passed.map(successor) };
                ((from.to_vec(), owned(last.or(end))), (from.to_vec(), gap_end))
            }
        }
    }

    fn scan_incomplete(&self, mut rest: Rest, mut gap: Rest, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let mut load_bytes = FIRST_LOAD_BYTES;
        while self.is_cached() && load_bytes <= MAX_LOAD_BYTES && self.table.borrow().has_room(load_bytes) {
            self.load((&gap.0, gap.1.as_deref()), load_bytes)?;
            let Some(next) = self.scan_complete((&rest.0, rest.1.as_deref()), visit) else { return Ok(()) };
            (rest, gap) = next;
            load_bytes *= 4;
        }
        let end = rest.1.into_iter().chain(gap.1).min();
        let span = (&rest.0.max(gap.0)[..], end.as_deref());
        let tree = self.snapshot();
        let mut records = TreeRecords::new(&tree, span, self.direction);
        self.merge_with_store(span, &mut |stored| {
            while let Some((leaf, index)) = records.next_up_to(stored.map(|(path, _)| path)) {
                let path = leaf.path(index).to_buf();
                visit(&path, &leaf.value(index).to_cow())?;
                // The tree's record is the newer one.
                if stored.is_some_and(|(stored, _)| *stored == *path) {
                    return ControlFlow::Continue(());
                }
            }
            stored.map_or(ControlFlow::Continue(()), |(path, value)| visit(path, value))
        })
    }

    /// Passes each stored record of a span to `visit_up_to`, and then `None`, unless it stops before.
    fn merge_with_store(&self, span: Span<'_>, visit_up_to: &mut VisitUpTo<'_>) -> Result<(), StoreError> {
        let mut flow = ControlFlow::Continue(());
        self.scan_store(span, &mut |path, value| {
            flow = visit_up_to(Some((path, value)));
            flow
        })?;
        if flow.is_continue() {
            let _ = visit_up_to(None);
        }
        Ok(())
    }

    /// Copies about this many bytes of records into the table, from the start of a span in the order of the scan.
    fn load(&self, span @ (from, end): Span<'_>, load_bytes: usize) -> Result<(), StoreError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut is_all = true;
        self.scan_store(span, &mut |path, value| {
            records.push((path.to_vec(), value.to_vec()));
            bytes += path.len() + value.len();
            // The first record may be the one before the gap.
            is_all = bytes < load_bytes || records.len() < 2;
            if is_all { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        let last = records.last().filter(|_| !is_all).map(|(path, _)| path.as_slice());
        let loaded = match self.direction {
            Direction::Ascending => (from, last.or(end)),
            Direction::Descending => (last.unwrap_or(from), end),
        };
        self.table.borrow_mut().change_tree(self.prefix, |tree| {
            records.iter().for_each(|(path, value)| tree.cache(path, Some(value)));
            tree.mark_complete(loaded);
        });
        Ok(())
    }

    /// Scans the store, without the records that are removed.
    fn scan_store(&self, (from, end): Span<'_>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let mut next = Some((from.to_vec(), end.map(<[u8]>::to_vec)));
        while let Some((from, end)) = next.take() {
            if self.with_removals(|all| all.iter().any(|removals| removals.prefix_of(self.prefix).is_some())) {
                break;
            }
            let mut unless_removed = |path: &[u8], value: &[u8]| {
                if path < from.as_slice() || end.as_deref().is_some_and(|end| path >= end) {
                    return ControlFlow::Break(());
                }
                if !self.with_removals(|all| all.iter().any(|removals| removals.hides(path))) {
                    return visit(path, if block::is_damaged(path, value) { DAMAGED } else { value });
                }
                // A large removed key is skipped at once.
                next = self.with_removals(|all| {
                    let removed = all.iter().find_map(|removals| removals.prefix_of(path))?;
                    match self.direction {
                        Direction::Ascending => Some((prefix_end(removed)?, end.clone())),
                        Direction::Descending => Some((from.clone(), Some(removed.to_vec()))),
                    }
                });
                if next.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            };
            match self.direction {
                Direction::Ascending => self.store.scan(self.prefix, &from, &mut unless_removed)?,
                Direction::Descending => self.store.scan_back(self.prefix, end.as_deref(), &mut unless_removed)?,
            }
        }
        Ok(())
    }

    fn with_removals<R>(&self, read: impl FnOnce(&[Removals]) -> R) -> R {
        read(self.table.borrow().records(self.prefix).removals())
    }

    /// Scans the store and the table together, ascending, and reconciles them where they must be equal and are not.
    /// Returns the number of records that only the table has intact.
    pub(super) fn verify(&self, (from, end): Span<'_>, visit: &mut Visit<'_>) -> Result<usize, StoreError> {
        let prefix_end = span_end(self.prefix);
        let span = (from.max(self.prefix), end.or(prefix_end.as_deref()));
        let stored_checkpoint = self.table.borrow().stored_checkpoint();
        let tree = self.snapshot();
        let mut records = TreeRecords::new(&tree, span, Direction::Ascending);
        let mut lost = Vec::new();
        let mut unexpected = Vec::new();
        self.merge_with_store(span, &mut |stored| {
            while let Some((leaf, index)) = records.next_up_to(stored.map(|(path, _)| path)) {
                let path = leaf.path(index).to_buf();
                let value = leaf.value(index).to_cow();
                if leaf.is_clean(index, stored_checkpoint) && Some((&*path, &*value)) != stored {
                    lost.push(path.to_vec());
                }
                visit(&path, &value)?;
                if stored.is_some_and(|(stored, _)| *stored == *path) {
                    return ControlFlow::Continue(());
                }
            }
            let Some((path, value)) = stored else { return ControlFlow::Continue(()) };
            if matches!(tree.get(path), Lookup::Absent) {
                unexpected.push(path.to_vec());
            }
            visit(path, value)
        })?;
        lost.iter().chain(&unexpected).for_each(|path| self.table.borrow_mut().reconcile(path));
        Ok(lost.len())
    }
}
