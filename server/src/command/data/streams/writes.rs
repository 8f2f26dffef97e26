//! `XADD`, `XTRIM` and `XDEL`: assign ids to new entries, and remove entries.

use std::ops::ControlFlow;
use std::sync::Arc;

use replica::{ByteString, CellKind, Keys, Start, Write};

use crate::command::data::streams::{invalid_id, last_id, length};
use crate::command::limits::check_value;
use crate::keyspace::stream::{EntryId, group, pack};
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::error::{Done, Refused};
use crate::resp::Reply;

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
    let (mut next, mut is_about) = (at + 1, false);
    if next + 1 < arguments.len() && (arguments.is(next, "=") || arguments.is(next, "~")) {
        is_about = arguments.is(next, "~");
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
        if !is_about {
            return Err(Reply::error("ERR syntax error, LIMIT cannot be used without the special ~ option").into());
        }
        let count = arguments.integer(next + 1)?;
        let count = u64::try_from(count).map_err(|_| Reply::error("ERR The LIMIT argument must be >= 0."))?;
        limit = if count == 0 { u64::MAX } else { count };
        next += 2;
    }
    Ok((trim, limit, next))
}

fn trim(keys: &mut Keys<'_, '_>, key: &[u8], what: Trim, limit: u64) -> Result<u64, Refused> {
    let surplus = match what {
        Trim::MaxLen(most) => length(keys, key)?.saturating_sub(most),
        Trim::MinId(_) => u64::MAX,
    };
    let (most, mut names) = (surplus.min(limit), Vec::new());
    if most > 0 {
        keys.walk(key, CellKind::Entry, Start::First, &mut |name, _| {
            if let (Trim::MinId(least), Some(id)) = (what, EntryId::from_name(name))
                && id >= least
            {
                return ControlFlow::Break(());
            }
            names.push(ByteString::from(name));
            if names.len() as u64 == most { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    let count = names.len() as u64;
    if count > 0 {
        keys.write(key, &Write::Remove(CellKind::Entry, names))?;
    }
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

pub(super) fn xadd(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Node>) -> Done {
    let (key, mut at, mut makes, mut trimming) = (arguments.get(1), 2, true, None);
    while at < arguments.len() {
        if arguments.is(at, "NOMKSTREAM") {
            (makes, at) = (false, at + 1);
        } else if arguments.is(at, "MAXLEN") || arguments.is(at, "MINID") {
            if trimming.is_some() {
                let text = "ERR syntax error, MAXLEN and MINID options at the same time are not compatible";
                return Err(Reply::error(text).into());
            }
            let (what, limit, next) = trim_options(arguments, at)?;
            (trimming, at) = (Some((what, limit)), next);
        } else {
            break;
        }
    }
    let fields: Vec<ByteString> = arguments.skip(at + 1).map(ByteString::from).collect();
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(Reply::wrong_number_of_arguments("xadd").into());
    }
    let packed = pack(&fields);
    check_value(node, &packed)?;
    let wanted = WantedId::parse(arguments.get(at))?;
    let count = length(keys, key)?;
    if count == 0 && !makes && group::groups(key, keys)?.is_empty() {
        return Ok(Reply::Null);
    }
    // The id of a removed entry may be reused, unless a group has read it: that group would skip the new entry.
    let last = if count == 0 { None } else { last_id(keys, key)? };
    let last = last.max(group::last_given(key, keys)?);
    let among = (node.view().members.current().count() > 1).then_some(node.id);
    let too_small = || Reply::error("ERR The ID specified in XADD is equal or smaller than the target stream top item");
    let id = match wanted {
        WantedId::Next => {
            let full = "ERR The stream has exhausted the last possible ID, unable to add more items";
            node.last_given.next(last, keys.now_ms(), among).ok_or_else(|| Reply::error(full))?
        }
        WantedId::NextOf(ms) => EntryId::after(last, ms, among).ok_or_else(too_small)?,
        WantedId::Given(id) => id,
    };
    if last.is_some_and(|last| id <= last) {
        return Err(too_small().into());
    }
    keys.write(key, &Write::Put(CellKind::Entry, vec![(id.name(), ByteString(packed))]))?;
    if let Some((what, limit)) = trimming {
        trim(keys, key, what, limit)?;
    }
    Ok(Reply::bulk(id.to_string()))
}

pub(super) fn xtrim(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Node>) -> Done {
    if !arguments.is(2, "MAXLEN") && !arguments.is(2, "MINID") {
        return Err(Reply::syntax_error().into());
    }
    let (what, limit, next) = trim_options(arguments, 2)?;
    if next < arguments.len() {
        return Err(Reply::syntax_error().into());
    }
    length(keys, arguments.get(1))?;
    Ok(Reply::Integer(trim(keys, arguments.get(1), what, limit)? as i64))
}

pub(super) fn xdel(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Node>) -> Done {
    let ids: Option<Vec<EntryId>> = arguments.skip(2).map(|id| EntryId::parse(id, 0)).collect();
    let ids = ids.ok_or_else(invalid_id)?;
    let key = arguments.get(1);
    if length(keys, key)? == 0 {
        return Ok(Reply::Integer(0));
    }
    let names = ids.into_iter().map(EntryId::name).collect();
    Ok(Reply::Integer(keys.write(key, &Write::Remove(CellKind::Entry, names))?.changed as i64))
}
