//! The Lua interpreter: its sandbox, the `redis` table, and the conversion of script errors into replies.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mlua::{Lua, LuaOptions, StdLib, Table, Value, Variadic};
use replica::{ByteString, Failure, Keys};

use crate::acl::User;
use crate::command::authorize::{self, check_in_script};
use crate::command::limits::check_value;
use crate::command::monitoring;
use crate::command::scripting::called::CallStats;
use crate::command::scripting::limits::{self, MEMORY_BYTES, Stop};
use crate::command::scripting::patterns::{self, Capture, Stopped};
use crate::command::scripting::shebang::{self, FLAGS, header};
use crate::command::scripting::values::{Budget, from_lua, located, to_lua};
use crate::command::scripting::{json, libraries};
use crate::command::spec::flags::Flags;
use crate::command::spec::registry::{find, reentry, resolve};
use crate::command::spec::{Command, NO_KEYS, REDIS_VERSION, REDIS_VERSION_NUMBER};
use crate::keyspace::functions::Function;
use crate::keyspace::scripts::sha1_hex;
use crate::node::Node;
use crate::node::publish::on_commit;
use crate::request::arguments::Arguments;
use crate::resp::{DoubleText, Protocol, Reply};

/// The stack limit of Lua's own `unpack`, as in Redis.
const STACK_SLOTS: i64 = 8_000;
/// The maximum number of arguments to a function written in Rust. Each takes a stack slot.
const MAX_ARGUMENTS: i64 = 6_000;
/// The maximum number of functions in a library. Each takes a stack slot.
const MAX_FUNCTIONS: usize = 1_000;
/// Lua code that sets up every interpreter.
const PRELUDE: &str = include_str!("prelude.lua");

thread_local! {
    /// One interpreter per worker; each script has an environment of its own.
    static LUA: RefCell<Option<Lua>> = const { RefCell::new(None) };
}

/// Checks that a script compiles.
///
/// # Errors
/// The reply for a bad header or a syntax error.
pub(super) fn check_source(source: &[u8]) -> Result<(), Reply> {
    shebang::check(source)?;
    let compiled = interpreter().and_then(|lua| compile(&lua, source, "@user_script").map(drop));
    compiled.map_err(|why| Reply::error(error_text(&why, source, None)))
}

/// A script to run, with its restrictions.
pub(crate) struct Script<'a> {
    /// The Lua source.
    pub(crate) source: &'a [u8],
    /// The user whose permissions apply, if restricted.
    pub(crate) caller: Option<&'a Arc<User>>,
    /// The commands that it may call.
    pub(crate) allowed: Allowed,
    /// The function to call, if the source is a library.
    pub(crate) function: Option<&'a str>,
    /// The time limit.
    pub(crate) limit: Duration,
    /// Whether it may add data while the keys exceed their limit. Otherwise it may only after it has written.
    pub(crate) allows_oom: bool,
}

/// The commands that a script may call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allowed {
    /// Commands with keys.
    Keyed,
    /// Keyless commands too, such as `PUBLISH`.
    All,
    /// Commands that neither write nor publish.
    ReadOnly,
}

/// Runs a script on this thread, against the local keys if it is given any.
///
/// # Errors
/// The script was stopped at a limit, or the store failed: the caller must roll the whole call back. An error that the
/// script raises is a reply, and its earlier writes stay, as in Redis.
pub(crate) fn execute_script(
    script: &Script<'_>,
    words: (&[&[u8]], &[&[u8]]),
    keys: Option<&mut Keys<'_, '_>>,
    node: &Arc<Node>,
) -> Result<Reply, Failure> {
    let lua = LUA.with(|lua| lua.take());
    let lua = match lua.map_or_else(interpreter, Ok) {
        Ok(lua) => lua,
        Err(why) => return Ok(Reply::error(format!("ERR cannot create a Lua interpreter: {why}"))),
    };
    let mut failed = None;
    let result = run(&lua, script, words, keys, node, &mut failed);
    if let Some(failure) = failed {
        return Err(failure);
    }
    let is_out_of_memory = result.as_ref().is_err_and(is_memory_error);
    if let Some(why) = limits::stopped(&lua).or(is_out_of_memory.then_some(Stop::Memory)) {
        let why = format!("{}; it was stopped, and nothing was changed;", caught_message(&limits::stop(&lua, why)));
        let why = error_text(&mlua::Error::runtime(why), script.source, script.function);
        return Err(Failure::Application(why.into()));
    }
    match result {
        // After a failure the interpreter may be full or inconsistent, so the next script gets a new one.
        Err(why) => Ok(Reply::error(error_text(&why, script.source, script.function))),
        Ok(reply) => {
            if lua.used_memory() > MEMORY_BYTES / 8 {
                drop(lua.gc_collect());
            }
            LUA.with(|slot| slot.replace(Some(lua)));
            Ok(reply)
        }
    }
}

