//! The server that keys are copied to.

use std::collections::HashSet;

use redis_protocol::resp2::types::OwnedFrame;

use super::{Outcome, PART_BYTES, SEND_BYTES, Sink, UNFINISHED, key_of, shown};
use crate::error::Error;
use crate::tools::client::{
    Client, TRIES, TRY_AGAIN_TIME, Words, bytes, is_transient_error, items, named, number, words,
};

/// The policy for keys that already exist on the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::tools) enum Present {
    Replaced,
    Left,
    /// There are none.
    None,
}

pub(in crate::tools) struct ToServer {
    client: Client,
    present: Present,
    waiting: Vec<Words>,
    bytes: usize,
    /// Keys to overwrite. Each is deleted only once its first replacement command is at hand, in case the source fails.
    to_replace: HashSet<Vec<u8>>,
    overwritten: u64,
    /// Keys with a permanently rejected command (too long, for example), and the first such key with its error.
    refused: HashSet<Vec<u8>>,
    first_refused: Option<(String, String)>,
    /// The first refusal of a library or bucket.
    undecided: Option<Error>,
}

impl ToServer {
    pub(in crate::tools) fn new(client: Client, present: Present) -> Self {
        Self {
            client,
            present,
            waiting: Vec::new(),
            bytes: 0,
            to_replace: HashSet::new(),
            overwritten: 0,
            refused: HashSet::new(),
            first_refused: None,
            undecided: None,
        }
    }

    /// Sends the queued commands, and returns the connection.
    pub(in crate::tools) fn client(&mut self) -> Result<&mut Client, Error> {
        self.send().map(|()| &mut self.client)
    }

    /// Returns whether the target has refused a key, a library or a bucket.
    pub(in crate::tools) fn has_refused(&self) -> bool {
        self.first_refused.is_some() || self.undecided.is_some()
    }

    pub(in crate::tools) fn has_refused_key(&self, key: &[u8]) -> bool {
        self.refused.contains(key)
    }

    fn has_bucket(&mut self, prefix: &[u8]) -> Result<bool, Error> {
        let all = self.client.call(&words([&b"DOT.BUCKET"[..], b"LIST"]))?;
        Ok(items(&all).iter().any(|bucket| named(bucket, "prefix").map(bytes) == Some(prefix)))
    }

    fn queue(&mut self, command: Words) -> Result<(), Error> {
        // Send the commands of one key together if they fit, as a partial key would look complete.
        let goes_on =
            self.waiting.last().is_some_and(|last| key_of(last) == key_of(&command)) && self.bytes < 8 * SEND_BYTES;
        if (self.bytes >= SEND_BYTES || self.waiting.len() >= 512) && !goes_on {
            self.send()?;
        }
        self.bytes += command.iter().map(Vec::len).sum::<usize>();
        self.waiting.push(command);
        Ok(())
    }

    pub(in crate::tools) fn send(&mut self) -> Result<(), Error> {
        self.bytes = 0;
        let commands = std::mem::take(&mut self.waiting);
        self.execute(&commands, is_safe_to_resend)
    }

