//! A node's identity: an id that lasts as long as the data directory, and a new incarnation at every start.
//!
//! The incarnation is on disk before the first write. It never repeats: it is greater than the previous one, and at
//! least the seconds since 2026, so that a restored copy of a directory does not mint under a used incarnation.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::Duration;

use replica::{Incarnation, Members, NodeId};
use serde::{Deserialize, Serialize};

use crate::base::error::Error;
use crate::base::os::clock::wall;

/// The keys of the node's own records.
pub(crate) const IDENTITY: &[u8] = b"N/identity";
pub(crate) const MEMBERS: &[u8] = b"N/members";
pub(crate) const DECISIONS: &[u8] = b"N/decisions";
const VERSION: u8 = 3;

/// A node's id and incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The node's id.
    pub node: NodeId,
    /// Its latest incarnation.
    pub incarnation: Incarnation,
}

impl Identity {
    /// Creates the identity of a new node.
    #[must_use]
    pub(crate) fn fresh() -> Self {
        Self { node: NodeId(uuid::Uuid::new_v4()), incarnation: Incarnation(0) }
    }

    /// Returns this identity with its next incarnation.
    #[must_use]
    pub(crate) fn next(self) -> Self {
        let seconds = u32::try_from(wall().as_secs().saturating_sub(Incarnation::FROM_S)).unwrap_or(0);
        let random = uuid::Uuid::new_v4().as_u64_pair().1;
        Self { incarnation: self.incarnation.next(seconds, random), ..self }
    }
}

/// Waits for the end of the second that this incarnation is named after. A copy of the directory that started within it would take
/// the same incarnation, and give its writes the dots of ours.
pub(crate) async fn wait_until_past(incarnation: Incarnation) {
    let end = Duration::from_secs(Incarnation::FROM_S + u64::from(incarnation.0) + 1);
    let left = end.saturating_sub(wall());
    // One that is further ahead was not taken from the clock.
    if left <= Duration::from_secs(1) {
        tokio::time::sleep(left).await;
    }
}

/// Locks the data directory for this process.
///
/// # Errors
/// [`Error::DirectoryInUse`] if another process has it, [`Error::Directory`] if it cannot be made.
pub(crate) fn lock(directory: &Path) -> Result<File, Error> {
    let failed = |why| Error::Directory(directory.to_owned(), why);
    crate::base::os::files::create_private_directory(directory).map_err(failed)?;
    let file = File::options().create(true).truncate(false).write(true).open(directory.join("lock")).map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::DirectoryInUse(directory.to_owned())),
        Err(TryLockError::Error(why)) => Err(failed(why)),
    }
}

/// Encodes one of the node's own records.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::serialize_with_flavor(value, vec![VERSION]).unwrap_or_default()
}

/// Decodes one of the node's own records.
pub(crate) fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => {
            postcard::from_bytes(rest).map_err(|why| format!("cannot decode the node's record: {why}"))
        }
        _ => Err("the node's record has an unknown format version".to_owned()),
    }
}

/// Decodes the stored member list.
pub(crate) fn decode_members(bytes: Option<&[u8]>) -> Result<Option<Members>, String> {
    bytes.map(decode).transpose()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::{Identity, Incarnation, wait_until_past};

    #[test]
    fn incarnation_increases_and_follows_the_clock_after_a_restore() {
        let copy = Identity::fresh();
        let first = copy.next();
        assert!(first.next().incarnation > first.incarnation);
        let restored = copy.next().incarnation;
        assert!(restored.0 > 24_000_000, "the seconds since 2026 keep a copy ahead of what was used before");
    }

    #[test]
    fn shutdown_does_not_wait_for_an_incarnation_that_is_far_ahead_of_the_clock() {
        let now = Identity::fresh().next().incarnation;
        let an_hour_ahead = Incarnation(now.0 + 3_600);
        assert_eq!(wait_until_past(an_hour_ahead).now_or_never(), Some(()));
    }
}