/// Globals that are removed: loading code, other environments, the collector, and coroutines (which would escape the
/// time limit).
const FORBIDDEN: &[&str] = &[
    "dofile",
    "loadfile",
    "load",
    "loadstring",
    "print",
    "collectgarbage",
    "newproxy",
    "module",
    "require",
    "getfenv",
    "setfenv",
    "coroutine",
    "gcinfo",
];

/// Creates a sandboxed interpreter: no files, no processes, and no loading of other code.
fn interpreter() -> mlua::Result<Lua> {
    let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new().catch_rust_panics(false))?;
    lua.set_memory_limit(MEMORY_BYTES)?;
    let globals = lua.globals();
    let check = lua.create_function(|lua, ()| limits::check(lua))?;
    let seek = lua.create_function(seek)?;
    let expand = lua.create_function(|lua, (by, captures): (mlua::String, Variadic<mlua::String>)| {
        let captures: Vec<_> = captures.iter().map(mlua::String::as_bytes).collect();
        let captures: Vec<&[u8]> = captures.iter().map(|it| &**it).collect();
        let expanded = patterns::expand(&by.as_bytes(), &captures, MEMORY_BYTES);
        limits::check_size(lua, expanded.as_ref().map_or(0, Vec::len))?;
        lua.create_string(expanded.map_err(mlua::Error::runtime)?)
    })?;
    let flatten = lua.create_function(|_, (list, from, to): (Table, Option<f64>, Option<f64>)| {
        let from = from.unwrap_or(1.0) as i64;
        let to = to.map_or(list.raw_len() as i64, |to| to as i64);
        if to.saturating_sub(from) >= STACK_SLOTS {
            return Err(mlua::Error::runtime(format!("too many results to unpack: the limit is {STACK_SLOTS}")));
        }
        Ok((from, to))
    })?;
    // Lua's own `string.rep` copies byte by byte.
    let rep = lua.create_function(|lua, (text, count): (mlua::String, f64)| {
        let text = text.as_bytes();
        let count = count.max(0.0);
        limits::check_size(lua, (count as usize).saturating_mul(text.len()))?;
        let repeated = lua.create_string(text.repeat(count as usize))?;
        limits::check(lua).map(|()| repeated)
    })?;
    let out_of_memory = lua.create_function(|lua, ()| Err::<(), _>(limits::stop(lua, Stop::Memory)))?;
    let text_of = lua.create_function(|lua, why: Value| match why {
        Value::Error(why) if is_memory_error(&why) => Err(limits::stop(lua, Stop::Memory)),
        Value::Error(why) => Ok(caught_message(&why)),
        _ => Ok("an error value that is not a string".to_owned()),
    })?;
    let given = (check, seek, expand, flatten, rep, text_of, out_of_memory, MAX_ARGUMENTS);
    let (call, run, limit_args, listed): (mlua::Function, mlua::Function, mlua::Function, mlua::Function) =
        lua.load(PRELUDE).set_name("=(server)").call(given)?;
    libraries::add(&lua, &limit_args)?;
    lua.set_named_registry_value("few", limit_args)?;
    lua.set_named_registry_value("listed", listed)?;
    lua.set_named_registry_value("call", call)?;
    lua.set_named_registry_value("run", run)?;
    for name in FORBIDDEN {
        globals.set(*name, Value::Nil)?;
    }
    Ok(lua)
}

