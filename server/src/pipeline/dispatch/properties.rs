//! The properties by which a connection orders or delays a command before it starts.

use replica::PartitionId;
use smallvec::SmallVec;

use crate::cluster::pause::Paused;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::{self, find, inner_of, resolve};
use crate::pipeline::spec::route::{Copies, Rounds, Uses};
use crate::pipeline::spec::{Command, KeyList, KeySpec, ONE_KEY};
use crate::pipeline::{Host, options};

/// The way in which a command keeps its place while others are in flight.
#[derive(Clone, Copy)]
pub(crate) enum Order {
    /// It only joins a transaction.
    Queued,
    /// Its requests follow those of earlier commands in each partition.
    ByPartition,
    /// As `ByPartition`, for an `EXEC` that sends its requests at once.
    Transaction {
        publishes: bool,
    },
    Script,
    /// Its message waits until the earlier commands have ended.
    Publication,
    Alone,
}

#[inline]
pub(crate) fn order_of(arguments: &Arguments<'_>, session: &Session, node: &Host) -> Order {
    let Some(command) = registry::find(arguments.get(0)) else { return Order::ByPartition };
    if command.keys == KeySpec::Inner {
        let is_script = inner_of(arguments).is_some_and(|inner| inner.keys == KeySpec::Scripted);
        return match is_in_turn(arguments) {
            true => Order::Alone,
            false if is_script => Order::Script,
            false => Order::ByPartition,
        };
    }
    if session.transaction.is_some() && !command.has(Flags::NO_QUEUE) {
        Order::Queued
    } else if command.keys == KeySpec::Scripted {
        Order::Script
    } else if !command.has(Flags::IN_TURN.and(Flags::PUBLISHES)) || command.is_one_stream_read(arguments) {
        Order::ByPartition
    } else if node.is_standalone() {
        Order::Alone
    } else if command.has(Flags::PUBLISHES) {
        Order::Publication
    } else if command.name == "EXEC" {
        order_of_transaction(session, node)
    } else if !command.has(Flags::BLOCKING) && all_keys(command, arguments).is_some_and(|keys| !keys.is_empty()) {
        Order::ByPartition
    } else {
        Order::Alone
    }
}

/// Returns the keys of a command, unless it may use others, or other databases, or more than its keys.
fn all_keys<'a>(command: &Command, arguments: &Arguments<'a>) -> Option<KeyList<'a>> {
    let has_more = match command.route.uses {
        Uses::Nothing | Uses::Check => false,
        Uses::Patterns => arguments.has_pattern(),
        Uses::OtherDatabase => command.keys == ONE_KEY || (3..arguments.len()).any(|at| arguments.is(at, "DB")),
        _ => true,
    };
    if has_more || !command.accepts_count(arguments.len()) { None } else { command.keys_in(arguments).ok() }
}

/// Returns the partitions that a command uses, if they are known.
pub(crate) fn partitions_of(
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Host,
) -> Option<SmallVec<[PartitionId; 8]>> {
    let arguments = options::inner(arguments).unwrap_or(*arguments);
    let keys = all_keys(resolve(&arguments).ok()?, &arguments)?;
    Some(keys.iter().map(|key| node.slots.partition_in(session.database, key)).collect())
}

/// Returns whether a command reads at once, and has the same reply on the copy of any owner that is current.
#[inline]
pub(crate) fn reads_any_copy(arguments: &Arguments<'_>, session: &Session) -> bool {
    let Some(command) = registry::find(arguments.get(0)) else { return false };
    if !command.has(Flags::READ_ONLY) || command.route.copies == Copies::Coordinator {
        return false;
    }
    if session.transaction.is_some() || !session.is_authenticated || !command.accepts_count(arguments.len()) {
        return false;
    }
    !command.has(Flags::BLOCKING) || !(1..arguments.len()).any(|at| arguments.is(at, "BLOCK"))
}

/// Returns whether a paged read travels as one call, so that the commands behind it need not wait.
#[inline]
pub(super) fn is_read_in_one_call(
    command: &Command,
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Host,
) -> bool {
    session.pipelining.has_later && !node.is_standalone() && command.route.is_paged(arguments) && !node.asks_first()
}

