//! `cjson`: JSON for scripts, within their limits of time and memory. Strings need not be UTF-8.

mod decode;

use mlua::{Function, Lua, Table, Value};

use crate::scripts::values::{Budget, located};

/// The greatest nesting of tables, whatever a script sets.
const MAX_DEPTH: i64 = 1_000;

/// The settings of the library. Each script starts with the defaults.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    /// Whether an excessively sparse array becomes an object; the ratio of length to items from which it is one; and the
    /// length up to which it never is.
    sparse_array: [i64; 3],
    encode_depth: [i64; 1],
    decode_depth: [i64; 1],
    precision: [i64; 1],
    keeps_buffer: [i64; 1],
    /// For NaN and infinities: 0 to refuse them, 1 to write them, 2 to write null.
    encodes_invalid: [i64; 1],
    decodes_invalid: [i64; 1],
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            sparse_array: [0, 2, 10],
            encode_depth: [MAX_DEPTH],
            decode_depth: [MAX_DEPTH],
            precision: [14],
            keeps_buffer: [1],
            encodes_invalid: [0],
            decodes_invalid: [1],
        }
    }
}

/// The values that an argument of a setting takes.
#[derive(Clone, Copy)]
enum Param {
    /// A boolean, or one of the first so many of [`WORDS`].
    Word(usize),
    Between(i64, i64),
}

const WORDS: [&str; 3] = ["off", "on", "null"];
const INT_MAX: i64 = i32::MAX as i64;

/// The function that reads and changes a setting, its arguments, and its values.
type Setting = (&'static str, &'static [Param], fn(&mut Settings) -> &mut [i64]);

const SETTINGS: [Setting; 7] = [
    ("encode_sparse_array", &[Param::Word(2), Param::Between(0, INT_MAX), Param::Between(0, INT_MAX)], |it| {
        &mut it.sparse_array
    }),
    ("encode_max_depth", &[Param::Between(1, INT_MAX)], |it| &mut it.encode_depth),
    ("decode_max_depth", &[Param::Between(1, INT_MAX)], |it| &mut it.decode_depth),
    ("encode_number_precision", &[Param::Between(1, 14)], |it| &mut it.precision),
    ("encode_keep_buffer", &[Param::Word(2)], |it| &mut it.keeps_buffer),
    ("encode_invalid_numbers", &[Param::Word(3)], |it| &mut it.encodes_invalid),
    ("decode_invalid_numbers", &[Param::Word(2)], |it| &mut it.decodes_invalid),
];

impl Param {
    fn parse(self, lua: &Lua, given: Value) -> mlua::Result<Result<i64, String>> {
        Ok(match (self, given) {
            (Param::Word(_), Value::Boolean(is_on)) => Ok(is_on.into()),
            (Param::Word(count), given) => {
                let word = given.to_string()?;
                let at = WORDS[..count].iter().position(|it| *it == word);
                at.map(|at| at as i64).ok_or(format!("invalid option '{word}'"))
            }
            (Param::Between(min, max), given) => {
                let number =
                    lua.coerce_number(given)?.map(|number| number as i64).filter(|it| (min..=max).contains(it));
                number.ok_or(format!("expected integer between {min} and {max}"))
            }
        })
    }

    fn show(self, lua: &Lua, value: i64) -> mlua::Result<Value> {
        match (self, value) {
            (Param::Word(_), 0 | 1) => Ok(Value::Boolean(value == 1)),
            (Param::Word(_), _) => lua.create_string(WORDS[2]).map(Value::String),
            (Param::Between(..), _) => Ok(Value::Number(value as f64)),
        }
    }
}

fn settings(lua: &Lua) -> Settings {
    lua.app_data_ref::<Settings>().map_or_else(Settings::default, |settings| *settings)
}

/// `encode(value)`, `decode(text)`, `null` and the settings.
pub(crate) fn library(lua: &Lua) -> mlua::Result<Table> {
    let format: Function = lua.globals().get::<Table>("string")?.get("format")?;
    let encode = move |lua: &Lua, value: Value| {
        let mut encoder =
            Encoder { lua, format: &format, settings: settings(lua), out: Vec::new(), budget: Budget::default() };
        encoder.value(&value, 1).map_err(|why| located(lua, why))?;
        lua.create_string(encoder.out)
    };
    let json = lua.create_table()?;
    json.set("encode", lua.create_function(encode)?)?;
    let decode = |lua: &Lua, text: mlua::LuaString| {
        decode::decode(lua, &text.as_bytes(), settings(lua)).map_err(|why| located(lua, why))
    };
    json.set("decode", lua.create_function(decode)?)?;
    json.set("null", Value::NULL)?;
    for (name, params, values) in SETTINGS {
        let set = move |lua: &Lua, given: (Value, Value, Value)| {
            let mut settings = settings(lua);
            let mut shown = mlua::MultiValue::new();
            for (at, ((param, value), given)) in
                params.iter().zip(values(&mut settings)).zip(<[Value; 3]>::from(given)).enumerate()
            {
                if !given.is_nil() {
                    let refused = |why| mlua::Error::runtime(format!("bad argument #{} to '{name}' ({why})", at + 1));
                    *value = param.parse(lua, given)?.map_err(refused)?;
                }
                shown.push_back(param.show(lua, *value)?);
            }
            lua.set_app_data(settings);
            Ok(shown)
        };
        json.set(name, lua.create_function(set)?)?;
    }
    Ok(json)
}

