//! The properties by which a connection orders or delays a command before it starts.

use crate::clients::pause::Paused;
use crate::command::dispatch::{find, has_several_keys, install};
use crate::command::spec::flags::Flags;
use crate::command::spec::registry::{self, inner_of, resolve};
use crate::command::spec::{Command, KeyList, KeySpec, ONE_KEY};
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::options;
use crate::request::session::Session;

/// The properties that decide whether a command may start while others are in flight.
#[derive(Clone, Copy)]
pub(crate) struct SimpleCommand {
    pub(crate) writes: bool,
    pub(crate) is_in_turn: bool,
}

/// Describes a command, unless it is unknown or runs others: a script or a `DOT.WITH`.
#[inline]
pub(crate) fn simple_command(arguments: &Arguments<'_>) -> Option<SimpleCommand> {
    let command = registry::find(arguments.get(0))?;
    if matches!(command.keys, KeySpec::Inner | KeySpec::Scripted) {
        return None;
    }
    Some(SimpleCommand {
        writes: command.has(Flags::WRITE),
        is_in_turn: command.has(Flags::IN_TURN.and(Flags::PUBLISHES)) && !is_one_stream_read(command, arguments),
    })
}

/// Returns the partition of a command that has one key in a cluster, and is neither queued nor blocking.
pub(crate) fn only_partition(
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Node,
) -> Option<replica::PartitionId> {
    let command = registry::find(arguments.get(0))?;
    let has_one_key =
        command.keys == ONE_KEY && !command.has(Flags::MOVABLE_KEYS.and(Flags::BLOCKING).and(Flags::NO_SCRIPT));
    let is_usual = session.transaction.is_none() && !node.is_standalone() && !node.slots.is_moving();
    if !has_one_key || !is_usual {
        return None;
    }
    Some(node.slots.partition_in(session.database, arguments.get(1)))
}

/// Returns whether a command reads one stream without blocking, which is one request.
fn is_one_stream_read(command: &Command, arguments: &Arguments<'_>) -> bool {
    command.group == "stream"
        && command.has(Flags::BLOCKING)
        && command.has(Flags::WRITE)
        && !(1..arguments.len()).any(|at| arguments.is(at, "BLOCK"))
        && command.keys_in(arguments).is_ok_and(|keys| keys.len() == 1)
}

/// Returns the keys of a session's transaction, if `EXEC` sends it as one request that needs no earlier reply.
pub(crate) fn keys_of_one_request<'s>(session: &'s Session, node: &Node) -> Option<KeyList<'s>> {
    // A `WATCH` in flight shares the list.
    if session.watched.count() > 0 || std::rc::Rc::strong_count(&session.watched) > 1 {
        return None;
    }
    let mut keys = KeyList::new();
    for words in &session.transaction.as_ref()?.commands {
        let command = registry::find(&words.first()?.0)?;
        if has_several_keys(command) || command.keys != ONE_KEY || command.has(Flags::IN_TURN.and(Flags::PUBLISHES)) {
            return None;
        }
        keys.push(&words.get(1)?.0);
    }
    if keys.is_empty() || !node.slots.are_together_in(session.database, keys.iter().copied()) {
        return None;
    }
    Some(keys)
}

/// Returns whether the command must wait until the connection's earlier commands are answered.
#[must_use]
pub fn is_in_turn(arguments: &Arguments<'_>) -> bool {
    let flagged = |arguments: &Arguments<'_>| {
        find(arguments.get(0)).is_some_and(|command| command.has(Flags::IN_TURN.and(Flags::PUBLISHES)))
    };
    flagged(arguments) || options::inner(arguments).is_some_and(|inner| flagged(&inner))
}

/// Returns the keys of a command, or `None` if it is unknown or malformed.
pub(crate) fn keys_of<'a>(arguments: &Arguments<'a>) -> Option<KeyList<'a>> {
    install();
    let command = resolve(arguments).ok()?;
    command.keys_in(arguments).ok()
}

/// Returns the keys that a command may write, or `None` for a script, which may write keys that it has not declared.
pub(crate) fn written_keys<'a>(arguments: &Arguments<'a>) -> Option<KeyList<'a>> {
    let arguments = options::inner(arguments).unwrap_or(*arguments);
    let Some(command) = find(arguments.get(0)) else { return Some(KeyList::new()) };
    if !command.has(Flags::WRITE) {
        return Some(KeyList::new());
    }
    if command.keys == KeySpec::Scripted {
        return None;
    }
    Some(command.keys_in(&arguments).unwrap_or_default())
}

/// Returns whether the command may add data, and so waits for eviction.
pub(crate) fn may_add_data(arguments: &Arguments<'_>) -> bool {
    let Some(command) = effective_command(arguments) else { return false };
    command.has(Flags::DENY_OOM) || command.name == "EXEC"
}

/// Returns whether the command may become a call on several slots, which does not queue behind earlier requests.
pub(crate) fn may_cross_slots(arguments: &Arguments<'_>, node: &Node) -> bool {
    if !node.spans_slots() {
        return false;
    }
    let Some(command) = effective_command(arguments) else { return false };
    has_several_keys(command) && (arguments.len() > 2 || command.keys == KeySpec::Scripted)
}

/// Finds the command inside a `DOT.WITH`, or else the command itself.
#[inline]
fn effective_command(arguments: &Arguments<'_>) -> Option<&'static Command> {
    inner_of(arguments).or_else(|| find(arguments.get(0)))
}

/// Returns whether `CLIENT PAUSE` delays the command. `CLIENT` and authentication are exempt, so that a pause can be
/// ended.
#[must_use]
pub fn is_held_up(arguments: &Arguments<'_>, session: &Session, paused: Paused) -> bool {
    let Some(command) = find(arguments.get(0)) else { return false };
    match paused {
        Paused::Everything => command.name != "CLIENT" && !command.has(Flags::NO_AUTH),
        Paused::Writes => writes_or_publishes(command, arguments, session),
    }
}

/// Returns whether a command writes or publishes: itself, through its inner command, or through its transaction.
fn writes_or_publishes(command: &Command, arguments: &Arguments<'_>, session: &Session) -> bool {
    if command.writes_or_publishes() {
        return true;
    }
    let inner = inner_of(arguments);
    if inner.is_some_and(Command::writes_or_publishes) {
        return true;
    }
    let is_exec = command.name == "EXEC" || inner.is_some_and(|inner| inner.name == "EXEC");
    if is_exec && let Some(transaction) = &session.transaction {
        for words in &transaction.commands {
            if find(&words[0].0).is_some_and(Command::writes_or_publishes) {
                return true;
            }
        }
    }
    false
}

/// Returns whether the named command is cancelled when its client stops sending. Such a command may block indefinitely,
/// or run for minutes.
#[must_use]
pub fn ends_with_client(name: &str) -> bool {
    find(name.as_bytes()).is_some_and(|command| command.has(Flags::BLOCKING) || command.has(Flags::READS_EVERY_KEY))
}
