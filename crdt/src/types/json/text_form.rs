//! Writes a [`Json`] as JSON text, without a [`Value`] in between.

use std::fmt;

use causal::Actor;
use serde_json::Value;

use crate::types::json::Json;
use crate::types::json::atom::Atom;
use crate::{Decimal, Text};

fn write_value(value: &Value, out: &mut Vec<u8>) {
    serde_json::to_writer(out, value).expect("a vector takes any value");
}

/// Writes `null`, a boolean or a number.
pub(super) fn write_number(atom: &Atom, out: &mut Vec<u8>) {
    match atom {
        Atom::Integer(number) => write_value(&Value::from(*number), out),
        other => write_value(&other.to_value(Decimal::default()), out),
    }
}

/// Writes a string, which is given as UTF-8.
pub(super) fn write_string(string: &[u8], out: &mut Vec<u8>) {
    if string.iter().any(|byte| matches!(byte, ..b' ' | b'"' | b'\\')) {
        return write_value(&String::from_utf8_lossy(string).into(), out);
    }
    out.push(b'"');
    out.extend_from_slice(string);
    out.push(b'"');
}

impl<A: Actor> Json<A> {
    fn write_json(&self, out: &mut Vec<u8>) {
        if let Some(flat) = self.fields.shown_flat() {
            return flat.write_json(out);
        }
        let start = out.len();
        match self.kind() {
            Some(Atom::Array) => {
                for element in self.elements() {
                    out.push(b',');
                    element.write_json(out);
                }
                enclose(*b"[]", start, out);
            }
            Some(Atom::Object) => {
                for (key, member) in self.members() {
                    out.push(b',');
                    write_string(key.as_bytes(), out);
                    out.push(b':');
                    member.write_json(out);
                }
                enclose(*b"{}", start, out);
            }
            Some(Atom::String(string)) => write_string(string.as_bytes(), out),
            Some(Atom::Text) => write_string(self.text().map(Text::to_string).unwrap_or_default().as_bytes(), out),
            _ => write_value(&self.to_value(), out),
        }
    }
}

/// Puts brackets around the parts since `start`, each of which has begun with a comma.
fn enclose([open, close]: [u8; 2], start: usize, out: &mut Vec<u8>) {
    match out.get_mut(start) {
        Some(comma) => *comma = open,
        None => out.push(open),
    }
    out.push(close);
}

/// Writes the value as compact JSON. It takes less time and memory than going through [`Json::to_value`].
impl<A: Actor> fmt::Display for Json<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = Vec::new();
        self.write_json(&mut out);
        f.write_str(str::from_utf8(&out).map_err(|_| fmt::Error)?)
    }
}