/// Searches for a pattern, given `text, pattern, from, has_anchors, is_plain`. Only `find` passes `is_plain`; for it, a
/// pattern without special characters is plain too.
fn seek(
    lua: &Lua,
    (text, pattern, from, has_anchors, is_plain): (mlua::String, mlua::String, Option<f64>, bool, Option<bool>),
) -> mlua::Result<Variadic<Value>> {
    let (text, pattern) = (&*text.as_bytes(), &*pattern.as_bytes());
    let from = match from.unwrap_or(1.0) as i64 {
        from @ ..0 => text.len().saturating_sub(usize::try_from(from.unsigned_abs()).unwrap_or(usize::MAX)),
        from => usize::try_from(from - 1).unwrap_or(0),
    };
    if from > text.len() && !has_anchors {
        // An iteration over all matches has passed the end.
        return Ok(Variadic::from_iter([Value::Nil]));
    }
    let from = from.min(text.len());
    let found = if is_plain.is_some_and(|is_plain| is_plain || patterns::is_plain(pattern)) {
        let at = memchr::memmem::find(&text[from..], pattern);
        Ok(at.map(|at| (from + at..from + at + pattern.len(), Vec::new())))
    } else {
        patterns::search(text, pattern, from, has_anchors, &|| limits::check(lua).is_err())
    };
    let (range, captures) = match found {
        Ok(Some(found)) => found,
        Ok(None) => return Ok(Variadic::from_iter([Value::Nil])),
        Err(Stopped::Pattern(why)) => return Err(mlua::Error::runtime(why)),
        Err(Stopped::Time) => return limits::check(lua).map(|()| Variadic::new()),
    };
    let number = |number: usize| Ok(Value::Number(number as f64));
    let captures = captures.into_iter().map(|capture| match capture {
        Capture::Text(range) => lua.create_string(&text[range]).map(Value::String),
        Capture::Position(at) => number(at + 1),
    });
    [number(range.start + 1), number(range.end)].into_iter().chain(captures).collect()
}

fn run(
    lua: &Lua,
    Script { source, caller, allowed, function, limit, allows_oom }: &Script<'_>,
    (key_names, argv): (&[&[u8]], &[&[u8]]),
    keys: Option<&mut Keys<'_, '_>>,
    node: &Arc<Node>,
    failed: &mut Option<Failure>,
) -> mlua::Result<Reply> {
    limits::begin(lua, *limit)?;
    let environment = environment(lua, key_names, argv)?;
    limits::check(lua)?;
    let redis: Table = environment.raw_get("redis")?;
    let script = match function {
        Some(name) => bind_function(lua, source, &environment, name)?,
        None => compile(lua, source, "@user_script")?,
    };
    script.set_environment(environment)?;
    let events_before = keys.as_ref().map(|keys| keys.events());
    let keys = RefCell::new(keys);
    let failed = RefCell::new(failed);
    let called = RefCell::new(CallStats::default());
    let execute_one = |(list, count): (Table, usize)| -> mlua::Result<Reply> {
        let list = arguments(lua, &list, count)?;
        let arguments = Arguments::kept(&list).on_behalf_of(*caller);
        let command = match check_call(&arguments, *allowed, node) {
            Ok(command) => command,
            Err(refused) => return Ok(refused),
        };
        let mut keys = keys.borrow_mut();
        let Some(keys) = keys.as_deref_mut() else {
            return Err(mlua::Error::runtime("a reduce script cannot call commands"));
        };
        monitoring::show_from_script(&arguments, keys.namespace().unwrap_or_default(), node);
        if let Some(Err(refused)) = caller.map(|user| check_in_script(&arguments, user, node)) {
            return Ok(refused);
        }
        let is_denied =
            |_: &Reply| !allows_oom && Some(keys.events()) == events_before && command.denies_oom(&arguments);
        if let Some(refused) = node.out_of_memory().filter(is_denied) {
            return Ok(refused);
        }
        let started = Instant::now();
        let used = command.keys_in(&arguments).unwrap_or_default();
        if node.tracks_access() && !command.has(Flags::NO_TOUCH) {
            node.touch(used.iter().copied());
        }
        if keys.has_all_partitions() {
            called.borrow_mut().record_keys(key_names.first().copied(), &used, node);
        }
        // The reply moves into the interpreter, whose own limit counts it from then on.
        let held_bytes = keys.charged_bytes();
        let reply = (reentry().execute)(&arguments, keys, node);
        let reply = reply.and_then(|reply| Ok(keys.set_charged_bytes(held_bytes).map(|()| reply)?));
        let has_failed = reply.as_ref().is_ok_and(Reply::is_error);
        called.borrow_mut().record(command.stats_index_for(&arguments), started.elapsed(), has_failed);
        reply.map_err(|failure| {
            failed.borrow_mut().replace(failure);
            limits::stop(lua, Stop::Call)
        })
    };
    let reply = invoke(lua, script, &redis, *caller, execute_one);
    let called = called.take();
    let owned_node = Arc::clone(node);
    on_commit(node, move |_| called.report(&owned_node));
    reply
}

