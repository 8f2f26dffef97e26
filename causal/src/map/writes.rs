//! [`Writes`], a transaction of the storage. Every change of a record goes through it, and it keeps the rows, the index, the blocks
//! and the header's hashes in step.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::Serialize;
use serde_bytes::ByteBuf;

use crate::map::blocks::{Block, BlockId};
use crate::map::journal::Note;
use crate::map::message::Page;
use crate::map::records::{
    self, BLOCKS, Counters, Cursor, Dots, HEADER, Header, INDEX, Indexed, LOG, Row, WRITERS, damaged, dot_key, row_key,
};
use crate::map::writer::take_nonce;
use crate::map::{Error, Storage, Writer};
use crate::{ActorId, Dot};

/// The log is truncated when it is longer than this, and than a sixteenth of the number of values.
const LOG_LENGTH: u64 = 10_000;

/// Rolls back when it is dropped without a commit, also in a panic.
struct Open<'s> {
    storage: &'s mut dyn Storage,
    is_committed: bool,
}

impl<'s> Open<'s> {
    fn begin(storage: &'s mut dyn Storage) -> Result<Self, Error> {
        storage.begin().map_err(Error::Storage)?;
        Ok(Self { storage, is_committed: false })
    }

    fn set(&mut self, id: &[u8], value: &impl Serialize) -> Result<(), Error> {
        self.storage.set(id, Some(&records::encode(id, value))).map_err(Error::Storage)
    }

    fn commit(mut self) -> Result<(), Error> {
        self.storage.commit().map_err(Error::Storage)?;
        self.is_committed = true;
        Ok(())
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        if !self.is_committed {
            self.storage.rollback();
        }
    }
}

/// A block with its changes. Consecutive dots share one, so it is written only when another is needed.
struct OpenBlock {
    id: BlockId,
    stored: Block,
    block: Block,
}

pub(super) struct Writes<'s> {
    open: Open<'s>,
    pub(super) header: Header,
    stored_header: Header,
    open_block: Option<OpenBlock>,
    /// The end of the journal, which is not stored yet.
    pub(super) notes: Vec<Note>,
}

impl<'s> Writes<'s> {
    /// Writes the header of a new map, unless another process has just done so.
    pub(super) fn create(storage: &mut dyn Storage, header: Header) -> Result<(), Error> {
        let mut open = Open::begin(storage)?;
        if Header::find(open.storage)?.is_some() {
            return Ok(());
        }
        if Cursor::new(Vec::new(), [u8::MAX].into()).next_record(open.storage)?.is_some() {
            return Err(damaged(&[HEADER]));
        }
        open.set(&[HEADER], &header)?;
        open.commit()
    }

    pub(super) fn begin(storage: &'s mut dyn Storage) -> Result<Self, Error> {
        let mut writes = Self::begin_unsettled(storage)?;
        writes.settle()?;
        Ok(writes)
    }

    /// Begins a transaction that reads neither the index nor the blocks.
    pub(super) fn begin_unsettled(storage: &'s mut dyn Storage) -> Result<Self, Error> {
        let open = Open::begin(storage)?;
        let header = Header::read(open.storage)?;
        Ok(Self { open, stored_header: header.clone(), header, open_block: None, notes: Vec::new() })
    }

    pub(super) fn commit(mut self) -> Result<(), Error> {
        self.store_notes()?;
        self.close_block()?;
        if self.header.log_length > LOG_LENGTH.max(self.header.values / 16) {
            self.truncate_log()?;
        }
        if self.header != self.stored_header {
            self.open.set(&[HEADER], &self.header)?;
        }
        self.open.commit()
    }

    pub(super) fn storage(&self) -> &dyn Storage {
        self.open.storage
    }

    pub(super) fn set(&mut self, id: &[u8], value: &impl Serialize) -> Result<(), Error> {
        self.open.set(id, value)
    }

    pub(super) fn delete(&mut self, id: &[u8]) -> Result<(), Error> {
        self.open.storage.set(id, None).map_err(Error::Storage)
    }

    pub(super) fn delete_all(&mut self, mut cursor: Cursor) -> Result<(), Error> {
        while let Some((id, _)) = cursor.next_record(self.storage())? {
            self.delete(&id)?;
        }
        Ok(())
    }

    fn block(&mut self, dot: &Dot<Writer>) -> Result<&mut Block, Error> {
        let id = BlockId::of(dot);
        let open = match self.open_block.take_if(|open| open.id == id) {
            Some(open) => open,
            None => {
                self.close_block()?;
                let stored = id.read(self.storage())?;
                OpenBlock { id, stored, block: stored }
            }
        };
        Ok(&mut self.open_block.insert(open).block)
    }

