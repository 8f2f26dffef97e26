//! Dispatch: checks a command, and starts its handler.

use std::sync::{Arc, Once};

use replica::Keys;
use replica::{Operation, Read};

use crate::clients::pause::Paused;
use crate::command::admin::tracking;
use crate::command::data::{blocking, stores};
use crate::command::dot::modes;
use crate::command::execute::execute_resolved;
use crate::command::limits::check_name;
use crate::command::monitoring::{self, is_denied_to_monitor};
use crate::command::reach::reads_other_slots;
use crate::command::requests::{
    RequestOptions, call_across, call_resolved, forward_read, read_call, request, stored_names,
};
use crate::command::spec::flags::Flags;
use crate::command::spec::registry::{self, Reentry, inner_of, resolve};
use crate::command::spec::{Command, Handler, KeyList, KeySpec, NO_KEYS, ONE_KEY, SECOND, effects};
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
use crate::telemetry::latency::Family;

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
    let checked = check(arguments, session, node);
    if checked.is_err()
        && let Some(command) = registry::find(arguments.get(0))
    {
        node.stats.calls.reject(command.stats_index_for(arguments));
    }
    let command = match checked {
        Ok(command) => command,
        Err(refused) if arguments.is(0, "EXEC") => return transactions::abort_exec(&refused, session).into(),
        Err(refused) => {
            session.transaction.iter_mut().for_each(|transaction| transaction.is_broken = true);
            return refused.into();
        }
    };
    session.client.begin(command.name, session.now);
    session.family = command.family;
    if node.tracks_access() && session.touches_keys && !command.has(Flags::NO_TOUCH) {
        node.touch(command.keys_in(arguments).unwrap_or_default());
    }
    let wraps_exec = || options::inner(arguments).is_some_and(|inner| inner.is(0, "EXEC"));
    if session.transaction.is_some() && !command.has(Flags::NO_QUEUE) && !wraps_exec() {
        return transactions::queue(command, arguments, session).into();
    }
    session.stats_index = Some(command.stats_index_for(arguments));
    if session.mode == Mode::Off && session.tracking.is_none() {
        return start(command, arguments, session, node);
    }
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
    let queued = || session.transaction.as_ref().filter(|_| command.name == "EXEC");
    let adds_data =
        |_: &Reply| command.denies_oom(arguments) || queued().is_some_and(|it| effects::any_adds_data(&it.commands));
    node.out_of_memory().filter(adds_data).map_or(Ok(command), Err)
}

pub(super) fn start(command: &Command, arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    debug_assert!(resolve(arguments).is_ok(), "a handler gets only known subcommands and valid arities");
    if arguments.len() == 2 && arguments.is(1, "HELP") && !command.subcommands.is_empty() {
        let lines = [format!("{} subcommand ..", command.name), command.summary.to_owned()];
        return Reply::array(lines).into();
    }
    let run = |session: &mut Session| match command.handler {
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
    };
    if command.has(Flags::BLOCKING) {
        let step = run(session);
        let step = if has_several_keys(command) { one_state::join_step(step, node) } else { step };
        return authorize::while_allowed(step, arguments, session, node);
    }
    if matches!(command.handler, Handler::OnCoordinator(_)) || !has_several_keys(command) {
        return run(session);
    }
    // The command could send a request for each key. It is made atomic where its keys allow that.
    if let Some(step) = as_one_call(command, arguments, session, node) {
        return step;
    }
    one_state::join_step(stores::in_one_step(run(session), command, arguments, session, node), node)
}

/// Returns whether a command can have keys in several slots.
#[inline]
fn has_several_keys(command: &Command) -> bool {
    !matches!(command.keys, NO_KEYS | ONE_KEY | SECOND) || command.has(Flags::MOVABLE_KEYS)
}

