//! Dispatch: checks a command, and starts its handler.
//!
//! A command passes `begin`, `run_inner`, `start` and `run_handler`, in this order. The result is a `Step`: its reply, or
//! the work that must come first.

pub(crate) mod authorize;
pub(crate) mod holding;
mod one_call;
pub(crate) mod prefetch;
mod properties;

use std::sync::Arc;

use crate::base::resp::Reply;
use crate::base::telemetry::latency::Family;
use crate::cluster::slots::transit::Pass;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::connection::line;
use crate::pipeline::group::stores;
use crate::pipeline::requests::{call_resolved, forward_read, joined};
use crate::pipeline::session::{Mode, Session};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::{self, resolve};
use crate::pipeline::spec::route::{Rounds, Uses};
use crate::pipeline::spec::{Command, Handler, KeySpec, NO_KEYS, effects};
use crate::pipeline::step::Step;
use crate::pipeline::via::Via;
use crate::pipeline::{Host, options, transactions};
use crate::storage::losses::LOSS_NOT_ACCEPTED;

pub(crate) use properties::{
    Order, keys_of, may_add_data, may_cross_slots, may_take_more_rounds, order_of, partitions_of, reads_any_copy,
};
pub(crate) use properties::{ends_with_client, is_held_up};

/// Starts a client's command, or queues it inside a transaction.
#[inline]
pub fn begin(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    if node.rooms.is_monitored() {
        node.rooms.show(arguments, session, node);
    }
    run_inner(arguments, session, node)
}

/// As [`begin`], for a command that no worker counts. It first waits for a move of its keys between slots, and must keep
/// the pass until its requests are answered.
pub(crate) async fn begin_outside_moves(
    arguments: &Arguments<'_>,
    session: &mut Session,
    node: &Arc<Host>,
) -> (Step, Option<Pass>) {
    if let Some(fetch) = prefetch::prefetch(arguments, session, node) {
        fetch.await;
    }
    loop {
        // The footprint depends on the rules.
        let version = node.slots.version();
        let footprint = holding::footprint(arguments, session, node);
        match node.pass(&footprint, holding::timeout_ms(arguments, session)).await {
            Ok(_) if version != node.slots.version() => {}
            Ok(pass) => return (begin(arguments, session, node), Some(pass)),
            Err(refused) => return (refused.into(), None),
        }
    }
}

/// Like [`begin`], but without showing the command to monitors. `DOT.WITH` uses it for its inner command.
pub(crate) fn run_inner(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    node.stats.command();
    session.family = Family::NONE;
    session.stats_index = None;
    if is_http(arguments.get(0)) {
        session.closing = true;
        return Reply::error("ERR HTTP request on the RESP port, possibly from a web page: closing the connection")
            .into();
    }
    let command = match check(arguments, session, node) {
        Ok(command) => command,
        Err(refused) => return reject(refused, arguments, session, node),
    };

    session.client.begin(command.name, session.now);
    session.family = command.family;
    if node.tracks_access() && session.touches_keys && !command.has(Flags::NO_TOUCH) {
        touch(&command.keys_in(arguments).unwrap_or_default(), session, node);
    }
    if session.transaction.is_some() && !command.has(Flags::NO_QUEUE) && !wraps_exec(arguments) {
        return transactions::queue(command, arguments, session, node).into();
    }

    session.stats_index = Some(command.stats_index_for(arguments));
    // The common case: no mode and no tracking wraps the command.
    if session.mode == Mode::Off && session.tracking.is_none() {
        return start(command, arguments, session, node);
    }
    node.rooms.start_wrapped(command, arguments, session, node)
}

/// Records the use of keys for eviction.
#[inline(never)]
fn touch(keys: &[&[u8]], session: &Session, node: &Host) {
    node.touch(keys.iter().copied());
    if let Some(direct) = session.own_copy_reader() {
        direct.report_use(session.database, keys);
    }
}

/// Counts a command that has failed its checks, and returns its reply.
#[cold]
fn reject(refused: Reply, arguments: &Arguments<'_>, session: &mut Session, node: &Host) -> Step {
    if let Some(command) = registry::find(arguments.get(0)) {
        node.stats.calls.reject(command.stats_index_for(arguments));
    }
    if arguments.is(0, "EXEC") {
        return transactions::abort_exec(&refused, session).into();
    }
    // A transaction must not run without one of its commands.
    if let Some(transaction) = &mut session.transaction {
        transaction.is_broken = true;
    }
    refused.into()
}

/// Returns whether the command is a `DOT.WITH` around `EXEC`.
#[inline]
fn wraps_exec(arguments: &Arguments<'_>) -> bool {
    options::inner(arguments).is_some_and(|inner| inner.is(0, "EXEC"))
}

