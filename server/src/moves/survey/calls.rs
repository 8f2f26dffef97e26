//! Executes the calls that survey a slot move, and those of release 0.3.0, on a partition's coordinator. They notify no keyspace events.

use replica::{ByteString, CellKind, KeyHash, Keys, Write};

use crate::base::resp::Reply;
use crate::cluster::slots::protocol::{Ballot, encode};
use crate::pipeline::Host;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::group::cross_slot::{Page, SlotCall};
use crate::types::cells;

/// The keys that one call looks at.
const PAGE_KEYS: u32 = 256;
/// An export ends at the first key that takes it beyond these.
const EXPORT_CELLS: usize = 1_000;
const EXPORT_BYTES: usize = 512 * 1024;
/// A sweep ends at the first key that takes it beyond this many events.
const SWEEP_EVENTS: usize = 4_096;

/// Executes an encoded call on keys that go by their stored names.
pub(crate) fn execute(call: &[u8], keys: &mut Keys<'_, '_>, node: &Host) -> Done {
    let result = match postcard::from_bytes(call).map_err(|_| replica::Failure::NotUnderstood)? {
        SlotCall::List(change, from) => {
            let (page, next) = keys.page_with_notes(from, PAGE_KEYS)?;
            let leaves =
                |name: &ByteString| change.from.partition(&name.0) == keys.partition() && change.moves(&name.0);
            encode(&(page.into_iter().map(|(name, _)| name).filter(leaves).collect::<Vec<_>>(), next))
        }
        SlotCall::Export(names, after) => encode(&export(&names, after, keys, node)?),
        SlotCall::Import(..) => return Err(superseded()),
        SlotCall::Sweep(ballot, from) => encode(&sweep(ballot, from, keys, node)?),
    };
    keys.take_notes();
    Ok(Reply::bulk(result))
}

fn export(
    names: &[ByteString],
    mut after: Option<(CellKind, ByteString)>,
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Result<Vec<Page>, Refused> {
    let (mut pages, mut cells, mut bytes) = (Vec::new(), 0, 0);
    for name in names {
        let after = after.take();
        let page = cells::export(&name.0, after.as_ref().map(|(kind, name)| (*kind, &name.0[..])), keys, node)?;
        cells += page.cells.len();
        bytes += page.cells.iter().map(|cell| cell.size_bytes()).sum::<usize>();
        let is_last = page.has_more || cells >= EXPORT_CELLS || bytes >= EXPORT_BYTES;
        pages.push(page);
        if is_last {
            break;
        }
    }
    Ok(pages)
}

fn superseded() -> Refused {
    Reply::error("ERR a coordinator knows another state of the move").into()
}

fn sweep(ballot: Ballot, from: KeyHash, keys: &mut Keys<'_, '_>, node: &Host) -> Result<Option<KeyHash>, Refused> {
    let (mut page, next) = keys.page_with_notes(from, PAGE_KEYS)?;
    let state = node.slots.known().two_phase.clone();
    if state.unswept() != Some(ballot) || state.proposals.iter().any(|proposal| state.is_undecided(proposal)) {
        return Err(superseded());
    }
    page.retain(|(name, _)| node.slots.is_leftover(&name.0, keys.partition()));
    for (name, _) in page {
        keys.with_intent(replica::Intent::Upkeep, |keys| keys.apply(&name.0, &Write::RemoveKey))?;
        if keys.events() > SWEEP_EVENTS {
            return Ok(Some(from));
        }
    }
    Ok(next)
}