/// On a single node, executes a command whose keys are in several slots as one atomic call. With `RECEIPT` each key keeps
/// a request of its own.
#[inline]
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
    if let Some(refused) = keys.iter().find_map(|key| check_name(node, key).err()) {
        return Some(refused.into());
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
    let call = || match session.user.is_unrestricted() {
        true => encode_command(arguments),
        false => Call::Command(arguments.to_kept()).on_behalf_of(&session.user).encode(),
    };
    if !is_cross_slot && !is_one_round {
        // A later command must not pass between its rounds.
        return Some(read_call(vec![request(session, node, keys[0], Operation::Read(Read::Call(call())))]));
    }
    let names = || stored_names(&keys, session.database);
    is_cross_slot.then(|| call_across(&names(), call(), may_write, &RequestOptions::of(session), node))
}

/// Detects an HTTP request. A web page can make a browser send one to any port, and its body must not run as commands.
fn is_http(name: &[u8]) -> bool {
    name.len() <= 5 && (name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:"))
}

/// The properties that decide whether a command may start while others are in flight.
#[derive(Clone, Copy)]
pub(crate) struct SimpleCommand {
    pub(crate) writes: bool,
    pub(crate) is_in_turn: bool,
}

/// Describes a command, unless it is unknown or runs others: a script or a `DOT.WITH`.
#[inline]
pub(crate) fn simple_command(arguments: &Arguments<'_>) -> Option<SimpleCommand> {
    let command =
        registry::find(arguments.get(0)).filter(|it| !matches!(it.keys, KeySpec::Inner | KeySpec::Scripted))?;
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
    (has_one_key && is_usual).then(|| node.slots.partition_in(session.database, arguments.get(1)))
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
    (!keys.is_empty() && node.slots.are_together_in(session.database, keys.iter().copied())).then_some(keys)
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
    resolve(arguments).and_then(|command| command.keys_in(arguments)).ok()
}

/// Returns the keys that a command may write, or `None` for a script, which may write keys that it has not declared.
pub(crate) fn written_keys<'a>(arguments: &Arguments<'a>) -> Option<KeyList<'a>> {
    let arguments = options::inner(arguments).unwrap_or(*arguments);
    let Some(command) = find(arguments.get(0)).filter(|command| command.has(Flags::WRITE)) else {
        return Some(KeyList::new());
    };
    (command.keys != KeySpec::Scripted).then(|| command.keys_in(&arguments).unwrap_or_default())
}

/// Returns whether the command may add data, and so waits for eviction.
pub(crate) fn may_add_data(arguments: &Arguments<'_>) -> bool {
    let command = inner_of(arguments).or_else(|| find(arguments.get(0)));
    command.is_some_and(|command| command.has(Flags::DENY_OOM) || command.name == "EXEC")
}

/// Returns whether the command may become a call on several slots, which does not queue behind earlier requests.
pub(crate) fn may_cross_slots(arguments: &Arguments<'_>, node: &Node) -> bool {
    let command = || inner_of(arguments).or_else(|| find(arguments.get(0)));
    node.spans_slots()
        && command().is_some_and(|it| has_several_keys(it) && (arguments.len() > 2 || it.keys == KeySpec::Scripted))
}

/// Returns whether `CLIENT PAUSE` delays the command. `CLIENT` and authentication are exempt, so that a pause can be
/// ended.
#[must_use]
pub fn is_held_up(arguments: &Arguments<'_>, session: &Session, paused: Paused) -> bool {
    let writes = Command::writes_or_publishes;
    let Some(command) = find(arguments.get(0)) else { return false };
    let is_exec = || command.name == "EXEC" || inner_of(arguments).is_some_and(|inner| inner.name == "EXEC");
    let queued = session.transaction.iter().filter(|_| is_exec()).flat_map(|it| &it.commands);
    let mut queued = queued.filter_map(|words| find(&words[0].0));
    match paused {
        Paused::Everything => command.name != "CLIENT" && !command.has(Flags::NO_AUTH),
        Paused::Writes => writes(command) || inner_of(arguments).is_some_and(writes) || queued.any(writes),
    }
}

/// Returns whether the named command is cancelled when its client stops sending. Such a command may block indefinitely,
/// or run for minutes.
#[must_use]
pub fn ends_with_client(name: &str) -> bool {
    find(name.as_bytes()).is_some_and(|command| command.has(Flags::BLOCKING) || command.has(Flags::READS_EVERY_KEY))
}
