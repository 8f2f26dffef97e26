//! Collects what a write displaces in a key, and adds that to the partition's [history](crate::history).
//!
//! This is the general code. A plain key has no hidden value, and a plain string makes its entries in [`plain`](crate::partition::plain).

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use crdt::{Content, Hlc, reading};

use crate::error::StoreError;
use crate::history::{
    Cause, HiddenValues, HistoryEntry, HistoryName, HistoryRules, Intent, OldCell, Section, Untouched,
};
use crate::id::{Actor, Cell, Entry};
use crate::model::feed::{self, HISTORY};
use crate::model::namespace::Namespace;
use crate::model::place::{CellId, CellKind};
use crate::operation::{ByteString, Failure, Found, Write};
use crate::partition::Partition;
use crate::partition::indexes::conflicts::may_have_siblings;
use crate::partition::plain::{PlainKey, PlainWrite};
use crate::partition::records::cursor::CellCursor;
use crate::partition::records::open::{LoggedWrite, OpenCell, OpenKey};
use crate::partition::records::walk::Start;
use crate::partition::write::pending::{PendingWrite, WriteEnv};
use crate::store::Txn;
use crate::vector_clock::Context;

impl WriteEnv {
    /// Returns the circumstances of the writes to the history itself.
    pub(in crate::partition) fn for_history(self) -> Self {
        Self { is_blind: false, expiry_sweep: None, term: None, intent: Intent::Upkeep, ..self }
    }
}

/// Returns the cause under which a write keeps the hidden values that it displaces, unless it has seen them.
pub(in crate::partition) fn cause_for(intent: Intent, is_removal: bool) -> Option<Cause> {
    match intent {
        Intent::Upkeep | Intent::Resolve => None,
        Intent::Write | Intent::Expire if is_removal => Some(Cause::Deleted),
        _ => Some(Cause::Replaced),
    }
}

/// Returns the only thing that is kept of a deleted value: its dot and its time.
fn without_values(live: &Cell) -> Cell {
    let mut fact = Cell::new();
    if let Some((dot, entry)) = live.iter().max_by_key(|(_, entry)| entry.at) {
        fact.insert(*dot, Entry { at: entry.at, content: Content::Member });
    }
    fact
}

impl Partition {
    pub(crate) fn set_history(&mut self, rules: &Arc<HistoryRules>, hidden: HiddenValues) {
        self.history.rules = Arc::clone(rules);
        self.history.hidden = hidden;
    }

    /// Returns an entry of a write, without cells.
    pub(in crate::partition) fn history_entry(&self, cause: Cause, env: &WriteEnv) -> HistoryEntry {
        HistoryEntry {
            cause,
            at: env.timestamp,
            node: self.me.node,
            author: env.author,
            is_whole: false,
            sets_ttl: false,
            expiry_ms: None,
            taken_back: Vec::new(),
            cells: Vec::new(),
        }
    }

    /// Returns the entry for the hidden values of a document that a write displaces, unless it has seen them.
    pub(in crate::partition) fn entry_of_hidden_notes(
        &self,
        notes: Vec<(ByteString, ByteString)>,
        cause: Option<Cause>,
        env: &WriteEnv,
    ) -> Option<HistoryEntry> {
        let cause = cause.filter(|_| !notes.is_empty())?;
        let cell = |(name, value): (ByteString, ByteString)| {
            let content = if cause == Cause::Deleted {
                Content::Member
            } else {
                Content::Value { bytes: value.0, seen: Vec::new() }
            };
            // A document does not know which node has written a value, so the entry is named after this write.
            // The value is older than the one that it writes.
            let mut live = Cell::new();
            live.insert(self.mint(), Entry { at: Hlc(env.timestamp.0.saturating_sub(1)), content });
            OldCell::new(CellId { kind: CellKind::Note, name: name.0 }, live)
        };
        Some(HistoryEntry { cells: notes.into_iter().map(cell).collect(), ..self.history_entry(cause, env) })
    }

    /// Starts to collect for a part of a write: the removal of what has expired, or the client's change.
    #[inline]
    pub(in crate::partition) fn begin_history(&self, open: &mut OpenKey, intent: Intent) {
        let is_kept = self.history.rules.is_on() && !feed::is_hidden(&open.key);
        open.intent = if is_kept { intent } else { Intent::Upkeep };
        if self.keeps_write(&open.key, open.intent) {
            open.restore_value();
            open.logged = Some(Box::default());
        }
    }

