//! Conversions between replies and Lua values.

use mlua::{Lua, Value};

use crate::base::resp::{DoubleText, Protocol, Reply};
use crate::scripts::limits::{self, Stop};

/// The maximum number of values that a script may return or encode.
const MAX_VALUES: usize = 1_000_000;

/// Returns whether the script has selected RESP3 with `redis.setresp`.
fn speaks_resp3(lua: &Lua) -> bool {
    lua.app_data_ref::<Protocol>().is_some_and(|protocol| *protocol == Protocol::Resp3)
}

/// Converts the reply types that only RESP3 distinguishes, mostly into tagged tables.
fn to_lua_resp3(lua: &Lua, reply: &Reply) -> mlua::Result<Option<Value>> {
    let to_lua = |reply: &Reply| to_lua_of(Protocol::Resp3, lua, reply);
    let named = |name: &str, value: Value| lua.create_table_from([(name, value)]).map(Value::Table).map(Some);
    match reply {
        Reply::Null | Reply::NullArray => Ok(Some(Value::Nil)),
        Reply::Boolean(value) => Ok(Some(Value::Boolean(*value))),
        Reply::Double(number) => named("double", Value::Number(*number)),
        Reply::Map(pairs) | Reply::Keyed(pairs) => {
            let within = lua.create_table()?;
            pairs.iter().try_for_each(|(name, value)| within.raw_set(to_lua(name)?, to_lua(value)?))?;
            named("map", Value::Table(within))
        }
        Reply::Set(items) => {
            let within = lua.create_table()?;
            items.iter().try_for_each(|item| within.raw_set(to_lua(item)?, true))?;
            named("set", Value::Table(within))
        }
        Reply::Pairs(pairs) => {
            let within = lua.create_table()?;
            for (index, (one, other)) in pairs.iter().enumerate() {
                within.raw_set(index + 1, to_lua(&Reply::Array(vec![one.clone(), other.clone()]))?)?;
            }
            Ok(Some(Value::Table(within)))
        }
        _ => Ok(None),
    }
}

/// Converts a reply into a Lua value, in the protocol that the script selected.
pub(super) fn to_lua(lua: &Lua, reply: &Reply) -> mlua::Result<Value> {
    to_lua_of(if speaks_resp3(lua) { Protocol::Resp3 } else { Protocol::Resp2 }, lua, reply)
}

fn to_lua_of(protocol: Protocol, lua: &Lua, reply: &Reply) -> mlua::Result<Value> {
    if protocol == Protocol::Resp3
        && let Some(value) = to_lua_resp3(lua, reply)?
    {
        return Ok(value);
    }
    let field = |name: &str, text: &str| -> mlua::Result<Value> {
        lua.create_table_from([(name, lua.create_string(text)?)]).map(Value::Table)
    };
    let list = |items: &mut dyn Iterator<Item = &Reply>| -> mlua::Result<Value> {
        let table = lua.create_table_with_capacity(items.size_hint().0, 0)?;
        for (index, item) in items.enumerate() {
            table.raw_set(index + 1, to_lua_of(protocol, lua, item)?)?;
        }
        Ok(Value::Table(table))
    };
    match reply {
        Reply::Simple(text) => field("ok", text),
        Reply::Error(text) => field("err", text),
        Reply::Integer(number) => Ok(Value::Number(*number as f64)),
        Reply::Double(number) => Ok(Value::String(lua.create_string(DoubleText::new(*number).as_bytes())?)),
        Reply::Boolean(value) => Ok(Value::Number(f64::from(u8::from(*value)))),
        Reply::Bulk(bytes) => Ok(Value::String(lua.create_string(bytes)?)),
        Reply::Verbatim(text) | Reply::Decimal(text) => Ok(Value::String(lua.create_string(text)?)),
        Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => list(&mut items.iter()),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Attribute(pairs) => {
            list(&mut pairs.iter().flat_map(|(key, value)| [key, value]))
        }
        Reply::Keyed(pairs) => {
            let pairs: Vec<Reply> =
                pairs.iter().map(|(key, value)| Reply::Array(vec![key.clone(), value.clone()])).collect();
            list(&mut pairs.iter())
        }
    }
}

/// The nesting limit of a value that a script returns or encodes.
const MAX_DEPTH: usize = 64;

/// The depth, count and size of the values converted so far.
#[derive(Default)]
pub(crate) struct Budget {
    pub(crate) depth: usize,
    values: usize,
    bytes: usize,
}

impl Budget {
    pub(crate) fn take(&mut self, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        self.values += 1;
        self.bytes = self.bytes.saturating_add(bytes);
        if self.depth > MAX_DEPTH {
            return Err(mlua::Error::runtime(format!("the script's value is nested more than {MAX_DEPTH} deep")));
        }
        if self.values > MAX_VALUES {
            return Err(limits::stop(lua, Stop::Memory));
        }
        limits::check_size(lua, self.bytes)?;
        if self.values.is_multiple_of(1_024) { limits::check(lua) } else { Ok(()) }
    }

