//! Copies of keys in transit, for the clients of nodes that have no majority.
//!
//! Such a node cannot move a key, because the majority may move it too. It *borrows* the cells: it copies them and leaves the source as
//! it is. The copies are removed when the real delivery has arrived, and what clients have written beside them stays.
//!
//! ```text
//! 'b' hash of key and cell    postcard(Loan)
//! ```

use replica::{ByteString, Cargo, CellId, CellKind, Context, Failure, Keys, PartitionId, Read};
use serde::{Deserialize, Serialize};

use crate::cluster::slots::protocol::encode;
use crate::moves::ledger::{read_note, read_notes, remove_note, write_note};

const LOAN: &[u8] = b"b";

/// A borrowed cell.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Loan {
    pub(crate) source: PartitionId,
    pub(crate) name: ByteString,
    pub(crate) cell: CellId,
    /// Its dots at the source, and those of the copy.
    original: Context,
    copy: Context,
}

fn note_name(name: &[u8], cell: &CellId) -> Vec<u8> {
    [LOAN, &xxhash_rust::xxh3::xxh3_128(&encode(&(name, cell))).to_be_bytes()].concat()
}

pub(crate) fn list(count: u32, keys: &Keys<'_, '_>) -> Result<Vec<Loan>, Failure> {
    read_notes(&Read::prefix(CellKind::Note, LOAN, count), keys)
}

/// Copies the cells that are neither delivered nor borrowed.
pub(crate) fn borrow(
    source: PartitionId,
    name: &[u8],
    mut page: Cargo,
    keys: &mut Keys<'_, '_>,
) -> Result<(), Failure> {
    let mut loans = Vec::new();
    for cell in std::mem::take(&mut page.cells) {
        let comes_again = cell.id.kind == CellKind::Deadline && page.next.is_some();
        if comes_again || !read_note::<Loan>(&note_name(name, &cell.id), keys)?.is_empty() {
            continue;
        }
        let original = cell.state.live.dots().copied().collect();
        loans.push(Loan { source, name: name.into(), cell: cell.id.clone(), original, copy: Context::new() });
        if !crdt::reading::is_present(&keys.stored_cell(name, &cell.id)?.live) {
            page.cells.push(cell);
        }
    }
    let dots = keys.import(name, &page)?;
    for mut loan in loans {
        loan.copy = keys.stored_cell(name, &loan.cell)?.live.dots().filter(|dot| dots.contains(dot)).copied().collect();
        write_note(&note_name(name, &loan.cell), &loan, keys)?;
    }
    Ok(())
}

/// Imports a page in place of its borrowed cells. It leaves out the entries whose copies a client has replaced or removed.
pub(super) fn import_instead(
    source: PartitionId,
    name: &[u8],
    mut page: Cargo,
    keys: &mut Keys<'_, '_>,
) -> Result<Context, Failure> {
    for cell in &mut page.cells {
        let live = keys.stored_cell(name, &cell.id)?.live;
        for loan in read_note::<Loan>(&note_name(name, &cell.id), keys)? {
            if loan.source == source && !loan.copy.is_empty() && !live.dots().any(|dot| loan.copy.contains(dot)) {
                cell.state.live.retain(|dot, _| !loan.original.contains(dot));
            }
        }
    }
    let dots = keys.import(name, &page)?;
    for (cell, _) in page.removals() {
        end(name, &cell, keys)?;
    }
    Ok(dots)
}

/// Removes the borrowed copies of a cell.
pub(crate) fn end(name: &[u8], cell: &CellId, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    // The borrowed TTL of a string would otherwise be taken for a client's, and pass to the delivered value.
    if cell.kind == CellKind::Value {
        end(name, &CellId::deadline(), keys)?;
    }
    let note = note_name(name, cell);
    for loan in read_note::<Loan>(&note, keys)? {
        keys.undo_import(name, cell, &loan.copy)?;
    }
    remove_note(&note, keys)
}
