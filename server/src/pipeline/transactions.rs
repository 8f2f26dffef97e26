//! `MULTI`, `EXEC` and `WATCH`. A transaction within one slot, and any on a single node, runs as one atomic batch on
//! its coordinator. Its commands that concern the connection or its node run after the batch.
//!
//! In a cluster, the keys of any other are first gathered in one slot. With `cross-slot-transactions 1`, [`cross_slot`] splits it.

mod cross_slot;
mod routing;
pub(crate) mod splits;
mod watch;

use std::sync::Arc;
use std::time::Duration;
use std::vec::IntoIter;

use replica::{ByteString, Namespace};

use crate::access::Access;
use crate::base::budget::Budget;
use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::metadata_edits::edits_metadata;
use crate::pipeline::options::with_options;
use crate::pipeline::session::{Session, Transaction};
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::find;
use crate::pipeline::spec::route::{Route, Uses};
use crate::pipeline::spec::{ALL_KEYS, ANYWHERE, Command, IN_TURN, KeySpec, NO_KEYS, keyless_error, on_connection};
use crate::pipeline::step::Step;
use crate::pipeline::transactions::routing::send;
use crate::pipeline::transactions::watch::{unwatch, watch};

/// The maximum total size of a transaction's commands.
const MAX_QUEUED_BYTES: usize = 64 * 1024 * 1024;
/// The maximum number of commands in a transaction.
const MAX_QUEUED_COMMANDS: usize = 65_536;

/// A transaction with more commands gets as much time as a script.
const LONG_COMMANDS: usize = 1_024;

const FLAGS: &[&str] = &["noscript", "loading", "stale", "fast", "no-queue"];
const FLAGS_IN_TURN: &[&str] = &["noscript", "loading", "stale", "fast", "no-queue", IN_TURN];

pub(crate) static COMMANDS: &[Command] = &[
    on_connection("MULTI", 1, FLAGS, NO_KEYS, "transactions", "Starts queueing commands for EXEC.", multi),
    on_connection(
        "EXEC",
        1,
        FLAGS_IN_TURN,
        NO_KEYS,
        "transactions",
        "Executes the queued commands, atomically wherever a script would be.",
        exec,
    )
    .categories(&["transaction", "slow"])
    .route(Route::OWN.uses(Uses::Unknown)),
    on_connection("DISCARD", 1, FLAGS, NO_KEYS, "transactions", "Drops the queued commands.", discard),
    on_connection(
        "WATCH",
        -2,
        FLAGS,
        ALL_KEYS,
        "transactions",
        "Makes EXEC do nothing if any of these keys has changed by then.",
        watch,
    )
    .takes("key ..")
    .access(KeyAccess::All(Access::NONE)),
    on_connection(
        "UNWATCH",
        1,
        &["fast", "noscript", ANYWHERE],
        NO_KEYS,
        "transactions",
        "Stops watching all keys.",
        unwatch,
    ),
];

fn multi(_: &Arguments<'_>, session: &mut Session, _: &Arc<Host>) -> Step {
    if session.transaction.is_some() {
        return Reply::error("ERR MULTI calls can not be nested").into();
    }
    session.transaction = Some(Transaction::default());
    session.client.note_queued(Some(0));
    Reply::ok().into()
}

/// Queues a command for `EXEC`.
pub(crate) fn queue(command: &Command, arguments: &Arguments<'_>, session: &mut Session, node: &Host) -> Reply {
    let reshaped = node.rooms.for_protocol(arguments, session);
    let Some(transaction) = &mut session.transaction else { return Reply::error("ERR not in a transaction") };
    if command.name == "DOT.WITH" {
        transaction.is_broken = true;
        if let Err(refused) = with_options(arguments) {
            return refused;
        }
        return Reply::error("ERR DOT.WITH applies to a whole transaction: use DOT.WITH .. EXEC");
    }
    // These wait, or do not have exactly one reply.
    let cannot_queue = command.name.starts_with("DOT.")
        || command.has(Flags::PUBSUB_MODE)
        || matches!(command.name, "MONITOR" | "SAVE" | "SHUTDOWN");
    if command.is_node_local() && cannot_queue {
        transaction.is_broken = true;
        return keyless_error(command);
    }
    transaction.bytes += arguments.skip(0).map(|argument| argument.len() + 32).sum::<usize>();
    if transaction.bytes > MAX_QUEUED_BYTES || transaction.commands.len() >= MAX_QUEUED_COMMANDS {
        transaction.is_broken = true;
        transaction.commands.clear();
        return Reply::error(format!(
            "ERR a transaction takes up to {MAX_QUEUED_COMMANDS} commands and {MAX_QUEUED_BYTES} bytes in total"
        ));
    }
    transaction.edits_metadata |= edits_metadata(arguments);
    transaction.commands.push(reshaped.unwrap_or_else(|| arguments.to_kept()));
    session.client.note_queued(Some(transaction.commands.len()));
    Reply::status("QUEUED")
}

