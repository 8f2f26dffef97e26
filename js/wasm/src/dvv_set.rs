//! The operations on DVV sets. The caller keeps a set as its encoding, with strings as actors and values.

use causal::{DvvSet, VersionVector};
use serde_json::Value;

use crate::{Outcome, text};

fn decode(bytes: &[u8]) -> Result<DvvSet<String, String>, causal::DecodeError> {
    if bytes.is_empty() { Ok(DvvSet::new()) } else { DvvSet::from_bytes(bytes) }
}

/// The bytes are a set of `split` bytes, and then a context or another set. Returns the values, the set and its context.
pub(crate) fn execute(operation: &str, request: &Value, bytes: &[u8], blobs: &mut Vec<Vec<u8>>) -> Outcome {
    let split = request["split"].as_u64().and_then(|at| bytes.split_at_checked(at as usize));
    let (own, other) = split.unwrap_or((bytes, &[]));
    let mut set = decode(own)?;
    let context = || if other.is_empty() { Ok(VersionVector::new()) } else { VersionVector::from_bytes(other) };
    match operation {
        "update" => {
            drop(set.update(&context()?, text(&request["actor"])?.to_owned(), text(&request["value"])?.to_owned())?)
        }
        "discard" => set.discard(&context()?),
        _ => drop(set.sync(&decode(other)?)?),
    }
    blobs.extend([set.to_bytes(), set.context().to_bytes()]);
    Ok(set.values().cloned().collect())
}
