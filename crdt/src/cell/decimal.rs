//! Exact decimal numbers, whose sums do not depend on the order of addition.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

/// The number of fractional digits.
const PLACES: usize = 17;
/// The number 1, in units of the last fractional digit.
const ONE: i128 = 10_i128.pow(PLACES as u32);

/// A decimal number with an `i64` integer part and up to 17 fractional digits.
///
/// Floating-point addition depends on order, and replicas receive the same increments in different orders.
///
/// ```
/// use crdt::Decimal;
///
/// let [x, y]: [Decimal; 2] = ["0.1", "0.2"].map(|text| text.parse().unwrap());
/// assert_eq!(x.checked_add(y).unwrap().to_string(), "0.3");
/// assert_eq!("5.0e3".parse(), Ok(Decimal::from(5_000)));
/// assert!("1e-18".parse::<Decimal>().is_err());
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(try_from = "(i64, i64)", into = "(i64, i64)"))]
pub struct Decimal {
    whole: i64,
    /// The fraction in units of 10^-17. It has the number's sign, and its magnitude is below `ONE`.
    part: i64,
}

/// The error for input that is not a number, or has more digits than a [`Decimal`] holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotADecimal;

impl fmt::Display for NotADecimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not a decimal with an i64 integer part and at most {PLACES} fractional digits")
    }
}

impl std::error::Error for NotADecimal {}

impl Decimal {
    /// Returns the integer part.
    #[must_use]
    pub fn whole(self) -> i64 {
        self.whole
    }

    /// Returns the fractional part in units of 10^-17, with the number's sign.
    #[must_use]
    pub fn part(self) -> i64 {
        self.part
    }

    /// Returns whether the fractional part is zero.
    #[must_use]
    pub fn is_whole(self) -> bool {
        self.part == 0
    }

    /// Builds a decimal from an integer part and a fraction in units of 10^-17. Returns `None` if their signs differ or
    /// the fraction's magnitude is 1 or more.
    #[must_use]
    pub fn from_parts(whole: i64, part: i64) -> Option<Self> {
        let is_fraction = i128::from(part).abs() < ONE;
        let have_opposite_signs = whole.signum() * part.signum() < 0;
        if !is_fraction || have_opposite_signs {
            return None;
        }
        Some(Self { whole, part })
    }

    /// Returns the nearest float.
    #[cfg(feature = "json")]
    pub(crate) fn to_float(self) -> f64 {
        let units = self.units().unsigned_abs();
        let (shift, divisor) = (units.leading_zeros().min(127), ONE.unsigned_abs());
        let (quotient, remainder) = ((units << shift) / divisor, (units << shift) % divisor);
        // The quotient has more bits than a float, so its last one can stand for the remainder in rounding.
        let magnitude = (quotient | u128::from(remainder > 0)) as f64 / (1_u128 << shift) as f64;
        if self.units() < 0 { -magnitude } else { magnitude }
    }

    /// Returns the sum, or `None` on overflow.
    #[must_use]
    pub fn checked_add(self, other: Self) -> Option<Self> {
        Self::of(self.units() + other.units())
    }

    /// Returns the difference, or `None` on overflow.
    #[must_use]
    pub fn checked_sub(self, other: Self) -> Option<Self> {
        Self::of(self.units() - other.units())
    }

    /// Parses `text` if it is in canonical form, the one that `Display` writes.
    #[must_use]
    pub fn canonical(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let number = text.parse::<Self>().ok()?;
        (number.to_string() == text).then_some(number)
    }

    pub(crate) fn units(self) -> i128 {
        i128::from(self.whole) * ONE + i128::from(self.part)
    }

    fn of(units: i128) -> Option<Self> {
        Some(Self { whole: i64::try_from(units / ONE).ok()?, part: (units % ONE) as i64 })
    }

    /// Formats a number of units. If the integer part exceeds 64 bits, the fraction is dropped.
    pub(crate) fn text_of(units: i128) -> String {
        Self::of(units).map_or_else(|| (units / ONE).to_string(), |number| number.to_string())
    }

    /// Converts a number of units, saturating at the limits of `i64`.
    pub(crate) fn saturating(units: i128) -> Self {
        Self::of(units).unwrap_or(Self { whole: if units < 0 { i64::MIN } else { i64::MAX }, part: 0 })
    }
}

impl From<i64> for Decimal {
    fn from(whole: i64) -> Self {
        Self { whole, part: 0 }
    }
}

impl From<Decimal> for (i64, i64) {
    fn from(number: Decimal) -> Self {
        (number.whole, number.part)
    }
}

