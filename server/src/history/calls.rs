//! The calls on the history of a whole partition: sends them to its coordinator, and executes them there.

use replica::{
    ByteString, Cause, Failure, HistoryEntry, Keys, OldCell, Operation, PartitionId, Quorum, Read, Request, Write,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::base::resp::Reply;
use crate::cluster::slots::protocol::encode;
use crate::feeds;
use crate::history::{report, scan, sweep};
use crate::pipeline::Host;
use crate::pipeline::error::Done;
use crate::pipeline::group::call::Call;

const SWEEP_TIMEOUT_MS: u32 = 1_000;

/// Keys go by their stored names.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum HistoryCall {
    /// Returns a page of `DOT.HISTORYSCAN`, from the note with this name on.
    Scan(scan::Query, ByteString),
    /// Returns what has become of the conflicts that some keys have had since a time.
    Fates(Vec<ByteString>, u64),
    Sweep(sweep::Position),
    PutNotes(Vec<(ByteString, ByteString)>),
    RemoveNotes(Vec<ByteString>),
    /// Keeps a document that a deletion from another node has removed, without having seen all its edits.
    KeepDocument(ByteString, Vec<OldCell>),
}

impl HistoryCall {
    pub(super) async fn send<T: DeserializeOwned>(&self, partition: PartitionId, node: &Host) -> Result<T, Reply> {
        let call = Call::History(encode(self).into()).encode();
        let operation = match self {
            Self::Scan(..) | Self::Fates(..) => Operation::Read(Read::Call(call)),
            _ => Operation::Write(Write::Call(call)),
        };
        let mut request = Request::new(partition, "", operation);
        // A sweep makes room, so it must work whichever nodes are down, and writers may wait for it.
        if matches!(self, Self::Sweep(_)) {
            (request.quorum, request.timeout_ms) = (Quorum::of(1), Some(SWEEP_TIMEOUT_MS));
        }
        feeds::calls::send(request, node).await
    }
}

pub(crate) fn execute(call: &[u8], keys: &mut Keys<'_, '_>, node: &Host) -> Done {
    let result = match postcard::from_bytes(call).map_err(|_| Failure::NotUnderstood)? {
        HistoryCall::Scan(query, from) => encode(&scan::page(&query, from.0, keys)?),
        HistoryCall::Fates(names, since_ms) => {
            let fates = names.iter().map(|name| report::fate_of(&name.0, since_ms, keys, node));
            encode(&fates.collect::<Result<Vec<_>, _>>()?)
        }
        HistoryCall::Sweep(position) => encode(&sweep::page(position, keys, node)?),
        HistoryCall::PutNotes(notes) => encode(&keys.put_history_notes(notes)?),
        HistoryCall::RemoveNotes(names) => encode(&keys.remove_history_notes(names)?),
        HistoryCall::KeepDocument(name, cells) => {
            let entry = HistoryEntry { is_whole: true, cells, ..keys.new_history_entry(Cause::UnseenEdit) };
            encode(&keys.add_to_history(&name.0, entry)?)
        }
    };
    Ok(Reply::bulk(result))
}
