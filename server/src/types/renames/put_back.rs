//! Returns the contents of a refused rename to a key that clients have written since. Their writes count as the later ones.

use crdt::reading;
use crdt::rules::number;
use replica::{ByteString, CellId, CellKind, Failure, Keys, Position, Read, Start};

use crate::pipeline::group::dump::{Contents, Dump};
use crate::types::dump::score_text;
use crate::types::stream::group;

pub(crate) fn merge(dump: &Dump, key: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    let mut put = |kind, name: &ByteString, value: &ByteString| {
        put_below(key, &CellId { kind, name: name.0.clone() }, value, keys)
    };
    let empty = ByteString::default();
    match &dump.contents {
        Contents::String(value) => put(CellKind::Value, &empty, value),
        Contents::Set(members) => members.iter().try_for_each(|member| put(CellKind::Member, member, &empty)),
        Contents::Hash(fields) => fields.iter().try_for_each(|(name, value)| put(CellKind::Field, name, value)),
        Contents::ExpiringHash(fields) => {
            for (name, value, expiry_ms) in fields {
                let id = CellId { kind: CellKind::Field, name: name.0.clone() };
                let is_absent = keys.read(key, &Read::Cells(vec![id.clone()]))?.of(CellKind::Field).next().is_none();
                put_below(key, &id, value, keys)?;
                if is_absent && expiry_ms.is_some() {
                    keys.expire_field(key, &name.0, *expiry_ms)?;
                }
            }
            Ok(())
        }
        Contents::Sorted(members) => {
            members.iter().try_for_each(|(name, score)| put(CellKind::Score, name, &score_text(*score)))
        }
        Contents::Stream(cells) => {
            cells.iter().try_for_each(|(name, value)| match group::note_beside_entries(&name.0) {
                Some(note) => put_below(
                    key,
                    &CellId { kind: CellKind::Note, name: note.to_vec() },
                    &group::copied_note(note, value, keys),
                    keys,
                ),
                None => put_below(key, &CellId { kind: CellKind::Entry, name: name.0.clone() }, value, keys),
            })
        }
        Contents::List(elements) => {
            let mut first = keys.outermost(key, CellKind::Item, Start::First)?;
            for element in elements.iter().rev() {
                let name = Position::pushed_first(first.as_deref(), keys.now(), &keys.next_dot()).into_name();
                put_below(key, &CellId { kind: CellKind::Item, name: first.insert(name).clone() }, element, keys)?;
            }
            Ok(())
        }
        // A document is created only by a write of its root, which replaces everything.
        Contents::Json(_) => Ok(()),
    }
}

/// Writes an earlier value of a cell. Increments add to it, and another value shows beside it.
fn put_below(key: &[u8], id: &CellId, earlier: &ByteString, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    let found = keys.read(key, &Read::Cells(vec![id.clone()]))?;
    let has_value =
        found.cell(id).is_some_and(|cell| cell.live.iter().any(|(dot, entry)| number::value(dot, entry).is_some()));
    let values = match found.cell(id).and_then(|cell| reading::winner(&cell.live)) {
        None => vec![earlier.clone()],
        Some(added) if !has_value && number::parse(&earlier.0).is_some() => {
            vec![number::sum(&[&earlier.0, &added]).into()]
        }
        Some(later) => vec![earlier.clone(), later.into_owned().into()],
    };
    keys.put_siblings(key, id, &values)
}