    /// Executes commands, and retries the idempotent ones after transient errors.
    fn execute(&mut self, commands: &[Words], is_safe_to_resend: fn(&Words) -> bool) -> Result<(), Error> {
        let mut answers = self.client.ask_each(commands)?;
        let mut pause = TRY_AGAIN_TIME;
        for _ in 1..TRIES {
            // Also repeat the later commands on the key: a repeated SET clears its TTL.
            let mut failed = HashSet::new();
            let again = |(command, answer): (&Words, &OwnedFrame)| {
                if is_transient_error(answer) {
                    failed.insert(key_of(command).to_vec());
                }
                failed.contains(key_of(command)) && is_safe_to_resend(command)
            };
            let marked = commands.iter().zip(&answers).map(again).enumerate();
            let places: Vec<usize> = marked.filter(|(_, again)| *again).map(|(place, _)| place).collect();
            let again: Vec<Words> = places.iter().map(|place| commands[*place].clone()).collect();
            if again.is_empty() {
                break;
            }
            std::thread::sleep(pause);
            pause *= 2;
            for (place, answer) in places.into_iter().zip(self.client.ask_each(&again)?) {
                answers[place] = answer;
            }
        }
        for (command, answer) in commands.iter().zip(answers) {
            // The group exists, from an earlier attempt or on a stream without entries. Set its last id instead.
            if matches!(&answer, OwnedFrame::Error(why) if why.starts_with("BUSYGROUP ")) {
                let [_, _, key, group, last, ..] = &command[..] else { continue };
                self.client.call_with_retries(&words([&b"XGROUP"[..], b"SETID", key, group, last]))?;
                continue;
            }
            let answer = self.note(command, answer)?;
            self.overwritten += u64::from(command[0] == b"EXISTS" && number(&answer) > 0);
        }
        Ok(())
    }

    /// Records a permanent rejection of a key. Any other error fails the copy.
    fn note(&mut self, command: &Words, answer: OwnedFrame) -> Result<OwnedFrame, Error> {
        match answer {
            OwnedFrame::Error(why) if why.starts_with("ERR ") => {
                self.refused.insert(key_of(command).to_vec());
                self.first_refused.get_or_insert((shown(key_of(command)), why));
                Ok(OwnedFrame::Null)
            }
            // Errors such as BUSY and NOAUTH would affect all other keys too.
            OwnedFrame::Error(why) => {
                let what = format!("{} {}", String::from_utf8_lossy(&command[0]), shown(key_of(command)));
                Err(self.client.refused(what.as_bytes(), &why))
            }
            answer => Ok(answer),
        }
    }

    /// Flushes the queued commands, prints the summary, and reports rejected keys.
    pub(in crate::tools) fn finish(mut self, outcome: &mut Outcome, what: &str) -> Result<(), Error> {
        self.send()?;
        (outcome.copied, outcome.overwritten) =
            (outcome.copied.saturating_sub(self.refused.len() as u64), self.overwritten);
        outcome.tell(what);
        let keys = self.refused.len();
        self.refused.iter().for_each(|key| outcome.losses.add("keys that the target refused", shown(key)));
        let of_keys = self.first_refused.map(|(key, why)| Error::NotAllTaken { keys, key, why });
        of_keys.or(self.undecided).map_or(Ok(()), Err)
    }
}

impl Sink for ToServer {
    fn begin(&mut self, keys: &[&[u8]]) -> Result<Vec<bool>, Error> {
        if self.present == Present::None {
            return Ok(vec![true; keys.len()]);
        }
        if self.present == Present::Replaced {
            self.to_replace.extend(keys.iter().map(|key| key.to_vec()));
            return Ok(vec![true; keys.len()]);
        }
        // Queued commands may write these keys.
        self.send()?;
        let is_there = |answer: &OwnedFrame| number(answer) > 0;
        let exists: Vec<Words> = keys.iter().map(|key| words([&b"EXISTS"[..], key])).collect();
        let mut comes = Vec::with_capacity(keys.len());
        for (command, answer) in exists.iter().zip(self.client.ask_each(&exists)?) {
            comes.push(!is_there(&self.note(command, answer)?));
        }
        // In an earlier release, EXISTS does not count a stream that has groups but no entries.
        let groups: Vec<Words> = keys.iter().map(|key| words([&b"XINFO"[..], b"GROUPS", key])).collect();
        for (comes, groups) in comes.iter_mut().zip(self.client.ask_each(&groups)?) {
            *comes &= items(&groups).is_empty();
        }
        let there: Vec<usize> = (0..keys.len()).filter(|at| !comes[*at]).collect();
        let parts: Vec<Words> = there.iter().map(|at| words([&b"SISMEMBER"[..], UNFINISHED, keys[*at]])).collect();
        let mut removals = Vec::new();
        for (at, answer) in there.into_iter().zip(self.client.ask_each(&parts)?) {
            if is_there(&answer) {
                removals.push(words([&b"DEL"[..], keys[at]]));
                comes[at] = true;
            }
        }
        self.execute(&removals, |_| true)?;
        Ok(comes)
    }

