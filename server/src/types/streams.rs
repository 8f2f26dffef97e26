//! Stream commands. Each entry is a cell, ordered by id.
//!
//! Entries added on both sides of a netsplit are all kept. A late entry takes the place that its id gives it, and
//! `DOT.XREAD` still returns it.

pub(crate) mod groups;
pub(crate) mod info;
pub(crate) mod pending;
mod references;
mod writes;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use crdt::reading;
use futures_util::future::join_all;
use replica::{Answer, CellKind, CellState, Context, Exposure, Found, Keys, Operation, Read, Request, Start};
use tokio::time::Instant;

use crate::access::Access;
use crate::base::resp::Reply;
use crate::cluster::slots::Footprint;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Refused, refusal, refusal_of};
use crate::pipeline::group::call::decode_reply;
use crate::pipeline::limits::check_name;
use crate::pipeline::requests::{ask, joined, read_at_once, read_kind, request, request_with};
use crate::pipeline::session::clock::Seen;
use crate::pipeline::session::{Scope, Session};
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::{self, Events};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::route::{Rounds, Route, Uses};
use crate::pipeline::spec::{
    Command, IN_TURN, KeySpec, ONE_KEY, READ_FAST, READ_IN_TURN, REMOVE, REMOVE_FAST, WRITE_FAST, on_connection,
    on_coordinator, on_keys,
};
use crate::pipeline::step::Step;
use crate::pipeline::values::size;
use crate::pipeline::via::Via;
use crate::types::blocking::{
    POLL_INTERVAL, can_be_repeated, is_unanswered, parse_timeout_ms, pause, poll_interval, reply_at_timeout,
};
use crate::types::stream::state::{self, Stream};
use crate::types::stream::{EntryId, group, unpack};
use crate::types::streams::writes::{xadd, xdel, xsetid, xtrim};

const GROUP: &str = "stream";
/// The number of entries in one read.
const PAGE_ENTRIES: u32 = 1_000;

pub(crate) static COMMANDS: &[Command] = &[
    on_coordinator(
        "XADD",
        -5,
        WRITE_FAST,
        ONE_KEY,
        GROUP,
        "Appends an entry; entries added on both sides of a netsplit are all kept.",
        xadd,
    ).takes("key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [(MAXLEN | MINID) [= | ~] threshold [LIMIT count]] (* | id) (field value) ..")
    .with(Flags::BLIND_WRITE)
    .notifies(Events::Custom(events::xadd)),
    on_coordinator("XTRIM", -4, REMOVE, ONE_KEY, GROUP, "Removes the oldest entries.", xtrim).takes("key (MAXLEN | MINID) [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]")
        .notifies(Events::IfPositive("xtrim")),
    on_coordinator("XDEL", -3, REMOVE_FAST, ONE_KEY, GROUP, "Removes entries by id.", xdel).takes("key id ..")
        .notifies(Events::IfPositive("xdel")),
    on_coordinator(
        "XDELEX",
        -5,
        REMOVE_FAST,
        ONE_KEY,
        GROUP,
        "Removes entries by id, as KEEPREF, DELREF or ACKED says.",
        references::xdelex,
    ).takes("key [KEEPREF | DELREF | ACKED] IDS numids id ..")
    .notifies(Events::Own),
    on_coordinator(
        "XACKDEL",
        -6,
        REMOVE_FAST,
        ONE_KEY,
        GROUP,
        "Acknowledges pending entries, and removes them as XDELEX does.",
        references::xackdel,
    ).takes("key group [KEEPREF | DELREF | ACKED] IDS numids id ..")
    .notifies(Events::Own),
    on_coordinator("XSETID", -3, WRITE_FAST, ONE_KEY, GROUP, "Sets a stream's last id and counters.", xsetid).takes("key id [ENTRIESADDED count] [MAXDELETEDID id]")
        .notifies(Events::Always("xsetid")),
    on_keys("XLEN", 2, READ_FAST, ONE_KEY, GROUP, "Returns the number of entries.", xlen).takes("key")
        .access(KeyAccess::All(Access::NONE)),
    on_keys("XRANGE", -4, READ_IN_TURN, ONE_KEY, GROUP, "Returns the entries in a range of ids.", xrange).takes("key start end [COUNT count]").route(Route::PLAIN.rounds(Rounds::Paged)),
    on_keys("XREVRANGE", -4, READ_IN_TURN, ONE_KEY, GROUP, "Returns a range of entries, last first.", xrevrange).takes("key end start [COUNT count]").route(Route::PLAIN.rounds(Rounds::Paged)),
    on_connection(
        "XREAD",
        -4,
        &["readonly", "blocking", "movablekeys", IN_TURN],
        KeySpec::Streams,
        GROUP,
        "Returns the entries after an id in each stream, optionally waiting for some.",
        xread,
    ).takes("[COUNT count] [BLOCK ms] STREAMS key .. id .."),
    on_connection(
        "DOT.XREAD",
        3,
        &["readonly", "noscript", IN_TURN],
        ONE_KEY,
        "dot",
        "Returns the entries that the cursor has not seen, including late ones, and the next cursor.",
        dot_xread,
    ).takes("key cursor").route(Route::OWN.uses(Uses::Unknown)),
];

