//! `DOT.HISTORY`: lists the entries of a key for people, or returns the values of one.

use std::sync::Arc;

use crdt::reading;
use replica::{Cause, CellId, CellKind, CellState, Failure, Found, HistoryEntry, KeptEntry, Keys, Read, Section};
use serde::Serialize;

use crate::base::resp::{Protocol, Reply};
use crate::conflicts::conflict::writers_of;
use crate::conflicts::describe::cells::{NAME_CHARS, VALUE_CHARS, label_of};
use crate::conflicts::describe::{ARGUMENT_CHARS, Extent, counted, describe, nouns};
use crate::conflicts::description::excerpt::{argument, differing, name, quoted, unquoted};
use crate::conflicts::description::{Row, duration, table};
use crate::conflicts::show::{as_verbatim, json_reply, lines_reply};
use crate::documents::json::path::text_of;
use crate::history::documents::{Versions, value_in};
use crate::history::entries::{FIRST_NUMBER, find, id_text, is_document_edit, latest};
use crate::moves::writers::Writers;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::requests::read_on_keys;
use crate::pipeline::step::Step;
use crate::pipeline::values::{named, type_name};
use crate::pipeline::via::Via;
use crate::types::document::hidden::HiddenValue;
use crate::types::stream::{self, EntryId};

const DEFAULT_COUNT: usize = 20;
const MAX_COUNT: usize = 10_000;

#[derive(Serialize)]
struct Listing {
    /// What the key holds now.
    shown: String,
    entries: Vec<Listed>,
    has_more: bool,
}

#[derive(Serialize)]
struct Listed {
    number: usize,
    id: String,
    cause: &'static str,
    /// The start of the displaced value, escaped.
    value: String,
    /// What has happened to it, in words.
    event: String,
    /// The node and the time of the write that has displaced it, and its user if that is recorded.
    node: String,
    at_ms: u64,
    user: Option<String>,
    can_restore: bool,
}

fn cause_name(cause: Cause) -> &'static str {
    match cause {
        Cause::Replaced => "replaced",
        Cause::Deleted => "deleted",
        Cause::UnseenEdit => "unseen-edit",
        Cause::Restore => "restore",
        Cause::Write => "write",
        Cause::Expiry => "expiry",
        Cause::Undo | Cause::Redo => "undo",
    }
}

pub(super) fn history(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    let key = arguments.get(1);
    let is_json = arguments.len() > 2 && arguments.len() % 2 == 1 && arguments.is(arguments.len() - 1, "JSON");
    let count = match (arguments.len() - usize::from(is_json), arguments.keyword(2).as_str()) {
        (2, _) => DEFAULT_COUNT,
        (4, "ENTRY") if !is_json => {
            return read_on_keys(key, arguments, via, node, &|keys| whole_entry(key, arguments.get(3), keys, node));
        }
        (4, "COUNT") => match arguments.integer(3).ok().and_then(|count| usize::try_from(count).ok()) {
            Some(count @ 1..=MAX_COUNT) => count,
            _ => return Reply::error(format!("ERR COUNT takes a number from 1 to {MAX_COUNT}")).into(),
        },
        _ => return Reply::syntax_error().into(),
    };
    let takes_text = matches!(&via, Via::Session(session) if session.protocol == Protocol::Resp3);
    let step = read_on_keys(key, arguments, via, node, &|keys| {
        let listing = list(key, count, keys, node)?;
        Ok(if is_json { json_reply(&listing) } else { lines_reply(listing.lines(key, count)) })
    });
    if takes_text { step.map_reply(as_verbatim) } else { step }
}

impl Listing {
    fn lines(&self, key: &[u8], count: usize) -> Vec<String> {
        let row = |number: usize, value: &str, event: &str, id: &str| Row {
            label: number.to_string(),
            value: value.to_owned(),
            role: event.to_owned(),
            origin: id.to_owned(),
            ..Row::default()
        };
        let mut rows = vec![row(1, &self.shown, "shows now", "")];
        rows.extend(self.entries.iter().map(|it| row(it.number, &it.value, &it.event, &it.id)));
        let mut lines: Vec<String> = table(&rows, 0).iter().map(|line| line.trim_start().to_owned()).collect();
        let key = argument(key, ARGUMENT_CHARS).unwrap_or_else(|| "<key>".to_owned());
        if self.has_more {
            lines.push(format!("there are older entries: DOT.HISTORY {key} COUNT {}", (5 * count).min(MAX_COUNT)));
        }
        match self.entries.iter().find(|it| it.can_restore) {
            Some(first) => lines.push(format!("to bring one back: DOT.RESTORE {key} {}", first.number)),
            None if self.entries.is_empty() => lines.push("the key has no history".to_owned()),
            None => {}
        }
        lines
    }
}

/// A key whose history is being listed.
struct Lister<'l> {
    node: &'l Host,
    writers: Writers,
    now_ms: u64,
}

