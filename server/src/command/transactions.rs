//! `MULTI`, `EXEC` and `WATCH`. A transaction within one slot runs as one atomic batch on its coordinator.
//!
//! [`cross_slot`] handles transactions over several slots.

mod cross_slot;

use std::rc::Rc;
use std::sync::Arc;

use replica::{Answer, ByteString, Operation};

use crate::acl::Access;
use crate::command::data::sorting::reads_other_slots;
use crate::command::limits::check_name;
use crate::command::requests::{RequestOptions, call_on, request};
use crate::command::scripting::{prepare_for_exec, with_time_to_run};
use crate::command::spec::access::KeyAccess;
use crate::command::spec::registry::find;
use crate::command::spec::{ALL_KEYS, ANYWHERE, Command, IN_TURN, KeySpec, NO_KEYS, keyless, on_connection};
use crate::node::Node;
use crate::node::budget::Budget;
use crate::request::arguments::Arguments;
use crate::request::call::{self, Call};
use crate::request::error::refusal;
use crate::request::options::with_options;
use crate::request::session::{Session, Transaction, Watched};
use crate::request::step::Step;
use crate::resp::Reply;

/// The maximum total size of a transaction's commands.
const TRANSACTION_BYTES: usize = 64 * 1024 * 1024;
/// The maximum number of commands in a transaction.
const TRANSACTION_COMMANDS: usize = 65_536;

const FLAGS: &[&str] = &["noscript", "loading", "stale", "fast", "no-queue"];
const FLAGS_IN_TURN: &[&str] = &["noscript", "loading", "stale", "fast", "no-queue", IN_TURN];