fn invalid_id() -> Reply {
    Reply::error("ERR Invalid stream ID specified as stream command argument")
}

/// Returns the entries in a cell: one, unless both sides of a netsplit were given the same explicit id.
fn entry_replies(id: EntryId, cell: &CellState) -> std::vec::IntoIter<Reply> {
    unseen_entries(id, cell, &Context::new())
}

/// Returns the entries in a cell that `seen` does not cover.
fn unseen_entries(id: EntryId, cell: &CellState, seen: &Context) -> std::vec::IntoIter<Reply> {
    let siblings: Vec<Reply> = reading::siblings(&cell.live)
        .into_iter()
        .filter(|sibling| !seen.contains(sibling.dot))
        .filter_map(|sibling| {
            let fields = unpack(&sibling.value)?.into_iter().map(|part| Reply::bulk(part.0)).collect();
            Some(Reply::Array(vec![Reply::bulk(id.text()), Reply::Array(fields)]))
        })
        .collect();
    siblings.into_iter()
}

/// Entries found, in the order of their ids.
fn entries(found: &Found) -> impl DoubleEndedIterator<Item = (EntryId, &CellState)> {
    let all: Vec<_> =
        found.of(CellKind::Entry).filter_map(|(name, cell)| Some((EntryId::from_name(name)?, cell))).collect();
    all.into_iter()
}

/// Fails if the key has another type.
fn check_kind(keys: &Keys<'_, '_>, key: &[u8]) -> Result<(), Refused> {
    size(keys, key, CellKind::Entry).map(drop)
}

/// Reads a stream's length and state. One that an earlier release has emptied exists if it has groups, and its last id is
/// the last that they have read.
fn stream(keys: &Keys<'_, '_>, key: &[u8]) -> Result<Stream, Refused> {
    let mut stream = Stream::read(keys, key, size(keys, key, CellKind::Entry)?)?;
    if !stream.exists {
        let last = group::groups(key, keys)?.into_iter().map(|(_, progress)| progress.last).max();
        stream.exists = last.is_some();
        stream.state.last = last.unwrap_or(EntryId::MIN);
    }
    Ok(stream)
}

/// Returns the id of the first entry, or `0-0`.
fn first_id(keys: &Keys<'_, '_>, key: &[u8]) -> Result<EntryId, Refused> {
    let mut first = None;
    keys.walk(key, CellKind::Entry, Start::First, &mut |name, _| {
        first = EntryId::from_name(name);
        ControlFlow::Break(())
    })?;
    Ok(first.unwrap_or(EntryId::MIN))
}

fn xlen(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let last = Read::Before { kind: CellKind::Entry, name: None, count: 1 };
    read_kind(via, node, arguments.get(1), last, CellKind::Entry, |found| {
        Reply::Integer(Stream::of(&found).length as i64)
    })
}

