//! Consumer groups, which deliver each entry to one consumer and keep it pending until it is acknowledged.
//!
//! These commands run on the stream's coordinator. [`group`](crate::types::stream::group) stores their state.

use std::ops::ControlFlow;
use std::sync::Arc;

use replica::{Answer, ByteString, CellId, CellKind, Context, Keys, Operation, Read, Request, StoreError};

use crate::access::Access;
use crate::base::budget::Budget;
use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused, refusal};
use crate::pipeline::group::call::{self, Call};
use crate::pipeline::limits::{CELLS_TIMES_KEY_BYTES, check_name};
use crate::pipeline::requests::{self, request_with, with_term};
use crate::pipeline::session::{LastWrite, Scope};
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::{self, Events};
use crate::pipeline::spec::kind::Kind;
use crate::pipeline::spec::{Command, IN_TURN, KeySpec, SECOND, WRITE, on_coordinator, on_keys, subcommands};
use crate::pipeline::step::Step;
use crate::pipeline::via::Via;
use crate::types;
use crate::types::blocking::parse_timeout_ms;
use crate::types::stream::EntryId;
use crate::types::stream::group::{Activity, Delivery, Group, Notes};
use crate::types::stream::progress::{EntriesRead, Marks};
use crate::types::stream::state::State;
use crate::types::streams::{
    BlockingRead, GROUP, begin, begin_for, check_kind, entry_replies, first_id, invalid_id, stream, streams_after,
};

pub(crate) static COMMANDS: &[Command] = &[
    on_coordinator("XGROUP", -2, WRITE, SECOND, GROUP, "Manages consumer groups.", xgroup)
        .subcommands(subcommands::XGROUP)
        .notifies(Events::Custom(events::xgroup)),
    on_keys(
        "XREADGROUP",
        -7,
        &["write", "blocking", "movablekeys", IN_TURN],
        KeySpec::Streams,
        GROUP,
        "Delivers new entries to a consumer, or returns its pending ones; optionally waits.",
        xreadgroup,
    )
    .takes("GROUP group consumer [COUNT count] [BLOCK ms] [NOACK] STREAMS key .. id ..")
    .kind(Kind::Decides)
    .access(KeyAccess::All(Access::BOTH)),
];

fn no_such_group(group: &Group<'_>) -> String {
    let [key, name] = [group.key, group.name].map(String::from_utf8_lossy);
    format!("NOGROUP No such key '{key}' or consumer group '{name}'")
}

/// Returns the group that the first two arguments name, if it exists.
pub(crate) fn group_of<'a>(
    arguments: &Arguments<'a>,
    keys: &Keys<'_, '_>,
    node: &Host,
) -> Result<Option<Group<'a>>, Refused> {
    let group = Group { key: arguments.get(1), name: arguments.get(2) };
    check_name(node, group.name)?;
    check_kind(keys, group.key)?;
    Ok(group.progress(keys)?.map(|_| group))
}

/// Like [`group_of`], but a missing group is an error.
pub(super) fn existing_group<'a>(
    arguments: &Arguments<'a>,
    keys: &Keys<'_, '_>,
    node: &Host,
) -> Result<Group<'a>, Refused> {
    let named = Group { key: arguments.get(1), name: arguments.get(2) };
    group_of(arguments, keys, node)?.ok_or_else(|| Reply::error(no_such_group(&named)).into())
}

/// Returns an entry as a reply, or `None` if it was removed.
pub(crate) fn entry(id: EntryId, key: &[u8], keys: &Keys<'_, '_>) -> Result<Option<Reply>, Refused> {
    let cell = CellId { kind: CellKind::Entry, name: id.name().0 };
    let found = keys.read(key, &Read::Cells(vec![cell.clone()]))?;
    Ok(found.cell(&cell).and_then(|cell| entry_replies(id, cell).next()))
}

// The groups themselves