/// Finds the command that a script calls, and checks that the script may call it.
fn check_call(arguments: &Arguments<'_>, allowed: Allowed, node: &Node) -> Result<&'static Command, Reply> {
    let command = find(arguments.get(0)).ok_or_else(|| Reply::error("ERR Unknown Redis command called from script"))?;
    let why = if !command.accepts_count(arguments.len()) {
        "ERR Wrong number of args calling Redis command from script"
    } else if command.has(Flags::NO_SCRIPT) {
        "ERR This Redis command is not allowed from script"
    } else if allowed == Allowed::Keyed && command.keys == NO_KEYS {
        "ERR a map or reduce script cannot call commands that have no key"
    } else if allowed == Allowed::ReadOnly && command.writes_or_publishes() {
        "ERR Write commands are not allowed from read-only scripts."
    } else {
        return arguments.skip(1).try_for_each(|argument| check_value(node, argument)).map(|()| command);
    };
    Err(Reply::error(why))
}

/// Runs a compiled script. Its `redis.call` and `redis.pcall` pass their arguments and their count to `execute`.
fn invoke(
    lua: &Lua,
    script: mlua::Function,
    redis: &Table,
    caller: Option<&Arc<User>>,
    execute: impl Fn((Table, usize)) -> mlua::Result<Reply>,
) -> mlua::Result<Reply> {
    let may_call = |lua: &Lua, (list, count): (Table, usize)| -> mlua::Result<bool> {
        let list = arguments(lua, &list, count)?;
        let arguments = Arguments::kept(&list);
        find(arguments.get(0))
            .ok_or_else(|| mlua::Error::runtime("Invalid command passed to redis.acl_check_cmd()"))?;
        let command =
            resolve(&arguments).map_err(|_| mlua::Error::runtime("Wrong number of args for redis.acl_check_cmd()"))?;
        Ok(caller.is_none_or(|user| authorize::check_quietly(user, command, &arguments).is_ok()))
    };
    lua.scope(|scope| {
        let pcall = scope.create_function(|lua, list: (Table, usize)| {
            limits::check(lua)?;
            let reply = execute(list).unwrap_or_else(|why| Reply::error(format!("ERR {}", message(&why))));
            let reply = to_lua(lua, &reply)?;
            limits::check(lua).map(|()| reply)
        })?;
        let call: mlua::Function = lua.named_registry_value("call")?;
        let listed: mlua::Function = lua.named_registry_value("listed")?;
        let pcall: mlua::Function = listed.call(pcall)?;
        redis.raw_set("call", call.call::<mlua::Function>(pcall.clone())?)?;
        redis.raw_set("pcall", pcall)?;
        redis.raw_set("acl_check_cmd", listed.call::<mlua::Function>(scope.create_function(may_call)?)?)?;
        let run: mlua::Function = lua.named_registry_value("run")?;
        match run.call::<(Value, Option<mlua::String>, Option<String>)>(script)? {
            (_, Some(why), location) => Err(mlua::Error::external(Raised(why.to_string_lossy(), location))),
            (value, ..) => from_lua(lua, &value, &mut Budget::default()),
        }
    })
}

/// Wraps a library's function as a script without arguments.
fn bind_function(lua: &Lua, source: &[u8], environment: &Table, name: &str) -> mlua::Result<mlua::Function> {
    let [keys, others] = ["KEYS", "ARGV"].map(|list| environment.raw_get::<Value>(list));
    ["KEYS", "ARGV"].into_iter().try_for_each(|list| environment.raw_set(list, Value::Nil))?;
    let registered = register(lua, source, environment)?;
    let called = registered.into_iter().find(|(function, _)| function.name == name);
    let (_, callback) = called.ok_or_else(|| mlua::Error::runtime("Function not found"))?;
    let bind = lua.load("local f, keys, others = ... return function() return f(keys, others) end");
    bind.set_name("=(server)").call((callback, keys?, others?))
}

/// Runs a library's source, and returns the functions that it registers.
fn register(lua: &Lua, source: &[u8], environment: &Table) -> mlua::Result<Registered> {
    let redis: Table = environment.raw_get("redis")?;
    let registered = Rc::new(RefCell::new(Registered::new()));
    let known = Rc::clone(&registered);
    let take = move |_: &Lua, given: Variadic<Value>| {
        let (function, callback) = parse_registration(&given).map_err(mlua::Error::runtime)?;
        let mut known = known.borrow_mut();
        if known.iter().any(|(other, _)| other.name == function.name) {
            return Err(mlua::Error::runtime("Function already exists in the library"));
        }
        if known.len() >= MAX_FUNCTIONS {
            return Err(mlua::Error::runtime(format!("a library can have at most {MAX_FUNCTIONS} functions")));
        }
        known.push((function, callback));
        Ok(())
    };
    let limit_args: mlua::Function = lua.named_registry_value("few")?;
    redis.raw_set("register_function", limit_args.call::<mlua::Function>(lua.create_function(take)?)?)?;
    let library = compile(lua, source, "@user_function")?;
    library.set_environment(environment.clone())?;
    library.call::<()>(())?;
    redis.raw_set("register_function", Value::Nil)?;
    Ok(registered.take())
}

/// The functions that a library has registered, with their callbacks.
type Registered = Vec<(Function, mlua::Function)>;

/// `register_function(name, callback)`, or a table with `function_name`, `callback`, `description` and `flags`.
fn parse_registration(given: &[Value]) -> Result<(Function, mlua::Function), String> {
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
    let Value::Function(callback) = callback else {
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
            let known = |flag: Result<mlua::String, _>| {
                let flag = flag.map_or_else(|_| String::new(), |flag| flag.to_string_lossy());
                FLAGS.contains(&flag.as_str()).then_some(flag).ok_or_else(|| "unknown flag given".to_owned())
            };
            flags.sequence_values::<mlua::String>().map(known).collect::<Result<_, String>>()?
        }
        _ => return Err("flags argument to redis.register_function must be a table representing function flags".into()),
    };
    Ok((Function { name, description, flags }, callback))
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
    let registered = interpreter().and_then(|lua| {
        limits::begin(&lua, limit)?;
        register(&lua, source, &environment(&lua, &[], &[])?)
    });
    match registered {
        Ok(registered) if registered.is_empty() => Err(Reply::error("ERR No functions registered")),
        Ok(registered) => {
            let mut functions: Vec<Function> = registered.into_iter().map(|(function, _)| function).collect();
            functions.sort();
            Ok(functions)
        }
        Err(mlua::Error::SyntaxError { message, .. }) => {
            Err(Reply::error(format!("ERR Error compiling function: {}", message.lines().next().unwrap_or_default())))
        }
        Err(why) => Err(Reply::error(format!("ERR Error registering functions: ERR {}", caught_message(&why)))),
    }
}

