//! The reply of a command, as a RESP value.
//!
//! A reply is built once and can be encoded in either protocol. RESP2 has fewer types, so a reply falls back to the
//! type that Redis uses there:
//!
//! | reply | RESP3 | RESP2 |
//! |---|---|---|
//! | double | `,1.5` | the text as a bulk string |
//! | boolean | `#t` | the integer 1 or 0 |
//! | null, null array | `_` | `$-1`, `*-1` |
//! | pairs | an array of arrays of two | one array of both in turn |
//! | map | `%` pairs | an array of keys and values in turn |
//! | set, push | `~`, `>` | an array |
//! | verbatim | `=` with `txt:` | a bulk string |

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::base::resp::encoder::Encoder;
use crate::base::resp::{Protocol, ProtocolError};

/// A reply to a command, or a push message.
///
/// ```
/// use server::internals::resp::{Protocol, Reply};
///
/// let reply = Reply::map([(Reply::bulk("proto"), Reply::from(3))]);
/// let mut out = Vec::new();
/// reply.encode(Protocol::Resp3, &mut out);
/// assert_eq!(out, b"%1\r\n$5\r\nproto\r\n:3\r\n");
/// ```
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// A status: a short text without CR or LF.
    Simple(Cow<'static, str>),
    /// An error: its code, a space, and a sentence. A CR or LF in it is
    /// written as a space, because the text may quote a client.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A double.
    Double(f64),
    /// A boolean, for the few answers that are one in RESP3. Most commands
    /// answer yes and no with the integers 1 and 0 in both protocols.
    Boolean(bool),
    /// A binary-safe string.
    Bulk(Bytes),
    /// No value where a string or a number would be.
    Null,
    /// No value where an array would be.
    NullArray,
    /// An ordered list of replies.
    Array(Vec<Reply>),
    /// Pairs of a key and a value, in the order given.
    Map(Vec<(Reply, Reply)>),
    /// Ordered pairs: an array of two-element arrays in RESP3, one flat array in RESP2.
    Pairs(Vec<(Reply, Reply)>),
    /// Ordered pairs: a map in RESP3, an array of two-element arrays in RESP2.
    Keyed(Vec<(Reply, Reply)>),
    /// An unordered set of replies. The command must make them distinct.
    Set(Vec<Reply>),
    /// An out-of-band message.
    Push(Vec<Reply>),
    /// Attributes of the reply that follows. Omitted in RESP2.
    Attribute(Vec<(Reply, Reply)>),
    /// Human-readable text, which may have several lines.
    Verbatim(String),
    /// A double that is already formatted, possibly with extra digits.
    Decimal(String),
}

impl Reply {
    /// `OK`.
    pub const fn ok() -> Self {
        Self::status("OK")
    }

    /// Estimates its size on the wire: its strings, plus 16 bytes per element. O(its parts).
    #[must_use]
    pub(crate) fn size_bytes(&self) -> usize {
        16 + match self {
            Self::Bulk(bytes) => bytes.len(),
            Self::Simple(text) => text.len(),
            Self::Error(text) | Self::Verbatim(text) | Self::Decimal(text) => text.len(),
            Self::Array(all) | Self::Set(all) | Self::Push(all) => all.iter().map(Self::size_bytes).sum(),
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Keyed(pairs) | Self::Attribute(pairs) => {
                pairs.iter().map(|(name, value)| name.size_bytes() + value.size_bytes()).sum()
            }
            Self::Integer(_) | Self::Double(_) | Self::Boolean(_) | Self::Null | Self::NullArray => 0,
        }
    }

    /// A status.
    pub const fn status(text: &'static str) -> Self {
        Self::Simple(Cow::Borrowed(text))
    }

    /// An error, which begins with its code: `ERR no such key`.
    pub fn error(text: impl Into<String>) -> Self {
        Self::Error(text.into())
    }

    /// The error for a key that holds another type than the command needs.
    pub(crate) fn wrong_type() -> Self {
        Self::error("WRONGTYPE Operation against a key holding the wrong kind of value")
    }

    /// The error for keys that are in different slots where one command needs them together.
    pub(crate) fn cross_slot() -> Self {
        Self::error(
            "CROSSSLOT Keys in request don't hash to the same slot: give them a common {tag}, or put them into one with DOT.SLOTS GATHER",
        )
    }

