//! The source server of a copy. A Dotted node that exports [cells](super::cells) is copied exactly. Other servers are
//! read with Redis commands, and anything that those cannot carry is recorded as a loss.

use std::collections::HashSet;

use redis_protocol::resp2::types::OwnedFrame;

use crate::base::error::Error;
use crate::base::os::clock::wall_ms;
use crate::tools::client::{
    Argv, Client, argv, argv_of, bytes, items, items_in, named, number, number_in, strings, text,
};
use crate::tools::copy::dumps::{expire_field, stream_state};
use crate::tools::copy::pages::Pages;
use crate::tools::copy::{Losses, Outcome, PART_BYTES, Scan, Sink, display_key, groups};
use crate::types::hyperloglog::is_sketch;
use crate::types::stream::EntryId;
use crate::types::stream::state::State;

/// The number of members, fields, elements or entries copied per page.
const PAGE_ITEMS: &[u8] = b"1000";
/// The number of bytes of strings requested per batch.
const READ_BYTES: i64 = 8 * 1024 * 1024;

/// The descriptions of losses shown to the user.
pub(super) const TYPE_LOSS: &str = "keys not copied, as Dotted does not have their type";
const SIBLING_LOSS: &str =
    "keys copied without their siblings or hidden types, which this release of the source cannot export";
const EMPTY_STREAM_LOSS: &str =
    "streams that have groups but no entries not copied, if there are any, as the source cannot list them";
const KEYLESS_LOSS: &str = "functions, buckets or slot rules not copied";

pub(super) struct Source<'c> {
    pub(super) from: &'c mut Client,
    pattern: Option<&'c str>,
    /// Its cells, if it can export them.
    pub(super) pages: Option<Pages>,
    /// Whether it reports exact expiry times (`PEXPIRETIME`, Redis 7).
    has_expiry_times: bool,
    /// Whether its hash fields can expire (`HPTTL`, Redis 7.4).
    has_field_ttls: bool,
    /// Keys with siblings, of a Dotted node that does not export cells.
    conflicts: HashSet<Vec<u8>>,
    is_dotted: bool,
    /// Lists and streams already copied. A scan may return a key twice, and a second copy would append to them.
    copied_once: HashSet<Vec<u8>>,
}

/// A key that is to be copied.
struct SourceKey<'k> {
    key: &'k [u8],
    kind: String,
    expires_at_ms: Option<i64>,
    /// For a string, the command that recreates it.
    string: Option<Argv>,
}

impl<'c> Source<'c> {
    pub(super) fn new(from: &'c mut Client, pattern: Option<&'c str>, losses: &mut Losses) -> Result<Self, Error> {
        from.enable_retries();
        let is_dotted = text(&from.call_line("INFO server")?).contains("dotted_version:");
        let is_known = |refusal: Option<String>| refusal.is_none_or(|why| !why.starts_with("ERR unknown command"));
        let has_expiry_times = is_known(from.refusal_of("PEXPIRETIME")?);
        let has_field_ttls = is_known(from.refusal_of("HPTTL")?);
        let pages = is_dotted.then(|| Pages::open(from)).transpose()?;
        let mut conflicts = HashSet::new();
        if let Some(Err(why)) = &pages {
            losses.add(EMPTY_STREAM_LOSS, why.clone());
            conflicts = keys_in_conflict(from, pattern)?;
        }
        let pages = pages.and_then(Result::ok);
        let copied_once = HashSet::new();
        Ok(Self { from, pattern, pages, has_expiry_times, has_field_ttls, conflicts, is_dotted, copied_once })
    }

    pub(super) fn select(&mut self, database: u32) -> Result<(), Error> {
        self.copied_once.clear();
        self.from.select(database)
    }

    /// Starts listing the keys that match the pattern.
    pub(super) fn scan_keys(&self) -> Scan {
        let mut options = argv_of("COUNT 1000");
        options.extend(self.pattern.iter().flat_map(|pattern| [b"MATCH".to_vec(), pattern.as_bytes().to_vec()]));
        Scan::new(argv_of("SCAN"), options)
    }

