//! The wire form of a command or transaction that executes on its keys' coordinator.

use replica::{ByteString, CellId, KeyHash, Observed, Write};
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use crate::acl::User;
use crate::keyspace::dump::{Contents, Dump};
use crate::request::arguments::Arguments;
use crate::resp::Reply;

/// The length of a word takes so much at most.
const LENGTH_BYTES: usize = 5;

/// What is carried out at the keys of one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Call {
    /// One command.
    Command(Vec<ByteString>),
    /// Several commands, if the keys that were watched are what they were.
    Transaction {
        /// Keys, and what they were.
        watched: Vec<(ByteString, u64)>,
        /// The commands.
        commands: Vec<Vec<ByteString>>,
    },
    /// What a key is, to be compared later.
    Watch(ByteString),
    /// A key is put in the place of whatever is there, and nobody is told: as nodes of an earlier release say it.
    Store(ByteString, Box<Dump>, Conditions),
    /// What was observed of a key is removed, and nothing else; likewise.
    Forget(ByteString, Vec<(CellId, Observed)>),
    /// The application that the node was started with knows.
    Own(ByteString),
    /// A call of somebody who may not do everything, and is a user of the node that he asked only.
    OnBehalfOf {
        /// What he is called there.
        user: String,
        /// What he may do, as rules of ACL SETUSER.
        rights: ByteString,
        /// The call, encoded: so that whoever sends one within another, and so on, gets no deeper.
        call: ByteString,
    },
    /// A key is put in the place of whatever is there: the work of the command that this event is called after.
    StoreAs(String, ByteString, Box<Dump>, Conditions),
    /// What was observed of a key is removed, and nothing else; told of as this event.
    ForgetAs(String, ByteString, Vec<(CellId, Observed)>),
    /// The members of a sorted set, with scores, that a `ZRANGE` of these arguments would show.
    Ranged(Vec<ByteString>),
    /// A page of the partition's keys, empty streams included: where it starts, and about how many keys it has.
    AllKeys(KeyHash, u32),
}

impl Call {
    /// A key is put in the place of whatever is there: the work of the command that this event is called after.
    #[must_use]
    pub fn store(event: &str, key: &[u8], contents: Contents) -> Self {
        let dump = Dump { contents, deadline_ms: None };
        Self::StoreAs(event.to_owned(), key.into(), Box::new(dump), Conditions::default())
    }

    /// As a write.
    #[must_use]
    pub fn to_write(&self) -> Write {
        Write::Call(self.encode())
    }

    /// As it travels.
    pub(crate) fn encode(&self) -> ByteString {
        // Writing into memory does not fail for such types.
        ByteString(postcard::to_allocvec(self).unwrap_or_default())
    }

    /// The same with the rights of whoever it is for: where it is carried out, he is not known.
    #[must_use]
    pub fn on_behalf_of(self, user: &User) -> Self {
        if user.may_do_all() {
            return self;
        }
        let rights = ByteString(user.rights().describe());
        Call::OnBehalfOf { user: user.name().to_owned(), rights, call: self.encode() }
    }
}

/// Under which conditions a key is put somewhere.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    /// Only where there is none yet.
    pub absent_only: bool,
}

/// [`Call::Command`] as most calls travel: without copies of its words on either side.
#[derive(Serialize, Deserialize)]
pub(crate) enum Plain<'a> {
    Command(#[serde(borrow)] Vec<&'a Bytes>),
}

/// A command as it travels.
pub(crate) fn encode_command(arguments: &Arguments<'_>) -> ByteString {
    let words: Vec<&Bytes> = arguments.skip(0).map(Bytes::new).collect();
    let bytes = words.iter().map(|word| LENGTH_BYTES + word.len()).sum::<usize>();
    let out = Vec::with_capacity(2 * LENGTH_BYTES + bytes);
    // Writing into memory does not fail for such types.
    ByteString(postcard::to_extend(&Plain::Command(words), out).unwrap_or_default())
}

/// What a call said.
#[must_use]
pub fn said(bytes: &[u8]) -> Reply {
    postcard::from_bytes(bytes).unwrap_or_else(|_| Reply::error("ERR the coordinator's words do not decode"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_travels_as_a_call() {
        let words: Vec<ByteString> = ["SET", "", &"v".repeat(300)].map(ByteString::from).into();
        let arguments = Arguments::kept(&words);
        assert_eq!(encode_command(&arguments), Call::Command(words.clone()).encode());
        assert_eq!(encode_command(&arguments.after(3)), Call::Command(Vec::new()).encode());
    }
}
