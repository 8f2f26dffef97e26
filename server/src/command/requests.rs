//! Builds the requests that commands send to the replicas, with their quorums and the reads before conditional writes.

mod one_slot;
mod reads;

use std::collections::BTreeSet;
use std::sync::Arc;

use replica::{
    Answer, Applied, ByteString, Capabilities, CellId, CellKind, Context, Exposure, Failure, Found, Keys, Namespace,
    Operation, Part, PartitionId, Quorum, QuorumKind, Read, Request, Write,
};

use crate::command::direct;
use crate::command::execute::execute_resolved;
use crate::command::limits::{check_cells, check_name, check_value};
use crate::command::spec::flags::Flags;
use crate::command::spec::registry::find;
use crate::command::spec::{Command, KeySpec, PAIRS, effects};
use crate::config::Setting;
use crate::keyspace::dump::Contents;
use crate::keyspace::quorums::Quorums;
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::call::{self, Call, CrossSlot, encode_command};
use crate::request::error::{first_refusal, refusal, refusal_of};
use crate::request::flow::{Finish, Step};
use crate::request::session::{LastWrite, Scope, Session};
use crate::request::short::Short;
use crate::request::via::Via;
use crate::resp::Reply;

pub(super) use one_slot::OneSlotCall;
pub(super) use reads::{
    count_read, forward_read, names_if_missed, notify_misses, read, read_at_once, read_first, read_kind, read_on_keys,
    read_slice, read_then, read_value,
};

pub(super) fn request(session: &Session, node: &Node, key: &[u8], operation: Operation) -> Request {
    request_with(session.scope(), node, key, operation)
}

/// Builds a request that is about a whole partition. The caller sets which.
pub(super) fn partition_request(session: &Session, node: &Node, operation: Operation) -> Request {
    request_with(Scope { database: Namespace::default(), ..session.scope() }, node, b"", operation)
}

/// Builds a request for steps that no longer have the session.
pub(super) fn request_with(scope: Scope, node: &Node, key: &[u8], mut operation: Operation) -> Request {
    if let Operation::Write(Write::Call(call)) | Operation::Read(Read::Call(call)) = &mut operation {
        call::in_database(scope.database, call);
    }
    let config = &node.config;
    let chosen = node.buckets.fill_in(scope.quorums, key);
    let or = |own: Option<u8>, setting: &Setting| own.or(u8::try_from(setting.get()).ok().filter(|n| *n > 0));
    let strict = if config.strict_quorum.get() > 0 { QuorumKind::Strict } else { QuorumKind::Sloppy };
    let kind = chosen.kind.unwrap_or(strict);
    let locality = chosen.locality.unwrap_or_else(|| config.locality());
    let quorum = match operation {
        Operation::Write(_) => {
            let nodes = or(chosen.w, &config.write_quorum);
            Quorum { nodes, owners: chosen.pw, on_disk: chosen.dw, kind, write_back: false, locality }
        }
        _ => {
            let nodes = or(chosen.r, &config.read_quorum);
            Quorum { nodes, owners: chosen.pr, on_disk: None, kind, write_back: chosen.write_back, locality }
        }
    };
    let timeout_ms = chosen.timeout_ms;
    Request {
        quorum,
        timeout_ms,
        ..Request::new(node.slots.partition_in(scope.database, key), scope.database.stored(key), operation)
    }
}

/// Sends requests, and continues with their answers.
pub(super) fn ask(requests: Vec<Request>, then: impl FnOnce(Vec<Answer>, &Arc<Node>) -> Step + 'static) -> Step {
    Step::Ask(requests, Box::new(then))
}

/// Like [`ask`], but replies with the first failure among the answers, if there is one.
pub(super) fn try_ask(requests: Vec<Request>, then: impl FnOnce(Vec<Answer>, &Arc<Node>) -> Step + 'static) -> Step {
    ask(requests, move |answers, node| first_refusal(&answers, node).map_or_else(|| then(answers, node), Step::Reply))
}

