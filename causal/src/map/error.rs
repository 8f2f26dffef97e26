//! [`Error`].

use alloc::format;
use alloc::string::String;
use core::fmt;

use crate::map::StorageError;

/// The reason that an operation of a map has failed.
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// The storage has failed, as on a full disk. The map can be used further.
    Storage(StorageError),
    /// The storage has lost or changed the record that is named here. No sync takes that for a removal.
    Damaged(String),
    /// The storage or the message belongs to a map with another name.
    OtherMap {
        /// The name of this map.
        expected: String,
        /// The name in the storage or the message.
        found: String,
    },
    /// The storage or the message has this version of the format, which is from a later release.
    NewerFormat(u8),
    /// The message was changed in transit, or no map has made it. Sync again.
    Malformed,
    /// A key or a value is not of this app's type. A later version of the app may have written it.
    Undecodable {
        /// The key's bytes, as text.
        key: String,
        /// The decoder's message.
        reason: String,
    },
    /// The value cannot be serialized and read back, for this reason.
    Unencodable(String),
    /// The transaction has gone on after one of its writes failed. It is undone.
    Aborted,
    /// The rows that `open` has got are not those that were stored with the header. Restore a backup, or open a new map and sync it.
    RowsDiffer,
    /// The changes answer a clock that this device does not have. Send its clock again.
    OtherClock,
    /// The operating system has no random numbers.
    NoRandomNumbers,
}

/// Another name of [`Error`].
pub type MapError = Error;

/// Returns a key for a message.
pub(super) fn printable(key: &[u8]) -> String {
    match core::str::from_utf8(key) {
        Ok(text) if !text.contains(char::is_control) => text.into(),
        _ => format!("{}", key.escape_ascii()),
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Storage(why) => write!(f, "{why}"),
            Self::Damaged(record) => write!(
                f,
                "the storage has lost or changed {record}: restore a backup, or open a new map and sync it from another device"
            ),
            Self::OtherMap { expected, found } => write!(f, "expected the map \"{expected}\", but found \"{found}\""),
            Self::NewerFormat(version) => write!(f, "the format has version {version}, which needs a later release"),
            Self::Malformed => f.write_str("the message is damaged, or is not the expected message of a map"),
            Self::Undecodable { key, reason } => write!(f, "cannot decode the row \"{key}\": {reason}"),
            Self::Unencodable(reason) => write!(f, "the value cannot be serialized and read back: {reason}"),
            Self::Aborted => f.write_str("the transaction is undone, because one of its writes has failed"),
            Self::RowsDiffer => f.write_str(
                "the rows are not those that were stored with the header: store each batch in one transaction, and load all rows",
            ),
            Self::OtherClock => f.write_str("the changes were made for another clock: send this device's clock again"),
            Self::NoRandomNumbers => f.write_str("the operating system has no random numbers"),
        }
    }
}

impl core::error::Error for Error {
    fn source(&self) -> Option<&(dyn core::error::Error + 'static)> {
        match self {
            Self::Storage(why) => Some(why.as_ref()),
            _ => None,
        }
    }
}
