//! `dotted restore`: sends the commands of a backup to a server.

use std::path::PathBuf;

use clap::Args;

use super::{read_backup, selected_database};
use crate::backup::export::HISTORY;
use crate::base::error::Error;
use crate::tools::client::{Argv, ServerOptions, number};
use crate::tools::copy::{KEYS_PROGRESS, OnExisting, Outcome, SEND_BYTES, ServerSink, Sink as _, key_of};
use crate::tools::progress::bar;

/// The server is asked about this many keys at a time.
const PAGE_KEYS: usize = 256;

/// The flags of `dotted restore`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RestoreOptions {
    /// The backup file.
    pub file: PathBuf,
    #[command(flatten)]
    to: ServerOptions,
    /// Restore even if the server has keys. Each key in the backup replaces the existing key of that name.
    #[arg(long)]
    replace: bool,
    /// Restore only keys that match this pattern, and no functions, buckets or users. The server may have keys: without
    /// --replace, only those that it lacks are restored.
    #[arg(long, value_name = "PATTERN")]
    matching: Option<String>,
}

/// Verifies a whole backup file, then sends its commands to a server.
///
/// # Errors
/// [`Error::NotABackup`], before anything is sent, if the file is damaged or truncated. [`Error::NotEmpty`] if the
/// server has keys. [`Error::NotAllTaken`], after all other keys are restored, if some were rejected.
pub(crate) fn restore(options: &RestoreOptions) -> Result<(), Error> {
    let mut databases = Vec::new();
    let keys = read_backup(&options.file, &mut |command| {
        databases.extend(selected_database(&command));
        Ok(())
    })?;
    let first = options.to.node.database.unwrap_or(0);
    if first > 0 && !databases.is_empty() {
        let why = "the backup has several databases: give an address without a database".to_owned();
        return Err(Error::Setting(options.to.node.to_string(), why));
    }
    let mut client = options.to.connect()?;
    let mut existing = 0;
    for database in databases.into_iter().chain([first]) {
        client.select(database)?;
        existing += number(&client.call_line("DBSIZE")?);
    }
    let on_existing = match (options.replace, &options.matching) {
        (true, _) => OnExisting::Replace,
        (false, Some(_)) => OnExisting::Skip,
        (false, None) if existing == 0 => OnExisting::AssumeEmpty,
        (false, None) => {
            return Err(Error::NotEmpty { address: options.to.node.to_string(), keys: existing.unsigned_abs() });
        }
    };

    let bar = bar(keys, KEYS_PROGRESS);
    let mut pages = Pages::new(ServerSink::new(client, on_existing));
    let mut last_key = None;
    read_backup(&options.file, &mut |command| {
        if [&b"FUNCTION"[..], b"DOT.BUCKET", b"DOT.SLOTS", b"DOT.ACL"].contains(&command[0].as_slice()) {
            return if options.matching.is_some() { Ok(()) } else { pages.flush()?.put_keyless(command) };
        }
        if let Some(database) = selected_database(&command) {
            last_key = None;
            return pages.flush()?.client()?.select(database);
        }
        let key = key_of(&command);
        let is_wanted = options.matching.as_ref().is_none_or(|it| crate::base::glob::matches(it.as_bytes(), key));
        // History adds to what the server has, whether or not its key is restored.
        if command[0] == b"DOT.IMPORT" && command[2] == HISTORY.as_bytes() {
            return if is_wanted { pages.flush()?.put(command) } else { Ok(()) };
        }
        let is_first = last_key.as_deref() != Some(key);
        if is_first {
            last_key = Some(key.to_vec());
            bar.inc(1);
        }
        if is_wanted { pages.add(command, is_first) } else { Ok(()) }
    })?;
    pages.flush()?;
    bar.finish_and_clear();
    let Pages { to, mut outcome, .. } = pages;
    to.finish(&mut outcome, "restored")
}

/// Collects the commands of several keys, so that one round trip tells which of them the server has.
struct Pages {
    to: ServerSink,
    outcome: Outcome,
    /// The commands of each key that the server has not been asked about.
    keys: Vec<Vec<Argv>>,
    bytes: usize,
    /// Whether the last key of the previous page was restored. Its later commands follow it.
    is_last_restored: bool,
}

impl Pages {
    fn new(to: ServerSink) -> Self {
        Self { to, outcome: Outcome::default(), keys: Vec::new(), bytes: 0, is_last_restored: false }
    }

    fn add(&mut self, command: Argv, is_first: bool) -> Result<(), Error> {
        if self.bytes >= SEND_BYTES || (is_first && self.keys.len() >= PAGE_KEYS) {
            self.flush()?;
        }
        if is_first {
            self.keys.push(Vec::new());
        }
        let Some(commands) = self.keys.last_mut() else {
            return if self.is_last_restored { self.to.put(command) } else { Ok(()) };
        };
        self.bytes += command.iter().map(Vec::len).sum::<usize>();
        commands.push(command);
        Ok(())
    }

    /// Passes the collected keys on, and returns the sink.
    fn flush(&mut self) -> Result<&mut ServerSink, Error> {
        self.bytes = 0;
        let keys = std::mem::take(&mut self.keys);
        let names: Vec<&[u8]> = keys.iter().map(|commands| key_of(&commands[0])).collect();
        let wanted = self.to.should_copy(&names)?;
        for (commands, is_wanted) in keys.into_iter().zip(wanted) {
            self.is_last_restored = is_wanted;
            if !is_wanted {
                self.outcome.skipped_existing += 1;
                continue;
            }
            self.outcome.copied += 1;
            for command in commands {
                self.to.put(command)?;
            }
        }
        Ok(&mut self.to)
    }
}
