//! What commands ask of the replicas, and what they refuse to ask.

use std::collections::BTreeSet;
use std::sync::Arc;

use replica::{
    Answer, CellId, CellKind, Context, Exposure, Failure, Found, Operation, Part, PartitionId, Quorum, QuorumKind,
    Read, Request, Write, Written,
};

use crate::command::limits::{check_cells, check_name, check_value};
use crate::command::spec::on_connection;
use crate::command::spec::registry::find;
use crate::command::spec::{Command, KeySpec, NO_KEYS, OnCoordinator, PAIRS, effects};
use crate::config::Setting;
use crate::keyspace::quorums::Quorums;
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::call::{self, Call, encode_command};
use crate::request::error::refusal;
use crate::request::session::{LastWrite, Session};
use crate::request::step::{Finish, Step};
use crate::resp::Reply;

pub(super) fn request(session: &Session, node: &Node, key: &[u8], operation: Operation) -> Request {
    request_with(session.quorums, node, key, operation)
}

/// A request with these quorums, once the session is out of reach.
pub(super) fn request_with(chosen: Quorums, node: &Node, key: &[u8], operation: Operation) -> Request {
    let (config, chosen) = (&node.config, node.buckets.fill_in(chosen, key));
    let or = |own: Option<u8>, setting: &Setting| own.or(u8::try_from(setting.get()).ok().filter(|n| *n > 0));
    let strict = if config.strict_quorum.get() > 0 { QuorumKind::Strict } else { QuorumKind::Sloppy };
    let kind = chosen.kind.unwrap_or(strict);
    let quorum = match operation {
        Operation::Write(_) => {
            let nodes = or(chosen.w, &config.write_quorum);
            Quorum { nodes, owners: chosen.pw, on_disk: chosen.dw, kind, write_back: false }
        }
        _ => {
            let nodes = or(chosen.r, &config.read_quorum);
            Quorum { nodes, owners: chosen.pr, on_disk: None, kind, write_back: chosen.write_back }
        }
    };
    let timeout_ms = chosen.timeout_ms;
    Request { quorum, timeout_ms, ..Request::new(node.slots.partition_of(key), key, operation) }
}

/// A request of which the client is told values only.
pub(super) fn of_values(request: Request) -> Request {
    Request { tells: Exposure::Values, ..request }
}

/// Has a command carried out where its keys are coordinated.
pub(super) fn call(arguments: &Arguments<'_>, session: &Session, node: &Arc<Node>) -> Step {
    let places = find(arguments.get(0)).map_or(NO_KEYS, |command| command.keys);
    // Of a pair without its end the key might be anything.
    if places == PAIRS && arguments.len().is_multiple_of(2) {
        return Reply::wrong_number_of_arguments(&arguments.text(0).to_ascii_lowercase()).into();
    }
    let keys = match places.of(arguments) {
        Ok(keys) => keys,
        Err(refused) => return refused.into(),
    };
    // A script without keys may run anywhere.
    let first = match keys.first() {
        Some(first) => first,
        None if places == KeySpec::Scripted => &&b""[..],
        None => return Reply::syntax_error().into(),
    };
    if !node.slots.are_together(keys.iter().copied()) {
        return Reply::cross_slot().into();
    }
    let named = keys.iter().try_for_each(|key| check_name(node, key));
    let all = named.and_then(|()| arguments.skip(1).try_for_each(|argument| check_value(node, argument)));
    // What stands in the first place of a script's call is its text.
    let is_script = places == KeySpec::Scripted;
    match all.and_then(|()| if is_script { Ok(()) } else { check_cells(arguments) }) {
        Ok(()) => {
            // What is permitted has been looked at, but for what a script will do.
            let what = if is_script {
                Call::Command(arguments.to_kept()).on_behalf_of(&session.user).to_write()
            } else {
                Write::Call(encode_command(arguments))
            };
            call_on(&keys, first, what, &RequestOptions::of(session), node)
        }
        Err(refused) => refused.into(),
    }
}

