//! Applies the writes of a Redis to the target.
//!
//! A write marks its keys as stale, and a stale key is copied whole. That is right for any command, and whatever has
//! expired meanwhile. Only a large key takes the commands that change a part of it as they are.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use redis_protocol::resp2::types::OwnedFrame;
use replica::ByteString;

use crate::base::error::Error;
use crate::base::os::clock::wall_ms;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::dispatch::keys_of;
use crate::pipeline::group::dump::Contents;
use crate::tools::client::{Argv, Client, argv, argv_of, bytes, info_field, strings, text};
use crate::tools::copy::{Outcome, Scan, Selection, ServerSink, Sink, databases, display_key, put_dump};
use crate::tools::follow::compare::{differing, dump_in, reads_of};

/// The size of a dump from which a key is large.
const LARGE_BYTES: usize = 16 * 1024;
/// A key that expires within this time could expire on the target before a command reaches it.
const EXPIRY_MARGIN_MS: u64 = 60_000;
/// The number of stale keys that are read at once.
const PAGE_KEYS: usize = 64;
/// The commands that change a part of one key, and not its TTL.
const PARTIAL_COMMANDS: &str = "APPEND SETRANGE SETBIT HSET HMSET HSETNX HDEL HINCRBY SADD SREM ZADD ZREM ZINCRBY ZPOPMIN ZPOPMAX \
    ZREMRANGEBYSCORE ZREMRANGEBYRANK ZREMRANGEBYLEX LPUSH RPUSH LPOP RPOP LREM LSET LTRIM LINSERT XADD XDEL XTRIM XACK XCLAIM XGROUP";
const FUNCTION_LOSS: &str = "changes to functions that were not applied";

/// Keys, each with the number of its database.
pub(super) type Keys = BTreeSet<(u32, Vec<u8>)>;

/// A large key that is not stale.
struct LargeKey {
    /// The replication offsets before and after its last copy.
    copy_offsets: [u64; 2],
    expires_ms: u64,
}

/// The keys of one database.
#[derive(Default)]
struct Database {
    /// The keys that this import wrote, and those the target already had.
    imported: HashSet<Vec<u8>>,
    preexisting: HashSet<Vec<u8>>,
    large: HashMap<Vec<u8>, LargeKey>,
    stale: BTreeSet<Vec<u8>>,
    /// The commands on large keys that are yet to be sent, each with its key.
    commands: Vec<(Vec<u8>, Argv)>,
}

impl Database {
    fn mark_stale(&mut self, key: &[u8]) {
        self.large.remove(key);
        self.stale.insert(key.to_vec());
    }

    fn flush(&mut self) {
        self.large.clear();
        self.stale.extend(self.imported.iter().cloned());
    }
}

pub(super) struct Mirror<'m> {
    pub(super) from: Client,
    pub(super) selection: Selection<'m>,
    databases: BTreeMap<u32, Database>,
    /// The databases that are not copied.
    skipped_databases: BTreeSet<u32>,
    /// The database of the stream's commands.
    pub(super) current_database: u32,
    pub(super) outcome: Outcome,
}

/// Returns the replication offset in the reply to `INFO replication`.
pub(super) fn offset_in(info: &OwnedFrame) -> Option<u64> {
    info_field(&text(info), "master_repl_offset")?.parse().ok()
}

impl<'m> Mirror<'m> {
    pub(super) fn new(from: Client, selection: Selection<'m>) -> Self {
        Self {
            from,
            selection,
            databases: BTreeMap::new(),
            skipped_databases: BTreeSet::new(),
            current_database: 0,
            outcome: Outcome::default(),
        }
    }

    /// Records that a key was copied, or was skipped because the target already had it.
    pub(super) fn note_key(&mut self, database: u32, key: Vec<u8>, is_copied: bool) {
        let keys = self.databases.entry(database).or_default();
        if !is_copied {
            let why = "keys that the target already had, and that are not followed (--replace overwrites them)";
            self.outcome.losses.add(why, display_key(&key));
        }
        (if is_copied { &mut keys.imported } else { &mut keys.preexisting }).insert(key);
    }

