//! Lists or removes pages of all keys of a partition, empty streams included.

use replica::{ByteString, CellKind, Failure, Found, KeyHash, Keys, Namespace, Operation, Read, Write};

use crate::base::resp::Reply;
use crate::pipeline::group::call::{self, Call};

/// Keys with their types, and where the next page begins.
type Page = (Vec<(ByteString, CellKind)>, Option<KeyHash>);

/// Returns the operation that asks a partition for a page of `DOT.KEYS`.
pub(crate) fn page_operation(from: KeyHash, count: u32) -> Operation {
    Operation::Read(Read::Call(Call::AllKeys(from, count).encode()))
}

/// Answers [`page_operation`] at the coordinator.
pub(crate) fn page_of_all_keys(from: KeyHash, count: u32, keys: &Keys<'_, '_>) -> Result<Reply, Failure> {
    // Writing into memory does not fail for such types.
    Ok(Reply::bulk(postcard::to_vec(&keys.page_with_notes(from, count)?).unwrap_or_default()))
}

/// Returns the operation that asks a partition for a page of `DOT.CONFLICTS`.
pub(crate) fn conflicts_operation(from: KeyHash, count: u32) -> Operation {
    Operation::Read(Read::Call(Call::Conflicts(from, count).encode()))
}

/// Decodes the page in the coordinator's answer.
pub(crate) fn decode_page(found: &Found) -> Result<Page, Reply> {
    let page = match call::decode_reply(&found.said.0) {
        Reply::Bulk(page) => postcard::from_bytes(&page).ok(),
        _ => None,
    };
    page.ok_or_else(|| Reply::error("ERR cannot decode the coordinator's page of keys"))
}

/// Removes a page of the keys of a database, or of all. Replies with the start of the next, if there is one.
pub(crate) fn remove_page(
    database: Option<Namespace>,
    from: KeyHash,
    keys: &mut Keys<'_, '_>,
) -> Result<Reply, Failure> {
    /// Other clients wait for one page.
    const PAGE_KEYS: u32 = 256;
    let (page, next) = keys.page_with_notes(from, PAGE_KEYS)?;
    for (name, _) in page.iter().filter(|(name, _)| database.is_none_or(|it| it == Namespace::split(&name.0).0)) {
        keys.apply(&name.0, &Write::RemoveKey)?;
    }
    Ok(next.map(|KeyHash(hash)| hash.cast_signed()).into())
}
