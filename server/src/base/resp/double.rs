//! Formats doubles as Redis does.
//!
//! The invariant: the text reads back as the same double, and no shorter run
//! of digits does. The layout is that of Redis from 7.2 on (`d2string`):
//! integers in full, small exponents as decimals, the rest with an exponent.

use std::fmt::{self, Write};

use crate::base::resp::integer::{IntegerText, parse_integer};

/// Room for every text below: at most 24 digits of an integer and a sign.
const MAX_LEN: usize = 32;

/// The most zeros that stand between the digits and the decimal point. More take an exponent.
const ZEROS: &[u8] = b"0000000";

/// Up to here a double without a fraction is written like an `i64`.
const LARGEST_INTEGER: f64 = (i64::MAX / 2) as f64;

/// The decimal text of a double, on the stack.
///
/// ```
/// use server::internals::resp::DoubleText;
///
/// assert_eq!(DoubleText::new(0.1).as_bytes(), b"0.1");
/// assert_eq!(DoubleText::new(3.0).as_bytes(), b"3");
/// assert_eq!(DoubleText::new(1e300).as_bytes(), b"1e+300");
/// assert_eq!(DoubleText::new(f64::NEG_INFINITY).as_bytes(), b"-inf");
/// ```
#[derive(Clone, Copy, Debug)]
pub struct DoubleText {
    bytes: [u8; MAX_LEN],
    len: usize,
}

impl DoubleText {
    /// Writes `value`; no allocation.
    pub fn new(value: f64) -> Self {
        let mut text = Self::empty();
        if value.is_nan() {
            text.push(b"nan");
            return text;
        }
        if value.is_sign_negative() {
            text.push(b"-");
        }
        let magnitude = value.abs();
        if magnitude.is_infinite() {
            text.push(b"inf");
        } else if magnitude <= LARGEST_INTEGER && magnitude.fract() == 0.0 {
            text.push(IntegerText::new(magnitude as i64).as_bytes());
        } else {
            text.push_shortest(magnitude);
        }
        text
    }

    /// The text.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    fn empty() -> Self {
        Self { bytes: [0; MAX_LEN], len: 0 }
    }

    fn push(&mut self, bytes: &[u8]) {
        self.bytes[self.len..][..bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    fn push_all(&mut self, parts: &[&[u8]]) {
        parts.iter().for_each(|part| self.push(part));
    }

    /// Writes the shortest digits that read back as this positive finite double. It picks the layout by the exponent of
    /// the last digit, as Redis does.
    fn push_shortest(&mut self, value: f64) {
        let mut scientific = Self::empty();
        let written = write!(scientific, "{value:e}");
        debug_assert!(written.is_ok(), "17 digits and an exponent fit");
        let mut parts = scientific.as_bytes().split(|byte| *byte == b'e');
        // It has the form `d` or `d.ddd`.
        let mantissa = parts.next().unwrap_or_default();
        let first = &mantissa[..1];
        let fraction = mantissa.get(2..).unwrap_or_default();
        let exponent = parts.next().and_then(parse_integer).unwrap_or_default();
        let last_exponent = exponent - fraction.len() as i64;
        let is_decimal = last_exponent < 0 && (last_exponent > -7 || exponent.abs() < 4);
        if (0..=7).contains(&last_exponent) {
            self.push_all(&[first, fraction, &ZEROS[..last_exponent as usize]]);
        } else if is_decimal && exponent < 0 {
            self.push_all(&[b"0.", &ZEROS[..(-exponent - 1) as usize], first, fraction]);
        } else if is_decimal {
            let (before_point, after_point) = fraction.split_at(exponent as usize);
            self.push_all(&[first, before_point, b".", after_point]);
        } else {
            let mark = if exponent < 0 { b"e-" } else { b"e+" };
            self.push_all(&[mantissa, mark, IntegerText::new(exponent.abs()).as_bytes()]);
        }
    }
}

impl Write for DoubleText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if text.len() > MAX_LEN - self.len {
            return Err(fmt::Error);
        }
        self.push(text.as_bytes());
        Ok(())
    }
}

/// Parses a double as Redis does: the whole text must be a number for C's `strtod`, without blanks, and not NaN.
#[must_use]
pub(crate) fn parse_float(bytes: &[u8]) -> Option<f64> {
    if let Some(integer) = parse_integer(bytes) {
        return Some(integer as f64);
    }
    let text = std::str::from_utf8(bytes).ok()?;
    let number: f64 = text.parse().ok()?;
    // A number that overflows to infinity is refused too.
    (number.is_finite() || text.trim_start_matches(['+', '-']).starts_with(['i', 'I'])).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(value: f64) -> String {
        String::from_utf8(DoubleText::new(value).as_bytes().to_vec()).unwrap()
    }

    #[test]
    fn doubles_are_formatted_like_redis() {
        let layouts = [
            (0.0, "0"),
            (-0.0, "-0"),
            (3.0, "3"),
            (-17.5, "-17.5"),
            (0.1, "0.1"),
            (0.000001, "0.000001"),
            (1e-7, "1e-7"),
            (0.0012345678901234, "0.0012345678901234"),
            (1.5e-10, "1.5e-10"),
            (14.142135623730951, "14.142135623730951"),
            (1e17, "100000000000000000"),
            (4611686018427387904.0, "4611686018427387904"),
            (1.2345e19, "1.2345e+19"),
            (12345678901234567000.0, "12345678901234567000"),
            (1e20, "1e+20"),
            (1e300, "1e+300"),
            (-1e-300, "-1e-300"),
            (f64::MAX, "1.7976931348623157e+308"),
            (f64::MIN_POSITIVE, "2.2250738585072014e-308"),
            (5e-324, "5e-324"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
            (-f64::NAN, "nan"),
        ];
        for (value, expected) in layouts {
            assert_eq!(text(value), expected);
        }
    }

    #[test]
    fn formatted_double_parses_back_to_the_same_bits() {
        // Multiplying by an odd constant visits all kinds of bit patterns.
        let mut bits = 1_u64;
        for _ in 0..100_000 {
            bits = bits.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1);
            let value = f64::from_bits(bits);
            if value.is_finite() {
                assert_eq!(text(value).parse::<f64>().unwrap().to_bits(), bits);
            }
        }
    }
}
