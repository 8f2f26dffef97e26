//! Builds the [description](crate::conflicts::description) of a key from its cells.

pub(crate) mod cells;
pub(crate) mod merges;
mod terms;

use std::ops::ControlFlow;
use std::sync::Arc;

use crdt::Content;
use crdt::reading::{self, Sibling};
use replica::{Actor, Cell, CellId, CellKind, Failure, Found, Keys, Read, View};

use crate::base::resp::Reply;
use crate::conflicts::conflict::{Conflict, SIBLINGS, writers_of};
use crate::conflicts::describe::cells::{CellText, NAME_CHARS, VALUE_CHARS, label_of};
use crate::conflicts::description::excerpt::{argument, differing, unquoted};
use crate::conflicts::description::{Description, OwnCopy, Row, Section, duration, removal_among, role_of};
use crate::conflicts::find::{conflicting, id_of_siblings, walk};
use crate::moves::writers::Writers;
use crate::pipeline::Host;
use crate::pipeline::values::type_name;
use crate::types::document::document;
use crate::types::hyperloglog;
use crate::types::stream::state;

/// The most values that are shown of one conflict.
const CONFLICT_ROWS: usize = 4;
/// The lines of a conflict besides its values: a title, a note and a hint.
const CONFLICT_LINES: usize = 3;
/// A hint has a placeholder for a longer key or name.
pub(crate) const ARGUMENT_CHARS: usize = 64;
/// The most characters that are shown of a whole document.
const DOCUMENT_CHARS: usize = 100;

/// How much of a key is read and shown.
#[derive(Clone, Copy)]
pub(crate) struct Extent {
    lines: usize,
    cells: u64,
}

impl Extent {
    /// One screen, of a key that is searched for conflicts to its end.
    pub(crate) const SCREEN: Self = Self { lines: 20, cells: u64::MAX };
    /// A part of a screen. The worker reads an own copy itself, so clients wait meanwhile.
    pub(crate) const OWN_COPY: Self = Self { lines: 7, cells: 1_000 };
}

/// Returns the names of a type, of one of its cells, and of several.
pub(crate) fn nouns(kind: CellKind) -> (&'static str, &'static str, &'static str) {
    match kind {
        CellKind::Member => ("set", "member", "members"),
        CellKind::Field => ("hash", "field", "fields"),
        CellKind::Score => ("sorted set", "member", "members"),
        CellKind::Item => ("list", "element", "elements"),
        CellKind::Entry => ("stream", "entry", "entries"),
        CellKind::Document => ("document", "value", "values"),
        CellKind::Value | CellKind::Deadline | CellKind::Note => ("string", "value", "values"),
    }
}

pub(crate) fn counted(count: u64, one: &str, several: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { several })
}

fn note(text: String) -> Section {
    Section { note: text, ..Section::default() }
}

/// A key that is being described.
struct Describer<'d, 'k, 's> {
    key: &'d [u8],
    keys: &'d Keys<'k, 's>,
    node: &'d Host,
    summary: Found,
    writers: Writers,
    view: Arc<View>,
    extent: Extent,
}

pub(crate) fn describe(key: &[u8], keys: &Keys<'_, '_>, node: &Host, extent: Extent) -> Result<Description, Failure> {
    Describer::new(key, keys, node, extent)?.describe()
}

