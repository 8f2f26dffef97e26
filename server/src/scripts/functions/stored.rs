//! Function libraries, for `FUNCTION` and `FCALL`.
//!
//! Like buckets, they are [cluster metadata](replica::Decisions): a library loaded at one node reaches every other, and
//! survives `FLUSHALL`. A call is forwarded to its keys together with its library, like a script.

use std::sync::Arc;

use parking_lot::RwLock;
use replica::{ByteString, Decisions};
use serde::{Deserialize, Serialize};

/// The prefix of a library's name in the cluster metadata. On overflow, the greatest names are dropped first.
const NAME_PREFIX: &[u8] = b"~function:";
/// The encoding version.
const VERSION: u8 = 1;

/// The declaration of a function in a library.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Function {
    /// The name that `FCALL` uses.
    pub name: String,
    /// An optional description.
    pub description: Option<String>,
    /// Flags such as `no-writes`.
    pub flags: Vec<String>,
}

/// A library.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Library {
    /// Its name.
    pub name: String,
    /// Its functions, sorted by name.
    pub functions: Vec<Function>,
    /// Its source, including the first line.
    pub code: ByteString,
}

impl Library {
    /// Encodes the library for the cluster metadata.
    #[must_use]
    pub(crate) fn encode(&self) -> Vec<u8> {
        // Writing into memory does not fail for such types.
        postcard::serialize_with_flavor(self, vec![VERSION]).unwrap_or_default()
    }

    /// Returns the script that calls a function: the library's source, with the call added to its first line.
    #[must_use]
    pub(crate) fn call(&self, function: &Function) -> Vec<u8> {
        let code = &self.code.0;
        let line = code.iter().position(|byte| *byte == b'\n').unwrap_or(code.len());
        let mut script = code[..line].to_vec();
        script.extend(format!(" call={}", function.name).bytes());
        for flag in
            function.flags.iter().filter(|flag| ["no-writes", "allow-oom", "allow-stale"].contains(&flag.as_str()))
        {
            script.extend(format!(" flags={flag}").bytes());
        }
        script.extend(&code[line..]);
        script
    }
}

/// Returns a library's name in the cluster metadata.
#[must_use]
pub(crate) fn name_of(library: &str) -> Vec<u8> {
    [NAME_PREFIX, library.as_bytes()].concat()
}

/// The cluster's libraries, as far as this node knows.
#[derive(Debug, Default)]
pub(crate) struct Functions(RwLock<Loaded>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Loaded {
    pub(crate) libraries: Arc<[Library]>,
    /// For each library, a number that changes whenever it is loaded.
    pub(crate) revisions: Arc<[u64]>,
}

impl Functions {
    /// Returns all libraries, sorted by name.
    #[must_use]
    pub(crate) fn all(&self) -> Arc<[Library]> {
        self.loaded().libraries
    }

    pub(crate) fn loaded(&self) -> Loaded {
        self.0.read().clone()
    }

    /// Replaces the libraries with those in the cluster metadata. Of concurrent loads under one name, every node picks
    /// the same.
    pub(crate) fn apply(&self, decisions: &Decisions) {
        let read = |value: &[u8]| match value.split_first() {
            Some((&VERSION, rest)) => postcard::from_bytes::<Library>(rest).ok(),
            // Written by a later release.
            _ => None,
        };
        let libraries = decisions.iter().filter(|(name, _)| name.starts_with(NAME_PREFIX));
        let libraries: Arc<[Library]> = libraries.filter_map(|(_, values)| values.filter_map(read).max()).collect();
        let revisions = libraries.iter().map(|library| decisions.revision(&name_of(&library.name))).collect();
        *self.0.write() = Loaded { libraries, revisions };
    }
}
