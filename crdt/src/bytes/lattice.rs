//! The trait for the binary encoding of lattices.

use causal::{DecodeError, Reader};

use crate::Lattice;
use crate::bytes::{LATTICE, canonical, header, read_header};

/// A lattice with a binary encoding: a header, then the type's own bytes.
///
/// ```
/// use crdt::{GSet, LatticeBytes};
/// let set = GSet::from_iter([3u64, 5, 8]);
/// assert_eq!(set.to_bytes()[4..], [3, 3, 1, 2]);              // three; 3, 3 + 1 + 1, 5 + 1 + 2
/// assert_eq!(GSet::from_bytes(&set.to_bytes()), Ok(set));
/// ```
pub trait LatticeBytes: Lattice {
    /// Returns the name of the type. Types with different encodings must have different names.
    fn name() -> String;

    /// Appends the encoded lattice, without a header.
    fn write(&self, out: &mut Vec<u8>);

    /// Reads one lattice, without a header.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are truncated or invalid.
    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError>;

    /// Appends the storage key of a single part. Parts with the same key join into one part.
    fn place(&self, out: &mut Vec<u8>);

    /// Encodes the state canonically: equal states have equal bytes. O(n).
    #[must_use]
    fn to_bytes(&self) -> Vec<u8> {
        let mut out = header(LATTICE, &Self::name());
        self.write(&mut out);
        out
    }

    /// Decodes a state. Allocation is proportional to the input, whatever lengths it declares.
    ///
    /// # Errors
    /// [`DecodeError`] for anything but the canonical bytes of a state of this type.
    fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut from = Reader::new(bytes);
        read_header(&mut from, LATTICE, &Self::name())?;
        let state = Self::read(&mut from)?;
        canonical(bytes, state, Self::to_bytes)
    }
}
