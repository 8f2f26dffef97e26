//! Builds the requests that commands send to the replicas, with their partitions and quorums.
//!
//! A `SET` without options enters at [`write()`]. A command that must read and write atomically enters at [`call()`].

mod calls;
mod conditional;
pub(crate) mod joined;
mod reads;
pub(crate) mod rounds;

use std::sync::Arc;

use replica::{
    Answer, Applied, CellId, Context, Exposure, Failure, Found, Namespace, Operation, PartitionId, Quorum, QuorumKind,
    Read, Request, Write,
};

use crate::base::config::Setting;
use crate::base::resp::Reply;
use crate::cluster::quorums::Quorums;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{first_refusal, refusal_of};
use crate::pipeline::group::call::{self, Call};
use crate::pipeline::group::dump::Contents;
use crate::pipeline::group::{Group, Work};
use crate::pipeline::limits::check_name;
use crate::pipeline::session::{LastWrite, Scope, Session};
use crate::pipeline::step::Step;
use crate::pipeline::via::{CallKeys, Via};

pub(crate) use calls::{
    call, call_across, call_at, call_on, call_on_stored, call_resolved, request_at, with_cross_slot,
};
pub(crate) use conditional::{Conditional, no_owner, pre_read_quorum, send_conditional, use_term, with_term};
pub(crate) use reads::{
    Indexes, Listing, count_read, forward_read, names_if_missed, notify_misses, read, read_at_once, read_first,
    read_kind, read_on_keys, read_slice, read_then, read_value,
};

/// Writes a key, for a reply that exposes no dots.
#[inline]
pub(crate) fn write(via: Via<'_>, node: &Arc<Host>, key: &[u8], write: Write, reply: fn(Applied) -> Reply) -> Step {
    if let Err(refused) = check_name(node, key) {
        return refused.into();
    }
    match via {
        // Inside a call, such as a script or a transaction, the keys are at hand.
        Via::Call(keys) => match keys.apply(key, &write) {
            Ok(applied) => reply(applied).into(),
            Err(failure) => refusal_of(&failure, node).into(),
        },
        Via::Session(session) => write_for_client(session, node, key, write, reply),
    }
}

#[inline(never)]
fn write_for_client(
    session: &Session,
    node: &Arc<Host>,
    key: &[u8],
    write: Write,
    reply: fn(Applied) -> Reply,
) -> Step {
    Group { may_write: true, ..Group::new(Work::Write(key, write, reply), &[key]) }.send(session, node)
}

/// Builds the request for an operation on a key, with the key's partition and the session's quorums.
pub(crate) fn request(session: &Session, node: &Host, key: &[u8], operation: Operation) -> Request {
    request_with(session.scope(), node, key, operation)
}

/// Builds a request that is about a whole partition. The caller sets which.
pub(crate) fn partition_request(session: &Session, node: &Host, operation: Operation) -> Request {
    request_with(Scope { database: Namespace::default(), ..session.scope() }, node, b"", operation)
}

/// Builds a request for steps that no longer have the session.
pub(crate) fn request_with(scope: Scope, node: &Host, key: &[u8], mut operation: Operation) -> Request {
    if let Operation::Write(Write::Call(call)) | Operation::Read(Read::Call(call)) = &mut operation {
        call::in_database(scope.database, call);
    }
    // The client's choice comes first, then that of the key's bucket, and then the node's settings.
    let chosen = node.buckets.fill_in(scope.quorums, key);
    let quorum = match operation {
        Operation::Write(_) => {
            let nodes = chosen_or_setting(chosen.w, &node.config.write_quorum);
            Quorum { nodes, owners: chosen.pw, on_disk: chosen.dw, write_back: false, ..read_quorum(chosen, node) }
        }
        _ => read_quorum(chosen, node),
    };
    let partition = node.slots.partition_in(scope.database, key);
    let name = scope.database.stored(key);
    let author = scope.author.filter(|_| may_add_to_history(&name, &operation, node));
    Request { quorum, timeout_ms: chosen.timeout_ms, author, ..Request::new(partition, name, operation) }
}

/// Returns whether a request may write to a `HISTORY` bucket. Only such a request names its user.
fn may_add_to_history(name: &[u8], operation: &Operation, node: &Host) -> bool {
    let rules = &node.buckets.history_rules;
    match operation {
        Operation::Write(Write::Call(_) | Write::Clear | Write::ClearNamespace(_)) => rules.keeps_writes(),
        Operation::Write(_) => rules.keeps_writes_of(name),
        _ => false,
    }
}

/// Returns the quorum of a read for which neither the client nor a bucket has chosen anything.
pub(crate) fn default_read_quorum(node: &Host) -> Quorum {
    read_quorum(Quorums::default(), node)
}

#[inline]
fn read_quorum(chosen: Quorums, node: &Host) -> Quorum {
    let config = &node.config;
    let default_kind = if config.strict_quorum.get() > 0 { QuorumKind::Strict } else { QuorumKind::Sloppy };
    Quorum {
        nodes: chosen_or_setting(chosen.r, &config.read_quorum),
        owners: chosen.pr,
        on_disk: None,
        kind: chosen.kind.unwrap_or(default_kind),
        write_back: chosen.write_back,
        locality: chosen.locality.unwrap_or_else(|| config.locality()),
    }
}

/// Returns the number of nodes in a quorum. A setting of 0 leaves it to the core.
#[inline]
fn chosen_or_setting(chosen: Option<u8>, setting: &Setting) -> Option<u8> {
    if chosen.is_some() {
        return chosen;
    }
    match u8::try_from(setting.get()) {
        Ok(0) | Err(_) => None,
        Ok(nodes) => Some(nodes),
    }
}

