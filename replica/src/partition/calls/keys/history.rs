//! The reads and writes of a call that use the partition's [history](crate::history).

use std::ops::ControlFlow;

use crate::error::StoreError;
use crate::history::{Cause, HistoryEntry, HistoryName, Intent, KeptEntry, Section};
use crate::id::Author;
use crate::model::feed::HISTORY;
use crate::model::place::{CellId, CellKind};
use crate::operation::{ByteString, Failure, Write};
use crate::partition::calls::keys::Keys;
use crate::partition::records::walk::{Start, VisitValues};
use crate::partition::write::history::cause_for;
use crate::record;

type Select<'s> = dyn FnMut(&[KeptEntry], &HistoryName<'_>) -> ControlFlow<(), bool> + 's;

impl Keys<'_, '_> {
    /// Names the user of the call's writes.
    #[inline]
    pub fn set_author(&mut self, author: Author) {
        self.pending_write.env.author = author;
    }

    /// Makes writes for a purpose. An undo stays one, whatever it is made of.
    pub fn with_intent<R>(&mut self, intent: Intent, write: impl FnOnce(&mut Self) -> R) -> R {
        let before = self.pending_write.env.intent;
        if !matches!(before, Intent::Undo | Intent::Redo) {
            self.pending_write.env.intent = intent;
        }
        let result = write(self);
        self.pending_write.env.intent = before;
        result
    }

    /// Makes the writes of an undo or a redo in one key. Their last entry is its *marker*, which has the ids that it takes back.
    ///
    /// # Errors
    /// Those of `write`. The call must then fail, or a part of the undo would stay without its marker.
    pub fn take_back(
        &mut self,
        key: &[u8],
        intent: Intent,
        taken_back: Vec<u64>,
        write: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let written = self.with_intent(intent, write);
        let last = self.partitions.current_mut().history.last_of_undo.take();
        written?;
        let last = match last {
            Some(last) => *last,
            None => HistoryEntry { expiry_ms: self.expiry_ms(key)?, ..self.new_history_entry(Cause::of_write(intent)) },
        };
        self.add_to_history(key, HistoryEntry { taken_back, ..last })
    }

    /// Makes writes that replace a value and then give it its old TTL again. To the history, they have left the TTL alone.
    pub fn keeping_ttl<R>(&mut self, write: impl FnOnce(&mut Self) -> R) -> R {
        self.pending_write.env.keeps_ttl = true;
        let result = write(self);
        self.pending_write.env.keeps_ttl = false;
        result
    }

    /// Returns entries of a key in a section, the latest first. `select` gets those that are taken so far and the name of the next,
    /// and says whether to take that.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn history(&self, key: &[u8], section: Section, select: &mut Select<'_>) -> Result<Vec<KeptEntry>, StoreError> {
        self.stored_history(&self.locate(key)?, section, select)
    }

    /// As [`Keys::history`], for a stored name in the current partition.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn stored_history(
        &self,
        name: &[u8],
        section: Section,
        select: &mut Select<'_>,
    ) -> Result<Vec<KeptEntry>, StoreError> {
        let prefix = HistoryName::prefix(section, name);
        let mut all: Vec<KeptEntry> = Vec::new();
        let mut last_id = None;
        let mut add = |name: &[u8], value: &[u8]| {
            let Some(parsed) = HistoryName::parse(name).filter(|_| name.starts_with(&prefix)) else { return Ok(false) };
            let id = parsed.id();
            let is_next = last_id.replace(id) != Some(id);
            if is_next {
                let ControlFlow::Continue(is_taken) = select(&all, &parsed) else { return Ok(false) };
                if is_taken {
                    self.charge_cell(name.len() + value.len())?;
                    all.push(KeptEntry { id, at: parsed.at, entry: HistoryEntry::decode(value)? });
                }
            } else if let Some(last) = all.last_mut().filter(|last| last.id == id) {
                self.charge_cell(name.len() + value.len())?;
                last.entry.cells.append(&mut HistoryEntry::decode(value)?.cells);
                if parsed.ends_entry {
                    last.entry.cells.sort_by(|one, other| one.id.cmp(&other.id));
                }
            }
            Ok(true)
        };
        let mut outcome = Ok(true);
        self.walk_history(Start::From(&prefix), &mut |name, values| {
            outcome = add(name, &values[0]);
            if matches!(outcome, Ok(true)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        outcome.map(|_| all)
    }

    /// Visits the notes of the current partition's history. Each has a value.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn walk_history(&self, start: Start<'_>, visit: &mut VisitValues<'_>) -> Result<(), StoreError> {
        let partition = self.partitions.current();
        if !partition.history.may_exist {
            return Ok(());
        }
        let prefix = record::cell(partition.id, HISTORY, &CellId { kind: CellKind::Note, name: Vec::new() });
        partition.walk_values(self.txn, &prefix, start, &mut |name, values| {
            if values.is_empty() { ControlFlow::Continue(()) } else { visit(name, values) }
        })
    }

    /// Returns an entry of the call's writes, without cells.
    #[must_use]
    pub fn new_history_entry(&self, cause: Cause) -> HistoryEntry {
        self.partitions.current().history_entry(cause, &self.pending_write.env)
    }

    /// Adds an entry to a key's history, unless the core keeps none.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn add_to_history(&mut self, key: &[u8], entry: HistoryEntry) -> Result<(), Failure> {
        let mut own = self.begin_write()?;
        let key = self.locate(key)?;
        let partition = self.partitions.current_mut();
        if partition.history.rules.is_on() {
            partition.put_history(self.txn, &key, [entry], &mut own)?;
        }
        self.end_write(own)
    }

    /// Adds the [hidden values](crate::HiddenValues::in_document) that an edit of a document has displaced to its key's history.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn keep_hidden_notes(
        &mut self,
        key: &[u8],
        notes: Vec<(ByteString, ByteString)>,
        is_removal: bool,
    ) -> Result<(), Failure> {
        let env = &self.pending_write.env;
        let entry = self.partitions.current().entry_of_hidden_notes(notes, cause_for(env.intent, is_removal), env);
        entry.map_or(Ok(()), |entry| self.add_to_history(key, entry))
    }

    /// Stores notes in the current partition's history, as [`Keys::walk_history`] has shown them anywhere.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn put_history_notes(&mut self, notes: Vec<(ByteString, ByteString)>) -> Result<(), Failure> {
        self.write_history(&Write::Put(CellKind::Note, notes))
    }

    /// Removes notes of the current partition's history.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn remove_history_notes(&mut self, names: Vec<ByteString>) -> Result<(), Failure> {
        if names.is_empty() { Ok(()) } else { self.write_history(&Write::Remove(CellKind::Note, names)) }
    }

    fn write_history(&mut self, write: &Write) -> Result<(), Failure> {
        let mut own = self.begin_write()?;
        self.partitions.current_mut().write_history(self.txn, write, &mut own)?;
        self.end_write(own)
    }
}
