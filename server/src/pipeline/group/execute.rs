//! Executes a group on its keys: on their coordinator, or in place.

use std::sync::Arc;

use replica::{Applied, Failure, Keys, Operation, PartitionId, Read, Request};

use crate::base::config::MAX_NAME_BYTES;
use crate::base::resp::Reply;
use crate::cluster::slots::needs::Need;
use crate::cluster::slots::rules::ONLY_SLOT;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::dispatch::authorize;
use crate::pipeline::error::as_execabort;
use crate::pipeline::group::reach::{reach_key, unmet, unnamed_keys};
use crate::pipeline::group::{Transaction, Work, batch};
use crate::pipeline::limits::check_length;
use crate::pipeline::session::Session;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::{inner_of, resolve};
use crate::pipeline::spec::{Command, Handler, KeySpec, keyless_error};
use crate::pipeline::step::Step;
use crate::pipeline::timing::Stopwatch;
use crate::pipeline::values::within;
use crate::pipeline::via::{OpenCall, Via};
use crate::pipeline::{Host, events};

/// Executes the work of a group. The reply to a batch is its encoded result.
///
/// # Errors
/// The store failed, the work exceeded its memory limit, or a script was stopped. All that it has written must be rolled back.
#[inline(always)]
pub(crate) fn execute(work: &Work<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Result<Reply, Failure> {
    match work {
        // Keyspace notifications need the shape of the key before and after the write.
        Work::Write(key, write, reply) if keys.takes_notes() => {
            Ok(reply(Applied::from(&events::around_write(key, write, keys, node)?)))
        }
        Work::Write(key, write, reply) => keys.apply(key, write).map(reply),
        Work::Command(Some(command), arguments) => execute_resolved(command, arguments, keys, node),
        Work::Command(None, arguments) => execute_command(arguments, keys, node),
        Work::Read(read) => read(keys),
        Work::Transaction(transaction) => transact(transaction, keys, node),
        Work::Batch(header, text) => batch::execute(*header, text, keys, node).map(Reply::bulk),
    }
}

/// Executes one command on the keys of a partition, alone or as part of a transaction or script.
pub(crate) fn execute_command(
    arguments: &Arguments<'_>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Host>,
) -> Result<Reply, Failure> {
    let command = match resolve(arguments) {
        Ok(command) => command,
        Err(refused) => return Ok(refused),
    };
    let is_restricted = arguments.restricted_user().is_some_and(|caller| !caller.is_unrestricted());
    if is_restricted && let Err(refused) = authorize::check(command, arguments, &session_of_call(arguments, keys), node)
    {
        return Ok(refused);
    }
    execute_resolved(command, arguments, keys, node)
}

/// Returns a session for a command that is part of a call.
pub(super) fn session_of_call(arguments: &Arguments<'_>, keys: &Keys<'_, '_>) -> Session {
    let session =
        Session { database: keys.namespace().unwrap_or_default(), is_in_call: true, ..Session::without_connection() };
    match arguments.restricted_user() {
        Some(caller) => Session { user: Arc::clone(caller), ..session },
        None => session,
    }
}

/// As [`execute_command`], for a command whose name, arity and permissions are checked.
pub(crate) fn execute_resolved(
    command: &Command,
    arguments: &Arguments<'_>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Host>,
) -> Result<Reply, Failure> {
    // A command that changes a node never runs on another node, whichever node sent it.
    let is_misplaced = |command: &&Command| {
        command.is_node_local() && !command.has(Flags::DESCRIBES_NODE) && !command.has(Flags::ALL_KEYS)
    };
    let inner = if command.keys == KeySpec::Inner { inner_of(arguments) } else { None };
    if let Some(misplaced) = [Some(command), inner].into_iter().flatten().find(is_misplaced) {
        return Ok(keyless_error(misplaced));
    }
    let database = keys.namespace().unwrap_or_default();
    if !keys.has_all_partitions()
        && let Some(set) = unnamed_keys(inner.unwrap_or(command), arguments, database, node)
        && !(node.slots.known().rules().gathering(&set).is_some()
            && keys.partition() == PartitionId::of_slot(ONLY_SLOT))
    {
        return unmet(&Need::from([set]), keys, node).into_reply(node);
    }
    let key_names = match command.keys_in(arguments) {
        Ok(key_names) => key_names,
        Err(refused) => return Ok(refused),
    };
    if let Some(refused) = key_names.iter().find_map(|key| check_length(key, MAX_NAME_BYTES).err()) {
        return Ok(refused);
    }
    if let Err(refused) = key_names.iter().try_for_each(|key| reach_key(database, key, keys, node)) {
        return refused.into_reply(node);
    }
    // Handlers take dots and clocks from the current partition.
    if keys.has_all_partitions()
        && let Some(first) = key_names.first()
    {
        keys.enter(node.slots.partition_in(database, first))?;
    }
    let held_bytes = keys.charged_bytes();
    let reply = events::around(command, arguments, keys, node, |keys| run_handler(command, arguments, keys, node))?;
    // What the command read is freed by now. Its reply is held until the call ends.
    keys.set_charged_bytes(held_bytes + reply.size_bytes())?;
    Ok(reply)
}

#[inline]
fn run_handler(
    command: &Command,
    arguments: &Arguments<'_>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Host>,
) -> Result<Reply, Failure> {
    let step = match command.handler {
        Handler::OnCoordinator(run) | Handler::ReadOnCoordinator(run) => {
            return run(arguments, keys, node).or_else(|refused| refused.into_reply(node));
        }
        Handler::OnKeys(run) => {
            let mut call = OpenCall { keys, failure: None };
            let step = run(arguments, Via::Call(&mut call), node);
            if let Some(failure) = call.failure {
                return Err(failure);
            }
            step
        }
        Handler::OnConnection(run) => run(arguments, &mut session_of_call(arguments, keys), node),
    };
    run_steps(step, command, keys, node)
}

/// Drives a handler's steps to the end, answering its requests from the local keys.
fn run_steps(mut step: Step, command: &Command, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Result<Reply, Failure> {
    loop {
        let (requests, finish) = match step {
            Step::Reply(reply) => return Ok(reply),
            Step::Replies(replies) => return Ok(Reply::Array(replies)),
            Step::Wait(_) => return Ok(Reply::error("ERR this command cannot be part of a transaction")),
            Step::Short(..) | Step::Elements(_) => {
                step = step.expanded();
                continue;
            }
            Step::Ask(requests, finish) => (requests, finish),
            Step::Compute(work, finish) => {
                work();
                (Vec::new(), finish)
            }
        };
        if command.has(Flags::STORES) {
            expect_stored_copies(&requests, keys)?;
        }
        let mut answers = Vec::with_capacity(requests.len());
        for request in requests {
            answers.push(crate::pipeline::group::coordinator::answer(&request, keys, node)?);
        }
        step = finish(answers, node);
    }
}

/// Announces that the keys which these requests read whole may be written again as a result.
fn expect_stored_copies(requests: &[Request], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    let mut cells = 0;
    for request in requests.iter().filter(|request| request.operation == Operation::Read(Read::All)) {
        if keys.enter(request.partition)? {
            cells += within(None, keys, |keys| keys.size(&request.key))?.1;
        }
    }
    Ok(keys.expect_records(2 * cells)?)
}

/// Returns the digest of the key with this stored name, unless it is absent.
pub(super) fn watch_digest(name: &[u8], keys: &mut Keys<'_, '_>, node: &Host) -> Result<Option<u64>, Failure> {
    let digest = within(None, keys, |keys| keys.version(name))?;
    let moved_to = node.slots.if_moved(name, keys.partition()).map_or(0, |partition| u64::from(partition.number()) + 1);
    Ok((digest != 0).then_some(digest ^ moved_to))
}

/// Executes the commands of a transaction, unless a watched key has changed.
fn transact(transaction: &Transaction<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Result<Reply, Failure> {
    let Transaction { watched, commands, resolved, user } = transaction;
    for (key, digest) in watched.iter() {
        let current = watch_digest(&key.0, keys, node)?;
        if !current.map_or_else(|| node.absent_watches.is_unchanged(&key.0, *digest), |current| current == *digest) {
            return Ok(Reply::NullArray);
        }
    }
    let mut replies = Vec::with_capacity(commands.len());
    let mut stopwatch = Stopwatch::start();
    for (index, words) in commands.iter().enumerate() {
        let arguments = Arguments::kept(words).on_behalf_of(*user);
        // A user's permissions may have changed since the command was queued.
        let reply = match resolved.get(index) {
            Some(command) if user.is_none() => execute_resolved(command, &arguments, keys, node),
            _ => execute_command(&arguments, keys, node),
        };
        stopwatch.lap(&arguments, node);
        replies.push(reply.map_err(as_execabort)?);
    }
    Ok(Reply::Array(replies))
}