    pub(super) fn deeper<T>(&mut self, work: impl FnOnce(&mut Self) -> mlua::Result<T>) -> mlua::Result<T> {
        self.depth += 1;
        let done = work(self);
        self.depth -= 1;
        done
    }
}

pub(super) fn from_lua(lua: &Lua, value: &Value, budget: &mut Budget) -> mlua::Result<Reply> {
    budget.take(lua, if let Value::String(text) = value { text.as_bytes().len() } else { 16 })?;
    Ok(match value {
        Value::String(text) => Reply::copied(&text.as_bytes()),
        Value::Integer(number) => Reply::Integer(*number),
        Value::Number(number) => Reply::Integer(*number as i64),
        Value::Boolean(value) if speaks_resp3(lua) => Reply::Boolean(*value),
        Value::Boolean(true) => Reply::Integer(1),
        Value::Table(table) => {
            if let Value::String(text) = table.raw_get("err")? {
                budget.take(lua, text.as_bytes().len())?;
                return Ok(Reply::error(text.to_string_lossy()));
            }
            if let Value::String(text) = table.raw_get("ok")? {
                budget.take(lua, text.as_bytes().len())?;
                return Ok(Reply::Simple(text.to_string_lossy().replace(['\r', '\n'], " ").into()));
            }
            // mlua returns a whole number as an integer.
            match table.raw_get("double")? {
                Value::Number(number) => return Ok(Reply::Double(number)),
                Value::Integer(number) => return Ok(Reply::Double(number as f64)),
                _ => {}
            }
            if let Value::String(digits) = table.raw_get("big_number")? {
                budget.take(lua, digits.as_bytes().len())?;
                return Ok(Reply::copied(&digits.as_bytes()));
            }
            if let Value::Table(map) = table.raw_get("map")? {
                let pair = |pair: mlua::Result<(Value, Value)>, budget: &mut Budget| {
                    let (name, value) = pair?;
                    Ok((from_lua(lua, &name, budget)?, from_lua(lua, &value, budget)?))
                };
                let pairs = budget.deeper(|budget| map.pairs().map(|it| pair(it, budget)).collect());
                return pairs.map(Reply::Map);
            }
            if let Value::Table(set) = table.raw_get("set")? {
                let item = |pair: mlua::Result<(Value, Value)>, budget: &mut Budget| from_lua(lua, &pair?.0, budget);
                let items = budget.deeper(|budget| set.pairs().map(|it| item(it, budget)).collect());
                return items.map(Reply::Set);
            }
            if let Value::Table(text) = table.raw_get("verbatim_string")?
                && let Value::String(text) = text.raw_get("string")?
            {
                budget.take(lua, text.as_bytes().len())?;
                return Ok(Reply::Verbatim(text.to_string_lossy()));
            }
            let mut items = Vec::new();
            for at in 1.. {
                match table.raw_get(at)? {
                    Value::Nil => break,
                    item => items.push(budget.deeper(|budget| from_lua(lua, &item, budget))?),
                }
            }
            Reply::Array(items)
        }
        _ => Reply::Null,
    })
}

/// Converts the result of a check. Redis' conversion drops whatever it has no form for, and the rest could read as an acceptance.
pub(super) fn verdict_from_lua(lua: &Lua, value: &Value, has_second_result: bool) -> mlua::Result<Reply> {
    if *value == Value::Boolean(false) {
        return Ok(Reply::Boolean(false));
    }
    let reply = from_lua(lua, value, &mut Budget::default())?;
    let is_exact = match (value, &reply) {
        // Lua's idiom for a failure is `nil, reason`.
        (Value::Nil, _) => !has_second_result,
        (Value::Table(table), Reply::Array(items)) => table.pairs::<Value, Value>().nth(items.len()).is_none(),
        (Value::Number(number), _) => number.fract() == 0.0,
        _ => reply != Reply::Null,
    };
    Ok(if is_exact {
        reply
    } else {
        Reply::error("the result is neither an acceptance, a reason, nor a flat list of places and reasons")
    })
}

/// Prefixes a library function's error with the location of its call in the user's script, as Lua's own errors do.
pub(super) fn located(lua: &Lua, why: mlua::Error) -> mlua::Error {
    let site = lua.inspect_stack(1, |caller| Some((caller.source().short_src?.into_owned(), caller.current_line()?)));
    match (site.flatten().filter(|(source, _)| source.starts_with("user_")), why) {
        (Some((source, line)), mlua::Error::RuntimeError(why)) => {
            mlua::Error::runtime(format!("{source}:{line}: {why}"))
        }
        (_, why) => why,
    }
}