/// Has a command of one key that only looks carried out where the key is coordinated, on what enough owners have
/// together: what the key has need not travel.
pub(super) fn look(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    look_at(arguments.get(1), arguments, session, node)
}

/// The same of one whose key stands elsewhere.
pub(super) fn look_at(key: &[u8], arguments: &Arguments<'_>, session: &Session, node: &Arc<Node>) -> Step {
    let reads = Read::Call(encode_command(arguments));
    read(session, node, key, reads, |found| call::said(&found.said.0))
}

/// Has a call carried out where a key is coordinated, that looks at no other.
pub(super) fn call_at(key: &[u8], what: &Call, asker: &RequestOptions, node: &Node) -> Step {
    call_on(&[key], key, what.to_write(), asker, node)
}

/// The same, looking at these keys.
pub(super) fn call_on(keys: &[&[u8]], key: &[u8], what: Write, asker: &RequestOptions, node: &Node) -> Step {
    let (last, noted) = (asker.last_write.clone(), key.to_vec());
    let asked = request_with(asker.quorums, node, key, Operation::Write(what));
    let finish: Finish = Box::new(move |answers, node| match answers.into_iter().next() {
        Some(Answer::Written(written)) => {
            last.note([(noted, written.own.context)]);
            call::said(&written.said.0).into()
        }
        Some(other) => refusal(&other, node).into(),
        None => Reply::Null.into(),
    });
    let reads = reads_first(asker.quorums, node, key);
    // Most commands come this way: what need not be asked first is not copied.
    match node.config.conditional_quorum.get() {
        0 if reads.is_none() && node.sees_owner(asked.partition) => Step::Ask(vec![asked], finish),
        _ => decide(vec![Deciding { asked, keys: keys.iter().map(|key| key.to_vec()).collect(), reads }], node, finish),
    }
}

/// With how many nodes its keys are read before a command that reads and writes is carried out by one of them, if somebody
/// has chosen that.
pub(super) fn reads_first(chosen: Quorums, node: &Node, key: &[u8]) -> Option<Quorum> {
    let Quorums { r, pr, kind, write_back, .. } = node.buckets.fill_in(chosen, key);
    let wants = pr.is_some() || r.is_some_and(|nodes| nodes > 1) || write_back;
    let kind = kind.unwrap_or(QuorumKind::Sloppy);
    wants.then_some(Quorum { nodes: r, owners: pr, on_disk: None, kind, write_back })
}

/// A request that decides by what is there.
pub(super) struct Deciding {
    pub(super) asked: Request,
    /// The keys it looks at.
    pub(super) keys: Vec<Vec<u8>>,
    /// With how many nodes, if that was chosen.
    pub(super) reads: Option<Quorum>,
}

/// Carries out what decides by what is there: by what its coordinator has; or, if `conditional-quorum` says so, by what a
/// majority of the owners have together, and not at all without them. Where no owner answers, what is not found may be there
/// all the same: then it decides nothing.
pub(super) fn decide(deciding: Vec<Deciding>, node: &Node, finish: Finish) -> Step {
    let (mut requests, mut looks, mut of) = (Vec::with_capacity(deciding.len()), Vec::new(), Vec::new());
    for (place, Deciding { mut asked, keys, reads }) in deciding.into_iter().enumerate() {
        let only_adds = matches!(&asked.operation, Operation::Write(write) if effects::only_adds(write));
        looks.extend(look_first(&mut asked, &keys, (only_adds, reads), node));
        of.resize(looks.len(), place);
        requests.push(asked);
    }
    if looks.is_empty() {
        return Step::Ask(requests, finish);
    }
    Step::Ask(
        looks,
        Box::new(move |found, node| {
            for (place, answer) in of.into_iter().zip(found) {
                if let Some(refused) = know(&mut requests[place], answer, node) {
                    return finish(vec![refused; requests.len()], node);
                }
            }
            Step::Ask(requests, finish)
        }),
    )
}