    fn select(&mut self, database: u32) -> Result<bool, Error> {
        self.to_replace.clear();
        match self.client()?.select(database) {
            Err(Error::Answer { why, .. }) if why.starts_with("ERR ") => Ok(false),
            selected => selected.map(|()| true),
        }
    }

    fn reserves(&self, key: &[u8]) -> bool {
        key == UNFINISHED
    }

    fn note_parts(&mut self, key: &[u8], begins: bool) -> Result<(), Error> {
        self.send()?;
        // A partly rejected key stays marked as unfinished.
        if !begins && self.refused.contains(key) {
            return Ok(());
        }
        self.client.call(&words([if begins { &b"SADD"[..] } else { b"SREM" }, UNFINISHED, key])).map(drop)
    }

    fn put(&mut self, command: Words) -> Result<(), Error> {
        if self.to_replace.remove(key_of(&command)) {
            let removal = words([&b"DEL"[..], key_of(&command)]);
            self.queue(words([&b"EXISTS"[..], key_of(&command)]))?;
            match command[0].as_slice() {
                // The key has disappeared from the source, so there is nothing to expire.
                b"PEXPIREAT" => return Ok(()),
                // SET replaces a key of any type.
                b"SET" => {}
                // If the DEL fails transiently, the later commands on the key are retried with it.
                b"HSET" | b"SADD" | b"ZADD" => self.put(removal)?,
                _ => {
                    self.send()?;
                    self.execute(&[removal], |_| true)?;
                }
            }
        }
        in_parts(command).into_iter().try_for_each(|part| self.queue(part))
    }

    fn decide(&mut self, mut command: Words) -> Result<(), Error> {
        self.send()?;
        if self.present != Present::Replaced {
            if command[0] == b"FUNCTION" {
                command.retain(|word| word != b"REPLACE");
            } else if self.has_bucket(command.get(2).map_or(&[], Vec::as_slice))? {
                return Ok(());
            }
        }
        match self.client.call(&command) {
            Err(Error::Answer { why, .. }) if why.ends_with("already exists") => {}
            // Continue with the other libraries and buckets.
            Err(refused @ Error::Answer { .. }) => drop(self.undecided.get_or_insert(refused)),
            answer => drop(answer?),
        }
        Ok(())
    }
}

/// Splits a long command that adds members, fields or elements, as servers limit the size of a command.
fn in_parts(mut command: Words) -> Vec<Words> {
    let words_of_one = match command[0].as_slice() {
        _ if command.iter().map(Vec::len).sum::<usize>() <= PART_BYTES => return vec![command],
        b"HSET" | b"ZADD" => 2,
        b"SADD" | b"RPUSH" => 1,
        _ => return vec![command],
    };
    let (mut parts, mut bytes) = (Vec::<Words>::new(), PART_BYTES);
    for (at, word) in command.split_off(2).into_iter().enumerate() {
        if bytes >= PART_BYTES && at % words_of_one == 0 {
            parts.push(command.clone());
            bytes = 0;
        }
        bytes += word.len();
        if let Some(part) = parts.last_mut() {
            part.push(word);
        }
    }
    parts
}

/// Returns whether the command is idempotent.
fn is_safe_to_resend(command: &Words) -> bool {
    [
        &b"SET"[..],
        b"HSET",
        b"SADD",
        b"ZADD",
        b"PEXPIREAT",
        b"DEL",
        b"XGROUP",
        b"XCLAIM",
        b"EXISTS",
        b"XSETID",
        b"HPEXPIREAT",
    ]
    .contains(&command[0].as_slice())
        || (command[0] == b"DOT.IMPORT" && command.get(2).is_some_and(|kind| kind != b"list"))
}