fn xgroup(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let sub = arguments.keyword(1);
    if !matches!(sub.as_str(), "CREATE" | "SETID" | "DESTROY" | "CREATECONSUMER" | "DELCONSUMER") {
        return Err(subcommands::unknown(arguments).into());
    }
    let group = Group { key: arguments.get(2), name: arguments.get(3) };
    check_name(node, group.name)?;
    if sub.ends_with("CONSUMER") {
        check_name(node, arguments.get(4))?;
    }
    let (mkstream, read) = xgroup_options(arguments)?;
    let stream = stream(keys, group.key)?;
    if !stream.exists && !mkstream {
        let why = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
                   MKSTREAM option to create an empty stream automatically.";
        return Err(Reply::error(why).into());
    }
    let from = || match arguments.get(4) {
        b"$" => Ok(stream.state.last),
        b"-" if sub == "SETID" => Ok(EntryId::MIN),
        b"+" if sub == "SETID" => Ok(EntryId::MAX),
        id => EntryId::parse(id, 0).ok_or_else(invalid_id),
    };
    let progress = group.progress(keys)?;
    let mut notes = Notes::default();
    let reply = match sub.as_str() {
        "CREATE" => {
            let from = from()?;
            if progress.is_some() {
                return Err(Reply::error("BUSYGROUP Consumer Group name already exists").into());
            }
            if !stream.exists {
                State::NONE.write(group.key, keys)?;
            }
            notes.marks(group.name, Marks::note_skipping_to(from, read, keys));
            notes.has_groups();
            Reply::ok()
        }
        "DESTROY" if progress.is_none() => return Ok(Reply::Integer(0)),
        _ if progress.is_none() => return Err(no_consumer_group(&group).into()),
        "SETID" => {
            notes.marks(group.name, Marks::note_skipping_to(from()?, read, keys));
            Reply::ok()
        }
        "DESTROY" => {
            group.forget(keys, &mut notes)?;
            Reply::Integer(1)
        }
        "CREATECONSUMER" => {
            if group.consumer(arguments.get(4), keys)?.is_some() {
                return Ok(Reply::Integer(0));
            }
            notes.activity(group.name, arguments.get(4), Activity { seen_ms: keys.now_ms(), active_ms: None });
            Reply::Integer(1)
        }
        _ => {
            let mut held = 0;
            group.deliveries(EntryId::MIN, keys, &mut |id, delivery| {
                if delivery.consumer.0 == arguments.get(4) {
                    notes.settled(group.name, id);
                    held += 1;
                }
                ControlFlow::Continue(())
            })?;
            notes.no_consumer(group.name, arguments.get(4));
            Reply::Integer(held)
        }
    };
    notes.write(group.key, keys)?;
    Ok(reply)
}

/// Parses `[MKSTREAM] [ENTRIESREAD n]`. Only the arities of `CREATE` and `SETID` leave room for them.
fn xgroup_options(arguments: &Arguments<'_>) -> Result<(bool, EntriesRead), Refused> {
    let mut mkstream = false;
    let mut read = None;
    let mut at = 5;
    while at < arguments.len() {
        if arguments.is(at, "MKSTREAM") && arguments.is(1, "CREATE") {
            mkstream = true;
        } else if arguments.is(at, "ENTRIESREAD") && at + 1 < arguments.len() {
            at += 1;
            read = match arguments.integer(at)? {
                given @ -1.. => u64::try_from(given).ok(),
                _ => return Err(Reply::error("ERR value for ENTRIESREAD must be positive or -1").into()),
            };
        } else {
            let sub = arguments.text(1);
            let why = format!("ERR unknown subcommand or wrong number of arguments for '{sub}'. Try XGROUP HELP.");
            return Err(Reply::error(why).into());
        }
        at += 1;
    }
    Ok((mkstream, EntriesRead::Counted(read)))
}

/// Returns the error of `XGROUP` and `XINFO` for a missing group.
pub(super) fn no_consumer_group(group: &Group<'_>) -> Reply {
    let [key, name] = [group.key, group.name].map(String::from_utf8_lossy);
    Reply::error(format!("NOGROUP No such consumer group '{name}' for key name '{key}'"))
}

// Reading

/// The arguments of an `XREADGROUP`.
#[derive(Clone, Default)]
struct ReadOptions {
    group: ByteString,
    consumer: ByteString,
    count: u64,
    is_noack: bool,
    block_ms: Option<u64>,
    /// Each stream, with the id after which to return pending entries. `None` stands for `>`, new entries.
    streams: Vec<(ByteString, Option<EntryId>)>,
}

