//! The libraries available to scripts: `cjson`, `cmsgpack`, `struct` and `bit`.

use mlua::{Function, Lua, Table, Value, Variadic};
use rmp::decode::{self, RmpRead as _};
use rmp::{Marker, encode};

use crate::scripts::limits::MAX_RESULTS;
use crate::scripts::values::Budget;
use crate::scripts::{json, structs};

/// The nesting limit of `cmsgpack.pack`. Deeper tables become nil, as in Redis.
const MAX_PACK_DEPTH: usize = 16;

/// Adds the libraries to the globals. `limit_args` wraps a function to limit its number of arguments.
pub(crate) fn add(lua: &Lua, limit_args: &Function) -> mlua::Result<()> {
    let globals = lua.globals();
    globals.set("cjson", json::library(lua)?)?;
    globals.set("cmsgpack", message_pack(lua, limit_args)?)?;
    globals.set("struct", structs::library(lua, limit_args)?)?;
    globals.set("bit", bits(lua, limit_args)?)
}

/// Builds `cmsgpack`: `pack(value, ..)` returns one string, and `unpack(text)` returns all values in it.
fn message_pack(lua: &Lua, limit_args: &Function) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let pack_all = lua.create_function(|lua, values: Variadic<Value>| {
        let mut out = Vec::new();
        let mut budget = Budget::default();
        values.iter().try_for_each(|value| pack(lua, value, &mut out, &mut budget))?;
        lua.create_string(out)
    })?;
    library.set("pack", limit_args.call::<Function>(pack_all)?)?;
    let unpack_all = |lua: &Lua, text: mlua::LuaString| unpack_some(lua, &mut &text.as_bytes()[..], usize::MAX);
    library.set("unpack", lua.create_function(unpack_all)?)?;
    let unpack_one = |lua: &Lua, (text, offset)| unpack_from(lua, (text, 1, offset));
    library.set("unpack_one", lua.create_function(unpack_one)?)?;
    library.set("unpack_limit", lua.create_function(unpack_from)?)?;
    Ok(library)
}

fn unpack_some(lua: &Lua, rest: &mut &[u8], count: usize) -> mlua::Result<Variadic<Value>> {
    let mut budget = Budget::default();
    let mut values = Variadic::new();
    while !rest.is_empty() && values.len() < count {
        if values.len() as i64 >= MAX_RESULTS {
            return Err(mlua::Error::runtime(format!("too many values to unpack: the limit is {MAX_RESULTS}")));
        }
        values.push(unpack(lua, rest, &mut budget)?);
    }
    Ok(values)
}

/// Returns the offset after up to `count` values, or -1 at the end of the text, and those values.
fn unpack_from(lua: &Lua, (text, count, offset): (mlua::LuaString, i64, Option<i64>)) -> mlua::Result<Variadic<Value>> {
    let (text, offset) = (text.as_bytes(), offset.unwrap_or(0));
    let (Ok(count), Ok(from)) = (usize::try_from(count), usize::try_from(offset)) else {
        return Err(mlua::Error::runtime(format!(
            "Invalid request to unpack with offset of {offset} and limit of {count}."
        )));
    };
    let beyond = || mlua::Error::runtime(format!("Start offset {offset} greater than input length {}.", text.len()));
    let mut rest = text.get(from..).ok_or_else(beyond)?;
    if (count, from) == (0, 0) {
        return unpack_some(lua, &mut rest, usize::MAX);
    }
    let mut values = unpack_some(lua, &mut rest, count)?;
    values.insert(0, Value::Number(if rest.is_empty() { -1.0 } else { (text.len() - rest.len()) as f64 }));
    Ok(values)
}

