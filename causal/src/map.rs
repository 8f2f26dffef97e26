//! [`ReplicatedMap`], which syncs the keys and values of an offline app, and the types that it stores and sends.
//!
//! It is a [`NodeClock`](crate::NodeClock) with stripped places, as in "Concise Server-Wide Causality Management" (Gonçalves
//! and others, 2015). It keeps the rules that this design needs:
//!
//! - *A removal has a dot*, and stays in its row until every known peer has it. Otherwise equal clocks could hide it.
//! - *A peer that lacks a dot of the truncated log gets all rows.* A key that is not among them was removed.
//! - *The clock is stored in one transaction with the rows*, and nothing is sent before that.
//! - *Each start writes as a new [`Writer`]*, so a restored backup or a copy cannot reuse a dot. So does the write after
//!   one that was not committed, because a backup may have that.
//! - *A device that hears of its own id from elsewhere takes a new one.* It is a restored backup or a copy.

mod batch;
mod clock;
mod error;
mod stored;
mod sync;
mod writer;

use alloc::collections::{BTreeMap, BTreeSet};

pub use batch::Batch;
pub use clock::Clock;
pub use error::MapError;
pub use stored::{Header, Row};
pub use sync::Changes;
pub use writer::Writer;

use crate::{ActorId, CausalContext, Dot, DotFun};

/// A map from keys to siblings, of which each device has a copy. Concurrent values of a key all stay, until a write that has seen
/// them replaces them. A value wins over a concurrent removal.
///
/// The map does no I/O. Each operation returns a [`Batch`], and takes effect when the app has stored that. All rows are also in
/// memory, so put the hash of a large value into the map, and not the value.
///
/// ```
/// use causal::{ActorId, ReplicatedMap};
///
/// let mut phone = ReplicatedMap::open_with(ActorId(1), None, [])?;    // an app calls `open`, which draws the number
/// let mut laptop = ReplicatedMap::open_with(ActorId(2), None, [])?;
/// phone.put("shopping", "milk").commit();                             // an app calls `store`
/// laptop.put("shopping", "bread").commit();
///
/// let changes = laptop.changes_for(&phone.clock());
/// phone.receive(&changes)?.commit();
/// assert_eq!(phone.get("shopping").collect::<Vec<_>>(), [&"milk", &"bread"]);
///
/// phone.put("shopping", "milk and bread").commit();
/// laptop.receive(&phone.changes_for(&laptop.clock()))?.commit();
/// assert_eq!(laptop.get("shopping").collect::<Vec<_>>(), [&"milk and bread"]);
/// # Ok::<(), causal::map::MapError>(())
/// ```
#[derive(Debug)]
pub struct ReplicatedMap<K, V> {
    header: Header,
    rows: BTreeMap<K, Row<V>>,
    /// The key of each dot in the rows.
    log: BTreeMap<Dot<Writer>, K>,
    /// The random number of this start, or one that is derived from it.
    nonce: ActorId,
    /// The keys of batches that were not committed. Storage may have those batches, so the next one overwrites their rows.
    uncertain: BTreeSet<K>,
}

impl<K: Ord + Clone, V: Clone> ReplicatedMap<K, V> {
    /// Opens the map from the header and all rows that its batches have stored. A new device has `None` and no rows.
    ///
    /// They may come from a backup, or from another device. Only one map may be open on one storage at a time. Storage must return
    /// keys and values exactly as it got them.
    ///
    /// # Errors
    /// [`MapError::RowsDiffer`], or [`MapError::NoRandomNumbers`].
    #[cfg(all(feature = "std", any(unix, windows)))]
    pub fn open(header: Option<Header>, rows: impl IntoIterator<Item = (K, Row<V>)>) -> Result<Self, MapError> {
        let random = ActorId::random().map_err(|_| MapError::NoRandomNumbers)?;
        Self::open_with(random, header, rows)
    }

    /// Like `open`, without the standard library. `random` must be drawn anew for each call, and must not be stored.
    ///
    /// # Errors
    /// [`MapError::RowsDiffer`].
    pub fn open_with(
        random: ActorId,
        header: Option<Header>,
        rows: impl IntoIterator<Item = (K, Row<V>)>,
    ) -> Result<Self, MapError> {
        let header = header.unwrap_or_else(|| Header::of_new_device(random));
        let mut map =
            Self { header, rows: BTreeMap::new(), log: BTreeMap::new(), nonce: random, uncertain: BTreeSet::new() };
        for (key, row) in rows {
            map.set_row(key, row);
        }
        // A row that is missing here would count as removed, and a sync would remove it everywhere.
        let checksum = map.rows.values().fold(0, |sum, row| sum ^ row.checksum());
        if checksum != map.header.checksum {
            return Err(MapError::RowsDiffer);
        }
        Ok(map)
    }

