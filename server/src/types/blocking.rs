//! Blocking pops and moves.
//!
//! A blocked command retries when one of its keys changes on this node. It also polls, because this node may not own
//! the keys. The longest-waiting client of the cluster is served first. A failure that has changed nothing does not end the wait.

use std::sync::Arc;
use std::time::Duration;

use replica::{Answer, ByteString, CellKind, Failure, Namespace, Operation, Read, Request};
use tokio::time::{Instant, timeout_at};

use crate::access::User;
use crate::base::resp::{Reply, parse_integer};
use crate::cluster::slots::Footprint;
use crate::cluster::slots::needs::Need;
use crate::pipeline::Host;
use crate::pipeline::arguments::{Arguments, parse_float};
use crate::pipeline::clients::blocked::Waiting;
use crate::pipeline::connection::line::{self, ask_probes, join_probes, rerouted};
use crate::pipeline::error::{Refused, refusal};
use crate::pipeline::group::call::{self, Call};
use crate::pipeline::group::cross_slot::cross_slot_error;
use crate::pipeline::limits::check_name;
use crate::pipeline::requests::joined::{self, Joined};
use crate::pipeline::requests::{Conditional, ask, call, request, send_conditional, use_term, with_cross_slot};
use crate::pipeline::session::clock::Seen;
use crate::pipeline::session::{LastWrite, Session};
use crate::pipeline::spec::{COUNTED, KeyList};
use crate::pipeline::step::{Finish, Step};

/// The polling interval of a blocked command.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The polling interval if this node owns all the keys, and so sees their changes.
const OWNER_POLL_INTERVAL: Duration = Duration::from_secs(1);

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
    /// The stored name of the key to which it pushes the element.
    destination: Option<Vec<u8>>,
    last_write: LastWrite,
}

impl Attempt {
    /// Builds an attempt that pops one element of `key` with this command.
    fn new(command: &[&[u8]], key: &[u8], session: &Session, node: &Host) -> Self {
        let call = Call::Command(command.iter().copied().map(ByteString::from).collect());
        Self {
            request: request(session, node, key, Operation::Write(call.to_write())),
            probe: request(session, node, key, Operation::Read(Read::Summary)),
            reply_key: None,
            kind: if matches!(command[0], [b'Z' | b'z', ..]) { CellKind::Score } else { CellKind::Item },
            can_pop_many: false,
            destination: None,
            last_write: session.last_write.clone(),
        }
    }

    /// Returns the stored names of its keys.
    fn names(&self) -> Vec<Vec<u8>> {
        [&self.probe.key].into_iter().chain(&self.destination).cloned().collect()
    }

    /// Returns what must be gathered before it can be made.
    fn need(&self, node: &Host) -> Option<Need> {
        let names = self.destination.as_ref().filter(|_| !node.spans_slots()).map(|_| self.names())?;
        (!node.slots.are_stored_together(&names)).then(|| node.need_of(&names))
    }

    /// Returns its request, for the slots that its keys have now.
    fn to_request(&self, node: &Host) -> Request {
        let mut request = rerouted(&self.request, node);
        if node.decides_by_majority() || node.uses_conditional_quorum() {
            use_term(&mut request, &self.names(), node);
        }
        let names = self.destination.as_ref().map(|_| self.names());
        match names.filter(|names| !node.slots.are_stored_together(names)) {
            Some(names) => with_cross_slot(request, &names, true, node),
            None => request,
        }
    }

    /// Returns the attempt's reply, or `None` if there was nothing to pop.
    fn reply_to(&self, answer: &Answer, node: &Host) -> Option<Reply> {
        let reply = match answer {
            Answer::Written(written) => {
                self.last_write.note([(Namespace::split(&self.request.key).1.to_vec(), written.own.context.clone())]);
                call::decode_reply(&written.said.0)
            }
            // A single node refuses a cross-slot move once another has joined.
            Answer::Failed(Failure::NotAnOwner) if self.need(node).is_some() => return None,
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
        self.destination.is_some() && matches!(found, Answer::Found(found) if found.kind == Some(self.kind))
    }
}

/// A command that pops from the first of its keys that has an element.
struct Pop {
    attempts: Vec<Attempt>,
    /// The command itself, which is atomic while its keys are in one slot. It has the index after the attempts.
    whole: Option<Attempt>,
    can_block: bool,
}

impl Pop {
    fn attempt(&self, index: usize) -> &Attempt {
        self.attempts.get(index).or(self.whole.as_ref()).expect("the index is one that `choose` gave")
    }

    fn probes(&self, node: &Host) -> Vec<Request> {
        self.attempts.iter().map(|attempt| rerouted(&attempt.probe, node)).collect()
    }