    pub(super) fn copy(&mut self, keys: &[&[u8]], to: &mut dyn Sink, outcome: &mut Outcome) -> Result<(), Error> {
        let found = self.describe_keys(keys, outcome)?;
        let names: Vec<&[u8]> = found.iter().map(|found| found.key).collect();
        let are_wanted = to.should_copy(&names)?;
        for (SourceKey { key, kind, expires_at_ms, string }, should_copy) in found.into_iter().zip(are_wanted) {
            if !should_copy {
                outcome.skipped_existing += 1;
                continue;
            }
            let losses = &mut outcome.losses;
            if self.conflicts.contains(key) && (kind != "string" || self.has_several_types(key)?) {
                losses.add(SIBLING_LOSS, display_key(key));
            }
            let is_in_parts = match kind.as_str() {
                "string" => string.map_or(Ok(()), |set| to.put(set)).map(|()| false)?,
                "hash" => self.copy_by_scan(b"HSCAN", b"HSET", key, to)?,
                "set" => self.copy_by_scan(b"SSCAN", b"SADD", key, to)?,
                "zset" => self.copy_by_scan(b"ZSCAN", b"ZADD", key, to)?,
                "list" => self.copy_list(key, to)?,
                "ReJSON-RL" if self.copy_json(key, to)? => false,
                "stream" if self.copy_stream(key, to)? => true,
                _ => {
                    to.mark_unfinished(key, false)?;
                    continue;
                }
            };
            if let Some(at_ms) = expires_at_ms {
                to.put(argv([&b"PEXPIREAT"[..], key, at_ms.to_string().as_bytes()]))?;
            }
            if is_in_parts {
                to.mark_unfinished(key, false)?;
            }
            outcome.copied += 1;
        }
        Ok(())
    }

    /// Returns whether the key still exists.
    fn copy_json(&mut self, key: &[u8], to: &mut dyn Sink) -> Result<bool, Error> {
        let OwnedFrame::BulkString(text) = self.from.call(&argv([&b"JSON.GET"[..], key]))? else { return Ok(false) };
        to.put(argv([&b"JSON.SET"[..], key, b"$", &text])).map(|()| true)
    }

    fn has_several_types(&mut self, key: &[u8]) -> Result<bool, Error> {
        Ok(items(&self.from.call(&argv([&b"DOT.TYPES"[..], key]))?).len() > 1)
    }

