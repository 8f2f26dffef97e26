//! A key's whole contents, as a call carries them.

use replica::ByteString;
use serde::{Deserialize, Serialize};

/// The contents of a key, by type.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Contents {
    /// A string.
    String(ByteString),
    /// Members of a set.
    Set(Vec<ByteString>),
    /// Fields and values.
    Hash(Vec<(ByteString, ByteString)>),
    /// Members and scores.
    Sorted(Vec<(ByteString, f64)>),
    /// Elements in their order.
    List(Vec<ByteString>),
    /// Names and values of the cells of a stream's entries.
    Stream(Vec<(ByteString, ByteString)>),
    /// Fields with their values and expiry times, of which at least one is set.
    ExpiringHash(Vec<(ByteString, ByteString, Option<u64>)>),
    /// The value of a document, as JSON.
    Json(ByteString),
}

/// A key's contents and expiry time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Dump {
    /// The contents.
    pub contents: Contents,
    /// The expiry time, in Unix milliseconds.
    pub deadline_ms: Option<u64>,
}
