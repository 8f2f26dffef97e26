//! The wire form of a command or transaction that executes on its keys' coordinator.

use replica::{ByteString, CellId, KeyHash, Observed, Write};
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use crate::acl::User;
use crate::keyspace::dump::{Contents, Dump};
use crate::request::arguments::Arguments;
use crate::resp::Reply;

/// The maximum size of an encoded length.
const LENGTH_BYTES: usize = 5;

/// An operation that a coordinator executes on the keys of one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Call {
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
    /// Replaces a key without a keyspace notification. Nodes of an earlier release send this.
    Store(ByteString, Box<Dump>, Conditions),
    /// Removes exactly the observed state of a key, without a notification. Nodes of an earlier release send this.
    Forget(ByteString, Vec<(CellId, Observed)>),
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
}

impl Call {
    /// Returns a call that replaces `key` with `contents` and notifies `event`.
    #[must_use]
    pub fn store(event: &str, key: &[u8], contents: Contents) -> Self {
        let dump = Dump { contents, deadline_ms: None };
        Self::StoreAs(event.to_owned(), key.into(), Box::new(dump), Conditions::default())
    }

    /// Returns whether an encoded call is a [`Call::Own`], without decoding it.
    pub(crate) fn is_own(call: &[u8]) -> bool {
        call.first() == Some(&5)
    }

    /// Wraps the encoded call in a write.
    #[must_use]
    pub fn to_write(&self) -> Write {
        Write::Call(self.encode())
    }

    /// Encodes the call for the wire.
    pub(crate) fn encode(&self) -> ByteString {
        // Writing into memory does not fail for such types.
        ByteString(postcard::to_allocvec(self).unwrap_or_default())
    }

    /// Attaches the permissions of a restricted user, because the coordinator does not know that user.
    #[must_use]
    pub fn on_behalf_of(self, user: &User) -> Self {
        if user.may_do_all() {
            return self;
        }
        let rights = ByteString(user.rights().describe());
        Call::OnBehalfOf { user: user.name().to_owned(), rights, call: self.encode() }
    }
}

/// The conditions under which a call stores a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    /// Store only if the key does not exist.
    pub absent_only: bool,
}

/// A borrowed form of [`Call::Command`], which avoids copying the arguments on either side.
#[derive(Serialize, Deserialize)]
pub(crate) enum Plain<'a> {
    Command(#[serde(borrow)] Vec<&'a Bytes>),
}

/// Encodes a command as a [`Call::Command`].
pub(crate) fn encode_command(arguments: &Arguments<'_>) -> ByteString {
    let words: Vec<&Bytes> = arguments.skip(0).map(Bytes::new).collect();
    let bytes = words.iter().map(|word| LENGTH_BYTES + word.len()).sum::<usize>();
    let out = Vec::with_capacity(2 * LENGTH_BYTES + bytes);
    // Writing into memory does not fail for such types.
    ByteString(postcard::to_extend(&Plain::Command(words), out).unwrap_or_default())
}

/// Decodes the reply to a call.
#[must_use]
pub fn said(bytes: &[u8]) -> Reply {
    postcard::from_bytes(bytes).unwrap_or_else(|_| Reply::error("ERR cannot decode the coordinator's reply"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_travels_as_a_call() {
        let words: Vec<ByteString> = ["SET", "", &"v".repeat(300)].map(ByteString::from).into();
        let arguments = Arguments::kept(&words);
        assert_eq!(encode_command(&arguments), Call::Command(words.clone()).encode());
        assert!(Call::is_own(&Call::Own("x".into()).encode().0) && !Call::is_own(&encode_command(&arguments).0));
        assert_eq!(encode_command(&arguments.after(3)), Call::Command(Vec::new()).encode());
    }
}
