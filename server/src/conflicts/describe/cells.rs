//! Describes the values of one cell, with the nodes through which they were written.

use crdt::Content;
use crdt::reading::{self, Sibling};
use crdt::rules::{Label, Ttls, number};
use replica::{Actor, Cell, CellKind, Dot, View};

use crate::conflicts::describe::terms::terms;
use crate::conflicts::description::excerpt::{self, differing, quoted, unquoted};
use crate::conflicts::description::{Row, duration, role_of};
use crate::conflicts::merge_report::dot_name;
use crate::moves::writers::Writers;
use crate::types::stream::{self, EntryId};

/// The most characters that are shown of a value, and of a name.
pub(crate) const VALUE_CHARS: usize = 40;
pub(crate) const NAME_CHARS: usize = 24;

/// A cell with what is needed to name its writers.
pub(super) struct CellText<'c> {
    pub(crate) kind: CellKind,
    pub(crate) cell: &'c Cell,
    pub(crate) writers: &'c Writers,
    pub(crate) view: &'c View,
    pub(crate) now_ms: u64,
}

/// Returns the label of a collection's cell. The name of a list's element means nothing to people.
pub(crate) fn label_of(kind: CellKind, name: &[u8], index: u64) -> String {
    match (kind, EntryId::from_name(name)) {
        (CellKind::Item, _) => index.to_string(),
        (CellKind::Entry, Some(id)) => id.to_string(),
        (CellKind::Member, _) => quoted(name, VALUE_CHARS),
        _ => excerpt::name(name, NAME_CHARS),
    }
}

impl CellText<'_> {
    /// Returns a row for the value that shows. A member has no value, and may have been added through several nodes.
    pub(super) fn shown_row(&self) -> Row {
        if let Some(winner) = reading::siblings(self.cell).first() {
            return self.row(winner);
        }
        let adds = self.cell.iter().filter(|(_, entry)| entry.content == Content::Member);
        self.row_of_writes(&adds.map(|(dot, _)| *dot).collect::<Vec<_>>())
    }

    /// Returns a numbered row for each of the first siblings of a conflict.
    pub(super) fn sibling_rows(&self, siblings: &[Sibling<'_, Actor>]) -> Vec<Row> {
        let mut rows = Vec::new();
        for (index, sibling) in siblings.iter().enumerate() {
            let mut row = self.row(sibling);
            if let Some(ttl) = row.value.strip_prefix(&quoted(&sibling.value, VALUE_CHARS)) {
                row.value = differing(&sibling.value, siblings.iter().map(|it| &*it.value), VALUE_CHARS, quoted) + ttl;
            }
            rows.push(Row { label: (index + 1).to_string(), role: role_of(index).to_owned(), ..row });
        }
        rows
    }

    pub(crate) fn row(&self, sibling: &Sibling<'_, Actor>) -> Row {
        let mut row = self.row_without_ttl(sibling);
        let ttls = Ttls::of_field(self.cell).filter(|_| self.kind == CellKind::Field);
        if let Some(expiry_ms) = ttls.and_then(|ttls| ttls.sibling_ms(self.cell, sibling.dot)) {
            row.value += &format!(" (expires in {})", duration(expiry_ms.saturating_sub(self.now_ms)));
        }
        row
    }

    fn row_without_ttl(&self, sibling: &Sibling<'_, Actor>) -> Row {
        let terms = self.term_rows(sibling);
        if terms.is_empty() {
            return Row { value: self.value_text(&sibling.value), ..self.row_of_writes(&self.writes_of(sibling)) };
        }
        let phrases: Vec<String> = terms.iter().map(Row::phrase).collect();
        Row {
            value: unquoted(&sibling.value, VALUE_CHARS),
            origin: format!("= {}", phrases.join(", ")),
            at_ms: terms.iter().filter_map(|term| term.at_ms).max(),
            dots: terms.into_iter().flat_map(|term| term.dots).collect(),
            ..Row::default()
        }
    }

    /// Returns the writes of a value. Equal values are one sibling.
    fn writes_of(&self, sibling: &Sibling<'_, Actor>) -> Vec<Dot> {
        let equal = self.cell.iter().filter(|(dot, entry)| number::value(dot, entry) == Some(&sibling.value));
        equal.map(|(dot, _)| *dot).collect()
    }

    /// Returns a row for the base of a counter, and one for the increments of each node. Other values have none.
    pub(super) fn term_rows(&self, sibling: &Sibling<'_, Actor>) -> Vec<Row> {
        let Some(entry) = self.cell.get(sibling.dot) else { return Vec::new() };
        let has_increments = self.cell.iter().any(|(dot, entry)| number::is_increment(dot, entry));
        let base = number::value(sibling.dot, entry);
        let takes_increments = base.is_none_or(|base| number::parse(base).is_some());
        if !has_increments || !takes_increments || Label::Blind.is_on(sibling.dot, entry) {
            return Vec::new();
        }
        let mut rows = Vec::new();
        if let Some(base) = base {
            let row = self.row_of_writes(&[*sibling.dot]);
            rows.push(Row { value: unquoted(base, VALUE_CHARS), origin: format!("set {}", row.origin), ..row });
        }
        for (node, term) in terms(self.cell, &|dot| self.writers.known_name(dot, self.cell.get(dot)?)) {
            let sign = if term.amount.starts_with(b"-") { "" } else { "+" };
            let mut row = self.row_of_writes(&term.dots);
            row.value = format!("{sign}{}", unquoted(&term.amount, VALUE_CHARS));
            if node.is_none() {
                row.origin = "from earlier".to_owned();
            }
            rows.push(row);
        }
        rows
    }

    /// Returns a row with the nodes, the last time and the dots of some writes.
    pub(super) fn row_of_writes(&self, dots: &[Dot]) -> Row {
        let mut nodes = Vec::new();
        let mut row = Row::default();
        for dot in dots {
            let Some(entry) = self.cell.get(dot) else { continue };
            nodes.push(self.writers.name(dot, entry));
            row.at_ms = row.at_ms.max(Some(entry.at.millis()));
            row.dots.push(dot_name(dot, self.view));
        }
        crate::base::cold::sort(&mut nodes);
        nodes.dedup();
        row.origin = format!("via {}", nodes.join(" and "));
        row
    }

    fn value_text(&self, value: &[u8]) -> String {
        match self.kind {
            CellKind::Score => unquoted(value, VALUE_CHARS),
            CellKind::Entry => {
                let fields = stream::unpack(value).unwrap_or_default();
                let words: Vec<String> =
                    fields.iter().take(VALUE_CHARS).map(|it| excerpt::name(&it.0, NAME_CHARS)).collect();
                let text = words.join(" ");
                match text.char_indices().nth(VALUE_CHARS) {
                    Some((end, _)) => format!("{}.. ({} fields)", &text[..end], fields.len() / 2),
                    None => text,
                }
            }
            _ => quoted(value, VALUE_CHARS),
        }
    }
}
