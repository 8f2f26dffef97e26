//! Size limits of a request, before and after authentication.
//!
//! The invariant: a limit is compared with what a request announces, before
//! any memory is spent on it.

use crate::base::resp::ProtocolError;

/// Arguments a peer may send in one command before it has authenticated.
const UNAUTHENTICATED_ARGUMENTS: i64 = 10;

/// Bytes a peer may send in one argument before it has authenticated.
const UNAUTHENTICATED_BULK_BYTES: i64 = 16 * 1024;

/// The size limits of one request.
///
/// ```
/// use server::internals::resp::Limits;
///
/// let small = Limits { bulk_bytes: 512 * 1024, ..Limits::default() };
/// assert_eq!(small.inline_bytes, 64 * 1024);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of one line without its terminator: an inline command, or the
    /// line that announces a count or a length.
    pub inline_bytes: usize,
    /// Arguments of one command, its name included.
    pub arguments: usize,
    /// Bytes of one argument: what Redis calls `proto-max-bulk-len`.
    pub bulk_bytes: usize,
    /// Bytes of a whole command.
    pub request_bytes: usize,
}

impl Default for Limits {
    /// 64 KiB for a line, 1,048,576 arguments, 16 MiB for an argument.
    fn default() -> Self {
        Self {
            inline_bytes: 64 * 1024,
            arguments: 1_048_576,
            bulk_bytes: 16 * 1024 * 1024,
            request_bytes: 96 * 1024 * 1024,
        }
    }
}

/// The authentication state of a connection.
///
/// A server without a password treats every peer as authenticated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    /// Has not sent `AUTH` yet, and is limited to ten arguments of 16 KiB, which is enough for that.
    Unauthenticated,
    /// Bound by [`Limits`] alone.
    #[default]
    Authenticated,
}

impl Limits {
    /// The number of arguments to read for an announced count; a count of
    /// zero or less announces a command without arguments.
    pub(super) fn admit_count(&self, count: i64, access: Access) -> Result<usize, ProtocolError> {
        if count <= 0 {
            return Ok(0);
        }
        let arguments = admit(count, self.arguments).ok_or(ProtocolError::InvalidMultibulkLength)?;
        if access == Access::Unauthenticated && count > UNAUTHENTICATED_ARGUMENTS {
            return Err(ProtocolError::UnauthenticatedMultibulkLength);
        }
        Ok(arguments)
    }

    /// The number of bytes to read for an announced argument length.
    pub(super) fn admit_bulk(&self, length: i64, access: Access) -> Result<usize, ProtocolError> {
        let bytes = admit(length, self.bulk_bytes).ok_or(ProtocolError::InvalidBulkLength)?;
        if access == Access::Unauthenticated && length > UNAUTHENTICATED_BULK_BYTES {
            return Err(ProtocolError::UnauthenticatedBulkLength);
        }
        Ok(bytes)
    }
}

fn admit(announced: i64, limit: usize) -> Option<usize> {
    usize::try_from(announced).ok().filter(|n| *n <= limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { inline_bytes: 64, arguments: 100, bulk_bytes: 100_000, request_bytes: 1_000_000 };

    #[test]
    fn argument_count_and_length_limits_are_inclusive() {
        let access = Access::Authenticated;
        assert_eq!(LIMITS.admit_count(100, access), Ok(100));
        assert_eq!(LIMITS.admit_count(101, access), Err(ProtocolError::InvalidMultibulkLength));
        assert_eq!(LIMITS.admit_bulk(100_000, access), Ok(100_000));
        assert_eq!(LIMITS.admit_bulk(100_001, access), Err(ProtocolError::InvalidBulkLength));
    }

    #[test]
    fn negative_count_is_an_empty_command_but_negative_length_is_an_error() {
        let access = Access::Authenticated;
        assert_eq!(LIMITS.admit_count(i64::MIN, access), Ok(0));
        assert_eq!(LIMITS.admit_bulk(0, access), Ok(0));
        assert_eq!(LIMITS.admit_bulk(-1, access), Err(ProtocolError::InvalidBulkLength));
    }

    #[test]
    fn unauthenticated_client_is_limited_to_10_arguments_of_16_kib() {
        let access = Access::Unauthenticated;
        assert_eq!(LIMITS.admit_count(10, access), Ok(10));
        assert_eq!(LIMITS.admit_count(11, access), Err(ProtocolError::UnauthenticatedMultibulkLength));
        assert_eq!(LIMITS.admit_bulk(16_384, access), Ok(16_384));
        assert_eq!(LIMITS.admit_bulk(16_385, access), Err(ProtocolError::UnauthenticatedBulkLength));
    }
}
