//! Finds the entries of a key by their numbers and ids.

use std::cmp::Reverse;
use std::ops::ControlFlow;

use replica::{HistoryEntry, HistoryName, KeptEntry, Keys, Section, StoreError};

use crate::base::resp::{Reply, parse_integer};
use crate::history::documents::{Versions, has_document_cells};
use crate::pipeline::error::Refused;

/// The number of the latest entry. The value that shows has number 1.
pub(super) const FIRST_NUMBER: usize = 2;
const ID_BITS: u32 = 48;

/// Returns the id that people see. Unlike a number, it stays the same when the key is written.
pub(super) fn id_text(id: u64) -> String {
    format!("h{:012x}", id >> (u64::BITS - ID_BITS))
}

fn take(count: usize) -> impl FnMut(&[KeptEntry], &HistoryName<'_>) -> ControlFlow<(), bool> {
    move |taken, _| if taken.len() < count { ControlFlow::Continue(true) } else { ControlFlow::Break(()) }
}

/// Returns the latest entries of both sections, the latest first.
pub(super) fn latest(key: &[u8], count: usize, keys: &Keys<'_, '_>) -> Result<Vec<KeptEntry>, StoreError> {
    let mut all = keys.history(key, Section::Writes, &mut take(count))?;
    all.extend(keys.history(key, Section::Unread, &mut take(count))?);
    all.sort_by_key(|kept| Reverse(kept.at));
    all.truncate(count);
    Ok(all)
}

/// Returns the entry that a number or an id names. That of a document's edit has the whole document before the edit.
pub(super) fn find(key: &[u8], name: &[u8], keys: &Keys<'_, '_>) -> Result<KeptEntry, Refused> {
    let found = match parse_integer(name).and_then(|number| usize::try_from(number).ok()) {
        Some(1) => return Err(Reply::error("ERR number 1 is the value that shows now").into()),
        Some(0) => None,
        Some(number) => latest(key, number - 1, keys)?.into_iter().nth(number - FIRST_NUMBER),
        None => {
            let mut select = |taken: &[KeptEntry], next: &HistoryName<'_>| match taken {
                [] => ControlFlow::Continue(id_text(next.id()).as_bytes() == name),
                _ => ControlFlow::Break(()),
            };
            let unread = keys.history(key, Section::Unread, &mut select)?.pop();
            if unread.is_some() { unread } else { keys.history(key, Section::Writes, &mut select)?.pop() }
        }
    };
    let mut found = found.ok_or_else(|| Reply::error("ERR no such entry: DOT.HISTORY lists those of the key"))?;
    if is_document_edit(&found.entry) {
        let mut versions = Versions::current(key, keys)?;
        let mut until_found = |taken: &[KeptEntry], _: &HistoryName<'_>| match taken.last() {
            Some(last) if last.id == found.id => ControlFlow::Break(()),
            _ => ControlFlow::Continue(true),
        };
        keys.history(key, Section::Writes, &mut until_found)?.iter().for_each(|kept| versions.roll_back(&kept.entry));
        found.entry = HistoryEntry { is_whole: true, cells: versions.cells(), ..found.entry };
    }
    Ok(found)
}

/// Returns whether an entry has some parts of a document, which mean nothing without the others.
pub(super) fn is_document_edit(entry: &HistoryEntry) -> bool {
    entry.cause.section() == Section::Writes && !entry.is_whole && has_document_cells(entry)
}