fn list(key: &[u8], count: usize, keys: &Keys<'_, '_>, node: &Host) -> Result<Listing, Refused> {
    let mut all = latest(key, count + 1, keys)?;
    let has_more = all.len() > count;
    all.truncate(count);
    let lister = Lister { node, writers: writers_of(key, keys, node), now_ms: keys.now_ms() };
    let has_edits = all.iter().any(|kept| is_document_edit(&kept.entry));
    let mut versions = if has_edits { Some(Versions::current(key, keys)?) } else { None };
    let mut entries = Vec::new();
    for (number, kept) in (FIRST_NUMBER..).zip(&all) {
        let entry = &kept.entry;
        if let Some(versions) = versions.as_mut().filter(|_| entry.cause.section() == Section::Writes) {
            versions.roll_back(entry);
        }
        let old = match &versions {
            Some(versions) if is_document_edit(entry) => versions.to_found(),
            _ => entry.to_found(),
        };
        let now = keys.read(key, &Read::Cells(old.cells.iter().take(1).map(|(id, _)| id.clone()).collect()))?;
        entries.push(lister.listed(number, kept, lister.value_text(entry, &old, &now)?));
    }
    let now = keys.read(key, &Read::Cells(vec![CellId::value()]))?;
    let shown = match (now.kind, now.cell(&CellId::value())) {
        (Some(CellKind::Value), Some(cell)) => {
            let earlier = all.first().map(|kept| kept.entry.to_found()).unwrap_or_default();
            cell_text(&CellId::value(), cell, &earlier)
        }
        (None, _) => "(no such key)".to_owned(),
        _ => describe(key, keys, node, Extent::OWN_COPY)?.summary,
    };
    Ok(Listing { shown, entries, has_more })
}

/// Returns the cells of the type that a read shows, without the state of a stream.
fn contents(found: &Found) -> impl Iterator<Item = &(CellId, CellState)> {
    let is_state = |id: &CellId| id.kind == CellKind::Entry && id.name == stream::state::NAME;
    found.cells.iter().filter(move |(id, _)| Some(id.kind) == found.kind && !is_state(id))
}

/// Describes a cell with its value, from where that differs from the one in another read.
fn cell_text(id: &CellId, cell: &CellState, other: &Found) -> String {
    let value = reading::winner(&cell.live).unwrap_or_default();
    let other = other.cell(id).and_then(|cell| reading::winner(&cell.live));
    let text = differing(&value, other.as_deref().into_iter(), VALUE_CHARS, quoted);
    match id.kind {
        CellKind::Value => text,
        CellKind::Item => format!("element {text}"),
        CellKind::Field => format!("field {} = {text}", name(&id.name, NAME_CHARS)),
        CellKind::Score => {
            format!("member {} with score {}", name(&id.name, NAME_CHARS), unquoted(&value, VALUE_CHARS))
        }
        kind => format!("{} {}", nouns(kind).1, label_of(kind, &id.name, 0)),
    }
}

