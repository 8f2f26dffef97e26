//! [`Key`], the encoding of a map's keys.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;

/// The key of a map in a storage. Keys are equal if their bytes are, and sort as those do.
pub trait Key {
    /// Returns the key's bytes. They are stored and sent, so they must never change.
    fn to_bytes(&self) -> Cow<'_, [u8]>;

    /// Returns the key with these bytes, if there is one.
    fn from_bytes(bytes: &[u8]) -> Option<Self>
    where
        Self: Sized;
}

impl Key for str {
    fn to_bytes(&self) -> Cow<'_, [u8]> {
        self.as_bytes().into()
    }
}

impl Key for [u8] {
    fn to_bytes(&self) -> Cow<'_, [u8]> {
        self.into()
    }
}

impl Key for String {
    fn to_bytes(&self) -> Cow<'_, [u8]> {
        self.as_bytes().into()
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::from_utf8(bytes.to_vec()).ok()
    }
}

impl Key for Vec<u8> {
    fn to_bytes(&self) -> Cow<'_, [u8]> {
        self.into()
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(bytes.to_vec())
    }
}

impl<const N: usize> Key for [u8; N] {
    fn to_bytes(&self) -> Cow<'_, [u8]> {
        self.into()
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok()
    }
}

#[cfg(feature = "uuid")]
impl Key for uuid::Uuid {
    fn to_bytes(&self) -> Cow<'_, [u8]> {
        self.as_bytes().into()
    }
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::from_slice(bytes).ok()
    }
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        /// Big endian, with any sign bit inverted so that negative numbers sort first.
        impl Key for $integer {
            fn to_bytes(&self) -> Cow<'_, [u8]> {
                (self ^ Self::MIN).to_be_bytes().to_vec().into()
            }
            fn from_bytes(bytes: &[u8]) -> Option<Self> {
                Some(Self::from_be_bytes(bytes.try_into().ok()?) ^ Self::MIN)
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128);