/// Entries between two ids, both included, one page after the other.
struct RangeRead {
    key: Vec<u8>,
    scope: Scope,
    from: EntryId,
    upto: EntryId,
    reverse: bool,
    /// The number of entries still wanted.
    remaining: u64,
    replies: Vec<Reply>,
}

impl RangeRead {
    fn page_entries(&self) -> u32 {
        u32::try_from(self.remaining).unwrap_or(u32::MAX).min(PAGE_ENTRIES)
    }

    fn page_read(&self) -> Read {
        let count = self.page_entries();
        let name = |id: Option<EntryId>| id.map(EntryId::name);
        if self.reverse {
            Read::Before { kind: CellKind::Entry, name: name(self.upto.next()).or(Some(state::NAME.into())), count }
        } else {
            Read::After { kind: CellKind::Entry, name: name(self.from.previous()), count }
        }
    }

    fn first_page(self, mut via: Via<'_>, node: &Arc<Host>) -> Step {
        match read_at_once(&mut via, node, &self.key, Exposure::Events, &self.page_read()) {
            Some(Ok(found)) => self.add_page(&found, node),
            Some(Err(failure)) => refusal_of(&failure, node).into(),
            None => self.next_page(node),
        }
    }

    fn next_page(self, node: &Arc<Host>) -> Step {
        if self.remaining == 0 || self.from > self.upto {
            return Reply::Array(self.replies).into();
        }
        let page_request = request_with(self.scope, node, &self.key, Operation::Read(self.page_read()));
        Step::ask_one(page_request, move |answer, node| match answer {
            Answer::Found(found) => self.add_page(&found, node),
            other => refusal(&other, node).into(),
        })
    }

    fn add_page(mut self, found: &Found, node: &Arc<Host>) -> Step {
        if found.kind.is_some_and(|kind| kind != CellKind::Entry) {
            return Reply::wrong_type().into();
        }
        let mut page: Vec<_> = entries(found).collect();
        let is_last = page.len() < self.page_entries() as usize;
        if self.reverse {
            page.reverse();
        }
        for (id, cell) in &page {
            if self.remaining == 0 || !(self.from..=self.upto).contains(id) {
                self.remaining = 0;
                break;
            }
            if self.reverse {
                self.replies.extend(entry_replies(*id, cell).rev());
            } else {
                self.replies.extend(entry_replies(*id, cell));
            }
            self.remaining -= 1;
        }
        let reached = if is_last { None } else { page.last().map(|(id, _)| *id) };
        match reached.and_then(|id| if self.reverse { id.previous() } else { id.next() }) {
            Some(beyond) if self.reverse => self.upto = beyond,
            Some(beyond) => self.from = beyond,
            None => return Reply::Array(self.replies).into(),
        }
        self.next_page(node)
    }
}

fn xrange(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    range(arguments, via, node, false).unwrap_or_else(|refused| refused.into_step(node))
}

fn xrevrange(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    range(arguments, via, node, true).unwrap_or_else(|refused| refused.into_step(node))
}

fn range(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>, reverse: bool) -> Result<Step, Refused> {
    let (from, upto) = if reverse { (3, 2) } else { (2, 3) };
    let from = bound(arguments.get(from), 0)?;
    let upto = bound(arguments.get(upto), u64::MAX)?;
    let remaining = match arguments.len() {
        4 => u64::MAX,
        6 if arguments.is(4, "COUNT") => u64::try_from(arguments.integer(5)?).unwrap_or(0),
        _ => return Err(Reply::syntax_error().into()),
    };
    let key = arguments.get(1).to_vec();
    check_name(node, &key)?;
    if remaining == 0 || from > upto {
        return Ok(read_kind(via, node, &key, Read::Summary, CellKind::Entry, move |found| match found.kind {
            Some(_) if remaining == 0 => Reply::NullArray,
            _ => Reply::Array(Vec::new()),
        }));
    }
    Ok(RangeRead { key, scope: via.scope(), from, upto, reverse, remaining, replies: Vec::new() }.first_page(via, node))
}

