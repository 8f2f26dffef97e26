//! A partition's record of the batches of keys that it has received, in the notes of a hidden key.
//!
//! ```text
//! 'l'       postcard(Ledger)
//! 'r' id    postcard(Header) postcard(Receipt)     until the source has removed the batch
//! 'n'       postcard(Period, keys gained by database)
//! ```
//! A delivery that fails may still take effect, after another has brought the same keys. So deliveries run in terms, and the
//! ledger of the latest term lists the receipts that count. Any other receipt is *void*, and its delivery is undone.

use crdt::reading;
use replica::{ByteString, CellId, CellKind, Context, Failure, Keys, Namespace, Observed, PartitionId, Read, Write};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cluster::slots::protocol::{Period, encode};
use crate::cluster::slots::transit::HIDDEN_KEY;

const LEDGER: &[u8] = b"l";
const RECEIPT: &[u8] = b"r";
const GAINS: &[u8] = b"n";
/// The number of deliveries that may pass one that is under way.
const RECENT_DELIVERIES: usize = 64;

/// A Bloom filter of stored names.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Names(u64);

impl Names {
    pub(crate) const ALL: Self = Self(u64::MAX);

    pub(crate) fn of<'n>(names: impl IntoIterator<Item = &'n ByteString>) -> Self {
        Self(names.into_iter().fold(0, |bits, name| bits | 1 << (xxhash_rust::xxh3::xxh3_64(&name.0) % 64)))
    }
}

/// Some keys that come from a partition, or from any.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Scope {
    pub(crate) source: Option<PartitionId>,
    pub(crate) names: Names,
}

impl Scope {
    pub(crate) const ALL: Self = Self { source: None, names: Names::ALL };

    fn may_overlap(self, other: Self) -> bool {
        self.source.zip(other.source).is_none_or(|(own, other)| own == other) && self.names.0 & other.names.0 != 0
    }
}

/// A state of a ledger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Stamp {
    term: u64,
    deliveries: u64,
}

/// The cells of each key that a source must remove.
pub(crate) type Removals = Vec<Removal>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Removal {
    pub(crate) name: ByteString,
    pub(crate) cells: Vec<(CellId, Observed)>,
    /// Whether more cells of the key follow.
    pub(crate) is_partial: bool,
    /// The names of its retractions.
    pub(super) retractions: Vec<ByteString>,
}

#[derive(Serialize, Deserialize)]
struct Header {
    id: u64,
    scope: Scope,
    /// Without a term, the source may have removed the batch whatever a later ledger says. So the receipt is never void.
    is_in_term: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(crate) id: u64,
    pub(crate) source: PartitionId,
    pub(crate) removals: Removals,
    /// The dots that the delivery has written.
    pub(crate) dots: Context,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub(crate) stamp: Stamp,
    /// The last deliveries, the latest first.
    recent: Vec<Scope>,
    valid_receipts: Vec<u64>,
    #[serde(skip)]
    headers: Vec<Header>,
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    postcard::from_bytes(bytes).map_err(|_| Failure::NotUnderstood)
}

/// Decodes the siblings of the notes that a read selects, the winner of each first.
pub(super) fn read_notes<T: DeserializeOwned>(read: &Read, keys: &Keys<'_, '_>) -> Result<Vec<T>, Failure> {
    let held_bytes = keys.charged_bytes();
    let found = keys.read_hidden(HIDDEN_KEY, read)?;
    keys.set_charged_bytes(held_bytes)?;
    found
        .of(CellKind::Note)
        .flat_map(|(_, cell)| reading::siblings(&cell.live))
        .map(|sibling| decode(&sibling.value))
        .collect()
}

pub(crate) fn read_note<T: DeserializeOwned>(name: &[u8], keys: &Keys<'_, '_>) -> Result<Vec<T>, Failure> {
    read_notes(&Read::Cells(vec![CellId { kind: CellKind::Note, name: name.to_vec() }]), keys)
}

pub(super) fn write_note(name: &[u8], value: &impl Serialize, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    keys.write_hidden(HIDDEN_KEY, &Write::Put(CellKind::Note, vec![(name.into(), encode(value).into())]))
}

pub(super) fn remove_note(name: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    keys.write_hidden(HIDDEN_KEY, &Write::Remove(CellKind::Note, vec![name.into()]))
}

fn receipt_name(id: u64) -> Vec<u8> {
    [RECEIPT, &id.to_be_bytes()].concat()
}

pub(crate) fn receipt(id: u64, keys: &Keys<'_, '_>) -> Result<Option<Receipt>, Failure> {
    Ok(read_note::<(Header, Receipt)>(&receipt_name(id), keys)?.pop().map(|(_, receipt)| receipt))
}

