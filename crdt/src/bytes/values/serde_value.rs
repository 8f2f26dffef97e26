//! [`Serde`], which stores any serde type as a value.

use std::cmp::Ordering;
use std::fmt;

use causal::{DecodeError, Reader};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Error;
use crate::bytes::{ItemBytes, KeyBytes};

/// A value of any serde type, which is replaced whole and never merged. It is stored and compared as its CBOR bytes.
///
/// An app keeps and passes on a value that it cannot deserialize, such as a variant of a later version.
///
/// ```
/// use crdt::prelude::*;
/// #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
/// enum Due { Never, On { day: u32 } }
///
/// let mut due = Durable::<LwwRegister<Serde<Due>>, _>::in_memory();
/// due.edit(|due| due.set(Serde::new(Due::On { day: 7 })?))?;
/// assert_eq!(due.value().and_then(Serde::get), Some(&Due::On { day: 7 }));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Serde<T> {
    bytes: Vec<u8>,
    value: Option<T>,
}

/// The reason that a value cannot be a [`Serde`]. In an edit, `?` converts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unserializable(String);

impl fmt::Display for Unserializable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the value cannot be serialized and read back: {}", self.0)
    }
}

impl std::error::Error for Unserializable {}

impl<A> From<Unserializable> for Error<A> {
    fn from(why: Unserializable) -> Self {
        Error::Records(why.to_string())
    }
}

impl<T: Serialize + DeserializeOwned> Serde<T> {
    /// Serializes a value, and holds what other replicas will read from its bytes.
    ///
    /// # Errors
    /// If the value's own serialization or deserialization fails.
    pub fn new(value: T) -> Result<Self, Unserializable> {
        let mut bytes = Vec::new();
        ciborium::into_writer(&value, &mut bytes).map_err(|why| Unserializable(why.to_string()))?;
        let value = ciborium::from_reader(bytes.as_slice()).map_err(|why| Unserializable(why.to_string()))?;
        Ok(Self { bytes, value: Some(value) })
    }
}

impl<T: DeserializeOwned> Serde<T> {
    fn of(bytes: Vec<u8>) -> Self {
        Self { value: ciborium::from_reader(bytes.as_slice()).ok(), bytes }
    }
}

impl<T> Serde<T> {
    /// Returns the value, or `None` if another version of the app wrote one that does not fit `T`.
    #[must_use]
    pub fn get(&self) -> Option<&T> {
        self.value.as_ref()
    }
}

impl<T: fmt::Debug> fmt::Debug for Serde<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Some(value) => value.fmt(f),
            None => write!(f, "<{} bytes of another type>", self.bytes.len()),
        }
    }
}

impl<T> PartialEq for Serde<T> {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl<T> Eq for Serde<T> {}

impl<T> PartialOrd for Serde<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> Ord for Serde<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.bytes.cmp(&other.bytes)
    }
}

impl<T: DeserializeOwned> ItemBytes for Serde<T> {
    const NAME: &'static str = "cbor";

    fn is_undecodable(&self) -> bool {
        self.value.is_none()
    }

    fn write_item(&self, before: Option<&Self>, out: &mut Vec<u8>) {
        self.bytes.write_item(before.map(|before| &before.bytes), out);
    }

    fn read_item(before: Option<&Self>, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Vec::read_item(before.map(|before| &before.bytes), from).map(Self::of)
    }
}

impl<T: DeserializeOwned + Clone> KeyBytes for Serde<T> {
    fn write_key(&self, out: &mut Vec<u8>) {
        self.bytes.write_key(out);
    }

    fn read_key(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Vec::read_key(from).map(Self::of)
    }
}