    /// Returns the indexes of the attempts to make, the first one last. `has_turn` takes the number of a key's elements.
    fn choose(&self, found: &[Answer], node: &Host, mut has_turn: impl FnMut(&Attempt, usize) -> bool) -> Vec<usize> {
        let mut chosen = Vec::new();
        let mut may_take_any = true;
        for (index, (attempt, found)) in self.attempts.iter().zip(found).enumerate().rev() {
            let is_promising = !(self.can_block && is_unanswered(found))
                && attempt.need(node).is_none()
                && attempt.is_promising(found, |elements| has_turn(attempt, elements));
            chosen.extend(is_promising.then_some(index));
            may_take_any &= matches!(found, Answer::Found(found) if found.kind.is_none_or(|kind| is_promising && kind == attempt.kind));
        }
        let names = || self.attempts.iter().flat_map(Attempt::names).collect::<Vec<_>>();
        if self.whole.is_some() && may_take_any && !chosen.is_empty() && node.slots.are_stored_together(&names()) {
            vec![self.attempts.len()]
        } else {
            chosen
        }
    }
}

/// Returns whether a request has failed for lack of nodes.
pub(crate) fn is_unanswered(answer: &Answer) -> bool {
    matches!(answer, Answer::Failed(Failure::NoQuorum { .. } | Failure::NotAnOwner))
}

/// Returns whether a blocked command can go on waiting after this failure.
pub(crate) fn can_be_repeated(answer: &Answer) -> bool {
    is_unanswered(answer) && !matches!(answer, Answer::Failed(Failure::NoQuorum { may_take_effect: true, .. }))
}

/// `BLPOP key .. timeout` and the like: one command per key, in their order.
pub(crate) fn block_on_pop(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>, command: &str) -> Step {
    let last = arguments.len() - 1;
    let keys: Vec<&[u8]> = (1..last).map(|at| arguments.get(at)).collect();
    let attempt = |key: &[u8]| Attempt {
        reply_key: Some(key.to_vec()),
        ..Attempt::new(&[command.as_bytes(), key], key, session, node)
    };
    begin(keys.iter().copied().map(attempt).collect(), Some(arguments), arguments.get(last), &keys, session, node)
}

/// The keywords for the first and the last end of a collection, such as `LEFT` and `RIGHT`.
pub(crate) type Ends = [&'static str; 2];

/// The arguments of `LMPOP` and `ZMPOP`.
pub(crate) struct MultiPop<'a> {
    pub(crate) sources: KeyList<'a>,
    /// Whether it pops from the last end.
    pub(crate) is_last: bool,
    pub(crate) count: u64,
}

impl<'a> MultiPop<'a> {
    /// Parses `numkeys key .. end [COUNT n]`.
    pub(crate) fn parse(arguments: &Arguments<'a>, ends: Ends) -> Result<Self, Refused> {
        arguments.non_negative(1, "ERR numkeys should be greater than 0")?;
        let sources = COUNTED.of(arguments)?;
        let at = 2 + sources.len();
        let end = ends.iter().position(|end| arguments.is(at, end)).ok_or_else(Reply::syntax_error)?;
        let bad_count = "ERR count should be greater than 0";
        let count = match arguments.len() - at {
            1 => 1,
            3 if arguments.is(at + 1, "COUNT") => arguments.non_negative(at + 2, bad_count)?,
            _ => return Err(Reply::syntax_error().into()),
        };
        if count == 0 {
            return Err(Reply::error(bad_count).into());
        }
        Ok(Self { sources, is_last: end == 1, count })
    }
}

/// `LMPOP` and `ZMPOP`: pops from the first non-empty key.
pub(crate) fn multi_pop(ends: Ends, arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Step {
    let keys = match MultiPop::parse(arguments, ends) {
        Ok(pop) if node.slots.are_together_in(session.database, pop.sources.iter().copied()) => {
            return call(arguments, session, node);
        }
        Ok(pop) => pop.sources,
        Err(refused) => return refused.into_step(node),
    };
    if let Some(refused) = keys.iter().find_map(|key| check_name(node, key).err()) {
        return refused.into();
    }
    let command: Vec<&[u8]> = arguments.skip(0).collect();
    let attempts = attempts_per_key(&command, &keys, session, node);
    try_next((0..attempts.len()).rev().collect(), Pop { attempts, whole: None, can_block: false }, node, |_, _| {
        Reply::NullArray.into()
    })
}

/// `BLMPOP` and `BZMPOP`: runs the command `name` on the first non-empty key, or blocks.
pub(crate) fn block_on_multi_pop(
    name: &str,
    ends: Ends,
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Arc<Host>,
) -> Step {
    let command: Vec<&[u8]> = std::iter::once(name.as_bytes()).chain(arguments.skip(2)).collect();
    let words: Vec<ByteString> = command.iter().copied().map(ByteString::from).collect();
    let keys = match MultiPop::parse(&Arguments::kept(&words), ends) {
        Ok(pop) => pop.sources,
        Err(refused) => return refused.into_step(node),
    };
    // Try each key separately, even within a slot: one key of the wrong type must not hide the others.
    begin(attempts_per_key(&command, &keys, session, node), Some(arguments), arguments.get(1), &keys, session, node)
}

/// Splits `name numkeys key .. end [COUNT n]` into one command for each key.
fn attempts_per_key(command: &[&[u8]], keys: &[&[u8]], session: &Session, node: &Host) -> Vec<Attempt> {
    let rest = &command[2 + keys.len()..];
    debug_assert!(!rest.is_empty(), "a parsed command names an end");
    let attempt = |key: &&[u8]| Attempt {
        can_pop_many: rest.len() > 1,
        ..Attempt::new(&[&[command[0], b"1", key], rest].concat(), key, session, node)
    };
    keys.iter().map(attempt).collect()
}

/// `BLMOVE` and `BRPOPLPUSH`: runs `name source destination ..`, or blocks while the source is empty.
pub(crate) fn block_on_move(command: &[&[u8]], timeout: &[u8], session: &Session, node: &Arc<Host>) -> Step {
    let keys = &command[1..3];
    let destination = Some(session.database.stored(keys[1]).into_owned());
    let attempt = Attempt { destination, ..Attempt::new(command, keys[0], session, node) };
    if let Some(need) = attempt.need(node)
        && let Some(objection) = node
            .objection_for(&session.user, &need)
            .or((!session.has_connection()).then_some("this command cannot wait"))
    {
        return cross_slot_error(&need, objection).into();
    }
    if node.records_needs() {
        node.note_needed_keys(&session.user, keys.iter().map(|key| (session.database, *key)));
    }
    begin(vec![attempt], None, timeout, &keys[..1], session, node)
}

fn begin(
    attempts: Vec<Attempt>,
    command: Option<&Arguments<'_>>,
    timeout: &[u8],
    keys: &[&[u8]],
    session: &Session,
    node: &Arc<Host>,
) -> Step {
    debug_assert_eq!(attempts.len(), keys.len(), "each key has one attempt");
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
    // Inside a call the attempts are atomic already. A term is chosen by the first key.
    let has_one_quorum =
        keys.iter().all(|key| node.has_conditional_quorum(key) == node.has_conditional_quorum(keys[0]));
    let whole = command
        .filter(|_| keys.len() > 1 && session.has_connection() && has_one_quorum)
        .map(|command| Attempt::new(&command.skip(0).collect::<Vec<_>>(), keys[0], session, node));
    let keys: Vec<Vec<u8>> = keys.iter().map(|key| session.database.stored(key).into_owned()).collect();
    // Commands do not block inside a transaction.
    let can_block = session.has_connection();
    let seen = session.seen.clone();
    let client = session.id;
    let user = Arc::clone(&session.user);
    let pop = Pop { attempts, whole, can_block };
    let (probes, joined) =
        if can_block { join_probes(pop.probes(node), node) } else { (pop.probes(node), Joined::default()) };
    let wait_or_nil = move |pop: Pop, node: &Arc<Host>| match can_block {
        true => {
            let node = Arc::clone(node);
            Step::Wait(Box::pin(async move { wait(pop, (&keys, client), &user, deadline, &node, seen.as_ref()).await }))
        }
        false if pop.attempts.iter().any(|attempt| attempt.destination.is_some()) => Reply::Null.into(),
        false => Reply::NullArray.into(),
    };
    ask(probes, move |answers, node| {
        let has_turn = |Attempt { probe, kind, .. }: &Attempt, elements: usize| {
            !can_block
                || node.waiting_clients.leave_one(
                    &probe.key,
                    *kind,
                    elements.saturating_sub(node.yield_to_peers(&probe.key, *kind, u64::MAX)),
                )
        };
        try_next(pop.choose(&joined::split(answers, joined, node), node, has_turn), pop, node, wait_or_nil)
    })
}

/// Makes the attempts at these indexes in turn, last index first, without blocking.
fn try_next(
    mut chosen: Vec<usize>,
    pop: Pop,
    node: &Host,
    otherwise: impl FnOnce(Pop, &Arc<Host>) -> Step + 'static,
) -> Step {
    let Some(index) = chosen.pop() else {
        return ask(Vec::new(), move |_, node| otherwise(pop, node));
    };
    let tried = pop.attempt(index);
    let conditional =
        Conditional { request: tried.to_request(node), keys: vec![tried.probe.key.clone()], read_quorum: None };
    let finish: Finish = Box::new(move |answers, node| {
        let answer = answers.first().filter(|answer| !(pop.can_block && can_be_repeated(answer)));
        let reply = answer.and_then(|answer| pop.attempt(index).reply_to(answer, node));
        reply.map_or_else(|| try_next(chosen, pop, node, otherwise), Step::Reply)
    });
    send_conditional(vec![conditional], node, finish)
}

async fn wait(
    pop: Pop,
    (keys, client): (&[Vec<u8>], u64),
    user: &User,
    deadline: Option<Instant>,
    node: &Arc<Host>,
    seen: Option<&Seen>,
) -> Reply {
    let attempts = &pop.attempts;
    let place = node.enter_lines(keys, attempts[0].kind);
    let waiting = node.waiting_clients.enter(keys, client, Some(attempts[0].kind));
    let footprint = Footprint::Keys(attempts.iter().flat_map(Attempt::names).collect());
    let mut yields_since: Option<Instant> = None;
    loop {
        if let Some(need) = attempts.iter().find_map(|attempt| attempt.need(node)) {
            if let Err(refused) = node.rooms.gather(&need, user, Namespace::split(&keys[0]).0, node).await {
                return refused;
            }
            continue;
        }
        let pass = match node.pass(&footprint, None).await {
            Ok(_) if attempts.iter().any(|attempt| attempt.need(node).is_some()) => continue,
            Ok(pass) => pass,
            Err(refused) => return refused,
        };
        let found = ask_probes(pop.probes(node), seen, node).await;
        let mut failure = found.iter().find(|answer| is_unanswered(answer)).cloned();
        let is_patient = yields_since.is_none_or(|since| since.elapsed() < line::PATIENCE);
        let mut yields = false;
        let chosen = pop.choose(&found, node, |Attempt { probe, kind, .. }, elements| {
            let ahead = if is_patient { node.yield_to_peers(&probe.key, *kind, place.number) } else { 0 };
            yields |= ahead > 0;
            waiting.has_turn(&probe.key, elements.saturating_sub(ahead))
        });
        yields_since = yields.then(|| yields_since.unwrap_or_else(Instant::now));
        for index in chosen.into_iter().rev() {
            let attempt = pop.attempt(index);
            let answer = Seen::ask(seen, node, attempt.to_request(node)).await;
            match attempt.reply_to(&answer, node) {
                Some(_) if can_be_repeated(&answer) => failure = Some(answer),
                // Keep waiting if the source has the wrong type, since it may change. A wrong destination is an error.
                Some(reply)
                    if reply == Reply::wrong_type()
                        && !found.get(index).is_some_and(|found| attempt.has_valid_source(found)) => {}
                Some(reply) => return reply,
                None => {}
            }
        }
        drop(pass);
        let interval = if yields || failure.is_some() { POLL_INTERVAL } else { poll_interval(keys, node) };
        if let Some(reply) = pause(&waiting, deadline, interval, reply_at_timeout(failure, node)).await {
            return reply;
        }
    }
}

/// Returns nil, unless the last attempt has failed: the key may not be empty.
pub(crate) fn reply_at_timeout(failure: Option<Answer>, node: &Host) -> Reply {
    match failure {
        Some(Answer::Failed(Failure::NoQuorum { needed, answered, silent, .. })) => {
            refusal(&Answer::Failed(Failure::NoQuorum { needed, answered, silent, may_take_effect: false }), node)
        }
        Some(other) => refusal(&other, node),
        None => Reply::NullArray,
    }
}

/// Waits until a key changes, `interval` has passed or the deadline has come, so that the caller tries once more even
/// then. Returns the reply instead if the client was unblocked or has timed out: `nil`, or an error.
pub(crate) async fn pause(
    client: &Waiting<'_>,
    deadline: Option<Instant>,
    interval: Duration,
    nil: Reply,
) -> Option<Reply> {
    let has_timed_out = deadline.is_some_and(|deadline| Instant::now() >= deadline);
    if !has_timed_out && client.is_let_go(Reply::Null).is_none() {
        let poll_at = Instant::now() + interval;
        let _ = timeout_at(deadline.map_or(poll_at, |deadline| deadline.min(poll_at)), client.changed()).await;
    }
    client.is_let_go(nil.clone()).or(has_timed_out.then_some(nil))
}

/// Returns the polling interval for the keys with these stored names.
pub(crate) fn poll_interval(keys: &[Vec<u8>], node: &Host) -> Duration {
    let view = node.view();
    let owns = |name: &Vec<u8>| view.replicas(node.slots.partition_of_stored(name)).serving.contains(&node.id);
    if keys.iter().all(owns) { OWNER_POLL_INTERVAL } else { POLL_INTERVAL }
}

/// Parses a timeout in milliseconds.
pub(crate) fn parse_timeout_ms(text: &[u8]) -> Result<u64, Reply> {
    let ms = parse_integer(text).ok_or_else(|| Reply::error("ERR timeout is not an integer or out of range"))?;
    u64::try_from(ms).map_err(|_| Reply::error("ERR timeout is negative"))
}
