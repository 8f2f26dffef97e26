//! [`InMemory`], a map on a [`MemoryStorage`] that hands the records it changes to the app.
//!
//! The app stores only the rows and the clock. A start builds the other records from those, and begins with an empty log.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString as _;
use alloc::vec::Vec;
use core::borrow::Borrow;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::map::changes::Scope;
use crate::map::clock::{Boundaries, latest_starts};
use crate::map::overlay::{Edits, Overlay};
use crate::map::records::{self, Dots, History, ROWS, value_hash};
use crate::map::row::Sibling;
use crate::map::writer::take_nonce;
use crate::map::writes::Writes;
use crate::map::{Batch, Changes, Clock, Error, Header, MemoryStorage, ReplicatedMap, Row, Transaction, Writer, entry};
use crate::{ActorId, CausalContext, Dot};

const INTACT: &str = "records in memory are neither lost nor changed";

/// The storage of a [`ReplicatedMap`] that does no I/O.
#[derive(Debug)]
pub struct InMemory<K, V> {
    pub(super) records: MemoryStorage,
    pub(super) header: Header,
    /// The rows of the records, decoded so that reads can borrow them.
    rows: BTreeMap<K, Row<V>>,
    /// A key needs no encoding: the records have its position in `keys`, where it stays until the next start.
    keys: Vec<K>,
    positions: BTreeMap<K, usize>,
    /// As in [`Clock::marked`].
    values_hash: u64,
    /// The keys of batches that were not committed, and of rows of 0.6.0. The next batch overwrites their rows.
    pub(super) uncertain: BTreeSet<K>,
}

impl<K: Ord + Clone, V> InMemory<K, V> {
    fn record_key(&mut self, key: &K) -> Vec<u8> {
        let position = *self.positions.entry(key.clone()).or_insert(self.keys.len());
        if position == self.keys.len() {
            self.keys.push(key.clone());
        }
        position.to_be_bytes().into()
    }

    fn key(&self, record_key: &[u8]) -> K {
        self.keys[usize::from_be_bytes(record_key.try_into().expect(INTACT))].clone()
    }

    pub(super) fn set_row(&mut self, key: K, row: Row<V>) {
        let old = self.rows.remove(&key).unwrap_or_default();
        for Sibling { dot, written, .. } in old.values.iter().chain(&row.values) {
            self.values_hash ^= value_hash(dot, &[], written.as_ref().expect("a row of the records"));
        }
        if !row.values.is_empty() {
            self.rows.insert(key, row);
        }
    }

    /// Returns the batch of some edits of the records. `header` has its peers already.
    fn batch(&mut self, edits: Edits, mut header: Header) -> Batch<'_, K, V>
    where
        V: DeserializeOwned,
    {
        let mut keys = core::mem::take(&mut self.uncertain);
        keys.extend(edits.keys().filter_map(|id| id.strip_prefix(&[ROWS])).map(|key| self.key(key)));
        let record_keys: Vec<_> = keys.iter().map(|key| self.record_key(key)).collect();
        let mut after = Overlay::new(&self.records);
        after.edits = edits;
        let mut rows = BTreeMap::new();
        for (key, record_key) in keys.iter().zip(record_keys) {
            let values = records::Row::read(&after, &record_key).expect(INTACT).0.into_iter();
            let row = Row { values: values.map(|(dot, bytes)| Sibling::new(dot, bytes)).collect(), ..Row::default() };
            header.checksum ^= self.rows.get(key).map_or(0, Row::checksum) ^ row.checksum();
            rows.insert(key.clone(), row);
        }
        let stored = records::Header::read(&after).expect(INTACT);
        if header.device != stored.device {
            header.former = Some(core::mem::replace(&mut header.device, stored.device));
        }
        header.clock = History::read(&after, &stored).expect(INTACT).seen;
        self.uncertain = keys;
        Batch { edits: after.edits, map: self, header, rows }
    }
}