/// Describes the copy of a key that `keys` has, for a comparison with those of other owners.
pub(crate) fn own_copy(key: &[u8], keys: &Keys<'_, '_>, node: &Host) -> Result<OwnCopy, Failure> {
    let describer = Describer::new(key, keys, node, Extent::OWN_COPY)?;
    let mut dots = Vec::new();
    let mut cells_left = Extent::OWN_COPY.cells;
    let mut add = |cell: &Cell| {
        // Each replica discards resets at its own time.
        let writes = cell.iter().filter(|(_, entry)| !matches!(entry.content, Content::Reset { .. }));
        dots.extend(writes.map(|(dot, _)| *dot));
    };
    if let Some(ttl) = describer.summary.cell(&CellId::deadline()) {
        add(&ttl.live);
    }
    for kind in describer.summary.kinds().chain([CellKind::Note]) {
        walk(key, kind, b"", keys, &mut |_, cell| {
            add(&cell.live);
            cells_left = cells_left.saturating_sub(1);
            if cells_left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    let mut description = describer.describe()?;
    for section in &mut description.sections {
        // The siblings of one copy may have other numbers than those that a command resolves.
        section.hint.clear();
        section.is_detail = false;
    }
    Ok(OwnCopy { description, dots, has_all_dots: cells_left > 0, clock: keys.clock().clone() })
}

impl<'d, 'k, 's> Describer<'d, 'k, 's> {
    fn new(key: &'d [u8], keys: &'d Keys<'k, 's>, node: &'d Host, extent: Extent) -> Result<Self, Failure> {
        let summary = keys.read(key, &Read::Summary)?;
        Ok(Self { key, keys, node, summary, writers: writers_of(key, keys, node), view: node.view(), extent })
    }

    fn text<'c>(&'c self, kind: CellKind, cell: &'c Cell) -> CellText<'c> {
        CellText { kind, cell, writers: &self.writers, view: &self.view, now_ms: self.keys.now_ms() }
    }

    fn describe(&self) -> Result<Description, Failure> {
        let kinds: Vec<CellKind> = self.summary.kinds().collect();
        let mut description = match kinds[..] {
            [] => return Ok(Description::of_summary("no such key")),
            [kind] => self.describe_type(kind, self.extent.lines)?,
            _ => self.describe_types(&kinds)?,
        };
        if let Some(deadline_ms) = self.summary.deadline_ms {
            description.summary +=
                &format!("; expires in {}", duration(deadline_ms.saturating_sub(self.keys.now_ms())));
        }
        Ok(description)
    }

    fn describe_type(&self, kind: CellKind, lines: usize) -> Result<Description, Failure> {
        match kind {
            CellKind::Value => self.describe_string(),
            CellKind::Document => self.describe_document(lines),
            _ => self.describe_collection(kind, lines),
        }
    }

    /// Describes a key that was written as several types, each in a row.
    fn describe_types(&self, kinds: &[CellKind]) -> Result<Description, Failure> {
        let mut rows = Vec::new();
        for (index, kind) in kinds.iter().enumerate() {
            let description = self.describe_type(*kind, 1)?;
            let first_row = description.sections.iter().find_map(|section| section.rows.first());
            let value = match (kind, first_row) {
                (CellKind::Value | CellKind::Document, Some(row)) if row.role.is_empty() => {
                    format!("{} {}", nouns(*kind).0, self.short_value(*kind, row)?)
                }
                _ => description.summary,
            };
            let label = (index + 1).to_string();
            rows.push(Row { label, value, role: role_of(index).to_owned(), ..self.last_write(*kind)? });
        }
        let names: Vec<&str> = kinds.iter().map(|kind| type_name(*kind)).collect();
        let mut section = Section { hint: self.hint(&format!("TYPE {}", names[0])), ..Section::of_rows(rows) };
        if kinds.iter().any(|kind| nouns(*kind).0 != type_name(*kind)) {
            section.note = format!("commands call them {}", names.join(" and "));
        }
        Ok(Description { summary: format!("key with {} types", kinds.len()), sections: vec![section] })
    }

    /// Returns the value of a string or document as it fits beside its type.
    fn short_value(&self, kind: CellKind, first_row: &Row) -> Result<String, Failure> {
        if kind == CellKind::Document {
            return self.json_text(VALUE_CHARS);
        }
        let found = self.keys.read(self.key, &Read::Cells(vec![CellId::value()]))?;
        let cell = found.cell(&CellId::value());
        Ok(cell.map_or_else(|| first_row.value.clone(), |cell| self.text(kind, &cell.live).shown_row().value))
    }

    /// Returns a row for the latest write among the cells of a type.
    fn last_write(&self, kind: CellKind) -> Result<Row, Failure> {
        let mut last = Row::default();
        let mut cells_left = self.extent.cells;
        walk(self.key, kind, b"", self.keys, &mut |_, cell| {
            let writes = cell.live.iter().filter(|(_, entry)| !matches!(entry.content, Content::Reset { .. }));
            if let Some((dot, entry)) = writes.max_by_key(|(_, entry)| entry.at)
                && last.at_ms < Some(entry.at.millis())
            {
                last = self.text(kind, &cell.live).row_of_writes(&[*dot]);
            }
            cells_left -= 1;
            if cells_left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(last)
    }

    fn describe_string(&self) -> Result<Description, Failure> {
        let id = CellId::value();
        let found = self.keys.read(self.key, &Read::Cells(vec![id.clone()]))?;
        let Some(cell) = found.cell(&id) else { return Ok(Description::of_summary("no such key")) };
        if let Some(siblings) = conflicting(id.kind, cell) {
            let section = Section { title: String::new(), ..self.conflict_section(&id, "", &cell.live, &siblings) };
            return Ok(Description {
                summary: format!("string with {} siblings", siblings.len()),
                sections: vec![section],
            });
        }
        let text = self.text(id.kind, &cell.live);
        let siblings = reading::siblings(&cell.live);
        let Some(winner) = siblings.first() else { return Ok(Description::of_summary("no such key")) };
        if hyperloglog::is_sketch(&winner.value) {
            let sketches = siblings.iter().take(CONFLICT_ROWS);
            let rows = sketches.map(|sketch| Row { value: "sketch".to_owned(), ..text.row(sketch) }).collect();
            let summary = match siblings.len() {
                1 => "HyperLogLog".to_owned(),
                count => format!("HyperLogLog of {count} sketches, which count together"),
            };
            return Ok(Description { summary, sections: vec![Section::of_rows(rows)] });
        }
        let row = text.row(winner);
        let terms = text.term_rows(winner);
        if terms.is_empty() {
            return Ok(Description { summary: "string".to_owned(), sections: vec![Section::of_rows(vec![row])] });
        }
        let section = Section { is_detail: true, ..Section::of_rows(terms) };
        Ok(Description { summary: format!("counter {} {}", row.value, row.origin), sections: vec![section] })
    }

    /// Returns the number of a collection's cells, as its commands count them.
    fn size(&self, kind: CellKind) -> Result<u64, Failure> {
        let count = self.summary.counts.of(kind);
        if kind != CellKind::Entry {
            return Ok(count);
        }
        let state = Read::Cells(vec![CellId { kind, name: state::NAME.into() }]);
        Ok(count - self.keys.read(self.key, &state)?.of(kind).count() as u64)
    }

    /// Describes the first conflicts of a collection, and then as many other cells as fit.
    fn describe_collection(&self, kind: CellKind, mut lines_left: usize) -> Result<Description, Failure> {
        let (collection, one, several) = nouns(kind);
        let size = self.size(kind)?;
        let max_rows = lines_left;
        let may_conflict = !matches!(kind, CellKind::Member | CellKind::Entry);
        let max_cells = if may_conflict { self.extent.cells } else { max_rows as u64 };
        let mut sections = Vec::new();
        let mut rows = Vec::new();
        let mut conflicts = 0;
        let mut index = 0;
        walk(self.key, kind, b"", self.keys, &mut |name, cell| {
            if kind == CellKind::Entry && name == state::NAME {
                return ControlFlow::Continue(());
            }
            if let Some(siblings) = conflicting(kind, cell) {
                conflicts += 1;
                if let Some(rest) = lines_left.checked_sub(siblings.len().min(CONFLICT_ROWS) + CONFLICT_LINES) {
                    lines_left = rest;
                    let id = CellId { kind, name: name.to_vec() };
                    let place = format!("{one} {}", label_of(kind, name, index));
                    sections.push(self.conflict_section(&id, &place, &cell.live, &siblings));
                }
            } else if rows.len() < max_rows {
                rows.push(Row { label: label_of(kind, name, index), ..self.text(kind, &cell.live).shown_row() });
            }
            index += 1;
            if index == max_cells { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;

        let mut summary = format!("{collection} with {}", counted(size, one, several));
        if conflicts > 0 {
            summary += &format!(" and {}", counted(conflicts, "conflict", "conflicts"));
        }
        if may_conflict && index < size {
            summary += &format!("; the first {index} were searched for conflicts");
        }
        let title = if sections.is_empty() { String::new() } else { format!("other {several}") };
        let conflicts_left_out = conflicts - sections.len() as u64;
        rows.truncate(if conflicts_left_out > 0 { 0 } else { lines_left });
        let left_out = size.saturating_sub((sections.len() + rows.len()) as u64);
        if !rows.is_empty() {
            sections.push(Section { title, ..Section::of_rows(rows) });
        }
        if conflicts_left_out > 0 {
            sections.push(note(format!("and {left_out} more; dotted conflicts --list shows every conflict")));
        } else if left_out > 0 {
            sections.push(note(format!("and {left_out} more")));
        }
        Ok(Description { summary, sections })
    }

    fn conflict_section(&self, id: &CellId, place: &str, cell: &Cell, siblings: &[Sibling<'_, Actor>]) -> Section {
        let name = argument(&id.name, ARGUMENT_CHARS).unwrap_or_else(|| format!("<{}>", nouns(id.kind).1));
        let option = match id.kind {
            CellKind::Value => String::new(),
            CellKind::Field => format!(" FIELD {name}"),
            CellKind::Score => format!(" MEMBER {name}"),
            _ => format!(" CONFLICT {}", id_of_siblings(id, siblings)),
        };
        let shown = &siblings[..siblings.len().min(CONFLICT_ROWS)];
        let rows = self.text(id.kind, cell).sibling_rows(shown);
        Section {
            title: format!("{place} has {} siblings", siblings.len()),
            note: note_on_values(&rows, siblings.len()),
            rows,
            hint: self.hint(&format!("PICK 1{option}")),
            is_detail: false,
        }
    }

    fn json_text(&self, max_chars: usize) -> Result<String, Failure> {
        let document = document(self.node, self.key, self.keys)?;
        let value = document.hub.fields().unwrap_or_else(|| document.json().to_value());
        Ok(unquoted(value.to_string().as_bytes(), max_chars))
    }

    fn describe_document(&self, mut lines_left: usize) -> Result<Description, Failure> {
        let document = document(self.node, self.key, self.keys)?;
        let conflicts = crate::conflicts::json::all(&document);
        let mut summary = if document.has_devices { "document of devices" } else { "document" }.to_owned();
        drop(document);
        if !conflicts.is_empty() {
            summary += &format!(" with {}", counted(conflicts.len() as u64, "conflict", "conflicts"));
        }
        let mut sections = Vec::new();
        for conflict in &conflicts {
            let Some(rest) = lines_left.checked_sub(conflict.values.len().min(CONFLICT_ROWS) + CONFLICT_LINES) else {
                break;
            };
            lines_left = rest;
            sections.push(self.document_section(conflict));
        }
        if sections.len() < conflicts.len() {
            let left_out = conflicts.len() - sections.len();
            sections.push(note(format!("and {left_out} more; dotted conflicts --list shows every conflict")));
        }
        let title = if conflicts.is_empty() { "" } else { "reads show" }.to_owned();
        let row = Row { value: self.json_text(DOCUMENT_CHARS)?, ..Row::default() };
        sections.push(Section { title, ..Section::of_rows(vec![row]) });
        Ok(Description { summary, sections })
    }

    /// A document records neither the nodes nor the times of its values.
    fn document_section(&self, conflict: &Conflict) -> Section {
        let removal = removal_among(conflict.kind, conflict.values.len());
        let texts =
            conflict.values.iter().filter_map(|it| if let Reply::Bulk(json) = it { Some(&json[..]) } else { None });
        let texts: Vec<&[u8]> = texts.collect();
        let mut rows = Vec::new();
        for (index, value) in conflict.values.iter().take(CONFLICT_ROWS).enumerate() {
            let value = match value {
                _ if Some(index) == removal => "(removed)".to_owned(),
                Reply::Bulk(json) => differing(json, texts.iter().copied(), VALUE_CHARS, unquoted),
                _ => String::new(),
            };
            rows.push(Row { label: (index + 1).to_string(), value, role: role_of(index).to_owned(), ..Row::default() });
        }
        let path = unquoted(&conflict.path, 2 * NAME_CHARS);
        let title = match conflict.kind {
            SIBLINGS => format!("{path} has {} siblings", conflict.values.len()),
            "removed-member" => format!("{path} was removed while it was edited"),
            "removed-element" => format!("{path} has an element that was removed while it was edited"),
            "text" => format!("{path} has edits that overlap"),
            "record" => format!("{path} was edited while another record took its place"),
            "move" => format!("{path} had another destination too"),
            other => format!("{path} has a conflict of the kind {other}"),
        };
        // Only a device can resolve a conflict without an id.
        let hint = conflict.id.as_ref().map(|id| self.hint(&format!("PICK 1 CONFLICT {id}"))).unwrap_or_default();
        Section { title, note: note_on_values(&rows, conflict.values.len()), rows, hint, is_detail: false }
    }

    fn hint(&self, how: &str) -> String {
        format!("DOT.RESOLVE {} {how}", argument(self.key, ARGUMENT_CHARS).as_deref().unwrap_or("<key>"))
    }
}

/// Says what the rows of a conflict with so many values do not show.
fn note_on_values(rows: &[Row], count: usize) -> String {
    let look_alike =
        rows.iter().enumerate().any(|(at, row)| rows[..at].iter().any(|earlier| earlier.value == row.value));
    if count > rows.len() {
        format!("and {} more", count - rows.len())
    } else if look_alike {
        "they differ after what is shown; DOT.GET returns them whole".to_owned()
    } else {
        String::new()
    }
}
