//! The wire form of a command or transaction that executes on its keys' coordinator.

use replica::{
    ByteString, CellId, KeyHash, Namespace, Observed, Operation, PartitionId, QuorumKind, Read, Request, Write,
};
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use crate::access::User;
use crate::base::resp::Reply;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::group::dump::{Contents, Dump};

/// The maximum size of an encoded length.
const LENGTH_BYTES: usize = 5;

/// An operation that a coordinator executes on the keys of one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Call {
    /// One command.
    Command(Vec<ByteString>),
    /// Several commands, executed only if the watched keys are unchanged.
    Transaction {
        /// The watched keys, each with its digest at the time of `WATCH`.
        watched: Vec<(ByteString, u64)>,
        /// The commands.
        commands: Vec<Vec<ByteString>>,
    },
    /// Returns a key's digest, for `WATCH`.
    Watch(ByteString),
    /// These two keep the numbers of the later calls.
    Unused3,
    Unused4,
    /// An opaque call for the application that embeds the node.
    Own(ByteString),
    /// A call by a restricted user. It carries the permissions, because users are local to the client's node.
    OnBehalfOf {
        /// The user's name on the client's node.
        user: String,
        /// The user's permissions, as `ACL SETUSER` rules.
        rights: ByteString,
        /// The inner call. It stays encoded so that decoding nested calls cannot recurse without bound.
        call: ByteString,
    },
    /// Replaces a key, and notifies the named keyspace event.
    StoreAs(String, ByteString, Box<Dump>, Conditions),
    /// Removes exactly the observed state of a key, and notifies the named keyspace event.
    ForgetAs(String, ByteString, Vec<(CellId, Observed)>),
    /// Returns the members and scores that a `ZRANGE` with these arguments selects.
    Ranged(Vec<ByteString>),
    /// Returns a page of the partition's keys, including empty streams, given its start and approximate size.
    AllKeys(KeyHash, u32),
    /// Returns about this many of the partition's keys, ranked for eviction by the named policy.
    Sample(u32, String),
    /// Keeps the numbers of the later calls.
    Unused12,
    /// Removes the keys of a database, or of all, from every partition of a single node.
    Flush(Option<Namespace>),
    /// Executes operations on the keys with these stored names, and returns their answers instead of a reply.
    Requests(Vec<ByteString>, Vec<Operation>),
    /// An encoded step of a move of keys between slots.
    Slots(ByteString),
    /// Returns a page of the partition's keys that have conflicts, also inside documents.
    Conflicts(KeyHash, u32),
    /// An encoded call on a change feed.
    Feed(ByteString),
    /// A command that stores its result, with its encoded sources of other slots.
    WithSources(Vec<ByteString>, ByteString),
    /// An encoded step of a rename between slots.
    Rename(ByteString),
    /// Returns 0 if a stream has nothing new for a consumer group.
    HasUnread(ByteString, ByteString),
    /// An encoded step of a transfer of keys between partitions.
    Transfer(ByteString),
    /// An encoded call on a snapshot.
    Snapshot(ByteString),
    /// An encoded search by place in a key.
    Nearby(ByteString, ByteString),
    /// An encoded call on the partition's history.
    History(ByteString),
    /// Removes a page of the partition's keys of a database, or of all, and returns the start of the next.
    RemovePage(Option<Namespace>, KeyHash),
}

/// The first bytes of a [`Call::Command`] and a [`Call::Requests`].
const COMMAND: u8 = 0;
const REQUESTS: u8 = 14;

/// Returns the stored names in a [`Call::Requests`], without decoding its operations.
pub(crate) fn joined_keys(operation: &Operation) -> Option<Vec<&[u8]>> {
    let (Operation::Read(Read::Call(call)) | Operation::Write(Write::Call(call))) = operation else { return None };
    let (keys, _) = postcard::take_from_bytes(strip_envelopes(&call.0).1.strip_prefix(&[REQUESTS])?).ok()?;
    Some(keys)
}

