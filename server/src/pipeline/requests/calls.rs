//! Sends calls: commands that run as a whole on the coordinator of their keys, so that they read and write atomically.

use std::collections::BTreeSet;
use std::sync::Arc;

use replica::{Answer, ByteString, Namespace, Operation, PartitionId, Read, Request, Write};

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::refusal;
use crate::pipeline::group::call::{self, Call, CrossSlot};
use crate::pipeline::group::result::Short;
use crate::pipeline::group::{Group, Work};
use crate::pipeline::limits::{check_cells, check_name, check_value};
use crate::pipeline::requests::conditional::{
    Conditional, any_has_conditional_quorum, pre_read_quorum, require_majority_if_decision, send_conditional, use_term,
};
use crate::pipeline::requests::{RequestOptions, request_with, stored_names};
use crate::pipeline::session::{Scope, Session};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::find;
use crate::pipeline::spec::route::Uses;
use crate::pipeline::spec::{Command, KeySpec, PAIRS};
use crate::pipeline::step::Step;

/// Forwards a command to the coordinator of its keys.
pub(crate) fn call(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Step {
    let Some(command) = find(arguments.get(0)) else { return Reply::syntax_error().into() };
    call_resolved(command, arguments, session, node)
}

/// As [`call()`], given the command.
pub(crate) fn call_resolved(command: &Command, arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Step {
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
    let is_script = key_spec == KeySpec::Scripted;
    if keys.is_empty() && !is_script {
        return Reply::syntax_error().into();
    }
    if let Err(refused) = check_limits(key_spec, &keys, arguments, node) {
        return refused.into();
    }
    if keys.len() > 1 && node.records_needs() {
        node.note_needed_keys(&session.user, keys.iter().map(|key| (session.database, *key)));
    }
    let runs_check =
        command.route.uses == Uses::Check && node.is_standalone() && !node.buckets.checks_of(keys[0]).is_empty();
    // Permissions were already checked, except for the commands that a script will call.
    let user = if is_script { session.restricted_user() } else { None };
    let group = Group::new(Work::Command(Some(command), arguments.on_behalf_of(user)), &keys);
    Group { may_write: command.has(Flags::WRITE), has_script: is_script || runs_check, is_atomic: true, ..group }
        .send(session, node)
}

/// Checks a command's keys and arguments against the size limits.
#[inline]
fn check_limits(key_spec: KeySpec, keys: &[&[u8]], arguments: &Arguments<'_>, node: &Host) -> Result<(), Reply> {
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
pub(crate) fn call_at(key: &[u8], call: &Call, options: &RequestOptions, node: &Host) -> Step {
    call_on(&[key], key, call.to_write(), options, node)
}

/// Sends a call that involves `keys` to the coordinator of `key`.
pub(crate) fn call_on(keys: &[&[u8]], key: &[u8], write: Write, options: &RequestOptions, node: &Host) -> Step {
    let database = options.scope.database;
    call_on_stored(|| stored_names(keys, database), &database.stored(key), write, options, node)
}

/// Like [`call_on`], for keys that may be in different databases. `names` gives their stored names, and `name` is one.
pub(crate) fn call_on_stored(
    names: impl FnOnce() -> Vec<Vec<u8>>,
    name: &[u8],
    write: Write,
    options: &RequestOptions,
    node: &Host,
) -> Step {
    let mut request = request_at(name, options.scope, Operation::Write(write), node);
    let short = Short::Call(options.last_write.clone());
    let read_quorum = pre_read_quorum(options.scope.quorums, node, Namespace::split(name).1);
    // The common path: without a preliminary read, the keys need not be copied.
    let needs_no_read = read_quorum.is_none() && node.sees_owner(request.partition);
    if needs_no_read && !node.uses_conditional_quorum() && !node.buckets.has_each_side() {
        require_majority_if_decision(&mut request, node);
        return Step::Short(Box::new(request), short);
    }
    let keys = names();
    if needs_no_read && !any_has_conditional_quorum(&keys, node) {
        use_term(&mut request, &keys, node);
        return Step::Short(Box::new(request), short);
    }
    let finish = short.into_finish(&request);
    send_conditional(vec![Conditional { request, keys, read_quorum }], node, finish)
}

/// Lets the call in a request use the keys with these stored names and any others, if the node is alone.
pub(crate) fn with_cross_slot(mut request: Request, names: &[Vec<u8>], writes: bool, node: &Host) -> Request {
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
pub(crate) fn request_at(name: &[u8], scope: Scope, operation: Operation, node: &Host) -> Request {
    let (database, key) = Namespace::split(name);
    let request = request_with(scope, node, key, operation);
    if database == scope.database {
        return request;
    }
    Request { partition: node.slots.partition_in(database, key), key: name.to_vec(), ..request }
}

/// Executes a call atomically on the keys of any slots of a single node. `names` are the stored ones that it declares.
pub(crate) fn call_across(
    names: &[Vec<u8>],
    call: ByteString,
    writes: bool,
    options: &RequestOptions,
    node: &Host,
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