pub(super) fn remove_receipt(id: u64, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    remove_note(&receipt_name(id), keys)
}

impl Ledger {
    pub(crate) fn read(keys: &Keys<'_, '_>) -> Result<Self, Failure> {
        let mut ledger =
            read_note::<Self>(LEDGER, keys)?.into_iter().max_by_key(|ledger| ledger.stamp).unwrap_or_default();
        ledger.headers = read_notes(&Read::prefix(CellKind::Note, RECEIPT, u32::MAX), keys)?;
        ledger.valid_receipts.retain(|id| ledger.headers.iter().any(|header| header.id == *id));
        Ok(ledger)
    }

    /// Once this write is acknowledged in a term, every later ledger agrees on which receipts are void.
    pub(crate) fn write(&mut self, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        // A deposed coordinator's ledger must lose, also after it has received that of its successor.
        if keys.term().is_some_and(|term| term < self.stamp.term) {
            keys.end_terms_before(self.stamp.term);
            return Err(Failure::Application("TRYAGAIN another node has coordinated a partition meanwhile".into()));
        }
        self.stamp.term = keys.term().unwrap_or(self.stamp.term);
        write_note(LEDGER, self, keys)
    }

    pub(super) fn has_receipt_in(&self, scope: Scope) -> bool {
        self.headers.iter().any(|header| header.scope.may_overlap(scope))
    }

    fn is_void(&self, header: &Header) -> bool {
        header.is_in_term && !self.valid_receipts.contains(&header.id)
    }

    pub(super) fn void_ids(&self) -> Vec<u64> {
        self.headers.iter().filter(|header| self.is_void(header)).map(|header| header.id).collect()
    }

    pub(super) fn valid_ids_in(&self, scope: Scope) -> Vec<u64> {
        let valid = self.headers.iter().filter(|header| !self.is_void(header) && header.scope.may_overlap(scope));
        valid.map(|header| header.id).collect()
    }

    /// Returns whether keys of a scope may have been delivered since the ledger had this stamp.
    pub(super) fn has_delivery_since(&self, stamp: Stamp, scope: Scope) -> bool {
        let count = self.stamp.deliveries.checked_sub(stamp.deliveries).filter(|_| stamp.term == self.stamp.term);
        let later = count.and_then(|count| self.recent.get(..usize::try_from(count).ok()?));
        later.is_none_or(|later| later.iter().any(|delivery| delivery.may_overlap(scope)))
    }

    pub(crate) fn add(&mut self, scope: Scope, receipt: &Receipt, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        self.stamp.deliveries = self.stamp.deliveries.saturating_add(1);
        self.recent.insert(0, scope);
        self.recent.truncate(RECENT_DELIVERIES);
        self.valid_receipts.push(receipt.id);
        let header = Header { id: receipt.id, scope, is_in_term: keys.term().is_some() };
        write_note(&receipt_name(receipt.id), &(header, receipt), keys)?;
        self.write(keys)
    }
}

/// The number of keys that moves have added to each database of a partition, less those that they have taken. The counts of all
/// partitions add up to the number of keys without it, even if they are read at different times.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Gains {
    period: Period,
    pub(crate) keys: [i64; Namespace::COUNT],
}

impl Gains {
    pub(crate) fn read(period: Period, keys: &Keys<'_, '_>) -> Result<Self, Failure> {
        Ok(read_note::<Self>(GAINS, keys)?
            .into_iter()
            .find(|gains| gains.period == period)
            .unwrap_or(Self { period, ..Self::default() }))
    }

    /// Runs a change of a key, and counts it if the key appears or disappears.
    pub(crate) fn count<T>(
        &mut self,
        name: &[u8],
        keys: &mut Keys<'_, '_>,
        change: impl FnOnce(&mut Keys<'_, '_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let existed = keys.read(name, &Read::Summary)?.kind.is_some();
        let result = change(keys)?;
        let exists = keys.read(name, &Read::Summary)?.kind.is_some();
        self.keys[Namespace::split(name).0.index()] += i64::from(exists) - i64::from(existed);
        Ok(result)
    }

    pub(crate) fn write(&self, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        write_note(GAINS, self, keys)
    }

    pub(super) fn are_stored(keys: &Keys<'_, '_>) -> Result<bool, Failure> {
        Ok(!read_note::<Self>(GAINS, keys)?.is_empty())
    }

    pub(crate) fn remove(keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        remove_note(GAINS, keys)
    }
}
