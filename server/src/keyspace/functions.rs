//! Libraries of functions (FUNCTION, FCALL): what clients call by name.
//!
//! They are [decisions](replica::Decisions) of the cluster, as buckets are: a library that was loaded at one node is known to
//! every other, and outlives FLUSHALL. A function travels to its keys together with its library, as a script does.

use std::sync::{Arc, PoisonError, RwLock};

use replica::{ByteString, Decisions};
use serde::{Deserialize, Serialize};

/// The names under which libraries are decided begin so. (Of too much that was decided the greatest names go.)
const NAME: &[u8] = b"~function:";
/// The form of a decision.
const VERSION: u8 = 1;

/// What a library says of one of its functions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Function {
    /// By which it is called.
    pub name: String,
    /// For people.
    pub description: Option<String>,
    /// Such as `no-writes`.
    pub flags: Vec<String>,
}

/// A library.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Library {
    /// Its name.
    pub name: String,
    /// In the order of their names.
    pub functions: Vec<Function>,
    /// Its text, from the first line on.
    pub code: ByteString,
}

impl Library {
    /// As it is decided.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // Writing into memory does not fail for such types.
        postcard::to_extend(self, vec![VERSION]).unwrap_or_default()
    }

    /// The script that calls a function: its library, whose first line says so.
    #[must_use]
    pub fn call(&self, function: &Function) -> Vec<u8> {
        let code = &self.code.0;
        let line = code.iter().position(|byte| *byte == b'\n').unwrap_or(code.len());
        let mut script = code[..line].to_vec();
        script.extend(format!(" call={}", function.name).bytes());
        if function.flags.iter().any(|flag| flag == "no-writes") {
            script.extend(b" flags=no-writes");
        }
        script.extend(&code[line..]);
        script
    }
}

/// What a decision on this library is called.
#[must_use]
pub fn name_of(library: &str) -> Vec<u8> {
    [NAME, library.as_bytes()].concat()
}

/// The libraries of the cluster, as far as this node has heard.
#[derive(Debug, Default)]
pub struct Functions(RwLock<Arc<[Library]>>);

impl Functions {
    /// All of them, in the order of their names.
    #[must_use]
    pub fn all(&self) -> Arc<[Library]> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// From now on there are these. Of libraries that were loaded under one name at once, every node takes the same.
    pub(crate) fn live_by(&self, decisions: &Decisions) {
        let read = |value: &[u8]| match value.split_first() {
            Some((&VERSION, rest)) => postcard::from_bytes::<Library>(rest).ok(),
            // Of a later release: this one does not know what it means.
            _ => None,
        };
        let decided = decisions.iter().filter(|(name, _)| name.starts_with(NAME));
        let all = decided.filter_map(|(_, values)| values.filter_map(read).max()).collect();
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = all;
    }
}
