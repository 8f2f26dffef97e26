//! `XADD`, `XTRIM`, `XDEL` and `XSETID`: assign ids to new entries, and remove entries.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use replica::{ByteString, CellId, CellKind, Keys, Read, Start, Write};
use serde_bytes::Bytes;
use smallvec::SmallVec;

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::limits::check_value;
use crate::pipeline::values::{MIN_BULK_TRIM_CELLS, is_bulk_trim};
use crate::types;
use crate::types::stream::state::{self, State, Stream};
use crate::types::stream::{EntryId, LastGiven};
use crate::types::streams::references::{Policy, References};
use crate::types::streams::{invalid_id, stream};

/// The entries that a trim removes.
#[derive(Clone, Copy)]
enum Trim {
    /// All but the newest this many.
    MaxLen(u64),
    /// All before this id.
    MinId(EntryId),
}

/// Parses `MAXLEN|MINID [=|~] threshold [LIMIT count]` at `at`. Also returns the limit and the next position.
fn trim_options(arguments: &Arguments<'_>, at: usize) -> Result<(Trim, u64, usize), Refused> {
    let mut next = at + 1;
    let mut is_approximate = false;
    if next + 1 < arguments.len() && (arguments.is(next, "=") || arguments.is(next, "~")) {
        is_approximate = arguments.is(next, "~");
        next += 1;
    }
    if next >= arguments.len() {
        return Err(Reply::syntax_error().into());
    }
    let trim = if arguments.is(at, "MAXLEN") {
        let count = arguments.integer(next)?;
        Trim::MaxLen(u64::try_from(count).map_err(|_| Reply::error("ERR The MAXLEN argument must be >= 0."))?)
    } else {
        Trim::MinId(EntryId::parse(arguments.get(next), 0).ok_or_else(invalid_id)?)
    };
    next += 1;
    let mut limit = u64::MAX;
    if arguments.is(next.min(arguments.len() - 1), "LIMIT") && next + 1 < arguments.len() {
        if !is_approximate {
            return Err(Reply::error("ERR syntax error, LIMIT cannot be used without the special ~ option").into());
        }
        let count = arguments.integer(next + 1)?;
        let count = u64::try_from(count).map_err(|_| Reply::error("ERR The LIMIT argument must be >= 0."))?;
        limit = if count == 0 { u64::MAX } else { count };
        next += 2;
    }
    Ok((trim, limit, next))
}

