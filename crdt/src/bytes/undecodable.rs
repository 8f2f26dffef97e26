//! Values that another version of an app has written, and that this one cannot decode, such as a new variant of an enum.
//!
//! The [tagged encoding](super::tagged) gives the length of each, so its bytes can be kept: a register's value as a
//! [`Decoded`] payload, an element of a set or a key of a map beside the others, and anything else with its whole field.

use std::fmt;

use causal::{ActorBytes, CausalContext, DecodeError, Hlc, Reader, Reason};

use crate::Payload;
use crate::bytes::item::{key_bytes, unzigzag};
use crate::bytes::{ItemBytes, KeyBytes, PayloadBytes, StoreBytes, StoreReader, StoreWriter};

/// Returns the number of values in a store that another version of the app has written, and that this one cannot decode. They
/// are kept, merged and synced, and read as absent. O(n).
///
/// ```
/// use crdt::prelude::*;
/// let mut title = Durable::<LwwRegister<String>, _>::in_memory();
/// title.edit(|title| title.set("Trip"))?;
/// if crdt::undecodable(&*title) > 0 {
///     println!("Update the app to see everything.");
/// }
/// # Ok::<(), EditError>(())
/// ```
#[must_use]
pub fn undecodable<S: StoreBytes>(store: &S) -> usize {
    let mut to = StoreWriter::new(&CausalContext::new());
    store.write_tagged(&mut to);
    to.fields.undecodable
}

/// Returns a value if it has exactly these bytes. A decoder that skips a new member, or has a fallback, reads something else.
fn exactly<T>(bytes: &[u8], value: T, write: impl FnOnce(&T) -> Vec<u8>) -> Result<T, DecodeError> {
    if write(&value) == bytes { Ok(value) } else { Err(DecodeError { offset: 0, reason: Reason::NotCanonical }) }
}

pub(crate) fn exact_key<K: KeyBytes>(bytes: &[u8]) -> Result<K, DecodeError> {
    exactly(bytes, K::read_key(&mut Reader::new(bytes))?, key_bytes)
}

pub(crate) fn exact_item<T: ItemBytes>(bytes: &[u8]) -> Result<T, DecodeError> {
    exactly(bytes, T::read_item(None, &mut Reader::new(bytes))?, |item| {
        let mut again = Vec::with_capacity(bytes.len());
        item.write_item(None, &mut again);
        again
    })
}

pub(crate) fn exact_payload<A: ActorBytes, P: PayloadBytes<A>>(record: &[u8]) -> Result<P, DecodeError> {
    let payload = P::read(&mut StoreReader::record(record)?)?;
    exactly(record, payload, |payload| StoreWriter::record(|to| payload.write(to)))
}

/// A payload, or the bytes of one that cannot be decoded.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Decoded<P> {
    Value(P),
    Bytes(Box<Raw>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Raw {
    /// The timestamp with which the bytes begin, or zero.
    at: Hlc,
    bytes: Vec<u8>,
}

impl<P> Decoded<P> {
    pub(crate) fn get(&self) -> Option<&P> {
        if let Self::Value(payload) = self { Some(payload) } else { None }
    }

    /// Returns the timestamp, which `of` takes from a payload.
    pub(crate) fn at(&self, of: impl FnOnce(&P) -> Hlc) -> Hlc {
        match self {
            Self::Value(payload) => of(payload),
            Self::Bytes(raw) => raw.at,
        }
    }
}

impl<P: fmt::Debug> fmt::Debug for Decoded<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Value(payload) => payload.fmt(f),
            Self::Bytes(raw) => raw.fmt(f),
        }
    }
}

/// Only payloads without rules of their own may be inside.
impl<A, P: Payload<A>> Payload<A> for Decoded<P> {
    fn stamp(&self) -> Hlc {
        self.at(P::stamp)
    }
}

impl<A: ActorBytes, P: PayloadBytes<A>> PayloadBytes<A> for Decoded<P> {
    fn name(out: &mut String) {
        P::name(out);
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        match self {
            Self::Value(payload) => payload.write(to),
            Self::Bytes(raw) => {
                to.fields.has_raw_bytes = true;
                to.out.extend(&raw.bytes);
            }
        }
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        P::read(from).map(Self::Value)
    }

    fn of_record(record: &[u8]) -> Result<Self, DecodeError> {
        let why = match exact_payload(record) {
            Ok(payload) => return Ok(Self::Value(payload)),
            Err(why) => why,
        };
        // A record begins with the number of its actors, and a plain value has none.
        let [0, bytes @ ..] = record else { return Err(why) };
        let at = if P::IS_STAMPED { unzigzag(Reader::new(bytes).varint()?).cast_unsigned() } else { 0 };
        Ok(Self::Bytes(Box::new(Raw { at: Hlc(at), bytes: bytes.to_vec() })))
    }

    fn is_undecodable(&self) -> bool {
        self.get().is_none_or(P::is_undecodable)
    }
}
