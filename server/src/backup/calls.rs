//! Executes the calls of a [snapshot](crate::backup::snapshot) on a partition's coordinator.

use replica::{ByteString, CellKind, Failure, Keys, Namespace, PartitionId, StoreError};

use crate::backup;
use crate::backup::frozen::{MAX_SNAPSHOTS, MAX_SNAPSHOTS_IF_RESTRICTED};
use crate::backup::snapshot::{KeyCounts, SNAPSHOT_LOST, SnapshotCall};
use crate::base::glob;
use crate::base::resp::Reply;
use crate::cluster::slots::protocol::encode;
use crate::pipeline::Host;
use crate::pipeline::group::cross_slot::{Cell, Page};
use crate::types::cells;
use crate::types::document::Documents;

/// A scan looks at this many keys, and ends at the first that takes it to this size or number of cells.
const SCAN_KEYS: usize = 256;
const SCAN_BYTES: usize = 256 * 1024;
const SCAN_CELLS: usize = 2_000;

/// Keys by their stored names with their first pages, and the name to go on from.
pub(super) type Scanned = (Vec<(ByteString, Page)>, Option<ByteString>);

pub(crate) fn execute(call: &[u8], keys: &Keys<'_, '_>, node: &Host) -> Result<Reply, Failure> {
    let (id, call) = postcard::from_bytes(call).map_err(|_| Failure::NotUnderstood)?;
    let read = |read: &dyn Fn(&mut Keys<'_, '_>) -> Result<Vec<u8>, Failure>| {
        let lost = || match backup::state(node).frozen.end_reason(id) {
            Some(reason) => Failure::Application(reason.into()),
            None => {
                Failure::Application(format!("{SNAPSHOT_LOST}, as a node has come or gone, or it was not used").into())
            }
        };
        let held = backup::state(node).frozen.get(id, keys.partition()).ok_or_else(lost)?;
        let (frozen, store) = &mut *held.lock();
        frozen.read(store, read)
    };
    Ok(Reply::bulk(match call {
        SnapshotCall::Freeze { is_restricted } => encode(&freeze(id, is_restricted, keys, node)?),
        SnapshotCall::Scan { database, pattern, after } => {
            let is_wanted = |name: &[u8]| {
                let (of, key) = Namespace::split(name);
                of == database && pattern.as_ref().is_none_or(|pattern| glob::matches(&pattern.0, key))
            };
            read(&|frozen| Ok(encode(&scan(after.as_ref(), &is_wanted, frozen, node)?)))?
        }
        SnapshotCall::Export(name, kind, cell) => {
            read(&|frozen| Ok(encode(&export(&name.0, Some((kind, &cell.0)), frozen, node)?)))?
        }
        SnapshotCall::Renew => encode(&backup::state(node).frozen.get(id, keys.partition()).is_some()),
        SnapshotCall::Release => encode(&backup::state(node).frozen.release(id)),
    }))
}

fn freeze(
    id: u64,
    is_restricted: bool,
    keys: &Keys<'_, '_>,
    node: &Host,
) -> Result<Vec<(PartitionId, KeyCounts)>, Failure> {
    let max_open = if is_restricted { MAX_SNAPSHOTS_IF_RESTRICTED } else { MAX_SNAPSHOTS };
    let store = node.disk.snapshot().map_err(StoreError::from)?;
    let partitions = if keys.has_all_partitions() { PartitionId::all().collect() } else { vec![keys.partition()] };
    let mut counts = Vec::new();
    for partition in partitions {
        if !keys.enter(partition)? {
            return Err(Failure::NotOfOneKey);
        }
        if keys.clock().is_empty() {
            continue;
        }
        counts.push((partition, keys.census(false)?.map(|count| count.keys)));
        if !backup::state(node).frozen.add(id, partition, keys.freeze(), store.clone(), max_open) {
            return Err(Failure::Application(format!("ERR a node has {max_open} snapshots open already").into()));
        }
    }
    Ok(counts)
}

fn export(
    name: &[u8],
    after: Option<(CellKind, &[u8])>,
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Result<Page, Failure> {
    // The node's cache may have a later state of a document.
    cells::export_with(name, after, keys, node, &Documents::default())
}

fn scan(
    after: Option<&ByteString>,
    is_wanted: &dyn Fn(&[u8]) -> bool,
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Result<Scanned, Failure> {
    let (names, next) = keys.exportable_keys(after.map(|name| &name.0[..]), SCAN_KEYS, is_wanted)?;
    let mut found = Vec::new();
    let (mut bytes, mut cells) = (0, 0);
    for name in names {
        let page = export(&name.0, None, keys, node)?;
        keys.set_charged_bytes(0)?;
        bytes += page.cells.iter().map(Cell::size_bytes).sum::<usize>();
        cells += page.cells.len();
        found.push((name.clone(), page));
        if bytes >= SCAN_BYTES || cells >= SCAN_CELLS {
            return Ok((found, Some(name)));
        }
    }
    Ok((found, next))
}
