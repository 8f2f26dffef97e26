//! `cjson`: JSON for scripts, within their limits of time and memory.

use std::cell::RefCell;
use std::fmt;

use mlua::{Lua, Table, Value};
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::limits;
use super::values::Budget;

/// `encode(value)`, `decode(text)` and `null`.
pub(super) fn library(lua: &Lua) -> mlua::Result<Table> {
    let encode = |lua: &Lua, value: Value| {
        let mut out = Vec::new();
        to_json(lua, &value, &mut out, &mut Budget::default())?;
        lua.create_string(out)
    };
    let json = lua.create_table()?;
    json.set("encode", lua.create_function(encode)?)?;
    json.set("decode", lua.create_function(|lua, text: mlua::String| decode(lua, &text.as_bytes()))?)?;
    json.set("null", Value::NULL)?;
    Ok(json)
}

/// An array up to this length may be mostly holes.
const SPARSE: usize = 10;

/// Encodes as lua-cjson does: a table whose keys are all positive integers is an array, with null for holes. Strings
/// need not be UTF-8.
fn to_json(lua: &Lua, value: &Value, out: &mut Vec<u8>, budget: &mut Budget) -> mlua::Result<()> {
    budget.take(lua, if let Value::String(text) = value { quoted_bytes(&text.as_bytes()) } else { 16 })?;
    match value {
        Value::Nil | Value::LightUserData(_) => out.extend(b"null"),
        Value::Boolean(value) => out.extend(value.to_string().bytes()),
        Value::Number(number) if !number.is_finite() => {
            return Err(mlua::Error::runtime("Cannot serialise number: must not be NaN or Inf"));
        }
        Value::Integer(_) | Value::Number(_) => out.extend_from_slice(&number_text(lua, value)?.as_bytes()),
        Value::String(text) => quote(&text.as_bytes(), out),
        Value::Table(table) => match places(lua, table, budget)? {
            Some(length) => {
                out.push(b'[');
                for at in 1..=length {
                    if at > 1 {
                        out.push(b',');
                    }
                    let item: Value = table.raw_get(at)?;
                    budget.deeper(|budget| to_json(lua, &item, out, budget))?;
                }
                out.push(b']');
            }
            None => {
                let mut mark = b'{';
                for pair in table.pairs::<Value, Value>() {
                    let (name, value) = pair?;
                    out.push(std::mem::replace(&mut mark, b','));
                    match &name {
                        Value::String(name) => {
                            budget.take(lua, quoted_bytes(&name.as_bytes()))?;
                            quote(&name.as_bytes(), out);
                        }
                        Value::Integer(_) | Value::Number(_) => quote(&number_text(lua, &name)?.as_bytes(), out),
                        _ => {
                            let why = "Cannot serialise table: table key must be a number or string";
                            return Err(mlua::Error::runtime(why));
                        }
                    }
                    out.push(b':');
                    budget.deeper(|budget| to_json(lua, &value, out, budget))?;
                }
                out.extend(if mark == b'{' { &b"{}"[..] } else { b"}" });
            }
        },
        other => {
            let why = format!("Cannot serialise {}: type not supported", other.type_name());
            return Err(mlua::Error::runtime(why));
        }
    }
    Ok(())
}

/// Formats a number as Lua does.
fn number_text(lua: &Lua, number: &Value) -> mlua::Result<mlua::String> {
    lua.coerce_string(number.clone())?.ok_or_else(|| mlua::Error::runtime("expected a number"))
}

/// Returns a table's length, if it is an array.
fn places(lua: &Lua, table: &Table, budget: &mut Budget) -> mlua::Result<Option<usize>> {
    let (mut items, mut last) = (0, 0);
    for pair in table.pairs::<Value, Value>() {
        budget.take(lua, 0)?;
        let place = match pair?.0 {
            Value::Integer(place) => place as f64,
            Value::Number(place) => place,
            _ => return Ok(None),
        };
        if place < 1.0 || place.fract() != 0.0 {
            return Ok(None);
        }
        (items, last) = (items + 1, last.max(place as usize));
    }
    if last > SPARSE && last > items * 2 {
        return Err(mlua::Error::runtime("Cannot serialise table: excessively sparse array"));
    }
    Ok((last > 0).then_some(last))
}

/// The length of a text with its escapes.
fn quoted_bytes(text: &[u8]) -> usize {
    let width = |byte: &u8| match byte {
        b'"' | b'\\' | b'/' | 8..=10 | 12 | 13 => 2,
        0..32 | 127 => 6,
        _ => 1,
    };
    text.iter().map(width).sum()
}

fn quote(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for byte in text {
        match byte {
            b'"' | b'\\' | b'/' => out.extend([b'\\', *byte]),
            8 => out.extend(b"\\b"),
            9 => out.extend(b"\\t"),
            10 => out.extend(b"\\n"),
            12 => out.extend(b"\\f"),
            13 => out.extend(b"\\r"),
            0..32 | 127 => {
                let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
                out.extend([b'\\', b'u', b'0', b'0', digit(byte >> 4), digit(byte & 15)]);
            }
            _ => out.push(*byte),
        }
    }
    out.push(b'"');
}

fn decode(lua: &Lua, text: &[u8]) -> mlua::Result<Value> {
    let (mut parser, failed) = (serde_json::Deserializer::from_slice(text), RefCell::new(None));
    let value = IntoLua { lua, failed: &failed }.deserialize(&mut parser).and_then(|it| parser.end().map(|()| it));
    value.map_err(|why| failed.take().unwrap_or_else(|| mlua::Error::external(why)))
}

/// Builds Lua values while JSON is parsed, so that the interpreter's memory limit counts all of them.
#[derive(Clone, Copy)]
struct IntoLua<'l> {
    lua: &'l Lua,
    /// The interpreter's error, which the parser's own type cannot carry.
    failed: &'l RefCell<Option<mlua::Error>>,
}

impl IntoLua<'_> {
    fn carry<T, E: serde::de::Error>(self, outcome: mlua::Result<T>) -> Result<T, E> {
        outcome.map_err(|why| {
            self.failed.replace(Some(why));
            E::custom("the interpreter failed")
        })
    }

    fn insert<E: serde::de::Error>(self, table: &Table, count: usize, key: Value, value: Value) -> Result<(), E> {
        if count.is_multiple_of(1_024) {
            self.carry(limits::check(self.lua))?;
        }
        self.carry(table.raw_set(key, value))
    }
}

impl<'de> DeserializeSeed<'de> for IntoLua<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for IntoLua<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::NULL)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Boolean(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value, E> {
        Ok(Value::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value, E> {
        Ok(Value::Number(number))
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Value, E> {
        self.carry(self.lua.create_string(text)).map(Value::String)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let (table, mut count) = (self.carry(self.lua.create_table())?, 0);
        while let Some(item) = items.next_element_seed(self)? {
            count += 1;
            self.insert(&table, count, Value::Number(count as f64), item)?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let (table, mut count) = (self.carry(self.lua.create_table())?, 0);
        while let Some((name, value)) = fields.next_entry_seed(self, self)? {
            count += 1;
            self.insert(&table, count, name, value)?;
        }
        Ok(Value::Table(table))
    }
}
