//! `MULTI`, `EXEC` and `WATCH`. A transaction within one slot, and any on a single node, runs as one atomic batch on
//! its coordinator. Its commands that concern the connection or its node run after the batch.
//!
//! In a cluster, the keys of any other are first gathered in one slot. Where they may not be, [`cross_slot`] splits it.

mod cross_slot;

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::vec::IntoIter;

use replica::{Answer, ByteString, Keys, Namespace, Operation};

use crate::acl::Access;
use crate::command::data::json;
use crate::command::direct;
use crate::command::limits::check_name;
use crate::command::procedures::transact;
use crate::command::reach::{lasting_unnamed_keys, unnamed_keys};
use crate::command::requests::{
    Fallback, OneSlotCall, RequestOptions, call_on_stored, request, with_script_timeout, with_term,
};
use crate::command::scripting::prepare_for_exec;
use crate::command::slot_moves::has_nodes_for_move;
use crate::command::spec::access::KeyAccess;
use crate::command::spec::flags::Flags;
use crate::command::spec::registry::{find, reentry};
use crate::command::spec::{
    ALL_KEYS, ANYWHERE, Command, Handler, IN_TURN, KeySpec, NO_KEYS, ONE_KEY, keyless_error, on_connection,
};
use crate::node::Node;
use crate::node::budget::Budget;
use crate::node::cross_slot::Need;
use crate::node::slot_moves::Digests;
use crate::request::arguments::Arguments;
use crate::request::call::{self, Call};
use crate::request::error::refusal;
use crate::request::flow::Step;
use crate::request::options::with_options;
use crate::request::session::{Session, Transaction, Watched};
use crate::resp::Reply;

/// The maximum total size of a transaction's commands.
const MAX_QUEUED_BYTES: usize = 64 * 1024 * 1024;
/// The maximum number of commands in a transaction.
const MAX_QUEUED_COMMANDS: usize = 65_536;

/// A transaction with more commands gets as much time as a script.
const LONG_COMMANDS: usize = 1_024;

/// The values of `cross-slot-transactions`, besides 1 for batches.
const REFUSE: u64 = 0;
const GATHER: u64 = 2;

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
        "Executes the queued commands, atomically wherever a script would be.",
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

fn multi(_: &Arguments<'_>, session: &mut Session, _: &Arc<Node>) -> Step {
    if session.transaction.is_some() {
        return Reply::error("ERR MULTI calls can not be nested").into();
    }
    session.transaction = Some(Transaction::default());
    session.client.note_queued(Some(0));
    Reply::ok().into()
}

