//! The binary encoding of floats, sizes, lists of strings, options, tuples, UUIDs and serde types.

use causal::{DecodeError, Reader, Reason};

use crate::PathSegment;
use crate::bytes::{ItemBytes, KeyBytes, put_varint};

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

macro_rules! sizes {
    ($($type:ty as $wide:ty),*) => {$(
        /// As its 64 bits, on every platform.
        impl ItemBytes for $type {
            const NAME: &'static str = <$wide>::NAME;
            const IS_VARINT: bool = true;

            fn write_item(&self, before: Option<&Self>, out: &mut Vec<u8>) {
                (*self as $wide).write_item(before.map(|before| *before as $wide).as_ref(), out);
            }

            fn read_item(before: Option<&Self>, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
                let wide = <$wide>::read_item(before.map(|before| *before as $wide).as_ref(), from)?;
                wide.try_into().map_err(|_| from.refuse(Reason::Overflow))
            }
        }

        /// As its 64 bits, on every platform.
        impl KeyBytes for $type {
            fn write_key(&self, out: &mut Vec<u8>) {
                (*self as $wide).write_key(out);
            }

            fn read_key(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
                <$wide>::read_key(from)?.try_into().map_err(|_| from.refuse(Reason::Overflow))
            }

            fn path_segment(&self) -> PathSegment {
                (*self as $wide).path_segment()
            }
        }
    )*};
}

sizes!(usize as u64, isize as i64);

/// Their number, and the strings.
impl ItemBytes for Vec<String> {
    const NAME: &'static str = "texts";

    fn write_item(&self, _: Option<&Self>, out: &mut Vec<u8>) {
        put_varint(self.len() as u64, out);
        self.iter().for_each(|text| text.write_item(None, out));
    }

    fn read_item(_: Option<&Self>, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        (0..from.varint()?).map(|_| String::read_item(None, from)).collect()
    }
}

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
        Self::from_u32(u32::read_key(from)?).ok_or(from.refuse(Reason::NotText))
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

    fn path_segment(&self) -> PathSegment {
        PathSegment::Name(self.to_string())
    }
}

#[cfg(feature = "serde-values")]
pub(crate) mod serde_value;
