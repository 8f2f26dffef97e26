//! Reads sizes, durations and booleans as people write them: `100mb`, `1.5 GiB`, `5s`, `yes`.

use std::ops::RangeInclusive;

/// The kind of number that a setting takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Count,
    /// As in Redis, `1k` is 1,000 bytes and `1kb` 1,024.
    Bytes,
    /// Bytes, or a percentage, which is added to [`PERCENT`].
    BytesOrShare,
    /// A duration. A bare number counts units of this many microseconds.
    Time(u64),
    /// 1 for yes, 0 for no.
    Switch,
}

pub(crate) const MICROSECONDS: Unit = Unit::Time(1);
pub(crate) const MILLISECONDS: Unit = Unit::Time(1_000);
pub(crate) const SECONDS: Unit = Unit::Time(1_000_000);

/// A threshold that nothing reaches. It is written -1, as in Redis.
pub(crate) const NEVER: u64 = u64::MAX;

/// The number that stands for 0 %.
pub(crate) const PERCENT: u64 = 1 << 62;

/// Reads a boolean.
pub(crate) fn boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "1" | "yes" | "y" | "true" | "on" => Some(true),
        "0" | "no" | "n" | "false" | "off" => Some(false),
        _ => None,
    }
}

impl Unit {
    /// Returns the factor of a suffix, and the divisor that gives the setting's own unit.
    fn scale(self, suffix: &str) -> Option<(u128, u128)> {
        let factor = match (self, suffix) {
            (_, "") => return Some((1, 1)),
            (Unit::Bytes, "b") | (Unit::Time(_), "us" | "µs") => 1,
            (Unit::Bytes, "k") | (Unit::Time(_), "ms") => 1_000,
            (Unit::Bytes, "m") | (Unit::Time(_), "s" | "sec") => 1_000_000,
            (Unit::Bytes, "g") => 1_000_000_000,
            (Unit::Bytes, "t") => 1_000_000_000_000,
            (Unit::Bytes, "kb" | "ki" | "kib") => 1 << 10,
            (Unit::Bytes, "mb" | "mi" | "mib") => 1 << 20,
            (Unit::Bytes, "gb" | "gi" | "gib") => 1 << 30,
            (Unit::Bytes, "tb" | "ti" | "tib") => 1 << 40,
            (Unit::Time(_), "m" | "min") => 60_000_000,
            (Unit::Time(_), "h") => 3_600_000_000,
            (Unit::Time(_), "d") => 86_400_000_000,
            _ => return None,
        };
        Some((factor, if let Unit::Time(micros) = self { micros.into() } else { 1 }))
    }

    fn read(self, text: &str) -> Option<u64> {
        if self == Unit::Switch {
            return boolean(text).map(u64::from);
        }
        let text = text.trim().to_lowercase();
        let number = text.trim_end_matches(char::is_alphabetic);
        let (factor, divisor) = self.scale(&text[number.len()..])?;
        let (whole, fraction) = number.trim_end().split_once('.').unwrap_or((number.trim_end(), ""));
        let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
        let divisor = divisor.checked_mul(10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?)?;
        let scaled = digits.checked_mul(factor)?;
        // Rounding a duration down could turn it into 0, which often means "never".
        let is_exact = scaled % divisor == 0 || (self == Unit::Bytes && factor > 1);
        is_exact.then(|| u64::try_from(scaled / divisor).ok())?
    }

    /// Reads a value within a range. If that ends at [`NEVER`], any negative number stands for it.
    ///
    /// # Errors
    /// A description of what the setting takes.
    pub(crate) fn parse(self, text: &str, range: &RangeInclusive<u64>) -> Result<u64, String> {
        if self == Unit::BytesOrShare {
            let Some(percent) = text.trim().strip_suffix('%') else { return Unit::Bytes.parse(text, range) };
            return Unit::Count.parse(percent, &(0..=100)).map(|percent| PERCENT + percent);
        }
        // A switch with a third position takes any number in its range too.
        if self == Unit::Switch && *range.end() > 1 && boolean(text).is_none() {
            return Unit::Count.parse(text, range);
        }
        let is_never = *range.end() == NEVER && text.trim().parse::<i64>().is_ok_and(i64::is_negative);
        let value = if is_never { Some(NEVER) } else { self.read(text) };
        let value = value.ok_or(match self {
            Unit::Count => "takes a number",
            Unit::Bytes | Unit::BytesOrShare => "takes a number of bytes, or a size such as 100mb",
            MICROSECONDS => "takes a number of whole microseconds, or a duration such as 10ms",
            MILLISECONDS => "takes a number of whole milliseconds, or a duration such as 5s",
            Unit::Time(_) => "takes a number of whole seconds, or a duration such as 5m",
            Unit::Switch => "takes a number from 0 to 1, or yes or no",
        })?;
        match range.contains(&value) {
            true => Ok(value),
            false => Err(format!("takes a number from {} to {}", range.start(), range.end())),
        }
    }

    /// Returns the parser of a flag.
    pub(crate) fn within(self, range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, String> + Clone {
        move |text| self.parse(text, &range).map_err(|takes| format!("it {takes}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_durations_and_booleans_parse_with_units_and_bad_ones_are_rejected() {
        let all = 0..=u64::MAX - 1;
        for (unit, text, value) in [
            (Unit::Bytes, "100mb", 100 << 20),
            (Unit::Bytes, "1K", 1_000),
            (Unit::Bytes, " 1.5 GiB", 3 << 29),
            (Unit::Bytes, "512Mi", 512 << 20),
            (MILLISECONDS, "5s", 5_000),
            (MILLISECONDS, "0.25s", 250),
            (MILLISECONDS, "250", 250),
            (SECONDS, "5m", 300),
            (MICROSECONDS, "10ms", 10_000),
            (Unit::Switch, "Yes", 1),
            (Unit::Switch, "false", 0),
        ] {
            assert_eq!(unit.parse(text, &all), Ok(value), "{text}");
        }
        for (unit, text) in [(Unit::Bytes, "5s"), (Unit::Bytes, "1.5"), (Unit::Bytes, "mb"), (SECONDS, "500ms")] {
            assert!(unit.parse(text, &all).is_err(), "{text}");
        }
        for text in ["", "-1", "1k", "1e3", "99999999999999999999999"] {
            assert!(Unit::Count.parse(text, &all).is_err(), "{text}");
        }
        assert_eq!(MICROSECONDS.parse("-1", &(0..=NEVER)), Ok(NEVER));
    }
}
