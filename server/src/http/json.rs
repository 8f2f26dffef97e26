//! Converts between replies and JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

pub(crate) use crate::base::json_bytes::text;
use crate::base::resp::Reply;

/// 2^53. Above it a double cannot represent every integer, so parsing may have lost digits.
const MAX_EXACT: f64 = 9_007_199_254_740_992.0;

/// Returns the bytes of a string, a number or `{"base64": ..}`. Returns `None` for other values and inexact numbers.
pub(crate) fn bytes(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.clone().into_bytes()),
        Value::Number(number) if number.is_f64() && number.as_f64().is_none_or(|it| it.abs() >= MAX_EXACT) => None,
        Value::Number(number) => Some(number.to_string().into_bytes()),
        Value::Object(object) if object.len() == 1 => STANDARD.decode(object.get("base64")?.as_str()?).ok(),
        _ => None,
    }
}

/// Converts a reply to JSON.
pub(crate) fn of(reply: &Reply) -> Value {
    match reply {
        Reply::Simple(line) => Value::from(line.as_ref()),
        Reply::Error(line) => {
            let (code, message) = line.split_once(' ').unwrap_or((line, ""));
            json!({ "error": code, "message": message })
        }
        Reply::Integer(number) => Value::from(*number),
        // JSON has no infinity.
        Reply::Double(number) if number.is_finite() => Value::from(*number),
        Reply::Double(number) => Value::from(number.to_string()),
        Reply::Boolean(flag) => Value::from(*flag),
        Reply::Bulk(bytes) => text(bytes),
        Reply::Null | Reply::NullArray => Value::Null,
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => Value::Array(items.iter().map(of).collect()),
        Reply::Map(pairs) | Reply::Keyed(pairs) => object(pairs).unwrap_or_else(|| list(pairs)),
        Reply::Pairs(pairs) | Reply::Attribute(pairs) => list(pairs),
        Reply::Verbatim(line) => Value::from(line.as_str()),
        Reply::Decimal(text) => text.parse::<f64>().map_or_else(|_| Value::from(text.as_str()), Value::from),
    }
}

/// Converts pairs to an object, if all names are strings.
fn object(pairs: &[(Reply, Reply)]) -> Option<Value> {
    let named = pairs.iter().map(|(name, value)| match of(name) {
        Value::String(name) => Some((name, of(value))),
        _ => None,
    });
    named.collect::<Option<Map<_, _>>>().map(Value::Object)
}

fn list(pairs: &[(Reply, Reply)]) -> Value {
    Value::Array(pairs.iter().map(|(name, value)| json!([of(name), of(value)])).collect())
}

#[cfg(test)]
mod tests {
    use super::{bytes, of, text};
    use crate::base::resp::Reply;
    use serde_json::json;

    #[test]
    fn bytes_round_trip_through_json_and_inexact_numbers_are_refused() {
        for given in [&b"plain"[..], b"", b"\xff\x00", "h\u{e9}".as_bytes()] {
            assert_eq!(bytes(&text(given)).as_deref(), Some(given));
        }
        assert_eq!(bytes(&json!(12.5)).as_deref(), Some(&b"12.5"[..]));
        assert_eq!(bytes(&json!(["a"])), None);
        let long: serde_json::Value = serde_json::from_str("123456789012345678901234567890").unwrap();
        assert_eq!(bytes(&long), None);
        assert_eq!(bytes(&json!({ "base64": "?" })), None);
    }

    #[test]
    fn map_becomes_an_object_if_its_keys_are_utf8_and_a_list_of_pairs_otherwise() {
        let map = |name: &[u8]| of(&Reply::map([(Reply::copied(name), Reply::Integer(1))]));
        assert_eq!(map(b"n"), json!({ "n": 1 }));
        assert_eq!(map(b"\xff"), json!([[{ "base64": "/w==" }, 1]]));
        assert_eq!(of(&Reply::Double(f64::INFINITY)), json!("inf"));
    }
}
