//! The Lua interpreter of a thread: its sandbox, and the scripts that it has compiled.
//!
//! Shared tables are read-only, and settings such as the random seed last for one run, so that no script affects the
//! next. A library of functions keeps its local variables in each interpreter, until it is loaded again or leaves the
//! cache.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use mlua::{Function, Lua, LuaOptions, RegistryKey, StdLib, Table, Value, Variadic};
use replica::{Failure, Keys};
use tokio::time::Instant;

use crate::base::resp::{Protocol, Reply};
use crate::pipeline::Host;
use crate::scripts::commands::{Commands, redis_library};
use crate::scripts::errors::{Raised, caught_message, error_text, is_memory_error};
use crate::scripts::eval::Script;
use crate::scripts::limits::{self, MEMORY_BYTES, Stop};
use crate::scripts::patterns::{self, Capture, Stopped};
use crate::scripts::shebang::{self, header};
use crate::scripts::values::{Budget, from_lua, verdict_from_lua};
use crate::scripts::{json, libraries};

/// The stack limit of Lua's own `unpack`, as in Redis.
const STACK_SLOTS: i64 = 8_000;
/// The maximum number of arguments to a function written in Rust. Each takes a stack slot.
const MAX_ARGUMENTS: i64 = 6_000;
/// An interpreter forgets its compiled scripts when their sources exceed this, counting `SCRIPT_BYTES` more for each.
const MAX_COMPILED_BYTES: usize = 2 * 1024 * 1024;
const SCRIPT_BYTES: usize = 256;

thread_local! {
    static INTERPRETER: RefCell<Option<Box<Interpreter>>> = const { RefCell::new(None) };
}

/// A sandboxed interpreter: no files, no processes, and no bytecode.
pub(super) struct Interpreter {
    lua: Lua,
    /// The functions of `sandbox.lua`.
    compile: Function,
    run: Function,
    load: Function,
    /// Wraps a function to limit its number of arguments.
    limit_args: Function,
    /// The compiled scripts and the compiled libraries, by their source after any `#!lua` line.
    compiled: [foldhash::HashMap<Box<[u8]>, RegistryKey>; 2],
    compiled_bytes: usize,
}

/// Passes this thread's interpreter to `work`, which also returns whether it can be used again.
fn with_interpreter<T>(work: impl FnOnce(&mut Interpreter) -> (T, bool)) -> Result<T, Reply> {
    let created = INTERPRETER.take().map_or_else(|| Interpreter::new().map(Box::new), Ok);
    let mut interpreter = created.map_err(|why| Reply::error(format!("ERR cannot create a Lua interpreter: {why}")))?;
    let (result, is_usable) = work(&mut interpreter);
    let lua = &interpreter.lua;
    let is_small_without_garbage = || lua.gc_collect().is_ok() && lua.used_memory() <= MEMORY_BYTES / 8;
    if is_usable && (lua.used_memory() <= MEMORY_BYTES / 4 || is_small_without_garbage()) {
        INTERPRETER.set(Some(interpreter));
    }
    Ok(result)
}

/// Checks that a script compiles.
///
/// # Errors
/// The reply for a bad header, a syntax error, or a source that exceeds the limits of a script.
pub(super) fn check_source(source: &[u8], limit: Duration) -> Result<(), Reply> {
    shebang::check(source)?;
    with_interpreter(|interpreter| {
        let compiled =
            limits::begin(&interpreter.lua, limit).and_then(|()| interpreter.compiled(source, false)).map(drop);
        let is_usable = compiled.is_ok();
        (compiled.map_err(|why| Reply::error(error_text(&why, source, None))), is_usable)
    })?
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
    node: &Arc<Host>,
) -> Result<Reply, Failure> {
    node.activity.note_progress();
    let mut commands = Commands::new(script, words.0.first().copied(), keys, node);
    let outcome = with_interpreter(|interpreter| {
        let result = interpreter.run(script, words, &mut commands);
        let lua = &interpreter.lua;
        let is_out_of_memory = result.as_ref().is_err_and(is_memory_error);
        if let Some(why) = limits::stopped(lua).or(is_out_of_memory.then_some(Stop::Memory)) {
            let why = format!("{}; it was stopped, and nothing was changed;", caught_message(&limits::stop(lua, why)));
            let why = error_text(&mlua::Error::runtime(why), script.source, script.function);
            // The interpreter may be full or inconsistent, so the next script gets a new one.
            return (Err(Failure::Application(why.into())), false);
        }
        (Ok(result.unwrap_or_else(|why| Reply::error(error_text(&why, script.source, script.function)))), true)
    });
    commands.called.report_on_commit(script.caller.cloned(), node);
    commands.failure.map_or_else(|| outcome.unwrap_or_else(Ok), Err)
}

