//! The journal: writes of this device that the index, the blocks and the log do not have yet.
//!
//! A commit costs a page for each place that it changes. So a put changes only its row and the journal, whose end lies beside the
//! header. The other records follow for many writes at once, and in the order of their keys.
//!
//! The notes are the last writes of the header's writer, so they need no dots. The smaller they are, the fewer pages split.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::Dot;
use crate::map::overlay::Overlay;
use crate::map::records::{self, Cursor, Dots, HEADER, JOURNAL, damaged};
use crate::map::writes::Writes;
use crate::map::{Error, Storage, Writer, answer};

/// The journal is settled when it has this many writes. Each answer of a sync has to read them all.
const LENGTH: u64 = 512;

/// How many writes share an entry of the log. A device that lacks one of them gets the dots that all have replaced.
const JOINED_ENTRIES: usize = 32;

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

fn note_key(number: u64) -> Vec<u8> {
    [&[JOURNAL][..], &number.to_be_bytes()].concat()
}

impl Writes<'_> {
    /// Notes the write of the header's last dot.
    pub(super) fn note(&mut self, note: Note) -> Result<(), Error> {
        self.notes.push(note);
        if self.header.journal_length.saturating_add(self.notes.len() as u64) >= LENGTH {
            self.settle()?;
        }
        Ok(())
    }

    /// Adds the writes of this transaction to the stored journal.
    pub(super) fn store_notes(&mut self) -> Result<(), Error> {
        let last = self.header.latest.map_or(0, |dot| dot.counter);
        for (counter, note) in (0..=last).rev().zip(core::mem::take(&mut self.notes).iter().rev()) {
            self.set(&note_key(counter), note)?;
            self.header.journal_length += 1;
        }
        Ok(())
    }

    /// Brings the index, the blocks and the log up to date, and empties the journal.
    pub(super) fn settle(&mut self) -> Result<(), Error> {
        let Some(Dot { actor, counter: last }) = self.header.latest else { return Ok(()) };
        let stored = core::mem::take(&mut self.header.journal_length);
        let length = stored.saturating_add(self.notes.len() as u64);
        let first = last.checked_sub(length).ok_or_else(|| damaged(&[HEADER]))? + 1;
        let mut notes = Vec::new();
        let mut cursor = Cursor::new(note_key(first), note_key(first + stored));
        while let Some((id, bytes)) = cursor.next_record(self.storage())? {
            notes.push(records::decode::<Note>(&id, &bytes)?);
            self.delete(&id)?;
        }
        // The value of a lost note would look removed.
        if notes.len() as u64 != stored {
            return Err(damaged(&[JOURNAL]));
        }
        notes.append(&mut self.notes);

        let (mut replaced, mut entries) = (Vec::new(), Vec::new());
        for (counter, note) in (first..).zip(notes) {
            let dot = Dot::new(actor, counter);
            if let Some(hash) = note.hash {
                self.index(&dot, note.key, hash, 0)?;
            }
            if !note.replaced.is_empty() {
                entries.push((dot, note.replaced.iter().map(|(old, _)| *old).collect::<Dots>()));
            }
            replaced.extend(note.replaced);
        }
        // Each replaced dot counts, however few intervals they make, because its record stays in the index.
        let log_length = self.header.log_length.saturating_add(replaced.len() as u64);
        for (dot, replaced) in entries.chunks(JOINED_ENTRIES).map(answer::join) {
            self.log(&dot, &replaced)?;
        }
        self.header.log_length = log_length;
        replaced.sort_unstable();
        for (dot, hash) in replaced {
            self.mark_dead(&dot, hash)?;
        }
        self.close_block()
    }
}