    /// Takes a command of the stream that ends at this offset. Returns whether it is a write.
    pub(super) fn take(&mut self, command: Argv, offset: u64, to: &mut ServerSink) -> Result<bool, Error> {
        let list: Vec<ByteString> = command.iter().cloned().map(ByteString).collect();
        let arguments = Arguments::kept(&list);
        let name = arguments.keyword(0);
        let database_at = |at| arguments.text(at).parse::<u32>().ok();
        match name.as_str() {
            "" | "PING" | "REPLCONF" | "MULTI" | "EXEC" | "PUBLISH" | "SPUBLISH" | "SCRIPT" => return Ok(false),
            "SELECT" => self.current_database = database_at(1).unwrap_or(0),
            "FLUSHALL" => self.databases.values_mut().for_each(Database::flush),
            "FLUSHDB" => self.databases.entry(self.current_database).or_default().flush(),
            "SWAPDB" => {
                let why = "SWAPDB, which cannot be followed: remove the imported keys from the target, and start again";
                return Err(self.from.refused(b"PSYNC", why));
            }
            "FUNCTION" if self.selection.pattern.is_some() => {}
            "FUNCTION" if arguments.is(1, "LOAD") || arguments.is(1, "DELETE") => match to.client()?.call(&command) {
                Err(why @ Error::Answer { .. }) => self.outcome.losses.add(FUNCTION_LOSS, why.to_string()),
                answer => drop(answer?),
            },
            "FUNCTION" => self.outcome.losses.add(FUNCTION_LOSS, arguments.keyword(1)),
            _ => {
                let keys = match keys_of(&arguments) {
                    Some(keys) => argv(keys),
                    None => argv(strings(&self.from.call(&[argv_of("COMMAND GETKEYS"), command.clone()].concat())?)),
                };
                let other = match name.as_str() {
                    "MOVE" => database_at(2),
                    "COPY" => {
                        (3..arguments.len()).find(|at| arguments.is(*at, "DB")).and_then(|at| database_at(at + 1))
                    }
                    _ => None,
                };
                let is_partial = PARTIAL_COMMANDS.split(' ').any(|it| it == name);
                let can_apply = |large: &LargeKey| {
                    is_partial && offset > large.copy_offsets[1] && large.expires_ms > wall_ms() + EXPIRY_MARGIN_MS
                };
                for database in [self.current_database].into_iter().chain(other) {
                    let known = self.databases.entry(database).or_default();
                    for key in keys.iter().filter(|key| self.selection.matches(key)) {
                        match known.large.get(key) {
                            Some(large) if offset <= large.copy_offsets[0] => {}
                            Some(large) if can_apply(large) => known.commands.push((key.clone(), command.clone())),
                            _ => known.mark_stale(key),
                        }
                    }
                }
            }
        }
        Ok(true)
    }

    /// Brings the target up to date with the commands that were taken.
    pub(super) fn apply(&mut self, to: &mut ServerSink) -> Result<(), Error> {
        let changed = self.databases.iter().filter(|(_, it)| !it.stale.is_empty() || !it.commands.is_empty());
        for database in changed.map(|(database, _)| *database).collect::<Vec<_>>() {
            let known = self.databases.entry(database).or_default();
            if self.skipped_databases.contains(&database)
                || !self.selection.enter(database, to, &mut self.outcome.losses)?
            {
                self.skipped_databases.insert(database);
                known.stale.clear();
                continue;
            }
            let (keys, commands): (Vec<_>, Vec<_>) = std::mem::take(&mut known.commands).into_iter().unzip();
            for (keys, commands) in keys.chunks(PAGE_KEYS).zip(commands.chunks(PAGE_KEYS)) {
                let answers = keys.iter().zip(to.client()?.pipeline_raw(commands)?);
                let failed = answers.filter(|(_, answer)| matches!(answer, OwnedFrame::Error(_)));
                failed.for_each(|(key, _)| known.mark_stale(key));
            }
            let stale = std::mem::take(&mut known.stale).into_iter();
            let stale: Vec<_> = stale.filter(|key| !known.preexisting.contains(key) && !to.reserves(key)).collect();
            self.from.select(database)?;
            stale.chunks(PAGE_KEYS).try_for_each(|keys| self.copy(database, keys, to))?;
        }
        to.send()
    }

