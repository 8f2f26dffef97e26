//! `DOT.HISTORYSCAN`: lists the keys that have history, for `dotted conflicts`, `dotted undo` and `dotted backup`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::ControlFlow;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use futures_util::{StreamExt as _, stream};
use replica::{ByteString, Failure, HistoryEntry, HistoryName, Keys, Namespace, PartitionId, Section, Start};
use serde::{Deserialize, Serialize};

use crate::access::{Access, User};
use crate::base::glob;
use crate::base::resp::Reply;
use crate::history::calls::HistoryCall;
use crate::history::undo::{Choice, Timeline, flushes_of};
use crate::history::{require_current_members, sweep};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::dispatch::authorize;
use crate::pipeline::error::{Done, Refused};
use crate::pipeline::limits::check_pattern;
use crate::pipeline::session::Session;
use crate::pipeline::step::Step;
use crate::pipeline::values::named;

/// A page ends after it has looked at this many keys or notes, or has this size.
const PAGE_ITEMS: usize = 1_000;
const PAGE_BYTES: usize = 1 << 20;
const PARTITIONS_AT_ONCE: usize = 16;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Query {
    /// `None` for all.
    database: Option<Namespace>,
    pattern: ByteString,
    subject: Subject,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Subject {
    /// The keys that have entries in [`Section::Unread`].
    Unread,
    /// The keys in which an undo has work.
    Writes(Choice),
    Notes,
}

/// What a page says about a key.
#[derive(Serialize, Deserialize)]
enum Detail {
    None,
    /// The number of the chosen writes, and whether a later one has replaced any.
    Writes(usize, bool),
    /// The name of a note without its key, and its value.
    Note(ByteString, ByteString),
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Page {
    items: Vec<(ByteString, Detail)>,
    next: Option<ByteString>,
    /// The time of the latest write whose entry was dropped early.
    dropped_ms: u64,
}

impl Query {
    fn parse(arguments: &Arguments<'_>, session: &Session) -> Result<Self, Refused> {
        // A cursor names a key, which the user may not be allowed to read.
        authorize::check_for_http(&session.user, &["SCAN".into(), "0".into()])?;
        let mut query = Self { database: Some(session.database), pattern: "*".into(), subject: Subject::Unread };
        let mut at = 2;
        while at < arguments.len() {
            match arguments.keyword(at).as_str() {
                "MATCH" if at + 1 < arguments.len() => {
                    at += 1;
                    check_pattern(arguments.get(at))?;
                    query.pattern = arguments.get(at).into();
                }
                "ALLDBS" => {
                    authorize::check_for_http(&session.user, &["SELECT".into(), "1".into()])?;
                    query.database = None;
                }
                "NOTES" => query.subject = Subject::Notes,
                "WRITES" => return Ok(Self { subject: Subject::Writes(Choice::parse(arguments, at + 1)?), ..query }),
                _ => return Err(Reply::syntax_error().into()),
            }
            at += 1;
        }
        Ok(query)
    }

    fn covers(&self, name: &HistoryName<'_>) -> bool {
        let (database, key) = Namespace::split(name.key);
        !name.is_of_flush() && self.database.is_none_or(|it| it == database) && glob::matches(&self.pattern.0, key)
    }
}

/// The cursor is 0, or the number of a partition and the name of a note in it.
fn parse_cursor(text: &str) -> Option<(PartitionId, Vec<u8>)> {
    let (partition, name) = text.split_once('-').unwrap_or((text, ""));
    Some((PartitionId::new(partition.parse().ok()?)?, HEXLOWER.decode(name.as_bytes()).ok()?))
}

pub(super) fn scan(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let Some(cursor) = parse_cursor(&arguments.text(1)) else { return Reply::error("ERR invalid cursor").into() };
    let query = match Query::parse(arguments, session) {
        Ok(query) => query,
        Err(refused) => return refused.into_step(node),
    };
    let (user, node) = (Arc::clone(&session.user), Arc::clone(node));
    Step::Wait(Box::pin(async move { gather(query, cursor, &user, &node).await.unwrap_or_else(|refused| refused) }))
}

async fn gather(query: Query, (first, from): (PartitionId, Vec<u8>), user: &User, node: &Host) -> Result<Reply, Reply> {
    // A cluster with an earlier release has no history yet.
    let partitions = PartitionId::all().filter(|partition| *partition >= first && node.buckets.history_rules.is_on());
    let ask = async |partition| {
        let from = if partition == first { from.clone() } else { Vec::new() };
        (partition, HistoryCall::Scan(query.clone(), from.into()).send::<Page>(partition, node).await)
    };
    // A partition that takes several pages is not worth reading ahead of.
    let mut pages = stream::iter(partitions).map(ask).buffered(if from.is_empty() { PARTITIONS_AT_ONCE } else { 1 });
    let (mut rows, mut bytes, mut dropped_ms) = (Vec::new(), 0, 0);
    let mut cursor = "0".to_owned();
    while let Some((partition, page)) = pages.next().await {
        if rows.len() >= PAGE_ITEMS || bytes >= PAGE_BYTES {
            cursor = partition.number().to_string();
            break;
        }
        let page = page?;
        dropped_ms = dropped_ms.max(page.dropped_ms);
        for (name, detail) in page.items {
            let (database, key) = Namespace::split(&name.0);
            if user.may_access(key, Access::READ) {
                rows.push(row(database, key, detail));
                bytes += rows.last().map_or(0, Reply::size_bytes);
            }
        }
        if let Some(next) = page.next {
            cursor = format!("{}-{}", partition.number(), HEXLOWER.encode(&next.0));
            break;
        }
    }
    let dropped = Reply::Integer(dropped_ms as i64);
    Ok(named([("cursor", Reply::bulk(cursor)), ("keys", Reply::Array(rows)), ("dropped-until", dropped)]))
}

fn row(database: Namespace, key: &[u8], detail: Detail) -> Reply {
    let mut row = vec![Reply::count(database.index()), Reply::copied(key)];
    match detail {
        Detail::None => {}
        Detail::Writes(writes, is_overwritten) => row.extend([writes, is_overwritten.into()].map(Reply::count)),
        Detail::Note(name, value) => row.extend([name.0, value.0].map(Reply::bulk)),
    }
    Reply::Array(row)
}

/// Executes [`HistoryCall::Scan`].
pub(super) fn page(query: &Query, from: Vec<u8>, keys: &Keys<'_, '_>) -> Result<Page, Failure> {
    let (section, choice) = match query.subject {
        Subject::Notes => return page_of_notes(query, &from, keys),
        Subject::Unread => (Section::Unread, None),
        Subject::Writes(choice) => (Section::Writes, Some(choice)),
    };
    let mut page = Page { dropped_ms: sweep::dropped_until_ms(keys)?, ..Page::default() };
    let mut from = from.max(vec![section as u8]);
    let mut flushes = BTreeMap::new();
    let held_bytes = keys.charged_bytes();
    for _ in 0..PAGE_ITEMS {
        // The first name of a key is that of its latest entry.
        let mut first = Vec::new();
        keys.walk_history(Start::From(&from), &mut |name, _| {
            first = name.to_vec();
            ControlFlow::Break(())
        })?;
        let Some(name) = HistoryName::parse(&first).filter(|name| name.section == section) else { return Ok(page) };
        from = name.end_of_key();
        match choice {
            _ if !query.covers(&name) => {}
            None => page.items.push((name.key.into(), Detail::None)),
            Some(choice) => {
                let database = Namespace::split(name.key).0;
                let flushes = match flushes.entry(database.index()) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(unknown) => unknown.insert(flushes_of(database, keys)?),
                };
                let latest_at = flushes.first().map_or(name.at, |flush| flush.at.max(name.at));
                if latest_at.millis() < choice.since_ms {
                    continue;
                }
                let timeline = Timeline::read(name.key, &choice, flushes, keys)?;
                keys.set_charged_bytes(held_bytes)?;
                if timeline.writes > 0 {
                    page.items.push((name.key.into(), Detail::Writes(timeline.writes, timeline.is_overwritten())));
                }
            }
        }
    }
    Ok(Page { next: Some(from.into()), ..page })
}

fn page_of_notes(query: &Query, from: &[u8], keys: &Keys<'_, '_>) -> Result<Page, Failure> {
    let mut page = Page::default();
    let (mut notes, mut bytes) = (0, 0);
    keys.walk_history(Start::From(from), &mut |name, values| {
        if notes == PAGE_ITEMS || bytes >= PAGE_BYTES {
            page.next = Some(name.into());
            return ControlFlow::Break(());
        }
        notes += 1;
        if let Some(name) = HistoryName::parse(name).filter(|name| query.covers(name)) {
            bytes += name.key.len() + values[0].len();
            page.items.push((name.key.into(), Detail::Note(name.with_key(b"").into(), values[0][..].into())));
        }
        ControlFlow::Continue(())
    })?;
    Ok(page)
}

/// Stores a note that a scan has returned, for `DOT.IMPORT`.
pub(crate) fn load_note(key: &[u8], name: &[u8], value: &[u8], keys: &mut Keys<'_, '_>, node: &Host) -> Done {
    require_current_members(node)?;
    let name = HistoryName::parse(name).filter(|_| HistoryEntry::decode(value).is_ok());
    let name =
        name.ok_or_else(|| Reply::error("ERR invalid note: expected the format that DOT.HISTORYSCAN returns"))?;
    // It enters the key's partition.
    keys.size(key)?;
    let name = name.with_key(&keys.namespace().unwrap_or_default().stored(key));
    keys.put_history_notes(vec![(name.into(), value.into())])?;
    Ok(Reply::ok())
}
