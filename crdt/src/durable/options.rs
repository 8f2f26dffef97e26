//! The options and errors of opening a durable replica.

use std::{fmt, io};

use causal::ActorId;

use crate::sync::history::KEPT_BYTES;

/// The clock, the source of actors and the settings of a [`Durable`](crate::Durable).
#[non_exhaustive]
pub struct Options {
    /// Returns the milliseconds since 1970. Of concurrent writes to an `LwwRegister`, the later by this clock wins.
    pub clock: Box<dyn FnMut() -> u64 + Send>,
    /// Returns an actor that no replica has ever had.
    pub new_actor: Box<dyn FnMut() -> io::Result<ActorId> + Send>,
    /// The number of edits that can be undone. The default is 100.
    pub undo_steps: usize,
    /// Whether a replica whose storage is damaged after its snapshot opens with all before the damage. Its next write
    /// replaces the storage, so copy that first. A sync brings back what other replicas have.
    pub salvages: bool,
    /// The limit on the latest changes.
    pub(crate) history_bytes: usize,
}

impl Options {
    /// Creates options for a host without the system's clock and random numbers, such as a browser.
    pub fn new(
        clock: impl FnMut() -> u64 + Send + 'static,
        new_actor: impl FnMut() -> io::Result<ActorId> + Send + 'static,
    ) -> Self {
        Self {
            clock: Box::new(clock),
            new_actor: Box::new(new_actor),
            undo_steps: 100,
            salvages: false,
            history_bytes: KEPT_BYTES,
        }
    }
}

/// The system's clock and random numbers.
#[cfg(any(unix, windows))]
impl Default for Options {
    fn default() -> Self {
        Self::new(|| std::time::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64), ActorId::random)
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("undo_steps", &self.undo_steps)
            .field("salvages", &self.salvages)
            .finish_non_exhaustive()
    }
}

/// The reason that a [`Durable`](crate::Durable) could not be opened.
#[derive(Debug)]
#[non_exhaustive]
pub enum OpenError {
    /// The storage failed. The kind is [`io::ErrorKind::ResourceBusy`] if the replica is already open.
    Io(io::Error),
    /// The storage is damaged, or holds no replica. See [`Options::salvages`].
    Damaged {
        /// The storage's name.
        storage: String,
        /// The number of intact bytes before the damage.
        offset: usize,
    },
    /// The replica has another type, or one of its fields has.
    OtherType {
        /// The storage's name.
        storage: String,
    },
    /// A later release of this library wrote the replica.
    OtherVersion {
        /// The storage's name.
        storage: String,
    },
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(why) => why.fmt(f),
            Self::Damaged { storage, offset: 0 } => {
                write!(f, "{storage} is damaged or holds no replica; restore a backup, or sync a new replica")
            }
            Self::Damaged { storage, offset } => {
                write!(f, "{storage} is damaged after byte {offset}; `Options::salvages` opens what is before that")
            }
            Self::OtherType { storage } => {
                write!(
                    f,
                    "{storage} holds another type of object, or a field has changed its type and needs a new name"
                )
            }
            Self::OtherVersion { storage } => write!(f, "a later release of the library wrote {storage}"),
        }
    }
}

impl std::error::Error for OpenError {}

impl From<io::Error> for OpenError {
    fn from(why: io::Error) -> Self {
        Self::Io(why)
    }
}
