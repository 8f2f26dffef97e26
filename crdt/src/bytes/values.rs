//! The binary encoding of floats, options, tuples, UUIDs and serde types.

use causal::{DecodeError, Reader};

use crate::bytes::{ItemBytes, KeyBytes};

macro_rules! floats {
    ($($type:ty),*) => {$(
        /// Its IEEE 754 bits, big endian.
        impl ItemBytes for $type {
            const NAME: &'static str = stringify!($type);

            fn write_item(&self, _: Option<&Self>, out: &mut Vec<u8>) {
                out.extend(self.to_be_bytes());
            }

            fn read_item(_: Option<&Self>, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
                from.array().map(Self::from_be_bytes)
            }
        }
    )*};
}

floats!(f32, f64);

/// One byte, 0 or 1.
impl KeyBytes for bool {
    fn write_key(&self, out: &mut Vec<u8>) {
        self.write_item(None, out);
    }

    fn read_key(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::read_item(None, from)
    }
}

/// Its code point, big endian.
impl KeyBytes for char {
    fn write_key(&self, out: &mut Vec<u8>) {
        u32::from(*self).write_key(out);
    }

    fn read_key(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::from_u32(u32::read_key(from)?).ok_or(from.refuse(causal::Reason::NotText))
    }
}

/// 0, or 1 and the value.
impl<T: ItemBytes> ItemBytes for Option<T> {
    const NAME: &'static str = "option";

    fn write_type_name(out: &mut String) {
        out.push_str("option(");
        T::write_type_name(out);
        out.push(')');
    }

    fn write_item(&self, _: Option<&Self>, out: &mut Vec<u8>) {
        out.push(self.is_some().into());
        self.iter().for_each(|value| value.write_item(None, out));
    }

    fn read_item(_: Option<&Self>, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        bool::read_item(None, from)?.then(|| T::read_item(None, from)).transpose()
    }
}

/// 0, or 1 and the key.
impl<T: KeyBytes> KeyBytes for Option<T> {
    fn write_key(&self, out: &mut Vec<u8>) {
        out.push(self.is_some().into());
        self.iter().for_each(|key| key.write_key(out));
    }

    fn read_key(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        bool::read_key(from)?.then(|| T::read_key(from)).transpose()
    }
}

macro_rules! tuples {
    ($(($($type:ident $at:tt),+))*) => {$(
        /// Its parts, one after the other.
        impl<$($type: ItemBytes),+> ItemBytes for ($($type,)+) {
            const NAME: &'static str = "tuple";

            fn write_type_name(out: &mut String) {
                out.push('(');
                $(
                    $type::write_type_name(out);
                    out.push(',');
                )+
                out.push(')');
            }

            fn write_item(&self, _: Option<&Self>, out: &mut Vec<u8>) {
                $(self.$at.write_item(None, out);)+
            }

            fn read_item(_: Option<&Self>, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
                Ok(($($type::read_item(None, from)?,)+))
            }
        }

        /// Its parts, one after the other.
        impl<$($type: KeyBytes),+> KeyBytes for ($($type,)+) {
            fn write_key(&self, out: &mut Vec<u8>) {
                $(self.$at.write_key(out);)+
            }

            fn read_key(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
                Ok(($($type::read_key(from)?,)+))
            }
        }
    )*};
}

tuples! {
    (T 0, U 1)
    (T 0, U 1, V 2)
    (T 0, U 1, V 2, W 3)
    (T 0, U 1, V 2, W 3, X 4)
    (T 0, U 1, V 2, W 3, X 4, Y 5)
}

/// Its 16 bytes.
#[cfg(feature = "uuid")]
impl ItemBytes for uuid::Uuid {
    const NAME: &'static str = "uuid";

    fn write_item(&self, _: Option<&Self>, out: &mut Vec<u8>) {
        self.write_key(out);
    }

    fn read_item(_: Option<&Self>, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::read_key(from)
    }
}

/// Its 16 bytes.
#[cfg(feature = "uuid")]
impl KeyBytes for uuid::Uuid {
    fn write_key(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }

    fn read_key(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        from.array().map(Self::from_bytes)
    }

    fn path_segment(&self) -> crate::PathSegment {
        crate::PathSegment::Name(self.to_string())
    }
}

#[cfg(feature = "serde-values")]
pub(crate) mod serde_value;
