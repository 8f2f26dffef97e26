//! Reads the keys of a running server as commands that recreate them, for [another server](super::import) or [a
//! file](super::backup).
//!
//! A Dotted cluster is read from a snapshot. Of another server, a write made during the copy may be included or not.

mod cells;
mod dumps;
mod groups;
mod history;
mod losses;
mod pages;
mod scan;
mod server;
mod snapshot;
mod source;
mod to_rdb;

pub(super) use dumps::put_dump;
pub(super) use losses::Losses;
pub(super) use scan::Scan;
pub(super) use server::{OnExisting, ServerSink};
pub(super) use snapshot::copy_snapshot;
use source::Source;
pub(super) use to_rdb::write_rdb;

use crate::base::error::Error;
use crate::tools::client::{Argv, Client, number, strings, text};
use crate::tools::progress::bar;
use crate::tools::table::print;

/// The number of keys read per batch.
const PAGE_KEYS: usize = 64;
/// The number of bytes sent before waiting for replies.
pub(super) const SEND_BYTES: usize = 1024 * 1024;
/// The approximate maximum size of a command that carries part of a key.
const PART_BYTES: usize = 4 * 1024 * 1024;
pub(super) const KEYS_PROGRESS: &str = "{pos}/{len} keys, {per_sec}, {eta} left";
/// The set of partly copied keys. An import that is rerun after a failure replaces them.
const UNFINISHED_KEY: &[u8] = b"dotted-import:unfinished";

/// The maximum displayed length of a key.
const SHOWN_CHARACTERS: usize = 64;

pub(super) fn display_key(key: &[u8]) -> String {
    String::from_utf8_lossy(key).chars().take(SHOWN_CHARACTERS).collect()
}

/// Returns the key that a command writes.
pub(super) fn key_of(command: &Argv) -> &[u8] {
    // In XGROUP the key follows the subcommand.
    let at = if command[0] == b"XGROUP" { 2 } else { 1 };
    command.get(at).map_or(&[], Vec::as_slice)
}

/// The result of a copy.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) copied: u64,
    pub(super) skipped_existing: u64,
    pub(super) overwritten: u64,
    pub(super) losses: Losses,
    /// Warnings about keys that only some servers can load.
    pub(super) caveats: Losses,
    /// The database in which the replication stream after a snapshot starts.
    pub(super) stream_database: u32,
}

impl Outcome {
    pub(super) fn print_summary(&self, verb: &str) {
        let mut summary = format!("{} keys {verb}", self.copied);
        if self.skipped_existing > 0 {
            summary +=
                &format!("; {} already existed and were skipped (--replace overwrites them)", self.skipped_existing);
        }
        if self.overwritten > 0 {
            summary += &format!("; {} existing keys were overwritten", self.overwritten);
        }
        print(format_args!("{summary}\n"));
    }
}

/// The destination of a copy.
pub(super) trait Sink {
    /// Returns, for each key, whether to copy it. A key that already exists may be skipped.
    fn should_copy(&mut self, keys: &[&[u8]]) -> Result<Vec<bool>, Error>;

    fn put(&mut self, command: Argv) -> Result<(), Error>;

    /// Makes the keys that follow go to this database. Returns whether the destination has it.
    fn select(&mut self, database: u32) -> Result<bool, Error>;

    /// Writes a command that adds to the earlier ones what only Dotted can hold, and that a Redis may do without.
    fn put_optional(&mut self, command: Argv) -> Result<(), Error> {
        self.put(command)
    }

    /// Writes a command that has no key: a function library, the settings of a bucket, or a slot rule.
    fn put_keyless(&mut self, command: Argv) -> Result<(), Error>;

    /// Returns whether the sink uses this key itself, in which case the source's key of that name is not copied.
    fn reserves(&self, _key: &[u8]) -> bool {
        false
    }

    /// Marks the start or the end of a key that takes several commands.
    fn mark_unfinished(&mut self, _key: &[u8], _is_start: bool) -> Result<(), Error> {
        Ok(())
    }
}

/// The keys that a copy takes.
#[derive(Clone, Copy)]
pub(super) struct Selection<'s> {
    /// The one database to copy, into the one that the destination has selected. With `None`, each goes to its own number.
    pub(super) only_database: Option<u32>,
    /// The text before a database's number in the user's syntax.
    pub(super) database_syntax: &'static str,
    pub(super) pattern: Option<&'s str>,
}

impl Selection<'_> {
    /// Prepares the destination for the keys of a database, and returns whether to copy them. If not, that is a loss.
    pub(super) fn enter(&self, database: u32, to: &mut dyn Sink, losses: &mut Losses) -> Result<bool, Error> {
        let is_copied = self.only_database.map_or_else(|| to.select(database), |only| Ok(only == database))?;
        if !is_copied {
            let name = match self.only_database {
                Some(_) => format!("database {database} (use {}{database})", self.database_syntax),
                None => format!("database {database} (the target does not have it)"),
            };
            losses.add("other databases have keys as well, which were not copied", name);
        }
        Ok(is_copied)
    }

    pub(super) fn matches(&self, key: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| crate::base::glob::matches(pattern.as_bytes(), key))
    }
}

/// Returns the databases of a server that have keys.
pub(super) fn databases(from: &mut Client) -> Result<Vec<u32>, Error> {
    let keyspace = text(&from.call_line("INFO keyspace")?);
    Ok(keyspace.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':')?.0.parse().ok()).collect())
}

pub(super) fn copy(from: &mut Client, selection: Selection<'_>, to: &mut dyn Sink) -> Result<Outcome, Error> {
    let mut outcome = Outcome::default();
    let mut source = Source::new(from, selection.pattern, &mut outcome.losses)?;
    // Slot rules come first, so that no key has to move.
    if selection.pattern.is_none() {
        source.keyless_commands(&mut outcome.losses)?.into_iter().try_for_each(|command| to.put_keyless(command))?;
    }
    // `INFO` does not count the empty streams of an earlier release.
    let pages = source.pages.take();
    let counted = match &pages {
        Some(pages) => pages.databases(source.from)?,
        None => databases(source.from)?,
    };
    let all: std::collections::BTreeSet<u32> =
        counted.into_iter().chain([selection.only_database.unwrap_or(0)]).collect();
    for database in all {
        if !selection.enter(database, to, &mut outcome.losses)? {
            continue;
        }
        if let Some(pages) = &pages {
            pages.visit_keys(source.from, database, selection.pattern, &mut |from, batch| {
                cells::copy(from, pages, batch, to, &mut outcome)
            })?;
        } else {
            source.select(database)?;
            copy_database(&mut source, to, &mut outcome)?;
        }
    }
    history::copy(source.from, selection, to)?;
    Ok(outcome)
}

fn copy_database(source: &mut Source<'_>, to: &mut dyn Sink, outcome: &mut Outcome) -> Result<(), Error> {
    let keys = number(&source.from.call_line("DBSIZE")?);
    let bar = bar(keys.unsigned_abs(), KEYS_PROGRESS);
    let mut scan = source.scan_keys();
    while let Some(page) = scan.next_page(source.from)? {
        let keys: Vec<&[u8]> = strings(&page).filter(|key| !to.reserves(key)).collect();
        for keys in keys.chunks(PAGE_KEYS) {
            source.copy(keys, to, outcome)?;
            bar.inc(keys.len() as u64);
        }
    }
    bar.finish_and_clear();
    Ok(())
}
