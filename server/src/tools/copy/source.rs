//! The server that keys are read from.

use std::collections::HashSet;

use redis_protocol::resp2::types::OwnedFrame;

use super::{Outcome, PART_BYTES, Sink};
use crate::error::Error;
use crate::node::wall_ms;
use crate::tools::client::{Client, Words, bytes, items, named, number, text, words};

/// How many members, fields, elements or entries are read, and written, together.
const PAGE_ITEMS: &[u8] = b"1000";
/// So a server speaks of what has gone since it was listed.
const GONE: [&str; 3] = ["WRONGTYPE ", "NOGROUP ", "ERR no such key"];
/// How many bytes of strings are asked for together.
const READ_BYTES: i64 = 8 * 1024 * 1024;

pub(super) struct Source<'c> {
    pub(super) from: &'c mut Client,
    conflicts: HashSet<Vec<u8>>,
    /// Keys that would be longer if they came twice: a scan may show a key again.
    taken: HashSet<Vec<u8>>,
}

/// A key that is to be copied.
struct Found<'k> {
    key: &'k [u8],
    kind: String,
    ends_at_ms: Option<i64>,
    /// What makes it, of a string.
    string: Option<Words>,
}

impl Source<'_> {
    pub(super) fn new(from: &mut Client) -> Result<Source<'_>, Error> {
        from.be_patient();
        Ok(Source { conflicts: conflicts(from)?, from, taken: HashSet::new() })
    }

    pub(super) fn copy(&mut self, keys: &[&[u8]], to: &mut dyn Sink, outcome: &mut Outcome) -> Result<(), Error> {
        let found = self.look(keys, outcome)?;
        let names: Vec<&[u8]> = found.iter().map(|found| found.key).collect();
        for (Found { key, kind, ends_at_ms, string }, comes) in found.into_iter().zip(to.begin(&names)?) {
            if !comes {
                outcome.there_already += 1;
                continue;
            }
            let is_in_parts = match kind.as_str() {
                "string" => string.map_or(Ok(()), |set| to.put(set)).map(|()| false)?,
                "hash" => self.scanned(b"HSCAN", b"HSET", key, to)?,
                "set" => self.scanned(b"SSCAN", b"SADD", key, to)?,
                "zset" => self.scanned(b"ZSCAN", b"ZADD", key, to)?,
                "list" => self.list(key, to)?,
                _ => self.stream(key, to)?,
            };
            if let Some(at_ms) = ends_at_ms {
                to.put(words([&b"PEXPIREAT"[..], key, at_ms.to_string().as_bytes()]))?;
            }
            if is_in_parts {
                to.note_parts(key, false)?;
            }
            outcome.copied += 1;
        }
        Ok(())
    }

    /// What it has beside keys, as commands that make it: libraries of functions, and the settings of buckets.
    pub(super) fn decisions(&mut self) -> Result<Vec<Words>, Error> {
        let asked = [words([&b"FUNCTION"[..], b"LIST", b"WITHCODE"]), words([&b"DOT.BUCKET"[..], b"LIST"])];
        let answers = self.from.ask_each(&asked)?;
        for (command, answer) in asked.iter().zip(&answers) {
            // A server that does not know the command has none.
            if let OwnedFrame::Error(why) = answer
                && why.starts_with("NOPERM ")
            {
                eprintln!("dotted: not copied: {}", self.from.refused(&command[0], why));
            }
        }
        let libraries = items(&answers[0]).iter().filter_map(|library| named(library, "library_code"));
        let libraries = libraries.map(|code| words([&b"FUNCTION"[..], b"LOAD", b"REPLACE", bytes(code)]));
        let buckets = items(&answers[1]).iter().filter_map(|bucket| {
            let mut command = words([&b"DOT.BUCKET"[..], b"SET", bytes(named(bucket, "prefix")?)]);
            for [name, value] in items(named(bucket, "settings")?).as_chunks().0 {
                let is_switch = [&b"STRICT"[..], b"SLOPPY", b"MONOTONIC"].contains(&bytes(name));
                command.push(bytes(name).to_vec());
                command.extend((!is_switch).then(|| number(value).to_string().into_bytes()));
            }
            Some(command)
        });
        Ok(libraries.chain(buckets).collect())
    }

    /// What these keys are, but for those that have gone since they were listed, or cannot be copied.
    fn look<'k>(&mut self, keys: &[&'k [u8]], outcome: &mut Outcome) -> Result<Vec<Found<'k>>, Error> {
        let asked = keys.iter().flat_map(|key| [words([&b"TYPE"[..], key]), words([&b"PTTL"[..], key])]);
        let told = self.from.ask(&asked.collect::<Vec<_>>())?;
        let now_ms = wall_ms() as i64;
        let mut found = Vec::with_capacity(keys.len());
        for (key, told) in keys.iter().zip(told.chunks_exact(2)) {
            let (kind, ttl_ms) = (text(&told[0]), number(&told[1]));
            match kind.as_str() {
                "none" => {}
                "list" | "stream" if !self.taken.insert(key.to_vec()) => {}
                "string" | "hash" | "set" | "zset" | "list" | "stream" => {
                    let ends_at_ms = (ttl_ms >= 0).then_some(now_ms + ttl_ms);
                    found.push(Found { key, kind, ends_at_ms, string: None });
                }
                _ => outcome.leave(key),
            }
        }
        self.read_strings(&mut found)?;
        found.retain(|found| {
            let is_foreign =
                found.string.as_ref().and_then(|set| set.get(2)).is_some_and(|it| is_foreign_hyperloglog(it));
            if is_foreign {
                outcome.leave(found.key);
            }
            !is_foreign && (found.kind != "string" || found.string.is_some())
        });
        Ok(found)
    }

    /// The answers; nothing of what is not there any more, or is something else by now.
    fn ask_unless_gone(&mut self, commands: &[Words]) -> Result<Vec<OwnedFrame>, Error> {
        let answers = self.from.ask_each(commands)?.into_iter().zip(commands).map(|(answer, command)| match answer {
            OwnedFrame::Error(why) if GONE.iter().any(|gone| why.starts_with(gone)) => Ok(OwnedFrame::Null),
            OwnedFrame::Error(why) => Err(self.from.refused(&command[0], &why)),
            answer => Ok(answer),
        });
        answers.collect()
    }

    /// Reads strings, as many together as are no more than some megabytes.
    fn read_strings(&mut self, found: &mut [Found<'_>]) -> Result<(), Error> {
        let strings: Vec<usize> = (0..found.len()).filter(|at| found[*at].kind == "string").collect();
        let (conflicting, plain): (Vec<usize>, Vec<usize>) =
            strings.into_iter().partition(|at| self.conflicts.contains(found[*at].key));
        for at in conflicting {
            found[at].string = self.string(found[at].key)?;
        }
        let of = |command: &[u8], places: &[usize]| -> Vec<Words> {
            places.iter().map(|at| words([command, found[*at].key])).collect()
        };
        // One that is of another type by now has gone, as a string.
        let lengths: Vec<i64> = self.ask_unless_gone(&of(b"STRLEN", &plain))?.iter().map(number).collect();
        let (mut read, mut from) = (Vec::with_capacity(plain.len()), 0);
        while from < plain.len() {
            let (mut upto, mut bytes) = (from + 1, lengths[from]);
            while upto < plain.len() && bytes + lengths[upto] <= READ_BYTES {
                bytes += lengths[upto];
                upto += 1;
            }
            read.extend(self.ask_unless_gone(&of(b"GET", &plain[from..upto]))?);
            from = upto;
        }
        for (at, value) in plain.into_iter().zip(read) {
            if let OwnedFrame::BulkString(value) = value {
                found[at].string = Some(words([&b"SET"[..], found[at].key, &value]));
            }
        }
        Ok(())
    }

    /// The command that makes it; nothing if it has gone.
    fn string(&mut self, key: &[u8]) -> Result<Option<Words>, Error> {
        if self.conflicts.contains(key) {
            let found = self.from.call(&words([&b"DOT.GET"[..], key]))?;
            let siblings = named(&found, "siblings").map_or(&[][..], items).iter();
            // The one that is shown comes first; of those that are written together the last is shown.
            let values: Vec<&[u8]> = siblings.rev().filter_map(|sibling| named(sibling, "value").map(bytes)).collect();
            if let [first, others @ ..] = &values[..]
                && !others.is_empty()
            {
                let count = others.len().to_string();
                let also = [&b"ALSO"[..], count.as_bytes()].into_iter().chain(others.iter().copied());
                return Ok(Some(words([&b"DOT.SET"[..], key, b"-", first].into_iter().chain(also))));
            }
        }
        match self.from.call(&words([&b"GET"[..], key]))? {
            OwnedFrame::Null => Ok(None),
            value => Ok(Some(words([&b"SET"[..], key, bytes(&value)]))),
        }
    }

    /// Hashes, sets and sorted sets, in the pages of their scans; says whether there were several.
    fn scanned(&mut self, scan: &[u8], put: &[u8], key: &[u8], to: &mut dyn Sink) -> Result<bool, Error> {
        let (mut cursor, mut is_in_parts) = (b"0".to_vec(), false);
        loop {
            let page = self.from.call(&words([scan, key, &cursor, b"COUNT", PAGE_ITEMS]))?;
            let [next, found] = items(&page) else { return Ok(is_in_parts) };
            let mut parts: Vec<&[u8]> = items(found).iter().map(bytes).collect();
            if (bytes(next) != b"0" || is_long(&parts)) && !std::mem::replace(&mut is_in_parts, true) {
                to.note_parts(key, true)?;
            }
            if put == b"ZADD" {
                // A scan shows a member before its score, which is written before it.
                parts.chunks_exact_mut(2).for_each(|pair| pair.swap(0, 1));
            }
            if !parts.is_empty() {
                to.put(words([put, key].into_iter().chain(parts)))?;
            }
            cursor = bytes(next).to_vec();
            if cursor == b"0" {
                return Ok(is_in_parts);
            }
        }
    }

    fn list(&mut self, key: &[u8], to: &mut dyn Sink) -> Result<bool, Error> {
        for page in 0_u64.. {
            let (first, last) = ((page * 1_000).to_string(), (page * 1_000 + 999).to_string());
            let found = self.from.call(&words([&b"LRANGE"[..], key, first.as_bytes(), last.as_bytes()]))?;
            let elements: Vec<&[u8]> = items(&found).iter().map(bytes).collect();
            let is_in_parts = page > 0 || elements.len() == 1_000 || is_long(&elements);
            if page == 0 && is_in_parts {
                to.note_parts(key, true)?;
            }
            if !elements.is_empty() {
                to.put(words([&b"RPUSH"[..], key].into_iter().chain(elements.iter().copied())))?;
            }
            if elements.len() < 1_000 {
                return Ok(is_in_parts);
            }
        }
        Ok(true)
    }

    fn stream(&mut self, key: &[u8], to: &mut dyn Sink) -> Result<bool, Error> {
        let mut from = b"-".to_vec();
        // An entry is a command.
        to.note_parts(key, true)?;
        loop {
            let found = self.from.call(&words([&b"XRANGE"[..], key, &from, b"+", b"COUNT", PAGE_ITEMS]))?;
            for entry in items(&found) {
                let [id, fields] = items(entry) else { continue };
                let parts = items(fields).iter().map(bytes);
                to.put(words([&b"XADD"[..], key, bytes(id)].into_iter().chain(parts)))?;
                from = [b"(", bytes(id)].concat();
            }
            if items(&found).len() < 1_000 {
                break;
            }
        }
        self.groups(key, to)?;
        Ok(true)
    }

    /// The groups that read a stream, and what they have been given and not acknowledged.
    fn groups(&mut self, key: &[u8], to: &mut dyn Sink) -> Result<(), Error> {
        let now_ms = wall_ms() as i64;
        let groups = self.ask_unless_gone(&[words([&b"XINFO"[..], b"GROUPS", key])])?;
        for group in groups.iter().flat_map(items) {
            let of_group = |name| named(group, name).map_or(&[][..], bytes);
            let (name, last) = (of_group("name"), of_group("last-delivered-id"));
            to.put(words([&b"XGROUP"[..], b"CREATE", key, name, last, b"MKSTREAM"]))?;
            let mut from = b"-".to_vec();
            loop {
                let pending = self.ask_unless_gone(&[words([&b"XPENDING"[..], key, name, &from, b"+", PAGE_ITEMS])])?;
                let pending = pending.first().map_or(&[][..], items);
                for entry in pending {
                    let [id, consumer, idle_ms, times] = items(entry) else { continue };
                    let [at_ms, times] = [now_ms - number(idle_ms), number(times)].map(|number| number.to_string());
                    let claim = [&b"XCLAIM"[..], key, name, bytes(consumer), b"0", bytes(id)];
                    let as_it_was = [b"TIME", at_ms.as_bytes(), b"RETRYCOUNT", times.as_bytes(), b"FORCE", b"JUSTID"];
                    to.put(words(claim.into_iter().chain(as_it_was)))?;
                    from = [b"(", bytes(id)].concat();
                }
                if pending.len() < 1_000 {
                    break;
                }
            }
        }
        Ok(())
    }
}

