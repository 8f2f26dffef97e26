//! The `struct` library, with which scripts pack and unpack numbers and strings in C layout.
//!
//! A format is a sequence of these options:
//!
//! - `b` `B` `h` `H` `i` `I` `l` `L` `T`: integers. Lower case is signed; `i` and `I` may have a size in bytes.
//! - `f` `d`: floats.
//! - `s`: a zero-terminated string.
//! - `cN`: a string of N bytes. `c0` takes its length from the preceding number.
//! - `x`: a padding byte.
//! - `<` `>`: the byte order from there on.
//! - `!N`: alignment to at most N bytes.

use mlua::{Function, Lua, Table, Value, Variadic};

use crate::scripts::limits::MAX_RESULTS;
use crate::scripts::values::Budget;

/// The maximum size of an integer.
const MAX_INT_BYTES: usize = 32;
/// The alignment of a bare `!`.
const DEFAULT_ALIGN: usize = 8;

fn error(why: impl Into<String>) -> mlua::Error {
    mlua::Error::runtime(why.into())
}

/// One field of a format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Integer {
        bytes: usize,
        is_signed: bool,
    },
    Float,
    Double,
    /// A zero-terminated string.
    Text,
    /// A string of this length; 0 means that the length comes from the data.
    Bytes(usize),
    Padding,
}

impl Field {
    /// Returns the field's size, or 0 if it is variable.
    fn bytes(self) -> usize {
        match self {
            Field::Integer { bytes, .. } | Field::Bytes(bytes) => bytes,
            Field::Float => 4,
            Field::Double => 8,
            Field::Padding => 1,
            Field::Text => 0,
        }
    }
}

/// A parser of a format string.
struct Format<'f> {
    rest: &'f [u8],
    big_endian: bool,
    align: usize,
}

impl<'f> Format<'f> {
    fn new(format: &'f [u8]) -> Self {
        Self { rest: format, big_endian: false, align: 1 }
    }

    /// Parses the next number, if there is one.
    fn number(&mut self) -> mlua::Result<Option<usize>> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (number, rest) = self.rest.split_at(digits);
        self.rest = rest;
        let value = |number: &[u8]| std::str::from_utf8(number).ok().and_then(|text| text.parse().ok());
        match digits {
            0 => Ok(None),
            _ => value(number).map(Some).ok_or_else(|| error("integral size overflow")),
        }
    }

    /// Returns the next field, and the padding that it needs at offset `at`.
    fn next(&mut self, at: usize) -> mlua::Result<Option<(Field, usize)>> {
        while let Some((letter, rest)) = self.rest.split_first() {
            self.rest = rest;
            let of = |bytes| Field::Integer { bytes, is_signed: letter.is_ascii_lowercase() };
            let field = match letter {
                b' ' => continue,
                b'<' | b'>' => {
                    self.big_endian = *letter == b'>';
                    continue;
                }
                b'!' => {
                    self.align = self.number()?.unwrap_or(DEFAULT_ALIGN);
                    if !self.align.is_power_of_two() {
                        return Err(error("alignment is not a power of 2"));
                    }
                    continue;
                }
                b'b' | b'B' => of(1),
                b'h' | b'H' => of(2),
                b'l' | b'L' | b'T' => of(8),
                b'i' | b'I' => match self.number()?.unwrap_or(4) {
                    bytes if bytes > MAX_INT_BYTES => {
                        return Err(error(format!("integral size {bytes} is larger than limit of {MAX_INT_BYTES}")));
                    }
                    bytes => of(bytes),
                },
                b'f' => Field::Float,
                b'd' => Field::Double,
                b's' => Field::Text,
                b'c' => Field::Bytes(self.number()?.unwrap_or(1)),
                b'x' => Field::Padding,
                other => return Err(error(format!("invalid format option '{}'", other.escape_ascii()))),
            };
            let multiple = match field {
                Field::Bytes(_) | Field::Text => 1,
                other => other.bytes().min(self.align).max(1),
            };
            // The original library's formula, which it also uses for sizes that are not a power of 2.
            return Ok(Some((field, (multiple - (at & (multiple - 1))) & (multiple - 1))));
        }
        Ok(None)
    }
}

/// Builds the library: `pack(format, value, ..)`, `size(format)`, and `unpack(format, text [, from])`, which also
/// returns the next position.
pub(crate) fn library(lua: &Lua, limit_args: &Function) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let pack_all = lua.create_function(|lua, (format, values): (mlua::LuaString, Variadic<Value>)| {
        lua.create_string(pack(lua, &format.as_bytes(), &values)?)
    })?;
    library.set("pack", limit_args.call::<Function>(pack_all)?)?;
    let unpack_all = |lua: &Lua, (format, text, from): (mlua::LuaString, mlua::LuaString, Option<f64>)| {
        unpack(lua, &format.as_bytes(), &text.as_bytes(), from.unwrap_or(1.0))
    };
    library.set("unpack", lua.create_function(unpack_all)?)?;
    library.set("size", lua.create_function(|_, format: mlua::LuaString| size(&format.as_bytes()))?)?;
    Ok(library)
}