/// A map whose rows are all in memory, for storage that is asynchronous. Each operation returns a [`Batch`], and takes effect when
/// the app has stored that. It has no name and no transactions, and a sync is two messages of any size.
///
/// Values are stored and forwarded as they were written, so devices may run different versions of an app. A value that is no `V` is
/// left out of reads, and no write replaces it. [`Self::undecodable`] lists the keys that have one.
///
/// ```
/// use causal::{ActorId, ReplicatedMap};
///
/// let mut phone = ReplicatedMap::open_with(ActorId(1), None, [])?;    // an app calls `open`, which draws the number
/// let mut laptop = ReplicatedMap::open_with(ActorId(2), None, [])?;
/// phone.put("volume", 3).commit();                                    // an app calls `store`
/// laptop.put("volume", 7).commit();
///
/// let changes = laptop.changes_for(&phone.clock());
/// phone.receive(&changes)?.commit();
/// assert_eq!(phone.get("volume").collect::<Vec<_>>(), [&3, &7]);
/// # Ok::<(), causal::map::Error>(())
/// ```
impl<K: Ord + Clone, V: Serialize + DeserializeOwned + PartialEq> ReplicatedMap<K, V> {
    /// Opens the map from the header and all rows that its batches have stored. A new device has `None` and no rows.
    ///
    /// They may come from a backup, or from another device. Only one map may be open on one storage at a time.
    ///
    /// # Errors
    /// [`Error::RowsDiffer`], or [`Error::NoRandomNumbers`].
    #[cfg(all(feature = "std", any(unix, windows)))]
    pub fn open(header: Option<Header>, rows: impl IntoIterator<Item = (K, Row<V>)>) -> Result<Self, Error> {
        Self::open_with(ActorId::random().map_err(|_| Error::NoRandomNumbers)?, header, rows)
    }

    /// Like `open`, without the standard library. `random` must be drawn anew for each call, and must not be stored.
    ///
    /// # Errors
    /// [`Error::RowsDiffer`].
    pub fn open_with(
        mut random: ActorId,
        header: Option<Header>,
        rows: impl IntoIterator<Item = (K, Row<V>)>,
    ) -> Result<Self, Error> {
        let Header { device, former, clock, peers, checksum, .. } =
            header.unwrap_or_else(|| Header { device: take_nonce(&mut random), ..Header::default() });
        let rows: Vec<(K, Row<V>)> = rows.into_iter().collect();
        // A row that is missing here would count as removed, and a sync would remove it everywhere.
        if checksum != rows.iter().fold(0, |sum, (_, row)| sum ^ row.checksum()) {
            return Err(Error::RowsDiffer);
        }
        let mut store = InMemory {
            records: MemoryStorage::new(),
            header: Header::default(),
            rows: BTreeMap::new(),
            keys: Vec::new(),
            positions: BTreeMap::new(),
            values_hash: 0,
            uncertain: rows.iter().map(|(key, _)| key.clone()).collect(),
        };
        let keys: Vec<_> = rows.iter().map(|(key, _)| store.record_key(key)).collect();
        let whole = Clock::fold(&clock, &Boundaries::new());
        let stored = Changes { sender: device, former: None, clock: whole, scope: Scope::All(Dots::new()), rows };

        // The device takes its id after the merge, which would otherwise show it its own writes as those of a copy.
        Writes::create(&mut store.records, records::Header::new("", ActorId(!device.0)))?;
        let mut writes = Writes::begin(&mut store.records)?;
        stored.merge(&keys, &mut writes, &mut random).map_err(|why| match why {
            Error::Unencodable(_) => why,
            _ => Error::RowsDiffer,
        })?;
        writes.header.device = device;
        let own = clock.iter().filter(|(writer, _)| writer.device == device);
        writes.header.latest = own.last().map(|(writer, counters)| Dot::new(*writer, counters.max()));
        writes.commit()?;
        store.batch(Edits::new(), Header { device, former, peers, ..Header::default() }).commit();

        // A value of 0.6.0 could be encoded differently at each start, and would be lost at a change of its type.
        let is_old = |row: &Row<V>| !row.removals.is_empty() || row.values.iter().any(|it| it.written.is_none());
        store.uncertain = stored.rows.into_iter().filter(|(_, row)| is_old(row)).map(|(key, _)| key).collect();
        Ok(Self::start(store, random))
    }

    /// Iterates over the values of a key: none, one, or several concurrent ones. Every device has them in the same order.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> impl Iterator<Item = &V> + use<'_, K, V, Q>
    where
        K: Borrow<Q>,
    {
        self.store.rows.get(key).into_iter().flat_map(Row::values)
    }

