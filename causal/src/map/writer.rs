//! [`Writer`], the actor of a map.

use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::codec::put_varint;
use crate::{ActorBytes, ActorId, DecodeError, Dot, Reader};

/// One start of a device that has written. Writers sort by device, and then by start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Writer {
    pub(super) device: ActorId,
    /// One more than that of any writer of the device that it has seen.
    pub(super) start: u64,
    /// Tells apart the starts of two copies of one device.
    pub(super) nonce: ActorId,
}

impl Writer {
    /// Returns the device that has written.
    #[must_use]
    pub fn device(&self) -> ActorId {
        self.device
    }
}

impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.device, self.start)
    }
}

impl ActorBytes for Writer {
    fn write(&self, out: &mut Vec<u8>) {
        self.device.write(out);
        put_varint(self.start, out);
        self.nonce.write(out);
    }

    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { device: ActorId::read(from)?, start: from.varint()?, nonce: ActorId::read(from)? })
    }
}

/// Returns the hash of a dot. It is stored and sent, so it must never change. FORMAT.md specifies it.
pub(super) fn hash(dot: &Dot<Writer>) -> u64 {
    let Writer { device, start, nonce } = dot.actor;
    let mut hash = 0_u64;
    for word in [device.0, start, nonce.0, dot.counter] {
        hash = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        // A product moves bits only upwards.
        hash ^= hash >> 32;
    }
    hash
}

/// Returns a start's random number, and replaces it with another that is as random.
pub(super) fn take_nonce(nonce: &mut ActorId) -> ActorId {
    let next = ActorId(nonce.0.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29));
    core::mem::replace(nonce, next)
}
