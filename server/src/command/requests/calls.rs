//! Sends calls: commands that run as a whole on the coordinator of their keys, so that they read and write atomically.

use std::collections::BTreeSet;
use std::sync::Arc;

use replica::{Answer, ByteString, Keys, Namespace, Operation, PartitionId, Read, Request, Write};

use crate::command::direct;
use crate::command::execute::execute_resolved;
use crate::command::limits::{check_cells, check_name, check_value};
use crate::command::requests::conditional::{
    Conditional, any_has_conditional_quorum, pre_read_quorum, send_conditional,
};
use crate::command::requests::{OneSlotCall, RequestOptions, request_with, stored_names};
use crate::command::spec::flags::Flags;
use crate::command::spec::registry::find;
use crate::command::spec::{Command, KeySpec, PAIRS};
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::call::{self, Call, CrossSlot, encode_command};
use crate::request::error::refusal;
use crate::request::flow::Step;
use crate::request::session::{Scope, Session};
use crate::request::short::Short;
use crate::resp::Reply;

/// Forwards a command to the coordinator of its keys.
pub(in crate::command) fn call(arguments: &Arguments<'_>, session: &Session, node: &Arc<Node>) -> Step {
    let Some(command) = find(arguments.get(0)) else { return Reply::syntax_error().into() };
    call_resolved(command, arguments, session, node)
}

/// As [`call()`], given the command.
pub(in crate::command) fn call_resolved(
    command: &Command,
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Arc<Node>,
) -> Step {
    let key_spec = command.keys;
    // In an incomplete list of pairs, the keys cannot be identified.
    if key_spec == PAIRS && arguments.len().is_multiple_of(2) {
        return Reply::wrong_number_of_arguments(&arguments.text(0).to_ascii_lowercase()).into();
    }
    let keys = match key_spec.of(arguments) {
        Ok(keys) => keys,
        Err(refused) => return refused.into(),
    };
    // A script without keys may run anywhere.
    let first = match keys.first() {
        Some(first) => first,
        None if key_spec == KeySpec::Scripted => &&b""[..],
        None => return Reply::syntax_error().into(),
    };
    let are_together = node.slots.are_together_in(session.database, keys.iter().copied());
    if let Err(refused) = check_limits(key_spec, &keys, arguments, node) {
        return refused.into();
    }

    let is_script = key_spec == KeySpec::Scripted;
    // A script may use keys that it has not declared.
    let is_checked_push = || command.name == "DOT.PUSH" && !node.buckets.checks_of(arguments.get(1)).is_empty();
    let runs_script = is_script || (node.is_standalone() && is_checked_push());
    let may_leave_slot = !are_together || (runs_script && !node.slots.are_one());
    let is_cross_slot = may_leave_slot && node.is_standalone();
    if keys.len() > 1 && node.records_needs() {
        node.note_needed_keys(&session.user, keys.iter().map(|key| (session.database, *key)));
    }
    // Permissions were already checked, except for the commands that a script will call.
    let user = if is_script { session.restricted_user() } else { None };
    let permitted = arguments.on_behalf_of(user);
    let work = |keys: &mut Keys<'_, '_>| execute_resolved(command, &permitted, keys, node);
    let may_write = command.has(Flags::WRITE);
    // During a move, a script may have to wait for keys and start again.
    let may_restart = is_script && node.slots.is_moving();
    if !may_restart
        && let Some(reply) = direct::call(direct::Call { keys: &keys, is_cross_slot, may_write }, session, node, work)
    {
        return reply.into();
    }

    // The direct route has not taken the command, so it travels in a request.
    let encoded = match permitted.restricted_user() {
        Some(user) => Call::Command(arguments.to_kept()).on_behalf_of(user).encode(),
        None => encode_command(arguments),
    };
    if may_leave_slot || may_restart {
        let call = OneSlotCall {
            fallback: None,
            names: stored_names(&keys, session.database),
            encode: Box::new(move |_: &_| encoded.clone()),
            need: Default::default(),
            watched: Default::default(),
            may_write,
            has_script: runs_script,
        };
        return call.send(session, node);
    }
    call_on(&keys, first, Write::Call(encoded), &RequestOptions::of(session), node)
}

/// Checks a command's keys and arguments against the size limits.
#[inline]
fn check_limits(key_spec: KeySpec, keys: &[&[u8]], arguments: &Arguments<'_>, node: &Node) -> Result<(), Reply> {
    for key in keys {
        check_name(node, key)?;
    }
    for argument in arguments.skip(1) {
        check_value(node, argument)?;
    }
    // A script's first argument is its source, not a key.
    if key_spec != KeySpec::Scripted {
        check_cells(arguments)?;
    }
    Ok(())
}