/// Sends requests, and continues with their answers.
pub(crate) fn ask(requests: Vec<Request>, then: impl FnOnce(Vec<Answer>, &Arc<Host>) -> Step + 'static) -> Step {
    Step::Ask(requests, Box::new(then))
}

/// Like [`ask`], but replies with the first failure among the answers, if there is one.
pub(crate) fn try_ask(requests: Vec<Request>, then: impl FnOnce(Vec<Answer>, &Arc<Host>) -> Step + 'static) -> Step {
    ask(requests, move |answers, node| match first_refusal(&answers, node) {
        Some(refused) => Step::Reply(refused),
        None => then(answers, node),
    })
}

/// Sends reads, and replies as the last does, which is a call.
pub(super) fn read_call(reads: Vec<Request>) -> Step {
    try_ask(reads, |answers, _| {
        let encoded: &[u8] = match found_in(&answers).last() {
            Some(found) => &found.said.0,
            None => &[],
        };
        call::decode_reply(encoded).into()
    })
}

/// Iterates over the answers to reads.
pub(crate) fn found_in(answers: &[Answer]) -> impl Iterator<Item = &Found> {
    answers.iter().filter_map(|answer| if let Answer::Found(found) = answer { Some(found) } else { None })
}

pub(super) fn stored_names(keys: &[&[u8]], database: Namespace) -> Vec<Vec<u8>> {
    keys.iter().map(|key| database.stored(key).into_owned()).collect()
}

/// Marks a request whose reply exposes only values, and no dots.
pub(crate) fn values_only(request: Request) -> Request {
    Request { tells: Exposure::Values, ..request }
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
pub(crate) struct RequestOptions {
    pub(crate) scope: Scope,
    pub(crate) last_write: LastWrite,
}

impl RequestOptions {
    pub(crate) fn of(session: &Session) -> Self {
        Self { scope: session.scope(), last_write: session.last_write.clone() }
    }

    /// Replaces the key `to` with a command's result, notifies `event`, and replies with `size`.
    pub(crate) fn store(&self, to: &[u8], event: &str, result: Contents, size: usize, node: &Host) -> Step {
        call_at(to, &Call::store(event, to, result), self, node).map_reply(move |reply| match reply {
            Reply::Integer(_) => Reply::count(size),
            refused => refused,
        })
    }
}

pub(crate) fn per_partition(session: &Session, node: &Host, operation: &Operation) -> Vec<Request> {
    let at = |partition| Request { partition, ..partition_request(session, node, operation.clone()) };
    PartitionId::all().take(node.slots.partitions().into()).map(at).collect()
}

/// Builds a request for every partition that can hold keys of the session's database.
pub(crate) fn per_partition_of_database(session: &Session, node: &Host, operation: &Operation) -> Vec<Request> {
    let at = |partition| Request { partition, ..partition_request(session, node, operation.clone()) };
    PartitionId::all().take(node.slots.partitions_in(session.database).into()).map(at).collect()
}

/// Builds a request for every partition with a quorum of one, so that frequent polls can be answered locally.
pub(crate) fn per_partition_r1(session: &Session, node: &Host, operation: &Operation) -> Vec<Request> {
    let mut requests = per_partition(session, node, operation);
    for request in &mut requests {
        request.quorum.nodes = Some(1);
    }
    requests
}

/// Adds to a number of the command's key, and replies with the sum. With a conditional quorum no two replies are the same.
#[inline]
pub(crate) fn add_integer(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>, cell: CellId, by: i64) -> Step {
    let key = arguments.get(1);
    match via {
        Via::Session(session) if node.has_conditional_quorum(key) => call(arguments, session, node),
        via => write(via, node, key, Write::Increment(cell, by), |written| Reply::Integer(written.number.unwrap_or(0))),
    }
}

/// Reads or writes several keys, and builds one reply from the answers unless one is a failure. `on_answers` sees them in
/// any case.
pub(crate) fn ask_each<'k>(
    via: Via<'_>,
    node: &Arc<Host>,
    operations: impl Iterator<Item = (&'k [u8], Operation)>,
    on_answers: impl FnOnce(&[Answer], &Host) + 'static,
    reply: impl FnOnce(Vec<Answer>) -> Reply + 'static,
) -> Step {
    let finish = |answers: Vec<Answer>, node: &Arc<Host>| {
        on_answers(&answers, node);
        first_refusal(&answers, node).unwrap_or_else(|| reply(answers))
    };
    match via {
        Via::Call(keys) => {
            let answers = operations.map(|(key, operation)| answer_in_call(keys, key, operation)).collect();
            finish(answers, node).into()
        }
        Via::Session(session) => {
            let requests: Vec<_> = operations.map(|(key, operation)| request(session, node, key, operation)).collect();
            let last = session.last_write.clone();
            let writes = requests.iter().any(|request| matches!(request.operation, Operation::Write(_)));
            let keys = if writes { requests.iter().map(|request| request.key.clone()).collect() } else { Vec::new() };
            Step::ask_all(requests, move |answers, node| {
                record_last_write(&last, keys, &answers);
                finish(answers, node)
            })
        }
    }
}

/// Executes an operation inside a call, and gives its result the form of an answer.
#[inline]
fn answer_in_call(keys: &mut dyn CallKeys, key: &[u8], operation: Operation) -> Answer {
    match operation {
        Operation::Read(read) => match keys.read(key, &read) {
            Ok(found) => Answer::Found(found),
            Err(failure) => Answer::Failed(failure),
        },
        Operation::Write(write) => match keys.apply(key, &write) {
            Ok(applied) => Answer::Written(replica::Written { changed: applied.changed, ..Default::default() }),
            Err(failure) => Answer::Failed(failure),
        },
        _ => Answer::Failed(Failure::NotOfOneKey),
    }
}
