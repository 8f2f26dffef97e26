//! Conflicts: the written values that plain reads hide, in one shape for every type.
//!
//! [`find`](super::find) finds them, and [`causal`](super::causal) shows and resolves them.

pub(crate) mod policy;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crdt::reading::Sibling;
use replica::{Actor, Cell, CellId, Dot, Entry, Keys};

use crate::base::resp::Reply;
use crate::moves::writers::{self, Writers};
use crate::pipeline::Host;

/// The kind of a conflict between values at one place.
pub(crate) const SIBLINGS: &str = "siblings";
/// The kind of a conflict between a key's types.
pub(crate) const TYPES: &str = "types";
/// The kind of a conflict between the deletion of a document and an edit that it had not seen.
pub(crate) const DELETED: &str = "deleted";

pub(crate) const NO_SUCH_CONFLICT: &str =
    "ERR no such conflict: it was resolved, or its values have changed; DOT.GET lists the current ones";

/// The node that has executed a write, and its time.
#[derive(Clone)]
pub(crate) struct Writer {
    pub(crate) node: String,
    pub(crate) at_ms: i64,
    pub(crate) dot: Dot,
}

impl Writer {
    pub(crate) fn of(dot: &Dot, entry: &Entry, writers: &Writers) -> Self {
        Self { node: writers.name(dot, entry), at_ms: entry.at.millis() as i64, dot: *dot }
    }

    pub(super) fn of_sibling(sibling: &Sibling<'_, Actor>, cell: &Cell, writers: &Writers) -> Self {
        Self::of(sibling.dot, cell.get(sibling.dot).expect("a sibling is an entry of its cell"), writers)
    }
}

/// Returns the writers of a key that a call uses.
pub(crate) fn writers_of(key: &[u8], keys: &Keys<'_, '_>, node: &Host) -> Writers {
    writers::writers_of(node, &keys.namespace().unwrap_or_default().stored(key))
}

pub(crate) struct Conflict {
    /// It changes with the values. `None` if only a device can resolve the conflict.
    pub(crate) id: Option<String>,
    pub(crate) kind: &'static str,
    pub(crate) path: Vec<u8>,
    /// The one that shows is first.
    pub(crate) values: Vec<Reply>,
    /// One for each value. A document records none.
    pub(crate) writers: Vec<Writer>,
}

impl Conflict {
    pub(crate) fn into_reply(self) -> Reply {
        let mut fields = vec![
            (Reply::bulk("id"), self.id.map_or(Reply::Null, Reply::bulk)),
            (Reply::bulk("kind"), Reply::bulk(self.kind)),
            (Reply::bulk("path"), Reply::bulk(self.path)),
            (Reply::bulk("values"), Reply::Array(self.values)),
        ];
        if !self.writers.is_empty() {
            let times = self.writers.iter().map(|writer| Reply::Integer(writer.at_ms)).collect();
            let nodes = self.writers.into_iter().map(|writer| Reply::bulk(writer.node)).collect();
            fields.push((Reply::bulk("nodes"), Reply::Array(nodes)));
            fields.push((Reply::bulk("times"), Reply::Array(times)));
        }
        Reply::Map(fields)
    }

    pub(crate) fn nodes(&self) -> Vec<String> {
        self.writers.iter().map(|writer| writer.node.clone()).collect()
    }
}

/// Returns the text that names a cell in an id or a cursor.
pub(super) fn encode_cell(cell: &CellId) -> String {
    // Writing into memory does not fail for such types.
    URL_SAFE_NO_PAD.encode(postcard::to_vec(cell).unwrap_or_default())
}

pub(super) fn decode_cell(text: &[u8]) -> Option<CellId> {
    postcard::from_bytes(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()
}