fn size(format: &[u8]) -> mlua::Result<f64> {
    let mut format = Format::new(format);
    let mut at = 0_usize;
    while let Some((field, padding)) = format.next(at)? {
        if matches!(field, Field::Text | Field::Bytes(0)) {
            return Err(error("variable-size format in a size"));
        }
        at = at.saturating_add(padding).saturating_add(field.bytes());
    }
    Ok(at as f64)
}

fn pack(lua: &Lua, format: &[u8], values: &[Value]) -> mlua::Result<Vec<u8>> {
    let mut format = Format::new(format);
    let mut out = Vec::new();
    let mut budget = Budget::default();
    let mut values = values.iter();
    while let Some((field, padding)) = format.next(out.len())? {
        // A text is charged by its real length below.
        budget.take(lua, field.bytes().min(MAX_INT_BYTES))?;
        out.resize(out.len() + padding, 0);
        if field == Field::Padding {
            out.push(0);
            continue;
        }
        let value = values.next().ok_or_else(|| error("too few values for the format"))?;
        let number = || lua.coerce_number(value.clone())?.ok_or_else(|| error("expected a number"));
        let text = || lua.coerce_string(value.clone())?.ok_or_else(|| error("expected a string"));
        let start = out.len();
        match field {
            Field::Integer { bytes, .. } => {
                let number = number()?;
                let word = if number < 0.0 { number as i64 as u64 } else { number as u64 };
                out.extend((0..bytes).map(|at| if at < 8 { (word >> (8 * at)) as u8 } else { 0 }));
            }
            Field::Float => out.extend((number()? as f32).to_le_bytes()),
            Field::Double => out.extend(number()?.to_le_bytes()),
            Field::Text | Field::Bytes(_) => {
                let text = text()?;
                let text = text.as_bytes();
                let wanted = if field.bytes() == 0 { text.len() } else { field.bytes() };
                budget.take(lua, text.len())?;
                out.extend(text.get(..wanted).ok_or_else(|| error("string too short"))?);
                if field == Field::Text {
                    out.push(0);
                }
                continue;
            }
            Field::Padding => {}
        }
        if format.big_endian {
            out[start..].reverse();
        }
    }
    Ok(out)
}

fn unpack(lua: &Lua, format: &[u8], text: &[u8], from: f64) -> mlua::Result<Variadic<Value>> {
    if from < 1.0 || from.is_nan() {
        return Err(error("offset must be 1 or greater"));
    }
    let mut format = Format::new(format);
    let mut at = from as usize - 1;
    let mut values = Variadic::new();
    let short = || error("data string too short");
    while let Some((field, padding)) = format.next(at)? {
        at = at.saturating_add(padding);
        if values.len() as i64 >= MAX_RESULTS {
            return Err(error(format!("too many values to unpack: the limit is {MAX_RESULTS}")));
        }
        let rest = text.get(at..).ok_or_else(short)?;
        let bytes = match field {
            Field::Text => rest.iter().position(|byte| *byte == 0).ok_or_else(|| error("unfinished string in data"))?,
            Field::Bytes(0) => match values.pop() {
                Some(Value::Number(bytes)) if bytes >= 0.0 => bytes as usize,
                _ => return Err(error("format 'c0' needs a previous size")),
            },
            other => other.bytes(),
        };
        let found = rest.get(..bytes).ok_or_else(short)?;
        at += bytes + usize::from(field == Field::Text);
        let in_order = |nth: usize| if format.big_endian { bytes - 1 - nth } else { nth };
        let word = || (0..bytes.min(8)).fold(0, |word, nth| word | u64::from(found[in_order(nth)]) << (8 * nth));
        values.push(match field {
            Field::Padding => continue,
            Field::Text | Field::Bytes(_) => Value::String(lua.create_string(found)?),
            Field::Float => Value::Number(f32::from_bits(word() as u32).into()),
            Field::Double => Value::Number(f64::from_bits(word())),
            Field::Integer { is_signed: true, .. } => {
                let unused = 64 - 8 * bytes.min(8) as u32;
                Value::Number((word().checked_shl(unused).unwrap_or(0) as i64 >> unused.min(63)) as f64)
            }
            Field::Integer { .. } => Value::Number(word() as f64),
        });
    }
    values.push(Value::Number(at.saturating_add(1) as f64));
    Ok(values)
}