/// Compiles source text only, because bytecode could escape the sandbox.
fn compile(lua: &Lua, source: &[u8], name: &str) -> mlua::Result<mlua::Function> {
    // A bad header was already reported.
    let source = header(source).map_or(source, |(_, rest)| rest);
    lua.load(source).set_mode(mlua::ChunkMode::Text).set_name(name).into_function()
}

/// Builds a script's own environment: `KEYS`, `ARGV`, `redis` and copies of the safe globals.
fn environment(lua: &Lua, key_names: &[&[u8]], argv: &[&[u8]]) -> mlua::Result<Table> {
    let environment = lua.create_table()?;
    // Insert one by one: each value that Rust holds takes a stack slot.
    let list = |words: &[&[u8]]| -> mlua::Result<Table> {
        let table = lua.create_table_with_capacity(words.len(), 0)?;
        for (index, word) in words.iter().enumerate() {
            table.raw_set(index + 1, lua.create_string(word)?)?;
        }
        Ok(table)
    };
    environment.raw_set("KEYS", list(key_names)?)?;
    environment.raw_set("ARGV", list(argv)?)?;
    let redis = redis_library(lua)?;
    lua.set_app_data(Protocol::Resp2);
    lua.set_app_data(json::Settings::default());
    environment.raw_set("server", &redis)?;
    environment.raw_set("redis", redis)?;
    let globals = lua.globals();
    for pair in globals.pairs::<Value, Value>() {
        let (name, value) = pair?;
        // Copy tables, so that a script cannot affect the next one.
        let value = match value {
            Value::Table(table) if name.as_string().is_some_and(|name| name != "_G") => {
                let copy = lua.create_table()?;
                for pair in table.pairs::<Value, Value>() {
                    let (name, value) = pair?;
                    copy.raw_set(name, value)?;
                }
                Value::Table(copy)
            }
            Value::Table(_) => continue,
            other => other,
        };
        environment.raw_set(name, value)?;
    }
    let create = |lua: &Lua, ()| Err::<(), _>(located(lua, mlua::Error::runtime("Attempt to modify a readonly table")));
    let access = |lua: &Lua, (_, name): (Table, mlua::String)| {
        let why = format!("Script attempted to access nonexistent global variable '{}'", name.to_string_lossy());
        Err::<(), _>(located(lua, mlua::Error::runtime(why)))
    };
    let guard = lua.create_table()?;
    guard.raw_set("__newindex", lua.create_function(create)?)?;
    guard.raw_set("__index", lua.create_function(access)?)?;
    guard.raw_set("__metatable", false)?;
    environment.set_metatable(Some(guard))?;
    Ok(environment)
}

