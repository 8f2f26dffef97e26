//! Storage errors.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The value that a store returns for a record that exists, or may exist, but is unreadable. Other owners may have a
/// copy.
pub const DAMAGED: &[u8] = &[0];

/// A storage failure. The text names the operation and the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreError(pub String);

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the store failed: {}", self.0)
    }
}

impl std::error::Error for StoreError {}