/// Whoever carries the request out has to know all that was found, be it another one by then. Gives back why it cannot be
/// decided, if it is so: of a collection, those that stand in for its owners know only what they were told.
fn know(asked: &mut Request, answer: Answer, node: &Node) -> Option<Answer> {
    let Answer::Found(found) = answer else { return Some(answer) };
    let is_of_owners = found.receipt.nodes(Part::Owner).next().is_some();
    if !is_of_owners && found.kind != Some(CellKind::Value) {
        return Some(no_owner(asked.partition, node));
    }
    found.seen.iter().for_each(|seen| asked.session.get_or_insert_default().union(seen));
    None
}

/// The answer to a request that needs an owner of the partition, when none is in reach.
pub(super) fn no_owner(partition: PartitionId, node: &Node) -> Answer {
    let silent = node.view().replicas(partition).serving.clone();
    Answer::Failed(Failure::NoQuorum { needed: 1, answered: Vec::new(), silent, may_take_effect: false })
}

/// What has to be asked of the owners before a request that decides by what is there, if anything has: one question for
/// each key.
fn look_first(
    asked: &mut Request,
    keys: &[Vec<u8>],
    (only_adds, reads): (bool, Option<Quorum>),
    node: &Node,
) -> Vec<Request> {
    let keys: BTreeSet<&Vec<u8>> = keys.iter().collect();
    let partition = asked.partition;
    if node.config.conditional_quorum.get() == 0 {
        let reads = reads.filter(|_| !only_adds);
        let is_known = only_adds || (reads.is_none() && node.sees_owner(partition));
        let look = |key: &Vec<u8>| {
            let asks = Request::new(partition, key.as_slice(), Operation::Read(Read::Summary));
            let session = reads.map(|_| Box::default());
            Request { timeout_ms: asked.timeout_ms, quorum: reads.unwrap_or(asks.quorum), session, ..asks }
        };
        return keys.into_iter().filter(|_| !is_known).map(look).collect();
    }
    // As many owners as were to hold it, and a majority at least: fewer would be missed by the next who asks.
    asked.quorum.owners = asked.quorum.owners.max(asked.quorum.nodes.take());
    asked.quorum.kind = QuorumKind::Strict;
    let quorum = Quorum {
        nodes: None,
        owners: reads.and_then(|reads| reads.nodes.max(reads.owners)),
        on_disk: None,
        kind: QuorumKind::Strict,
        write_back: reads.is_some_and(|reads| reads.write_back),
    };
    let look = |key: &Vec<u8>| Request {
        timeout_ms: asked.timeout_ms,
        quorum,
        session: Some(Box::default()),
        ..Request::new(partition, key.as_slice(), Operation::Read(Read::Summary))
    };
    keys.into_iter().map(look).collect()
}

/// Notes what several requests have written.
pub(super) fn note_all(last: &LastWrite, keys: Vec<Vec<u8>>, answers: &[Answer]) {
    let own = |answer: &Answer| match answer {
        Answer::Written(written) => written.own.context.clone(),
        _ => Context::new(),
    };
    last.note(keys.into_iter().zip(answers).map(|(key, answer)| (key, own(answer))).collect::<Vec<_>>());
}

/// What of a session a command needs that goes on when the session is out of reach.
#[derive(Clone)]
pub(super) struct RequestOptions {
    pub(super) quorums: Quorums,
    pub(super) last_write: LastWrite,
}

impl RequestOptions {
    pub(super) fn of(session: &Session) -> Self {
        Self { quorums: session.quorums, last_write: session.last_write.clone() }
    }
}

pub(super) fn everywhere(session: &Session, node: &Node, operation: &Operation) -> Vec<Request> {
    let at = |partition| Request { partition, ..request(session, node, b"", operation.clone()) };
    PartitionId::all().take(node.slots.partitions().into()).map(at).collect()
}

