//! Takes reads to their keys: inside a call, on the direct route, or as requests.

use std::borrow::Cow;
use std::cell::Cell;
use std::sync::Arc;

use crdt::reading::parse_integer;
use replica::{
    Answer, CellId, CellKind, Exposure, Failure, Found, Keys, Namespace, Operation, Read, Request, StoreError,
};

use crate::base::resp::{Collection, Elements, Reply};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::direct::Reach;
use crate::pipeline::error::{Done, refusal, refusal_of};
use crate::pipeline::group::call::{self, encode_command};
use crate::pipeline::group::execute::execute_command;
use crate::pipeline::group::{Group, Work};
use crate::pipeline::limits::check_name;
use crate::pipeline::requests::{request, request_with, values_only};
use crate::pipeline::session::Session;
use crate::pipeline::step::{LARGE_CELLS, Step};
use crate::pipeline::via::Via;

/// Above this encoded size, the reply to a read is built on another thread.
const LARGE_REPLY_BYTES: usize = 1024 * 1024;
/// The first capacity of a reply with the items of a collection.
const USUAL_ITEMS: usize = 16;

/// Reads a key.
pub(crate) fn read(
    via: Via<'_>,
    node: &Host,
    key: &[u8],
    read: Read,
    reply: impl FnOnce(Found) -> Reply + Send + 'static,
) -> Step {
    read_exposing(via, node, key, Exposure::Events, read, reply)
}

#[inline]
fn read_exposing(
    mut via: Via<'_>,
    node: &Host,
    key: &[u8],
    tells: Exposure,
    read: Read,
    reply: impl FnOnce(Found) -> Reply + Send + 'static,
) -> Step {
    if let Err(refused) = check_name(node, key) {
        return refused.into();
    }
    let Some(found) = read_at_once(&mut via, node, key, tells, &read) else {
        return send_read(
            Request { tells, ..request_with(via.scope(), node, key, Operation::Read(read)) },
            node,
            reply,
        );
    };
    match found {
        Ok(found) => {
            count_read(found.kind.is_some(), via.database(), key, node);
            reply(found).into()
        }
        Err(failure) => refusal_of(&failure, node).into(),
    }
}

/// Reads a key, for a command that may need more rounds.
pub(crate) fn read_first(
    mut via: Via<'_>,
    node: &Arc<Host>,
    key: &[u8],
    tells: Exposure,
    read: Read,
    then: impl FnOnce(Found, &Arc<Host>) -> Step + 'static,
) -> Step {
    if let Err(refused) = check_name(node, key) {
        return refused.into();
    }
    match read_at_once(&mut via, node, key, tells, &read) {
        Some(Ok(found)) => {
            count_read(found.kind.is_some(), via.database(), key, node);
            then(found, node)
        }
        Some(Err(failure)) => refusal_of(&failure, node).into(),
        None => read_then(Request { tells, ..request_with(via.scope(), node, key, Operation::Read(read)) }, node, then),
    }
}

/// Reads a key inside a call or on the direct route. Returns `None` if that needs a request.
#[inline]
pub(crate) fn read_at_once(
    via: &mut Via<'_>,
    node: &Host,
    key: &[u8],
    tells: Exposure,
    read: &Read,
) -> Option<Result<Found, Failure>> {
    match via {
        Via::Call(keys) => Some(keys.read(key, read)),
        Via::Session(session) => read_directly(session, node, key, tells, |keys| keys.read(key, read)),
    }
}

/// Counts a hit or a miss, and notifies `keymiss`.
#[inline]
pub(crate) fn count_read(exists: bool, database: Namespace, key: &[u8], node: &Host) {
    node.stats.read(exists);
    if !exists && let Some(key) = node.notifications.if_missed(&database.stored(key)) {
        node.notifications.tell("keymiss", &key, node);
    }
}

/// Returns the stored names of a command's keys, if `keymiss` is notified.
pub(crate) fn names_if_missed(arguments: &Arguments<'_>, database: Namespace, node: &Host) -> Vec<Vec<u8>> {
    arguments.skip(1).map_while(|key| node.notifications.if_missed(&database.stored(key))).collect()
}

#[inline(never)]
fn send_read(request: Request, node: &Host, reply: impl FnOnce(Found) -> Reply + Send + 'static) -> Step {
    read_then(request, node, move |found, node| {
        let is_long = found.cells.len() > LARGE_CELLS || found.said.0.len() > LARGE_REPLY_BYTES;
        Step::compute_reply(is_long, node, move || reply(found))
    })
}

