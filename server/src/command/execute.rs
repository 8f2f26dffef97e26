//! Executes a command on the keys of a call: on its coordinator, or on the direct route.

use std::sync::Arc;

use replica::{Failure, Keys, PartitionId};

use crate::command::limits::check_length;
use crate::command::reach::{reach_key, unmet, unnamed_keys};
use crate::command::spec::flags::Flags;
use crate::command::spec::registry::{inner_of, reentry, resolve};
use crate::command::spec::{Command, Handler, KeySpec, keyless_error};
use crate::command::{authorize, events};
use crate::config::MAX_NAME_BYTES;
use crate::keyspace::slots::rules::ONLY_SLOT;
use crate::node::Node;
use crate::node::cross_slot::Need;
use crate::request::arguments::Arguments;
use crate::request::flow::Step;
use crate::request::session::Session;
use crate::request::via::{OpenCall, Via};
use crate::resp::Reply;

/// Executes one command on the keys of a partition, alone or as part of a transaction or script.
///
/// # Errors
/// The store failed, the call exceeded its memory limit, or a script was stopped. The batch must be rolled back.
pub(super) fn execute_command(
    arguments: &Arguments<'_>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Node>,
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
pub(super) fn execute_resolved(
    command: &Command,
    arguments: &Arguments<'_>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Node>,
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
    if command.has(Flags::WRITE) && key_names.iter().any(|key| node.slots.is_bucket_closed(key)) {
        return Ok(Reply::error("TRYAGAIN the bucket of this key is changing its slot"));
    }
    // Handlers take dots and clocks from the current partition.
    if keys.has_all_partitions()
        && let Some(first) = key_names.first()
    {
        keys.enter(node.slots.partition_in(database, first))?;
    }
    let held_bytes = keys.charged_bytes();
    let reply = events::around(command, arguments, keys, |keys| run_handler(command.handler, arguments, keys, node))?;
    // What the command read is freed by now. Its reply is held until the call ends.
    keys.set_charged_bytes(held_bytes + reply.size_bytes())?;
    Ok(reply)
}

#[inline]
fn run_handler(
    handler: Handler,
    arguments: &Arguments<'_>,
    keys: &mut Keys<'_, '_>,
    node: &Arc<Node>,
) -> Result<Reply, Failure> {
    let step = match handler {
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
    run_steps(step, keys, node)
}

/// Drives a handler's steps to the end, answering its requests from the local keys.
fn run_steps(mut step: Step, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Result<Reply, Failure> {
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
        let mut answers = Vec::with_capacity(requests.len());
        for request in requests {
            answers.push((reentry().answer)(&request, keys, node)?);
        }
        step = finish(answers, node);
    }
}
