//! The steps of a rename on a coordinator. Parcels and receipts are notes of a hidden key, so they are replicated like any data.
//!
//! ```text
//! 'p' id              postcard(Parcel)
//! 'd' id number:4     a piece of postcard(Dump)
//! 'r' id goes_back:1  postcard(the parcel's partition, whether it was stored)
//! ```

use std::sync::atomic::Ordering::Relaxed;

use crdt::reading;
use replica::{ByteString, CellKind, Failure, Keys, Namespace, PartitionId, Read, Write};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::base::resp::Reply;
use crate::pipeline::error::Done;
use crate::pipeline::group::call::Call;
use crate::pipeline::group::dump::Dump;
use crate::pipeline::{Host, events};
use crate::types;
use crate::types::dump::make_way;
use crate::types::renames::{DELIVERY_MS, put_back};

pub(crate) const HIDDEN_KEY: &[u8] = b"\xff\0renames";
const PARCEL: u8 = b'p';
const PIECE: u8 = b'd';
const RECEIPT: u8 = b'r';
const PIECE_BYTES: usize = 256 * 1024;
/// The age at which a parcel counts as abandoned.
const ABANDONED_MS: u64 = 5_000;
/// The most parcels, and the most receipts, that one call lists.
const MAX_LISTED: u32 = 16_384;

/// The time of a rename and a random number, so that the oldest sort first.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct ParcelId([u8; 16]);

impl ParcelId {
    pub(crate) fn new(now_ms: u64) -> Self {
        Self((u128::from(now_ms) << 64 | u128::from(uuid::Uuid::new_v4().as_u64_pair().1)).to_be_bytes())
    }

    fn time_ms(self) -> u64 {
        (u128::from_be_bytes(self.0) >> 64) as u64
    }

