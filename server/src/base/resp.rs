//! The Redis serialization protocol (RESP): request parsing and reply encoding.
//!
//! [`Scanner`] finds the next request in a connection's read buffer. [`Reply`] is the result of a command, and encodes
//! itself in RESP2 or RESP3.
//!
//! **Invariant.** Parsing takes time linear in the bytes actually received, and memory within a small factor of them,
//! however they are split into reads and whatever lengths they announce. Nothing here recurses over input.
//!
//! The project uses the `redis-protocol` crate as a test oracle, as a client and for key slots, but not to parse
//! requests:
//!
//! - Requests never nest, but its frame decoder recurses, so 32 KB of `*1\r\n` overflow the stack and abort the
//!   process.
//! - It parses a partial frame from the start at every call, so a long command is quadratic in its number of reads.
//! - It lacks inline commands, limits, and the error texts that Redis's clients and tests expect.

mod cursor;
mod double;
mod elements;
mod encoder;
mod inline;
mod integer;
mod limits;
mod protocol;
mod protocol_error;
mod reply;
mod scanner;

pub use double::DoubleText;
pub(crate) use double::parse_float;
pub(crate) use elements::{Collection, Elements};
pub use integer::{IntegerText, parse_integer};
pub use limits::{Access, Limits};
pub use protocol::Protocol;
pub use protocol_error::ProtocolError;
pub use reply::Reply;
pub use scanner::{Scan, Scanner};