/// Returns whether a command in a cluster may send more requests when its first are answered. `has_written` says that those are
/// all writes.
pub(crate) fn may_take_more_rounds(
    arguments: &Arguments<'_>,
    has_written: bool,
    session: &Session,
    node: &Host,
) -> bool {
    let arguments = options::inner(arguments).unwrap_or(*arguments);
    let Ok(command) = resolve(&arguments) else { return false };
    let is_in_one_slot =
        || command.keys_in(&arguments).is_ok_and(|keys| node.slots.are_together_in(session.database, keys));
    if command.route.is_paged(&arguments) {
        !is_read_in_one_call(command, &arguments, session, node)
    } else if command.name == "EXEC" || command.keys == KeySpec::Scripted {
        !has_written
    } else if command.has(Flags::WRITE) {
        // A rename between slots begins with a write.
        let may_go_on =
            command.route.rounds == Rounds::SeveralWrites || (command.has(Flags::IN_TURN) && !is_in_one_slot());
        !has_written || may_go_on
    } else {
        command.route.rounds == Rounds::SizesFirst && !is_in_one_slot()
    }
}

/// Returns the order of `EXEC`. If each command stays in one slot, even a split transaction takes a single round.
fn order_of_transaction(session: &Session, node: &Host) -> Order {
    let Some(transaction) = &session.transaction else { return Order::Alone };
    // A `WATCH` in flight shares the list.
    if session.watched.count() > 0 || std::rc::Rc::strong_count(&session.watched) > 1 {
        return Order::Alone;
    }
    let mut publishes = false;
    for words in &transaction.commands {
        let arguments = Arguments::kept(words);
        let Some(command) = registry::find(arguments.get(0)) else { return Order::Alone };
        let is_in_one_slot = match all_keys(command, &arguments) {
            Some(keys) if keys.len() > 1 => node.slots.are_together_in(session.database, keys),
            Some(keys) => keys.len() == 1,
            None => false,
        };
        if command.has(Flags::PUBLISHES) {
            publishes = true;
        } else if !is_in_one_slot {
            return Order::Alone;
        }
    }
    Order::Transaction { publishes }
}

/// Returns whether the command must wait until the connection's earlier commands are answered.
#[must_use]
pub(crate) fn is_in_turn(arguments: &Arguments<'_>) -> bool {
    let flagged = |arguments: &Arguments<'_>| {
        find(arguments.get(0)).is_some_and(|command| command.has(Flags::IN_TURN.and(Flags::PUBLISHES)))
    };
    flagged(arguments) || options::inner(arguments).is_some_and(|inner| flagged(&inner))
}

/// Returns the keys of a command, or `None` if it is unknown or malformed.
pub(crate) fn keys_of<'a>(arguments: &Arguments<'a>) -> Option<KeyList<'a>> {
    let command = resolve(arguments).ok()?;
    command.keys_in(arguments).ok()
}

/// Returns whether the command may add data, and so waits for eviction.
pub(crate) fn may_add_data(arguments: &Arguments<'_>) -> bool {
    let Some(command) = effective_command(arguments) else { return false };
    command.has(Flags::DENY_OOM) || command.name == "EXEC"
}

/// Returns whether the command may become a call on several slots, which does not queue behind earlier requests.
pub(crate) fn may_cross_slots(arguments: &Arguments<'_>, node: &Host) -> bool {
    if !node.spans_slots() {
        return false;
    }
    let Some(command) = effective_command(arguments) else { return false };
    command.has_several_keys() && (arguments.len() > 2 || command.keys == KeySpec::Scripted)
}

/// Finds the command inside a `DOT.WITH`, or else the command itself.
#[inline]
fn effective_command(arguments: &Arguments<'_>) -> Option<&'static Command> {
    inner_of(arguments).or_else(|| find(arguments.get(0)))
}

/// Returns whether `CLIENT PAUSE` delays the command. `CLIENT` and authentication are exempt, so that a pause can be
/// ended.
#[must_use]
pub(crate) fn is_held_up(arguments: &Arguments<'_>, session: &Session, paused: Paused) -> bool {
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
pub(crate) fn ends_with_client(name: &str) -> bool {
    find(name.as_bytes()).is_some_and(|command| command.has(Flags::BLOCKING) || command.has(Flags::READS_EVERY_KEY))
}
