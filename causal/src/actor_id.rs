//! [`ActorId`], a random actor.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt;

use crate::{ActorBytes, DecodeError, Reader};

/// An actor of 64 random bits. Among 10,000 actors of one object, two are equal with a probability of 3 in 10^12.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ActorId(pub u64);

impl ActorId {
    /// Draws an actor from the operating system's random source.
    ///
    /// # Errors
    /// If that source fails.
    #[cfg(all(feature = "std", any(unix, windows)))]
    pub fn random() -> std::io::Result<Self> {
        Ok(Self(getrandom::u64()?))
    }
}

impl fmt::Display for ActorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for ActorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl ActorBytes for ActorId {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        u64::read(from).map(Self)
    }
}

impl From<ActorId> for u64 {
    fn from(id: ActorId) -> Self {
        id.0
    }
}

impl From<ActorId> for String {
    fn from(id: ActorId) -> Self {
        id.to_string()
    }
}

#[cfg(feature = "uuid")]
impl From<ActorId> for uuid::Uuid {
    fn from(id: ActorId) -> Self {
        Self::from_u64_pair(id.0, 0)
    }
}