    pub(super) fn close_block(&mut self) -> Result<(), Error> {
        let Some(OpenBlock { id, stored, block }) = self.open_block.take() else { return Ok(()) };
        let id = dot_key(BLOCKS, id.writer, id.number);
        if block == stored {
            Ok(())
        } else if block.live == 0 {
            self.delete(&id)
        } else {
            self.set(&id, &block)
        }
    }

    /// Reads a row for another device's change. A damaged one counts as lost, so that it holds up no sync.
    pub(super) fn row(&self, key: &[u8]) -> Result<Row, Error> {
        match Row::read(self.storage(), key) {
            Err(Error::Damaged(_)) => Ok(Row::default()),
            row => row,
        }
    }

    /// Removes the values of a row that cannot be read, and returns their dots. Only a scan of the whole index finds those.
    pub(super) fn remove_damaged_row(&mut self, key: &[u8]) -> Result<Dots, Error> {
        self.settle()?;
        let mut dots = Dots::new();
        let mut cursor = Cursor::below(&[INDEX]);
        while let Some((actor, counter, indexed)) = cursor.next_by_dot::<Indexed>(self.storage())? {
            if indexed.key == key {
                dots.insert(Dot { actor, counter });
            }
        }
        self.remove_values(&dots, &mut |_| ())?;
        Ok(dots)
    }

    pub(super) fn set_row(&mut self, key: &[u8], row: &Row) -> Result<(), Error> {
        if row.0.is_empty() { self.delete(&row_key(key)) } else { self.set(&row_key(key), row) }
    }

    /// Adds a value to a row, which the caller then stores. Returns its hash, for [`Self::index`].
    pub(super) fn insert(&mut self, key: &[u8], row: &mut Row, (dot, value): (Dot<Writer>, ByteBuf)) -> u64 {
        let hash = records::value_hash(&dot, key, &value);
        self.header.values_hash ^= hash;
        self.header.values = self.header.values.saturating_add(1);
        row.0.push((dot, value));
        row.0.sort();
        hash
    }

    /// Adds a value to the index and its block. `indexed` is the hash of the values that the dot has already.
    pub(super) fn index(&mut self, dot: &Dot<Writer>, key: ByteBuf, hash: u64, indexed: u64) -> Result<(), Error> {
        self.set(&dot_key(INDEX, dot.actor, dot.counter), &Indexed { key, hash: indexed ^ hash })?;
        let block = self.block(dot)?;
        block.live |= Block::bit(dot);
        block.hash ^= hash;
        Ok(())
    }

    /// Removes the values of a dot from a row, which the caller then stores. `hash` is that of those values.
    pub(super) fn discard(&mut self, row: &mut Row, dot: &Dot<Writer>, hash: u64) {
        self.header.values_hash ^= hash;
        let before = row.0.len();
        row.0.retain(|(other, _)| other != dot);
        self.header.values = self.header.values.saturating_sub((before - row.0.len()) as u64);
    }

    /// Removes a dot from its block. Its record in the index can stay until the log is truncated, which deletes several in each page.
    pub(super) fn mark_dead(&mut self, dot: &Dot<Writer>, hash: u64) -> Result<(), Error> {
        let block = self.block(dot)?;
        block.live &= !Block::bit(dot);
        block.hash ^= hash;
        Ok(())
    }

    /// Takes in a page of another device, and calls `changed` with the keys whose values change. `seen` is this device's clock.
    pub(super) fn apply(&mut self, seen: &Dots, page: Page, changed: &mut dyn FnMut(&[u8])) -> Result<(), Error> {
        // Another sync may have brought some of these dots meanwhile.
        let live: Dots = page.values.iter().map(|value| value.dot).collect();
        self.remove_values(&page.covered.intersection(seen).minus(&live), changed)?;
        for value in page.values {
            if self.merge_value(seen, &value.key, (value.dot, value.bytes))? {
                changed(&value.key);
            }
        }
        for (dot, replaced) in &page.log {
            self.remove_values(replaced, changed)?;
            if !seen.contains(dot) {
                self.log(dot, replaced)?;
            }
        }
        Ok(())
    }

