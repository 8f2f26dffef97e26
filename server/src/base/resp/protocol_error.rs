//! Protocol errors, after which a connection cannot be parsed any further.
//!
//! The texts are Redis' own, to the letter: clients and their test suites
//! compare them.

use std::error::Error;
use std::fmt;

/// A malformed request.
///
/// The start of the next request is unknown, so the server replies with this error and closes the connection.
///
/// ```
/// use server::internals::resp::ProtocolError;
///
/// let error = ProtocolError::ExpectedBulk { got: b'f' };
/// assert_eq!(error.to_string(), "Protocol error: expected '$', got 'f'");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolError {
    /// The count after `*` is not a canonical integer, or is above the limit.
    InvalidMultibulkLength,
    /// The length after `$` is not a canonical integer, is negative, is above the limit, or does not match the
    /// argument.
    InvalidBulkLength,
    /// An argument does not start with `$`.
    ExpectedBulk {
        /// The byte found instead.
        got: u8,
    },
    /// An inline command has an unclosed quote, or no space after a closing quote.
    UnbalancedQuotes,
    /// An inline command is longer than the limit.
    TooBigInline,
    /// The line that announces the count is longer than the limit.
    TooBigMultibulkCount,
    /// A line that announces a length is longer than the limit.
    TooBigBulkCount,
    /// The whole command is larger than the limit.
    TooBigRequest,
    /// A peer announced too many arguments before it authenticated.
    UnauthenticatedMultibulkLength,
    /// A peer announced too long an argument before it authenticated.
    UnauthenticatedBulkLength,
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Protocol error: ")?;
        match self {
            Self::InvalidMultibulkLength => f.write_str("invalid multibulk length"),
            Self::InvalidBulkLength => f.write_str("invalid bulk length"),
            Self::ExpectedBulk { got: got @ b' '..=b'~' } => write!(f, "expected '$', got '{}'", char::from(*got)),
            // Redis sends any byte as it is, but the text also goes to the log, which must get no control codes.
            Self::ExpectedBulk { got } => write!(f, "expected '$', got '{}'", got.escape_ascii()),
            Self::UnbalancedQuotes => f.write_str("unbalanced quotes in request"),
            Self::TooBigInline => f.write_str("too big inline request"),
            Self::TooBigMultibulkCount => f.write_str("too big mbulk count string"),
            Self::TooBigRequest => f.write_str("too big request"),
            Self::TooBigBulkCount => f.write_str("too big bulk count string"),
            Self::UnauthenticatedMultibulkLength => f.write_str("unauthenticated multibulk length"),
            Self::UnauthenticatedBulkLength => f.write_str("unauthenticated bulk length"),
        }
    }
}

impl Error for ProtocolError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_error_messages_match_redis() {
        let texts = [
            (ProtocolError::InvalidMultibulkLength, "invalid multibulk length"),
            (ProtocolError::InvalidBulkLength, "invalid bulk length"),
            (ProtocolError::ExpectedBulk { got: b'f' }, "expected '$', got 'f'"),
            (ProtocolError::UnbalancedQuotes, "unbalanced quotes in request"),
            (ProtocolError::TooBigInline, "too big inline request"),
            (ProtocolError::TooBigMultibulkCount, "too big mbulk count string"),
            (ProtocolError::TooBigBulkCount, "too big bulk count string"),
            (ProtocolError::UnauthenticatedMultibulkLength, "unauthenticated multibulk length"),
            (ProtocolError::UnauthenticatedBulkLength, "unauthenticated bulk length"),
        ];
        for (error, text) in texts {
            assert_eq!(error.to_string(), format!("Protocol error: {text}"));
        }
    }

    #[test]
    fn unprintable_byte_is_escaped_and_a_quote_is_not() {
        let text = |got| ProtocolError::ExpectedBulk { got }.to_string();
        assert!(text(0).ends_with(r"got '\x00'"));
        assert!(text(b'\r').ends_with(r"got '\r'"));
        assert!(text(b'\'').ends_with("got '''"));
        assert!(text(0xff).ends_with(r"got '\xff'"));
    }
}