/// Visits up to `limit` entries from one end while their ids are wanted, and returns their number.
fn visit_entries(
    keys: &Keys<'_, '_>,
    key: &[u8],
    (start, limit): (Start<'_>, u64),
    mut visit: impl FnMut(EntryId, &[u8]) -> bool,
) -> Result<u64, Refused> {
    let mut count = 0;
    if limit > 0 {
        keys.walk_values(key, CellKind::Entry, start, &mut |name, _| {
            let Some(id) = EntryId::from_name(name) else { return ControlFlow::Continue(()) };
            let is_wanted = visit(id, name);
            count += u64::from(is_wanted);
            if is_wanted && count < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
    }
    Ok(count)
}

/// Returns the names of this many entries from one end.
fn entry_names(keys: &Keys<'_, '_>, key: &[u8], from_end: (Start<'_>, u64)) -> Result<Vec<ByteString>, Refused> {
    let mut names = Vec::new();
    visit_entries(keys, key, from_end, |_, name| {
        names.push(name.into());
        true
    })?;
    Ok(names)
}

/// Counts the entries before an id, up to about `limit`. O(the lesser of those and the others).
fn count_before(keys: &Keys<'_, '_>, key: &[u8], length: u64, (least, limit): (EntryId, u64)) -> Result<u64, Refused> {
    let mut most = MIN_BULK_TRIM_CELLS;
    loop {
        let before = visit_entries(keys, key, (Start::First, most.min(limit)), |id, _| id < least)?;
        if before < most {
            return Ok(before);
        }
        let others = visit_entries(keys, key, (Start::Last, most), |id, _| id >= least)?;
        if others < most {
            return Ok(length.saturating_sub(others));
        }
        most *= 4;
    }
}

fn trim(
    keys: &mut Keys<'_, '_>,
    key: &[u8],
    stream: &Stream,
    (strategy, limit): (Trim, u64),
    policy: Policy,
) -> Result<u64, Refused> {
    let surplus = match strategy {
        Trim::MaxLen(max_len) => stream.length.saturating_sub(max_len),
        Trim::MinId(least) => count_before(keys, key, stream.length, (least, limit))?,
    };
    let mut count = surplus.min(limit);
    let mut released = None;
    if count > 0 && policy != Policy::KeepRef {
        // Later entries make up for those that must stay.
        let candidates =
            if matches!(strategy, Trim::MaxLen(_)) && policy == Policy::Acked { stream.length } else { surplus };
        count =
            released.insert(References::of(key, policy, keys)?.release_first(count, candidates, keys)?).len() as u64;
    }
    if count == 0 {
        return Ok(0);
    }
    // The state comes first: without a cell the key would lose its TTL.
    State { removed: stream.state.removed.saturating_add(count), ..stream.state }.write(key, keys)?;
    if let Some(names) = released {
        keys.apply(key, &Write::Remove(CellKind::Entry, names))?;
        return Ok(count);
    }
    let left = stream.length.saturating_sub(count);
    if is_bulk_trim(stream.length, left) {
        let mut kept = entry_names(keys, key, (Start::Last, left))?;
        kept.push(state::NAME.into());
        if keys.trim(key, CellKind::Entry, &kept)? {
            return Ok(count);
        }
    }
    keys.apply(key, &Write::Remove(CellKind::Entry, entry_names(keys, key, (Start::First, count))?))?;
    Ok(count)
}

/// The id argument of `XADD`.
enum WantedId {
    /// `*`
    Next,
    /// `ms-*`
    NextOf(u64),
    /// `ms-n`, or `ms`
    Given(EntryId),
}

impl WantedId {
    fn parse(text: &[u8]) -> Result<Self, Refused> {
        if text == b"*" {
            return Ok(Self::Next);
        }
        if let Some(ms) = text.strip_suffix(b"-*") {
            let first = EntryId::parse(ms, 0).filter(|_| !ms.contains(&b'-')).ok_or_else(invalid_id)?;
            return Ok(Self::NextOf(first.ms));
        }
        match EntryId::parse(text, 0).ok_or_else(invalid_id)? {
            EntryId::MIN => Err(Reply::error("ERR The ID specified in XADD must be greater than 0-0").into()),
            id => Ok(Self::Given(id)),
        }
    }
}

/// As [`pack`](crate::types::stream::pack), without a copy of each field.
fn pack_arguments(fields: &Arguments<'_>) -> Vec<u8> {
    let fields: SmallVec<[&Bytes; 16]> = fields.skip(0).map(Bytes::new).collect();
    let packed = Vec::with_capacity(fields.iter().map(|field| field.len() + 3).sum());
    // Writing into memory does not fail for such types.
    postcard::serialize_with_flavor(&fields[..], packed).unwrap_or_default()
}

pub(crate) fn xadd(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let mut at = 2;
    let mut mkstream = true;
    let mut trimming = None;
    let mut policy = None;
    while at < arguments.len() {
        if arguments.is(at, "NOMKSTREAM") {
            mkstream = false;
            at += 1;
        } else if arguments.is(at, "MAXLEN") || arguments.is(at, "MINID") {
            if trimming.is_some() {
                let text = "ERR syntax error, MAXLEN and MINID options at the same time are not compatible";
                return Err(Reply::error(text).into());
            }
            let (strategy, limit, next) = trim_options(arguments, at)?;
            trimming = Some((strategy, limit));
            at = next;
        } else if policy.is_none()
            && let Some(given) = Policy::at(arguments, at)
        {
            policy = Some(given);
            at += 1;
        } else {
            break;
        }
    }
    let fields = arguments.after((at + 1).min(arguments.len()));
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(Reply::wrong_number_of_arguments("xadd").into());
    }
    let packed = pack_arguments(&fields);
    check_value(node, &packed)?;
    let wanted = WantedId::parse(arguments.get(at))?;
    let mut stream = stream(keys, key)?;
    if !stream.exists && !mkstream {
        return Ok(Reply::Null);
    }
    let last = Some(stream.state.last).filter(|last| *last > EntryId::MIN);
    let full = || Reply::error("ERR The stream has exhausted the last possible ID, unable to add more items");
    if last == Some(EntryId::MAX) {
        return Err(full().into());
    }
    let among = (!node.is_standalone() && node.view().members.current().count() > 1).then_some(node.id);
    let too_small = || Reply::error("ERR The ID specified in XADD is equal or smaller than the target stream top item");
    let id = match wanted {
        WantedId::Next => {
            let is_ahead = stream.state.last.ms > keys.now_ms();
            let given = if is_ahead { &LastGiven::default() } else { &types::state(node).last_given };
            given.next(last, keys.now_ms(), among).ok_or_else(full)?
        }
        WantedId::NextOf(ms) => EntryId::after(last, ms, among).ok_or_else(too_small)?,
        WantedId::Given(id) => id,
    };
    if last.is_some_and(|last| id <= last) {
        return Err(too_small().into());
    }
    keys.apply(key, &Write::Put(CellKind::Entry, vec![(id.name(), ByteString(packed))]))?;
    if let Some(trimming) = trimming {
        stream.length += 1;
        stream.state.last = id;
        trim(keys, key, &stream, trimming, policy.unwrap_or_default())?;
    }
    Ok(Reply::bulk(id.text()))
}

pub(crate) fn xtrim(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let leading = Policy::at(arguments, 2);
    let at = 2 + usize::from(leading.is_some());
    if !arguments.is(at, "MAXLEN") && !arguments.is(at, "MINID") {
        return Err(Reply::syntax_error().into());
    }
    let (strategy, limit, next) = trim_options(arguments, at)?;
    let trailing = Policy::at(arguments, next).filter(|_| leading.is_none());
    if next + usize::from(trailing.is_some()) < arguments.len() {
        return Err(Reply::syntax_error().into());
    }
    let stream = stream(keys, arguments.get(1))?;
    Ok(Reply::Integer(trim(
        keys,
        arguments.get(1),
        &stream,
        (strategy, limit),
        leading.or(trailing).unwrap_or_default(),
    )? as i64))
}

pub(crate) fn xdel(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let ids: Option<Vec<EntryId>> = arguments.skip(2).map(|id| EntryId::parse(id, 0)).collect();
    if ids.is_none() && stream(keys, key)?.exists {
        return Err(invalid_id().into());
    }
    Ok(Reply::count(remove_entries(key, &ids.unwrap_or_default(), keys)?))
}

/// Removes entries by id, and returns how many there were.
pub(super) fn remove_entries(key: &[u8], ids: &[EntryId], keys: &mut Keys<'_, '_>) -> Result<usize, Refused> {
    let Stream { exists: true, state, .. } = stream(keys, key)? else { return Ok(0) };
    let cells: BTreeSet<CellId> = ids.iter().map(|id| CellId { kind: CellKind::Entry, name: id.name().0 }).collect();
    let found = keys.read(key, &Read::Cells(cells.into_iter().collect()))?;
    let ids: Vec<EntryId> = found.of(CellKind::Entry).filter_map(|(name, _)| EntryId::from_name(name)).collect();
    let Some(max_deleted) = ids.iter().max().map(|id| state.max_deleted.max(*id)) else { return Ok(0) };
    State { removed: state.removed.saturating_add(ids.len() as u64), max_deleted, ..state }.write(key, keys)?;
    keys.apply(key, &Write::Remove(CellKind::Entry, ids.iter().map(|id| id.name()).collect()))?;
    Ok(ids.len())
}

/// `XSETID key id [ENTRIESADDED n] [MAXDELETEDID id]`
pub(crate) fn xsetid(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Host>) -> Done {
    let id_at = |at| EntryId::parse(arguments.get(at), 0).ok_or_else(invalid_id);
    let too_small = |name: &str, than: &str| {
        Err(Reply::error(format!("ERR The {name} specified in XSETID is smaller than {than}")).into())
    };
    let key = arguments.get(1);
    let last = id_at(2)?;
    let mut added = None;
    let mut max_deleted = None;
    for at in (3..arguments.len()).step_by(2) {
        match arguments.keyword(at).as_str() {
            "ENTRIESADDED" if at + 1 < arguments.len() => {
                let given = u64::try_from(arguments.integer(at + 1)?);
                added = Some(given.map_err(|_| Reply::error("ERR entries_added must be positive"))?);
            }
            "MAXDELETEDID" if at + 1 < arguments.len() => match id_at(at + 1)? {
                id if id > last => return too_small("ID", "the provided max_deleted_entry_id"),
                id => max_deleted = Some(id).filter(|id| *id > EntryId::MIN),
            },
            _ => return Err(Reply::syntax_error().into()),
        }
    }
    let stream = stream(keys, key)?;
    if !stream.exists {
        return Err(Reply::error("ERR no such key").into());
    } else if last < stream.state.max_deleted {
        return too_small("ID", "current max_deleted_entry_id");
    } else if Some(last) < stream.top_id {
        return too_small("ID", "the target stream top item");
    }
    let Some(removed) = added.unwrap_or(stream.added()).checked_sub(stream.length) else {
        return too_small("entries_added", "the target stream length");
    };
    State { last, removed, max_deleted: max_deleted.unwrap_or(stream.state.max_deleted) }.write(key, keys)?;
    Ok(Reply::ok())
}