    /// Ends that part. `expiry_ms` is the expiry time that the key had before.
    #[inline]
    pub(in crate::partition) fn end_history(&self, open: &mut OpenKey, expiry_ms: Option<u64>, env: &WriteEnv) {
        let Some(logged) = open.logged.take() else { return };
        let LoggedWrite { mut cells, is_whole, mut sets_ttl } = *logged;
        let cause = Cause::of_write(open.intent);
        if env.keeps_ttl && cause != Cause::Expiry {
            sets_ttl = false;
            cells.retain(|_, cell| cell.untouched != Untouched::Value);
            cells.values_mut().filter(|_| !is_whole).for_each(|cell| cell.untouched = Untouched::Ttl);
        }
        // A removal that finds nothing is kept too. An undo must not bring back what a later command has meant to remove.
        if !cells.is_empty() || ((is_whole || sets_ttl) && cause != Cause::Expiry) {
            let cells = cells.into_values().collect();
            open.entries.push(HistoryEntry { is_whole, sets_ttl, expiry_ms, cells, ..self.history_entry(cause, env) });
        }
    }

    /// Notes an event that is about to replace the `seen` dots of a cell.
    #[inline]
    pub(in crate::partition) fn note_displaced(
        &self,
        open: &mut OpenKey,
        cell: &OpenCell,
        content: Option<&Content<Actor>>,
        seen: &Context,
        env: &WriteEnv,
    ) {
        open.log(cell);
        if open.intent != Intent::Upkeep && may_have_siblings(cell.id.kind, &cell.state.live) {
            self.note_hidden_siblings(open, cell, content, seen, env);
        }
    }

    #[cold]
    fn note_hidden_siblings(
        &self,
        open: &mut OpenKey,
        cell: &OpenCell,
        content: Option<&Content<Actor>>,
        seen: &Context,
        env: &WriteEnv,
    ) {
        let new_value = match content {
            // A tally replaces only its own predecessor.
            Some(Content::Tally(_)) => return,
            Some(Content::Value { bytes, .. }) => Some(&bytes[..]),
            _ => None,
        };
        let Some(cause) = cause_for(open.intent, new_value.is_none()) else { return };
        let siblings = reading::siblings(&cell.state.live);
        let shows_all = match cell.id.kind {
            CellKind::Value => siblings.iter().all(|sibling| (self.history.hidden.is_merged)(&sibling.value)),
            kind => matches!(kind, CellKind::Entry | CellKind::Document),
        };
        if shows_all {
            return;
        }
        for sibling in siblings.iter().skip(1).filter(|it| seen.contains(it.dot) && new_value != Some(&it.value)) {
            // The labels name the value's first writer, if it has moved between partitions.
            let labels = match cell.state.live.get(sibling.dot) {
                Some(Entry { content: Content::Value { seen, .. }, .. }) => seen.clone(),
                _ => Vec::new(),
            };
            let mut live = Cell::new();
            let content = Content::Value { bytes: sibling.value.to_vec(), seen: labels };
            live.insert(*sibling.dot, Entry { at: sibling.at, content });
            let live = if cause == Cause::Deleted { without_values(&live) } else { live };
            let cells = vec![OldCell::new(cell.id.clone(), live)];
            open.entries.push(HistoryEntry { cells, ..self.history_entry(cause, env) });
        }
    }

    /// Notes an event on a whole key that is about to remove the `seen` dots, or with `None` all.
    #[inline]
    pub(in crate::partition) fn note_displaced_in_key(
        &self,
        txn: &Txn<'_>,
        open: &mut OpenKey,
        seen: Option<&Context>,
        env: &WriteEnv,
    ) -> Result<(), StoreError> {
        let shown_kind = open.record.kind();
        let keeps_hidden = seen.is_none() && cause_for(open.intent, true).is_some();
        let is_document = keeps_hidden && shown_kind == Some(CellKind::Document);
        if open.logged.is_none()
            && (open.intent == Intent::Upkeep || !(is_document || self.may_have_hidden_values(&open.key, &open.record)))
        {
            return Ok(());
        }
        txn.check_budget(open.record.cell_count)?;
        let mut document = Found::default();
        let cause = cause_for(open.intent, true).filter(|_| open.record.kinds_present() > 1);
        let mut hidden_types = BTreeMap::<CellKind, Vec<OldCell>>::new();
        let mut notes = Vec::new();
        let mut cells = CellCursor::new(self.id, open);
        while let Some(listed) = cells.next(txn)? {
            // A damaged cell must not prevent the removal of its key.
            let Ok(cell) = self.load_listed(txn, open, listed) else { continue };
            let kind = cell.id.kind;
            open.log(&cell);
            if is_document && matches!(kind, CellKind::Document | CellKind::Note) {
                document.cells.extend(cell.was_present.then_some((cell.id, cell.state)));
            } else if Some(kind) == shown_kind && may_have_siblings(kind, &cell.state.live) {
                let all = cell.state.live.dots().copied().collect();
                self.note_hidden_siblings(open, &cell, None, seen.unwrap_or(&all), env);
            } else if Some(kind) != shown_kind && cause.is_some() && cell.was_present && seen.is_none() {
                let old = OldCell::new(cell.id, cell.state.live);
                match kind {
                    CellKind::Deadline => {}
                    CellKind::Note => notes.push(old),
                    _ => hidden_types.entry(kind).or_default().push(old),
                }
            }
        }
        if is_document {
            let hidden = (self.history.hidden.in_document)(&document);
            open.entries.extend(self.entry_of_hidden_notes(hidden, cause_for(open.intent, true), env));
        }
        let Some(cause) = cause else { return Ok(()) };
        for (kind, mut cells) in hidden_types {
            if cause == Cause::Deleted {
                let latest = cells.iter().max_by_key(|cell| reading::latest(&cell.live)).expect("the type has a cell");
                cells = vec![OldCell::new(CellId { kind, name: Vec::new() }, without_values(&latest.live))];
            } else if matches!(kind, CellKind::Entry | CellKind::Document) {
                cells.extend(notes.iter().cloned());
            }
            open.entries.push(HistoryEntry { is_whole: true, cells, ..self.history_entry(cause, env) });
        }
        Ok(())
    }