/// Globals that are removed: files, other environments, and loading bytecode. `sandbox.lua` has loaders of source text.
const FORBIDDEN: &[&str] =
    &["dofile", "loadfile", "load", "loadstring", "print", "newproxy", "module", "require", "getfenv", "setfenv"];

impl Interpreter {
    pub(crate) fn new() -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::new().catch_rust_panics(false))?;
        lua.set_memory_limit(MEMORY_BYTES)?;
        let (limit_args, prelude) = run_prelude(&lua)?;
        libraries::add(&lua, &limit_args)?;
        FORBIDDEN.iter().try_for_each(|name| lua.globals().set(*name, Value::Nil))?;
        let sandbox = lua.load(include_str!("sandbox.lua")).set_name("=(server)");
        let (compile, run, load) = sandbox.call((prelude, lua.globals(), redis_library(&lua)?))?;
        Ok(Self { lua, compile, run, load, limit_args, compiled: Default::default(), compiled_bytes: 0 })
    }

    /// Compiles a source within the limits of the current script.
    fn compile(&self, body: &[u8], is_library: bool) -> mlua::Result<Function> {
        let name = if is_library { "@user_function" } else { "@user_script" };
        let (compiled, why): (Option<Function>, Option<mlua::LuaString>) = self.compile.call((Bytes(body), name))?;
        let message = why.map(|why| why.to_string_lossy()).unwrap_or_default();
        compiled.ok_or(mlua::Error::SyntaxError { message, incomplete_input: false })
    }

    /// Returns a compiled script or library, and compiles it unless that is done.
    fn compiled(&mut self, source: &[u8], is_library: bool) -> mlua::Result<Function> {
        let body = body_of(source);
        if let Some(known) = self.compiled[usize::from(is_library)].get(body) {
            return self.lua.registry_value(known);
        }
        let function = self.compile(body, is_library)?;
        let bytes = SCRIPT_BYTES + body.len();
        if bytes <= MAX_COMPILED_BYTES / 2 {
            if self.compiled_bytes + bytes > MAX_COMPILED_BYTES {
                (self.compiled, self.compiled_bytes) = Default::default();
                self.lua.expire_registry_values();
            }
            self.compiled[usize::from(is_library)].insert(body.into(), self.lua.create_registry_value(&function)?);
            self.compiled_bytes += bytes;
        }
        Ok(function)
    }

    fn run(
        &mut self,
        script: &Script<'_>,
        (key_names, argv): (&[&[u8]], &[&[u8]]),
        commands: &mut Commands<'_, '_, '_>,
    ) -> mlua::Result<Reply> {
        limits::begin(&self.lua, script.limit)?;
        let compiled = self.compiled(script.source, script.function.is_some())?;
        let lua = &self.lua;
        reset(lua, Protocol::Resp2);
        reset(lua, json::Settings::default());
        let list = |words: &[&[u8]]| lua.create_sequence_from(words.iter().map(|word| Bytes(word)));
        let bytes = key_names.iter().chain(argv).map(|word| limits::VALUE_BYTES + word.len()).sum();
        let (key_names, argv) = limits::allocating(lua, bytes, || Ok((list(key_names)?, list(argv)?)))?;
        if bytes > limits::SMALL_BYTES {
            limits::check(lua)?;
        }
        let outcome = lua.scope(|scope| {
            let dispatch =
                limits::allocating(lua, 0, || scope.create_function_mut(|lua, given| commands.dispatch(lua, given)))?;
            self.run.call::<(Value, Option<mlua::LuaString>, Option<String>, bool)>((
                compiled,
                dispatch,
                key_names,
                argv,
                script.function,
            ))
        })?;
        match outcome {
            (_, Some(why), location, _) => Err(mlua::Error::external(Raised(why.to_string_lossy(), location))),
            (value, .., has_second_result) if script.is_check => verdict_from_lua(lua, &value, has_second_result),
            (value, ..) => from_lua(lua, &value, &mut Budget::default()),
        }
    }

    /// Runs a library's source, and passes `register` the arguments of each `redis.register_function`.
    pub(super) fn load_library(
        &self,
        source: &[u8],
        limit: Duration,
        register: impl Fn(Variadic<Value>) -> mlua::Result<()>,
    ) -> mlua::Result<()> {
        limits::begin(&self.lua, limit)?;
        let library = self.compile(body_of(source), true)?;
        self.lua.scope(|scope| {
            let register: Function = self.limit_args.call(scope.create_function(|_, given| register(given))?)?;
            self.load.call((library, register))
        })
    }
}

