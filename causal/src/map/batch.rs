//! [`Batch`], a change of a map in memory that waits to be stored, and its [`Header`].

use alloc::collections::BTreeMap;
use alloc::string::String;

use serde::ser::Error as _;
use serde::{Deserialize, Serialize, Serializer};

use crate::ActorId;
use crate::map::overlay::Edits;
use crate::map::records::Dots;
use crate::map::{InMemory, Row};

/// The stored state of a map in memory beside its rows: its device, its clock and its peers.
///
/// It grows by about 20 bytes for each start of any device that has written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub(super) device: ActorId,
    /// The id that it had before it learned that it is a restored backup or a copy.
    pub(super) former: Option<ActorId>,
    pub(super) clock: Dots,
    /// Only 0.6.0 has used it. It keeps its place in the layout.
    pub(super) logged: Dots,
    /// For each peer, a dot of the latest start of each device that it is known to have. The starts before those can be folded.
    #[serde(with = "crate::serde_form::pairs")]
    pub(super) peers: BTreeMap<ActorId, Dots>,
    /// The XOR of the hashes of all dots in the rows.
    pub(super) checksum: u64,
    /// Why the batch's value cannot be encoded. `put` returns no error, so the app's serializer reports it.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none", serialize_with = "refuse")]
    pub(super) refusal: Option<String>,
}

#[expect(clippy::ref_option, reason = "serde passes the field")]
fn refuse<S: Serializer>(reason: &Option<String>, _: S) -> Result<S::Ok, S::Error> {
    Err(S::Error::custom(reason.as_deref().unwrap_or_default()))
}

/// The changes of an operation: the header and some rows. The app must store them all in one transaction.
///
/// The map changes only by [`Self::store`] or [`Self::commit`]. If the batch is dropped, the operation has not happened.
#[derive(Debug)]
#[must_use = "the map does not change before `store` or `commit`"]
pub struct Batch<'m, K, V> {
    pub(super) map: &'m mut InMemory<K, V>,
    pub(super) edits: Edits,
    pub(super) header: Header,
    /// An empty row stands for its deletion.
    pub(super) rows: BTreeMap<K, Row<V>>,
}

impl<K, V> Batch<'_, K, V> {
    /// Returns the header, which replaces the stored one.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Iterates over the rows to write, and with `None` the keys whose rows must be deleted. Every key whose values change is
    /// among them.
    pub fn rows(&self) -> impl ExactSizeIterator<Item = (&K, Option<&Row<V>>)> {
        self.rows.iter().map(|(key, row)| (key, if row.values.is_empty() { None } else { Some(row) }))
    }

    /// Returns whether there is nothing to store.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.header == self.map.header
    }
}

impl<K: Ord + Clone, V> Batch<'_, K, V> {
    /// Stores the batch with `write`, unless it is empty, and then changes the map.
    ///
    /// # Errors
    /// The error of `write`. The map is unchanged then, and can be used further, whether or not the transaction took effect.
    pub fn store<E>(self, write: impl FnOnce(&Self) -> Result<(), E>) -> Result<(), E> {
        if !self.is_empty() {
            write(&self)?;
        }
        self.commit();
        Ok(())
    }

    /// Changes the map. Call it once the batch is stored, if the storage is asynchronous or there is none.
    ///
    /// # Panics
    /// If the value cannot be serialized and read back. Such a batch was not stored, because serializing its header fails.
    pub fn commit(self) {
        assert_eq!(self.header.refusal, None);
        self.map.records.apply(self.edits);
        self.map.header = self.header;
        self.map.uncertain.clear();
        for (key, row) in self.rows {
            self.map.set_row(key, row);
        }
    }
}
