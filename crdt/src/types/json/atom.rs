//! The primitive values of JSON, and the markers of its containers.

use causal::{DecodeError, Reader, Reason};
use serde_json::Value;

use crate::{Decimal, ItemBytes};

/// The first byte of an encoded string.
pub(super) const STRING_TAG: u8 = 5;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Atom {
    Null,
    Bool(bool),
    Integer(i64),
    /// An integer above `i64::MAX`.
    Large(u64),
    /// A finite number.
    Float(f64),
    String(String),
    Text,
    Array,
    Object,
}

/// Returns the decimal with the fewest digits that converts to this float, if it fits.
pub(super) fn shortest_decimal(number: f64) -> Option<Decimal> {
    serde_json::Number::from_f64(number)?.to_string().parse().ok()
}

/// Adds increments to a number as floats do. If the two nearly cancel, that would leave only rounding errors, so the exact sum counts.
fn sum_of(number: f64, exact: Option<Decimal>, added: Decimal) -> f64 {
    let sum = number + added.to_float();
    let exact = exact.filter(|_| 16.0 * sum.abs() < number.abs()).and_then(|exact| exact.checked_add(added));
    exact.map_or(sum, Decimal::to_float)
}

impl Atom {
    /// Returns a primitive value, or the marker of a container.
    pub(super) fn of(value: &Value) -> Self {
        match value {
            Value::Null => Atom::Null,
            Value::Bool(value) => Atom::Bool(*value),
            Value::Number(number) => {
                let integer = number.as_i64().map(Atom::Integer).or(number.as_u64().map(Atom::Large));
                integer.or(number.as_f64().map(Atom::Float)).unwrap_or_else(|| Atom::String(number.to_string()))
            }
            Value::String(string) => Atom::String(string.clone()),
            Value::Array(_) => Atom::Array,
            Value::Object(_) => Atom::Object,
        }
    }

    pub(super) fn is_number(&self) -> bool {
        matches!(self, Atom::Integer(_) | Atom::Large(_) | Atom::Float(_))
    }

    /// Returns a primitive value. A number gets `added`, and becomes a float with a fraction or beyond 64 bits.
    pub(super) fn to_value(&self, added: Decimal) -> Value {
        let integer = |number: i128| {
            if !added.is_whole() {
                return sum_of(number as f64, i64::try_from(number).ok().map(Decimal::from), added).into();
            }
            let sum = number + i128::from(added.whole());
            let exact = i64::try_from(sum).map(Value::from).or(u64::try_from(sum).map(Value::from));
            exact.unwrap_or_else(|_| (sum as f64).into())
        };
        match self {
            Atom::Bool(value) => (*value).into(),
            Atom::Integer(number) => integer((*number).into()),
            Atom::Large(number) => integer((*number).into()),
            Atom::Float(number) if added == Decimal::default() => (*number).into(),
            Atom::Float(number) => sum_of(*number, shortest_decimal(*number), added).into(),
            Atom::String(string) => string.clone().into(),
            Atom::Null | Atom::Text | Atom::Array | Atom::Object => Value::Null,
        }
    }
}

/// The number of its variant, then its value.
impl ItemBytes for Atom {
    const NAME: &'static str = "atom";

    fn write_item(&self, _: Option<&Self>, out: &mut Vec<u8>) {
        match self {
            Atom::Null => out.push(0),
            Atom::Bool(value) => (1_u8, *value).write_item(None, out),
            Atom::Integer(number) => (2_u8, *number).write_item(None, out),
            Atom::Large(number) => (3_u8, *number).write_item(None, out),
            Atom::Float(number) => (4_u8, *number).write_item(None, out),
            Atom::String(string) => {
                out.push(STRING_TAG);
                string.write_item(None, out);
            }
            Atom::Text => out.push(6),
            Atom::Array => out.push(7),
            Atom::Object => out.push(8),
        }
    }

    fn read_item(_: Option<&Self>, from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match from.array()? {
            [0] => Atom::Null,
            [1] => Atom::Bool(bool::read_item(None, from)?),
            [2] => Atom::Integer(i64::read_item(None, from)?),
            [3] => Atom::Large(u64::read_item(None, from)?),
            [4] => Atom::Float(
                Some(f64::read_item(None, from)?).filter(|it| it.is_finite()).ok_or(from.refuse(Reason::Overflow))?,
            ),
            [STRING_TAG] => Atom::String(String::read_item(None, from)?),
            [6] => Atom::Text,
            [7] => Atom::Array,
            [8] => Atom::Object,
            _ => return Err(from.refuse(Reason::NotCanonical)),
        })
    }
}