impl Lister<'_> {
    fn ago(&self, at_ms: u64) -> String {
        format!("{} ago", duration(self.now_ms.saturating_sub(at_ms)))
    }

    /// Describes what an entry has displaced.
    fn value_text(&self, entry: &HistoryEntry, old: &Found, now: &Found) -> Result<String, Failure> {
        if let [first, others @ ..] = &HiddenValue::kept_in(entry)[..] {
            let value = if entry.cause == Cause::Deleted { "(not kept)" } else { &first.text };
            let [place, value] = [&text_of(&first.path), value].map(|text| unquoted(text.as_bytes(), VALUE_CHARS));
            let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
            return Ok(if first.is_element {
                format!("{value} in {place}{more}")
            } else {
                format!("{place} = {value}{more}")
            });
        }
        let first =
            entry.cells.iter().map(|cell| &cell.id).find(|id| id.kind.makes_key() && id.name != stream::state::NAME);
        let place = match first {
            Some(CellId { kind: CellKind::Field, name: field }) => format!("field {} ", name(field, NAME_CHARS)),
            Some(CellId { kind: CellKind::Member | CellKind::Score, name: member }) => {
                format!("member {} ", name(member, NAME_CHARS))
            }
            _ => String::new(),
        };
        if entry.cause == Cause::Deleted {
            return Ok(format!("{}(not kept)", if entry.is_whole { "" } else { &place }));
        }
        if let Some(value) = value_in(old)? {
            return Ok(format!("document {}", unquoted(value.to_string().as_bytes(), VALUE_CHARS)));
        }
        let count = contents(old).count() as u64;
        Ok(match (contents(old).next(), old.kind.map(nouns)) {
            (Some((id, cell)), Some((collection, one, several))) => match count {
                _ if id.kind == CellKind::Value => cell_text(id, cell, now),
                _ if entry.is_whole => format!("{collection} with {}", counted(count, one, several)),
                1 => cell_text(id, cell, now),
                _ => format!("{} and {} more", cell_text(id, cell, now), count - 1),
            },
            _ if !entry.taken_back.is_empty() => "(an undo)".to_owned(),
            _ if entry.cells.is_empty() && !entry.is_whole => match entry.expiry_ms {
                Some(at_ms) => format!("(a TTL of {})", duration(at_ms.saturating_sub(entry.at.millis()))),
                None => "(no TTL)".to_owned(),
            },
            _ => format!("{place}(absent)"),
        })
    }

    fn listed(&self, number: usize, kept: &KeptEntry, value: String) -> Listed {
        let entry = &kept.entry;
        let (node, user) = (self.node.view().name(entry.node), user_of(entry, self.node));
        let by = user.as_ref().map(|user| format!(" by {}", name(user.as_bytes(), NAME_CHARS))).unwrap_or_default();
        let how = format!("via {node}{by}, {}", self.ago(entry.at.millis()));
        let writes = entry.cells.iter().flat_map(|cell| cell.live.iter());
        let written = writes.max_by_key(|(_, value)| value.at).map(|(dot, value)| {
            format!("written via {}, {}; ", self.writers.name(dot, value), self.ago(value.at.millis()))
        });
        // A document does not record the writers of its values.
        let written = written.filter(|_| HiddenValue::kept_in(entry).is_empty()).unwrap_or_default();
        let event = match entry.cause {
            Cause::Replaced => format!("{written}hidden by a concurrent write, and replaced unread {how}"),
            Cause::Deleted => format!("{written}hidden by a concurrent write, and deleted unread {how}"),
            Cause::UnseenEdit => format!("deleted by someone who had not seen all its edits, {how}"),
            Cause::Restore => format!("until a restore {how}"),
            Cause::Write => format!("until a write {how}"),
            Cause::Expiry => format!("until it expired, {}", self.ago(entry.at.millis())),
            Cause::Undo | Cause::Redo => format!("until an undo {how}"),
        };
        let can_restore = entry.cause != Cause::Deleted && (entry.sets_ttl || !entry.cells.is_empty());
        let (id, cause, at_ms) = (id_text(kept.id), cause_name(entry.cause), entry.at.millis());
        Listed { number, id, cause, value, event, node, at_ms, user, can_restore }
    }
}

/// Only the writes of a `HISTORY` bucket record their user.
fn user_of(entry: &HistoryEntry, node: &Host) -> Option<String> {
    if entry.cause.section() == Section::Unread || entry.cause == Cause::Expiry {
        return None;
    }
    let user = node.acl.users().into_iter().find(|user| user.author == entry.author);
    Some(user.map_or_else(|| "unknown".to_owned(), |user| user.name().to_owned()))
}

/// Replies with an entry and its whole values: for each its type, its place and its siblings.
fn whole_entry(key: &[u8], entry_name: &[u8], keys: &Keys<'_, '_>, node: &Host) -> Done {
    let KeptEntry { id, entry, .. } = find(key, entry_name, keys)?;
    let old = entry.to_found();
    let mut values = Vec::new();
    if entry.cause != Cause::Deleted
        && let Some(value) = value_in(&old)?
    {
        values.push(Reply::array([type_name(CellKind::Document), "$", &value.to_string()].map(str::to_owned)));
    }
    for hidden in HiddenValue::kept_in(&entry).into_iter().filter(|_| entry.cause != Cause::Deleted) {
        values.push(Reply::array([type_name(CellKind::Document).to_owned(), text_of(&hidden.path), hidden.text]));
    }
    let is_value = |id: &CellId| id.kind.makes_key() && id.kind != CellKind::Document;
    for (id, cell) in old.cells.iter().filter(|(id, _)| is_value(id) && entry.cause != Cause::Deleted) {
        let mut siblings =
            reading::siblings(&cell.live).into_iter().map(|it| it.value.into_owned()).collect::<Vec<_>>();
        let place = match (id.kind, EntryId::from_name(&id.name)) {
            (CellKind::Item, _) => Vec::new(),
            (CellKind::Entry, _) if id.name == stream::state::NAME => continue,
            (CellKind::Entry, Some(entry)) => {
                siblings = siblings.iter().filter_map(|it| stream::unpack(it)).flatten().map(|it| it.0).collect();
                entry.text()
            }
            _ => id.name.clone(),
        };
        values.push(Reply::array([type_name(id.kind).into(), place].into_iter().chain(siblings)));
    }
    Ok(named([
        ("id", Reply::bulk(id_text(id))),
        ("cause", Reply::bulk(cause_name(entry.cause))),
        ("node", Reply::bulk(node.view().name(entry.node))),
        ("at", Reply::Integer(entry.at.millis() as i64)),
        ("user", user_of(&entry, node).map_or(Reply::Null, Reply::bulk)),
        ("values", Reply::Array(values)),
    ]))
}
