//! The map whose rows are all in memory, and which hands each change to the app.
//!
//! It is a [`NodeClock`](crate::NodeClock) with stripped places.

pub(super) mod batch;
pub(super) mod error;
pub(super) mod stored;
pub(super) mod sync;

use alloc::collections::{BTreeMap, BTreeSet};

use crate::map::writer::take_nonce;
use crate::map::{Batch, Header, MapError, ReplicatedMap, Row, Writer};
use crate::{ActorId, CausalContext, Dot, DotFun};

/// The state of a [`ReplicatedMap`] whose rows are all in memory. It keeps these rules:
///
/// - *A removal has a dot*, and stays in its row until every known peer has it. Otherwise equal clocks could hide it.
/// - *A peer that lacks a dot of the truncated log gets all rows.* A key that is not among them was removed.
#[derive(Debug)]
pub struct InMemory<K, V> {
    pub(super) header: Header,
    pub(super) rows: BTreeMap<K, Row<V>>,
    /// The key of each dot in the rows.
    log: BTreeMap<Dot<Writer>, K>,
    /// The keys of batches that were not committed. Storage may have those batches, so the next one overwrites their rows.
    uncertain: BTreeSet<K>,
}

/// A map whose rows are all in memory, for storage that is asynchronous. It does no I/O: each operation returns a [`Batch`], and
/// takes effect when the app has stored that.
///
/// It has no name, a sync is one message, and it holds decoded values. So all its devices need the same type of value.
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
/// # Ok::<(), causal::map::MapError>(())
/// ```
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
        let store = InMemory { header, rows: BTreeMap::new(), log: BTreeMap::new(), uncertain: BTreeSet::new() };
        let mut map = Self::start(store, random);
        for (key, row) in rows {
            map.set_row(key, row);
        }
        // A row that is missing here would count as removed, and a sync would remove it everywhere.
        let checksum = map.store.rows.values().fold(0, |sum, row| sum ^ row.checksum());
        if checksum != map.store.header.checksum {
            return Err(MapError::RowsDiffer);
        }
        Ok(map)
    }

    /// Iterates over the values of a key: none, one, or several concurrent ones. Every device has them in the same order.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> impl Iterator<Item = &V> + use<'_, K, V, Q>
    where
        K: core::borrow::Borrow<Q>,
    {
        self.store.rows.get(key).into_iter().flat_map(Row::values)
    }

    /// Iterates over the keys that have a value, in ascending order, with their rows.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &Row<V>)> {
        self.store.rows.iter().filter(|(_, row)| !row.values.is_empty())
    }

    /// Returns the dots of a key's values, for a later [`Self::update`].
    #[must_use]
    pub fn context<Q: Ord + ?Sized>(&self, key: &Q) -> CausalContext<Writer>
    where
        K: core::borrow::Borrow<Q>,
    {
        self.store.rows.get(key).into_iter().flat_map(|row| row.values.dots()).copied().collect()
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
        let mut header = self.store.header.clone();
        let mut values = self.store.rows.get(&key).map(|row| row.values.clone()).unwrap_or_default();
        let replaced = values.discard(seen);
        if replaced.is_empty() && value.is_none() {
            return Batch::new(self, header, BTreeMap::new());
        }
        // A peer that lacks an earlier removal of this key lacks the new dot too, so the row needs no other.
        let mut row = Row { values, removals: DotFun::new() };
        // Only a commit gives the nonce back. Storage may have the dot without one, so it must never be minted again.
        let nonce = take_nonce(&mut self.nonce);
        let dot = header.mint(nonce);
        match value {
            Some(value) => row.values.insert(dot, value),
            None => row.removals.insert(dot, ()),
        }
        Batch::new(self, header, BTreeMap::from([(key, row)])).with_nonce(nonce)
    }

    /// Returns the key whose row has a dot, such as that of a [`MapError::DoubleSpent`].
    #[must_use]
    pub fn key_of(&self, dot: &Dot<Writer>) -> Option<&K> {
        self.store.log.get(dot)
    }

    /// Returns the id of this device, which stays once a batch is stored. A restored backup or a copy takes a new one when a
    /// sync shows it that its original has gone on.
    #[must_use]
    pub fn device(&self) -> ActorId {
        self.store.header.device
    }

    /// Iterates over the devices from which this one has received changes. The log keeps the removals that any of them lacks.
    pub fn peers(&self) -> impl Iterator<Item = ActorId> + '_ {
        self.store.header.peers.members().copied()
    }

    /// Stops keeping removals for a device that is gone. If it returns, it gets all rows, and is a peer again.
    pub fn retire(&mut self, device: ActorId) -> Batch<'_, K, V> {
        let mut header = self.store.header.clone();
        header.peers.remove_member(&device);
        header.truncate_stable();
        Batch::new(self, header, BTreeMap::new())
    }

    /// Drops all removals from the log. That is always safe: a peer that lacks any earlier change gets all rows once.
    ///
    /// [`Self::receive`] and [`Self::retire`] drop those that every peer has, so only a device that never receives needs it.
    pub fn truncate(&mut self) -> Batch<'_, K, V> {
        let mut header = self.store.header.clone();
        header.truncate(&self.store.header.logged);
        Batch::new(self, header, BTreeMap::new())
    }

    /// Replaces a row in memory. An empty one is dropped.
    fn set_row(&mut self, key: K, row: Row<V>) {
        if let Some(old) = self.store.rows.remove(&key) {
            for dot in old.dots() {
                self.store.log.remove(&dot);
            }
        }
        for dot in row.dots() {
            self.store.log.insert(dot, key.clone());
        }
        if !row.is_empty() {
            self.store.rows.insert(key, row);
        }
    }

    /// Returns the keys whose rows have any of these dots.
    fn keys_with(&self, dots: &CausalContext<Writer>) -> BTreeSet<&K> {
        let mut keys = BTreeSet::new();
        for (writer, run) in dots.runs() {
            let entries = self.store.log.range(Dot::new(*writer, run.first)..=Dot::new(*writer, run.last));
            keys.extend(entries.map(|(_, key)| key));
        }
        keys
    }
}
