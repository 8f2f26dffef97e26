//! Storage errors.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What a store gives in the place of a record that is there, or may be, and cannot be read: other owners may have it.
pub const DAMAGED: &[u8] = &[0];

/// The store could not do what was asked; the text says what and with which file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreError(pub String);

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the store failed: {}", self.0)
    }
}

impl std::error::Error for StoreError {}
