//! Moves the progress of consumer groups. It names the entries that a group has read by their dots, which a move changes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crdt::{Hlc, reading};
use replica::{ByteString, Cargo, CellId, CellKind, Failure, Keys, Observed, Retraction};
use serde::{Deserialize, Serialize};

use crate::pipeline::Host;
use crate::types;
use crate::types::stream::EntryId;
use crate::types::stream::group::{self, Group};
use crate::types::stream::progress::{EntriesRead, Marks};

/// The progress of one group, in transit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Progress {
    group: ByteString,
    /// It names no dots.
    note: ByteString,
    /// The time of the note. A later one could outlive the expiry of the stream.
    at: Hlc,
    /// See [`Marks::floor`].
    floor: EntryId,
}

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

/// Takes the progress out of a page. A page with entries gets that of all groups.
pub(crate) fn export(key: &[u8], page: &mut Cargo, keys: &Keys<'_, '_>, node: &Host) -> Result<Vec<Progress>, Failure> {
    let mut groups = BTreeMap::new();
    if page.cells.iter().any(|cell| cell.id.kind == CellKind::Entry) {
        groups.extend(all_marks(key, keys)?);
    }
    for cell in std::mem::take(&mut page.cells) {
        let marks = if cell.id.kind == CellKind::Note { group::marks_in(&cell.id.name, &cell.state) } else { None };
        match marks {
            Some(marks) => drop(groups.insert(cell.id.name[1..].to_vec(), marks)),
            None => page.cells.push(cell),
        }
    }
    let mut progress = Vec::new();
    for (group, marks) in groups {
        let note = marks.note_without_dots(key, keys, &types::state(node).searches)?;
        progress.push(Progress { at: written_at(key, &group, keys)?, group: group.into(), note, floor: marks.floor() });
    }
    Ok(progress)
}

/// Rewrites the progress that stays at the source without dots, before entries leave ahead of it.
pub(crate) fn detach(
    key: &[u8],
    leaving: &[(CellId, Observed)],
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Result<(), Failure> {
    for (name, marks) in all_marks(key, keys)? {
        let note = note_of(&name);
        if marks.has_dots() && leaving.iter().all(|(cell, _)| *cell != note) {
            keys.put_note(
                key,
                &note,
                &marks.note_without_dots(key, keys, &types::state(node).searches)?.0,
                written_at(key, &name, keys)?,
            )?;
        }
    }
    Ok(())
}

/// Returns the id up to which a cut-off node knew all entries, if one has changed a group's progress.
fn known_up_to(group: &[u8], retractions: &[Retraction]) -> Option<EntryId> {
    let note = note_of(group);
    let names = retractions.iter().flat_map(Retraction::known_entries).filter(|(cell, _)| **cell == note);
    names.map(|(_, name)| EntryId::from_name(name).unwrap_or(EntryId::MIN)).min()
}

/// Returns the entries of a range that a group has not read.
fn unread_between(
    key: &[u8],
    marks: &Marks,
    after: EntryId,
    last: EntryId,
    keys: &Keys<'_, '_>,
    node: &Host,
) -> Result<Vec<EntryId>, Failure> {
    let mut unread = Vec::new();
    marks.walk_unread(key, keys, &types::state(node).searches, &mut |id, _| {
        unread.extend((after < id && id <= last).then_some(id));
        if id < last { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(unread)
}

fn store(key: &[u8], group: &[u8], note: ByteString, at: Hlc, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    keys.put_note(key, &note_of(group), &Marks::rebind_copy(&note.0, keys).unwrap_or(note).0, at)
}

/// Imports a page with `import_cells`, and merges its progress. An entry stays unread unless a side that knew it has read it.
pub(crate) fn import<T>(
    key: &[u8],
    page: Cargo,
    progress: &[Progress],
    keys: &mut Keys<'_, '_>,
    node: &Host,
    import_cells: impl FnOnce(Cargo, &mut Keys<'_, '_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let entries = || page.cells.iter().filter(|cell| cell.id.kind == CellKind::Entry);
    if progress.is_empty() && entries().next().is_none() {
        return import_cells(page, keys);
    }
    let retractions = if progress.iter().any(|it| it.floor > EntryId::MIN) {
        keys.retractions_of(key, usize::MAX)?
    } else {
        Vec::new()
    };
    let mut groups = BTreeMap::from_iter(all_marks(key, keys)?);
    for incoming in progress {
        groups.entry(incoming.group.0.clone()).or_insert_with(Marks::none);
    }
    let mut merged = Vec::new();
    for (group, own) in groups {
        let incoming = progress.iter().find(|it| it.group.0 == group);
        let theirs = incoming.and_then(|it| Marks::of_note(&it.note.0)).unwrap_or_else(Marks::none);
        let last = own.last.max(theirs.last);
        let read_up_to = known_up_to(&group, &retractions).min(incoming.map(|it| it.floor)).unwrap_or(EntryId::MIN);
        let mut unread = unread_between(key, &own, read_up_to, last, keys, node)?;
        for cell in entries() {
            let Some(id) = EntryId::from_name(&cell.id.name) else { continue };
            if theirs.is_unread(id, &cell.state) && !is_stored(key, cell, keys)? {
                unread.push(id);
            }
        }
        let own_at = written_at(key, &group, keys)?;
        let read = match incoming {
            None => own.entries_read,
            // The group is new here, or has come with an earlier page.
            Some(incoming) if [Hlc::default(), incoming.at].contains(&own_at) && own.last <= theirs.last => {
                theirs.entries_read
            }
            Some(_) => EntriesRead::Derived,
        };
        merged.push((group, Marks::note_of_merge(last, unread, read), incoming.map_or(own_at, |it| it.at.max(own_at))));
    }
    let result = import_cells(page, keys)?;
    for (group, note, at) in merged {
        store(key, &group, note, at, keys)?;
    }
    Ok(result)
}

/// Marks the entries as read that a cut-off node has read, while they left their partition and came back.
pub(crate) fn rejoin(retraction: &Retraction, keys: &mut Keys<'_, '_>, node: &Host) -> Result<(), Failure> {
    let key = &retraction.key.0;
    for (note, known) in retraction.known_entries() {
        let cell = keys.stored_cell(key, note)?;
        let mut of_node = cell.clone();
        of_node.live.retain(|dot, _| dot.actor.node == retraction.node);
        let (Some(marks), Some(theirs), Some(known)) =
            (group::marks_in(&note.name, &cell), Marks::of(&of_node), EntryId::from_name(known))
        else {
            continue;
        };
        let unread = unread_between(key, &marks, known.min(theirs.floor()), marks.last, keys, node)?;
        store(
            key,
            &note.name[1..],
            Marks::note_of_merge(marks.last, unread, marks.entries_read),
            reading::latest(&cell.live),
            keys,
        )?;
    }
    Ok(())
}

/// Returns whether the stream has a borrowed copy of an entry.
fn is_stored(key: &[u8], entry: &replica::CargoCell, keys: &Keys<'_, '_>) -> Result<bool, Failure> {
    let stored = keys.stored_cell(key, &entry.id)?.live;
    Ok(entry.state.live.iter().all(|(_, incoming)| stored.iter().any(|(_, own)| own == incoming)))
}
