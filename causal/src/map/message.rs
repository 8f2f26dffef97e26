//! The messages of a sync. FORMAT.md specifies them.
//!
//! ```text
//! message = version:1 | kind:1 | postcard of (name, Request or Answer) | xxh3 of all that:8
//! ```

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use xxhash_rust::xxh3::xxh3_64;

use crate::map::blocks::{Block, BlockId, PARTS, Range};
use crate::map::records::{Dots, to_postcard};
use crate::map::{Clock, Error, Writer};
use crate::{ActorId, Dot};

const VERSION: u8 = 1;

/// The greatest size of a message. A larger value is sent in pieces.
///
/// Only the clock is not divided. It exceeds this if the devices differ by more than about 20,000 starts that have written.
pub const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// The most ranges in one request. Each can be answered with [`PARTS`] blocks of up to 68 bytes.
pub(super) const MAX_RANGES: usize = 256;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Asks who the peer is, and what it has.
    Hello,
    /// Asks for the changes that are not in `known`, and for those in `again`.
    Fetch { known: Clock, again: Dots, partial: Option<Partial> },
    /// Asks for the content of ranges of blocks.
    Compare { known: Clock, ranges: Vec<Range> },
}

/// The beginning of a page that is larger than a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Partial {
    /// The hash of the whole page.
    pub(super) hash: u64,
    pub(super) length: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) sender: ActorId,
    /// The hash of the request, by which a late or repeated answer is recognized.
    pub(super) request: u64,
    /// The sender's dots. They are folded as far as the request's are, or in the answer to `Hello` as far as possible.
    pub(super) clock: Clock,
    pub(super) values_hash: u64,
    pub(super) content: Content,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Content {
    Hello,
    /// The request's folds of these devices differ from the sender's.
    Unfold(Vec<ActorId>),
    /// A piece of a [`Page`], which is nearly always all of it.
    Piece(Box<Piece>),
    /// The content of each range of the request.
    Ranges(Vec<RangeContent>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Piece {
    /// The dots that the receiver lacks, and of which the log may not tell what they have replaced.
    pub(super) unlogged: Dots,
    /// The bytes before this piece.
    pub(super) after: Partial,
    pub(super) bytes: ByteBuf,
    pub(super) is_last: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RangeContent {
    Blocks(Vec<(BlockId, Block)>),
    /// The hashes of its parts, if it has too many blocks.
    Hashes([u64; PARTS]),
}

/// Some changes of the sender.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Page {
    /// The dots that the page describes. Those without a value are not live at the sender.
    pub(super) covered: Dots,
    pub(super) values: Vec<Value>,
    /// Writes, with the dots that they have replaced.
    pub(super) log: Vec<(Dot<Writer>, Dots)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Value {
    pub(super) dot: Dot<Writer>,
    pub(super) key: ByteBuf,
    pub(super) bytes: ByteBuf,
}

pub(super) trait Message: Serialize + DeserializeOwned {
    const KIND: u8;

    fn encode(&self, name: &str) -> Vec<u8> {
        let mut bytes = to_postcard(&(VERSION, Self::KIND, name, self));
        bytes.extend(xxh3_64(&bytes).to_be_bytes());
        bytes
    }

    fn decode(bytes: &[u8], expected: &str) -> Result<Self, Error> {
        let Some((checked, sum)) = bytes.split_last_chunk() else { return Err(Error::Malformed) };
        if u64::from_be_bytes(*sum) != xxh3_64(checked) {
            return Err(Error::Malformed);
        }
        let (found, message): (String, Self) = match checked {
            [VERSION, kind, rest @ ..] if *kind == Self::KIND => {
                postcard::from_bytes(rest).map_err(|_| Error::Malformed)?
            }
            [version, ..] if *version > VERSION => return Err(Error::NewerFormat(*version)),
            _ => return Err(Error::Malformed),
        };
        if found != expected {
            return Err(Error::OtherMap { expected: expected.into(), found });
        }
        Ok(message)
    }
}

impl Message for Request {
    const KIND: u8 = b'?';
}

impl Message for Answer {
    const KIND: u8 = b'!';
}
