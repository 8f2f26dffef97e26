//! The two versions of the protocol that a connection can speak.

/// The protocol version of a connection's replies.
///
/// A connection starts in RESP2 and changes with `HELLO`.
///
/// ```
/// use server::internals::resp::Protocol;
///
/// assert_eq!(Protocol::from_version(3), Some(Protocol::Resp3));
/// assert_eq!(Protocol::from_version(4), None);
/// assert_eq!(Protocol::default().version(), 2);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// Strings, errors, integers, arrays.
    #[default]
    Resp2,
    /// Also doubles, booleans, maps, sets, pushes and verbatim strings.
    Resp3,
}

impl Protocol {
    /// Returns the protocol for a `HELLO` version number, if it is supported.
    pub fn from_version(version: i64) -> Option<Self> {
        match version {
            2 => Some(Self::Resp2),
            3 => Some(Self::Resp3),
            _ => None,
        }
    }

    /// The number that `HELLO` and `CLIENT LIST` show.
    pub fn version(self) -> i64 {
        match self {
            Self::Resp2 => 2,
            Self::Resp3 => 3,
        }
    }
}