    fn name(self, kind: u8, suffix: &[u8]) -> ByteString {
        [&[kind][..], &self.0, suffix].concat().into()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Parcel {
    pub(crate) id: ParcelId,
    /// The partition that keeps it, also if the source changes its slot.
    pub(crate) partition: PartitionId,
    /// The stored names of the source and the destination.
    pub(crate) from: ByteString,
    pub(crate) to: ByteString,
    pub(crate) absent_only: bool,
}

impl Parcel {
    pub(super) fn recipient(&self, goes_back: bool) -> &ByteString {
        if goes_back { &self.from } else { &self.to }
    }

    /// Returns the keyspace events of the source and the destination.
    fn events(&self) -> [&'static str; 2] {
        let is_in_one_database = Namespace::split(&self.from.0).0 == Namespace::split(&self.to.0).0;
        if is_in_one_database { ["rename_from", "rename_to"] } else { ["move_from", "move_to"] }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RenameCall {
    /// Turns the source into a parcel. Returns its dump, or nil.
    Take(Parcel),
    /// Returns the dump of a parcel, or nil.
    Load(ParcelId),
    /// Returns whether the key was stored, now or before.
    Deliver {
        parcel: Parcel,
        dump: ByteString,
        goes_back: bool,
        until_ms: u64,
        is_recovery: bool,
    },
    Drop(ParcelId),
    /// Returns [`Leftovers`].
    List,
    /// Returns whether any of these parcels is left.
    HasAny(Vec<ParcelId>),
    RemoveReceipts(Vec<ParcelId>),
}

/// The abandoned parcels and the old receipts of a partition.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Leftovers {
    pub(super) parcels: Vec<Parcel>,
    /// Each with its parcel's partition.
    pub(crate) receipts: Vec<(ParcelId, PartitionId)>,
    /// Whether there are any, old or not.
    pub(crate) has_any: bool,
}

impl RenameCall {
    pub(crate) fn encode(&self) -> ByteString {
        Call::Rename(encode(self)).encode()
    }
}

fn encode(value: &impl Serialize) -> ByteString {
    // Writing into memory does not fail for such types.
    postcard::to_vec(value).unwrap_or_default().into()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    postcard::from_bytes(bytes).map_err(|_| Failure::NotUnderstood)
}

struct RenameRecord {
    name: ByteString,
    value: Vec<u8>,
    age_ms: u64,
}

fn notes(prefix: &[u8], count: u32, keys: &Keys<'_, '_>) -> Result<Vec<RenameRecord>, Failure> {
    let found = keys.read_hidden(HIDDEN_KEY, &Read::prefix(CellKind::Note, prefix, count))?;
    let notes = found.of(CellKind::Note).map(|(name, cell)| RenameRecord {
        name: name.into(),
        value: reading::winner(&cell.live).unwrap_or_default().into_owned(),
        age_ms: keys.now_ms().saturating_sub(reading::latest(&cell.live).millis()),
    });
    Ok(notes.collect())
}

fn remove(names: Vec<ByteString>, keys: &mut Keys<'_, '_>) -> Done {
    keys.write_hidden(HIDDEN_KEY, &Write::Remove(CellKind::Note, names))?;
    Ok(Reply::ok())
}

/// Executes an encoded call on keys that go by their stored names.
pub(crate) fn execute(call: &[u8], keys: &mut Keys<'_, '_>, node: &Host) -> Done {
    match decode(call)? {
        RenameCall::Take(parcel) => take(&parcel, keys, node),
        RenameCall::Load(id) => {
            let dump: Vec<u8> =
                notes(&id.name(PIECE, b"").0, u32::MAX, keys)?.into_iter().flat_map(|note| note.value).collect();
            Ok(if dump.is_empty() { Reply::Null } else { Reply::bulk(dump) })
        }
        RenameCall::Deliver { until_ms, .. } if keys.now_ms() > until_ms => {
            Ok(Reply::error("TRYAGAIN the rename has taken too long"))
        }
        RenameCall::Deliver { mut parcel, dump, goes_back, is_recovery, .. } => {
            // A late delivery must not replace what clients have written since, so the rename is undone instead.
            parcel.absent_only |=
                is_recovery && !goes_back && is_written_since(&parcel.to.0, parcel.id.time_ms(), keys)?;
            deliver(&parcel, &decode(&dump.0)?, goes_back, keys, node)
        }
        RenameCall::Drop(id) => {
            let pieces = notes(&id.name(PIECE, b"").0, u32::MAX, keys)?.into_iter().map(|note| note.name);
            remove(pieces.chain([id.name(PARCEL, b"")]).collect(), keys)
        }
        RenameCall::List => Ok(Reply::bulk(encode(&list(keys)?).0)),
        RenameCall::HasAny(ids) => {
            for id in ids {
                if !notes(&id.name(PARCEL, b"").0, 1, keys)?.is_empty() {
                    return Ok(Reply::Integer(1));
                }
            }
            Ok(Reply::Integer(0))
        }
        RenameCall::RemoveReceipts(ids) => {
            remove(ids.iter().flat_map(|id| [id.name(RECEIPT, &[0]), id.name(RECEIPT, &[1])]).collect(), keys)
        }
    }
}

fn take(parcel: &Parcel, keys: &mut Keys<'_, '_>, node: &Host) -> Done {
    let Some(dump) = Dump::of(&keys.read(&parcel.from.0, &Read::All)?) else { return Ok(Reply::Null) };
    if let Err(refused) = dump.check(Namespace::split(&parcel.to.0).1, node) {
        return Ok(refused);
    }
    let dump = encode(&dump).0;
    let pieces = dump
        .chunks(PIECE_BYTES)
        .zip(0_u32..)
        .map(|(piece, number)| (parcel.id.name(PIECE, &number.to_be_bytes()), piece.into()));
    let notes = pieces.chain([(parcel.id.name(PARCEL, b""), encode(parcel))]).collect();
    make_way(&parcel.from.0, keys)?;
    keys.note(&parcel.from.0, parcel.events()[0]);
    keys.write_hidden(HIDDEN_KEY, &Write::Put(CellKind::Note, notes))?;
    types::state(node).has_renamed.store(true, Relaxed);
    Ok(Reply::bulk(dump))
}

fn is_written_since(key: &[u8], time_ms: u64, keys: &Keys<'_, '_>) -> Result<bool, Failure> {
    Ok(keys.read(key, &Read::All)?.cells.iter().any(|(_, cell)| reading::latest(&cell.live).millis() >= time_ms))
}

fn deliver(parcel: &Parcel, dump: &Dump, goes_back: bool, keys: &mut Keys<'_, '_>, node: &Host) -> Done {
    let key = &parcel.recipient(goes_back).0;
    let name = parcel.id.name(RECEIPT, &[goes_back.into()]);
    let exists = keys.read(key, &Read::Summary)?.kind.is_some();
    let is_stored = match notes(&name.0, 1, keys)?.pop() {
        Some(receipt) => decode::<(PartitionId, bool)>(&receipt.value)?.1,
        None if exists && parcel.absent_only && !goes_back => false,
        None => {
            events::around_call(parcel.events()[1], key, keys, node, |keys| {
                if exists && goes_back { put_back::merge(dump, key, keys) } else { dump.restore(key, keys) }
                    .map(|()| Reply::ok())
            })?;
            true
        }
    };
    // Each attempt renews the receipt, as another may be on its way.
    keys.write_hidden(HIDDEN_KEY, &Write::Put(CellKind::Note, vec![(name, encode(&(parcel.partition, is_stored)))]))?;
    types::state(node).has_renamed.store(true, Relaxed);
    Ok(Reply::Integer(is_stored.into()))
}

fn list(keys: &Keys<'_, '_>) -> Result<Leftovers, Failure> {
    let (parcels, receipts) = (notes(&[PARCEL], MAX_LISTED, keys)?, notes(&[RECEIPT], MAX_LISTED, keys)?);
    let mut leftovers = Leftovers { has_any: !parcels.is_empty() || !receipts.is_empty(), ..Leftovers::default() };
    for parcel in parcels.iter().filter(|note| note.age_ms > ABANDONED_MS) {
        leftovers.parcels.push(decode(&parcel.value)?);
    }
    for receipt in receipts.iter().filter(|note| note.age_ms > 2 * DELIVERY_MS) {
        leftovers.receipts.push((decode(&receipt.name.0[1..])?, decode(&receipt.value)?));
    }
    Ok(leftovers)
}
