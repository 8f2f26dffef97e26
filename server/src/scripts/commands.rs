//! The `redis` table of scripts, and the commands that they call through it.

use std::sync::Arc;

use mlua::{Lua, MultiValue, Table, Value};
use replica::{Failure, Keys};
use serde_bytes::Bytes;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::base::resp::{DoubleText, Protocol, Reply};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::dispatch::authorize::{self, check_in_script};
use crate::pipeline::group::execute::execute_resolved;
use crate::pipeline::group::reach::{check_arrived, keys_of, lasting_unnamed_keys};
use crate::pipeline::limits::check_value;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::{find, resolve};
use crate::pipeline::spec::{Command, NO_KEYS, REDIS_VERSION, REDIS_VERSION_NUMBER};
use crate::pubsub::monitors::show;
use crate::scripts::cache::sha1_hex;
use crate::scripts::called::CallStats;
use crate::scripts::errors::message;
use crate::scripts::eval::{Allowed, Script};
use crate::scripts::limits::{self, Stop};
use crate::scripts::values::to_lua;

/// The modes of `sandbox.lua`: a command's arguments follow; a table of them and their count follow. With any other, the
/// command in such a table is only checked.
const PLAIN: u8 = 0;
const LISTED: u8 = 1;

/// The arguments of a command, one after another, and the end of each.
#[derive(Default)]
struct Words {
    bytes: Vec<u8>,
    ends: SmallVec<[usize; 16]>,
}

impl Words {
    /// Replaces them. Their total size is checked, because a script can pass one long string thousands of times.
    fn fill(&mut self, lua: &Lua, mode: u8, given: &[Value]) -> mlua::Result<()> {
        self.bytes.clear();
        self.ends.clear();
        match (mode, given) {
            (PLAIN, _) => given.iter().try_for_each(|value| self.push(lua, value))?,
            (_, [Value::Table(list), count]) => {
                (1..=count.as_usize().unwrap_or(0)).try_for_each(|at| self.push(lua, &list.raw_get(at)?))?;
            }
            _ => {}
        }
        if self.ends.is_empty() {
            return Err(mlua::Error::runtime("Please specify at least one argument for this redis lib call"));
        }
        Ok(())
    }

    fn push(&mut self, lua: &Lua, value: &Value) -> mlua::Result<()> {
        match value {
            Value::String(text) => self.bytes.extend_from_slice(&text.as_bytes()),
            Value::Integer(number) => self.bytes.extend_from_slice(itoa::Buffer::new().format(*number).as_bytes()),
            Value::Number(number) => self.bytes.extend_from_slice(DoubleText::new(*number).as_bytes()),
            _ => return Err(mlua::Error::runtime("Lua redis lib command arguments must be strings or integers")),
        }
        self.ends.push(self.bytes.len());
        limits::check_size(lua, self.bytes.len())
    }

    fn list(&self) -> SmallVec<[&Bytes; 16]> {
        let mut start = 0;
        self.ends.iter().map(|end| Bytes::new(&self.bytes[std::mem::replace(&mut start, *end)..*end])).collect()
    }
}

/// The commands of one run of a script.
pub(crate) struct Commands<'r, 'a, 's> {
    script: &'r Script<'r>,
    /// The first key that the script has declared.
    first_key: Option<&'r [u8]>,
    /// The database in which it has begun.
    first_database: replica::Namespace,
    keys: Option<&'r mut Keys<'a, 's>>,
    node: &'r Arc<Host>,
    /// The number of events that the call had made before the script.
    events_before: usize,
    words: Words,
    pub(crate) called: CallStats,
    /// The failure of a command, which ends the whole call.
    pub(crate) failure: Option<Failure>,
}

impl<'r, 'a, 's> Commands<'r, 'a, 's> {
    pub(crate) fn new(
        script: &'r Script<'r>,
        first_key: Option<&'r [u8]>,
        keys: Option<&'r mut Keys<'a, 's>>,
        node: &'r Arc<Host>,
    ) -> Self {
        let events_before = keys.as_ref().map_or(0, |keys| keys.events());
        let (called, failure) = Default::default();
        let words = Words { bytes: Vec::with_capacity(512), ends: SmallVec::new() };
        let first_database = keys.as_ref().and_then(|keys| keys.namespace()).unwrap_or_default();
        Self { script, first_key, first_database, keys, node, events_before, words, called, failure }
    }

    /// The function `dispatch` of `sandbox.lua`.
    pub(crate) fn dispatch(&mut self, lua: &Lua, mut given: MultiValue) -> mlua::Result<(Value, Option<bool>)> {
        let mode = given.pop_front().and_then(|mode| u8::try_from(mode.as_integer()?).ok()).unwrap_or(PLAIN);
        let mut words = std::mem::take(&mut self.words);
        let filled = words.fill(lua, mode, given.make_contiguous());
        let list = words.list();
        let arguments = Arguments::from_call(&list).on_behalf_of(self.script.caller);
        if !matches!(mode, PLAIN | LISTED) {
            return filled.and_then(|()| self.may_call(&arguments)).map(|may| (Value::Boolean(may), None));
        }
        let started = Instant::now();
        limits::check_at(lua, started)?;
        let reply = filled.and_then(|()| self.execute(lua, &arguments, started));
        drop(list);
        self.words = words;
        match reply.unwrap_or_else(|why| Reply::error(format!("ERR {}", message(&why)))) {
            Reply::Simple(text) => {
                limits::allocating(lua, text.len(), || Ok((Value::String(lua.create_string(&*text)?), Some(false))))
            }
            Reply::Error(text) => {
                limits::check(lua).and(lua.create_string(&*text)).map(|it| (Value::String(it), Some(true)))
            }
            Reply::Integer(number) => Ok((Value::Number(number as f64), None)),
            reply if reply.size_bytes() <= limits::SMALL_BYTES => {
                limits::allocating(lua, limits::SMALL_BYTES * limits::VALUE_BYTES, || Ok((to_lua(lua, &reply)?, None)))
            }
            // A large reply may have taken long, and changes how often the clock must be checked.
            reply => to_lua(lua, &reply).and_then(|value| limits::check(lua).map(|()| (value, None))),
        }
    }

