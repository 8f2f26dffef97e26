//! Size limits on keys, members and values.

use replica::{ByteString, Capabilities};
use serde_json::Value;

use crate::config::MAX_NAME_BYTES;
use crate::glob::MAX_PATTERN_BYTES;
use crate::keyspace::document;
use crate::keyspace::dump::{Contents, Dump};
use crate::keyspace::stream::{self, group};
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::resp::Reply;

/// The limit on a key's length times the number of cells that one command writes.
pub(super) const CELLS_TIMES_KEY_BYTES: usize = 32 * 1024 * 1024;

/// Checks the length of a key, channel, consumer group or consumer.
pub(crate) fn check_name(node: &Node, name: &[u8]) -> Result<(), Reply> {
    check_length(name, node.config.max_key_bytes.get())
}

pub(super) fn check_length(name: &[u8], limit: u64) -> Result<(), Reply> {
    if name.len() as u64 <= limit {
        return Ok(());
    }
    Err(Reply::error(format!(
        "ERR a key, group, consumer or channel of {} bytes is over the limit of {limit} (CONFIG GET max-key-bytes)",
        name.len()
    )))
}

/// Checks the length of a member or field: it may be as long as a value, once every connected node can store that.
pub(crate) fn check_member(node: &Node, member: &[u8]) -> Result<(), Reply> {
    check_value(node, member)?;
    if member.len() as u64 <= MAX_NAME_BYTES || node.peers.all_have(Capabilities::LONG_NAMES) {
        return Ok(());
    }
    Err(Reply::error(format!(
        "ERR a member or field of {} bytes is over the limit of {MAX_NAME_BYTES} while a node of this cluster runs an earlier release: upgrade it first",
        member.len()
    )))
}

pub(crate) fn check_value(node: &Node, value: &[u8]) -> Result<(), Reply> {
    check_value_len(node, value.len())
}

#[inline]
pub(crate) fn check_value_len(node: &Node, len: usize) -> Result<(), Reply> {
    let limit = node.config.max_value_bytes.get();
    if len as u64 <= limit {
        return Ok(());
    }
    Err(Reply::error(format!(
        "ERR a value of {len} bytes is over the limit of {limit} (CONFIG SET max-value-bytes changes it)"
    )))
}

/// Each cell carries its key to the disk and to the other owners: a long key with many cells is refused.
pub(super) fn check_cells(arguments: &Arguments<'_>) -> Result<(), Reply> {
    check_cells_of(arguments.get(1), arguments.len())
}

pub(crate) fn check_cells_of(key: &[u8], cells: usize) -> Result<(), Reply> {
    let key = key.len();
    if key.saturating_mul(cells) <= CELLS_TIMES_KEY_BYTES {
        return Ok(());
    }
    Err(Reply::error(format!(
        "ERR {cells} cells under a key of {key} bytes are too many for one command: write them with several commands"
    )))
}

pub(super) fn checked_members(arguments: &Arguments<'_>, from: usize, node: &Node) -> Result<Vec<ByteString>, Reply> {
    check_cells(arguments)?;
    let checked = arguments.skip(from).map(|name| check_member(node, name).map(|()| ByteString::from(name)));
    checked.collect()
}

pub(super) fn require_documents(node: &Node) -> Result<(), Reply> {
    node.require(Capabilities::DOCUMENTS, "has no JSON documents")
}

/// Parses a value for a document.
pub(super) fn parse_json(text: &[u8], node: &Node) -> Result<Value, Reply> {
    check_document(text.len(), node)?;
    let value = serde_json::from_slice(text).map_err(|why| Reply::error(format!("ERR invalid JSON: {why}")))?;
    let (bytes, depth) = document::measure(&value);
    if depth > crdt::MAX_DEPTH.into() {
        return Err(Reply::error(format!("ERR a document nests at most {} levels deep", crdt::MAX_DEPTH)));
    }
    check_document(bytes, node).map(|()| value)
}

/// Refuses, before any work, to add more to a document than it may hold.
pub(super) fn check_document(bytes: usize, node: &Node) -> Result<(), Reply> {
    let limit = node.config.max_document_bytes.get();
    if bytes as u64 <= limit { Ok(()) } else { Err(Reply::error(format!("ERR {}", document::too_large(bytes, limit)))) }
}

impl Dump {
    /// Checks that the dump may be stored under `key`. Whatever its origin, the limits on client writes apply.
    ///
    /// # Errors
    /// The error reply for the client.
    pub fn check(&self, key: &[u8], node: &Node) -> Result<(), Reply> {
        let check_field =
            |field: &[u8], value: &[u8]| check_member(node, field).and_then(|()| check_value(node, value));
        let mut cells = 1;
        match &self.contents {
            Contents::String(value) => check_value(node, &value.0)?,
            Contents::Set(members) => {
                cells = members.len();
                members.iter().try_for_each(|member| check_member(node, &member.0))?;
            }
            Contents::Hash(fields) => {
                cells = fields.len();
                fields.iter().try_for_each(|(field, value)| check_field(&field.0, &value.0))?;
            }
            Contents::ExpiringHash(fields) => {
                cells = fields.len();
                node.require(Capabilities::FIELD_TTLS, "has no TTLs of fields")?;
                fields.iter().try_for_each(|(field, value, _)| check_field(&field.0, &value.0))?;
            }
            Contents::Sorted(members) => {
                cells = members.len();
                members.iter().try_for_each(|(member, _)| check_member(node, &member.0))?;
                if members.iter().any(|(_, score)| score.is_nan()) {
                    return Err(Reply::error("ERR a score is not a number"));
                }
            }
            Contents::List(elements) => {
                cells = elements.len();
                elements.iter().try_for_each(|element| check_value(node, &element.0))?;
            }
            Contents::Json(text) => {
                require_documents(node)?;
                match document::split_state(&text.0) {
                    (_, Some(state)) => {
                        node.require(Capabilities::TYPED_DOCUMENTS, "has no typed documents")?;
                        // Base64 adds a third, and the stored form may be smaller.
                        check_document(state.len() / 2, node)?;
                    }
                    (json, None) => drop(parse_json(json, node)?),
                }
            }
            Contents::Stream(entries) => {
                cells = entries.len();
                let is_valid = |(name, fields): &(ByteString, ByteString)| {
                    stream::is_cell(&name.0, &fields.0) || group::note_beside_entries(&name.0).is_some()
                };
                if entries.iter().any(|(name, _)| name.0 == stream::state::NAME) {
                    node.require(Capabilities::STREAM_STATE, "keeps no state of streams")?;
                }
                if !entries.iter().all(is_valid) {
                    return Err(Reply::error("ERR Bad data format"));
                }
                entries.iter().try_for_each(|(_, fields)| check_value(node, &fields.0))?;
            }
        }
        check_cells_of(key, cells)
    }
}

/// Checks the length of a glob pattern, which is matched against every name of a search.
pub(crate) fn check_pattern(pattern: &[u8]) -> Result<&[u8], Reply> {
    if pattern.len() <= MAX_PATTERN_BYTES {
        return Ok(pattern);
    }
    Err(Reply::error(format!("ERR a pattern of {} bytes is over the limit of {MAX_PATTERN_BYTES}", pattern.len())))
}