    /// Adds a value of another device, and returns whether it was new. A dot of `seen` that is not live was replaced here.
    fn merge_value(&mut self, seen: &Dots, key: &[u8], value: (Dot<Writer>, ByteBuf)) -> Result<bool, Error> {
        let dot = value.0;
        let mut indexed = 0;
        if self.block(&dot)?.live & Block::bit(&dot) != 0 {
            let id = dot_key(INDEX, dot.actor, dot.counter);
            let own: Indexed = records::get(self.storage(), &id)?.ok_or_else(|| damaged(&id))?;
            // A dot is in one row. Each device keeps its own, so nothing is lost.
            if own.key != key {
                return Ok(false);
            }
            indexed = own.hash;
        } else if seen.contains(&dot) {
            return Ok(false);
        }
        let mut row = self.row(key)?;
        if row.0.contains(&value) {
            return Ok(false);
        }
        // The hashes would count the value twice, and so not at all.
        if indexed != 0 && !row.dots().contains(&dot) {
            return Err(damaged(&row_key(key)));
        }
        let hash = self.insert(key, &mut row, value);
        self.index(&dot, key.to_vec().into(), hash, indexed)?;
        self.set_row(key, &row)?;
        Ok(true)
    }

    /// Removes the values with these dots, and calls `changed` with their keys.
    pub(super) fn remove_values(&mut self, dots: &Dots, changed: &mut dyn FnMut(&[u8])) -> Result<(), Error> {
        for (writer, run) in dots.runs() {
            let mut cursor = Cursor::over(INDEX, *writer, run);
            while let Some((actor, counter, indexed)) = cursor.next_by_dot::<Indexed>(self.storage())? {
                let mut row = self.row(&indexed.key)?;
                let dot = Dot { actor, counter };
                self.delete(&dot_key(INDEX, actor, counter))?;
                // This device has replaced it already.
                if self.block(&dot)?.live & Block::bit(&dot) == 0 && !row.dots().contains(&dot) {
                    continue;
                }
                self.discard(&mut row, &dot, indexed.hash);
                self.mark_dead(&dot, indexed.hash)?;
                self.set_row(&indexed.key, &row)?;
                changed(&indexed.key);
            }
        }
        Ok(())
    }

    /// Logs what a write has replaced.
    pub(super) fn log(&mut self, dot: &Dot<Writer>, replaced: &Dots) -> Result<(), Error> {
        self.header.log_length = self.header.log_length.saturating_add(replaced.runs().count() as u64);
        self.set(&dot_key(LOG, dot.actor, dot.counter), replaced)
    }

    pub(super) fn truncate_log(&mut self) -> Result<(), Error> {
        let mut last = BTreeMap::new();
        let mut cursor = Cursor::below(&[LOG]);
        let mut replaced = Vec::new();
        while let Some((id, bytes)) = cursor.next_record(self.storage())? {
            let (writer, counter) = records::parse_dot_key(&id)?;
            // A damaged entry only leaves records that no read needs.
            let dots: Dots = records::decode(&id, &bytes).unwrap_or_default();
            replaced.extend(dots.runs().map(|(writer, run)| (*writer, run)));
            self.delete(&id)?;
            last.insert(writer, counter);
        }
        replaced.sort_unstable_by_key(|(writer, run)| (*writer, run.first));
        for (writer, run) in replaced {
            self.delete_all(Cursor::over(INDEX, writer, run))?;
        }
        for (writer, counter) in last {
            self.advance(writer, Counters { seen: counter, truncated: counter })?;
        }
        self.header.log_length = 0;
        Ok(())
    }

    /// Raises the counters of a writer's record.
    pub(super) fn advance(&mut self, writer: Writer, to: Counters) -> Result<(), Error> {
        let id = dot_key(WRITERS, writer, 0);
        let old: Counters = records::get(self.storage(), &id)?.unwrap_or_default();
        let new = Counters { seen: old.seen.max(to.seen), truncated: old.truncated.max(to.truncated) };
        self.header.writers_hash ^= old.hash(writer) ^ new.hash(writer);
        self.set(&id, &new)
    }

    /// Moves the header's writer to its own record.
    pub(super) fn retire_writer(&mut self) -> Result<(), Error> {
        self.settle()?;
        match self.header.latest.take() {
            Some(latest) => self.advance(latest.actor, Counters { seen: latest.counter, truncated: 0 }),
            None => Ok(()),
        }
    }

    /// Adds another device's changes to the clock. The log lacks those in `unlogged`.
    pub(super) fn learn(&mut self, news: &Dots, unlogged: &Dots, nonce: &mut ActorId) -> Result<(), Error> {
        let unlogged = unlogged.intersection(news);
        for (writer, counters) in news.iter() {
            self.advance(*writer, Counters { seen: counters.max(), truncated: unlogged.max(writer) })?;
        }
        // Two devices with one id would share their starts' numbers, and their clocks could not be folded.
        if news.iter().any(|(writer, _)| writer.device == self.header.device) {
            self.retire_writer()?;
            self.header.device = take_nonce(nonce);
        }
        Ok(())
    }
}