    fn may_call(&self, arguments: &Arguments<'_>) -> mlua::Result<bool> {
        find(arguments.get(0))
            .ok_or_else(|| mlua::Error::runtime("Invalid command passed to redis.acl_check_cmd()"))?;
        let command =
            resolve(arguments).map_err(|_| mlua::Error::runtime("Wrong number of args for redis.acl_check_cmd()"))?;
        Ok(self.script.caller.is_none_or(|user| authorize::check_quietly(user, command, arguments).is_ok()))
    }

    fn execute(&mut self, lua: &Lua, arguments: &Arguments<'_>, started: Instant) -> mlua::Result<Reply> {
        let (Script { caller, allowed, allows_oom, .. }, node) = (self.script, self.node);
        let command = match check_call(arguments, *allowed, node) {
            Ok(command) => command,
            Err(refused) => return Ok(refused),
        };
        let Some(keys) = self.keys.as_deref_mut() else {
            return Err(mlua::Error::runtime("a reduce script cannot call commands"));
        };
        show::show_from_script(arguments, keys.namespace().unwrap_or_default(), node);
        if let Some(Err(refused)) = caller.map(|user| check_in_script(arguments, user, node)) {
            return Ok(refused);
        }
        let is_denied = |_: &Reply| !allows_oom && keys.events() == self.events_before && command.denies_oom(arguments);
        if let Some(refused) = node.out_of_memory().filter(is_denied) {
            return Ok(refused);
        }
        let used = command.keys_in(arguments).unwrap_or_default();
        if node.tracks_access() && !command.has(Flags::NO_TOUCH) {
            node.touch(used.iter().copied());
        }
        if keys.has_all_partitions() || node.slots.has_default_slot() {
            let database = keys.namespace().unwrap_or_default();
            // A script without keys runs in the slot of the empty key, which is that of all gathered keys.
            let first = (self.first_database, self.first_key.unwrap_or_default());
            self.called.record_keys(first, database, &used, node);
            if let Some(set) = lasting_unnamed_keys(command, arguments, database, node) {
                self.called.record_need(set);
            }
        }
        // The reply moves into the interpreter, whose own limit counts it from then on.
        let held_bytes = keys.charged_bytes();
        let mut arrived = Ok(());
        if node.slots.is_moving() {
            arrived = check_arrived(&keys_of(command, arguments, keys.namespace().unwrap_or_default(), node), node);
        }
        let reply = arrived.and_then(|()| execute_resolved(command, arguments, keys, node));
        let reply = reply.and_then(|reply| Ok(keys.set_charged_bytes(held_bytes).map(|()| reply)?));
        let has_failed = reply.as_ref().is_ok_and(Reply::is_error);
        self.called.record(command.stats_index_for(arguments), started.elapsed(), has_failed);
        reply.map_err(|failure| {
            self.failure = Some(failure);
            limits::stop(lua, Stop::Call)
        })
    }
}

/// Finds the command that a script calls, and checks that the script may call it.
fn check_call(arguments: &Arguments<'_>, allowed: Allowed, node: &Host) -> Result<&'static Command, Reply> {
    let command = find(arguments.get(0)).ok_or_else(|| Reply::error("ERR Unknown Redis command called from script"))?;
    let why = if !command.accepts_count(arguments.len()) {
        "ERR Wrong number of args calling Redis command from script"
    } else if command.has(Flags::NO_SCRIPT) {
        "ERR This Redis command is not allowed from script"
    } else if allowed == Allowed::Keyed && command.keys == NO_KEYS {
        "ERR a map or reduce script cannot call commands that have no key"
    } else if allowed == Allowed::ReadOnly && command.writes_or_publishes() {
        "ERR Write commands are not allowed from read-only scripts."
    } else if allowed == Allowed::WithoutMajority && command.has(Flags::WRITE) {
        "NOQUORUM a script that writes needs a majority of the owners, or the flag allow-stale; nothing was changed"
    } else {
        return arguments.skip(1).try_for_each(|argument| check_value(node, argument)).map(|()| command);
    };
    Err(Reply::error(why))
}

/// Builds the `redis` table, without the functions that call commands.
pub(super) fn redis_library(lua: &Lua) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    // A single word is a message without an error code.
    let refusal = |lua: &Lua, text: mlua::LuaString| {
        let text = text.as_bytes();
        let text = text.strip_prefix(b"-").unwrap_or(&text);
        let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
        lua.create_table_from([("err", lua.create_string([code, text].concat())?)])
    };
    redis.raw_set("error_reply", lua.create_function(refusal)?)?;
    let status = |lua: &Lua, text: mlua::LuaString| lua.create_table_from([("ok", text)]);
    redis.raw_set("status_reply", lua.create_function(status)?)?;
    redis.raw_set("sha1hex", lua.create_function(|_, text: mlua::LuaString| Ok(sha1_hex(&text.as_bytes())))?)?;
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