/// Returns the name in an encoded [`Call::Command`], without decoding its arguments.
pub(crate) fn command_name(call: &[u8]) -> Option<&[u8]> {
    let (_word_count, name): (usize, &[u8]) =
        postcard::from_bytes(strip_envelopes(call).1.strip_prefix(&[COMMAND])?).ok()?;
    Some(name)
}

/// Iterates over the stored names of a request's keys: its own, or those of a [`Call::Requests`].
pub(crate) fn names_of(request: &Request) -> impl Iterator<Item = &[u8]> {
    let own = Some(request.key.as_slice()).filter(|key| !key.is_empty());
    let joined = if own.is_none() { joined_keys(&request.operation) } else { None };
    own.into_iter().chain(joined.into_iter().flatten())
}

/// The first bytes of the envelopes around an encoded call. No [`Call`] starts with them.
const IN_DATABASE: u8 = 0x7f;
const CROSS_SLOT: u8 = 0x7e;

/// The envelope that says how the owners agree on a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Agreement {
    /// It runs in a [term](replica::Procedures::needs_term).
    Term = 0x7d,
    /// It is a [decision](replica::Procedures::is_decision).
    Decision = 0x7b,
    /// A script, which is a decision while the owners have a majority.
    DecisionIfPossible = 0x7a,
    /// Such a script without a majority. It cannot write.
    NoWrites = 0x79,
}

impl Agreement {
    #[inline]
    pub(crate) fn of(call: &[u8]) -> Option<Self> {
        let first = *call.first()?;
        [Self::Term, Self::Decision, Self::DecisionIfPossible, Self::NoWrites].into_iter().find(|it| *it as u8 == first)
    }

    pub(crate) fn of_request(request: &Request) -> Option<Self> {
        let Operation::Write(Write::Call(call)) = &request.operation else { return None };
        Self::of(&call.0)
    }

    /// Puts the call of a request into this envelope, unless it has one.
    pub(crate) fn require(self, request: &mut Request) {
        if let Operation::Write(Write::Call(call)) = &mut request.operation
            && Self::of(&call.0).is_none()
        {
            call.0.insert(0, self as u8);
            request.quorum.kind = QuorumKind::Strict;
        }
    }
}

/// Makes an encoded call refer to the keys of a database. Calls of database 0 have no envelope.
pub(crate) fn in_database(database: Namespace, call: &mut ByteString) {
    if database != Namespace::default() {
        call.0.splice(..0, [IN_DATABASE, database.into()]);
    }
}

/// Takes the envelopes off an encoded call, and returns its database too.
pub(crate) fn strip_envelopes(call: &[u8]) -> (Namespace, &[u8]) {
    let call = CrossSlot::decode(call).map_or(call, |across| across.call);
    let call = &call[usize::from(Agreement::of(call).is_some())..];
    let named = call.strip_prefix(&[IN_DATABASE]).and_then(<[u8]>::split_first);
    named.and_then(|(number, call)| Some((Namespace::new(*number)?, call))).unwrap_or((Namespace::default(), call))
}

/// The envelope of a call that may use the keys of any slot. Only a single node executes such calls.
pub(crate) struct CrossSlot<'a> {
    /// The partitions of its declared keys; at least one.
    pub(crate) partitions: Vec<PartitionId>,
    /// Whether it may write.
    pub(crate) may_write: bool,
    pub(crate) call: &'a [u8],
}

impl<'a> CrossSlot<'a> {
    #[inline]
    pub(crate) fn matches(operation: &Operation) -> bool {
        matches!(operation, Operation::Write(Write::Call(call)) if call.0.first() == Some(&CROSS_SLOT))
    }

    pub(crate) fn of(operation: &'a Operation) -> Option<Self> {
        let Operation::Write(Write::Call(call)) = operation else { return None };
        Self::decode(&call.0)
    }

    fn decode(call: &'a [u8]) -> Option<Self> {
        let ((partitions, may_write), call) = postcard::take_from_bytes(call.strip_prefix(&[CROSS_SLOT])?).ok()?;
        Some(Self { partitions, may_write, call }).filter(|across| !across.partitions.is_empty())
    }