impl TryFrom<(i64, i64)> for Decimal {
    type Error = NotADecimal;

    fn try_from((whole, part): (i64, i64)) -> Result<Self, NotADecimal> {
        Self::from_parts(whole, part).ok_or(NotADecimal)
    }
}

impl Ord for Decimal {
    fn cmp(&self, other: &Self) -> Ordering {
        self.units().cmp(&other.units())
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Writes no leading or trailing zeros.
impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.part == 0 {
            return self.whole.fmt(f);
        }
        let sign = if self.part < 0 { "-" } else { "" };
        let mut part = self.part.unsigned_abs();
        let mut places = PLACES;
        while part.is_multiple_of(10) {
            part /= 10;
            places -= 1;
        }
        write!(f, "{sign}{}.{part:0places$}", self.whole.unsigned_abs())
    }
}

/// Parses digits with an optional sign, decimal point and exponent.
impl FromStr for Decimal {
    type Err = NotADecimal;

    fn from_str(text: &str) -> Result<Self, NotADecimal> {
        units_in(text).and_then(Self::of).ok_or(NotADecimal)
    }
}

fn units_in(text: &str) -> Option<i128> {
    let (mantissa, exponent) = match text.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (sign, digits) = match mantissa.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, mantissa.strip_prefix('+').unwrap_or(mantissa)),
    };
    let (whole, part) = digits.split_once('.').unwrap_or((digits, ""));
    let all = [whole, part].concat();
    if all.is_empty() || all.len() > 38 || !all.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let shift = i32::try_from(PLACES).ok()?.checked_add(exponent)?.checked_sub(i32::try_from(part.len()).ok()?)?;
    let number: i128 = all.parse().ok()?;
    let units = match u32::try_from(shift) {
        Ok(shift) => number.checked_mul(10_i128.checked_pow(shift)?)?,
        Err(_) => {
            let divisor = 10_i128.checked_pow(shift.unsigned_abs())?;
            (number % divisor == 0).then_some(number / divisor)?
        }
    };
    Some(sign * units)
}

#[cfg(test)]
mod tests {
    use super::Decimal;
    use quickcheck::quickcheck;

    #[test]
    fn decimals_are_added_exactly() {
        let sums = [
            ("0.1", "0.2", "0.3"),
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("-1.5", "1.5", "0"),
            ("-1", "0.75", "-0.25"),
            ("3", "-0.25", "2.75"),
            ("1e-17", "0", "0.00000000000000001"),
        ];
        for (x, y, sum) in sums {
            let [x, y] = [x, y].map(|text| text.parse::<Decimal>().unwrap());
            assert_eq!(x.checked_add(y).unwrap().to_string(), sum, "{x} + {y}");
        }
        for not in ["1e-18", "", ".", "-", "inf", "1e300", "0x10", "9223372036854775808", "1e-2147483648"] {
            assert!(not.parse::<Decimal>().is_err(), "{not}");
        }
        let most = Decimal::from(i64::MAX);
        assert_eq!(most.checked_add(1.into()), None);
        assert_eq!(most.checked_add("0.5".parse().unwrap()).unwrap().to_string(), "9223372036854775807.5");
    }

    #[test]
    fn canonical_accepts_only_the_normalized_text_of_a_number() {
        for own in ["0", "-0.5", "12.25", "9223372036854775807"] {
            assert!(Decimal::canonical(own.as_bytes()).is_some(), "{own}");
        }
        for other in ["-0", "0.50", "007", "+1", "1e3", ".5", "5.", " 1"] {
            assert_eq!(Decimal::canonical(other.as_bytes()), None, "{other}");
        }
    }

    quickcheck! {
        fn decimal_round_trips_through_text_and_parts(whole: i64, part: i64) -> bool {
            let part = part % 100_000_000_000_000_000;
            match Decimal::from_parts(whole, part) {
                Some(it) => it.to_string().parse() == Ok(it) && Decimal::from_parts(it.whole(), it.part()) == Some(it),
                None => part != 0 && whole.signum() == -part.signum(),
            }
        }
    }

    #[test]
    #[cfg(feature = "json")]
    fn conversion_to_a_float_rounds_as_parsing_does() {
        let mut random = fastrand::Rng::with_seed(1);
        let drawn = std::iter::repeat_with(|| random.i128(..) >> random.u32(8..128)).take(20_000);
        for decimal in drawn.chain([0, super::ONE * ((1 << 53) + 1)]).filter_map(super::Decimal::of) {
            assert_eq!(Ok(decimal.to_float()), decimal.to_string().parse(), "{decimal}");
        }
    }
}
