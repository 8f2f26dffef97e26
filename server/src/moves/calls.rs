//! The steps of a [transfer](super::transfer) on a partition's coordinator. Keys go by their stored names, and no keyspace event is notified.

use std::time::Duration;

use replica::{
    ByteString, Cargo, CellId, CellKind, Context, Failure, Keys, Namespace, Operation, PartitionId, Read, Retraction,
    Write,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::base::resp::Reply;
use crate::cluster::slots::protocol::{Period, encode};
use crate::moves::ledger::{self, Gains, Ledger, Names, Receipt, Removal, Removals, Scope, Stamp};
use crate::moves::writers::label_writers;
use crate::moves::{self, groups, loans};
use crate::pipeline::Host;
use crate::pipeline::group::call::Call;

/// The keys that one call looks at, and the loans that it lists.
const LISTED_KEYS: usize = 1_024;
const LISTED_LOANS: u32 = 256;
/// A listing that reads from disk is slow, and each of the calls by which a client's command fetches its keys waits for one.
const LIST_TIME: Duration = Duration::from_millis(2);
const LIST_STEP_KEYS: usize = 64;
const LISTED_RETRACTION_BYTES: usize = 32 * 1024;

/// A page of one key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Piece {
    pub(crate) removal: Removal,
    pub(crate) page: Cargo,
    groups: Vec<groups::Progress>,
    retractions: Vec<Retraction>,
}

impl Piece {
    pub(crate) fn is_empty(&self) -> bool {
        self.removal.cells.is_empty() && self.removal.retractions.is_empty()
    }
}

/// The result of a probe: the ledger's state, and those of the keys that the partition stores.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Probed {
    pub(crate) stamp: Stamp,
    pub(super) has_receipt: bool,
    pub(crate) found: Vec<ByteString>,
}

/// A partition's transfer records that still need cleanup.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Remains {
    pub(super) has_receipt: bool,
    pub(super) has_void_receipt: bool,
    pub(super) has_gains: bool,
    pub(super) loans: Vec<loans::Loan>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum TransferCall {
    /// Returns some strays after a name, and the name to go on from.
    List(Option<ByteString>),
    /// Returns [`Probed`], for the receipts of a scope and for these keys.
    Probe(Scope, Vec<ByteString>),
    /// Returns a [`Piece`] of each of the first few keys. The first starts after a cell, and only the last can be partial. Returns `None` if
    /// the partition has received any of them and still has the receipt, unless they are to be borrowed.
    Export {
        names: Vec<ByteString>,
        after: Option<CellId>,
        max_bytes: usize,
        is_loan: bool,
    },
    /// Returns [`Remains`].
    Inspect,
    /// Returns the number of keys of a database, less its [`Gains`].
    Count(Namespace),
    /// Stores pieces with a receipt, unless any may have been delivered since the stamp. Returns whether it did.
    Deliver {
        id: u64,
        source: PartitionId,
        stamp: Stamp,
        pieces: Vec<Piece>,
    },
    Remove(Removals),
    DropReceipt(u64),
    /// Decides which receipts are void. Returns their ids, and the valid receipts of a scope.
    Decide(Scope),
    /// Undoes the delivery of a void receipt.
    Undo(u64),
    Borrow(PartitionId, Vec<Piece>),
    EndLoans(Vec<loans::Loan>),
    DropGains,
    /// Returns some retractions after a name.
    Retractions(ByteString),
    /// Applies some retractions, and removes those with these names.
    EndRetractions(Vec<Retraction>, Vec<ByteString>),
}

impl TransferCall {
    pub(crate) fn to_operation(&self, period: Period) -> Operation {
        let call = Call::Transfer(encode(&(period, self)).into()).encode();
        match self {
            Self::List(_)
            | Self::Probe(..)
            | Self::Export { .. }
            | Self::Inspect
            | Self::Count(_)
            | Self::Retractions(_) => Operation::Read(Read::Call(call)),
            _ => Operation::Write(Write::Call(call)),
        }
    }
}

/// Returns the operation whose integer replies from all partitions add up to the size of a database in transit.
pub(crate) fn count_operation(database: Namespace, node: &Host) -> Operation {
    TransferCall::Count(database).to_operation(node.slots.known().state.period())
}

fn try_again(why: &str) -> Failure {
    Failure::Application(format!("TRYAGAIN {why}").into())
}

