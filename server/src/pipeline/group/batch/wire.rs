//! The wire form of a batch: a call with consecutive commands of one connection, and its result.
//!
//! The commands and the replies stay in RESP, so the client's node copies them and decodes nothing.

use replica::{ByteString, Failure};
use serde::{Deserialize, Serialize};

use crate::base::resp::Protocol;
use crate::pipeline::group::call::strip_envelopes;

/// The first byte of a batch. No [`Call`](crate::pipeline::group::call::Call) and no envelope starts with it.
const BATCH: u8 = 0x7c;

/// The properties of a batch that other nodes need without reading its commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) is_resp3: bool,
    /// Whether all its writes are retryable.
    pub(crate) is_retryable: bool,
    /// Whether all its commands are right whatever their keys hold.
    pub(crate) is_blind: bool,
    pub(crate) adds_data: bool,
    pub(crate) has_reads: bool,
    /// Whether its connection sends nothing more until it is answered. The coordinator may then leave out its last commands.
    pub(crate) runs_alone: bool,
    /// Set by the coordinator of a retry, which must repeat all writes of the first attempt to cancel them.
    pub(crate) is_retry: bool,
    /// Set in a retry whose coordinator may have the writes of the first attempt.
    pub(crate) follows_own_writes: bool,
}

impl Header {
    pub(crate) fn protocol(self) -> Protocol {
        if self.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 }
    }

    /// Encodes a batch with these commands.
    pub(crate) fn encode(self, commands: &[u8]) -> ByteString {
        let mut start = Vec::with_capacity(1 + size_of::<Self>() + commands.len());
        start.push(BATCH);
        // Writing into memory does not fail for such types.
        let mut call = postcard::serialize_with_flavor(&self, start).unwrap_or_default();
        call.extend_from_slice(commands);
        ByteString(call)
    }

    /// Returns the header and the commands of a call, if it is a batch.
    #[inline]
    pub(crate) fn decode(call: &[u8]) -> Option<(Self, &[u8])> {
        postcard::take_from_bytes(strip_envelopes(call).1.strip_prefix(&[BATCH])?).ok()
    }

    /// Returns the header of a call, if it is a batch.
    #[inline]
    pub(crate) fn of(call: &[u8]) -> Option<Self> {
        Self::decode(call).map(|(header, _)| header)
    }

    /// Marks an encoded batch as a retry. Any other call stays as it is.
    pub(crate) fn mark_retry(call: &mut ByteString, follows_own_writes: bool) {
        let Some((header, commands)) = Self::decode(&call.0) else { return };
        let marked = Self { is_retry: true, follows_own_writes, ..header }.encode(commands);
        let envelope_bytes = call.0.len() - strip_envelopes(&call.0).1.len();
        call.0.truncate(envelope_bytes);
        call.0.extend(marked.0);
    }
}

/// The result of a batch.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Executed<'a> {
    /// The number of its first commands that were executed.
    pub(crate) commands: usize,
    /// The index and the text of each error among the replies.
    pub(crate) errors: Vec<(usize, String)>,
    #[serde(with = "serde_bytes")]
    pub(crate) replies: &'a [u8],
}

/// Returns the failure of a batch that is rolled back because the script or transaction at this index was stopped.
pub(crate) fn stopped_at(index: usize, why: &[u8]) -> Failure {
    let mut text = postcard::serialize_with_flavor(&index, vec![BATCH]).unwrap_or_default();
    text.extend_from_slice(why);
    Failure::Application(ByteString(text))
}

/// Returns the index and the failure that [`stopped_at`] was given.
pub(crate) fn stopped_command(failure: &Failure) -> Option<(usize, Failure)> {
    let Failure::Application(text) = failure else { return None };
    let (index, why) = postcard::take_from_bytes(text.0.strip_prefix(&[BATCH])?).ok()?;
    Some((index, Failure::Application(why.into())))
}

#[cfg(test)]
mod tests {
    use replica::Namespace;

    use super::*;
    use crate::pipeline::group::call::{Call, in_database};

    #[test]
    fn marking_a_batch_keeps_its_database_and_commands() {
        let header = Header { has_reads: true, is_retryable: true, ..Header::default() };
        let database = Namespace::new(3).unwrap();
        let mut call = header.encode(b"commands");
        in_database(database, &mut call);
        Header::mark_retry(&mut call, true);
        assert_eq!(
            Header::decode(&call.0),
            Some((Header { is_retry: true, follows_own_writes: true, ..header }, &b"commands"[..]))
        );
        assert_eq!(strip_envelopes(&call.0).0, database);
    }

    #[test]
    fn batch_is_no_other_call() {
        assert!(Call::decode_inner(&Header::default().encode(b"").0).is_none());
        assert_eq!(Header::of(&Call::Watch("k".into()).encode().0), None);
        assert_eq!(stopped_command(&Failure::Application("OOM".into())), None);
        assert_eq!(stopped_command(&stopped_at(300, b"why")), Some((300, Failure::Application("why".into()))));
    }
}