impl ReadOptions {
    fn parse(arguments: &Arguments<'_>) -> Result<Self, Refused> {
        let mut options = Self { count: u64::MAX, ..Self::default() };
        let mut at = 1;
        let mut has_group = false;
        while at < arguments.len() && !arguments.is(at, "STREAMS") {
            let left = arguments.len() - at - 1;
            if arguments.is(at, "NOACK") {
                options.is_noack = true;
                at += 1;
            } else if arguments.is(at, "GROUP") && left >= 2 {
                options.group = arguments.get(at + 1).into();
                options.consumer = arguments.get(at + 2).into();
                has_group = true;
                at += 3;
            } else if arguments.is(at, "COUNT") && left >= 1 {
                options.count = u64::try_from(arguments.integer(at + 1)?).ok().filter(|it| *it > 0).unwrap_or(u64::MAX);
                at += 2;
            } else if arguments.is(at, "BLOCK") && left >= 1 {
                options.block_ms = Some(parse_timeout_ms(arguments.get(at + 1))?);
                at += 2;
            } else {
                return Err(Reply::syntax_error().into());
            }
        }
        let streams = streams_after(arguments, at)?;
        if !has_group {
            return Err(Reply::error("ERR Missing GROUP option for XREADGROUP").into());
        }
        for (key, id) in streams {
            let id = match id {
                b">" => None,
                b"$" => {
                    return Err(Reply::error(
                        "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
                    )
                    .into());
                }
                id => Some(EntryId::parse(id, 0).ok_or_else(invalid_id)?),
            };
            options.streams.push((key.into(), id));
        }
        Ok(options)
    }

    /// Builds the `XREADGROUP` command for one of the streams. `BLOCK` marks the repeated attempts of a blocked client.
    fn command_for(&self, (key, id): &(ByteString, Option<EntryId>), is_repeated: bool) -> Vec<ByteString> {
        let word = |word: &str| ByteString::from(word.as_bytes());
        let mut words = vec![word("XREADGROUP"), word("GROUP"), self.group.clone(), self.consumer.clone()];
        let count = if self.count < u64::MAX { self.count } else { 0 };
        words.extend([word("COUNT"), word(&count.to_string())]);
        if self.is_noack {
            words.push(word("NOACK"));
        }
        if is_repeated {
            words.extend([word("BLOCK"), word("0")]);
        }
        words.extend([word("STREAMS"), key.clone()]);
        words.push(id.map_or_else(|| word(">"), |id| word(&id.to_string())));
        words
    }
}

/// A consumer that waits for entries. Each stream is read on its own coordinator.
struct Reader {
    options: ReadOptions,
    scope: Scope,
    last_write: LastWrite,
    /// Whether it has made its first attempt.
    is_blocked: bool,
}

impl Reader {
    /// Asks each stream for its group; the reply is an error if one has none.
    fn check_groups(&self, node: &Host) -> Step {
        let probe = |(key, _): &(ByteString, Option<EntryId>)| {
            let call = Call::Command(vec![ByteString::from("XPENDING"), key.clone(), self.options.group.clone()]);
            request_with(self.scope, node, &key.0, Operation::Write(call.to_write()))
        };
        Step::ask_all(self.options.streams.iter().map(probe).collect(), |answers, node| {
            let refused = answers.iter().find_map(|answer| match answer {
                Answer::Written(written) => match call::decode_reply(&written.said.0) {
                    Reply::Error(why) if why.starts_with("NOGROUP") => {
                        Some(Reply::error(format!("{why} in XREADGROUP with GROUP option")))
                    }
                    refused @ Reply::Error(_) => Some(refused),
                    _ => None,
                },
                other => Some(refusal(other, node)),
            });
            refused.unwrap_or_else(Reply::ok)
        })
    }
}

impl BlockingRead for Reader {
    fn keys(&self) -> Vec<Vec<u8>> {
        self.options.streams.iter().map(|(key, _)| self.scope.database.stored(&key.0).into_owned()).collect()
    }

    fn requests(&self, node: &Host) -> Vec<Request> {
        let request = |stream: &(ByteString, Option<EntryId>)| {
            let call = Call::Command(self.options.command_for(stream, self.is_blocked));
            with_term(request_with(self.scope, node, &stream.0.0, Operation::Write(call.to_write())), node)
        };
        self.options.streams.iter().map(request).collect()
    }

    /// A delivery that is sent to a frozen coordinator has an unknown outcome, but a probe can be repeated.
    fn probes(&self, node: &Host) -> Vec<Request> {
        if node.is_standalone() || self.options.streams.iter().any(|(_, id)| id.is_some()) {
            return Vec::new();
        }
        let probe = |(key, _): &(ByteString, Option<EntryId>)| {
            let call = Call::HasUnread(key.clone(), self.options.group.clone());
            with_term(request_with(self.scope, node, &key.0, Operation::Write(call.to_write())), node)
        };
        self.options.streams.iter().map(probe).collect()
    }

