//! The node file: a node's identity and member list, stored outside the engine. If the records are unreadable, it tells
//! the node which incarnations it has used, and which nodes hold its partitions.
//!
//! ```text
//! file `node`: version:1 NodeMetadata (postcard) crc32:4      big-endian; replaced as a whole
//! ```
//! The incarnation is synced before its first event. The member list may be a second old.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use replica::{Incarnation, Members};
use serde::{Deserialize, Serialize};

use crate::base::error::Error;
use crate::base::os::files;
use crate::storage::engine::EngineError;
use crate::storage::identity::{self, Identity};
use crate::storage::space::retry_while_full;

/// The file that says that all keys are in one slot.
const ONE_SLOT: &str = "one-slot";
/// The file with the slot rules, once keys have moved between slots: the rules, and their CRC32.
const SLOT_RULES: &str = "slot-rules";

/// The file that says that a member was opened with `--alone`, and has joined no cluster since.
const RAN_ALONE: &str = "ran-alone";

/// The contents of the node file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeMetadata {
    /// The node's id and incarnation.
    pub identity: Identity,
    /// The members it knows.
    pub members: Option<Members>,
}

/// The node file of a data directory.
pub(crate) struct NodeFile {
    directory: PathBuf,
    metadata: Mutex<NodeMetadata>,
}

/// Each attempt writes the whole draft, so a failed one can be repeated. A start on a full disk gets no new blocks.
fn replace_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    retry_while_full(path, || files::swap_durably(path, bytes))
}

impl NodeFile {
    /// Reads the file in a data directory. Returns `None` if there is none.
    ///
    /// # Errors
    /// [`Error::DamagedData`] if it does not match its checksum.
    pub(crate) fn read(directory: &Path) -> Result<Option<NodeMetadata>, Error> {
        let path = directory.join("node");
        let bytes = match std::fs::read(&path) {
            Ok(bytes) => bytes,
            Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(why) => return Err(Error::Directory(directory.to_owned(), why)),
        };
        let damaged = |why: &str| Error::DamagedData { path: path.clone(), why: why.to_owned() };
        let (metadata, checksum) = bytes.split_last_chunk().ok_or_else(|| damaged("it is cut short"))?;
        if u32::from_be_bytes(*checksum) != crc32fast::hash(metadata) {
            return Err(damaged("it does not match its checksum"));
        }
        identity::decode(metadata).map(Some).map_err(|why| damaged(&why))
    }

    /// Writes the file for a starting node.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) fn write(directory: &Path, metadata: NodeMetadata) -> Result<Self, Error> {
        let node_file = Self { directory: directory.to_owned(), metadata: Mutex::new(metadata.clone()) };
        node_file.save(&metadata).map_err(|why| Error::of_records(directory, EngineError::from(why)))?;
        Ok(node_file)
    }

    /// Changes the file and waits until it is on disk.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) fn change(&self, edit: impl FnOnce(&mut NodeMetadata)) -> io::Result<()> {
        let metadata = &mut *self.metadata.lock();
        let before = metadata.clone();
        edit(metadata);
        if *metadata == before { Ok(()) } else { self.save(metadata) }
    }

    /// Returns the incarnation in which the node joined, or 0 if its address has changed since. The file `joined` holds
    /// this, and is rewritten when the node `joins` or `moves`.
    ///
    /// # Errors
    /// If it cannot be written or read.
    pub(crate) fn joined_in(&self, joins: bool, moves: bool) -> io::Result<Incarnation> {
        let path = self.directory.join("joined");
        if joins || moves {
            let current = self.metadata.lock().identity.incarnation;
            let joined = if joins { current.0 } else { 0 };
            replace_durably(&path, joined.to_string().as_bytes())?;
        }
        // A missing or damaged file counts as 0.
        Ok(Incarnation(std::fs::read_to_string(path).ok().and_then(|text| text.parse().ok()).unwrap_or(0)))
    }

    /// Returns whether all keys are in one slot. A marker file records this while the node stays in its cluster,
    /// because a node that lost the setting even briefly would not find its keys.
    pub(crate) fn has_one_slot(&self) -> bool {
        self.directory.join(ONE_SLOT).exists()
    }

    /// Removes the markers and the slot rules, when the node joins another cluster.
    ///
    /// # Errors
    /// If a file cannot be removed.
    pub(crate) fn forget_one_slot(&self) -> io::Result<()> {
        let paths = [ONE_SLOT, SLOT_RULES, RAN_ALONE].map(|name| self.directory.join(name));
        paths.iter().filter(|path| path.exists()).try_for_each(std::fs::remove_file)
    }

    pub(crate) fn note_run_alone(&self) -> io::Result<()> {
        let path = self.directory.join(RAN_ALONE);
        retry_while_full(&path, || files::replace_durably(&path, b""))
    }

    pub(crate) fn has_run_alone(&self) -> bool {
        self.directory.join(RAN_ALONE).exists()
    }

    /// Returns the encoded slot rules, unless their file is missing or damaged. It exists for the same reason as the marker.
    pub(crate) fn slot_rules(&self) -> Option<Vec<u8>> {
        let bytes = std::fs::read(self.directory.join(SLOT_RULES)).ok()?;
        let (rules, checksum) = bytes.split_last_chunk()?;
        (u32::from_be_bytes(*checksum) == crc32fast::hash(rules)).then(|| rules.to_vec())
    }

    pub(crate) fn keep_slot_rules(&self, rules: &[u8]) -> io::Result<()> {
        replace_durably(&self.directory.join(SLOT_RULES), &[rules, &crc32fast::hash(rules).to_be_bytes()].concat())
    }

    /// Writes the one-slot marker.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) fn keep_one_slot(&self) -> io::Result<()> {
        let path = self.directory.join(ONE_SLOT);
        retry_while_full(&path, || files::replace_durably(&path, b""))
    }

    fn save(&self, metadata: &NodeMetadata) -> io::Result<()> {
        let mut bytes = identity::encode(metadata);
        bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
        replace_durably(&self.directory.join("node"), &bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_incarnation_survives_restarts_until_the_address_changes() {
        let folder = tempfile::tempdir().unwrap();
        let start = |joins, moves| {
            let before =
                NodeFile::read(folder.path()).unwrap().map_or_else(Identity::fresh, |metadata| metadata.identity);
            let node_file =
                NodeFile::write(folder.path(), NodeMetadata { identity: before.next(), members: None }).unwrap();
            (node_file.joined_in(joins, moves).unwrap(), node_file.metadata.lock().identity.incarnation)
        };
        assert_eq!(start(false, false).0, Incarnation(0), "a directory of an earlier release does not say");
        let (joined, incarnation) = start(true, false);
        assert_eq!(joined, incarnation);
        assert_eq!(start(false, false).0, joined);
        assert_eq!([start(false, true).0, start(false, false).0], [Incarnation(0); 2]);
    }

    #[test]
    fn node_file_round_trips_and_any_flipped_bit_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(NodeFile::read(folder.path()).unwrap(), None);
        let metadata = NodeMetadata { identity: Identity::fresh(), members: None };
        let node_file = NodeFile::write(folder.path(), metadata.clone()).unwrap();
        let next = metadata.identity.next();
        node_file.change(|metadata| metadata.identity = next).unwrap();
        assert_eq!(NodeFile::read(folder.path()).unwrap(), Some(NodeMetadata { identity: next, ..metadata }));
        let path = folder.path().join("node");
        let bytes = std::fs::read(&path).unwrap();
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, flipped).unwrap();
            assert!(NodeFile::read(folder.path()).is_err(), "bit {bit}");
        }
    }
}
