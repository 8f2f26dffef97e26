//! The time and memory limits of a script. A script that hits one is stopped, and its call is rolled back.

use std::cell::Cell;
use std::time::Duration;

use mlua::{HookTriggers, Lua, VmState};
use tokio::time::Instant;

/// The memory limit of a script. Library functions that build a result outside the interpreter check it too.
pub(crate) const MEMORY_BYTES: usize = 64 * 1024 * 1024;
/// The clock is checked after at most this many instructions.
const MAX_CHECK_STEPS: usize = 250;
/// One instruction can copy or compare all of the script's memory. The clock is checked before the instructions since
/// the last check can have touched more than this.
const TOUCHED_BYTES: usize = 128 * 1024 * 1024;

/// A generous estimate of the memory of a value, besides its text.
pub(crate) const VALUE_BYTES: usize = 128;
/// Values up to this size need no check of the clock after they are created.
pub(crate) const SMALL_BYTES: usize = 16 * 1024;

/// The state of the running script.
struct Limits {
    started: Cell<Instant>,
    timeout: Cell<Duration>,
    /// The interpreter's memory at the start. Most of it is compiled scripts, which no instruction copies.
    start_bytes: Cell<usize>,
    /// The number of instructions between checks of the clock.
    steps: Cell<usize>,
    /// The limit that the script has hit, if any. It cannot catch that error and continue.
    stop: Cell<Option<Stop>>,
}

/// The limit that stopped a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    Time,
    Memory,
    /// The store failed, or the call is over `command-memory-bytes`.
    Call,
}

/// Starts the clock for a script.
pub(crate) fn begin(lua: &Lua, timeout: Duration) -> mlua::Result<()> {
    // The compiled scripts do not count against this one.
    lua.set_memory_limit(lua.used_memory() + MEMORY_BYTES)?;
    let now = Instant::now();
    if lua.app_data_ref::<Limits>().is_none() {
        let (timeout, start_bytes, steps, stop) = Default::default();
        lua.set_app_data(Limits { started: Cell::new(now), timeout, start_bytes, steps, stop });
    }
    if let Some(limits) = lua.app_data_ref::<Limits>() {
        limits.started.set(now);
        limits.timeout.set(timeout);
        limits.start_bytes.set(lua.used_memory());
    }
    check_at(lua, now)
}

/// The limit that the script has hit, if any.
pub(crate) fn stopped(lua: &Lua) -> Option<Stop> {
    lua.app_data_ref::<Limits>()?.stop.get()
}

/// Stops the script, and gives the error to raise.
pub(crate) fn stop(lua: &Lua, why: Stop) -> mlua::Error {
    let Some(limits) = lua.app_data_ref::<Limits>() else { return mlua::Error::runtime("no script is running") };
    let why = limits.stop.get().unwrap_or(why);
    limits.stop.set(Some(why));
    mlua::Error::runtime(match why {
        Stop::Time => format!(
            "the script took longer than {} ms (CONFIG SET lua-time-limit; a map has 100 ms for each key)",
            limits.timeout.get().as_millis()
        ),
        Stop::Memory => format!("not enough memory: a script may use {MEMORY_BYTES} bytes"),
        Stop::Call => "a command of the script failed the whole call".to_owned(),
    })
}

/// Fails if the script is out of time or was stopped, and adapts the interval of these checks to its memory.
pub(crate) fn check(lua: &Lua) -> mlua::Result<()> {
    check_at(lua, Instant::now())
}

/// As [`check`], given the time.
pub(crate) fn check_at(lua: &Lua, now: Instant) -> mlua::Result<()> {
    let Some(limits) = lua.app_data_ref::<Limits>() else { return Ok(()) };
    if limits.stop.get().is_some() || now.duration_since(limits.started.get()) > limits.timeout.get() {
        return Err(stop(lua, Stop::Time));
    }
    limits.start_bytes.set(limits.start_bytes.get().min(lua.used_memory()));
    let own_bytes = lua.used_memory() - limits.start_bytes.get();
    let steps = (TOUCHED_BYTES / own_bytes.next_power_of_two()).clamp(8, MAX_CHECK_STEPS);
    if limits.steps.replace(steps) != steps {
        let every = HookTriggers::new().every_nth_instruction(steps as u32);
        lua.set_global_hook(every, |lua, _| check(lua).map(|()| VmState::Continue))?;
    }
    Ok(())
}

/// Fails if a result of this size, built outside the interpreter, would be over the script's memory limit.
pub(super) fn check_size(lua: &Lua, bytes: usize) -> mlua::Result<()> {
    if bytes > MEMORY_BYTES { Err(stop(lua, Stop::Memory)) } else { Ok(()) }
}

/// Runs `create`, which makes Lua values of about this size. While the memory limit is far, it is lifted, because under
/// a limit each allocation takes a protected call.
#[inline]
pub(super) fn allocating<T>(lua: &Lua, bytes: usize, create: impl FnOnce() -> mlua::Result<T>) -> mlua::Result<T> {
    if bytes.saturating_add(lua.used_memory()) > MEMORY_BYTES / 2 {
        return create();
    }
    let limit_bytes = lua.set_memory_limit(0)?;
    let created = create();
    lua.set_memory_limit(limit_bytes).and(created)
}

/// The maximum number of results of a function written in Rust. Each takes a stack slot.
pub(super) const MAX_RESULTS: i64 = 4_096;