struct Encoder<'l> {
    lua: &'l Lua,
    /// Lua's `string.format`.
    format: &'l Function,
    settings: Settings,
    out: Vec<u8>,
    budget: Budget,
}

fn refused<T>(why: impl std::fmt::Display) -> mlua::Result<T> {
    Err(mlua::Error::runtime(format!("Cannot serialise{why}")))
}

impl Encoder<'_> {
    /// Encodes as lua-cjson does: a table whose keys are all positive integers is an array, with null for holes.
    fn value(&mut self, value: &Value, depth: i64) -> mlua::Result<()> {
        let Value::Table(table) = value else { return self.scalar(value) };
        self.budget.take(self.lua, 16)?;
        if depth > self.settings.encode_depth[0].min(MAX_DEPTH) {
            return refused(format_args!(", excessive nesting ({depth})"));
        }
        let Some(length) = self.length(table)? else { return self.object(table, depth) };
        for at in 1..=length {
            self.out.push(if at == 1 { b'[' } else { b',' });
            self.value(&table.raw_get(at)?, depth + 1)?;
        }
        self.out.push(b']');
        Ok(())
    }

    fn object(&mut self, table: &Table, depth: i64) -> mlua::Result<()> {
        let mut mark = b'{';
        for pair in table.pairs::<Value, Value>() {
            let (name, value) = pair?;
            let quote: &[u8] = match name {
                Value::String(_) => b"",
                Value::Integer(_) | Value::Number(_) => b"\"",
                _ => return refused(format_args!(" {}: table key must be a number or string", name.type_name())),
            };
            self.out.push(std::mem::replace(&mut mark, b','));
            self.out.extend(quote);
            self.scalar(&name)?;
            self.out.extend(quote.iter().chain(b":"));
            self.value(&value, depth + 1)?;
        }
        self.out.extend(if mark == b'{' { &b"{}"[..] } else { b"}" });
        Ok(())
    }

    #[inline(never)]
    fn scalar(&mut self, value: &Value) -> mlua::Result<()> {
        self.budget
            .take(self.lua, if let Value::String(text) = value { quoted_bytes(&text.as_bytes()) } else { 16 })?;
        match value {
            Value::Nil | Value::LightUserData(_) => self.out.extend(b"null"),
            Value::Boolean(value) => self.out.extend(value.to_string().bytes()),
            Value::Number(number) if !number.is_finite() => match self.settings.encodes_invalid {
                [0] => return refused(" number: must not be NaN or Inf"),
                [1] => self.out.extend(number.to_string().to_ascii_lowercase().bytes()),
                _ => self.out.extend(b"null"),
            },
            Value::Integer(_) | Value::Number(_) => {
                let text: mlua::LuaString = self.format.call((format!("%.{}g", self.settings.precision[0]), value))?;
                self.out.extend_from_slice(&text.as_bytes());
            }
            Value::String(text) => quote(&text.as_bytes(), &mut self.out),
            other => return refused(format_args!(" {}: type not supported", other.type_name())),
        }
        Ok(())
    }

    /// Returns a table's length, if it is an array.
    #[inline(never)]
    fn length(&mut self, table: &Table) -> mlua::Result<Option<i64>> {
        let mut items = 0;
        let mut last = 0;
        for pair in table.pairs::<Value, Value>() {
            self.budget.take(self.lua, 0)?;
            let index = match pair?.0 {
                Value::Integer(index) => index as f64,
                Value::Number(index) => index,
                _ => return Ok(None),
            };
            if index < 1.0 || index.fract() != 0.0 {
                return Ok(None);
            }
            items += 1;
            last = last.max(index as i64);
        }
        let [converts, ratio, safe] = self.settings.sparse_array;
        match ratio > 0 && last > safe.max(items * ratio) {
            true if converts == 0 => refused(" table: excessively sparse array"),
            is_sparse => Ok((last > 0 && !is_sparse).then_some(last)),
        }
    }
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