pub(super) static COMMANDS: &[Command] = &[
    on_connection("MULTI", 1, FLAGS, NO_KEYS, "transactions", "Starts queueing commands for EXEC.", multi),
    on_connection(
        "EXEC",
        1,
        FLAGS_IN_TURN,
        NO_KEYS,
        "transactions",
        "Executes the queued commands, atomically if their keys are in one slot.",
        exec,
    )
    .categories(&["transaction", "slow"]),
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

fn multi(_: &Arguments<'_>, session: &mut Session, _: &Arc<Node>) -> Step {
    if session.transaction.is_some() {
        return Reply::error("ERR MULTI calls can not be nested").into();
    }
    session.transaction = Some(Transaction::default());
    session.client.note_gathered(Some(0));
    Reply::ok().into()
}

/// Queues a command for `EXEC`.
pub(super) fn queue(command: &Command, arguments: &Arguments<'_>, session: &mut Session, node: &Node) -> Reply {
    let Some(transaction) = &mut session.transaction else { return Reply::error("ERR not in a transaction") };
    if command.name == "DOT.WITH" {
        transaction.is_broken = true;
        if let Err(refused) = with_options(arguments) {
            return refused;
        }
        return Reply::error("ERR DOT.WITH applies to a whole transaction: use DOT.WITH .. EXEC");
    }
    if command.is_node_local(node) {
        transaction.is_broken = true;
        return keyless(command);
    }
    transaction.bytes += arguments.skip(0).map(|argument| argument.len() + 32).sum::<usize>();
    if transaction.bytes > TRANSACTION_BYTES || transaction.commands.len() >= TRANSACTION_COMMANDS {
        transaction.is_broken = true;
        transaction.commands.clear();
        return Reply::error(format!(
            "ERR a transaction takes up to {TRANSACTION_COMMANDS} commands and {TRANSACTION_BYTES} bytes in total"
        ));
    }
    transaction.commands.push(arguments.to_kept());
    session.client.note_gathered(Some(transaction.commands.len()));
    Reply::status("QUEUED")
}

/// Discards the transaction because the `EXEC` itself was refused.
pub(super) fn abort_exec(refused: &Reply, session: &mut Session) -> Reply {
    session.end_transaction();
    session.watched = Rc::default();
    let why = match refused {
        Reply::Error(text) => text.strip_prefix("ERR ").unwrap_or(text),
        _ => "it cannot be executed",
    };
    Reply::error(format!("EXECABORT Transaction discarded because of: {why}"))
}

fn discard(_: &Arguments<'_>, session: &mut Session, _: &Arc<Node>) -> Step {
    if session.end_transaction().is_none() {
        return Reply::error("ERR DISCARD without MULTI").into();
    }
    session.watched = Rc::default();
    Reply::ok().into()
}

fn exec(_: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    let Some(transaction) = session.end_transaction() else {
        return Reply::error("ERR EXEC without MULTI").into();
    };
    let watched = std::mem::take(&mut session.watched);
    if transaction.is_broken {
        return Reply::error("EXECABORT Transaction discarded because of previous errors.").into();
    }
    let (mut commands, mut answered, budget) = (Vec::new(), Vec::new(), Budget::of(node));
    for (place, mut command) in transaction.commands.into_iter().enumerate() {
        if let Some(reply) = prepare_for_exec(&mut command, node) {
            answered.push((place, reply));
            continue;
        }
        // A script that is called by name now has its whole source.
        if let Err(refused) = budget.charge(command.iter().map(|word| word.0.len()).sum()) {
            return refused.into();
        }
        commands.push(command);
    }
    let has_script = commands.iter().filter_map(|command| find(&command[0].0)).any(|it| it.keys == KeySpec::Scripted);
    let step = send(commands, &watched, session, node);
    let step = if has_script { with_time_to_run(step, node) } else { step };
    if answered.is_empty() { step } else { step.map_reply(|reply| interleave(reply, answered)) }
}

/// Puts the replies that this node gave itself in their places among those of the coordinator.
fn interleave(reply: Reply, answered: Vec<(usize, Reply)>) -> Reply {
    let Reply::Array(others) = reply else { return reply };
    let (mut all, mut others) = (Vec::new(), others.into_iter());
    for (place, reply) in answered {
        all.extend(others.by_ref().take(place - all.len()));
        all.push(reply);
    }
    all.extend(others);
    Reply::Array(all)
}

/// Sends the commands of a transaction to the coordinator of their slot, or to that of each slot.
fn send(commands: Vec<Vec<ByteString>>, watched: &Watched, session: &mut Session, node: &Arc<Node>) -> Step {
    let keys = match keys_of(&commands, watched, node) {
        Ok(keys) => keys,
        // `WATCH` guards only its own slot, so it rules out a cross-slot transaction.
        Err(_) if watched.is_empty() && node.config.cross_slot.get() > 0 => {
            return cross_slot::exec(commands, session, node).unwrap_or_else(Step::Reply);
        }
        Err(refused) => return refused.into(),
    };
    if let Some(refused) = keys.iter().find_map(|key| check_name(node, key).err()) {
        return refused.into();
    }
    let Some(watched) = watched.known() else {
        return Reply::error("EXECABORT Transaction discarded: a watched key could not be read.").into();
    };
    // Without keys, any coordinator will do.
    let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    let at = keys.first().copied().unwrap_or_default();
    let call = Call::Transaction { watched, commands }.on_behalf_of(&session.user);
    call_on(&keys, at, call.to_write(), &RequestOptions::of(session), node)
}

/// All keys of a transaction, if they are in one slot.
fn keys_of(commands: &[Vec<ByteString>], watched: &Watched, node: &Node) -> Result<Vec<Vec<u8>>, Reply> {
    let mut keys: Vec<Vec<u8>> = watched.keys();
    for kept in commands {
        let arguments = Arguments::kept(kept);
        if let Some(command) = find(arguments.get(0)) {
            if reads_other_slots(&arguments, node) {
                return Err(Reply::cross_slot());
            }
            // The command itself reports bad arguments.
            keys.extend(command.keys_in(&arguments).unwrap_or_default().into_iter().map(<[u8]>::to_vec));
        }
    }
    match node.slots.are_together(keys.iter().map(Vec::as_slice)) {
        true => Ok(keys),
        false => Err(Reply::cross_slot()),
    }
}

fn watch(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    if session.transaction.is_some() {
        return Reply::error("ERR WATCH inside MULTI is not allowed").into();
    }
    if let Some(refused) = arguments.skip(1).find_map(|key| check_name(node, key).err()) {
        return refused.into();
    }
    let keys: Vec<&[u8]> = arguments.skip(1).collect();
    let ask =
        |key: &&[u8]| request(session, node, key, Operation::Write(Call::Watch(ByteString::from(*key)).to_write()));
    let requests = keys.iter().map(ask).collect();
    let keys: Vec<ByteString> = keys.into_iter().map(ByteString::from).collect();
    let watched = Rc::clone(&session.watched);
    Step::ask_all(requests, move |answers, node| {
        let mut reply = Reply::ok();
        for (key, answer) in keys.into_iter().zip(answers) {
            let digest = match &answer {
                Answer::Written(written) => match call::said(&written.said.0) {
                    Reply::Integer(digest) => Some(digest as u64),
                    _ => None,
                },
                other => {
                    reply = refusal(other, node);
                    None
                }
            };
            watched.answer(key, digest);
        }
        reply
    })
}

fn unwatch(_: &Arguments<'_>, session: &mut Session, _: &Arc<Node>) -> Step {
    session.watched = Rc::default();
    Reply::ok().into()
}
