//! Reads the keys of a running server as commands that recreate them, for [another server](super::import) or [a
//! file](super::backup).
//!
//! The server keeps serving meanwhile, so a copy is not a snapshot: a write made during it may be included or not.

mod cells;
mod groups;
mod losses;
mod server;
mod source;

use std::io::Write as _;

pub(super) use losses::Losses;
pub(super) use server::{Present, ToServer};
use source::Source;

use crate::error::Error;
use crate::tools::client::{Client, Words, bytes, items, number, words};
use crate::tools::progress::bar;

/// The number of keys read per batch.
const PAGE_KEYS: usize = 64;
/// The number of bytes sent before waiting for replies.
pub(super) const SEND_BYTES: usize = 1024 * 1024;
/// The approximate maximum size of a command that carries part of a key.
const PART_BYTES: usize = 4 * 1024 * 1024;
pub(super) const KEYS_DONE: &str = "{pos}/{len} keys, {per_sec}, {eta} left";
/// The set of partly copied keys. An import that is rerun after a failure replaces them.
const UNFINISHED: &[u8] = b"dotted-import:unfinished";

/// The maximum displayed length of a key.
const SHOWN_CHARACTERS: usize = 64;

fn shown(key: &[u8]) -> String {
    String::from_utf8_lossy(key).chars().take(SHOWN_CHARACTERS).collect()
}

/// Returns the key that a command writes.
pub(super) fn key_of(command: &Words) -> &[u8] {
    // In XGROUP the key follows the subcommand.
    let at = if command[0] == b"XGROUP" { 2 } else { 1 };
    command.get(at).map_or(&[], Vec::as_slice)
}

/// The result of a copy.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) copied: u64,
    pub(super) skipped_existing: u64,
    pub(super) losses: Losses,
}

impl Outcome {
    pub(super) fn tell(&self, what: &str) {
        let mut said = format!("{} keys {what}", self.copied);
        if self.skipped_existing > 0 {
            said +=
                &format!("; {} already existed and were skipped (--replace overwrites them)", self.skipped_existing);
        }
        // Standard output may be closed.
        let _ = writeln!(std::io::stdout(), "{said}");
    }
}

/// The destination of a copy.
pub(super) trait Sink {
    /// Returns, for each key, whether to copy it. A key that already exists may be skipped.
    fn begin(&mut self, keys: &[&[u8]]) -> Result<Vec<bool>, Error>;

    fn put(&mut self, command: Words) -> Result<(), Error>;

    /// Writes a command that has no key: a function library, or the settings of a bucket.
    fn decide(&mut self, command: Words) -> Result<(), Error>;

    /// Returns whether the sink uses this key itself, in which case the source's key of that name is not copied.
    fn reserves(&self, _key: &[u8]) -> bool {
        false
    }

    /// Marks the start or the end of a key that takes several commands.
    fn note_parts(&mut self, _key: &[u8], _begins: bool) -> Result<(), Error> {
        Ok(())
    }
}

pub(super) fn copy(from: &mut Client, matching: Option<&str>, to: &mut dyn Sink) -> Result<Outcome, Error> {
    let keys = number(&from.call(&words([&b"DBSIZE"[..]]))?);
    let bar = bar(keys.unsigned_abs(), KEYS_DONE);
    let (mut outcome, mut cursor) = (Outcome::default(), b"0".to_vec());
    let mut source = Source::new(from, matching, &mut outcome.losses)?;
    loop {
        let mut scan = words([source.listing(), &cursor, b"COUNT", b"1000"]);
        scan.extend(matching.iter().flat_map(|pattern| [b"MATCH".to_vec(), pattern.as_bytes().to_vec()]));
        let page = source.from.call(&scan)?;
        let [next, found] = items(&page) else { break };
        cursor = bytes(next).to_vec();
        let keys: Vec<&[u8]> = items(found).iter().map(bytes).filter(|key| !to.reserves(key)).collect();
        for keys in keys.chunks(PAGE_KEYS) {
            source.copy(keys, to, &mut outcome)?;
            bar.inc(keys.len() as u64);
        }
        if cursor == b"0" {
            break;
        }
    }
    bar.finish_and_clear();
    if matching.is_none() {
        source.decisions(&mut outcome.losses)?.into_iter().try_for_each(|command| to.decide(command))?;
    }
    Ok(outcome)
}
