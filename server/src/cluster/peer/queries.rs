//! The messages by which nodes share what a client has left at one of them: scripts and cursors. They also ask for a key's copy.

use replica::{ByteString, Incarnation};
use serde::{Deserialize, Serialize};

/// A message about scripts or cursors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryNews(pub(crate) QueryBody);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum QueryBody {
    Ask(u64, Query),
    Answer(u64, Option<ByteString>),
    /// Asks the receiver to keep a source, so that calls can name it.
    Pin(ByteString),
    /// Confirms that this incarnation keeps the source with this SHA-1.
    Pinned(String, Incarnation),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Query {
    /// Asks for the cached script with this SHA-1.
    Script(ByteString),
    LoadScript(ByteString),
    FlushScripts,
    /// Asks for the name at which a cursor resumes.
    Cursor {
        cursor: u64,
        key: ByteString,
    },
    /// Teaches that name. Without one, the scan starts over.
    KeepCursor {
        cursor: u64,
        key: ByteString,
        name: Option<ByteString>,
    },
    /// Asks for the description of the receiver's copy of the key with this stored name.
    Copy(ByteString),
    /// Asks the receiver to send its cluster metadata before it answers.
    Metadata,
    /// Asks for the lock on the cluster metadata, for the sender's client with this id. It needs `Capabilities::METADATA_LOCK`.
    Lock(u64),
    Unlock(u64),
    /// Asks for the receiver's records of netsplits. It needs `Capabilities::PROPOSALS`.
    Netsplits,
}