    /// Iterates over the values of a key: none, one, or several concurrent ones. Every device has them in the same order.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> impl Iterator<Item = &V> + use<'_, K, V, Q>
    where
        K: core::borrow::Borrow<Q>,
    {
        self.rows.get(key).into_iter().flat_map(Row::values)
    }

    /// Iterates over the keys that have a value, in ascending order, with their rows.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &Row<V>)> {
        self.rows.iter().filter(|(_, row)| !row.values.is_empty())
    }

    /// Returns the dots of a key's values, for a later [`Self::update`].
    #[must_use]
    pub fn context<Q: Ord + ?Sized>(&self, key: &Q) -> CausalContext<Writer>
    where
        K: core::borrow::Borrow<Q>,
    {
        self.rows.get(key).into_iter().flat_map(|row| row.values.dots()).copied().collect()
    }

    /// Replaces all values that the key has on this device.
    pub fn put(&mut self, key: K, value: V) -> Batch<'_, K, V> {
        let seen = self.context(&key);
        self.update(key, &seen, Some(value))
    }

    /// Removes all values that the key has on this device.
    pub fn remove(&mut self, key: K) -> Batch<'_, K, V> {
        let seen = self.context(&key);
        self.update(key, &seen, None)
    }

    /// Replaces the values that a user has seen, or with `None` removes them. Those that have arrived since then stay.
    ///
    /// Use it if the app syncs while a user edits. `seen` is the key's [context](Self::context) from when the editing began.
    pub fn update(&mut self, key: K, seen: &CausalContext<Writer>, value: Option<V>) -> Batch<'_, K, V> {
        let mut header = self.header.clone();
        let mut values = self.rows.get(&key).map(|row| row.values.clone()).unwrap_or_default();
        let replaced = values.discard(seen);
        if replaced.is_empty() && value.is_none() {
            return Batch::new(self, header, BTreeMap::new());
        }
        // A peer that lacks an earlier removal of this key lacks the new dot too, so the row needs no other.
        let mut row = Row { values, removals: DotFun::new() };
        // Only a commit gives the nonce back. Storage may have the dot without one, so it must never be minted again.
        let nonce = self.take_nonce();
        let dot = header.mint(nonce);
        match value {
            Some(value) => row.values.insert(dot, value),
            None => row.removals.insert(dot, ()),
        }
        Batch::new(self, header, BTreeMap::from([(key, row)])).with_nonce(nonce)
    }

    /// Returns the nonce, and replaces it with another that is as random.
    fn take_nonce(&mut self) -> ActorId {
        let next = ActorId(self.nonce.0.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29));
        core::mem::replace(&mut self.nonce, next)
    }

    /// Returns the key whose row has a dot, such as that of a [`MapError::DoubleSpent`].
    #[must_use]
    pub fn key_of(&self, dot: &Dot<Writer>) -> Option<&K> {
        self.log.get(dot)
    }

    /// Returns the id of this device, which stays once a batch is stored. A restored backup or a copy takes a new one when a
    /// sync shows it that its original has gone on.
    #[must_use]
    pub fn device(&self) -> ActorId {
        self.header.device
    }

    /// Iterates over the devices from which this one has received changes. The log keeps the removals that any of them lacks.
    pub fn peers(&self) -> impl Iterator<Item = ActorId> + '_ {
        self.header.peers.members().copied()
    }

    /// Stops keeping removals for a device that is gone. If it returns, it gets all rows, and is a peer again.
    pub fn retire(&mut self, device: ActorId) -> Batch<'_, K, V> {
        let mut header = self.header.clone();
        header.peers.remove_member(&device);
        header.truncate_stable();
        Batch::new(self, header, BTreeMap::new())
    }

    /// Drops all removals from the log. That is always safe: a peer that lacks any earlier change gets all rows once.
    ///
    /// [`Self::receive`] and [`Self::retire`] drop those that every peer has, so only a device that never receives needs it.
    pub fn truncate(&mut self) -> Batch<'_, K, V> {
        let mut header = self.header.clone();
        header.truncate(&self.header.logged);
        Batch::new(self, header, BTreeMap::new())
    }

    /// Replaces a row in memory. An empty one is dropped.
    fn set_row(&mut self, key: K, row: Row<V>) {
        if let Some(old) = self.rows.remove(&key) {
            for dot in old.dots() {
                self.log.remove(&dot);
            }
        }
        for dot in row.dots() {
            self.log.insert(dot, key.clone());
        }
        if !row.is_empty() {
            self.rows.insert(key, row);
        }
    }

    /// Returns the keys whose rows have any of these dots.
    fn keys_with(&self, dots: &CausalContext<Writer>) -> BTreeSet<&K> {
        let mut keys = BTreeSet::new();
        for (writer, run) in dots.runs() {
            let entries = self.log.range(Dot::new(*writer, run.first)..=Dot::new(*writer, run.last));
            keys.extend(entries.map(|(_, key)| key));
        }
        keys
    }
}
