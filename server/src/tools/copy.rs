//! Keys of a running server as commands that make them, for [another server](super::import) or [a file](super::backup).
//!
//! Siblings of strings are kept; of fields and entries, the shown one. The server goes on meanwhile: what changes while
//! it is read may be taken or not, and keys are not of one moment.

mod server;
mod source;

use std::io::Write as _;

pub(super) use server::{Present, ToServer};
use source::Source;

use crate::error::Error;
use crate::tools::client::{Client, Words, bytes, items, number, words};
use crate::tools::progress::bar;

/// How many keys are looked at together.
const PAGE_KEYS: usize = 64;
/// How much is sent before the answers are waited for.
pub(super) const SEND_BYTES: usize = 1024 * 1024;
/// About how long one command is at most that brings a part of a key.
const PART_BYTES: usize = 4 * 1024 * 1024;
pub(super) const KEYS_DONE: &str = "{pos}/{len} keys, {per_sec}, {eta} left";
/// The set of keys of which only a part has come yet: whoever begins anew after something went wrong replaces them.
const UNFINISHED: &[u8] = b"dotted-import:unfinished";

/// How much of a key's name is shown.
const SHOWN_CHARACTERS: usize = 64;

fn shown(key: &[u8]) -> String {
    String::from_utf8_lossy(key).chars().take(SHOWN_CHARACTERS).collect()
}

/// The key that a command makes, or a part of.
pub(super) fn key_of(command: &Words) -> &[u8] {
    // It stands behind the word CREATE there.
    let at = if command[0] == b"XGROUP" { 2 } else { 1 };
    command.get(at).map_or(&[], Vec::as_slice)
}

/// What came of copying.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) copied: u64,
    pub(super) there_already: u64,
    /// Of types that no command makes here.
    pub(super) left: u64,
    /// The first of those.
    pub(super) first_left: Option<String>,
}

impl Outcome {
    /// A key cannot be copied.
    fn leave(&mut self, key: &[u8]) {
        self.left += 1;
        self.first_left.get_or_insert_with(|| shown(key));
    }

    pub(super) fn tell(&self, what: &str) {
        let mut said = format!("{} keys {what}", self.copied);
        if self.there_already > 0 {
            said += &format!("; {} were there already and were left (--replace)", self.there_already);
        }
        if let Some(first) = &self.first_left {
            said += &format!("; {} have types that cannot be copied (the first: {first})", self.left);
        }
        // Nobody may be reading.
        let _ = writeln!(std::io::stdout(), "{said}");
    }
}

/// Where commands go that make keys.
pub(super) trait Sink {
    /// Says which of these keys are to come: perhaps some are there, and stay.
    fn begin(&mut self, keys: &[&[u8]]) -> Result<Vec<bool>, Error>;

    fn put(&mut self, command: Words) -> Result<(), Error>;

    /// A command that makes no key: a library of functions, or the settings of a bucket.
    fn decide(&mut self, command: Words) -> Result<(), Error>;

    /// A key begins, or ends, that comes in several commands.
    fn note_parts(&mut self, _key: &[u8], _begins: bool) -> Result<(), Error> {
        Ok(())
    }
}

pub(super) fn copy(from: &mut Client, matching: Option<&str>, to: &mut dyn Sink) -> Result<Outcome, Error> {
    let keys = number(&from.call(&words([&b"DBSIZE"[..]]))?);
    let bar = bar(keys.unsigned_abs(), KEYS_DONE);
    let mut source = Source::new(from)?;
    let (mut outcome, mut cursor) = (Outcome::default(), b"0".to_vec());
    loop {
        let mut scan = words([&b"SCAN"[..], &cursor, b"COUNT", b"1000"]);
        scan.extend(matching.iter().flat_map(|pattern| [b"MATCH".to_vec(), pattern.as_bytes().to_vec()]));
        let page = source.from.call(&scan)?;
        let [next, found] = items(&page) else { break };
        cursor = bytes(next).to_vec();
        // What another import has noted is its own business.
        let keys: Vec<&[u8]> = items(found).iter().map(bytes).filter(|key| *key != UNFINISHED).collect();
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
        source.decisions()?.into_iter().try_for_each(|command| to.decide(command))?;
    }
    Ok(outcome)
}
