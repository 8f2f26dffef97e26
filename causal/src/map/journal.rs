//! The journal: writes of this device that the index, the blocks and the log do not have yet.
//!
//! A commit costs a page for each place that it changes. So a put changes only its row and the journal, whose end lies beside the
//! header. The other records follow for many writes at once, and in the order of their keys.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::Dot;
use crate::map::overlay::Overlay;
use crate::map::records::{Cursor, Dots, JOURNAL, damaged, dot_key};
use crate::map::writes::Writes;
use crate::map::{Error, Storage, Writer};

/// The journal is settled when it has this many writes. Each answer of a sync has to read them all.
const LENGTH: u64 = 256;

/// A write, whose row and whose part of the header are stored already.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Note {
    pub(super) key: ByteBuf,
    /// The hash of its value, unless it is a removal.
    pub(super) hash: Option<u64>,
    /// The dots that it has replaced, each with the hash of its values.
    pub(super) replaced: Vec<(Dot<Writer>, u64)>,
}

/// Returns a storage as it is once its journal is settled, without writing to it.
pub(super) fn settled(storage: &dyn Storage) -> Result<Overlay<'_>, Error> {
    let mut overlay = Overlay::new(storage);
    Writes::begin(&mut overlay)?;
    Ok(overlay)
}

impl Writes<'_> {
    pub(super) fn note(&mut self, dot: Dot<Writer>, note: Note) -> Result<(), Error> {
        self.notes.push((dot, note));
        if self.header.journal_length.saturating_add(self.notes.len() as u64) >= LENGTH {
            self.settle()?;
        }
        Ok(())
    }

    /// Adds the writes of this transaction to the stored journal.
    pub(super) fn store_notes(&mut self) -> Result<(), Error> {
        for (dot, note) in core::mem::take(&mut self.notes) {
            self.set(&dot_key(JOURNAL, dot.actor, dot.counter), &note)?;
            self.header.journal_length += 1;
        }
        Ok(())
    }

    /// Brings the index, the blocks and the log up to date, and empties the journal.
    pub(super) fn settle(&mut self) -> Result<(), Error> {
        let mut notes = Vec::new();
        let mut cursor = Cursor::below(&[JOURNAL]);
        while let Some((actor, counter, note)) = cursor.next_by_dot::<Note>(self.storage())? {
            self.delete(&dot_key(JOURNAL, actor, counter))?;
            notes.push((Dot { actor, counter }, note));
        }
        // The value of a lost note would look removed.
        if notes.len() as u64 != core::mem::take(&mut self.header.journal_length) {
            return Err(damaged(&[JOURNAL]));
        }
        notes.append(&mut self.notes);

        let mut replaced = Vec::new();
        for (dot, note) in notes {
            if let Some(hash) = note.hash {
                self.index(&dot, note.key, hash, 0)?;
            }
            if !note.replaced.is_empty() {
                self.log(&dot, &note.replaced.iter().map(|(old, _)| *old).collect::<Dots>())?;
            }
            replaced.extend(note.replaced);
        }
        replaced.sort_unstable();
        for (dot, hash) in replaced {
            self.unindex(&dot, hash)?;
        }
        self.close_block()
    }
}
