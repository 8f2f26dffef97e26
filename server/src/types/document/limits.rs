//! The limits on the size and depth of a document.

use serde_json::Value;

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::types::document;

/// Parses a value for a document.
pub(crate) fn parse_json(text: &[u8], node: &Host) -> Result<Value, Reply> {
    check_document(text.len(), node)?;
    let value = serde_json::from_slice(text).map_err(|why| Reply::error(format!("ERR invalid JSON: {why}")))?;
    let (bytes, depth) = document::measure(&value);
    if depth > crdt::MAX_DEPTH.into() {
        return Err(Reply::error(format!("ERR a document nests at most {} levels deep", crdt::MAX_DEPTH)));
    }
    check_document(bytes, node).map(|()| value)
}

/// Refuses, before any work, to add more to a document than it may hold.
pub(crate) fn check_document(bytes: usize, node: &Host) -> Result<(), Reply> {
    let limit = node.config.max_document_bytes.get();
    if bytes as u64 <= limit { Ok(()) } else { Err(Reply::error(format!("ERR {}", document::too_large(bytes, limit)))) }
}
