//! Moves the progress of consumer groups. It names the entries that a group has read by their dots, which a move changes.

use std::ops::ControlFlow;

use crdt::{Hlc, reading};
use replica::{ByteString, Cargo, CellId, CellKind, Failure, Keys, Observed};

use crate::keyspace::stream::EntryId;
use crate::keyspace::stream::group::{self, Group};
use crate::keyspace::stream::progress::Marks;
use crate::node::Node;

/// The names of groups, with notes that name no dots, and the times of those. A later time could outlive the expiry of the stream.
pub(super) type Progress = Vec<(ByteString, ByteString, Hlc)>;

fn all_marks(key: &[u8], keys: &Keys<'_, '_>) -> Result<Vec<(Vec<u8>, Marks)>, Failure> {
    let mut all = Vec::new();
    for (name, _) in group::groups(key, keys)? {
        let marks = Group { key, name: &name }.marks(keys)?;
        all.extend(marks.map(|marks| (name, marks)));
    }
    Ok(all)
}

fn note_of(group: &[u8]) -> CellId {
    CellId { kind: CellKind::Note, name: group::progress_name(group) }
}

fn written_at(key: &[u8], group: &[u8], keys: &Keys<'_, '_>) -> Result<Hlc, Failure> {
    Ok(reading::latest(&keys.stored_cell(key, &note_of(group))?.live))
}

/// Takes the progress out of a page.
pub(super) fn export(key: &[u8], cargo: &mut Cargo, keys: &Keys<'_, '_>, node: &Node) -> Result<Progress, Failure> {
    let mut progress = Progress::new();
    for cell in std::mem::take(&mut cargo.cells) {
        let marks = if cell.id.kind == CellKind::Note { group::marks_in(&cell.id.name, &cell.state) } else { None };
        match marks {
            Some(marks) => progress.push((
                cell.id.name[1..].into(),
                marks.note_without_dots(key, keys, &node.searches)?,
                reading::latest(&cell.state.live),
            )),
            None => cargo.cells.push(cell),
        }
    }
    Ok(progress)
}

/// Rewrites the progress that stays at the source without dots, before entries leave ahead of it.
pub(super) fn detach(
    key: &[u8],
    leaving: &[(CellId, Observed)],
    keys: &mut Keys<'_, '_>,
    node: &Node,
) -> Result<(), Failure> {
    for (name, marks) in all_marks(key, keys)? {
        let note = note_of(&name);
        if marks.has_dots() && leaving.iter().all(|(cell, _)| *cell != note) {
            keys.put_note(
                key,
                &note,
                &marks.note_without_dots(key, keys, &node.searches)?.0,
                written_at(key, &name, keys)?,
            )?;
        }
    }
    Ok(())
}

/// Imports a page with `import_cells`, and merges its progress. An entry stays unread unless the side that has it has read it.
pub(super) fn import<T>(
    key: &[u8],
    cargo: Cargo,
    mut progress: Progress,
    keys: &mut Keys<'_, '_>,
    node: &Node,
    import_cells: impl FnOnce(Cargo, &mut Keys<'_, '_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let entries = || cargo.cells.iter().filter(|cell| cell.id.kind == CellKind::Entry);
    if progress.is_empty() && entries().next().is_none() {
        return import_cells(cargo, keys);
    }
    for (name, own) in all_marks(key, keys)? {
        let incoming = progress.extract_if(.., |(group, ..)| group.0 == name).next();
        let at = written_at(key, &name, keys)?.max(incoming.as_ref().map(|(.., at)| *at).unwrap_or_default());
        let incoming = incoming.and_then(|(_, note, _)| Marks::of_note(&note.0));
        let last = incoming.as_ref().map_or(own.last, |incoming| incoming.last.max(own.last));
        let mut unread = Vec::new();
        own.walk_unread(key, keys, &node.searches, &mut |id, _| {
            unread.push(id);
            if id < last { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        for cell in entries() {
            let Some(id) = EntryId::from_name(&cell.id.name) else { continue };
            let is_read = incoming.as_ref().is_some_and(|incoming| !incoming.is_unread(id, &cell.state));
            if !is_read && !is_stored(key, cell, keys)? {
                unread.push(id);
            }
        }
        progress.push((name.into(), Marks::note_of_merge(last, unread), at));
    }
    let result = import_cells(cargo, keys)?;
    for (name, note, at) in progress {
        keys.put_note(key, &note_of(&name.0), &Marks::rebind_copy(&note.0, keys).unwrap_or(note).0, at)?;
    }
    Ok(result)
}

/// Returns whether the stream has a borrowed copy of an entry.
fn is_stored(key: &[u8], entry: &replica::CargoCell, keys: &Keys<'_, '_>) -> Result<bool, Failure> {
    let stored = keys.stored_cell(key, &entry.id)?.live;
    Ok(entry.state.live.iter().all(|(_, incoming)| stored.iter().any(|(_, own)| own == incoming)))
}