    pub(crate) fn to_operation(&self) -> Operation {
        // Writing into memory does not fail for such types.
        let mut out =
            postcard::serialize_with_flavor(&(&self.partitions, self.may_write), vec![CROSS_SLOT]).unwrap_or_default();
        out.extend_from_slice(self.call);
        Operation::Write(Write::Call(out.into()))
    }
}

impl Call {
    /// Returns a call that replaces `key` with `contents` and notifies `event`.
    #[must_use]
    pub(crate) fn store(event: &str, key: &[u8], contents: Contents) -> Self {
        let dump = Dump { contents, deadline_ms: None };
        Self::StoreAs(event.to_owned(), key.into(), Box::new(dump), Conditions::default())
    }

    /// Returns whether an encoded call is a [`Call::Own`], without decoding it.
    pub(crate) fn is_application(call: &[u8]) -> bool {
        call.first() == Some(&5)
    }

    /// Wraps the encoded call in a write.
    #[must_use]
    pub(crate) fn to_write(&self) -> Write {
        Write::Call(self.encode())
    }

    /// Encodes the call for the wire.
    pub(crate) fn encode(&self) -> ByteString {
        // Writing into memory does not fail for such types.
        ByteString(postcard::to_vec(self).unwrap_or_default())
    }

    /// Attaches the permissions of a restricted user, because the coordinator does not know that user.
    #[must_use]
    pub(crate) fn on_behalf_of(self, user: Option<&User>) -> Self {
        let Some(user) = user.filter(|user| !user.is_unrestricted()) else { return self };
        let rights = ByteString(user.rights().describe());
        Call::OnBehalfOf { user: user.name().to_owned(), rights, call: self.encode() }
    }
}

/// The conditions under which a call stores a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Conditions {
    /// Store only if the key does not exist.
    pub absent_only: bool,
}

/// A borrowed form of [`Call::Command`], which avoids copying the arguments on either side.
#[derive(Serialize, Deserialize)]
pub(crate) enum BorrowedCall<'a> {
    Command(#[serde(borrow)] Vec<&'a Bytes>),
}

/// Encodes a command as a [`Call::Command`].
pub(crate) fn encode_command(arguments: &Arguments<'_>) -> ByteString {
    let borrowed: Vec<&Bytes> = arguments.skip(0).map(Bytes::new).collect();
    let bytes = borrowed.iter().map(|word| LENGTH_BYTES + word.len()).sum::<usize>();
    let out = Vec::with_capacity(2 * LENGTH_BYTES + bytes);
    // Writing into memory does not fail for such types.
    ByteString(postcard::serialize_with_flavor(&BorrowedCall::Command(borrowed), out).unwrap_or_default())
}

/// Decodes the reply to a call.
#[must_use]
pub(crate) fn decode_reply(bytes: &[u8]) -> Reply {
    decode_reply_and_key(bytes).0
}

/// Decodes the reply to a call. A report of its execution may follow, and for a [`CrossSlot`] the first key it wrote.
pub(crate) fn decode_reply_and_key(bytes: &[u8]) -> (Reply, &[u8]) {
    match postcard::take_from_bytes(bytes) {
        Ok((reply, rest)) => (reply, crate::base::telemetry::execution::receive(rest)),
        Err(_) => (Reply::error("ERR cannot decode the coordinator's reply"), &[]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn borrowed_command_encodes_the_same_as_call_command() {
        let words: Vec<ByteString> = ["SET", "", &"v".repeat(300)].map(ByteString::from).into();
        let arguments = Arguments::kept(&words);
        assert_eq!(encode_command(&arguments), Call::Command(words.clone()).encode());
        assert!(Call::is_application(&Call::Own("x".into()).encode().0));
        let joined = Operation::Write(Call::Requests(vec!["k".into()], Vec::new()).to_write());
        assert_eq!(joined_keys(&joined), Some(vec![&b"k"[..]]));
        assert!(!Call::is_application(&encode_command(&arguments).0));
        assert_eq!(encode_command(&arguments.after(3)), Call::Command(Vec::new()).encode());
    }
}