/// Bytes that become a Lua string.
struct Bytes<'b>(&'b [u8]);

impl mlua::IntoLua for Bytes<'_> {
    fn into_lua(self, lua: &Lua) -> mlua::Result<Value> {
        lua.create_string(self.0).map(Value::String)
    }
}

/// Returns a source without its `#!lua` line. A bad one was already reported.
fn body_of(source: &[u8]) -> &[u8] {
    header(source).map_or(source, |(_, rest)| rest)
}

/// Restores a setting that the last script may have changed.
fn reset<T: 'static>(lua: &Lua, default: T) {
    if let Some(mut setting) = lua.app_data_mut() {
        return *setting = default;
    }
    lua.set_app_data(default);
}

/// Runs `prelude.lua`. Returns its function that limits the arguments of another, and the helpers for `sandbox.lua`.
fn run_prelude(lua: &Lua) -> mlua::Result<(Function, Table)> {
    let check = lua.create_function(|lua, ()| limits::check(lua))?;
    let seek = lua.create_function(seek)?;
    let expand = lua.create_function(|lua, (by, captures): (mlua::LuaString, Variadic<mlua::LuaString>)| {
        let captures: Vec<_> = captures.iter().map(mlua::LuaString::as_bytes).collect();
        let captures: Vec<&[u8]> = captures.iter().map(|it| &**it).collect();
        let expanded = patterns::expand(&by.as_bytes(), &captures, MEMORY_BYTES);
        limits::check_size(lua, expanded.as_ref().map_or(0, Vec::len))?;
        lua.create_string(expanded.map_err(mlua::Error::runtime)?)
    })?;
    let flatten = lua.create_function(|_, (list, from, to)| unpack_range(&list, from, to))?;
    // Lua's own `string.rep` copies byte by byte.
    let rep = lua.create_function(|lua, (text, count): (mlua::LuaString, f64)| {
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
    let created = Instant::now();
    let clock = lua.create_function(move |_, ()| Ok(created.elapsed().as_secs_f64()))?;
    let given = (check, seek, expand, flatten, rep, text_of, out_of_memory, MAX_ARGUMENTS, clock);
    lua.load(include_str!("prelude.lua")).set_name("=(server)").call(given)
}

/// Searches for a pattern, given `text, pattern, from, has_anchors, is_plain`. Only `find` passes `is_plain`; for it, a
/// pattern without special characters is plain too.
fn seek(
    lua: &Lua,
    (text, pattern, from, has_anchors, is_plain): (mlua::LuaString, mlua::LuaString, Option<f64>, bool, Option<bool>),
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

/// Returns a range that is safe for Lua's own `unpack`, which truncates its ends to 32 bits and overflows on them.
fn unpack_range(list: &Table, from: Option<f64>, to: Option<f64>) -> mlua::Result<(i64, i64)> {
    let from = from.unwrap_or(1.0) as i64;
    let to = to.map_or(list.raw_len() as i64, |to| to as i64);
    if from > to {
        return Ok((1, 0));
    }
    if to.saturating_sub(from) >= STACK_SLOTS {
        return Err(mlua::Error::runtime(format!("too many results to unpack: the limit is {STACK_SLOTS}")));
    }
    if from <= i32::MIN.into() || to >= i32::MAX.into() {
        return Err(mlua::Error::runtime("position out of bounds"));
    }
    Ok((from, to))
}
