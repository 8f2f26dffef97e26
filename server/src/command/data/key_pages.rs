//! Pages of all keys of a partition, empty streams included.

use std::collections::BTreeSet;

use replica::{ByteString, CellKind, Failure, Found, KeyHash, Keys, Operation, Read};

use crate::cold;
use crate::node::Node;
use crate::request::call::{self, Call};
use crate::resp::Reply;

/// Keys with their types, and where the next page begins.
type Page = (Vec<(ByteString, CellKind)>, Option<KeyHash>);

/// Returns the operation that asks a partition for a page of `DOT.KEYS`.
pub(crate) fn page_operation(from: KeyHash, count: u32) -> Operation {
    Operation::Read(Read::Call(Call::AllKeys(from, count).encode()))
}

/// Answers [`page_operation`] at the coordinator.
pub(crate) fn page_of_all_keys(from: KeyHash, count: u32, keys: &Keys<'_, '_>) -> Result<Reply, Failure> {
    // Writing into memory does not fail for such types.
    Ok(Reply::bulk(postcard::to_allocvec(&keys.page_with_notes(from, count)?).unwrap_or_default()))
}

/// Returns the operation that asks a partition for a page of `DOT.CONFLICTS`.
pub(crate) fn conflicts_operation(from: KeyHash, count: u32) -> Operation {
    Operation::Read(Read::Call(Call::Conflicts(from, count).encode()))
}

/// Answers [`conflicts_operation`] at the coordinator.
pub(crate) fn page_of_conflicts(from: KeyHash, count: u32, keys: &Keys<'_, '_>, node: &Node) -> Result<Reply, Failure> {
    let (all, next) = keys.page(from, count, false)?;
    let with_siblings: BTreeSet<ByteString> =
        cold::collect(keys.page(from, count, true)?.0.into_iter().map(|(key, _)| key));
    let (held_bytes, mut page) = (keys.charged_bytes(), Vec::new());
    for (key, kind) in all {
        let has_conflict = match kind {
            CellKind::Document if keys.read(&key.0, &Read::Summary)?.kinds_present == 1 => {
                !node.document(&key.0, keys)?.hub.paths_with_conflicts().is_empty()
            }
            _ => with_siblings.contains(&key),
        };
        keys.set_charged_bytes(held_bytes)?;
        page.extend(has_conflict.then_some((key, kind)));
    }
    // Writing into memory does not fail for such types.
    Ok(Reply::bulk(postcard::to_allocvec(&(page, next)).unwrap_or_default()))
}

/// Decodes the page in the coordinator's answer.
pub(crate) fn decode_page(found: &Found) -> Result<Page, Reply> {
    let page = match call::decode_reply(&found.said.0) {
        Reply::Bulk(page) => postcard::from_bytes(&page).ok(),
        _ => None,
    };
    page.ok_or_else(|| Reply::error("ERR cannot decode the coordinator's page of keys"))
}