fn pack(lua: &Lua, value: &Value, out: &mut Vec<u8>, budget: &mut Budget) -> mlua::Result<()> {
    budget.take(lua, if let Value::String(text) = value { text.as_bytes().len() } else { 16 })?;
    let failed = |why: encode::ValueWriteError| mlua::Error::external(why);
    match value {
        Value::Boolean(value) => encode::write_bool(out, *value).map_err(mlua::Error::external),
        Value::Integer(number) => encode::write_sint(out, *number).map(drop).map_err(failed),
        Value::Number(number) if *number as i64 as f64 == *number => {
            encode::write_sint(out, *number as i64).map(drop).map_err(failed)
        }
        Value::Number(number) if f64::from(*number as f32) == *number => {
            encode::write_f32(out, *number as f32).map_err(failed)
        }
        Value::Number(number) => encode::write_f64(out, *number).map_err(failed),
        Value::String(text) => {
            encode::write_str_len(out, text.as_bytes().len() as u32).map_err(failed)?;
            out.extend_from_slice(&text.as_bytes());
            Ok(())
        }
        Value::Table(table) if budget.depth < MAX_PACK_DEPTH => {
            // Count in a separate pass instead of collecting: each value that Rust holds takes a stack slot.
            let mut pairs = 0;
            let length = table.raw_len();
            for pair in table.pairs::<Value, Value>() {
                pair?;
                budget.take(lua, 0)?;
                pairs += 1;
            }
            if pairs == length {
                encode::write_array_len(out, length as u32).map_err(failed)?;
                return budget
                    .deeper(|budget| (1..=length).try_for_each(|at| pack(lua, &table.raw_get(at)?, out, budget)));
            }
            encode::write_map_len(out, pairs as u32).map_err(failed)?;
            budget.deeper(|budget| {
                table.pairs::<Value, Value>().try_for_each(|pair| {
                    let (name, value) = pair?;
                    pack(lua, &name, out, budget)?;
                    pack(lua, &value, out, budget)
                })
            })
        }
        _ => encode::write_nil(out).map_err(mlua::Error::external),
    }
}

fn unpack(lua: &Lua, from: &mut &[u8], budget: &mut Budget) -> mlua::Result<Value> {
    fn number(number: impl Into<f64>) -> mlua::Result<Value> {
        Ok(Value::Number(number.into()))
    }
    budget.take(lua, 16)?;
    let bad = |_| mlua::Error::runtime("Bad data format in input.");
    let length = match decode::read_marker(from).map_err(|_| mlua::Error::runtime("Missing bytes in input."))? {
        Marker::Null => return Ok(Value::Nil),
        Marker::True => return Ok(Value::Boolean(true)),
        Marker::False => return Ok(Value::Boolean(false)),
        Marker::FixPos(value) => return number(value),
        Marker::FixNeg(value) => return number(value),
        Marker::U8 => return number(from.read_data_u8().map_err(bad)?),
        Marker::U16 => return number(from.read_data_u16().map_err(bad)?),
        Marker::U32 => return number(from.read_data_u32().map_err(bad)?),
        Marker::U64 => return number(from.read_data_u64().map_err(bad)? as f64),
        Marker::I8 => return number(from.read_data_i8().map_err(bad)?),
        Marker::I16 => return number(from.read_data_i16().map_err(bad)?),
        Marker::I32 => return number(from.read_data_i32().map_err(bad)?),
        Marker::I64 => return number(from.read_data_i64().map_err(bad)? as f64),
        Marker::F32 => return number(from.read_data_f32().map_err(bad)?),
        Marker::F64 => return number(from.read_data_f64().map_err(bad)?),
        Marker::FixStr(length) => Length::Text(length.into()),
        Marker::Str8 | Marker::Bin8 => Length::Text(from.read_data_u8().map_err(bad)?.into()),
        Marker::Str16 | Marker::Bin16 => Length::Text(from.read_data_u16().map_err(bad)?.into()),
        Marker::Str32 | Marker::Bin32 => Length::Text(from.read_data_u32().map_err(bad)?),
        Marker::FixArray(length) => Length::List(length.into()),
        Marker::Array16 => Length::List(from.read_data_u16().map_err(bad)?.into()),
        Marker::Array32 => Length::List(from.read_data_u32().map_err(bad)?),
        Marker::FixMap(length) => Length::Map(length.into()),
        Marker::Map16 => Length::Map(from.read_data_u16().map_err(bad)?.into()),
        Marker::Map32 => Length::Map(from.read_data_u32().map_err(bad)?),
        _ => return Err(mlua::Error::runtime("Bad data format in input.")),
    };
    // Do not preallocate from the declared length: tables grow with the data that is really there.
    match length {
        Length::Text(length) => {
            let split = from.split_at_checked(length as usize);
            let (text, rest) = split.ok_or_else(|| mlua::Error::runtime("Missing bytes in input."))?;
            *from = rest;
            budget.take(lua, text.len())?;
            Ok(Value::String(lua.create_string(text)?))
        }
        Length::List(length) => budget.deeper(|budget| {
            let table = lua.create_table()?;
            for at in 1..=length {
                table.raw_set(at, unpack(lua, from, budget)?)?;
            }
            Ok(Value::Table(table))
        }),
        Length::Map(length) => budget.deeper(|budget| {
            let table = lua.create_table()?;
            for _ in 0..length {
                let name = unpack(lua, from, budget)?;
                table.raw_set(name, unpack(lua, from, budget)?)?;
            }
            Ok(Value::Table(table))
        }),
    }
}