    /// Returns the commands that recreate the function libraries, bucket settings and slot rules.
    pub(super) fn keyless_commands(&mut self, losses: &mut Losses) -> Result<Vec<Argv>, Error> {
        let requests = [argv_of("FUNCTION LIST WITHCODE"), argv_of("DOT.BUCKET LIST"), argv_of("DOT.SLOTS STATUS")];
        let answers = self.from.pipeline_raw(&requests)?;
        for (command, answer) in requests.iter().zip(&answers) {
            // A server that does not know the command has none.
            if let OwnedFrame::Error(why) = answer
                && !why.starts_with("ERR unknown command")
            {
                losses.add(KEYLESS_LOSS, self.from.refused(&command[0], why).to_string());
            }
        }
        let libraries = items(&answers[0]).iter().filter_map(|library| named(library, "library_code"));
        let libraries = libraries.map(|code| argv([&b"FUNCTION"[..], b"LOAD", b"REPLACE", bytes(code)]));
        let buckets = items(&answers[1]).iter().filter_map(|bucket| {
            let mut command = argv([&b"DOT.BUCKET"[..], b"SET", bytes(named(bucket, "prefix")?)]);
            for [name, value] in items(named(bucket, "settings")?).as_chunks().0 {
                // It is set after the keys, whose copying is no write to undo.
                if bytes(name) == b"HISTORY" {
                    continue;
                }
                let is_switch =
                    [&b"STRICT"[..], b"SLOPPY", b"MONOTONIC", b"ONESLOT", b"EVICTABLE", b"CONDITIONAL", b"EACHSIDE"]
                        .contains(&bytes(name));
                command.push(bytes(name).to_vec());
                command.extend((!is_switch).then(|| text(value).into_bytes()));
            }
            // `DOT.BUCKET UNSET` may have left it no option.
            (command.len() > 3).then_some(command)
        });
        // The narrower rules come first, because a rule is not added beneath a wider one.
        // The default slot belongs to a cluster. Only the rules that would outlast it belong to the data.
        let has_default_slot = matches!(named(&answers[2], "stays-together"), Some(OwnedFrame::Array(_)));
        let rules = items_in(&answers[2], if has_default_slot { "stays-together" } else { "gathered" })
            .iter()
            .rev()
            .map(|rule| {
                let origin = (number_in(rule, "automatic") != 0).then_some(&b"AUTOMATIC"[..]);
                let words = ["keys", "name"].into_iter().filter_map(|name| named(rule, name)).map(bytes);
                argv(
                    [&b"DOT.SLOTS"[..], b"GATHER"]
                        .into_iter()
                        .chain(origin)
                        .chain(words.filter(|word| !word.is_empty())),
                )
            });
        // `--one-slot` is a choice for a cluster, not for its data.
        let rules = rules.filter(|_| number_in(&answers[2], "version") > 0);
        Ok(libraries.chain(buckets).chain(rules).collect())
    }