/// Parses `-`, `+`, an id, or an exclusive `(id`. An id without a sequence number gets `seq`: the lowest for a start,
/// and the highest for an end.
fn bound(text: &[u8], seq: u64) -> Result<EntryId, Refused> {
    match text {
        b"-" => Ok(EntryId::MIN),
        b"+" => Ok(EntryId::MAX),
        [b'(', id @ ..] => {
            let id = EntryId::parse(id, seq).ok_or_else(invalid_id)?;
            let (inner, which) = if seq == 0 { (id.next(), "start") } else { (id.previous(), "end") };
            Ok(inner.ok_or_else(|| Reply::error(format!("ERR invalid {which} ID for the interval")))?)
        }
        id => Ok(EntryId::parse(id, seq).ok_or_else(invalid_id)?),
    }
}

/// The position from which `XREAD` reads a stream.
#[derive(Clone, Copy)]
enum Position {
    After(EntryId),
    /// `$`
    End,
    /// `+`
    LastEntry,
}

/// A stream with its position.
type StreamFrom = (Vec<u8>, Position);

/// The arguments of an `XREAD`.
struct Xread {
    streams: Vec<StreamFrom>,
    count: u32,
    scope: Scope,
    is_blocked: bool,
}

impl BlockingRead for Xread {
    fn keys(&self) -> Vec<Vec<u8>> {
        self.streams.iter().map(|(key, _)| self.scope.database.stored(key).into_owned()).collect()
    }

    fn requests(&self, node: &Host) -> Vec<Request> {
        let request = |(key, id): &StreamFrom| {
            let read = match id {
                Position::After(id) => Read::After { kind: CellKind::Entry, name: Some(id.name()), count: self.count },
                Position::End | Position::LastEntry => state::last_cells(),
            };
            request_with(self.scope, node, key, Operation::Read(read))
        };
        self.streams.iter().map(request).collect()
    }

    /// Also resolves each `$` and `+` to the stream's current last id.
    fn take(&mut self, answers: &[Answer], node: &Host) -> Result<Vec<(Reply, Reply)>, Reply> {
        let mut read = Vec::new();
        for ((key, id), answer) in self.streams.iter_mut().zip(answers) {
            let found = match answer {
                Answer::Found(found) if found.kind.is_none_or(|kind| kind == CellKind::Entry) => found,
                // As in Redis, a blocked client waits until the key is a stream again.
                Answer::Found(_) if self.is_blocked => continue,
                Answer::Found(_) => return Err(Reply::wrong_type()),
                other => return Err(refusal(other, node)),
            };
            let wanted = match *id {
                Position::After(_) => entries(found).collect(),
                Position::LastEntry => Vec::from_iter(entries(found).next_back()),
                Position::End => Vec::new(),
            };
            if !matches!(id, Position::After(_)) {
                *id = Position::After(Stream::of(found).state.last);
            }
            let entries: Vec<Reply> = wanted.into_iter().flat_map(|(id, cell)| entry_replies(id, cell)).collect();
            if !entries.is_empty() {
                read.push((Reply::copied(key), Reply::Array(entries)));
            }
        }
        self.is_blocked = true;
        Ok(read)
    }
}

/// Reads that may wait for entries.
trait BlockingRead: Sized + 'static {
    /// Returns the stored names of the streams.
    fn keys(&self) -> Vec<Vec<u8>>;

    /// Returns the requests for one attempt.
    fn requests(&self, node: &Host) -> Vec<Request>;

    /// Returns calls that change nothing, and that all give 0 if an attempt would find no entry.
    fn probes(&self, _: &Host) -> Vec<Request> {
        Vec::new()
    }

    /// Extracts the entries of each stream from the answers, or an error reply.
    fn take(&mut self, answers: &[Answer], node: &Host) -> Result<Vec<(Reply, Reply)>, Reply>;
}

fn xread(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    match parse_xread(arguments, session, node) {
        Ok((reading, block_ms)) => begin(reading, block_ms, session, node),
        Err(refused) => refused.into_step(node),
    }
}

/// Reads entries, and blocks if there are none and `BLOCK` was given.
fn begin(reading: impl BlockingRead, block_ms: Option<u64>, session: &Session, node: &Arc<Host>) -> Step {
    begin_for((session.id, session.seen.clone()), reading, block_ms, node)
}

