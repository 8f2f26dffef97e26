//! Saved states: one [frame] whose payload is `"dcs"`, the version 1, and a snapshot of the state.

use causal::{DecodeError, Reason};

use crate::State;
use crate::bytes::StoreBytes;
use crate::bytes::frame::{self, Broken, MAX_PAYLOAD_BYTES};

const MAGIC: &[u8; 3] = b"dcs";
const VERSION: u8 = 1;

/// Encodes a whole file as one frame.
pub(super) fn seal(magic: &[u8; 3], contents: &[u8]) -> Vec<u8> {
    frame::encode(&[magic, &[VERSION][..], contents].concat(), 0).expect("the encoding is shorter than 2 GiB")
}

/// Verifies a file of one frame, and decodes its contents.
pub(super) fn unseal<T>(
    magic: &[u8; 3],
    bytes: &[u8],
    decode: impl FnOnce(&[u8]) -> Result<T, DecodeError>,
) -> Result<T, DecodeError> {
    let refuse = |offset, reason| Err(DecodeError { offset, reason });
    match frame::decode(bytes, 0, MAX_PAYLOAD_BYTES) {
        Ok((_, len)) if len < bytes.len() => refuse(len, Reason::Damaged),
        Ok((payload, _)) => match payload.strip_prefix(magic) {
            Some([VERSION, contents @ ..]) => decode(contents),
            Some([version, ..]) => refuse(0, Reason::UnknownVersion(*version)),
            _ => refuse(0, Reason::OtherKind(bytes[0])),
        },
        Err(Broken::Incomplete) => refuse(bytes.len(), Reason::Truncated),
        Err(_) => refuse(0, Reason::Damaged),
    }
}

impl<S: StoreBytes> State<S> {
    /// Encodes the state as a file, compressed and with a checksum.
    ///
    /// # Panics
    /// If its encoding exceeds 2 GiB.
    #[must_use]
    pub fn save(&self) -> Vec<u8> {
        seal(MAGIC, &self.to_snapshot())
    }

    /// Decodes a file that [`Self::save`] made.
    ///
    /// # Errors
    /// [`DecodeError`] if it is damaged, truncated, or of another type.
    pub fn load(file: &[u8]) -> Result<Self, DecodeError> {
        unseal(MAGIC, file, Self::from_snapshot)
    }
}
