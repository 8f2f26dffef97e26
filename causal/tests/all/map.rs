//! `ReplicatedMap`, and the devices that its tests share.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

mod damage;
mod in_memory;
mod random;
mod rules;
#[cfg(feature = "sqlite")]
mod sqlite;
mod upgrade;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use causal::map::{Batch, Error, MAX_MESSAGE_BYTES, MemoryStorage, Record, Storage, StorageError};
use causal::{ActorId, ReplicatedMap};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

type Map<V> = ReplicatedMap<String, V, Disk>;

type InMemory<V> = ReplicatedMap<String, V>;

trait Value: Serialize + DeserializeOwned + PartialEq {}
impl<V: Serialize + DeserializeOwned + PartialEq> Value for V {}

/// The values of an app's first version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Card {
    Plain { text: String },
}

/// Those of its second, which has a new field and a new variant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum CardV2 {
    Plain { text: String, color: Option<u8> },
    Drawing(u32),
}

/// A storage that counts its work and fails on demand. A clone is the same disk.
#[derive(Clone, Debug, Default)]
struct Disk(Rc<DiskState>);

#[derive(Debug, Default)]
struct DiskState {
    records: RefCell<MemoryStorage>,
    /// So many calls succeed before one fails.
    calls_left: Cell<Option<usize>>,
    /// Whether a commit that fails has taken effect.
    commits_anyway: Cell<bool>,
    bytes_read: Cell<usize>,
    bytes_written: Cell<usize>,
}

impl Disk {
    fn backup(&self) -> Self {
        Self(Rc::new(DiskState { records: self.0.records.clone(), ..DiskState::default() }))
    }

    fn records(&self) -> Vec<Record> {
        self.0.records.borrow().scan(&[], &[0xff], usize::MAX).unwrap()
    }

    fn count(&self, kind: u8) -> usize {
        self.records().iter().filter(|(id, _)| id[0] == kind).count()
    }

    fn overwrite(&self, id: &[u8], value: Option<&[u8]>) {
        let mut records = self.0.records.borrow_mut();
        records.set(id, value).unwrap();
        records.commit().unwrap();
    }

    fn call(&self) -> Result<(), StorageError> {
        let left = self.0.calls_left.get();
        self.0.calls_left.set(left.and_then(|left| left.checked_sub(1)));
        if left == Some(0) { Err("the disk is full".into()) } else { Ok(()) }
    }
}

impl Storage for Disk {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.call()?;
        let value = self.0.records.borrow().get(key)?;
        self.0.bytes_read.update(|bytes| bytes + value.as_ref().map_or(0, Vec::len));
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>, StorageError> {
        self.call()?;
        let records = self.0.records.borrow().scan(from, to, limit)?;
        self.0.bytes_read.update(|bytes| bytes + records.iter().map(|it| it.0.len() + it.1.len()).sum::<usize>());
        Ok(records)
    }

    fn begin(&mut self) -> Result<(), StorageError> {
        self.call()
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StorageError> {
        self.call()?;
        self.0.bytes_written.update(|bytes| bytes + key.len() + value.map_or(0, <[u8]>::len));
        self.0.records.borrow_mut().set(key, value)
    }

    fn commit(&mut self) -> Result<(), StorageError> {
        let outcome = self.call();
        if outcome.is_ok() || self.0.commits_anyway.get() {
            self.0.records.borrow_mut().commit()?;
        }
        outcome
    }

    fn rollback(&mut self) {
        self.0.records.borrow_mut().rollback();
    }
}

thread_local!(static STARTS: RefCell<fastrand::Rng> = const { RefCell::new(fastrand::Rng::with_seed(0)) });

fn nonce() -> ActorId {
    ActorId(STARTS.with_borrow_mut(|random| random.u64(..)))
}

fn open<V: Value>(disk: &Disk) -> Map<V> {
    Map::open_in_with(nonce(), disk.clone(), "cards").unwrap()
}

/// Stores a batch as an app does, in JSON: the header under `H`, and each row under `R` and its key.
fn save<V: Value>(disk: &mut Disk, batch: &Batch<'_, String, V>) -> Result<(), Error> {
    let mut write = || {
        disk.set(b"H", Some(&serde_json::to_vec(batch.header())?))?;
        for (key, row) in batch.rows() {
            disk.set(format!("R{key}").as_bytes(), row.map(serde_json::to_vec).transpose()?.as_deref())?;
        }
        disk.commit()
    };
    let outcome = write();
    disk.rollback();
    outcome.map_err(Error::Storage)
}

fn try_load<V: Value>(disk: &Disk) -> Result<InMemory<V>, Error> {
    let header = disk.get(b"H").unwrap().map(|bytes| serde_json::from_slice(&bytes).unwrap());
    let rows = disk.scan(b"R", b"S", usize::MAX).unwrap().into_iter();
    let rows =
        rows.map(|(id, row)| (String::from_utf8(id[1..].to_vec()).unwrap(), serde_json::from_slice(&row).unwrap()));
    InMemory::open_with(nonce(), header, rows)
}

fn load<V: Value>(disk: &Disk) -> InMemory<V> {
    try_load(disk).unwrap()
}

fn bytes(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).unwrap()
}

/// Returns a message as its receiver decodes it, who may have another type of value.
fn sent<T: DeserializeOwned>(message: &impl Serialize) -> T {
    postcard::from_bytes(&bytes(message)).unwrap()
}

fn new<V: Value>() -> Map<V> {
    open(&Disk::default())
}

fn key(number: usize) -> String {
    format!("{number:06}")
}

fn filled(rows: usize) -> Map<u32> {
    let mut map = new();
    map.transaction(|map| (0..rows).try_for_each(|number| map.put(key(number), 0))).unwrap();
    map
}

/// Returns the bytes of all messages.
fn try_pull<V: Value, W: Value>(map: &mut Map<V>, other: &Map<W>) -> Result<usize, Error> {
    let (mut bytes, mut rounds) = (0, 0);
    map.pull(|request| {
        let answer = other.answer(request)?;
        rounds += 1;
        assert!(rounds < 100 && answer.len() <= MAX_MESSAGE_BYTES, "answer {rounds} has {} bytes", answer.len());
        bytes += request.len() + answer.len();
        Ok::<_, Error>(answer)
    })?;
    Ok(bytes)
}

fn pull<V: Value, W: Value>(map: &mut Map<V>, other: &Map<W>) -> usize {
    try_pull(map, other).unwrap()
}

/// Empties the journal, as each received answer does.
fn settle<V: Value>(map: &mut Map<V>) {
    pull(map, &new::<V>());
}

fn sync<V: Value, W: Value>(one: &mut Map<V>, other: &mut Map<W>) {
    pull(one, other);
    pull(other, one);
}

fn contents<V: Value>(map: &Map<V>) -> BTreeMap<String, Vec<V>> {
    map.iter().map(Result::unwrap).map(|entry| (entry.key().clone(), entry.values().unwrap())).collect()
}
