//! Blocking pops and moves.
//!
//! A blocked command retries when one of its keys changes on this node. It also polls, because this node may not own
//! the keys. Each node serves its longest-waiting client first.

use std::sync::Arc;
use std::time::Duration;

use replica::{Answer, ByteString, CellKind, Namespace, Operation, Read, Request};
use tokio::time::{Instant, timeout_at};

use crate::command::limits::check_name;
use crate::command::requests::{Conditional, call, request, send_conditional, with_cross_slot};
use crate::command::spec::{COUNTED, COUNTED_LATER};
use crate::node::Node;
use crate::request::arguments::{Arguments, parse_float};
use crate::request::call::{self, Call};
use crate::request::error::{Refused, refusal};
use crate::request::session::{LastWrite, Session};
use crate::request::session_clock::Seen;
use crate::request::step::Step;
use crate::resp::Reply;

/// The polling interval of a blocked command.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The polling interval if this node owns all the keys, and so sees their changes.
pub(crate) const OWNER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A non-blocking pop or move on one key.
struct Attempt {
    request: Request,
    /// A read that shows whether the key has any elements.
    probe: Request,
    /// The key to add to the reply, if the inner command does not return it.
    reply_key: Option<Vec<u8>>,
    /// The type to pop from.
    kind: CellKind,
    /// Whether it may pop several elements, in which case the client must be first in line.
    can_pop_many: bool,
    /// Whether it pushes the element to another key.
    is_move: bool,
    last_write: LastWrite,
}

impl Attempt {
    /// Returns the attempt's reply, or `None` if there was nothing to pop.
    fn reply_to(&self, answer: &Answer, node: &Node) -> Option<Reply> {
        let reply = match answer {
            Answer::Written(written) => {
                self.last_write.note([(Namespace::split(&self.request.key).1.to_vec(), written.own.context.clone())]);
                call::decode_reply(&written.said.0)
            }
            other => refusal(other, node),
        };
        match (&self.reply_key, reply) {
            (_, Reply::Null | Reply::NullArray) => None,
            (_, Reply::Array(items)) if items.is_empty() => None,
            (Some(_), reply @ Reply::Error(_)) | (None, reply) => Some(reply),
            (Some(key), Reply::Array(items)) => {
                Some(Reply::Array(std::iter::once(Reply::copied(key)).chain(items).collect()))
            }
            (Some(key), reply) => Some(Reply::Array(vec![Reply::copied(key), reply])),
        }
    }

    /// Returns whether the attempt is worth making, given the key's type and the client's place in line.
    fn is_promising(&self, found: &Answer, has_turn: impl FnOnce(usize) -> bool) -> bool {
        let Answer::Found(found) = found else { return true };
        match found.kind {
            Some(kind) if kind == self.kind && self.can_pop_many => has_turn(1),
            Some(kind) if kind == self.kind => has_turn(usize::try_from(found.counts.of(kind)).unwrap_or(usize::MAX)),
            other => other.is_some(),
        }
    }

    /// Returns whether this is a move whose source has the right type.
    fn has_valid_source(&self, found: &Answer) -> bool {
        self.is_move && matches!(found, Answer::Found(found) if found.kind == Some(self.kind))
    }
}

/// `BLPOP key .. timeout` and the like: one command per key, in their order.
pub(crate) fn block_on_pop(arguments: &Arguments<'_>, session: &Session, node: &Arc<Node>, command: &str) -> Step {
    let last = arguments.len() - 1;
    let keys: Vec<&[u8]> = (1..last).map(|at| arguments.get(at)).collect();
    let attempt = |key: &&[u8]| Attempt {
        request: call_for(&[command.as_bytes(), key], key, session, node),
        probe: probe_request(key, session, node),
        reply_key: Some(key.to_vec()),
        kind: popped_kind(command.as_bytes()),
        can_pop_many: false,
        is_move: false,
        last_write: session.last_write.clone(),
    };
    let attempts = keys.iter().map(attempt).collect();
    begin(attempts, arguments.get(last), &keys, session, node)
}