/// Discards the transaction because the `EXEC` itself was refused.
pub(super) fn abort_exec(refused: &Reply, session: &mut Session) -> Reply {
    session.end_transaction();
    session.unwatch();
    let why = match refused {
        Reply::Error(text) => text.strip_prefix("ERR ").unwrap_or(text),
        _ => "it cannot be executed",
    };
    Reply::error(format!("EXECABORT Transaction discarded because of: {why}"))
}

fn discard(_: &Arguments<'_>, session: &mut Session, _: &Arc<Host>) -> Step {
    if session.end_transaction().is_none() {
        return Reply::error("ERR DISCARD without MULTI").into();
    }
    session.unwatch();
    Reply::ok().into()
}

fn exec(_: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let Some(transaction) = session.end_transaction() else {
        return Reply::error("ERR EXEC without MULTI").into();
    };
    let watched = session.unwatch();
    if transaction.is_broken {
        return Reply::error("EXECABORT Transaction discarded because of previous errors.").into();
    }
    let mut commands = Vec::with_capacity(transaction.commands.len());
    let mut resolved = Vec::with_capacity(transaction.commands.len());
    let mut has_script = false;
    let mut local = Vec::new();
    let mut messages = Vec::new();
    let budget = Budget::of(node);
    let mut database = session.database;
    for (index, mut words) in transaction.commands.into_iter().enumerate() {
        let arguments = Arguments::kept(&words);
        let Some(command) = find(arguments.get(0)) else { continue };
        node.stats.calls.record(Some(command.stats_index_for(&arguments)), Duration::ZERO, false);
        if command.is_node_local() {
            local.push((index, Local::Command(command, words)));
        } else if command.has(Flags::PUBLISHES) && session.pipelining.is_concurrent {
            // The coordinators of a pipeline's transactions would publish in any order.
            messages.push((index, Local::Command(command, words)));
        } else if command.group == "scripting"
            && let Some(reply) = node.rooms.prepare_script(&mut words, node)
        {
            local.push((index, Local::Reply(reply)));
        } else if let Err(refused) = budget.charge(words.iter().map(|word| word.0.len()).sum()) {
            // A script that is called by name may now have its whole source.
            return refused.into();
        } else {
            database = selected_database(command, &Arguments::kept(&words)).unwrap_or(database);
            has_script |= command.keys == KeySpec::Scripted;
            // `EVALSHA` and `FCALL` have become an `EVAL`.
            resolved.push(if command.keys == KeySpec::Scripted {
                find(&words[0].0).unwrap_or(command)
            } else {
                command
            });
            commands.push(words);
        }
    }
    let step = send(commands, &resolved, has_script, &watched, session, node);
    if !messages.is_empty() {
        debug_assert!(local.is_empty(), "a transaction with commands for this node runs alone");
        session.publication = Some(Box::new(move |batch, node| publish_after(batch, messages, node)));
    }
    if !local.is_empty() || database != session.database {
        session.continuation =
            Some(Box::new(move |reply, session, node| finish(reply, database, local, session, node)));
    }
    if has_script || resolved.len() > LONG_COMMANDS { session.deduct_delay(step) } else { step }
}

/// A command of a transaction that is not part of its batch.
enum Local {
    Command(&'static Command, Vec<ByteString>),
    /// It has been executed.
    Reply(Reply),
}

/// Returns the database that a command selects, if it is a valid `SELECT`.
pub(crate) fn selected_database(command: &Command, arguments: &Arguments<'_>) -> Option<Namespace> {
    (command.name == "SELECT").then(|| arguments.database(1).ok()).flatten()
}

/// If the batch was executed, keeps its last database and runs the other commands. Replies stay in command order.
fn finish(
    batch: Reply,
    database: Namespace,
    local: Vec<(usize, Local)>,
    session: &mut Session,
    node: &Arc<Host>,
) -> Step {
    let Reply::Array(replies) = batch else { return batch.into() };
    session.select(database);
    let start = |(index, local)| match local {
        Local::Command(command, words) => {
            (index, crate::pipeline::dispatch::start(command, &Arguments::kept(&words), session, node))
        }
        Local::Reply(reply) => (index, reply.into()),
    };
    let steps: Vec<(usize, Step)> = local.into_iter().map(start).collect();
    interleave(Vec::new(), replies.into_iter(), steps.into_iter())
}

/// If the batch was executed, publishes the transaction's messages.
fn publish_after(batch: Reply, messages: Vec<(usize, Local)>, node: &Arc<Host>) -> Reply {
    match finish(batch, Namespace::default(), messages, &mut Session::without_connection(), node) {
        Step::Reply(reply) => reply,
        _ => unreachable!("a message is published at once"),
    }
}

fn interleave(mut all: Vec<Reply>, mut others: IntoIter<Reply>, mut steps: IntoIter<(usize, Step)>) -> Step {
    while let Some((index, step)) = steps.next() {
        debug_assert!(index >= all.len(), "the steps are in the order of the transaction");
        all.extend(others.by_ref().take(index - all.len()));
        match step {
            Step::Reply(reply) => all.push(reply),
            step => {
                return step.then(|reply, _| {
                    all.push(reply);
                    interleave(all, others, steps)
                });
            }
        }
    }
    all.extend(others);
    Reply::Array(all).into()
}