    /// Returns every key that should be equal on both sides: those of the source, and those that this import has written.
    pub(super) fn keys_to_compare(&mut self) -> Result<Keys, Error> {
        let imported =
            self.databases.iter().flat_map(|(database, it)| it.imported.iter().map(|key| (*database, key.clone())));
        let mut keys: Keys = imported.collect();
        for database in databases(&mut self.from)? {
            self.from.select(database)?;
            let mut scan = Scan::new(argv_of("SCAN"), argv_of("COUNT 1000"));
            while !scan.is_done {
                let page = scan.next_page(&mut self.from)?;
                let page = page.ok_or_else(|| self.from.refused(b"SCAN", "no page of keys"))?;
                let selected = strings(&page).filter(|key| self.selection.matches(key));
                keys.extend(selected.map(|key| (database, key.to_vec())));
            }
        }
        Ok(keys)
    }

    /// Returns the given keys that differ between the source and the target, except known losses.
    pub(super) fn compare(&mut self, keys: &Keys, to: &mut ServerSink) -> Result<Keys, Error> {
        let mut different = Keys::new();
        for database in keys.iter().map(|(database, _)| *database).collect::<BTreeSet<u32>>() {
            if !self.selection.enter(database, to, &mut self.outcome.losses)? {
                continue;
            }
            self.from.select(database)?;
            let preexisting = &self.databases.entry(database).or_default().preexisting;
            let is_followed =
                |key: &Vec<u8>| !preexisting.contains(key) && !to.reserves(key) && !to.has_refused_key(key);
            let of_database = keys.iter().filter(|(number, key)| *number == database && is_followed(key));
            for page in of_database.map(|(_, key)| key.clone()).collect::<Vec<_>>().chunks(PAGE_KEYS) {
                different.extend(differing(page, &mut self.from, to.client()?)?.into_iter().map(|key| (database, key)));
            }
        }
        Ok(different)
    }

    /// Has these keys copied again.
    pub(super) fn mark_stale(&mut self, keys: &Keys) {
        keys.iter().for_each(|(database, key)| self.databases.entry(*database).or_default().mark_stale(key));
    }

    /// Replaces keys of the target with their current values.
    fn copy(&mut self, database: u32, keys: &[Vec<u8>], to: &mut ServerSink) -> Result<(), Error> {
        // This is no transaction, which a Redis that is out of memory refuses. A write in between makes its key stale again.
        let info = || argv_of("INFO replication");
        let reads = keys.iter().flat_map(|key| reads_of(key));
        let read = self.from.pipeline(&[info()].into_iter().chain(reads).chain([info()]).collect::<Vec<_>>())?;
        let [before, values @ .., after] = &read[..] else { return Err(self.from.refused(b"INFO", "nothing")) };
        let copy_offsets = offset_in(before).zip(offset_in(after)).map(<[u64; 2]>::from);
        let copy_offsets = copy_offsets.ok_or_else(|| self.from.refused(b"INFO", "no replication offset"))?;
        let imported = &self.databases.entry(database).or_default().imported;
        let found = keys.iter().zip(values.as_chunks::<3>().0);
        let found = found.filter(|(key, [dump, ..])| imported.contains(*key) || *dump != OwnedFrame::Null);
        let found: Vec<_> = found.map(|(key, value)| (key, value, imported.contains(key))).collect();
        let new: Vec<&[u8]> = found.iter().filter(|(.., is_own)| !is_own).map(|(key, ..)| &key[..]).collect();
        let mut are_free = to.should_copy(&new)?.into_iter();
        for (key, replies @ [payload, ..], is_own) in found {
            if !is_own {
                let is_free = are_free.next().expect("the target decides on every new key");
                self.note_key(database, key.clone(), is_free);
                if !is_free {
                    continue;
                }
                self.outcome.copied += 1;
            }
            let known = self.databases.entry(database).or_default();
            if is_own {
                to.put(argv([&b"DEL"[..], key]))?;
            }
            if *payload == OwnedFrame::Null {
                known.imported.remove(key);
                continue;
            }
            let Some(dump) = dump_in(replies) else {
                self.outcome.losses.add("keys not copied, as Dotted cannot read their dumps", display_key(key));
                continue;
            };
            put_dump(key, &dump, to)?;
            if bytes(payload).len() >= LARGE_BYTES && !matches!(dump.contents, Contents::ExpiringHash(_)) {
                let expires_ms = dump.deadline_ms.unwrap_or(u64::MAX);
                known.large.insert(key.clone(), LargeKey { copy_offsets, expires_ms });
            }
        }
        // The target must have these before a command is applied to them.
        to.send()
    }
}