    /// Iterates over the keys that have a value, in ascending order, with their rows.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &Row<V>)> {
        self.store.rows.iter().filter(|(_, row)| row.values.iter().any(|sibling| sibling.value.is_some()))
    }

    /// Iterates over the keys with a value that is no `V`. A later version of the app may have written it.
    pub fn undecodable(&self) -> impl Iterator<Item = &K> {
        let rows = self.store.rows.iter();
        rows.filter(|(_, row)| row.values.iter().any(|sibling| sibling.value.is_none())).map(|(key, _)| key)
    }

    /// Returns the dots of a key's values, for a later [`Self::update`].
    #[must_use]
    pub fn context<Q: Ord + ?Sized>(&self, key: &Q) -> CausalContext<Writer>
    where
        K: Borrow<Q>,
    {
        self.store.rows.get(key).into_iter().flat_map(Row::siblings).map(|(dot, _)| *dot).collect()
    }

    /// Replaces all values that [`Self::get`] returns.
    pub fn put(&mut self, key: K, value: V) -> Batch<'_, K, V> {
        let seen = self.context(&key);
        self.update(key, &seen, Some(value))
    }

    /// Removes all values that [`Self::get`] returns.
    pub fn remove(&mut self, key: K) -> Batch<'_, K, V> {
        let seen = self.context(&key);
        self.update(key, &seen, None)
    }

    /// Replaces the values that a user has seen, or with `None` removes them. Those that have arrived since then stay.
    ///
    /// Use it if the app syncs while a user edits. `seen` is the key's [context](Self::context) from when the editing began.
    pub fn update(&mut self, key: K, seen: &CausalContext<Writer>, value: Option<V>) -> Batch<'_, K, V> {
        let header = self.store.header.clone();
        let value = match value.as_ref().map(entry::encode_anyhow).transpose() {
            Ok(value) => value,
            Err(why) => return self.store.batch(Edits::new(), Header { refusal: Some(why.to_string()), ..header }),
        };
        let key = self.store.record_key(&key);
        let mut after = Overlay::new(&self.store.records);
        let writes = Writes::begin(&mut after).expect(INTACT);
        let mut transaction = Transaction::<Vec<u8>, ()>::new(writes, &mut self.nonce, &mut self.last_dot);
        transaction.write(&key, Some(seen), value).and_then(|()| transaction.commit()).expect(INTACT);
        self.store.batch(after.edits, header)
    }

    /// Returns the clock to send to a peer, which answers with [`Self::changes_for`].
    #[must_use]
    pub fn clock(&self) -> Clock {
        let Header { clock, peers, .. } = &self.store.header;
        // A peer can unfold only the starts that it has.
        let mut boundaries = if peers.is_empty() { Boundaries::new() } else { latest_starts(clock) };
        for theirs in peers.values().map(latest_starts) {
            for (device, boundary) in &mut boundaries {
                *boundary = theirs.get(device).map_or(0, |start| *start.min(boundary));
            }
        }
        Clock::fold(clock, &boundaries).marked(self.store.values_hash)
    }

    /// Returns what the device with this clock lacks.
    #[must_use]
    pub fn changes_for(&self, clock: &Clock) -> Changes<K, V> {
        let InMemory { records, header, values_hash, .. } = &self.store;
        let changes = Changes::new(records, clock, *values_hash, |key| Ok(self.store.key(key))).expect(INTACT);
        Changes { former: header.former, ..changes }
    }

    /// Merges a peer's answer to this device's [clock](Self::clock). For a sync in both directions, each device does that.
    ///
    /// # Errors
    /// [`Error::OtherClock`] or [`Error::Malformed`]. Nothing is changed then.
    pub fn receive(&mut self, changes: &Changes<K, V>) -> Result<Batch<'_, K, V>, Error> {
        let keys: Vec<_> = changes.rows.iter().map(|(key, _)| self.store.record_key(key)).collect();
        let mut after = Overlay::new(&self.store.records);
        let mut writes = Writes::begin(&mut after)?;
        let sent = changes.merge(&keys, &mut writes, &mut self.nonce)?;
        // A device without dots may have stored nothing, and then has another id at its next start.
        let is_peer = !sent.is_empty() && changes.sender != writes.header.device;
        writes.commit()?;

        let mut header = self.store.header.clone();
        if is_peer {
            // If a copy still has the former id, it becomes a peer again with its next sync.
            if !header.peers.contains_key(&changes.sender) {
                header.peers.retain(|peer, _| Some(*peer) != changes.former);
            }
            let latest = BTreeMap::from_iter(sent.iter().map(|(writer, _)| (writer.device, Dot::new(*writer, 1))));
            header.peers.insert(changes.sender, latest.into_values().collect());
        }
        Ok(self.store.batch(after.edits, header))
    }

    /// Returns the id of this device, which stays once a batch is stored. A restored backup or a copy takes a new one when a
    /// sync shows it that its original has gone on.
    #[must_use]
    pub fn device(&self) -> ActorId {
        self.store.header.device
    }

    /// Iterates over the devices from which this one has received changes. Its clock spells out the starts that any of them lacks.
    pub fn peers(&self) -> impl Iterator<Item = ActorId> + '_ {
        self.store.header.peers.keys().copied()
    }

    /// Forgets a peer that is gone. If it returns, it is a peer again.
    pub fn retire(&mut self, device: ActorId) -> Batch<'_, K, V> {
        let mut header = self.store.header.clone();
        header.peers.remove(&device);
        self.store.batch(Edits::new(), header)
    }
}