    /// Reads the type and expiry time of each key, skipping keys that have disappeared or cannot be copied.
    fn describe_keys<'k>(&mut self, keys: &[&'k [u8]], outcome: &mut Outcome) -> Result<Vec<SourceKey<'k>>, Error> {
        let expiry: &[u8] = if self.has_expiry_times { b"PEXPIRETIME" } else { b"PTTL" };
        let requests = keys.iter().flat_map(|key| [argv([&b"TYPE"[..], key]), argv([expiry, key])]);
        let replies = self.from.pipeline(&requests.collect::<Vec<_>>())?;
        let from_ms = if self.has_expiry_times { 0 } else { wall_ms() as i64 };
        let mut found = Vec::with_capacity(keys.len());
        for (key, replies) in keys.iter().zip(replies.as_chunks::<2>().0) {
            let kind = text(&replies[0]);
            let expiry_ms = number(&replies[1]);
            match kind.as_str() {
                "none" => {}
                "list" | "stream" if !self.copied_once.insert(key.to_vec()) => {}
                "string" | "hash" | "set" | "zset" | "list" | "stream" | "ReJSON-RL" => {
                    let expires_at_ms = (expiry_ms >= 0).then(|| from_ms.saturating_add(expiry_ms));
                    found.push(SourceKey { key, kind, expires_at_ms, string: None });
                }
                _ => outcome.losses.add(TYPE_LOSS, format!("{} ({kind})", display_key(key))),
            }
        }
        self.read_strings(&mut found)?;
        found.retain(|found| found.kind != "string" || found.string.is_some());
        Ok(found)
    }

    /// Reads strings in batches of up to `READ_BYTES`.
    fn read_strings(&mut self, found: &mut [SourceKey<'_>]) -> Result<(), Error> {
        let strings: Vec<usize> = (0..found.len()).filter(|at| found[*at].kind == "string").collect();
        let (conflicting, plain): (Vec<usize>, Vec<usize>) =
            strings.into_iter().partition(|at| self.conflicts.contains(found[*at].key));
        for at in conflicting {
            found[at].string = self.string_command(found[at].key)?;
        }
        let of = |command: &[u8], indexes: &[usize]| -> Vec<Argv> {
            indexes.iter().map(|at| argv([command, found[*at].key])).collect()
        };
        // A key that has changed its type counts as removed.
        let lengths: Vec<i64> = self.from.pipeline_unless_gone(&of(b"STRLEN", &plain))?.iter().map(number).collect();
        let mut read = Vec::with_capacity(plain.len());
        let mut from = 0;
        while from < plain.len() {
            let mut upto = from + 1;
            let mut bytes = lengths[from];
            while upto < plain.len() && bytes + lengths[upto] <= READ_BYTES {
                bytes += lengths[upto];
                upto += 1;
            }
            read.extend(self.from.pipeline_unless_gone(&of(b"GET", &plain[from..upto]))?);
            from = upto;
        }
        for (at, value) in plain.into_iter().zip(read) {
            if let OwnedFrame::BulkString(value) = value {
                // The siblings of a HyperLogLog are no conflict, and all of them count.
                found[at].string = if self.is_dotted && is_sketch(&value) {
                    self.string_command(found[at].key)?
                } else {
                    Some(argv([&b"SET"[..], found[at].key, &value]))
                };
            }
        }
        Ok(())
    }

    /// Returns the command that recreates a string with its siblings, or `None` if it has disappeared.
    fn string_command(&mut self, key: &[u8]) -> Result<Option<Argv>, Error> {
        let found = self.from.call(&argv([&b"DOT.GET"[..], key]))?;
        let siblings = items_in(&found, "siblings").iter();
        // DOT.GET lists the visible sibling first, but the last value of a DOT.SET becomes visible.
        let values: Vec<&[u8]> = siblings.rev().filter_map(|sibling| named(sibling, "value").map(bytes)).collect();
        if let [first, others @ ..] = &values[..]
            && !others.is_empty()
        {
            let count = others.len().to_string();
            let also = [&b"ALSO"[..], count.as_bytes()].into_iter().chain(others.iter().copied());
            return Ok(Some(argv([&b"DOT.SET"[..], key, b"-", first].into_iter().chain(also))));
        }
        match self.from.call(&argv([&b"GET"[..], key]))? {
            OwnedFrame::Null => Ok(None),
            value => Ok(Some(argv([&b"SET"[..], key, bytes(&value)]))),
        }
    }

    /// Copies a hash, set or sorted set page by page. Returns whether it took several commands.
    fn copy_by_scan(&mut self, scan: &[u8], put: &[u8], key: &[u8], to: &mut dyn Sink) -> Result<bool, Error> {
        let mut scan = Scan::new(argv([scan, key]), argv([&b"COUNT"[..], PAGE_ITEMS]));
        let mut is_in_parts = false;
        while let Some(page) = scan.next_page(self.from)? {
            let mut parts: Vec<&[u8]> = strings(&page).collect();
            let may_expire = put == b"HSET" && self.has_field_ttls && !parts.is_empty();
            let ttls = if may_expire { self.field_ttls(key, &parts)? } else { Vec::new() };
            if (!scan.is_done || is_long(&parts) || !ttls.is_empty()) && !std::mem::replace(&mut is_in_parts, true) {
                to.mark_unfinished(key, true)?;
            }
            if put == b"ZADD" {
                // A scan shows a member before its score, which is written before it.
                parts.as_chunks_mut::<2>().0.iter_mut().for_each(|pair| pair.swap(0, 1));
            }
            if !parts.is_empty() {
                to.put(argv([put, key].into_iter().chain(parts)))?;
            }
            ttls.into_iter().try_for_each(|command| to.put(command))?;
        }
        Ok(is_in_parts)
    }

    fn copy_list(&mut self, key: &[u8], to: &mut dyn Sink) -> Result<bool, Error> {
        for page in 0_u64.. {
            let first = (page * 1_000).to_string();
            let last = (page * 1_000 + 999).to_string();
            let found = self.from.call(&argv([&b"LRANGE"[..], key, first.as_bytes(), last.as_bytes()]))?;
            let elements: Vec<&[u8]> = strings(&found).collect();
            let is_in_parts = page > 0 || elements.len() == 1_000 || is_long(&elements);
            if page == 0 && is_in_parts {
                to.mark_unfinished(key, true)?;
            }
            if !elements.is_empty() {
                to.put(argv([&b"RPUSH"[..], key].into_iter().chain(elements.iter().copied())))?;
            }
            if elements.len() < 1_000 {
                return Ok(is_in_parts);
            }
        }
        Ok(true)
    }

    /// Copies a stream with its groups. Returns whether it had anything to write.
    fn copy_stream(&mut self, key: &[u8], to: &mut dyn Sink) -> Result<bool, Error> {
        // Read first: an entry that is added meanwhile must not look like a deleted one.
        let info = self.from.call_unless_gone(&argv([&b"XINFO"[..], b"STREAM", key]))?;
        let id = |name| named(&info, name).and_then(|id| EntryId::parse(bytes(id), 0));
        let count = |name| number_in(&info, name).unsigned_abs();
        let removed = count("entries-added").saturating_sub(count("length"));
        let max_deleted = id("max-deleted-entry-id").unwrap_or(EntryId::MIN);
        let state = id("last-generated-id").map(|last| State { last, removed, max_deleted });
        let mut from = b"-".to_vec();
        let mut ids = Vec::new();
        // An entry is a command.
        to.mark_unfinished(key, true)?;
        loop {
            let found = self.from.call(&argv([&b"XRANGE"[..], key, &from, b"+", b"COUNT", PAGE_ITEMS]))?;
            for entry in items(&found) {
                let [id, fields] = items(entry) else { continue };
                to.put(argv([&b"XADD"[..], key, bytes(id)].into_iter().chain(strings(fields))))?;
                from = [b"(", bytes(id)].concat();
                ids.extend(EntryId::parse(bytes(id), 0));
            }
            if items(&found).len() < 1_000 {
                break;
            }
        }
        let state = state.map_or_else(Vec::new, |it| stream_state(key, it, ids.len() as u64, ids.last().copied()));
        let groups = groups::read(self.from, key)?;
        let exists = !ids.is_empty() || !state.is_empty();
        state.into_iter().try_for_each(|command| to.put(command))?;
        for group in &groups {
            let remainder = group.import_commands(key, |id| ids.binary_search(id).is_ok());
            group.commands(key).into_iter().chain(remainder).try_for_each(|command| to.put(command))?;
        }
        Ok(exists)
    }

    /// Returns the commands that set the TTLs of these hash fields.
    fn field_ttls(&mut self, key: &[u8], pairs: &[&[u8]]) -> Result<Vec<Argv>, Error> {
        let count = (pairs.len() / 2).to_string();
        let fields = pairs.iter().copied().step_by(2);
        let request = argv([&b"HPEXPIRETIME"[..], key, b"FIELDS", count.as_bytes()].into_iter().chain(fields.clone()));
        let times = self.from.call_unless_gone(&request)?;
        let expiring = fields.zip(items(&times)).filter(|(_, at_ms)| number(at_ms) >= 0);
        Ok(expiring.map(|(field, at_ms)| expire_field(key, field, text(at_ms).as_bytes())).collect())
    }
}

/// Returns whether these arguments exceed the size of one command.
fn is_long(words: &[&[u8]]) -> bool {
    words.iter().map(|word| word.len()).sum::<usize>() > PART_BYTES
}

/// The keys with siblings or several types, of a Dotted node.
fn keys_in_conflict(from: &mut Client, pattern: Option<&str>) -> Result<HashSet<Vec<u8>>, Error> {
    let options = argv([&b"MATCH"[..], pattern.unwrap_or("*").as_bytes(), b"COUNT", b"10000"]);
    let mut scan = Scan::new(argv_of("DOT.CONFLICTS"), options);
    let mut conflicts = HashSet::new();
    while let Some(page) = scan.next_page(from)? {
        conflicts.extend(argv(strings(&page)));
    }
    Ok(conflicts)
}
