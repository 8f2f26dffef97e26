//! Checks the functions that a library registers when it is loaded.

use std::cell::RefCell;
use std::time::Duration;

use mlua::{Value, Variadic};

use crate::base::cold;
use crate::base::resp::Reply;
use crate::scripts::errors::caught_message;
use crate::scripts::functions::stored::Function;
use crate::scripts::interpreter::Interpreter;
use crate::scripts::shebang::FLAGS;

/// The maximum number of functions in a library.
const MAX_FUNCTIONS: usize = 1_000;

/// `register_function(name, callback)`, or a table with `function_name`, `callback`, `description` and `flags`.
fn parse_registration(given: &[Value]) -> Result<Function, String> {
    let (name, callback, description, flags) = match given {
        [Value::Table(table)] => {
            let named = |name: &str| table.raw_get::<Value>(name).map_err(|why| why.to_string());
            (named("function_name")?, named("callback")?, named("description")?, named("flags")?)
        }
        [_] => {
            return Err("calling redis.register_function with a single argument is only applicable to Lua table \
                        (representing named arguments)."
                .to_owned());
        }
        [name, callback] => (name.clone(), callback.clone(), Value::Nil, Value::Nil),
        _ => return Err("wrong number of arguments to redis.register_function".to_owned()),
    };
    let Value::String(name) = name else {
        return Err("redis.register_function must get a function name argument".to_owned());
    };
    let Value::Function(_) = callback else {
        return Err("second argument to redis.register_function must be a function".to_owned());
    };
    let name = name.to_string_lossy();
    if !is_plain_name(&name) {
        return Err("Function names can only contain letters, numbers, or underscores(_) and must be at least one \
                    character long"
            .to_owned());
    }
    let description = match description {
        Value::Nil => None,
        Value::String(text) => Some(text.to_string_lossy()),
        _ => return Err("description argument given to redis.register_function must be a string".to_owned()),
    };
    let flags = match flags {
        Value::Nil => Vec::new(),
        Value::Table(flags) => {
            let known = |flag: Result<mlua::LuaString, _>| {
                let flag = flag.map_or_else(|_| String::new(), |flag| flag.to_string_lossy());
                FLAGS.contains(&flag.as_str()).then_some(flag).ok_or_else(|| "unknown flag given".to_owned())
            };
            flags.sequence_values::<mlua::LuaString>().map(known).collect::<Result<_, String>>()?
        }
        _ => return Err("flags argument to redis.register_function must be a table representing function flags".into()),
    };
    Ok(Function { name, description, flags })
}

/// Returns whether a name is not empty and has only letters, digits and underscores.
pub(super) fn is_plain_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Returns the functions that a library registers, sorted by name.
///
/// # Errors
/// The library does not compile, fails while it loads, or registers no function.
pub(super) fn functions_of(source: &[u8], limit: Duration) -> Result<Vec<Function>, Reply> {
    let functions = RefCell::new(Vec::<Function>::new());
    let register = |given: Variadic<Value>| {
        let function = parse_registration(&given).map_err(mlua::Error::runtime)?;
        let mut known = functions.borrow_mut();
        if known.iter().any(|other| other.name == function.name) {
            return Err(mlua::Error::runtime("Function already exists in the library"));
        }
        if known.len() >= MAX_FUNCTIONS {
            return Err(mlua::Error::runtime(format!("a library can have at most {MAX_FUNCTIONS} functions")));
        }
        known.push(function);
        Ok(())
    };
    let loaded = Interpreter::new().and_then(|interpreter| interpreter.load_library(source, limit, register));
    let mut functions = functions.into_inner();
    cold::sort(&mut functions);
    match loaded {
        Ok(()) if functions.is_empty() => Err(Reply::error("ERR No functions registered")),
        Ok(()) => Ok(functions),
        Err(mlua::Error::SyntaxError { message, .. }) => {
            Err(Reply::error(format!("ERR Error compiling function: {}", message.lines().next().unwrap_or_default())))
        }
        Err(why) => Err(Reply::error(format!("ERR Error registering functions: ERR {}", caught_message(&why)))),
    }
}