/// Validates a command's arguments before it blocks.
type Check = fn(&Arguments<'_>) -> Result<(), Refused>;

/// `LMPOP` and `ZMPOP`: pops from the first non-empty key.
pub(crate) fn multi_pop(check: Check, arguments: &Arguments<'_>, session: &Session, node: &Arc<Node>) -> Step {
    if let Err(refused) = check(arguments) {
        return refused.into_step(node);
    }
    let keys = match COUNTED.of(arguments) {
        Ok(keys) if node.slots.are_together(keys.iter().copied()) => return call(arguments, session, node),
        Ok(keys) => keys,
        Err(refused) => return refused.into(),
    };
    if let Some(refused) = keys.iter().find_map(|key| check_name(node, key).err()) {
        return refused.into();
    }
    let command: Vec<&[u8]> = arguments.skip(0).collect();
    match attempts_per_key(&command, &keys, session, node) {
        Ok(attempts) => try_next((0..attempts.len()).rev().collect(), attempts, node, |_, _| Reply::NullArray.into()),
        Err(refused) => refused.into(),
    }
}

/// `BLMPOP` and `BZMPOP`: pops from the first non-empty key, or blocks.
pub(crate) fn block_on_multi_pop(
    (name, check): (&[u8], Check),
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Arc<Node>,
) -> Step {
    let command: Vec<&[u8]> = std::iter::once(name).chain(arguments.skip(2)).collect();
    let words: Vec<ByteString> = command.iter().copied().map(ByteString::from).collect();
    if let Err(refused) = check(&Arguments::kept(&words)) {
        return refused.into_step(node);
    }
    match COUNTED_LATER.of(arguments) {
        // Try each key separately, even within a slot: one key of the wrong type must not hide the others.
        Ok(keys) => match attempts_per_key(&command, &keys, session, node) {
            Ok(attempts) => begin(attempts, arguments.get(1), &keys, session, node),
            Err(refused) => refused.into(),
        },
        Err(refused) => refused.into(),
    }
}

/// Splits `name numkeys key .. rest` into one command for each key.
fn attempts_per_key(command: &[&[u8]], keys: &[&[u8]], session: &Session, node: &Node) -> Result<Vec<Attempt>, Reply> {
    let rest = command.get(2 + keys.len()..).filter(|rest| !rest.is_empty()).ok_or_else(Reply::syntax_error)?;
    let attempt = |key: &&[u8]| Attempt {
        request: call_for(&[&[command[0], b"1", key], rest].concat(), key, session, node),
        probe: probe_request(key, session, node),
        reply_key: None,
        kind: popped_kind(command[0]),
        can_pop_many: rest.len() > 1,
        is_move: false,
        last_write: session.last_write.clone(),
    };
    Ok(keys.iter().map(attempt).collect())
}

/// `BLMOVE` and `BRPOPLPUSH`: moves an element of `source` to another key.
pub(crate) fn block_on_move(
    command: &[&[u8]],
    timeout: &[u8],
    source: &[u8],
    session: &Session,
    node: &Arc<Node>,
) -> Step {
    let words: Vec<ByteString> = command.iter().copied().map(ByteString::from).collect();
    let inner = Arguments::kept(&words);
    let Some(spec) = crate::command::spec::registry::find(inner.get(0)) else { return Reply::syntax_error().into() };
    let keys = spec.keys.of(&inner).unwrap_or_default();
    let plain = call_for(command, source, session, node);
    let request = match node.slots.are_together(keys.iter().copied()) {
        true => plain,
        false if node.spans_slots() => with_cross_slot(plain, &keys, true, node),
        false => return Reply::cross_slot().into(),
    };
    let attempts = vec![Attempt {
        request,
        probe: probe_request(source, session, node),
        reply_key: None,
        kind: CellKind::Item,
        can_pop_many: false,
        is_move: true,
        last_write: session.last_write.clone(),
    }];
    begin(attempts, timeout, &[source], session, node)
}

/// Returns the kind of cell that the named command pops.
fn popped_kind(name: &[u8]) -> CellKind {
    if matches!(name.first(), Some(b'Z' | b'z')) { CellKind::Score } else { CellKind::Item }
}

fn call_for(command: &[&[u8]], key: &[u8], session: &Session, node: &Node) -> Request {
    let call = Call::Command(command.iter().copied().map(ByteString::from).collect());
    request(session, node, key, Operation::Write(call.to_write()))
}

fn probe_request(key: &[u8], session: &Session, node: &Node) -> Request {
    request(session, node, key, Operation::Read(Read::Summary))
}

fn begin(attempts: Vec<Attempt>, timeout: &[u8], keys: &[&[u8]], session: &Session, node: &Arc<Node>) -> Step {
    let seconds = match parse_float(timeout) {
        Some(seconds) if seconds < 0.0 => return Reply::error("ERR timeout is negative").into(),
        Some(seconds) if seconds < 1e9 => seconds,
        Some(_) => return Reply::error("ERR timeout is out of range").into(),
        None => return Reply::error("ERR timeout is not a float or out of range").into(),
    };
    if let Some(refused) = keys.iter().find_map(|key| check_name(node, key).err()) {
        return refused.into();
    }
    let deadline = (seconds > 0.0).then(|| Instant::now() + Duration::from_secs_f64(seconds));
    let keys: Vec<Vec<u8>> = keys.iter().map(|key| session.database.stored(key).into_owned()).collect();
    // Commands do not block inside a transaction.
    let can_block = session.has_connection();
    let seen = session.seen.clone();
    let client = session.id;
    // Check all keys in one round.
    let probes = attempts.iter().map(|attempt| attempt.probe.clone()).collect();
    let wait_or_nil = move |attempts: Vec<Attempt>, node: &Arc<Node>| match can_block {
        true => {
            let node = Arc::clone(node);
            Step::Wait(Box::pin(async move { wait(attempts, (&keys, client), deadline, &node, seen.as_ref()).await }))
        }
        false if attempts.iter().any(|attempt| attempt.is_move) => Reply::Null.into(),
        false => Reply::NullArray.into(),
    };
    Step::Ask(
        probes,
        Box::new(move |found, node| {
            let is_promising = |index: &usize| {
                let attempt @ Attempt { probe, kind, .. } = &attempts[*index];
                let has_turn = |elements| !can_block || node.waiting_clients.leave_one(&probe.key, *kind, elements);
                attempt.is_promising(&found[*index], has_turn)
            };
            let promising = (0..found.len()).rev().filter(is_promising).collect();
            try_next(promising, attempts, node, wait_or_nil)
        }),
    )
}

/// Makes the attempts at these indexes in turn, last index first, without blocking.
fn try_next(
    mut promising: Vec<usize>,
    attempts: Vec<Attempt>,
    node: &Node,
    otherwise: impl FnOnce(Vec<Attempt>, &Arc<Node>) -> Step + 'static,
) -> Step {
    let Some(index) = promising.pop() else {
        return Step::Ask(Vec::new(), Box::new(move |_, node| otherwise(attempts, node)));
    };
    let tried = &attempts[index];
    let keys = vec![tried.probe.key.clone()];
    let conditional = Conditional { request: tried.request.clone(), keys, read_quorum: None };
    send_conditional(
        vec![conditional],
        node,
        Box::new(move |answers, node| {
            match answers.first().and_then(|answer| attempts[index].reply_to(answer, node)) {
                Some(reply) => reply.into(),
                None => try_next(promising, attempts, node, otherwise),
            }
        }),
    )
}

async fn wait(
    attempts: Vec<Attempt>,
    (keys, client): (&[Vec<u8>], u64),
    deadline: Option<Instant>,
    node: &Arc<Node>,
    seen: Option<&Seen>,
) -> Reply {
    let waiting = node.waiting_clients.enter(keys, client, attempts.first().map(|attempt| attempt.kind));
    let has_timed_out = || deadline.is_some_and(|deadline| Instant::now() >= deadline);
    loop {
        let probes: Vec<_> = attempts.iter().map(|attempt| Seen::ask(seen, node, attempt.probe.clone())).collect();
        let mut found = Vec::with_capacity(probes.len());
        for probe in probes {
            found.push(probe.await);
        }
        for (attempt, found) in attempts.iter().zip(&found) {
            if !attempt.is_promising(found, |elements| waiting.has_turn(&attempt.probe.key, elements)) {
                continue;
            }
            let answer = Seen::ask(seen, node, attempt.request.clone()).await;
            match attempt.reply_to(&answer, node) {
                // Keep waiting if the source has the wrong type, since it may change. A wrong destination is an error.
                Some(reply) if reply == Reply::wrong_type() && !attempt.has_valid_source(found) => {}
                Some(reply) => return reply,
                None => {}
            }
        }
        if let Some(reply) = waiting.is_let_go(Reply::NullArray) {
            return reply;
        }
        if has_timed_out() {
            return Reply::NullArray;
        }
        let next_poll_at = Instant::now() + if owns_all(keys, node) { OWNER_POLL_INTERVAL } else { POLL_INTERVAL };
        let until = deadline.map_or(next_poll_at, |deadline| deadline.min(next_poll_at));
        // The loop tries once more, even after the timeout.
        let _ = timeout_at(until, waiting.changed()).await;
    }
}

/// Returns whether this node owns the keys with these stored names, and so sees every change to them.
pub(crate) fn owns_all(keys: &[Vec<u8>], node: &Node) -> bool {
    let view = node.view();
    keys.iter().all(|key| view.replicas(node.slots.partition_of(Namespace::split(key).1)).serving.contains(&node.id))
}