/// The same for whoever asks again and again: what this node has of a partition will do.
pub(super) fn everywhere_nearby(session: &Session, node: &Node, operation: &Operation) -> Vec<Request> {
    let mut requests = everywhere(session, node, operation);
    requests.iter_mut().for_each(|request| request.quorum.nodes = Some(1));
    requests
}

pub(super) fn write(session: &Session, node: &Node, key: &[u8], write: Write, reply: fn(Written) -> Reply) -> Step {
    if let Err(refused) = check_name(node, key) {
        return refused.into();
    }
    let (last, noted) = (session.last_write.clone(), key.to_vec());
    let asked = of_values(request(session, node, key, Operation::Write(write)));
    Step::ask_one(asked, move |answer, node| match answer {
        Answer::Written(mut written) => {
            last.note([(noted, std::mem::take(&mut written.own.context))]);
            reply(written).into()
        }
        other => refusal(&other, node).into(),
    })
}

pub(super) fn read(
    session: &Session,
    node: &Node,
    key: &[u8],
    read: Read,
    reply: impl FnOnce(Found) -> Reply + 'static,
) -> Step {
    ask(request(session, node, key, Operation::Read(read)), node, reply)
}

fn ask(asked: Request, node: &Node, reply: impl FnOnce(Found) -> Reply + 'static) -> Step {
    ask_then(asked, node, move |found, _| reply(found).into())
}

/// Reads, and goes on with what is found.
pub(super) fn ask_then(asked: Request, node: &Node, then: impl FnOnce(Found, &Arc<Node>) -> Step + 'static) -> Step {
    if let Err(refused) = check_name(node, &asked.key) {
        return refused.into();
    }
    let missed = node.notifications.if_missed(&asked.key);
    Step::ask_one(asked, move |answer, node| match answer {
        Answer::Found(found) => {
            node.stats.read(found.kind.is_some());
            if let Some(key) = missed.filter(|_| found.kind.is_none()) {
                node.notifications.tell("keymiss", &key, node);
            }
            then(found, node)
        }
        other => refusal(&other, node).into(),
    })
}

/// Counts what reads have found, and tells of the keys that they have not, should somebody want to know: only then are
/// there any.
pub(super) fn tell_missed<'a>(keys: &[Vec<u8>], answers: impl IntoIterator<Item = &'a Answer>, node: &Node) {
    for (place, answer) in answers.into_iter().enumerate() {
        let Answer::Found(found) = answer else { continue };
        node.stats.read(found.kind.is_some());
        if let Some(key) = keys.get(place).filter(|_| found.kind.is_none()) {
            node.notifications.tell("keymiss", key, node);
        }
    }
}

/// A read that makes sense for one type of key only, and of which the client is told values: neither a dot nor a
/// context.
pub(super) fn read_kind(
    session: &Session,
    node: &Node,
    key: &[u8],
    what: Read,
    kind: CellKind,
    reply: impl FnOnce(Found) -> Reply + 'static,
) -> Step {
    let asked = of_values(request(session, node, key, Operation::Read(what)));
    ask(asked, node, move |found| match found.kind {
        Some(other) if other != kind => Reply::wrong_type(),
        _ => reply(found),
    })
}

/// The live value of a cell as a plain read shows it.
pub(super) fn shown(found: &Found, cell: &CellId) -> Reply {
    let value = found.cell(cell).and_then(|state| crdt::reading::winner(&state.live));
    value.map_or(Reply::Null, |value| Reply::bulk(value.into_owned()))
}

/// One that only looks at its key, and is carried out where that is.
pub(super) const fn read_on_coordinator(
    name: &'static str,
    arity: i64,
    flags: &'static [&'static str],
    keys: KeySpec,
    group: &'static str,
    summary: &'static str,
    run: OnCoordinator,
) -> Command {
    on_connection(name, arity, flags, keys, group, summary, look).and_on_coordinator(run)
}