/// Executes an encoded call.
pub(crate) fn execute(call: &[u8], keys: &mut Keys<'_, '_>, node: &Host) -> Result<Reply, Failure> {
    let (period, call): (Period, TransferCall) = ledger::decode(call)?;
    if period.rules != node.slots.known().state.ballot() {
        return Err(try_again("a coordinator has other slot rules"));
    }
    let result = match call {
        TransferCall::List(after) => encode(&list(after, keys, node)?),
        TransferCall::Probe(scope, names) => encode(&probe(scope, names, keys)?),
        TransferCall::Export { names, after, max_bytes, is_loan } => {
            let pieces =
                (is_loan || may_export(&names, keys)?).then(|| export(names, after, max_bytes, is_loan, keys, node));
            encode(&pieces.transpose()?)
        }
        TransferCall::Inspect => encode(&inspect(keys)?),
        TransferCall::Count(database) => {
            let count = keys.census(false)?[database.index()].keys as i64;
            return Ok(Reply::Integer(count.saturating_sub(Gains::read(period, keys)?.keys[database.index()])));
        }
        TransferCall::Deliver { id, source, stamp, pieces } => {
            let receipt = Receipt { id, source, removals: Vec::new(), dots: Context::new() };
            encode(&counting(period, keys, |gains, keys| deliver(receipt, stamp, pieces, gains, keys, node))?)
        }
        TransferCall::Remove(removals) => {
            encode(&counting(period, keys, |gains, keys| remove(&removals, gains, keys, node))?)
        }
        TransferCall::DropReceipt(id) => encode(&ledger::remove_receipt(id, keys)?),
        TransferCall::Decide(scope) => encode(&decide(scope, keys)?),
        TransferCall::Undo(id) => encode(&undo(id, keys)?),
        TransferCall::Borrow(source, pieces) => {
            encode(&counting(period, keys, |gains, keys| borrow(source, pieces, gains, keys, node))?)
        }
        TransferCall::EndLoans(all) => {
            encode(&all.iter().try_for_each(|loan| loans::end(&loan.name.0, &loan.cell, keys))?)
        }
        TransferCall::DropGains => encode(&Gains::remove(keys)?),
        TransferCall::Retractions(after) => encode(&keys.retractions_after(&after.0, LISTED_RETRACTION_BYTES)?),
        TransferCall::EndRetractions(applied, names) => {
            applied.iter().try_for_each(|retraction| keys.retract(retraction))?;
            for retraction in &applied {
                keys.rejoin_ttls(retraction)?;
                groups::rejoin(retraction, keys, node)?;
            }
            encode(&keys.remove_retractions(names)?)
        }
    };
    keys.take_notes();
    Ok(Reply::bulk(result))
}