/// The type and length of the value that follows.
enum Length {
    Text(u32),
    List(u32),
    Map(u32),
}

/// The library of LuaJIT: numbers are taken modulo 2^32, and results are signed.
fn bits(lua: &Lua, limit_args: &Function) -> mlua::Result<Table> {
    fn word(number: f64) -> u32 {
        // Rounded to even, as that library does.
        number.round_ties_even().rem_euclid(4_294_967_296.0) as u32
    }
    fn signed(word: u32) -> f64 {
        f64::from(word as i32)
    }
    let bit = lua.create_table()?;
    let one = |of: fn(u32) -> u32| lua.create_function(move |_, number: f64| Ok(signed(of(word(number)))));
    bit.set("tobit", one(|word| word)?)?;
    bit.set("bnot", one(|word| !word)?)?;
    bit.set("bswap", one(u32::swap_bytes)?)?;
    let all = |of: fn(u32, u32) -> u32| -> mlua::Result<Function> {
        limit_args.call(lua.create_function(move |_, (first, others): (f64, Variadic<f64>)| {
            Ok(signed(others.iter().fold(word(first), |all, other| of(all, word(*other)))))
        })?)
    };
    bit.set("band", all(|x, y| x & y)?)?;
    bit.set("bor", all(|x, y| x | y)?)?;
    bit.set("bxor", all(|x, y| x ^ y)?)?;
    let by = |of: fn(u32, u32) -> u32| {
        lua.create_function(move |_, (number, by): (f64, f64)| Ok(signed(of(word(number), word(by) & 31))))
    };
    bit.set("lshift", by(|word, by| word << by)?)?;
    bit.set("rshift", by(|word, by| word >> by)?)?;
    bit.set("arshift", by(|word, by| (word as i32 >> by) as u32)?)?;
    bit.set("rol", by(u32::rotate_left)?)?;
    bit.set("ror", by(u32::rotate_right)?)?;
    let to_hex = |_: &Lua, (number, digits): (f64, Option<f64>)| {
        let digits = digits.unwrap_or(8.0).clamp(-8.0, 8.0) as i32;
        let text = format!("{:08x}", word(number));
        let shown = text[text.len() - digits.unsigned_abs() as usize..].to_owned();
        Ok(if digits < 0 { shown.to_uppercase() } else { shown })
    };
    bit.set("tohex", lua.create_function(to_hex)?)?;
    Ok(bit)
}