/// Sends a read, and continues with its result.
pub(crate) fn read_then(request: Request, node: &Host, then: impl FnOnce(Found, &Arc<Host>) -> Step + 'static) -> Step {
    if let Err(refused) = check_name(node, &request.key) {
        return refused.into();
    }
    let missed = node.notifications.if_missed(&request.key);
    Step::ask_one(request, move |answer, node| match answer {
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

/// Counts hits and misses, and notifies `keymiss` for missing keys. `keys` has their stored names, and may be empty if that event is not wanted.
pub(crate) fn notify_misses<'a>(keys: &[Vec<u8>], answers: impl IntoIterator<Item = &'a Answer>, node: &Host) {
    for (index, answer) in answers.into_iter().enumerate() {
        let Answer::Found(found) = answer else { continue };
        node.stats.read(found.kind.is_some());
        if let Some(key) = keys.get(index).filter(|_| found.kind.is_none()) {
            node.notifications.tell("keymiss", key, node);
        }
    }
}

/// Reads a key that must have type `kind`, for a reply that exposes only values, and no dot or context.
#[inline]
pub(crate) fn read_kind(
    via: Via<'_>,
    node: &Host,
    key: &[u8],
    read: Read,
    kind: CellKind,
    reply: impl FnOnce(Found) -> Reply + Send + 'static,
) -> Step {
    read_exposing(via, node, key, Exposure::Values, read, move |found| match found.kind {
        Some(other) if other != kind => Reply::wrong_type(),
        _ => reply(found),
    })
}

/// Reads the value of one cell of a key that must have the cell's type. The value of a member is empty.
#[inline]
pub(crate) fn read_value(
    via: Via<'_>,
    node: &Host,
    key: &[u8],
    kind: CellKind,
    name: &[u8],
    reply: impl FnOnce(Option<Vec<u8>>) -> Reply + Send + 'static,
) -> Step {
    if let Err(refused) = check_name(node, key) {
        return refused.into();
    }
    let database = via.database();
    let found = match via {
        Via::Call(keys) => keys.value(key, kind, name),
        Via::Session(session) => {
            match read_directly(session, node, key, Exposure::Values, |keys| keys.value(key, kind, name)) {
                Some(found) => found,
                None => return send_value_read(session, node, key, CellId { kind, name: name.to_vec() }, reply),
            }
        }
    };
    match found {
        Ok((found_kind, value)) => {
            count_read(found_kind.is_some(), database, key, node);
            if found_kind.is_some_and(|other| other != kind) { Reply::wrong_type() } else { reply(value) }.into()
        }
        Err(failure) => refusal_of(&failure, node).into(),
    }
}

#[inline(never)]
fn send_value_read(
    session: &Session,
    node: &Host,
    key: &[u8],
    cell: CellId,
    reply: impl FnOnce(Option<Vec<u8>>) -> Reply + Send + 'static,
) -> Step {
    let read = Operation::Read(Read::Cells(vec![cell.clone()]));
    send_read(values_only(request(session, node, key, read)), node, move |found| {
        if found.kind.is_some_and(|other| other != cell.kind) {
            return Reply::wrong_type();
        }
        reply(found.value(&cell).map(Cow::into_owned))
    })
}

/// Runs the rest of a read-only handler on its key, which [takes the command there](forward_read) if need be.
pub(crate) fn read_on_keys(
    key: &[u8],
    arguments: &Arguments<'_>,
    via: Via<'_>,
    node: &Arc<Host>,
    work: &dyn Fn(&Keys<'_, '_>) -> Done,
) -> Step {
    match via {
        Via::Session(session) => forward_read_with(key, arguments, session, node, &|keys| {
            work(keys).or_else(|refused| refused.into_reply(node))
        }),
        Via::Call(call) => call.run(node, &|keys| {
            // The sender of a forwarded read counts it.
            if !keys.may_only_look() {
                count_read(keys.size(key)?.0.is_some(), keys.namespace().unwrap_or_default(), key, node);
            }
            work(keys)
        }),
    }
}

/// An inclusive range of indexes. A negative one counts from the end.
#[derive(Clone, Copy)]
pub(crate) struct Indexes {
    pub(crate) from: i64,
    pub(crate) to: i64,
}

impl Indexes {
    /// The whole collection.
    pub(crate) const ALL: Self = Self { from: 0, to: -1 };
}

/// The parts of a collection's cells that a reply has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listing {
    Names,
    Values,
    /// A map from the names to the values.
    Pairs,
    /// A set of the names. A few integers are in ascending order, because programs rely on that.
    Members,
}

impl Listing {
    /// Redis keeps a set of up to this many integers sorted.
    pub(crate) const SMALL_INTEGERS: usize = 512;

    #[inline]
    fn add(self, name: &[u8], value: &[u8], mut push: impl FnMut(&[u8])) {
        if self != Self::Values {
            push(name);
        }
        if matches!(self, Self::Values | Self::Pairs) {
            push(value);
        }
    }

    fn collection(self) -> Collection {
        match self {
            Self::Names | Self::Values => Collection::Array,
            Self::Pairs => Collection::Map,
            Self::Members => Collection::Set,
        }
    }

    /// Returns the reply with these elements.
    pub(crate) fn reply(self, mut elements: Vec<Reply>) -> Reply {
        let integer = |member: &Reply| if let Reply::Bulk(name) = member { parse_integer(name) } else { None };
        let is_small_set = self == Self::Members && elements.len() <= Self::SMALL_INTEGERS;
        if is_small_set && elements.iter().all(|member| integer(member).is_some()) {
            crate::base::cold::sort_by(&mut elements, &|one, other| integer(one).cmp(&integer(other)));
        }
        self.collection().of(elements)
    }
}

/// Reads the cells between two indexes of a collection that must have type `kind`.
pub(crate) fn read_slice(
    via: Via<'_>,
    node: &Host,
    key: &[u8],
    kind: CellKind,
    Indexes { from, to }: Indexes,
    listing: Listing,
) -> Step {
    if let Err(refused) = check_name(node, key) {
        return refused.into();
    }
    let database = via.database();
    let visit_cells = |keys: &Keys<'_, '_>, visit: &mut dyn FnMut(&[u8], &[u8])| {
        let own_kind = keys.slice(key, kind, (from, to), visit)?;
        count_read(own_kind.is_some(), database, key, node);
        Ok::<_, StoreError>(own_kind.is_none_or(|own| own == kind))
    };
    let build = |keys: &Keys<'_, '_>| {
        let mut items = Vec::with_capacity(USUAL_ITEMS);
        let has_kind =
            visit_cells(keys, &mut |name, value| listing.add(name, value, |it| items.push(Reply::copied(it))))?;
        Ok(if has_kind { listing.reply(items) } else { Reply::wrong_type() })
    };
    let stream = |keys: &Keys<'_, '_>| {
        let mut elements = Elements::new(listing.collection());
        let mut needs_sorting = listing == Listing::Members;
        let has_kind = visit_cells(keys, &mut |name, value| {
            needs_sorting = needs_sorting && parse_integer(name).is_some();
            listing.add(name, value, |element| elements.push(element));
        })?;
        Ok(if !has_kind {
            Reply::wrong_type().into()
        } else if needs_sorting {
            listing.reply(elements.into_list()).into()
        } else {
            Step::Elements(elements)
        })
    };

    let session = match via {
        Via::Call(call) => return call.run(node, &|keys| build(keys)),
        Via::Session(session) => session,
    };
    if let Some(outcome) = read_directly(session, node, key, Exposure::Values, stream) {
        return outcome.unwrap_or_else(|failure| refusal_of(&failure, node).into());
    }
    let read = if (from, to) == (0, -1) { Read::All } else { Read::Slice { kind, from, to } };
    send_read(values_only(request(session, node, key, Operation::Read(read))), node, move |found| {
        if found.kind.is_some_and(|own| own != kind) {
            return Reply::wrong_type();
        }
        let mut items = Vec::new();
        for (name, cell) in found.of(kind) {
            let value = crdt::reading::winner(&cell.live).unwrap_or_default();
            listing.add(name, &value, |element| items.push(Reply::copied(element)));
        }
        listing.reply(items)
    })
}

/// Runs a read-only command on an owner of its key, against the merged state of a read quorum. Only the reply travels
/// back, not the key's contents.
pub(crate) fn forward_read(key: &[u8], arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Step {
    forward_read_with(key, arguments, session, node, &|keys| execute_command(arguments, keys, node))
}

/// As [`forward_read`], with the way to `execute` the command on the direct route.
fn forward_read_with(
    key: &[u8],
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Arc<Host>,
    execute: &dyn Fn(&mut Keys<'_, '_>) -> Result<Reply, Failure>,
) -> Step {
    if let Err(refused) = check_name(node, key) {
        return refused.into();
    }
    let exists = Cell::new(false);
    let read = |keys: &mut Keys<'_, '_>| {
        exists.set(keys.size(key)?.0.is_some());
        execute(keys)
    };
    if let Some(reply) = Group::new(Work::Read(&read), &[key]).run_in_place(session, node) {
        count_read(exists.get(), session.database, key, node);
        return reply.into();
    }
    let read_request = request(session, node, key, Operation::Read(Read::Call(encode_command(arguments))));
    send_read(read_request, node, |found| call::decode_reply(&found.said.0))
}

/// Executes a read of one key on the direct route. Returns `None` if it needs a request.
#[inline]
fn read_directly<T>(
    session: &Session,
    node: &Host,
    key: &[u8],
    exposure: Exposure,
    read: impl Fn(&Keys<'_, '_>) -> Result<T, StoreError>,
) -> Option<Result<T, Failure>> {
    let direct = session.direct_for(&[key], node)?;
    let mut found = None;
    let reach = Reach::Partition(node.slots.partition_in(session.database, key), exposure);
    let outcome = direct.execute(reach, false, session.now, &mut |keys| {
        keys.select(Some(session.database));
        found = Some(read(keys)?);
        Ok(())
    })?;
    match outcome {
        Ok(_) => found.map(Ok),
        Err(failure) => Some(Err(failure)),
    }
}