/// Like [`begin`], given a client id and session clock. Client 0 has no connection, and never blocks.
fn begin_for(
    (client, seen): (u64, Option<Seen>),
    mut reading: impl BlockingRead,
    block_ms: Option<u64>,
    node: &Arc<Host>,
) -> Step {
    let deadline = block_ms.filter(|ms| *ms > 0).map(|ms| Instant::now() + Duration::from_millis(ms));
    let can_block = block_ms.is_some() && client > 0;
    let probes = if can_block { reading.probes(node) } else { Vec::new() };
    let block = move |reading, node: &Arc<Host>| {
        let node = Arc::clone(node);
        Step::Wait(Box::pin(async move { wait(reading, deadline, (client, seen.as_ref()), &node).await }))
    };
    let attempt = move |probed: Vec<Answer>, node: &Arc<Host>| {
        if probed.iter().any(is_unanswered) {
            return block(reading, node);
        }
        let step = ask(reading.requests(node), move |answers, node| match reading.take(&answers, node) {
            Err(_) if can_block && repeatable_failure(&answers).is_some() => block(reading, node),
            Err(refused) => refused.into(),
            Ok(read) if !read.is_empty() => Reply::Keyed(read).into(),
            Ok(_) if can_block => block(reading, node),
            Ok(_) => Reply::NullArray.into(),
        });
        if client > 0 { joined::join_step(step, node) } else { step }
    };
    if probes.is_empty() { attempt(Vec::new(), node) } else { ask(probes, attempt) }
}

/// Returns a failure among the answers, if none of them may have changed anything.
fn repeatable_failure(answers: &[Answer]) -> Option<Answer> {
    let failures = || answers.iter().filter(|answer| matches!(answer, Answer::Failed(_)));
    failures().next().filter(|_| failures().all(can_be_repeated)).cloned()
}

/// A stream and an id, as they were given.
type KeyAndId<'a> = (&'a [u8], &'a [u8]);

/// Parses `key .. id ..` after `STREAMS`.
fn streams_after<'a>(arguments: &Arguments<'a>, at: usize) -> Result<Vec<KeyAndId<'a>>, Refused> {
    let rest = arguments.len().saturating_sub(at + 1);
    if rest == 0 {
        return Err(Reply::syntax_error().into());
    }
    if rest % 2 == 1 {
        let (command, new) = if arguments.is(0, "XREAD") { ("xread", '$') } else { ("xreadgroup", '>') };
        let text = format!(
            "ERR Unbalanced '{command}' list of streams: for each stream key an ID or '{new}' must be specified."
        );
        return Err(Reply::error(text).into());
    }
    let first = at + 1;
    let count = rest / 2;
    Ok((first..first + count).map(|at| (arguments.get(at), arguments.get(at + count))).collect())
}

fn parse_xread(arguments: &Arguments<'_>, session: &Session, node: &Host) -> Result<(Xread, Option<u64>), Refused> {
    let mut at = 1;
    let mut count = u32::MAX;
    let mut block = None;
    while at < arguments.len() && !arguments.is(at, "STREAMS") {
        if at + 1 >= arguments.len() {
            return Err(Reply::syntax_error().into());
        }
        if arguments.is(at, "GROUP") {
            let text = "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.";
            return Err(Reply::error(text).into());
        }
        if arguments.is(at, "COUNT") {
            let given = arguments.integer(at + 1)?;
            count = u32::try_from(given).ok().filter(|count| *count > 0).unwrap_or(u32::MAX);
        } else if arguments.is(at, "BLOCK") {
            block = Some(parse_timeout_ms(arguments.get(at + 1))?);
        } else {
            return Err(Reply::syntax_error().into());
        }
        at += 2;
    }
    let mut streams = Vec::new();
    for (key, id) in streams_after(arguments, at)? {
        check_name(node, key)?;
        let id = match id {
            b"$" => Position::End,
            b"+" => Position::LastEntry,
            b">" => {
                let text = "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.";
                return Err(Reply::error(text).into());
            }
            id => Position::After(EntryId::parse(id, 0).ok_or_else(invalid_id)?),
        };
        streams.push((key.to_vec(), id));
    }
    Ok((Xread { streams, count, scope: session.scope(), is_blocked: false }, block))
}