/// Queues a command for `EXEC`.
pub(super) fn queue(command: &Command, arguments: &Arguments<'_>, session: &mut Session) -> Reply {
    let reshaped = json::for_resp3(arguments, session);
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

fn discard(_: &Arguments<'_>, session: &mut Session, _: &Arc<Node>) -> Step {
    if session.end_transaction().is_none() {
        return Reply::error("ERR DISCARD without MULTI").into();
    }
    session.unwatch();
    Reply::ok().into()
}

fn exec(_: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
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
            && let Some(reply) = prepare_for_exec(&mut words, node)
        {
            local.push((index, Local::Reply(reply)));
        } else if let Err(refused) = budget.charge(words.iter().map(|word| word.0.len()).sum()) {
            // A script that is called by name may now have its whole source.
            return refused.into();
        } else {
            database = selected_database(command, &Arguments::kept(&words), node).unwrap_or(database);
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
    if has_script || resolved.len() > LONG_COMMANDS {
        with_script_timeout(session.deduct_delay(step), node)
    } else {
        step
    }
}

/// A command of a transaction that is not part of its batch.
enum Local {
    Command(&'static Command, Vec<ByteString>),
    /// It has been executed.
    Reply(Reply),
}

/// Returns the database that a command selects, if it is a valid `SELECT`.
pub(super) fn selected_database(command: &Command, arguments: &Arguments<'_>, node: &Node) -> Option<Namespace> {
    (command.name == "SELECT").then(|| arguments.database(1, node).ok()).flatten()
}

/// If the batch was executed, keeps its last database and runs the other commands. Replies stay in command order.
fn finish(
    batch: Reply,
    database: Namespace,
    local: Vec<(usize, Local)>,
    session: &mut Session,
    node: &Arc<Node>,
) -> Step {
    let Reply::Array(replies) = batch else { return batch.into() };
    session.select(database);
    let start = |(index, local)| match local {
        Local::Command(command, words) => (index, (reentry().start)(command, &Arguments::kept(&words), session, node)),
        Local::Reply(reply) => (index, reply.into()),
    };
    let steps: Vec<(usize, Step)> = local.into_iter().map(start).collect();
    interleave(Vec::new(), replies.into_iter(), steps.into_iter())
}

/// If the batch was executed, publishes the transaction's messages.
fn publish_after(batch: Reply, messages: Vec<(usize, Local)>, node: &Arc<Node>) -> Reply {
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

/// Sends the commands of a transaction to the coordinator of their slot, or to that of each slot.
fn send(
    commands: Vec<Vec<ByteString>>,
    resolved: &[&Command],
    has_script: bool,
    watched: &Watched,
    session: &mut Session,
    node: &Arc<Node>,
) -> Step {
    let Used { names, need, has_move } = used_keys(&commands, resolved, watched, session.database, node);
    let keys: Vec<&[u8]> = names.iter().map(|name| Namespace::split(name).1).collect();
    let are_together = node.slots.are_stored_together(&names);
    let is_multi_slot = !are_together || !need.is_empty();
    let is_cross_slot_call = node.spans_slots() && (is_multi_slot || has_script);
    // `WATCH` guards only its own slot, which rules out a split.
    let is_splittable = watched.is_empty() && !has_move;
    let spans_coordinators = is_multi_slot && !is_cross_slot_call;
    let mut fallback = None;
    if spans_coordinators && is_splittable {
        match plan_across_slots(&need, &names, has_script, session, node) {
            AcrossSlots::Refuse => return Reply::cross_slot().into(),
            AcrossSlots::Gather => {}
            AcrossSlots::GatherOrSplit(spread) => fallback = Some(split_later(commands.clone(), spread, session)),
            AcrossSlots::Split(spread) => {
                if let Some(step) = split(&commands, &spread, session, node) {
                    return step;
                }
            }
        }
    }
    if let Some(refused) = keys.iter().find_map(|key| check_name(node, key).err()) {
        return refused.into();
    }
    let Some(watched) = watched.known() else {
        return Reply::error("EXECABORT Transaction discarded: a watched key could not be read.").into();
    };
    if node.records_needs() {
        let lasting = used_keys_if_spread(&commands, resolved, session.database, node);
        let is_guarded = has_script || !watched.is_empty();
        if must_stay_together(lasting, is_guarded, resolved, session, node) {
            node.note_needed_keys(&session.user, names.iter().map(|name| Namespace::split(name)));
        } else if !are_together {
            node.note_cross_slot(&keys);
        }
    }

    let work =
        |keys: &mut Keys<'_, '_>| transact((&watched, &commands), resolved, session.restricted_user(), keys, node);
    let has_one_database = names.iter().all(|name| Namespace::split(name).0 == session.database);
    let in_place = direct::Call { keys: &keys, is_cross_slot: is_cross_slot_call, may_write: true };
    let may_restart = has_script && node.slots.is_moving();
    let reaches_all_keys = has_one_database || is_cross_slot_call || node.slots.are_one();
    if reaches_all_keys
        && !may_restart
        && let Some(reply) = direct::call(in_place, session, node, work)
    {
        return reply.into();
    }
    let may_find_other_slots = has_script && !node.slots.are_one();
    if is_multi_slot || may_restart || may_find_other_slots {
        let user = Arc::clone(&session.user);
        let encode = Box::new(move |watched: &Digests| {
            Call::Transaction { watched: watched.clone(), commands: commands.clone() }.on_behalf_of(&user).encode()
        });
        return OneSlotCall { names, need, watched, encode, may_write: true, has_script, fallback }.send(session, node);
    }
    let call = Call::Transaction { watched, commands }.on_behalf_of(&session.user);
    // Without keys, any coordinator will do.
    let first = names.first().map_or(&[][..], Vec::as_slice);
    call_on_stored(|| names.clone(), first, call.to_write(), &RequestOptions::of(session), node)
}

/// The way in which a transaction runs whose keys have several coordinators, and that could run slot by slot.
enum AcrossSlots {
    Refuse,
    /// Its keys are gathered in one slot, or it fails.
    Gather,
    /// It is split if these keys cannot be gathered.
    GatherOrSplit(Need),
    /// It is split, unless one of its commands needs all its keys in one slot.
    Split(Need),
}

/// Applies the setting `cross-slot`. A script may use any key, so its transaction tries to gather under every policy.
fn plan_across_slots(need: &Need, names: &[Vec<u8>], has_script: bool, session: &Session, node: &Node) -> AcrossSlots {
    let policy = node.config.cross_slot.get();
    if policy == REFUSE {
        return if has_script { AcrossSlots::Gather } else { AcrossSlots::Refuse };
    }
    let spread = need | &node.need_of(names);
    let wants_gather = policy == GATHER || has_script;
    if wants_gather && may_gather(&spread, session, node) {
        AcrossSlots::GatherOrSplit(spread)
    } else {
        AcrossSlots::Split(spread)
    }
}

/// Returns whether the named keys of a transaction must stay in one slot when the cluster grows, and notes the unnamed ones that must.
/// `is_guarded` says that it has a script or watches keys.
fn must_stay_together(
    lasting: Used,
    is_guarded: bool,
    resolved: &[&Command],
    session: &Session,
    node: &Arc<Node>,
) -> bool {
    let policy = node.config.cross_slot.get();
    let cannot_split = lasting.has_move || is_guarded || policy == REFUSE;
    if cannot_split {
        for set in lasting.need {
            node.note_need(&session.user, set);
        }
        return true;
    }
    // Any other works slot by slot. One that only reads is not worth keeping its keys on one core.
    policy == GATHER && resolved.iter().any(|command| command.has(Flags::WRITE))
}

/// Returns whether a gather of these keys can succeed. Otherwise each transaction would wait for its failure.
fn may_gather(spread: &Need, session: &Session, node: &Node) -> bool {
    session.has_connection()
        && !spread.is_empty()
        && node.objection_for(&session.user, spread).is_none()
        && !node.splits.is_refused(session.user.name(), spread)
        && has_nodes_for_move(node)
        // A receipt describes the requests that a command sends at once.
        && session.coverage.is_none()
}

/// Executes a transaction slot by slot. Returns `None` if one of its commands needs all its keys in one slot.
fn split(commands: &[Vec<ByteString>], spread: &Need, session: &mut Session, node: &Arc<Node>) -> Option<Step> {
    match cross_slot::exec(commands, session, node) {
        Ok(step) => {
            node.splits.note(spread);
            Some(step)
        }
        Err(refused) if refused == Reply::cross_slot() => None,
        Err(refused) => Some(refused.into()),
    }
}

/// Returns the fallback that splits a transaction, with the connection's present options.
fn split_later(commands: Vec<Vec<ByteString>>, spread: Need, session: &Session) -> Fallback {
    let mut copy = Session::without_connection();
    copy.user = Arc::clone(&session.user);
    copy.protocol = session.protocol;
    copy.quorums = session.quorums;
    copy.database = session.database;
    copy.touches_keys = session.touches_keys;
    copy.last_write = session.last_write.clone();
    let began = Instant::now();
    Box::new(move |node| {
        node.splits.note_refusal(copy.user.name(), spread.clone(), began.elapsed());
        split(&commands, &spread, &mut copy, node)
    })
}

/// The keys of a transaction.
#[derive(Default)]
struct Used {
    /// The stored names of those that it names.
    names: Vec<Vec<u8>>,
    /// The others, unless they are in the slot of those.
    need: Need,
    /// Whether a command runs only if its own keys are in one slot, and they are not.
    has_move: bool,
}

fn used_keys(
    commands: &[Vec<ByteString>],
    resolved: &[&Command],
    watched: &Watched,
    mut database: Namespace,
    node: &Node,
) -> Used {
    let mut used = Used { names: watched.keys(), ..Used::default() };
    for (words, command) in commands.iter().zip(resolved) {
        let arguments = Arguments::kept(words);
        database = selected_database(command, &arguments, node).unwrap_or(database);
        used.need.extend(unnamed_keys(command, &arguments, database, node).filter(|_| !node.slots.are_one()));
        // The command itself reports bad arguments.
        let keys = command.keys_in(&arguments).unwrap_or_default();
        used.has_move |=
            is_one_call(command) && keys.len() > 1 && !node.slots.are_together_in(database, keys.iter().copied());
        for name in keys.into_iter().map(|key| database.stored(key)) {
            if used.names.last().is_none_or(|last| **last != *name) {
                used.names.push(name.into_owned());
            }
        }
    }
    used
}

/// As [`used_keys`] without the names, under the rules that hold once the cluster has grown.
fn used_keys_if_spread(
    commands: &[Vec<ByteString>],
    resolved: &[&Command],
    mut database: Namespace,
    node: &Node,
) -> Used {
    let mut used = Used::default();
    for (words, command) in commands.iter().zip(resolved) {
        let arguments = Arguments::kept(words);
        database = selected_database(command, &arguments, node).unwrap_or(database);
        used.need.extend(lasting_unnamed_keys(command, &arguments, database, node));
        if is_one_call(command) && command.keys != ONE_KEY {
            let keys = command.keys_in(&arguments).unwrap_or_default();
            used.has_move |= !node.slots.known().lasting_rules().share_slot(keys.iter().map(|key| (database, *key)));
        }
    }
    used
}

/// Returns whether a command runs only if its keys are in one slot.
fn is_one_call(command: &Command) -> bool {
    matches!(command.handler, Handler::OnCoordinator(_)) || command.keys == KeySpec::Scripted
}

fn watch(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    if session.transaction.is_some() {
        return Reply::error("ERR WATCH inside MULTI is not allowed").into();
    }
    if let Some(refused) = arguments.skip(1).find_map(|key| check_name(node, key).err()) {
        return refused.into();
    }
    let keys: Vec<&[u8]> = arguments.skip(1).collect();
    let stored = |key: &[u8]| ByteString::from(session.database.stored(key));
    let to_request = |key: &&[u8]| {
        with_term(request(session, node, key, Operation::Write(Call::Watch(stored(key)).to_write())), node)
    };
    let requests = keys.iter().map(to_request).collect();
    let keys: Vec<ByteString> = keys.into_iter().map(stored).collect();
    session.watches_in_term |= arguments.skip(1).any(|key| node.has_conditional_quorum(key));
    let watched = Rc::clone(&session.watched);
    let client = Arc::clone(&session.client);
    Step::ask_all(requests, move |answers, node| {
        let mut reply = Reply::ok();
        for (key, answer) in keys.into_iter().zip(answers) {
            let digest = match &answer {
                Answer::Written(written) => match call::decode_reply(&written.said.0) {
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
        client.note_watched(watched.count());
        reply
    })
}

fn unwatch(_: &Arguments<'_>, session: &mut Session, _: &Arc<Node>) -> Step {
    session.unwatch();
    Reply::ok().into()
}
