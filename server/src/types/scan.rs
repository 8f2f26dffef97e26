//! `SSCAN`, `HSCAN` and `ZSCAN`: page through a key's cells in name order.
//!
//! The node remembers where each page ended ([`cursors`](crate::types::cursors)), and restarts the scan if it has
//! forgotten. An element that is present throughout is returned at least once, as Redis promises. As in Redis, a small
//! collection is returned whole whatever `COUNT` says, and in Redis' order, because many programs rely on that.

use std::cmp::Ordering;
use std::sync::Arc;

use replica::{ByteString, CellKind, Exposure, Found, Operation, Read};

use crate::base::resp::{DoubleText, Reply, parse_integer};
use crate::base::{cold, glob};
use crate::cluster::peer::queries::Query;
use crate::pipeline::Host;
use crate::pipeline::arguments::{Arguments, parse_float};
use crate::pipeline::dispatch::prefetch::Fetch;
use crate::pipeline::limits::check_pattern;
use crate::pipeline::requests::{Listing, read_first, read_then, request_with, values_only};
use crate::pipeline::session::Session;
use crate::pipeline::step::Step;
use crate::pipeline::via::Via;
use crate::types;
use crate::types::cursors::{Cursors, Foreign};
use crate::types::dump::score_of;

/// The item count and item size up to which Redis keeps a collection packed, and returns it in one page.
const SMALL_ITEMS: usize = 128;
const SMALL_BYTES: usize = 64;

/// The type of collection to scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Collection {
    Set,
    Hash,
    Sorted,
}

impl Collection {
    fn kind(self) -> CellKind {
        match self {
            Collection::Set => CellKind::Member,
            Collection::Hash => CellKind::Field,
            Collection::Sorted => CellKind::Score,
        }
    }
}

/// The options that leave out the values, each with its type and command.
const NO_VALUE_OPTIONS: [(&str, Collection, &str); 2] =
    [("NOVALUES", Collection::Hash, "HSCAN"), ("NOSCORES", Collection::Sorted, "ZSCAN")];

/// `key cursor [MATCH pattern] [COUNT n] [NOVALUES | NOSCORES]`
pub(crate) fn scan(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>, of: Collection) -> Step {
    let cursor = std::str::from_utf8(arguments.get(2)).ok().and_then(|text| text.parse::<u64>().ok());
    let Some(cursor) = cursor else { return Reply::error("ERR invalid cursor").into() };
    let mut pattern = None;
    let mut count = 10_u32;
    let mut with_values = of != Collection::Set;
    let mut at = 3;
    while at < arguments.len() {
        let has_value = at + 1 < arguments.len();
        if arguments.is(at, "MATCH") && has_value {
            if let Err(refused) = check_pattern(arguments.get(at + 1)) {
                return refused.into();
            }
            pattern = Some(arguments.get(at + 1).to_vec());
        } else if arguments.is(at, "COUNT") && has_value {
            let Some(number) = parse_integer(arguments.get(at + 1)) else { return Reply::not_an_integer().into() };
            match u64::try_from(number) {
                Ok(number) if number > 0 => count = number.min(1_000_000) as u32,
                _ => return Reply::syntax_error().into(),
            }
        } else if let Some((word, fits, command)) = NO_VALUE_OPTIONS.iter().find(|(word, ..)| arguments.is(at, word)) {
            if of != *fits {
                return Reply::error(format!("ERR {word} option can only be used in {command}")).into();
            }
            with_values = false;
            at -= 1;
        } else {
            return Reply::syntax_error().into();
        }
        at += 2;
    }
    let name = match types::state(node).cursors.name(cursor, arguments.get(1)) {
        Ok(name) => name,
        Err(Foreign) => {
            let why = "ERR invalid cursor: another node issued it; continue on that node, or restart from 0";
            return Reply::error(why).into();
        }
    };
    let read = move |name, count| Read::After { kind: of.kind(), name, count };
    let scope = via.scope();
    let key = arguments.get(1).to_vec();
    let style = PageFormat { pattern, with_values };
    read_first(via, node, arguments.get(1), Exposure::Values, read(name.map(ByteString), count), move |found, node| {
        let Some(mut page) = page_of(&found, of) else { return Reply::wrong_type().into() };
        let has_few = found.counts.of(of.kind()) <= max_small_items(&page, of) as u64;
        let may_be_small = cursor == 0 && has_few && is_small(&page, of);
        let Some((last, _)) = page.last().filter(|_| page.len() == count as usize) else {
            return style.reply(if may_be_small { in_redis_order(page, of) } else { page }, 0).into();
        };
        let last = last.clone();
        if !may_be_small {
            return style.reply(page, types::state(node).cursors.keep(&key, &last)).into();
        }
        let first_len = page.len();
        let rest = read(Some(ByteString(last.clone())), (max_small_items(&page, of) + 1 - first_len) as u32);
        let more = values_only(request_with(scope, node, &key, Operation::Read(rest)));
        read_then(more, node, move |found, node| {
            if let Some(rest) = page_of(&found, of) {
                page.extend(rest);
                if is_small(&page, of) {
                    return style.reply(in_redis_order(page, of), 0).into();
                }
            }
            page.truncate(first_len);
            style.reply(page, types::state(node).cursors.keep(&key, &last)).into()
        })
    })
}