/// Sends reads, and replies as the last does, which is a call.
pub(super) fn read_call(reads: Vec<Request>) -> Step {
    try_ask(reads, |answers, _| call::decode_reply(found_in(&answers).last().map_or(&[], |found| &found.said.0)).into())
}

/// Iterates over the answers to reads.
pub(super) fn found_in(answers: &[Answer]) -> impl Iterator<Item = &Found> {
    answers.iter().filter_map(|answer| if let Answer::Found(found) = answer { Some(found) } else { None })
}

pub(super) fn stored_names(keys: &[&[u8]], database: Namespace) -> Vec<Vec<u8>> {
    keys.iter().map(|key| database.stored(key).into_owned()).collect()
}

/// Lets the call in a request use the keys with these stored names and any others, if the node is alone.
pub(super) fn with_cross_slot(mut request: Request, names: &[Vec<u8>], writes: bool, node: &Node) -> Request {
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
pub(super) fn request_at(name: &[u8], scope: Scope, operation: Operation, node: &Node) -> Request {
    let (database, key) = Namespace::split(name);
    let request = request_with(scope, node, key, operation);
    if database == scope.database {
        return request;
    }
    Request { partition: node.slots.partition_in(database, key), key: name.to_vec(), ..request }
}

/// Executes a call atomically on the keys of any slots of a single node. `names` are the stored ones that it declares.
pub(super) fn call_across(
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

/// Extends the default timeout of a step's requests by the time that a script may run.
pub(super) fn with_script_timeout(step: Step, node: &Node) -> Step {
    let mut step = step.expanded();
    if let Step::Ask(requests, _) = &mut step {
        let timeout_ms = u32::try_from(node.config.timeout_ms.get() + node.config.script_ms.get()).ok();
        for request in requests.iter_mut().filter(|request| matches!(request.operation, Operation::Write(_))) {
            request.timeout_ms = request.timeout_ms.or(timeout_ms);
        }
    }
    step.map_next(|next, node| with_script_timeout(next, node))
}

/// Marks a request whose reply exposes only values, and no dots.
pub(super) fn values_only(request: Request) -> Request {
    Request { tells: Exposure::Values, ..request }
}

/// Forwards a command to the coordinator of its keys.
pub(super) fn call(arguments: &Arguments<'_>, session: &Session, node: &Arc<Node>) -> Step {
    find(arguments.get(0))
        .map_or_else(|| Reply::syntax_error().into(), |it| call_resolved(it, arguments, session, node))
}

/// As [`call`], given the command.
pub(super) fn call_resolved(command: &Command, arguments: &Arguments<'_>, session: &Session, node: &Arc<Node>) -> Step {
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
    let keys_checked = keys.iter().try_for_each(|key| check_name(node, key));
    let checked = keys_checked.and_then(|()| arguments.skip(1).try_for_each(|argument| check_value(node, argument)));
    // A script's first argument is its source, not a key.
    let is_script = key_spec == KeySpec::Scripted;
    if let Err(refused) = checked.and_then(|()| if is_script { Ok(()) } else { check_cells(arguments) }) {
        return refused.into();
    }
    // A script may use keys that it has not declared.
    let may_leave_slot = !are_together || (is_script && !node.slots.are_one());
    let is_cross_slot = may_leave_slot && node.is_standalone();
    if !are_together && is_cross_slot {
        node.note_needed_keys(&session.user, keys.iter().map(|key| (session.database, *key)));
    }
    // Permissions were already checked, except for the commands that a script will call.
    let permitted = arguments.on_behalf_of(session.restricted_user().filter(|_| is_script));
    let work = |keys: &mut Keys<'_, '_>| execute_resolved(command, &permitted, keys, node);
    let may_write = command.has(Flags::WRITE);
    // During a move, a script may have to wait for keys and start again.
    let may_restart = is_script && node.slots.is_moving();
    if !may_restart
        && let Some(reply) = direct::call(direct::Call { keys: &keys, is_cross_slot, may_write }, session, node, work)
    {
        return reply.into();
    }
    let encoded = match permitted.restricted_user() {
        Some(user) => Call::Command(arguments.to_kept()).on_behalf_of(user).encode(),
        None => encode_command(arguments),
    };
    if may_leave_slot || may_restart {
        let (names, encode) = (stored_names(&keys, session.database), Box::new(move |_: &_| encoded.clone()));
        let (need, watched) = Default::default();
        return OneSlotCall { names, need, watched, encode, may_write, has_script: is_script }.send(session, node);
    }
    call_on(&keys, first, Write::Call(encoded), &RequestOptions::of(session), node)
}

/// Sends a call that involves only `key` to that key's coordinator.
pub(super) fn call_at(key: &[u8], call: &Call, options: &RequestOptions, node: &Node) -> Step {
    call_on(&[key], key, call.to_write(), options, node)
}

/// Sends a call that involves `keys` to the coordinator of `key`.
pub(super) fn call_on(keys: &[&[u8]], key: &[u8], write: Write, options: &RequestOptions, node: &Node) -> Step {
    let database = options.scope.database;
    call_on_stored(|| stored_names(keys, database), &database.stored(key), write, options, node)
}

/// Like [`call_on`], for keys that may be in different databases. `names` gives their stored names, and `name` is one.
pub(super) fn call_on_stored(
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

fn any_has_conditional_quorum(names: &[Vec<u8>], node: &Node) -> bool {
    names.iter().any(|name| node.has_conditional_quorum(Namespace::split(name).1))
}

/// Makes a call run in a term if any of the keys with these stored names has a conditional quorum. Returns whether it did.
pub(super) fn use_term(request: &mut Request, names: &[Vec<u8>], node: &Node) -> bool {
    let is_used = any_has_conditional_quorum(names, node) && node.peers.all_have(Capabilities::TERMS);
    if is_used {
        call::put_in_term(request);
    }
    is_used
}

/// As [`use_term`], for a call on its request's own key.
pub(super) fn with_term(mut request: Request, node: &Node) -> Request {
    let names = [request.key.clone()];
    use_term(&mut request, &names, node);
    request
}

/// Returns the quorum with which a conditional command first reads its keys, if the client or a bucket chose one.
pub(super) fn pre_read_quorum(chosen: Quorums, node: &Node, key: &[u8]) -> Option<Quorum> {
    let Quorums { r, pr, kind, write_back, .. } = node.buckets.fill_in(chosen, key);
    let is_needed = pr.is_some() || r.is_some_and(|nodes| nodes > 1) || write_back;
    let kind = kind.unwrap_or(QuorumKind::Sloppy);
    is_needed.then_some(Quorum { nodes: r, owners: pr, kind, write_back, ..Quorum::default() })
}

/// A conditional request, whose effect depends on the current values.
pub(super) struct Conditional {
    pub(super) request: Request,
    /// The stored names of the keys that it reads.
    pub(super) keys: Vec<Vec<u8>>,
    /// The quorum for reading them first, if one was chosen.
    pub(super) read_quorum: Option<Quorum>,
}

/// Sends conditional requests, after any reads that they need.
///
/// By default they use the coordinator's copy. With a conditional quorum they run in a term, or beside a node without terms
/// first read from a majority of the owners. If no owner is reachable, a key that is not found may still exist, so they fail.
pub(super) fn send_conditional(calls: Vec<Conditional>, node: &Node, finish: Finish) -> Step {
    let mut requests = Vec::with_capacity(calls.len());
    let mut pre_reads = Vec::new();
    let mut indexes = Vec::new();
    for (index, Conditional { mut request, keys, read_quorum }) in calls.into_iter().enumerate() {
        pre_reads.extend(build_pre_reads(&mut request, &keys, read_quorum, node));
        indexes.resize(pre_reads.len(), index);
        requests.push(request);
    }
    if pre_reads.is_empty() {
        return Step::Ask(requests, finish);
    }
    ask(pre_reads, move |found, node| {
        for (index, answer) in indexes.into_iter().zip(found) {
            if let Some(refused) = require_seen(&mut requests[index], answer, node) {
                return finish(vec![refused; requests.len()], node);
            }
        }
        Step::Ask(requests, finish)
    })
}

/// Requires the request's coordinator, which may change meanwhile, to have all events that the read found. Returns a
/// failure if the request cannot proceed: stand-ins hold only the parts of a collection that were written to them.
fn require_seen(request: &mut Request, answer: Answer, node: &Node) -> Option<Answer> {
    let Answer::Found(found) = answer else { return Some(answer) };
    let has_owner = found.receipt.nodes(Part::Owner).next().is_some();
    if !has_owner && found.kind != Some(CellKind::Value) {
        return Some(no_owner(request.partition, node));
    }
    found.seen.iter().for_each(|seen| request.session.get_or_insert_default().union(seen));
    None
}

/// Returns the answer to a request that needs an owner of the partition when none is reachable.
pub(super) fn no_owner(partition: PartitionId, node: &Node) -> Answer {
    let silent = node.view().replicas(partition).serving.clone();
    Answer::Failed(Failure::NoQuorum { needed: 1, answered: Vec::new(), silent, may_take_effect: false })
}

/// Returns the reads that must precede a conditional request: one for each key, or none.
fn build_pre_reads(request: &mut Request, keys: &[Vec<u8>], reads: Option<Quorum>, node: &Node) -> Vec<Request> {
    let partition = request.partition;
    let locality = request.quorum.locality;
    if use_term(request, keys, node) {
        // The coordinator has caught up with every owner that votes.
        request.quorum.owners = request.quorum.owners.max(reads.and_then(|reads| reads.nodes.max(reads.owners)));
        return Vec::new();
    }
    let needs_majority = any_has_conditional_quorum(keys, node);
    let quorum = if needs_majority {
        // The write quorum must be at least a majority of owners, or the next conditional read could miss it.
        request.quorum.owners = request.quorum.owners.max(request.quorum.nodes.take());
        request.quorum.kind = QuorumKind::Strict;
        let owners = reads.and_then(|reads| reads.nodes.max(reads.owners));
        let write_back = reads.is_some_and(|reads| reads.write_back);
        Quorum { nodes: None, owners, on_disk: None, kind: QuorumKind::Strict, write_back, locality }
    } else {
        let is_blind = matches!(&request.operation, Operation::Write(write) if effects::is_blind(write));
        if is_blind || (reads.is_none() && node.sees_owner(partition)) {
            return Vec::new();
        }
        Quorum { locality, ..reads.unwrap_or_default() }
    };
    let pre_read = |key: &Vec<u8>| Request {
        timeout_ms: request.timeout_ms,
        quorum,
        session: (needs_majority || reads.is_some()).then(Box::default),
        ..Request::new(partition, key.as_slice(), Operation::Read(Read::Summary))
    };
    keys.iter().collect::<BTreeSet<_>>().into_iter().map(pre_read).collect()
}

/// Records the requests on the keys with these stored names as the connection's last write.
pub(super) fn record_last_write(last: &LastWrite, keys: Vec<Vec<u8>>, answers: &[Answer]) {
    let own = |answer: &Answer| match answer {
        Answer::Written(written) => written.own.context.clone(),
        _ => Context::new(),
    };
    let events = keys.into_iter().zip(answers).map(|(key, answer)| (Namespace::split(&key).1.to_vec(), own(answer)));
    last.note(events.collect::<Vec<_>>());
}

/// The parts of a session that a command's later steps need.
#[derive(Clone)]
pub(super) struct RequestOptions {
    pub(super) scope: Scope,
    pub(super) last_write: LastWrite,
}

impl RequestOptions {
    pub(super) fn of(session: &Session) -> Self {
        Self { scope: session.scope(), last_write: session.last_write.clone() }
    }

    /// Replaces the key `to` with a command's result, notifies `event`, and replies with `size`.
    pub(super) fn store(&self, to: &[u8], event: &str, result: Contents, size: usize, node: &Node) -> Step {
        call_at(to, &Call::store(event, to, result), self, node).map_reply(move |reply| match reply {
            Reply::Integer(_) => Reply::count(size),
            refused => refused,
        })
    }
}

pub(super) fn per_partition(session: &Session, node: &Node, operation: &Operation) -> Vec<Request> {
    let at = |partition| Request { partition, ..partition_request(session, node, operation.clone()) };
    PartitionId::all().take(node.slots.partitions().into()).map(at).collect()
}

/// Builds a request for every partition that can hold keys of the session's database.
pub(super) fn per_partition_of_database(session: &Session, node: &Node, operation: &Operation) -> Vec<Request> {
    let at = |partition| Request { partition, ..partition_request(session, node, operation.clone()) };
    PartitionId::all().take(node.slots.partitions_in(session.database).into()).map(at).collect()
}

/// Builds a request for every partition with a quorum of one, so that frequent polls can be answered locally.
pub(super) fn per_partition_r1(session: &Session, node: &Node, operation: &Operation) -> Vec<Request> {
    let mut requests = per_partition(session, node, operation);
    requests.iter_mut().for_each(|request| request.quorum.nodes = Some(1));
    requests
}

/// Adds to a number of the command's key, and replies with the sum. With a conditional quorum no two replies are the same.
#[inline]
pub(super) fn add_integer(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Node>, cell: CellId, by: i64) -> Step {
    let key = arguments.get(1);
    match via {
        Via::Session(session) if node.has_conditional_quorum(key) => call(arguments, session, node),
        via => write(via, node, key, Write::Increment(cell, by), |written| Reply::Integer(written.number.unwrap_or(0))),
    }
}

/// Writes a key, for a reply that exposes no dots.
#[inline]
pub(super) fn write(via: Via<'_>, node: &Node, key: &[u8], write: Write, reply: fn(Applied) -> Reply) -> Step {
    if let Err(refused) = check_name(node, key) {
        return refused.into();
    }
    match via {
        Via::Call(keys) => keys.apply(key, &write).map_or_else(|failure| refusal_of(&failure, node), reply).into(),
        Via::Session(session) => match direct::write(session, node, key, &write, reply) {
            Some(reply) => reply.into(),
            None => send_write(session, node, key, write, reply),
        },
    }
}

fn send_write(session: &Session, node: &Node, key: &[u8], write: Write, reply: fn(Applied) -> Reply) -> Step {
    let write_request = Box::new(values_only(request(session, node, key, Operation::Write(write))));
    Step::Short(write_request, Short::Write(reply, session.last_write.clone()))
}

/// Reads or writes several keys, and builds one reply from the answers unless one is a failure. `on_answers` sees them in
/// any case.
pub(super) fn ask_each<'k>(
    via: Via<'_>,
    node: &Arc<Node>,
    operations: impl Iterator<Item = (&'k [u8], Operation)>,
    on_answers: impl FnOnce(&[Answer], &Node) + 'static,
    reply: impl FnOnce(Vec<Answer>) -> Reply + 'static,
) -> Step {
    let finish = |answers: Vec<Answer>, node: &Arc<Node>| {
        on_answers(&answers, node);
        first_refusal(&answers, node).unwrap_or_else(|| reply(answers))
    };
    match via {
        Via::Call(keys) => {
            let answer = |(key, operation)| match operation {
                Operation::Read(read) => keys.read(key, &read).map_or_else(Answer::Failed, Answer::Found),
                Operation::Write(write) => keys.apply(key, &write).map_or_else(Answer::Failed, |applied| {
                    Answer::Written(replica::Written { changed: applied.changed, ..Default::default() })
                }),
                _ => Answer::Failed(Failure::NotOfOneKey),
            };
            finish(operations.map(answer).collect(), node).into()
        }
        Via::Session(session) => {
            let requests: Vec<_> = operations.map(|(key, operation)| request(session, node, key, operation)).collect();
            let last = session.last_write.clone();
            let keys = requests.iter().map(|request| request.key.clone()).collect();
            Step::ask_all(requests, move |answers, node| {
                record_last_write(&last, keys, &answers);
                finish(answers, node)
            })
        }
    }
}
