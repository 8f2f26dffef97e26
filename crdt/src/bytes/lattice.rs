//! The bytes of types that only grow.

use causal::{DecodeError, Reader};

use crate::Lattice;
use crate::bytes::{LATTICE, canonical, header, read_header};

/// A lattice that has bytes: a header, and its own.
///
/// ```
/// use crdt::{GSet, LatticeBytes};
/// let set = GSet::from_iter([3u64, 5, 8]);
/// assert_eq!(set.to_bytes()[4..], [3, 3, 1, 2]);              // three; 3, 3 + 1 + 1, 5 + 1 + 2
/// assert_eq!(GSet::from_bytes(&set.to_bytes()), Ok(set));
/// ```
pub trait LatticeBytes: Lattice {
    /// The name of the type; types with other bytes have another one.
    fn name() -> String;

    /// Appends its bytes.
    fn write(&self, out: &mut Vec<u8>);

    /// Takes one off the front.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are none's.
    fn read(from: &mut Reader<'_>) -> Result<Self, DecodeError>;

    /// Of a part: appends where it stands. Parts that stand at one place join to one part.
    fn place(&self, out: &mut Vec<u8>);

    /// The canonical bytes: equal states, equal bytes. O(n).
    #[must_use]
    fn to_bytes(&self) -> Vec<u8> {
        let mut out = header(LATTICE, &Self::name());
        self.write(&mut out);
        out
    }

    /// The state with these bytes. Allocates in proportion to them, whatever they announce.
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