/// Names with values.
type Page = Vec<(Vec<u8>, Reply)>;

/// Extracts the page, or returns `None` if the key has another type.
fn page_of(found: &Found, of: Collection) -> Option<Page> {
    let is_right_type = found.kind.is_none_or(|kind| kind == of.kind());
    is_right_type.then(|| found.of(of.kind()).map(|(name, cell)| (name.to_vec(), value(cell, of))).collect())
}

fn are_integers(page: &Page, of: Collection) -> bool {
    of == Collection::Set && page.iter().all(|(name, _)| crdt::reading::parse_integer(name).is_some())
}

fn max_small_items(page: &Page, of: Collection) -> usize {
    if are_integers(page, of) { Listing::SMALL_INTEGERS } else { SMALL_ITEMS }
}

/// Orders a whole small collection: a sorted set by score, and a set of integers by value. Ties stay in name order.
fn in_redis_order(mut page: Page, of: Collection) -> Page {
    let score = |value: &Reply| if let Reply::Bulk(text) = value { parse_float(text) } else { None };
    if of == Collection::Sorted {
        cold::sort_by(&mut page, &|one, other| {
            score(&one.1).partial_cmp(&score(&other.1)).unwrap_or(Ordering::Equal).then_with(|| one.0.cmp(&other.0))
        });
    } else if are_integers(&page, of) {
        cold::sort_by(&mut page, &|one, other| parse_integer(&one.0).cmp(&parse_integer(&other.0)));
    }
    page
}

/// Returns whether the items are few and short enough for Redis to keep them packed.
fn is_small(page: &Page, of: Collection) -> bool {
    if page.len() > max_small_items(page, of) {
        return false;
    }
    let bytes = |value: &Reply| if let Reply::Bulk(value) = value { value.len() } else { 0 };
    page.iter().all(|(name, value)| name.len() <= SMALL_BYTES && bytes(value) <= SMALL_BYTES)
}

/// The options that filter and format a page.
struct PageFormat {
    pattern: Option<Vec<u8>>,
    with_values: bool,
}

impl PageFormat {
    fn reply(&self, page: Page, next: u64) -> Reply {
        let matches = |name: &[u8]| self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, name));
        let mut items = Vec::new();
        for (name, value) in page.into_iter().filter(|(name, _)| matches(name)) {
            items.push(Reply::bulk(name));
            if self.with_values {
                items.push(value);
            }
        }
        Reply::Array(vec![Reply::bulk(next.to_string()), Reply::Array(items)])
    }
}

fn value(cell: &replica::CellState, of: Collection) -> Reply {
    match of {
        Collection::Set => Reply::Null,
        Collection::Sorted => Reply::copied(DoubleText::new(score_of(&cell.live).unwrap_or(0.0)).as_bytes()),
        Collection::Hash => crdt::reading::winner(&cell.live).map(std::borrow::Cow::into_owned).into(),
    }
}

/// Fetches the cursor of a scan from the node that has issued it. A transaction's scan runs on the coordinator, which must learn it too.
pub(super) fn fetch_cursor(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Option<Fetch> {
    let cursor = std::str::from_utf8(arguments.get(2)).ok()?.parse().ok()?;
    let key = ByteString::from(arguments.get(1));
    let is_for_peers = session.transaction.is_some();
    let known = types::state(node).cursors.name(cursor, &key.0);
    if !Cursors::is_well_formed(cursor) || (known.is_ok() && !is_for_peers) {
        return None;
    }
    let node = Arc::clone(node);
    Some(Box::pin(async move {
        let name = match known {
            Ok(name) => name.map(ByteString),
            // If its node is gone, the scan starts over. Redis' contract allows the repeated elements.
            Err(_) => node.query_peers(Query::Cursor { cursor, key: key.clone() }).first_value().await,
        };
        types::state(&node).cursors.adopt(cursor, &key.0, name.clone().map(|name| name.0));
        if is_for_peers {
            node.query_peers(Query::KeepCursor { cursor, key, name }).first_value().await;
        }
    }))
}
