//! A node's storage. Reads go to memory, and a redb file has a durable copy. For more data than memory, implement `Store` on the file.

use std::collections::BTreeMap;
use std::path::Path;

use redb::{Database, ReadableTable as _, TableDefinition};
use replica::driver::{Actor, Batch, BatchSeq, Incarnation, Members, MemoryStore};
use serde::{Deserialize, Serialize};

use crate::Outcome;

const RECORDS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("records");
const IDENTITY: TableDefinition<'_, (), &[u8]> = TableDefinition::new("identity");

/// The state that a node needs at its next start, besides its records.
#[derive(Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) actor: Actor,
    /// The incarnation in which it joined. It replaces the members that had its address before that.
    pub(crate) joined_in: Incarnation,
    /// `None` until the node belongs to a cluster.
    pub(crate) members: Option<Members>,
}

pub(crate) struct Disk {
    pub(crate) store: MemoryStore,
    file: Database,
    unflushed: Vec<Batch>,
}

impl Disk {
    pub(crate) fn open(path: &Path) -> Outcome<(Self, Option<Identity>)> {
        let file = Database::create(path)?;
        // Unlike a read transaction, it creates the tables.
        let transaction = file.begin_write()?;
        let mut edits = BTreeMap::new();
        for record in transaction.open_table(RECORDS)?.iter()? {
            let (key, value) = record?;
            edits.insert(key.value().to_vec(), Some(value.value().to_vec()));
        }
        let identity = match transaction.open_table(IDENTITY)?.get(())? {
            Some(bytes) => Some(postcard::from_bytes(bytes.value())?),
            None => None,
        };
        transaction.commit()?;
        let mut store = MemoryStore::new();
        store.apply(&Batch { seq: BatchSeq::default(), edits });
        Ok((Self { store, file, unflushed: Vec::new() }, identity))
    }

    /// The core must see a batch at once, but several can share one flush.
    pub(crate) fn write(&mut self, batch: Batch) {
        self.store.apply(&batch);
        self.unflushed.push(batch);
    }

    /// Makes all batches durable, and returns the number of the last if there were any.
    pub(crate) fn flush(&mut self) -> Outcome<Option<BatchSeq>> {
        let Some(last) = self.unflushed.last().map(|batch| batch.seq) else { return Ok(None) };
        let transaction = self.file.begin_write()?;
        let mut records = transaction.open_table(RECORDS)?;
        for (key, value) in self.unflushed.drain(..).flat_map(|batch| batch.edits) {
            match value {
                Some(value) => records.insert(&key[..], &value[..])?,
                None => records.remove(&key[..])?,
            };
        }
        drop(records);
        transaction.commit()?;
        Ok(Some(last))
    }

    pub(crate) fn save(&self, identity: &Identity) -> Outcome {
        let transaction = self.file.begin_write()?;
        transaction.open_table(IDENTITY)?.insert((), &postcard::to_vec(identity)?[..])?;
        Ok(transaction.commit()?)
    }
}