/// Are these more than go in one command?
fn is_long(words: &[&[u8]]) -> bool {
    words.iter().map(|word| word.len()).sum::<usize>() > PART_BYTES
}

/// Keys with siblings, if the server is one that keeps them.
fn conflicts(from: &mut Client) -> Result<HashSet<Vec<u8>>, Error> {
    let mut conflicts = HashSet::new();
    if !text(&from.call(&words([&b"INFO"[..], b"server"]))?).contains("dotted_version:") {
        return Ok(conflicts);
    }
    let mut cursor = b"0".to_vec();
    loop {
        let page = from.call(&words([&b"DOT.CONFLICTS"[..], &cursor, b"COUNT", b"10000"]))?;
        let [next, found] = items(&page) else { return Ok(conflicts) };
        conflicts.extend(items(found).iter().map(|key| bytes(key).to_vec()));
        cursor = bytes(next).to_vec();
        if cursor == b"0" {
            return Ok(conflicts);
        }
    }
}

/// Is this what a redis-server keeps for PFADD? It counts by another hash than is used here: what comes of both would be
/// wrong, and it is no other string either.
fn is_foreign_hyperloglog(value: &[u8]) -> bool {
    value.starts_with(b"HYLL") && !value.starts_with(crate::command::HYPERLOGLOG)
}
