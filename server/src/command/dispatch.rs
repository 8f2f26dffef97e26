//! Dispatch: checks a command, and starts its handler.
//!
//! A command passes `begin`, `run_inner`, `start` and `run_handler`, in this order. The result is a `Step`: its reply, or
//! the work that must come first.

mod properties;

use std::sync::{Arc, Once};

use replica::{ByteString, Keys, Operation, Read, Write};

use crate::command::admin::tracking;
use crate::command::data::{blocking, stores};
use crate::command::dot::modes;
use crate::command::execute::execute_resolved;
use crate::command::limits::check_name;
use crate::command::monitoring::{self, is_denied_to_monitor};
use crate::command::prefetch::Prefetch;
use crate::command::reach::reads_other_slots;
use crate::command::requests::{
    RequestOptions, call_across, call_on_stored, call_resolved, forward_read, read_call, request, stored_names,
};
use crate::command::spec::flags::Flags;
use crate::command::spec::registry::{self, Reentry, resolve};
use crate::command::spec::{Command, Handler, KeySpec, NO_KEYS, ONE_KEY, SECOND, effects};
use crate::command::{authorize, direct, holding, one_state, procedures, table, transactions};
use crate::node::Node;
use crate::node::slot_moves::Pass;
use crate::request::arguments::Arguments;
use crate::request::call::{Call, encode_command};
use crate::request::flow::Step;
use crate::request::options;
use crate::request::session::{Mode, Session};
use crate::request::via::Via;
use crate::resp::Reply;
use crate::storage::losses::LOSS_NOT_ACCEPTED;
use crate::telemetry::latency::Family;

pub(crate) use properties::{
    Order, keys_of, may_add_data, may_cross_slots, may_take_more_rounds, order_of, partitions_of, reads_any_copy,
};
pub use properties::{ends_with_client, is_held_up, is_in_turn};

/// Fills the command registry and the ACL catalog. A node does this when it starts; later calls have no effect.
pub(crate) fn install() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        registry::fill(table::all().collect(), Reentry { run_inner, start, answer: procedures::answer });
        table::acl_catalog().install();
    });
}

/// Finds a command by name, ignoring case.
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static Command> {
    install();
    registry::find(name)
}

/// Starts a client's command, or queues it inside a transaction.
#[inline]
pub(crate) fn begin(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    if node.monitors.are_there() {
        monitoring::show(arguments, session, node);
    }
    run_inner(arguments, session, node)
}

