//! [`Transaction`], the writes of this device.

use alloc::vec::Vec;
use core::borrow::Borrow;
use core::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::map::entry;
use crate::map::journal::Note;
use crate::map::records::{Dots, Row, value_hash};
use crate::map::writer::take_nonce;
use crate::map::writes::Writes;
use crate::map::{Error, Key, Writer};
use crate::{ActorId, CausalContext, Dot, MAX_COUNTER};

/// Writes to several keys, which take effect together. Its methods are those of the map, and its reads see its writes.
pub struct Transaction<'m, K, V> {
    writes: Writes<'m>,
    nonce: &'m mut ActorId,
    last_dot: &'m mut Option<Dot<Writer>>,
    /// Whether a write has failed, perhaps between two of its records.
    has_failed: bool,
    types: PhantomData<fn() -> (K, V)>,
}

impl<'m, K: Key, V: Serialize + DeserializeOwned + PartialEq> Transaction<'m, K, V> {
    pub(super) fn new(writes: Writes<'m>, nonce: &'m mut ActorId, last_dot: &'m mut Option<Dot<Writer>>) -> Self {
        Self { writes, nonce, last_dot, has_failed: false, types: PhantomData }
    }

    /// Returns the values of a key.
    pub fn get<Q: Key + ?Sized>(&self, key: &Q) -> Result<Vec<V>, Error>
    where
        K: Borrow<Q>,
    {
        entry::values(self.writes.storage(), &key.to_bytes())
    }

    /// Replaces all values that the key has on this device.
    pub fn put(&mut self, key: K, value: V) -> Result<(), Error> {
        self.write(&key.to_bytes(), None, Some(entry::encode(&value)?))
    }

    /// Removes all values that the key has on this device.
    pub fn remove(&mut self, key: K) -> Result<(), Error> {
        self.write(&key.to_bytes(), None, None)
    }

    /// Replaces the values whose dots are in `seen`, or with `None` removes them.
    pub fn update(&mut self, key: K, seen: &CausalContext<Writer>, value: Option<V>) -> Result<(), Error> {
        let value = value.as_ref().map(entry::encode).transpose()?;
        self.write(&key.to_bytes(), Some(seen), value)
    }

    pub(super) fn commit(self) -> Result<(), Error> {
        if self.has_failed {
            return Err(Error::Aborted);
        }
        self.writes.commit()
    }

    pub(super) fn write(&mut self, key: &[u8], seen: Option<&Dots>, value: Option<Vec<u8>>) -> Result<(), Error> {
        if self.has_failed {
            return Err(Error::Aborted);
        }
        let outcome = self.replace(key, seen, value);
        self.has_failed = outcome.is_err();
        outcome
    }

    fn replace(&mut self, key: &[u8], seen: Option<&Dots>, value: Option<Vec<u8>>) -> Result<(), Error> {
        let (mut row, lost) = match Row::read(self.writes.storage(), key) {
            Err(Error::Damaged(_)) if seen.is_none() => (Row::default(), self.writes.remove_damaged_row(key)?),
            row => (row?, Dots::new()),
        };
        let replaced = match seen {
            Some(seen) => row.dots().intersection(seen),
            None => row.dots(),
        };
        if replaced.is_empty() && lost.is_empty() && value.is_none() {
            return Ok(());
        }

        let dot = self.mint()?;
        let mut note = Note { key: key.to_vec().into(), hash: None, replaced: Vec::new() };
        for old in replaced.dots() {
            let values = row.0.iter().filter(|(dot, _)| *dot == old);
            let hash = values.fold(0, |hash, (_, value)| hash ^ value_hash(&old, key, value));
            self.writes.discard(&mut row, &old, hash);
            note.replaced.push((old, hash));
        }
        if !lost.is_empty() {
            self.writes.log(&dot, &lost)?;
        }
        if let Some(value) = value {
            note.hash = Some(self.writes.insert(key, &mut row, (dot, value.into())));
        }
        self.writes.set_row(key, &row)?;
        self.writes.note(note)
    }

    fn mint(&mut self) -> Result<Dot<Writer>, Error> {
        let latest = self.writes.header.latest;
        let dot = match latest {
            // Otherwise a transaction was undone, another process has written, or the storage was restored.
            Some(latest) if *self.last_dot == Some(latest) && latest.counter < MAX_COUNTER => {
                Dot::new(latest.actor, latest.counter + 1)
            }
            _ => {
                self.writes.retire_writer()?;
                let start = latest.map_or(0, |latest| latest.actor.start.saturating_add(1));
                Dot::new(Writer { device: self.writes.header.device, start, nonce: take_nonce(self.nonce) }, 1)
            }
        };
        self.writes.header.latest = Some(dot);
        *self.last_dot = Some(dot);
        Ok(dot)
    }
}
