//! Resolves conflicts by their ids, so that no value is discarded that was not read and saved.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use redis_protocol::resp2::types::OwnedFrame;

use crate::base::error::Error;
use crate::conflicts::conflict::NO_SUCH_CONFLICT;
use crate::conflicts::conflict::policy::Policy;
use crate::tools::client::{Argv, Client, argv, number};
use crate::tools::conflicts::output::{json_line, quoted};
use crate::tools::conflicts::read::{KeyConflicts, KeyName, batches, conflicts_of};
use crate::tools::progress;

/// A key is read again after it was resolved: its values may have changed, or a hidden type may have conflicts of its own.
const MAX_ROUNDS: usize = 4;
const PIPELINE_COMMANDS: usize = 200;
/// A command has room for many more arguments than these take.
const PICKS_PER_COMMAND: usize = 100_000;

#[derive(Default)]
pub(super) struct Outcome {
    pub(super) resolved: usize,
    pub(super) failures: Vec<String>,
}

/// The file of `--save`.
struct SaveFile<'p> {
    path: &'p Path,
    file: File,
}

impl<'p> SaveFile<'p> {
    /// An existing file may have the only copy of earlier values, so it is refused.
    fn create(path: &'p Path) -> Result<Self, Error> {
        let file = File::options().write(true).create_new(true).mode(0o600).open(path);
        match file {
            Ok(file) => Ok(Self { path, file }),
            Err(why) if why.kind() == ErrorKind::AlreadyExists => {
                Err(Error::Setting("--save".to_owned(), format!("{} exists, and is not overwritten", path.display())))
            }
            Err(why) => Err(Error::File(path.to_owned(), why)),
        }
    }

    fn append(&mut self, lines: &str) -> Result<(), Error> {
        let written = self.file.write_all(lines.as_bytes()).and_then(|()| self.file.sync_data());
        written.map_err(|why| Error::File(self.path.to_owned(), why))
    }
}

pub(super) fn resolve(
    client: &mut Client,
    listed: &[KeyName],
    policy: &Policy,
    save: Option<&Path>,
) -> Result<Outcome, Error> {
    let mut file = save.map(SaveFile::create).transpose()?;
    let mut outcome = Outcome::default();
    let bar = progress::bar(listed.len() as u64, "{pos} of {len} keys resolved, {eta} left");
    for batch in batches(listed) {
        let mut saved_ids = BTreeSet::new();
        let mut failures = Vec::new();
        for _ in 0..MAX_ROUNDS {
            let mut commands = Vec::new();
            let mut lines = String::new();
            for key in conflicts_of(client, batch)? {
                let mut picks = Vec::new();
                for (conflict, choice) in key.choices(Some(policy)) {
                    let Some(index) = choice else { continue };
                    picks.push(Pick { number: (index + 1).to_string(), id: &conflict.id });
                    if file.is_some() && saved_ids.insert((key.name.clone(), conflict.id.clone())) {
                        lines += &json_line(&key, conflict, choice);
                    }
                }
                commands.extend(pick_commands(&key, &picks));
            }
            failures.clear();
            if commands.is_empty() {
                break;
            }
            if let Some(file) = &mut file {
                file.append(&lines)?;
            }
            let round = execute(client, &commands)?;
            failures = round.failures;
            outcome.resolved += round.resolved;
        }
        outcome.failures.extend(failures);
        bar.inc(batch.len() as u64);
    }
    bar.finish_and_clear();
    Ok(outcome)
}

/// The value to keep of one conflict.
struct Pick<'p> {
    number: String,
    id: &'p str,
}

/// A node searches a whole document for a conflict, so it gets all picks of a document at once.
fn pick_commands(key: &KeyConflicts, picks: &[Pick<'_>]) -> Vec<Argv> {
    let command = |words: Vec<&str>| {
        argv([&b"DOT.RESOLVE"[..], &key.name.key].into_iter().chain(words.into_iter().map(str::as_bytes)))
    };
    let mut commands = Vec::new();
    if key.is_document() {
        for picks in picks.chunks(PICKS_PER_COMMAND) {
            let mut words = vec!["PICKS"];
            words.extend(picks.iter().flat_map(|pick| [pick.number.as_str(), pick.id]));
            commands.push(command(words));
        }
    } else {
        for pick in picks {
            commands.push(command(vec!["PICK", &pick.number, "CONFLICT", pick.id]));
        }
    }
    commands
}

/// Counts the conflicts that the commands resolve, and describes each that they do not.
fn execute(client: &mut Client, commands: &[Argv]) -> Result<Outcome, Error> {
    let mut outcome = Outcome::default();
    for commands in commands.chunks(PIPELINE_COMMANDS) {
        for (command, reply) in commands.iter().zip(client.pipeline_once(commands)?) {
            let picks = if command[2] == b"PICKS" { (command.len() - 3) / 2 } else { 1 };
            let (resolved, why) = match &reply {
                OwnedFrame::Error(why) => (0, why.as_str()),
                OwnedFrame::Integer(_) => (number(&reply).unsigned_abs() as usize, NO_SUCH_CONFLICT),
                _ => (1, ""),
            };
            outcome.resolved += resolved;
            for _ in resolved..picks {
                outcome.failures.push(format!("{}: {why}", quoted(&command[1])));
            }
        }
    }
    Ok(outcome)
}