/// Builds the `redis` table, without the functions that call commands.
fn redis_library(lua: &Lua) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    // A single word is a message without an error code.
    let refusal = |lua: &Lua, text: mlua::String| {
        let text = text.as_bytes();
        let text = text.strip_prefix(b"-").unwrap_or(&text);
        let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
        lua.create_table_from([("err", lua.create_string([code, text].concat())?)])
    };
    redis.raw_set("error_reply", lua.create_function(refusal)?)?;
    let status = |lua: &Lua, text: mlua::String| lua.create_table_from([("ok", text)]);
    redis.raw_set("status_reply", lua.create_function(status)?)?;
    redis.raw_set("sha1hex", lua.create_function(|_, text: mlua::String| Ok(sha1_hex(&text.as_bytes())))?)?;
    let number = |level: Value| level.as_f64().or(level.as_i64().map(|it| it as f64));
    let log = move |_: &Lua, (level, text): (Option<Value>, Option<Value>)| match (level.map(number), text) {
        (None, _) | (_, None) => Err(mlua::Error::runtime("redis.log() requires two arguments or more.")),
        (Some(None), _) => Err(mlua::Error::runtime("First argument must be a number (log level).")),
        (Some(Some(0.0..=3.0)), _) => Ok(()),
        _ => Err(mlua::Error::runtime("Invalid debug level.")),
    };
    redis.raw_set("log", lua.create_function(log)?)?;
    redis.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    redis.raw_set("REDIS_VERSION_NUM", REDIS_VERSION_NUMBER)?;
    // Writes are always replicated, whatever the script sets.
    redis.raw_set("set_repl", lua.create_function(|_, _: Value| Ok(()))?)?;
    for (name, which) in [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)] {
        redis.raw_set(name, which)?;
    }
    redis.raw_set("replicate_commands", lua.create_function(|_, ()| Ok(true))?)?;
    let set_resp = |lua: &Lua, versions: (Option<Value>, Option<Value>)| match &versions {
        (Some(version), None) => {
            let chosen = match version {
                Value::Integer(version) => Protocol::from_version(*version),
                Value::Number(version) => Protocol::from_version(*version as i64),
                _ => None,
            };
            let chosen = chosen.ok_or_else(|| mlua::Error::runtime("RESP version must be 2 or 3."))?;
            lua.set_app_data(chosen);
            Ok(())
        }
        _ => Err(mlua::Error::runtime("redis.setresp() requires one argument.")),
    };
    redis.raw_set("setresp", lua.create_function(set_resp)?)?;
    for (level, name) in ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"].into_iter().enumerate() {
        redis.raw_set(name, level)?;
    }
    Ok(redis)
}