    fn take(&mut self, answers: &[Answer], node: &Host) -> Result<Vec<(Reply, Reply)>, Reply> {
        let mut read = Vec::new();
        let mut first_refused = None;
        self.is_blocked = true;
        for ((key, _), answer) in self.options.streams.iter().zip(answers) {
            let Answer::Written(written) = answer else {
                first_refused.get_or_insert(refusal(answer, node));
                continue;
            };
            self.last_write.note([(key.0.clone(), written.own.context.clone())]);
            match call::decode_reply(&written.said.0) {
                Reply::Keyed(streams) => read.extend(streams),
                refused @ Reply::Error(_) => drop(first_refused.get_or_insert(refused)),
                _ => {}
            }
        }
        // Delivered entries go to no other consumer, so return them even if another stream failed.
        first_refused.filter(|_| read.is_empty()).map_or(Ok(read), Err)
    }
}

fn xreadgroup(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let session = match via {
        Via::Session(session) => session,
        Via::Call(call) => return call.run(node, &|keys| xreadgroup_on_coordinator(arguments, keys, node)),
    };
    let options = match ReadOptions::parse(arguments) {
        Ok(options) => options,
        Err(refused) => return refused.into_step(node),
    };
    let names = options.streams.iter().map(|(key, _)| key).chain([&options.group, &options.consumer]);
    if let Some(refused) = names.map(|name| check_name(node, &name.0)).find_map(Result::err) {
        return refused.into();
    }
    // The request for each stream repeats both names.
    let names_bytes = options.group.0.len() + options.consumer.0.len();
    if let Err(refused) = Budget::of(node).charge(options.streams.len() * names_bytes) {
        return refused.into();
    }
    let block_ms = options.block_ms;
    if block_ms.is_none() && options.streams.len() == 1 {
        return requests::call(arguments, session, node);
    }
    let reader = Reader { options, scope: session.scope(), last_write: session.last_write.clone(), is_blocked: false };
    if reader.options.streams.len() == 1 {
        return begin(reader, block_ms, session, node);
    }
    // Deliver nothing if any stream lacks the group.
    let client = (session.id, session.seen.clone());
    reader.check_groups(node).then(move |found, node| match found {
        Reply::Error(ref why) if block_ms.is_none() || !why.starts_with("NOQUORUM") => found.into(),
        _ => begin_for(client, reader, block_ms, node),
    })
}

fn xreadgroup_on_coordinator(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let mut options = ReadOptions::parse(arguments)?;
    [&options.group, &options.consumer].into_iter().try_for_each(|name| check_name(node, &name.0))?;
    // Each delivery carries all three names.
    let longest = options.streams.iter().map(|(key, _)| key.0.len()).max().unwrap_or(0);
    let names = longest + options.group.0.len() + options.consumer.0.len();
    options.count = options.count.min((CELLS_TIMES_KEY_BYTES / names.max(1)) as u64).max(1);
    let groups = options.streams.iter().map(|(key, from)| (Group { key: &key.0, name: &options.group.0 }, *from));
    let groups: Vec<_> = groups.collect();
    let mut all_marks = Vec::with_capacity(groups.len());
    for (group, _) in &groups {
        check_kind(keys, group.key)?;
        let missing = || Reply::error(no_such_group(group) + " in XREADGROUP with GROUP option");
        all_marks.push(group.marks(keys)?.ok_or_else(missing)?);
    }
    let mut read = Vec::new();
    for ((group, from), marks) in groups.into_iter().zip(all_marks) {
        let entries = match from {
            Some(from) => history(&group, from, &options, keys)?,
            None => deliver_new(&group, marks, &options, keys, node)?,
        };
        if from.is_some() || !entries.is_empty() {
            read.push((Reply::copied(group.key), Reply::Array(entries)));
        }
    }
    Ok(if read.is_empty() { Reply::NullArray } else { Reply::Keyed(read) })
}

/// Returns whether a blocked `XREADGROUP` would get an entry, or an error.
pub(crate) fn has_unread(key: &[u8], name: &[u8], keys: &Keys<'_, '_>, node: &Host) -> Result<bool, StoreError> {
    let Some(marks) = Group { key, name }.marks(keys)?.filter(|_| check_kind(keys, key).is_ok()) else {
        return Ok(true);
    };
    let mut has_entry = false;
    marks.walk_unread(key, keys, &types::state(node).searches, &mut |_, _| {
        has_entry = true;
        ControlFlow::Break(())
    })?;
    Ok(has_entry)
}