async fn wait(
    mut reading: impl BlockingRead,
    deadline: Option<Instant>,
    (client, seen): (u64, Option<&Seen>),
    node: &Arc<Host>,
) -> Reply {
    let keys = reading.keys();
    let waiting = node.waiting_clients.enter(&keys, client, None);
    let footprint = Footprint::Keys(keys.clone());
    loop {
        let pass = match node.pass(&footprint, None).await {
            Ok(pass) => pass,
            Err(refused) => return refused,
        };
        let ask_all =
            |requests: Vec<Request>| join_all(requests.into_iter().map(|request| Seen::ask(seen, node, request)));
        let probed = ask_all(reading.probes(node)).await;
        let mut failure = probed.iter().find(|answer| is_unanswered(answer)).cloned();
        let has_nothing = |answer: &Answer| {
            is_unanswered(answer)
                || matches!(answer, Answer::Written(written) if decode_reply(&written.said.0) == Reply::Integer(0))
        };
        if probed.is_empty() || !probed.iter().all(has_nothing) {
            let (requests, joined) = joined::join(reading.requests(node), node);
            let answers = joined::split(ask_all(requests).await, joined, node);
            failure = repeatable_failure(&answers);
            match reading.take(&answers, node) {
                Err(refused) if failure.is_none() => return refused,
                Ok(read) if !read.is_empty() => return Reply::Keyed(read),
                _ => {}
            }
        }
        drop(pass);
        let interval = if failure.is_some() { POLL_INTERVAL } else { poll_interval(&keys, node) };
        if let Some(reply) = pause(&waiting, deadline, interval, reply_at_timeout(failure, node)).await {
            return reply;
        }
    }
}

/// The cursor is a session token plus a checksum of the key. It covers all events seen in the partition, so a late
/// entry is returned whatever its id. O(entries).
fn dot_xread(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let key = arguments.get(1);
    let cursor = Seen::default();
    if let Err(refused) = check_name(node, key) {
        return refused.into();
    }
    if !session.has_connection() {
        return Reply::error("ERR DOT.XREAD cannot be used in a script or a transaction").into();
    }
    let suffix = format!(".{:08x}", crc32fast::hash(&node.slots.token_name(session.database, key)));
    if let Err(why) = resume(&cursor, arguments.get(2), suffix.as_bytes()) {
        return Reply::error(format!("BADCONTEXT {why}")).into();
    }
    let mut read = request(session, node, key, Operation::Read(Read::All));
    cursor.demand(&mut read);
    let before = read.session.clone().unwrap_or_default();
    let partition = read.partition;
    Step::ask_one(read, move |answer, node| {
        cursor.learn(partition, &answer);
        let found = match &answer {
            Answer::Found(found) if found.kind.is_none_or(|kind| kind == CellKind::Entry) => found,
            Answer::Found(_) => return Reply::wrong_type().into(),
            other => return refusal(other, node).into(),
        };
        let entries = entries(found).flat_map(|(id, cell)| unseen_entries(id, cell, &before)).collect();
        match cursor.to_text() {
            Ok(text) => Reply::map([
                (Reply::copied(b"cursor"), Reply::bulk(text + &suffix)),
                (Reply::copied(b"entries"), Reply::Array(entries)),
            ])
            .into(),
            Err(why) => Reply::error(format!("ERR {why}")).into(),
        }
    })
}

/// Checks that a cursor belongs to this key, and loads its session token.
fn resume(cursor: &Seen, text: &[u8], suffix: &[u8]) -> Result<(), String> {
    match text.strip_suffix(suffix) {
        _ if text == b"-" => Ok(()),
        Some(text) => cursor.join_text(text),
        None => Err("the cursor does not belong to this stream, or the stream has moved to another slot".to_owned()),
    }
}
