//! The way from a map in memory to one on disk: its import, and the sync with devices that still have their rows in memory.
//!
//! Such a map sends whole rows, and not what a write has replaced. So its changes count as truncated from the log.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::map::clock::Boundaries;
use crate::map::in_memory::sync::Scope;
use crate::map::on_disk::entry;
use crate::map::on_disk::receive::is_clock;
use crate::map::on_disk::records::{self, Dots, Header, History};
use crate::map::on_disk::storage::in_snapshot;
use crate::map::on_disk::writes::Writes;
use crate::map::{Changes, Clock, Error, Key, MapError, ReplicatedMap, Row, Storage};

impl<K: Key + Ord, V: Serialize + DeserializeOwned + PartialEq, S: Storage> ReplicatedMap<K, V, S> {
    /// Merges a map in memory into this one, with its history. Each device imports its own, and they sync on as before. A second
    /// import of one map revives nothing.
    ///
    /// If two devices hold different values under one dot, their syncs keep both as siblings.
    ///
    /// # Errors
    /// [`Error::Unencodable`].
    pub fn import(&mut self, map: &ReplicatedMap<K, V>) -> Result<(), Error> {
        let clock = &map.store.header.clock;
        let mut writes = Writes::begin(&mut self.store)?;
        let seen = History::read(writes.storage(), &writes.header)?.seen;
        let rows = map.store.rows.iter().collect();
        remove_absent(&mut writes, clock, &rows)?;
        add(&mut writes, &seen, &rows, &Dots::new())?;
        let news = clock.minus(&seen);
        writes.learn(&news, &news, &mut self.nonce)?;
        writes.commit()
    }

    /// Returns the clock to send to a map in memory, which answers with [`Changes`].
    pub fn clock(&self) -> Result<Clock, Error> {
        in_snapshot(&self.store, || {
            let history = History::read(&self.store, &Header::read(&self.store)?)?;
            Ok(Clock::fold(&history.seen, &Boundaries::new()))
        })
    }

    /// Answers the clock of a map in memory. If that lacks anything, it gets all rows.
    ///
    /// # Errors
    /// [`Error::Undecodable`], because such a map takes only decoded values.
    pub fn changes_for(&self, clock: &Clock) -> Result<Changes<K, V>, Error> {
        in_snapshot(&self.store, || {
            let header = Header::read(&self.store)?;
            let seen = History::read(&self.store, &header)?.seen;
            let theirs = clock.unfold(&seen);
            let clock = Clock::fold(&seen, &theirs.boundaries);
            let mut changes = Changes {
                sender: header.device,
                former: None,
                clock,
                scope: Scope::News(Dots::new()),
                rows: Vec::new(),
            };
            if theirs.dots.covers(&seen) {
                return Ok(changes);
            }
            changes.scope = Scope::All(Dots::new());
            records::visit_rows(&self.store, |key, stored| {
                let mut row = Row::default();
                for (dot, value) in entry::siblings(key, &stored) {
                    row.values.insert(dot, value?);
                }
                changes.rows.push((entry::decode_key(key)?, row));
                Ok(())
            })?;
            Ok(changes)
        })
    }

    /// Merges the answer of a map in memory to [`Self::clock`]. It has no name, so the app must know whose it is.
    ///
    /// # Errors
    /// [`Error::Changes`] or [`Error::Unencodable`].
    pub fn receive_changes(&mut self, changes: &Changes<K, V>) -> Result<(), Error> {
        let mut writes = Writes::begin(&mut self.store)?;
        let seen = History::read(writes.storage(), &writes.header)?.seen;
        let sent = changes.clock.unfold(&seen);
        if !sent.is_exact {
            return Err(Error::Changes(MapError::OtherClock));
        }
        let sent = sent.dots;
        if !is_clock(&sent) {
            return Err(Error::Changes(MapError::Malformed));
        }
        let rows = changes.checked_rows(&sent).map_err(Error::Changes)?;
        match &changes.scope {
            Scope::News(news) if !seen.covers(&sent.minus(news)) => return Err(Error::Changes(MapError::OtherClock)),
            Scope::News(_) => {
                for (key, row) in &rows {
                    let own = writes.row(&key.to_bytes())?.dots();
                    remove_absent(&mut writes, &own.intersection(&sent), &BTreeMap::from([(*key, *row)]))?;
                }
            }
            Scope::All(_) => remove_absent(&mut writes, &sent, &rows)?,
        }
        // The sender returns a value as it has decoded it, perhaps without a field. That copy is no sibling.
        add(&mut writes, &seen, &rows, &seen)?;
        let news = sent.minus(&seen);
        writes.learn(&news, &news, &mut self.nonce)?;
        writes.commit()
    }
}

/// Removes the values with these dots, except those that the rows have.
fn remove_absent<K, V>(writes: &mut Writes<'_>, dots: &Dots, rows: &BTreeMap<&K, &Row<V>>) -> Result<(), Error> {
    let mut live: Vec<_> = rows.values().flat_map(|row| row.values.dots()).copied().collect();
    live.sort_unstable();
    writes.remove_values(&dots.minus(&live.into_iter().collect()), &mut |_| ())
}

fn add<K: Key, V: Serialize + DeserializeOwned + PartialEq>(
    writes: &mut Writes<'_>,
    seen: &Dots,
    rows: &BTreeMap<&K, &Row<V>>,
    skipped: &Dots,
) -> Result<(), Error> {
    for (key, row) in rows {
        for (dot, value) in row.values.iter().filter(|(dot, _)| !skipped.contains(dot)) {
            writes.merge_value(seen, &key.to_bytes(), (*dot, entry::encode(value)?.into()))?;
        }
    }
    Ok(())
}