    /// The error for arguments that do not go together.
    pub(crate) fn syntax_error() -> Self {
        Self::error("ERR syntax error")
    }

    /// The error for an argument or a value that should be an `i64`.
    pub(crate) fn not_an_integer() -> Self {
        Self::error("ERR value is not an integer or out of range")
    }

    /// The error for an argument or a value that should be a double.
    pub(crate) fn not_a_float() -> Self {
        Self::error("ERR value is not a valid float")
    }

    /// The error for too few or too many arguments to `command`, which Redis
    /// shows in lower case, and with its subcommand as `client|list`.
    pub(crate) fn wrong_number_of_arguments(command: &str) -> Self {
        let command = command.to_ascii_lowercase();
        Self::Error(format!("ERR wrong number of arguments for '{command}' command"))
    }

    /// A string; shares `bytes` if they are [`Bytes`], static, or owned.
    pub fn bulk(bytes: impl Into<Bytes>) -> Self {
        Self::Bulk(bytes.into())
    }

    /// A string, copied from borrowed bytes.
    pub fn copied(bytes: &[u8]) -> Self {
        Self::Bulk(Bytes::copy_from_slice(bytes))
    }

    /// A count.
    pub fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// An array of replies.
    pub fn array<T: Into<Self>>(items: impl IntoIterator<Item = T>) -> Self {
        Self::Array(items.into_iter().map(Into::into).collect())
    }

    /// A set of replies.
    pub fn set<T: Into<Self>>(items: impl IntoIterator<Item = T>) -> Self {
        Self::Set(items.into_iter().map(Into::into).collect())
    }

    /// An out-of-band message.
    pub fn push<T: Into<Self>>(items: impl IntoIterator<Item = T>) -> Self {
        Self::Push(items.into_iter().map(Into::into).collect())
    }

    /// Pairs of a key and a value.
    pub fn map<K: Into<Self>, V: Into<Self>>(pairs: impl IntoIterator<Item = (K, V)>) -> Self {
        Self::Map(pairs.into_iter().map(|(k, v)| (k.into(), v.into())).collect())
    }

    /// Whether this is an error.
    pub fn is_error(&self) -> bool {
        matches!(self, Self::Error(_))
    }

    /// Appends the bytes of this reply to `out`.
    ///
    /// Numbers, lengths and texts go there without an allocation between.
    /// Recurses as deep as the reply nests; replies are made by commands, not
    /// by peers, and nest a handful of levels.
    pub fn encode(&self, protocol: Protocol, out: &mut Vec<u8>) {
        Encoder { protocol, out }.reply(self);
    }
}

impl From<i64> for Reply {
    fn from(value: i64) -> Self {
        Self::Integer(value)
    }
}

impl From<f64> for Reply {
    fn from(value: f64) -> Self {
        Self::Double(value)
    }
}

impl From<Bytes> for Reply {
    fn from(value: Bytes) -> Self {
        Self::Bulk(value)
    }
}

impl From<Vec<u8>> for Reply {
    fn from(value: Vec<u8>) -> Self {
        Self::bulk(value)
    }
}

impl From<String> for Reply {
    fn from(value: String) -> Self {
        Self::bulk(value)
    }
}

/// `None` is [`Reply::Null`].
impl<T: Into<Reply>> From<Option<T>> for Reply {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

/// The error that Redis sends before it closes a connection that it cannot parse.
impl From<ProtocolError> for Reply {
    fn from(error: ProtocolError) -> Self {
        Self::Error(format!("ERR {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn none_converts_to_a_null_reply() {
        assert_eq!(Reply::from(None::<i64>), Reply::Null);
        assert_eq!(Reply::from(Some(5)), Reply::Integer(5));
    }

    #[test]
    fn protocol_error_reply_starts_with_err() {
        let reply = Reply::from(ProtocolError::InvalidBulkLength);
        assert!(reply.is_error());
        let text = "ERR Protocol error: invalid bulk length";
        assert_eq!(reply, Reply::error(text));
    }

    #[test]
    fn arity_error_names_the_command_in_lower_case() {
        let text = "ERR wrong number of arguments for 'get' command";
        assert_eq!(Reply::wrong_number_of_arguments("GET"), Reply::error(text));
    }
}
