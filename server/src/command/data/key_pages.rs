//! Pages of all keys of a partition, empty streams included.

use replica::{ByteString, CellKind, Failure, Found, KeyHash, Keys, Operation, Read};

use crate::command::data::conflicts::first_place;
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
    let page = keys.page_of_conflicts(from, count, &|key, known_place| first_place(key, known_place, keys, node))?;
    // Writing into memory does not fail for such types.
    Ok(Reply::bulk(postcard::to_allocvec(&page).unwrap_or_default()))
}

/// Decodes the page in the coordinator's answer.
pub(crate) fn decode_page(found: &Found) -> Result<Page, Reply> {
    let page = match call::decode_reply(&found.said.0) {
        Reply::Bulk(page) => postcard::from_bytes(&page).ok(),
        _ => None,
    };
    page.ok_or_else(|| Reply::error("ERR cannot decode the coordinator's page of keys"))
}