fn counting<T>(
    period: Period,
    keys: &mut Keys<'_, '_>,
    work: impl FnOnce(&mut Gains, &mut Keys<'_, '_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut gains = Gains::read(period, keys)?;
    let result = work(&mut gains, keys)?;
    gains.write(keys).map(|()| result)
}

/// Lists strays in steps, until it has looked at enough keys or its time is over.
fn list(
    mut after: Option<ByteString>,
    keys: &Keys<'_, '_>,
    node: &Host,
) -> Result<(Vec<ByteString>, Option<ByteString>), Failure> {
    let is_stray = |name: &[u8]| moves::state(node).strays.is_stray(name, keys.partition(), &node.slots.known());
    let began = Instant::now();
    let mut strays = Vec::new();
    for _ in 0..LISTED_KEYS / LIST_STEP_KEYS {
        let names;
        (names, after) = keys.exportable_keys(after.as_ref().map(|name| &name.0[..]), LIST_STEP_KEYS, &is_stray)?;
        strays.extend(names);
        if after.is_none() || began.elapsed() > LIST_TIME {
            break;
        }
    }
    Ok((strays, after))
}

fn probe(scope: Scope, names: Vec<ByteString>, keys: &Keys<'_, '_>) -> Result<Probed, Failure> {
    let ledger = Ledger::read(keys)?;
    let mut found = Vec::new();
    for name in names {
        if keys.is_exportable(&name.0)? {
            found.push(name);
        }
    }
    Ok(Probed { stamp: ledger.stamp, has_receipt: ledger.has_receipt_in(scope), found })
}

fn inspect(keys: &Keys<'_, '_>) -> Result<Remains, Failure> {
    let ledger = Ledger::read(keys)?;
    Ok(Remains {
        has_receipt: ledger.has_receipt_in(Scope::ALL),
        has_void_receipt: !ledger.void_ids().is_empty(),
        has_gains: Gains::are_stored(keys)?,
        loans: loans::list(LISTED_LOANS, keys)?,
    })
}

/// A copy must not move on while its original is still at the source.
fn may_export(names: &[ByteString], keys: &Keys<'_, '_>) -> Result<bool, Failure> {
    if !loans::list(1, keys)?.is_empty() {
        return Err(try_again("a partition still has copies from a netsplit"));
    }
    Ok(!Ledger::read(keys)?.has_receipt_in(Scope { source: None, names: Names::of(names) }))
}

fn export(
    names: Vec<ByteString>,
    mut after: Option<CellId>,
    max_bytes: usize,
    is_loan: bool,
    keys: &Keys<'_, '_>,
    node: &Host,
) -> Result<Vec<Piece>, Failure> {
    let mut pieces = Vec::new();
    let mut bytes = 0;
    for name in names {
        let retractions = if is_loan { Vec::new() } else { keys.retractions_of(&name.0, max_bytes)? };
        let retracted_bytes: usize = retractions.iter().map(Retraction::size_bytes).sum();
        bytes += retracted_bytes;
        // The cells follow the last retraction.
        let may_retract_more = retracted_bytes >= max_bytes.max(1);
        let mut page =
            if may_retract_more { Cargo::default() } else { keys.export(&name.0, after.take().as_ref(), max_bytes)? };
        // Each change repeats the key.
        bytes += page.size_bytes() + page.cells.len() * name.0.len();
        let is_partial = may_retract_more || page.next.is_some();
        let cells = page.removals();
        label_writers(node, &name.0, keys.partition(), &mut page, keys.has_type_conflict(&name.0)?);
        let groups = groups::export(&name.0, &mut page, keys, node)?;
        let removal =
            Removal { name, cells, is_partial, retractions: retractions.iter().map(Retraction::name).collect() };
        pieces.push(Piece { removal, page, groups, retractions });
        if is_partial || bytes >= max_bytes {
            break;
        }
    }
    Ok(pieces)
}

fn deliver(
    mut receipt: Receipt,
    stamp: Stamp,
    pieces: Vec<Piece>,
    gains: &mut Gains,
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Result<bool, Failure> {
    let source = receipt.source;
    let scope = Scope { source: Some(source), names: Names::of(pieces.iter().map(|piece| &piece.removal.name)) };
    let mut ledger = Ledger::read(keys)?;
    if ledger.has_delivery_since(stamp, scope) || ledger.has_receipt_in(scope) {
        return Ok(false);
    }
    let has_loans = !loans::list(1, keys)?.is_empty();
    for Piece { removal, page, groups, retractions } in pieces {
        let name = &removal.name.0;
        for retraction in &retractions {
            // A void delivery does not undo this. It is kept for entries that are still on their way from a third partition.
            keys.retract(retraction)?;
            keys.put_retraction(retraction)?;
        }
        let import_cells = |page, keys: &mut Keys<'_, '_>| {
            if has_loans { loans::import_instead(source, name, page, keys) } else { keys.import(name, &page) }
        };
        receipt
            .dots
            .union(&gains.count(name, keys, |keys| groups::import(name, page, &groups, keys, node, import_cells))?);
        receipt.removals.push(removal);
    }
    ledger.add(scope, &receipt, keys).map(|()| true)
}

fn borrow(
    source: PartitionId,
    pieces: Vec<Piece>,
    gains: &mut Gains,
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Result<(), Failure> {
    for Piece { removal, page, groups, .. } in pieces {
        let name = &removal.name.0;
        let import_cells = |page, keys: &mut Keys<'_, '_>| loans::borrow(source, name, page, keys);
        gains.count(name, keys, |keys| groups::import(name, page, &groups, keys, node, import_cells))?;
    }
    Ok(())
}

fn remove(removals: &[Removal], gains: &mut Gains, keys: &mut Keys<'_, '_>, node: &Host) -> Result<(), Failure> {
    for Removal { name, cells, is_partial, retractions } in removals {
        if !retractions.is_empty() {
            keys.remove_retractions(retractions.clone())?;
        }
        if *is_partial && cells.iter().any(|(cell, _)| cell.kind == CellKind::Entry) {
            groups::detach(&name.0, cells, keys, node)?;
        }
        gains.count(&name.0, keys, |keys| keys.remove_exported(&name.0, cells))?;
    }
    Ok(())
}

fn decide(scope: Scope, keys: &mut Keys<'_, '_>) -> Result<(Vec<u64>, Vec<Receipt>), Failure> {
    let mut ledger = Ledger::read(keys)?;
    ledger.write(keys)?;
    let mut valid = Vec::new();
    for id in ledger.valid_ids_in(scope) {
        valid.extend(ledger::receipt(id, keys)?);
    }
    Ok((ledger.void_ids(), valid))
}

fn undo(id: u64, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    let Some(receipt) = ledger::receipt(id, keys)? else { return Ok(()) };
    for Removal { name, cells, .. } in receipt.removals {
        for cell in cells.into_iter().map(|(cell, _)| cell).chain([CellId::deadline()]) {
            keys.undo_import(&name.0, &cell, &receipt.dots)?;
        }
    }
    ledger::remove_receipt(id, keys)
}
