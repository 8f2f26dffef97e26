//! The calls that survey the keys of a move between slots, and the failure of a call that needs such a move.

use replica::{Answer, ByteString, CellKind, Failure, KeyHash};
use serde::{Deserialize, Serialize};

use crate::base::resp::Reply;
use crate::cluster::slots::needs::Need;
use crate::cluster::slots::protocol::{Ballot, encode};
use crate::cluster::slots::rules::{Change, KeySet};
use crate::pipeline::group::call::Call;

/// One cell of a key with all its siblings, without dots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cell {
    pub(crate) kind: CellKind,
    /// Whether it stands for the TTL of the field of its name. Its value is the expiry time.
    pub(crate) is_field_ttl: bool,
    pub(crate) name: ByteString,
    /// The values, the winner last.
    pub(crate) values: Vec<ByteString>,
}

impl Cell {
    pub(crate) fn size_bytes(&self) -> usize {
        self.values.iter().chain([&self.name]).map(|bytes| bytes.0.len() + 16).sum()
    }
}

/// Some cells of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) cells: Vec<Cell>,
    /// The key's expiry time, unless its parts expire at different times. Those are a cell then.
    pub(crate) expires_ms: Option<u64>,
    /// Whether cells may follow.
    pub(crate) has_more: bool,
}

/// A call on one partition. Keys go by their stored names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SlotCall {
    /// Returns a page of the keys that a change takes away, and where the next begins.
    List(Change, KeyHash),
    /// Returns a [`Page`] for each of the first few keys. The first key starts after the given cell, and only the last
    /// page can have more.
    Export(Vec<ByteString>, Option<(CellKind, ByteString)>),
    /// Appends pages to keys. Only release 0.3.0 executes it.
    Import(Ballot, Vec<(ByteString, Page)>),
    /// Removes the keys of a page that a move of 0.3.0 has left outside their partition, unless a later move has begun. Returns
    /// where the next page begins.
    Sweep(Ballot, KeyHash),
}

impl SlotCall {
    pub(crate) fn encode(&self) -> ByteString {
        Call::Slots(encode(self).into()).encode()
    }
}

/// Returns the error for keys of several slots, with the command that gathers them.
pub(crate) fn cross_slot_error(need: &Need, objection: &str) -> Reply {
    Reply::error(format!(
        "CROSSSLOT Keys in request don't hash to the same slot: give them a common {{tag}}, or run DOT.SLOTS GATHER {} (not done automatically: {objection}); nothing was changed",
        KeySet::arguments(need)
    ))
}

/// Returns the failure that rolls a call back, so that its sender can gather these keys, or wait for their move, and send
/// it again. The need follows the text, after a NUL.
pub(crate) fn needing(need: &Need) -> Failure {
    let text = "TRYAGAIN the command uses keys that are moving to its slot (DOT.SLOTS STATUS); nothing was changed\0";
    Failure::Application([text.as_bytes(), &encode(need)].concat().into())
}

/// Splits the failure of a call into its text and what [`needing`] has added.
pub(crate) fn split_failure(failure: &[u8]) -> (&[u8], Option<Need>) {
    let marked = memchr::memmem::find(failure, b"; nothing was changed\0").map(|at| at + "; nothing was changed".len());
    let need = marked.and_then(|at| Some((&failure[..at], postcard::from_bytes(&failure[at + 1..]).ok()?)));
    need.map_or((failure, None), |(text, need)| (text, Some(need)))
}

/// Returns the keys for which a call was rolled back.
pub(crate) fn need_in(answer: &Answer) -> Option<Need> {
    if let Answer::Failed(Failure::Application(failure)) = answer { split_failure(&failure.0).1 } else { None }
}
