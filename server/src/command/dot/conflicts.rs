//! Conflicts: the written values that plain reads hide, in one shape for every type.
//!
//! [`find`] has the rule, [`page`] shows a key's conflicts, and [`resolve`] replaces their values.

pub(in crate::command) mod find;
pub(super) mod page;
pub(crate) mod policy;
pub(super) mod resolve;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crdt::Hlc;
use replica::{CellId, Dot, View};

use crate::resp::Reply;

/// The kind of a conflict between values at one place.
pub(crate) const SIBLINGS: &str = "siblings";
/// The kind of a conflict between a key's types.
pub(crate) const TYPES: &str = "types";

pub(crate) const NO_SUCH_CONFLICT: &str =
    "ERR no such conflict: it was resolved, or its values have changed; DOT.GET lists the current ones";

/// The node that has executed a write, and its time.
pub(in crate::command) struct Writer {
    node: String,
    at_ms: i64,
}

impl Writer {
    fn of(dot: &Dot, at: Hlc, view: &View) -> Self {
        Self { node: view.name(dot.actor.node), at_ms: at.millis() as i64 }
    }
}

pub(in crate::command) struct Conflict {
    /// It changes with the values. `None` if only a device can resolve the conflict.
    pub(in crate::command) id: Option<String>,
    pub(in crate::command) kind: &'static str,
    pub(in crate::command) path: Vec<u8>,
    /// The one that shows is first.
    pub(in crate::command) values: Vec<Reply>,
    /// One for each value. A document records none.
    pub(in crate::command) writers: Vec<Writer>,
}

impl Conflict {
    pub(in crate::command) fn into_reply(self) -> Reply {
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

    fn nodes(&self) -> Vec<String> {
        self.writers.iter().map(|writer| writer.node.clone()).collect()
    }
}

/// Returns the text that names a cell in an id or a cursor.
fn encode_cell(cell: &CellId) -> String {
    // Writing into memory does not fail for such types.
    URL_SAFE_NO_PAD.encode(postcard::to_allocvec(cell).unwrap_or_default())
}

fn decode_cell(text: &[u8]) -> Option<CellId> {
    postcard::from_bytes(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()
}