/// Sends a call that involves only `key` to that key's coordinator.
pub(in crate::command) fn call_at(key: &[u8], call: &Call, options: &RequestOptions, node: &Node) -> Step {
    call_on(&[key], key, call.to_write(), options, node)
}

/// Sends a call that involves `keys` to the coordinator of `key`.
pub(in crate::command) fn call_on(
    keys: &[&[u8]],
    key: &[u8],
    write: Write,
    options: &RequestOptions,
    node: &Node,
) -> Step {
    let database = options.scope.database;
    call_on_stored(|| stored_names(keys, database), &database.stored(key), write, options, node)
}

/// Like [`call_on`], for keys that may be in different databases. `names` gives their stored names, and `name` is one.
pub(in crate::command) fn call_on_stored(
    names: impl FnOnce() -> Vec<Vec<u8>>,
    name: &[u8],
    write: Write,
    options: &RequestOptions,
    node: &Node,
) -> Step {
    let request = request_at(name, options.scope, Operation::Write(write), node);
    let short = Short::Call(options.last_write.clone());
    let read_quorum = pre_read_quorum(options.scope.quorums, node, Namespace::split(name).1);
    // The common path: without a preliminary read, the keys need not be copied.
    let needs_no_read = read_quorum.is_none() && node.sees_owner(request.partition);
    if needs_no_read && !node.uses_conditional_quorum() {
        return Step::Short(Box::new(request), short);
    }
    let keys = names();
    if needs_no_read && !any_has_conditional_quorum(&keys, node) {
        return Step::Short(Box::new(request), short);
    }
    let finish = short.into_finish(&request);
    send_conditional(vec![Conditional { request, keys, read_quorum }], node, finish)
}

/// Lets the call in a request use the keys with these stored names and any others, if the node is alone.
pub(in crate::command) fn with_cross_slot(
    mut request: Request,
    names: &[Vec<u8>],
    writes: bool,
    node: &Node,
) -> Request {
    if let Operation::Write(Write::Call(call)) | Operation::Read(Read::Call(call)) = &request.operation {
        let others: BTreeSet<PartitionId> = names.iter().map(|name| node.slots.partition_of_stored(name)).collect();
        let partitions =
            [request.partition].into_iter().chain(others.into_iter().filter(|it| *it != request.partition));
        request.operation =
            CrossSlot { partitions: partitions.collect(), may_write: writes, call: &call.0 }.to_operation();
    }
    request
}

/// Builds the request of a call that goes to the coordinator of the key with this stored name. The call starts in the
/// scope's database, which need not be the key's.
pub(in crate::command) fn request_at(name: &[u8], scope: Scope, operation: Operation, node: &Node) -> Request {
    let (database, key) = Namespace::split(name);
    let request = request_with(scope, node, key, operation);
    if database == scope.database {
        return request;
    }
    Request { partition: node.slots.partition_in(database, key), key: name.to_vec(), ..request }
}

/// Executes a call atomically on the keys of any slots of a single node. `names` are the stored ones that it declares.
pub(in crate::command) fn call_across(
    names: &[Vec<u8>],
    call: ByteString,
    writes: bool,
    options: &RequestOptions,
    node: &Node,
) -> Step {
    let operation = if writes { Operation::Write(Write::Call(call)) } else { Operation::Read(Read::Call(call)) };
    let call_request = request_at(names.first().map_or(&[], Vec::as_slice), options.scope, operation, node);
    let last = options.last_write.clone();
    Step::ask_one(with_cross_slot(call_request, names, writes, node), move |answer, node| match answer {
        Answer::Written(written) => {
            let (reply, first) = call::decode_reply_and_key(&written.said.0);
            last.note([(Namespace::split(first).1.to_vec(), written.own.context)]);
            reply.into()
        }
        other => refusal(&other, node).into(),
    })
}

/// Extends the default timeout of a step's requests by the time that a script may run, for coordinators of earlier
/// releases. The others say when they are busy.
pub(in crate::command) fn with_script_timeout(step: Step, node: &Node) -> Step {
    if node.peers.all_have(replica::Capabilities::BUSY_NOTICES) {
        return step;
    }
    let mut step = step.expanded();
    if let Step::Ask(requests, _) = &mut step {
        let timeout_ms = u32::try_from(node.config.timeout_ms.get() + node.config.script_ms.get()).ok();
        for request in requests.iter_mut().filter(|request| matches!(request.operation, Operation::Write(_))) {
            request.timeout_ms = request.timeout_ms.or(timeout_ms);
        }
    }
    step.map_next(|next, node| with_script_timeout(next, node))
}
