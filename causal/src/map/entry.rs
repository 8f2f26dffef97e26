//! [`Entry`], and the encoding of values. Nothing else decodes one.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::dot::differ;
use crate::map::error::printable;
use crate::map::records::{self, Row};
use crate::map::{Error, Key, Record, Storage, Writer};
use crate::{CausalContext, Dot};

/// A key with its values, which are not decoded yet.
#[derive(Clone, Debug)]
pub struct Entry<K, V> {
    key: K,
    row: Row,
    values: PhantomData<fn() -> V>,
}

impl<K: Key, V: DeserializeOwned + PartialEq> Entry<K, V> {
    pub(super) fn new((id, bytes): Record) -> Result<Self, Error> {
        Ok(Self { key: decode_key(&id[1..])?, row: records::decode(&id, &bytes)?, values: PhantomData })
    }

    /// Returns the key.
    pub fn key(&self) -> &K {
        &self.key
    }

    /// Returns the values: one, or several concurrent ones.
    ///
    /// # Errors
    /// [`Error::Undecodable`] if one is not a `V`.
    pub fn values(&self) -> Result<Vec<V>, Error> {
        self.siblings().into_iter().map(|(_, value)| value).collect()
    }

    /// Returns each value or the reason that it is not a `V`, with its dot, which names the device that wrote it.
    pub fn siblings(&self) -> Vec<(Dot<Writer>, Result<V, Error>)> {
        siblings(&self.key.to_bytes(), &self.row)
    }

    /// Returns the dots of the values, for a later `update`.
    pub fn context(&self) -> CausalContext<Writer> {
        self.row.dots()
    }
}

/// Precedes a value in postcard. No CBOR begins with it.
const POSTCARD: u8 = 0xff;
/// Precedes a value in JSON. No CBOR begins with it either.
const JSON: u8 = 0xfe;

/// Like [`encode`], for a value that cannot be refused. If CBOR cannot hold it, it is in postcard, which only its own type can read.
/// Neither reads back an address within an enum that has a `tag`, which JSON does.
pub(super) fn encode_anyhow<V: Serialize + DeserializeOwned + PartialEq>(value: &V) -> Result<Vec<u8>, Error> {
    let in_postcard = || postcard::to_vec(&(POSTCARD, value)).ok().filter(|bytes| decode::<V>(bytes).is_ok());
    let in_json = || {
        let bytes = [&[JSON], &serde_json::to_vec(value).ok()?[..]].concat();
        decode(&bytes).is_ok_and(|read: V| !differ(&read, value)).then_some(bytes)
    };
    encode(value).or_else(|why| in_postcard().or_else(in_json).ok_or(why))
}

pub(super) fn encode<V: Serialize + DeserializeOwned + PartialEq>(value: &V) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::with_capacity(128);
    ciborium::into_writer(value, &mut bytes).map_err(|why| Error::Unencodable(why.to_string()))?;
    // Otherwise it would replace values that can be read with one that no device can.
    let read: V = decode(&bytes).map_err(Error::Unencodable)?;
    // A field that serde skips may differ. Postcard leaves that out too, but has no two values with one encoding.
    if differ(&read, value) && postcard::to_vec(&read).ok() != postcard::to_vec(value).ok() {
        return Err(Error::Unencodable("it reads back as another value, as `Some(None)` does".into()));
    }
    Ok(bytes)
}

pub(super) fn decode<V: DeserializeOwned>(bytes: &[u8]) -> Result<V, String> {
    if let [POSTCARD, rest @ ..] = bytes {
        return postcard::from_bytes_exact(rest).map_err(|_| "it is postcard of another type".into());
    }
    if let [JSON, rest @ ..] = bytes {
        return serde_json::from_slice(rest).map_err(|_| "it is JSON of another type".into());
    }
    // The default buffer has 4 KiB, and clearing it takes longer than decoding a small value.
    ciborium::de::from_reader_with_buffer(bytes, &mut alloc::vec![0; bytes.len().min(4096)]).map_err(|why| match why {
        ciborium::de::Error::Semantic(_, message) => message,
        ciborium::de::Error::RecursionLimitExceeded => "it is nested too deeply".into(),
        ciborium::de::Error::Io(_) | ciborium::de::Error::Syntax(_) => "it is not CBOR".into(),
    })
}

pub(super) fn decode_key<K: Key>(key: &[u8]) -> Result<K, Error> {
    K::from_bytes(key)
        .ok_or_else(|| Error::Undecodable { key: printable(key), reason: "its key has another type".into() })
}

fn siblings<V: DeserializeOwned + PartialEq>(key: &[u8], row: &Row) -> Vec<(Dot<Writer>, Result<V, Error>)> {
    let mut siblings: Vec<(Dot<Writer>, Result<V, Error>)> = Vec::new();
    for (dot, bytes) in &row.0 {
        let value = decode(bytes).map_err(|reason| Error::Undecodable { key: printable(key), reason });
        // Two devices that import one value may encode it differently, as they do a `HashMap`.
        let is_copy = siblings.iter().any(|(earlier_dot, earlier)| match (earlier, &value) {
            (Ok(earlier), Ok(value)) => earlier_dot == dot && !differ(earlier, value),
            _ => false,
        });
        if !is_copy {
            siblings.push((*dot, value));
        }
    }
    siblings
}

pub(super) fn values<V: DeserializeOwned + PartialEq>(storage: &dyn Storage, key: &[u8]) -> Result<Vec<V>, Error> {
    siblings(key, &Row::read(storage, key)?).into_iter().map(|(_, value)| value).collect()
}

#[cfg(test)]
mod tests {
    use core::net::IpAddr;

    use super::{decode, encode, encode_anyhow};

    #[test]
    fn value_that_only_a_text_format_reads_back_is_kept() {
        #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(tag = "type")]
        enum Peer {
            Host { address: IpAddr },
        }
        let peer = Peer::Host { address: [192, 0, 2, 1].into() };
        assert!(encode(&peer).is_err());
        assert_eq!(decode(&encode_anyhow(&peer).unwrap()), Ok(peer));
    }
}