/// Finds a command, and checks that this session may run it now.
fn check(arguments: &Arguments<'_>, session: &Session, node: &Host) -> Result<&'static Command, Reply> {
    let command = resolve(arguments)?;
    if !session.is_authenticated && !command.has(Flags::NO_AUTH) {
        return Err(Reply::error("NOAUTH Authentication required."));
    }
    if is_denied_to_monitor(command, session) {
        return Err(Reply::error("ERR Replica can't interact with the keyspace"));
    }
    if !session.user.is_unrestricted() {
        authorize::check(command, arguments, session, node)?;
    }
    if session.only_subscribes() && !command.has(Flags::PUBSUB_MODE) {
        return Err(Reply::error(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
            command.name.to_ascii_lowercase()
        )));
    }
    if let Some(refused) = node.out_of_memory()
        && adds_data(command, arguments, session)
    {
        return Err(refused);
    }
    if node.storage.losses.awaits_operator() && uses_keys(command) {
        return Err(Reply::error(LOSS_NOT_ACCEPTED));
    }
    Ok(command)
}

/// Returns whether a command may read or write keys, named or not.
#[cold]
fn uses_keys(command: &Command) -> bool {
    let names_keys = command.keys != NO_KEYS && command.keys != KeySpec::Inner && command.route.uses != Uses::Channels;
    names_keys || command.has(Flags::ALL_KEYS.and(Flags::READS_EVERY_KEY).and(Flags::EXPORTS))
}

/// Returns whether a command adds data, itself or through the transaction that it executes.
fn adds_data(command: &Command, arguments: &Arguments<'_>, session: &Session) -> bool {
    if command.denies_oom(arguments) {
        return true;
    }
    let Some(transaction) = &session.transaction else { return false };
    command.name == "EXEC" && effects::any_adds_data(&transaction.commands)
}

/// Starts a command that has passed its checks.
pub(crate) fn start(command: &Command, arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    debug_assert!(resolve(arguments).is_ok(), "a handler gets only known subcommands and valid arities");
    if arguments.len() == 2 && arguments.is(1, "HELP") && !command.subcommands.is_empty() {
        return crate::pipeline::spec::subcommands::help(command).into();
    }
    if session.own_copy_reader().is_some()
        && let Some(reply) = one_call::on_own_copy(command, arguments, session, node)
    {
        return reply.into();
    }
    if command.has(Flags::BLOCKING) {
        let mut step = run_handler(command, arguments, session, node);
        if command.has_several_keys() {
            step = joined::join_step(step, node);
        }
        return authorize::while_allowed(step, arguments, session, node);
    }
    if command.route.rounds == Rounds::OneIfPossible
        && let Some(step) = one_call::with_unnamed_keys(command, arguments, session, node)
    {
        return step;
    }
    if properties::is_read_in_one_call(command, arguments, session, node) {
        return forward_read(arguments.get(1), arguments, session, node);
    }
    // A call, or a command with at most one key, has no requests to join.
    if matches!(command.handler, Handler::OnCoordinator(_)) || !command.has_several_keys() {
        return run_handler(command, arguments, session, node);
    }
    // The command could send a request for each key. It is made atomic where its keys allow that.
    if let Some(step) = one_call::on_single_node(command, arguments, session, node) {
        return step;
    }
    let step = run_handler(command, arguments, session, node);
    let step = stores::in_one_step(step, command, arguments, session, node);
    joined::join_step(step, node)
}

/// Calls a command's handler, or sends the command to where that runs.
#[inline]
fn run_handler(command: &Command, arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    match command.handler {
        Handler::OnKeys(run) => run(arguments, Via::Session(session), node),
        Handler::OnConnection(run) => run(arguments, session, node),
        Handler::OnCoordinator(_) => {
            if session.has_found_key_empty
                && let Some(reply) = line::reply_to_empty(command, arguments)
            {
                return reply.into();
            }
            call_resolved(command, arguments, session, node)
        }
        Handler::ReadOnCoordinator(_) => {
            let (position, ..) = command.keys.fixed();
            forward_read(arguments.get(position as usize), arguments, session, node)
        }
    }
}

/// Detects an HTTP request. A web page can make a browser send one to any port, and its body must not run as commands.
fn is_http(name: &[u8]) -> bool {
    name.len() <= 5 && (name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:"))
}

/// Returns whether the command is refused because a monitoring client may not access keys.
pub(crate) fn is_denied_to_monitor(command: &Command, session: &Session) -> bool {
    session.monitors && (command.has(Flags::READ_ONLY) || command.has(Flags::WRITE))
}