    /// Writes entries of a key. They are events of the write, of which its client is not told.
    pub(in crate::partition) fn put_history(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        entries: impl IntoIterator<Item = HistoryEntry>,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        for entry in entries {
            if let Some(earlier) = self.history.last_of_undo.take() {
                self.put_entry_in_history(txn, key, *earlier, pending)?;
            }
            // An entry of several parts would repeat the ids that it takes back.
            if matches!(entry.cause, Cause::Undo | Cause::Redo) && entry.taken_back.is_empty() && entry.cells.len() < 2
            {
                self.history.last_of_undo = Some(Box::new(entry));
            } else {
                self.put_entry_in_history(txn, key, entry, pending)?;
            }
        }
        Ok(())
    }

    fn put_entry_in_history(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        entry: HistoryEntry,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        // The entry of a hidden value is named after that value, so another node may have written it already.
        let is_new = entry.cause.section() == Section::Writes;
        let notes = entry.into_notes(key, self.mint());
        if is_new && pending.takes_unlisted() {
            let mut open = PlainKey::default();
            if let Some(mut plain) = PlainWrite::open(self, txn, &mut open, HISTORY, pending)? {
                plain.put_new_notes(&notes);
                return Ok(());
            }
        }
        self.write_history(txn, &Write::Put(CellKind::Note, notes), pending)
    }

    pub(in crate::partition) fn write_history(
        &mut self,
        txn: &mut Txn<'_>,
        write: &Write,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        let mut own = PendingWrite::new(pending.env.for_history());
        self.write_key(txn, HISTORY, write, &mut own)?;
        if let Some(last) = own.changes.last() {
            pending.last_event = Some((self.id, last.dot));
        }
        pending.add_hidden(own);
        Ok(())
    }

    /// Returns the names of the entries up to the end of a section that pass a test.
    fn names_in_history(
        &self,
        txn: &Txn<'_>,
        last: Section,
        is_wanted: impl Fn(&HistoryName<'_>) -> bool,
    ) -> Result<Vec<ByteString>, StoreError> {
        let mut names = Vec::new();
        self.walk(txn, HISTORY, CellKind::Note, Start::First, &mut |name, _| {
            let Some(parsed) = HistoryName::parse(name).filter(|parsed| parsed.section <= last) else {
                return ControlFlow::Break(());
            };
            names.extend(is_wanted(&parsed).then(|| ByteString::from(name)));
            ControlFlow::Continue(())
        })?;
        Ok(names)
    }

    /// Returns whether a removal of all keys would erase the history of another namespace.
    pub(super) fn has_history_beside(&self, txn: &Txn<'_>, namespace: Namespace) -> Result<bool, StoreError> {
        let is_of_other = |name: &HistoryName<'_>| Namespace::split(name.key).0 != namespace;
        Ok(self.history.may_exist && !self.names_in_history(txn, Section::Unread, is_of_other)?.is_empty())
    }

    /// Erases the history of flushed keys, unless all their writes are kept. Those get an entry that stands for the keys that were absent.
    pub(super) fn flush_history(
        &mut self,
        txn: &mut Txn<'_>,
        namespace: Option<Namespace>,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        if !self.history.may_exist {
            return Ok(());
        }
        let is_flushed = |of: Namespace| namespace.is_none_or(|flushed| flushed == of);
        let last = if self.history.rules.keeps_writes() { Section::Unread } else { Section::Writes };
        let erased = self.names_in_history(txn, last, |name| {
            is_flushed(Namespace::split(name.key).0) && !self.keeps_write(name.key, Intent::Write)
        })?;
        if !erased.is_empty() {
            self.write_history(txn, &Write::Remove(CellKind::Note, erased), pending)?;
        }
        let keeps_writes = self.history.rules.keeps_writes();
        for flushed in Namespace::all().filter(|of| keeps_writes && is_flushed(*of)) {
            let entry =
                HistoryEntry { is_whole: true, sets_ttl: true, ..self.history_entry(Cause::Write, &pending.env) };
            self.put_history(txn, &HistoryName::key_of_flushes(flushed), [entry], pending)?;
        }
        Ok(())
    }
}