/// As [`begin`], for a command that no worker counts. It first waits for a move of its keys between slots, and must keep
/// the pass until its requests are answered.
pub(crate) async fn begin_outside_moves(
    arguments: &Arguments<'_>,
    session: &mut Session,
    node: &Arc<Node>,
) -> (Step, Option<Pass>) {
    if let Some(prefetch) = Prefetch::of(arguments, session, node) {
        prefetch.run(Arc::clone(node)).await;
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
pub(super) fn run_inner(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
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
        return transactions::queue(command, arguments, session).into();
    }

    session.stats_index = Some(command.stats_index_for(arguments));
    // The common case: no mode and no tracking wraps the command.
    if session.mode == Mode::Off && session.tracking.is_none() {
        return start(command, arguments, session, node);
    }
    start_wrapped(command, arguments, session, node)
}

/// Starts a command of a session that has a mode or tracks keys.
#[inline(never)]
fn start_wrapped(
    command: &'static Command,
    arguments: &Arguments<'_>,
    session: &mut Session,
    node: &Arc<Node>,
) -> Step {
    let begin = |session: &mut Session| {
        let read = modes::strings_read(command, arguments, session);
        let step = start(command, arguments, session, node);
        modes::around(step, read, command, arguments, session, node)
    };
    match session.tracking {
        None => begin(session),
        Some(_) => tracking::around(begin, command, arguments, session, node),
    }
}

/// Records the use of keys for eviction.
#[inline(never)]
fn touch(keys: &[&[u8]], session: &Session, node: &Node) {
    node.touch(keys.iter().copied());
    if let Some(direct) = session.own_copy_reader() {
        direct.report_use(session.database, keys);
    }
}

/// Counts a command that has failed its checks, and returns its reply.
#[cold]
fn reject(refused: Reply, arguments: &Arguments<'_>, session: &mut Session, node: &Node) -> Step {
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
fn check(arguments: &Arguments<'_>, session: &Session, node: &Node) -> Result<&'static Command, Reply> {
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
    let reads_many =
        matches!(command.name, "SAVE" | "BGSAVE" | "DOT.CHANGES" | "DOT.SNAPSHOT" | "DOT.KEYS" | "DOT.COUNT");
    let names_keys = command.keys != NO_KEYS && command.keys != KeySpec::Inner && command.group != "pubsub";
    names_keys || reads_many || command.has(Flags::ALL_KEYS.and(Flags::READS_EVERY_KEY))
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
pub(super) fn start(command: &Command, arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    debug_assert!(resolve(arguments).is_ok(), "a handler gets only known subcommands and valid arities");
    if arguments.len() == 2 && arguments.is(1, "HELP") && !command.subcommands.is_empty() {
        return crate::command::spec::subcommands::help(command).into();
    }
    if session.own_copy_reader().is_some()
        && let Some(reply) = read_own_copy(command, arguments, session, node)
    {
        return reply.into();
    }
    if command.has(Flags::BLOCKING) {
        let mut step = run_handler(command, arguments, session, node);
        if has_several_keys(command) {
            step = one_state::join_step(step, node);
        }
        return authorize::while_allowed(step, arguments, session, node);
    }
    if command.has(Flags::ALL_KEYS.and(Flags::MOVABLE_KEYS))
        && let Some(step) = with_unnamed_keys(command, arguments, session, node)
    {
        return step;
    }
    if properties::is_read_in_one_call(command, arguments, session, node) {
        return forward_read(arguments.get(1), arguments, session, node);
    }
    // A call, or a command with at most one key, has no requests to join.
    if matches!(command.handler, Handler::OnCoordinator(_)) || !has_several_keys(command) {
        return run_handler(command, arguments, session, node);
    }
    // The command could send a request for each key. It is made atomic where its keys allow that.
    if let Some(step) = as_one_call(command, arguments, session, node) {
        return step;
    }
    let step = run_handler(command, arguments, session, node);
    let step = stores::in_one_step(step, command, arguments, session, node);
    one_state::join_step(step, node)
}

/// Calls a command's handler, or sends the command to where that runs.
#[inline]
fn run_handler(command: &Command, arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    match command.handler {
        Handler::OnKeys(run) => run(arguments, Via::Session(session), node),
        Handler::OnConnection(run) => run(arguments, session, node),
        Handler::OnCoordinator(_) => {
            if session.has_found_key_empty
                && let Some(reply) = blocking::reply_to_empty(command, arguments)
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

/// Returns whether a command can have keys in several slots.
#[inline]
fn has_several_keys(command: &Command) -> bool {
    !matches!(command.keys, NO_KEYS | ONE_KEY | SECOND) || command.has(Flags::MOVABLE_KEYS)
}

/// In a cluster, executes a read on this node's copy as one call, unless its handler takes the direct route itself.
#[inline(never)]
fn read_own_copy(command: &Command, arguments: &Arguments<'_>, session: &Session, node: &Arc<Node>) -> Option<Reply> {
    if !has_several_keys(command) && !matches!(command.handler, Handler::OnConnection(_)) {
        return None;
    }
    let keys = command.keys_in(arguments).ok()?;
    for key in &keys {
        if let Err(refused) = check_name(node, key) {
            return Some(refused);
        }
    }
    let is_in_one_slot = if keys.is_empty() {
        node.slots.are_one_in(session.database)
    } else {
        node.slots.are_together_in(session.database, keys.iter().copied())
    };
    let permitted = arguments.on_behalf_of(session.restricted_user());
    let call = direct::Call { keys: &keys, is_cross_slot: !is_in_one_slot, may_write: false };
    direct::call(call, session, node, |keys| execute_resolved(command, &permitted, keys, node))
}

/// On a single node, executes a command whose keys are in several slots as one atomic call. With `RECEIPT` each key keeps
/// a request of its own.
#[inline(never)]
fn as_one_call(command: &Command, arguments: &Arguments<'_>, session: &Session, node: &Arc<Node>) -> Option<Step> {
    if !node.is_standalone() || session.coverage.is_some() {
        return None;
    }
    // These handlers need the connection, and make any such call themselves.
    if command.has(Flags::NO_SCRIPT.and(Flags::BLOCKING)) || command.group == "pubsub" {
        return None;
    }
    let keys = command.keys_in(arguments).ok()?;
    let are_together = node.slots.are_together_in(session.database, keys.iter().copied());
    let is_cross_slot = node.spans_slots() && (!are_together || reads_other_slots(arguments, session.database, node));
    // `SINTER` and its like read the sizes of their sets first, which is a round of its own.
    let is_one_round =
        matches!(command.handler, Handler::OnKeys(_)) && !command.has(Flags::IN_TURN) && command.group != "set";
    let is_read = command.has(Flags::READ_ONLY) && !keys.is_empty() && command.keys != KeySpec::Inner;
    if !is_cross_slot && !is_one_round && !is_read {
        return None;
    }

    for key in &keys {
        if let Err(refused) = check_name(node, key) {
            return Some(refused.into());
        }
    }
    if !are_together {
        node.note_cross_slot(&keys);
    }
    let may_write = command.has(Flags::WRITE);
    let permitted = arguments.on_behalf_of(session.restricted_user());
    let work = |keys: &mut Keys<'_, '_>| execute_resolved(command, &permitted, keys, node);
    if let Some(reply) = direct::call(direct::Call { keys: &keys, is_cross_slot, may_write }, session, node, work) {
        return Some(reply.into());
    }

    if is_cross_slot {
        let names = stored_names(&keys, session.database);
        let call = encode_call(arguments, session);
        return Some(call_across(&names, call, may_write, &RequestOptions::of(session), node));
    }
    if is_one_round {
        return None;
    }
    // A read of several rounds travels as one call, so that a later command cannot pass between them.
    let read = Operation::Read(Read::Call(encode_call(arguments, session)));
    Some(read_call(vec![request(session, node, keys[0], read)]))
}

/// Executes a command that reads keys which it does not name as one atomic call, if one partition or this node has them all.
#[inline(never)]
fn with_unnamed_keys(
    command: &Command,
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Arc<Node>,
) -> Option<Step> {
    // During a move, a listing follows the keys from partition to partition.
    if session.coverage.is_some() || node.slots.is_in_transit() {
        return None;
    }
    let options = RequestOptions::of(session);
    let keys = command.keys_in(arguments).ok()?;
    let is_in_one_slot = match command.name {
        "KEYS" | "DBSIZE" if node.spans_slots() => {
            return Some(call_across(&[], encode_call(arguments, session), false, &options, node));
        }
        // Without an owner, the listing says which nodes are missing.
        "KEYS" => {
            node.slots.are_one_in(session.database) && node.sees_owner(node.slots.partition_in(session.database, b""))
        }
        "SORT" | "SORT_RO" if arguments.skip(2).any(|word| word.contains(&b'*')) => {
            node.slots.are_together_in(session.database, keys.iter().copied())
                && !reads_other_slots(arguments, session.database, node)
        }
        _ => false,
    };
    if !is_in_one_slot || keys.iter().any(|key| check_name(node, key).is_err()) {
        return None;
    }
    let first = keys.first().copied().unwrap_or_default();
    let call = encode_call(arguments, session);
    if command.stored_key(arguments).is_some() {
        let names = stored_names(&keys, session.database);
        return Some(call_on_stored(|| names.clone(), &names[0], Write::Call(call), &options, node));
    }
    Some(read_call(vec![request(session, node, first, Operation::Read(Read::Call(call)))]))
}

/// Encodes a command as a call that has the permissions of the session's user.
fn encode_call(arguments: &Arguments<'_>, session: &Session) -> ByteString {
    if session.user.is_unrestricted() {
        encode_command(arguments)
    } else {
        Call::Command(arguments.to_kept()).on_behalf_of(&session.user).encode()
    }
}

/// Detects an HTTP request. A web page can make a browser send one to any port, and its body must not run as commands.
fn is_http(name: &[u8]) -> bool {
    name.len() <= 5 && (name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:"))
}
