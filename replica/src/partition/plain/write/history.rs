//! Writes plain strings whose [history](crate::history) keeps every write, and the notes of that history.

use std::borrow::Cow;

use super::{Applied, OldCell, PlainWrite};
use crate::error::StoreError;
use crate::history::{self, Cause, HistoryEntry};
use crate::id::Cell;
use crate::model::place::{CellId, CellKind};
use crate::operation::{ByteString, Failure, Write};
use crate::pack::plain::{self, Head, Payload};

impl PlainWrite<'_, '_> {
    /// Executes a write of a whole string or of its TTL, and adds its entry to the history. Any other is left to the general code.
    pub(super) fn write_with_entry<'r>(
        &mut self,
        write: &'r Write,
    ) -> Result<(Applied, Option<Cow<'r, Write>>), Failure> {
        let left = (Applied::default(), Some(Cow::Borrowed(write)));
        if !self.is_replaceable() || self.pending.env.keeps_ttl {
            return Ok(left);
        }
        let cause = Cause::of_write(self.pending.env.intent);
        let mut entry = self.partition.history_entry(cause, &self.pending.env);
        entry.sets_ttl = true;
        entry.expiry_ms = self.open.ttl.map(|ttl| ttl.ms);

        let applied = match write {
            Write::Set(value) => {
                entry = HistoryEntry { is_whole: true, cells: vec![self.old_string()?], ..entry };
                self.set_string(value, None)
            }
            Write::RemoveKey => {
                entry.is_whole = true;
                if self.open.value.is_some() {
                    entry.cells.push(self.old_string()?);
                }
                self.remove_string()
            }
            Write::Put(CellKind::Deadline, cells) => self.put_ttl(cells)?,
            _ => None,
        };
        let Some(applied) = applied else { return Ok(left) };
        self.partition.put_history(self.txn, self.key, [entry], self.pending)?;
        Ok((applied, None))
    }

    /// Returns the cell of the key's string as it is stored.
    fn old_string(&mut self) -> Result<history::OldCell, StoreError> {
        let mut live = Cell::new();
        if self.open.value.is_some() {
            self.open.buffer[0] = b'K';
            self.txn.read(&self.open.buffer[..self.open.path_len], |record| {
                plain::read_key(record?, &self.partition.actors, &mut Head::default(), |single| {
                    live.insert(single.dot, single.to_entry());
                })
            })?;
        }
        Ok(history::OldCell::new(CellId::value(), live))
    }

    /// Adds notes to the history, whose key is open. They are named after the next dot, so none can exist yet.
    pub(in crate::partition) fn put_new_notes(&mut self, notes: &[(ByteString, ByteString)]) {
        self.assume_no_cells_if_absent();
        for (name, value) in notes {
            self.open.cell_path(CellKind::Note, &name.0);
            let new = self.replace(CellKind::Note, &name.0, None, Some(Payload::Value(&value.0)));
            self.store_cell(CellKind::Note, &name.0, &OldCell::default(), new.as_ref());
        }
        self.save(None, None);
    }
}