/// Returns whether the interpreter failed to allocate.
fn is_memory_error(why: &mlua::Error) -> bool {
    match why {
        mlua::Error::CallbackError { cause, .. } => is_memory_error(cause),
        other => matches!(other, mlua::Error::MemoryError(_)),
    }
}

fn message(why: &mlua::Error) -> String {
    match why {
        mlua::Error::RuntimeError(text) => text.lines().next().unwrap_or_default().to_owned(),
        mlua::Error::CallbackError { cause, .. } => message(cause),
        mlua::Error::ExternalError(why) => why.to_string(),
        mlua::Error::MemoryError(_) => format!("not enough memory: a script may use {MEMORY_BYTES} bytes"),
        other => other.to_string().lines().next().unwrap_or_default().to_owned(),
    }
}

/// Returns an error's message as a script that catches it sees it.
fn caught_message(why: &mlua::Error) -> String {
    let text = message(why);
    text.strip_prefix("runtime error: ").unwrap_or(&text).to_owned()
}

/// An error that a script raised. It starts with an error code: the script's own, if it raised a table. The location
/// of a failed command follows.
#[derive(Debug)]
struct Raised(String, Option<String>);

impl std::error::Error for Raised {}

impl fmt::Display for Raised {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns the error reply for a failed script. If a command failed, it starts with that command's error.
fn error_text(why: &mlua::Error, source: &[u8], function: Option<&str>) -> String {
    if let mlua::Error::SyntaxError { message, .. } = why {
        return format!("ERR Error compiling script (new function): {}", message.lines().next().unwrap_or_default());
    }
    let raised = if let mlua::Error::ExternalError(why) = why { why.downcast_ref::<Raised>() } else { None };
    let text = raised.map_or_else(|| format!("ERR {}", caught_message(why)), |Raised(text, _)| text.clone());
    let (kind, name) = function.map_or_else(|| ("script", sha1_hex(source)), |name| ("function", name.to_owned()));
    let location = raised.and_then(|Raised(_, place)| place.as_ref()).unwrap_or(&text);
    let line = location.split_once(&format!("user_{kind}:")).and_then(|(_, rest)| rest.split(':').next());
    let line = line.filter(|line| line.bytes().all(|byte| byte.is_ascii_digit())).unwrap_or("1");
    format!("{text} script: {name}, on @user_{kind}:{line}.")
}

/// Converts the arguments that a script passes to a command. Their total size is checked, because a script can pass one
/// long string thousands of times.
fn arguments(lua: &Lua, list: &Table, count: usize) -> mlua::Result<Vec<ByteString>> {
    if count == 0 {
        return Err(mlua::Error::runtime("Please specify at least one argument for this redis lib call"));
    }
    let mut bytes = 0;
    let each = (1..=count).map(|at| {
        let one = argument(&list.raw_get(at)?)?;
        bytes += one.0.len();
        limits::check_size(lua, bytes).map(|()| one)
    });
    each.collect()
}

fn argument(value: &Value) -> mlua::Result<ByteString> {
    match value {
        Value::String(text) => Ok(ByteString(text.as_bytes().to_vec())),
        Value::Integer(number) => Ok(ByteString(number.to_string().into_bytes())),
        Value::Number(number) => Ok(ByteString(DoubleText::new(*number).as_bytes().to_vec())),
        _ => Err(mlua::Error::runtime("Lua redis lib command arguments must be strings or integers")),
    }
}
