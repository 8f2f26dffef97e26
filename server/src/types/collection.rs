//! Copies a collection to another key in one pass, a page of cells at a time. As in a [dump](super::dump), only the winning
//! sibling of each cell is copied.

use std::ops::ControlFlow;

use replica::{CellKind, Dot, Failure, Keys, Namespace, Position, Read, Start, StoreError};

use crate::types::dump::{make_way, set_deadline};
use crate::types::stream::state::{self, State};

/// A page ends at this many bytes of names and values.
const PAGE_BYTES: usize = 64 * 1024;
/// The rank index of a smaller sorted set is quick to build on its first use.
const MIN_INDEXED_SCORES: u64 = 4_096;

/// A key whose cells are all of one kind, and can be copied as they are.
pub(crate) struct Collection {
    kind: CellKind,
    pub(crate) cells: u64,
    deadline_ms: Option<u64>,
}

/// The names and values of some cells, one after another.
#[derive(Default)]
struct Page {
    bytes: Vec<u8>,
    /// The start of each cell's name, of its value, and its end.
    cells: Vec<[usize; 3]>,
}

impl Page {
    fn push(&mut self, name: &[u8], value: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(name);
        self.bytes.extend_from_slice(value);
        self.cells.push([start, start + name.len(), self.bytes.len()]);
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.cells.iter().map(|&[name, value, end]| (&self.bytes[name..value], &self.bytes[value..end]))
    }
}

impl Collection {
    /// Describes a key, unless it is no collection, or may have consumer groups or fields with TTLs.
    pub(crate) fn of(key: &[u8], keys: &Keys<'_, '_>) -> Result<Option<Self>, StoreError> {
        let found = keys.read(key, &Read::Summary)?;
        let Some(kind) = found.kind.filter(|kind| CellKind::COLLECTIONS.contains(kind)) else { return Ok(None) };
        let needs_dump = match kind {
            CellKind::Field => keys.may_have_field_ttls(key)?,
            CellKind::Entry => keys.outermost(key, CellKind::Note, Start::First)?.is_some(),
            _ => false,
        };
        Ok((!needs_dump).then(|| Self { kind, cells: found.counts.of(kind), deadline_ms: found.deadline_ms }))
    }

    /// Replaces the key `to` of the database `target` with the cells and the TTL of `from`. They must be two keys.
    pub(crate) fn copy(
        &self,
        from: &[u8],
        (to, target): (&[u8], Option<Namespace>),
        keys: &mut Keys<'_, '_>,
    ) -> Result<(), Failure> {
        keys.expect_records(2 * self.cells)?;
        let source = keys.select(target);
        let copied = self.copy_cells((from, source), to, keys);
        keys.select(source);
        copied
    }

    fn copy_cells(&self, from: (&[u8], Option<Namespace>), to: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        make_way(to, keys)?;
        let (mut last_read, mut last_position) = (None, None);
        loop {
            let mut page = self.read_page(from, last_read.as_deref(), keys)?;
            let Some((name, _)) = page.iter().last() else { break };
            last_read = Some(name.to_vec());
            if self.kind == CellKind::Item {
                // This makes the dots those of the destination's partition.
                keys.size(to)?;
                page = with_new_positions(&page, &mut last_position, keys);
            }
            keys.put_all_new(to, self.kind, page.iter())?;
        }
        if self.kind == CellKind::Score {
            index_if_large(to, self.cells, keys)?;
        }
        self.deadline_ms.map_or(Ok(()), |deadline_ms| set_deadline(keys, to, deadline_ms))
    }

    fn read_page(
        &self,
        (key, database): (&[u8], Option<Namespace>),
        after: Option<&[u8]>,
        keys: &mut Keys<'_, '_>,
    ) -> Result<Page, StoreError> {
        let mut page = Page::default();
        let selected = keys.select(database);
        let walked = keys.walk_values(key, self.kind, after.map_or(Start::First, Start::After), &mut |name, values| {
            if self.kind == CellKind::Entry && name == state::NAME {
                page.push(name, &State::merged(values.iter().map(|value| &**value)).encode().0);
            } else {
                page.push(name, values.first().map_or(&[], |value| value));
            }
            if page.bytes.len() < PAGE_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        keys.select(selected);
        walked.map(|()| page)
    }
}

/// Builds the rank index of a new sorted set with so many members, as adding them one by one would.
pub(super) fn index_if_large(key: &[u8], members: u64, keys: &Keys<'_, '_>) -> Result<(), Failure> {
    if members >= MIN_INDEXED_SCORES {
        keys.places(key, CellKind::Score)?;
    }
    Ok(())
}

/// Gives the elements of a list positions after `last`, each with the dot that it is about to get.
fn with_new_positions(elements: &Page, last: &mut Option<Vec<u8>>, keys: &Keys<'_, '_>) -> Page {
    let (mut page, first) = (Page::default(), keys.next_dot());
    for ((_, element), counter) in elements.iter().zip(first.counter..) {
        let position = Position::pushed_last(last.as_deref(), keys.now(), &Dot { counter, ..first }).into_name();
        page.push(last.insert(position), element);
    }
    page
}