/// Gives a consumer the next unread entries.
fn deliver_new(
    group: &Group<'_>,
    mut marks: Marks,
    options: &ReadOptions,
    keys: &mut Keys<'_, '_>,
    node: &Host,
) -> Result<Vec<Reply>, Refused> {
    let mut ids = Vec::new();
    let mut entries = Vec::new();
    let mut dots = Context::new();
    let mut charged = Ok(());
    marks.walk_unread(group.key, keys, &types::state(node).searches, &mut |id, cell| {
        ids.push(id);
        dots.extend(cell.live.dots().copied());
        let replies = entry_replies(id, cell);
        let bytes: usize = replies.as_slice().iter().map(Reply::size_bytes).sum();
        entries.extend(replies);
        charged = keys.set_charged_bytes(keys.charged_bytes() + bytes);
        let is_done = charged.is_err() || ids.len() as u64 >= options.count;
        if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    charged?;
    let mut notes = Notes::default();
    let consumer = &options.consumer;
    let at_ms = keys.now_ms();
    if let Some(newest) = ids.last() {
        marks.entries_read = read_after(&marks, &ids, group.key, keys)?;
        notes.marks(group.name, marks.note_after_delivery(*newest, &dots, keys));
    }
    if !ids.is_empty() || options.block_ms.is_none() || group.consumer(&consumer.0, keys)?.is_none() {
        record_attempt(group, &consumer.0, !ids.is_empty() && !options.is_noack, &mut notes, keys)?;
    }
    let delivery = Delivery { at_ms, times: 1, consumer: consumer.clone() };
    ids.iter().filter(|_| !options.is_noack).for_each(|id| notes.delivery(group.name, *id, &delivery));
    notes.write(group.key, keys)?;
    Ok(entries)
}

/// Returns a group's `entries-read` after it has read these entries.
fn read_after(marks: &Marks, ids: &[EntryId], key: &[u8], keys: &Keys<'_, '_>) -> Result<EntriesRead, Refused> {
    let (EntriesRead::Counted(read), true) = (marks.entries_read, ids.first() > Some(&marks.last)) else {
        return Ok(EntriesRead::Derived);
    };
    let stream = stream(keys, key)?;
    let first = first_id(keys, key)?;
    let next = |(read, last): (Option<u64>, EntryId), id: &EntryId| {
        let counted = read.filter(|_| last >= first && !stream.has_gap_from(last, first));
        (counted.map(|read| read + 1).or_else(|| stream.added_up_to(*id, first)), *id)
    };
    Ok(EntriesRead::Counted(ids.iter().fold((read, marks.last), next).0))
}

/// The idle time of a consumer may be too long by this much, so that not every empty read is a write.
const SEEN_RESOLUTION_MS: u64 = 50;

/// Records that a consumer has tried to read or claim entries, and creates it if needed.
pub(super) fn record_attempt(
    group: &Group<'_>,
    consumer: &[u8],
    has_entries: bool,
    notes: &mut Notes,
    keys: &mut Keys<'_, '_>,
) -> Result<(), Refused> {
    let before = group.activity(consumer, keys)?;
    let seen_ms = keys.now_ms();
    if before.is_none() {
        keys.note(group.key, "xgroup-createconsumer");
    }
    if has_entries || before.is_none_or(|before| before.seen_ms.abs_diff(seen_ms) >= SEEN_RESOLUTION_MS) {
        let active_ms = has_entries.then_some(seen_ms).or(before.and_then(|before| before.active_ms));
        notes.activity(group.name, consumer, Activity { seen_ms, active_ms });
    }
    Ok(())
}

/// Returns a consumer's pending entries. A removed entry has only its id.
fn history(
    group: &Group<'_>,
    from: EntryId,
    options: &ReadOptions,
    keys: &mut Keys<'_, '_>,
) -> Result<Vec<Reply>, Refused> {
    let mut held = Vec::new();
    let mut notes = Notes::default();
    let at_ms = keys.now_ms();
    if let Some(from) = from.next() {
        group.deliveries(from, keys, &mut |id, delivery| {
            if delivery.consumer == options.consumer {
                held.push((id, delivery));
            }
            if held.len() as u64 >= options.count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    let mut entries = Vec::with_capacity(held.len());
    for (id, delivery) in held {
        entries.push(match entry(id, group.key, keys)? {
            Some(entry) => {
                notes.delivery(group.name, id, &Delivery { at_ms, times: delivery.times + 1, ..delivery });
                entry
            }
            None => Reply::Array(vec![Reply::bulk(id.to_string()), Reply::NullArray]),
        });
    }
    record_attempt(group, &options.consumer.0, false, &mut notes, keys)?;
    notes.write(group.key, keys)?;
    Ok(entries)
}
