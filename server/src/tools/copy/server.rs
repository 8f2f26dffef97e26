//! The server that keys are copied to.

use std::collections::HashSet;

use redis_protocol::resp2::types::OwnedFrame;

use super::{Outcome, PART_BYTES, SEND_BYTES, Sink, UNFINISHED_KEY, display_key, key_of};
use crate::base::error::Error;
use crate::cluster::buckets;
use crate::tools::client::{
    Argv, Client, MAX_ATTEMPTS, RETRY_DELAY, argv, bytes, field, is_transient_error, items, named, number,
};

/// The policy for keys that already exist on the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::tools) enum OnExisting {
    Replace,
    Skip,
    /// There are none.
    AssumeEmpty,
}

pub(in crate::tools) struct ServerSink {
    client: Client,
    on_existing: OnExisting,
    queued: Vec<Argv>,
    /// The commands that remove keys whose queued commands cannot be resent. They must have succeeded before those are sent.
    removals: Vec<Argv>,
    bytes: usize,
    /// Keys to overwrite. Each is deleted only once its first replacement command is at hand, in case the source fails.
    to_replace: HashSet<Vec<u8>>,
    overwritten: u64,
    /// Keys with a permanently rejected command (too long, for example), and the first such key with its error.
    refused_keys: HashSet<Vec<u8>>,
    first_refused: Option<(String, String)>,
    /// The first refusal of a library or bucket.
    keyless_error: Option<Error>,
}

impl ServerSink {
    pub(in crate::tools) fn new(client: Client, on_existing: OnExisting) -> Self {
        Self {
            client,
            on_existing,
            queued: Vec::new(),
            removals: Vec::new(),
            bytes: 0,
            to_replace: HashSet::new(),
            overwritten: 0,
            refused_keys: HashSet::new(),
            first_refused: None,
            keyless_error: None,
        }
    }

    /// Sends the queued commands, and returns the connection.
    pub(in crate::tools) fn client(&mut self) -> Result<&mut Client, Error> {
        self.send().map(|()| &mut self.client)
    }

    /// Returns whether the target has refused a key, a library or a bucket.
    pub(in crate::tools) fn has_refused(&self) -> bool {
        self.first_refused.is_some() || self.keyless_error.is_some()
    }

    pub(in crate::tools) fn has_refused_key(&self, key: &[u8]) -> bool {
        self.refused_keys.contains(key)
    }

    fn has_bucket(&mut self, prefix: &[u8]) -> Result<bool, Error> {
        let all = self.client.call_line("DOT.BUCKET LIST")?;
        Ok(items(&all).iter().any(|bucket| named(bucket, "prefix").map(bytes) == Some(prefix)))
    }

    /// Returns whether the cluster defines a user, or has removed it.
    fn knows_user(&mut self, name: &[u8]) -> Result<bool, Error> {
        let all = self.client.call_line("DOT.ACL LIST")?;
        let user = items(&all).iter().find(|user| named(user, "user").map(bytes) == Some(name));
        Ok(user.is_some_and(|user| field(user, "source") == "cluster" || !field(user, "cluster-rules").is_empty()))
    }

    /// Sends the queued commands if there are enough, before a command on this key is queued.
    fn make_room(&mut self, key: &[u8]) -> Result<(), Error> {
        // Send the commands of one key together if they fit, as a partial key would look complete.
        let is_same_key = self.queued.last().is_some_and(|last| key_of(last) == key) && self.bytes < 8 * SEND_BYTES;
        if (self.bytes >= SEND_BYTES || self.queued.len() >= 512) && !is_same_key {
            self.send()?;
        }
        Ok(())
    }

    fn queue(&mut self, command: Argv) -> Result<(), Error> {
        self.make_room(key_of(&command))?;
        self.bytes += command.iter().map(Vec::len).sum::<usize>();
        self.queued.push(command);
        Ok(())
    }

    /// Queues what must precede the first command that replaces a key. Returns whether that command is still needed.
    fn begin_replacement(&mut self, command: &Argv) -> Result<bool, Error> {
        let key = key_of(command);
        let exists = argv([&b"EXISTS"[..], key]);
        let removal = argv([&b"DEL"[..], key]);
        match command[0].as_slice() {
            // The key has disappeared from the source, so there is nothing to expire.
            b"PEXPIREAT" => return self.queue(exists).map(|()| false),
            // SET replaces a key of any type.
            b"SET" => self.queue(exists)?,
            // If the DEL fails transiently, the later commands on the key are retried with it.
            b"HSET" | b"SADD" | b"ZADD" => {
                self.queue(exists)?;
                self.queue(removal)?;
            }
            _ => {
                // The removals go first, so they would overtake an earlier copy of this key.
                if self.queued.iter().any(|queued| key_of(queued) == key) {
                    self.send()?;
                }
                // The key is removed only together with the commands that refill it.
                self.make_room(key)?;
                self.removals.extend([exists, removal]);
            }
        }
        Ok(true)
    }

    pub(in crate::tools) fn send(&mut self) -> Result<(), Error> {
        self.bytes = 0;
        let removals = std::mem::take(&mut self.removals);
        let commands = std::mem::take(&mut self.queued);
        self.execute(&removals)?;
        self.execute(&commands)
    }

    /// Executes commands, and retries the idempotent ones after transient errors.
    fn execute(&mut self, commands: &[Argv]) -> Result<(), Error> {
        let mut answers = self.client.pipeline_raw(commands)?;
        let mut pause = RETRY_DELAY;
        for _ in 1..MAX_ATTEMPTS {
            // Also repeat the later commands on the key: a repeated SET clears its TTL.
            let mut failed = HashSet::new();
            let again = |(command, answer): (&Argv, &OwnedFrame)| {
                if is_transient_error(answer) {
                    failed.insert(key_of(command).to_vec());
                }
                failed.contains(key_of(command)) && is_safe_to_resend(command)
            };
            let marked = commands.iter().zip(&answers).map(again).enumerate();
            let indexes: Vec<usize> = marked.filter(|(_, again)| *again).map(|(at, _)| at).collect();
            let again: Vec<Argv> = indexes.iter().map(|at| commands[*at].clone()).collect();
            if again.is_empty() {
                break;
            }
            std::thread::sleep(pause);
            pause *= 2;
            for (at, answer) in indexes.into_iter().zip(self.client.pipeline_raw(&again)?) {
                answers[at] = answer;
            }
        }
        for (command, answer) in commands.iter().zip(answers) {
            // The group exists, from an earlier attempt or on a stream without entries. Set its last id instead.
            if matches!(&answer, OwnedFrame::Error(why) if why.starts_with("BUSYGROUP ")) {
                let [_, _, key, group, last, ..] = &command[..] else { continue };
                self.client.call_with_retries(&argv([&b"XGROUP"[..], b"SETID", key, group, last]))?;
                continue;
            }
            let answer = self.check_reply(command, answer)?;
            self.overwritten += u64::from(command[0] == b"EXISTS" && number(&answer) > 0);
        }
        Ok(())
    }

    /// Records a permanent rejection of a key. Any other error fails the copy.
    fn check_reply(&mut self, command: &Argv, answer: OwnedFrame) -> Result<OwnedFrame, Error> {
        match answer {
            OwnedFrame::Error(why) if why.starts_with("ERR ") => {
                self.refused_keys.insert(key_of(command).to_vec());
                self.first_refused.get_or_insert((display_key(key_of(command)), why));
                Ok(OwnedFrame::Null)
            }
            // Errors such as BUSY and NOAUTH would affect all other keys too.
            OwnedFrame::Error(why) => {
                let what = format!("{} {}", String::from_utf8_lossy(&command[0]), display_key(key_of(command)));
                Err(self.client.refused(what.as_bytes(), &why))
            }
            answer => Ok(answer),
        }
    }

    /// Flushes the queued commands, prints the summary, and reports rejected keys.
    pub(in crate::tools) fn finish(mut self, outcome: &mut Outcome, what: &str) -> Result<(), Error> {
        self.send()?;
        let keys = self.refused_keys.len();
        outcome.copied = outcome.copied.saturating_sub(keys as u64);
        outcome.overwritten = self.overwritten;
        outcome.print_summary(what);
        self.refused_keys.iter().for_each(|key| outcome.losses.add("keys that the target refused", display_key(key)));
        let of_keys = self.first_refused.map(|(key, why)| Error::NotAllTaken { keys, key, why });
        of_keys.or(self.keyless_error).map_or(Ok(()), Err)
    }
}

impl Sink for ServerSink {
    fn should_copy(&mut self, keys: &[&[u8]]) -> Result<Vec<bool>, Error> {
        if self.on_existing == OnExisting::Replace {
            self.to_replace.extend(keys.iter().map(|key| key.to_vec()));
        }
        if self.on_existing != OnExisting::Skip {
            return Ok(vec![true; keys.len()]);
        }
        // Queued commands may write these keys.
        self.send()?;
        let is_positive = |answer: &OwnedFrame| number(answer) > 0;
        let exists: Vec<Argv> = keys.iter().map(|key| argv([&b"EXISTS"[..], key])).collect();
        let mut should_copy = Vec::with_capacity(keys.len());
        for (command, answer) in exists.iter().zip(self.client.pipeline_raw(&exists)?) {
            should_copy.push(!is_positive(&self.check_reply(command, answer)?));
        }
        // In an earlier release, EXISTS does not count a stream that has groups but no entries.
        let groups: Vec<Argv> = keys.iter().map(|key| argv([&b"XINFO"[..], b"GROUPS", key])).collect();
        for (should_copy, groups) in should_copy.iter_mut().zip(self.client.pipeline_raw(&groups)?) {
            *should_copy &= items(&groups).is_empty();
        }
        let existing: Vec<usize> = (0..keys.len()).filter(|at| !should_copy[*at]).collect();
        let parts: Vec<Argv> = existing.iter().map(|at| argv([&b"SISMEMBER"[..], UNFINISHED_KEY, keys[*at]])).collect();
        let mut removals = Vec::new();
        for (at, answer) in existing.into_iter().zip(self.client.pipeline_raw(&parts)?) {
            if is_positive(&answer) {
                removals.push(argv([&b"DEL"[..], keys[at]]));
                should_copy[at] = true;
            }
        }
        self.execute(&removals)?;
        Ok(should_copy)
    }

    fn select(&mut self, database: u32) -> Result<bool, Error> {
        self.to_replace.clear();
        match self.client()?.select(database) {
            Err(Error::Answer { why, .. }) if why.starts_with("ERR ") => Ok(false),
            selected => selected.map(|()| true),
        }
    }

    fn reserves(&self, key: &[u8]) -> bool {
        key == UNFINISHED_KEY
    }

    fn mark_unfinished(&mut self, key: &[u8], is_start: bool) -> Result<(), Error> {
        // Send first: the mark may be removed only once the target has every part of the key.
        self.send()?;
        // A partly rejected key stays marked as unfinished.
        if !is_start && self.refused_keys.contains(key) {
            return Ok(());
        }
        self.client.call(&argv([if is_start { &b"SADD"[..] } else { b"SREM" }, UNFINISHED_KEY, key])).map(drop)
    }

    fn put(&mut self, command: Argv) -> Result<(), Error> {
        if self.to_replace.remove(key_of(&command)) && !self.begin_replacement(&command)? {
            return Ok(());
        }
        split_command(command).into_iter().try_for_each(|part| self.queue(part))
    }

    fn put_keyless(&mut self, mut command: Argv) -> Result<(), Error> {
        self.send()?;
        // That option follows the keys, and adds to the bucket's others.
        let is_history = command[0] == b"DOT.BUCKET" && command.get(3).is_some_and(|option| option == b"HISTORY");
        if self.on_existing != OnExisting::Replace && !is_history {
            let name = command.get(2).map_or(&[][..], Vec::as_slice);
            let exists = match command[0].as_slice() {
                b"DOT.ACL" => self.knows_user(name)?,
                b"DOT.BUCKET" => self.has_bucket(name)?,
                _ => false,
            };
            if exists {
                return Ok(());
            }
            if command[0] == b"FUNCTION" {
                command.retain(|word| word != b"REPLACE");
            }
        }
        if command[0] == b"DOT.BUCKET" && command.len() > 2 && !is_history && self.has_bucket(&command[2])? {
            let mut unset: Argv = vec![command[0].clone(), b"UNSET".to_vec(), command[2].clone()];
            // The history of the target stays, so that the restore itself can be undone.
            let names =
                buckets::OPTIONS.split(' ').filter(|name| *name != "HISTORY").map(|name| name.as_bytes().to_vec());
            unset.extend(names.filter(|name| !command[3..].contains(name)));
            self.client.call(&unset)?;
        }
        match self.client.call(&command) {
            Err(Error::Answer { why, .. }) if why.ends_with("already exists") => {}
            // Continue with the other libraries and buckets.
            Err(refused @ Error::Answer { .. }) => drop(self.keyless_error.get_or_insert(refused)),
            answer => drop(answer?),
        }
        Ok(())
    }
}

/// Splits a long command that adds members, fields or elements, as servers limit the size of a command.
fn split_command(mut command: Argv) -> Vec<Argv> {
    let item_width = match command[0].as_slice() {
        _ if command.iter().map(Vec::len).sum::<usize>() <= PART_BYTES => return vec![command],
        b"HSET" | b"ZADD" => 2,
        b"SADD" | b"RPUSH" => 1,
        _ => return vec![command],
    };
    let mut parts = Vec::<Argv>::new();
    let mut bytes = PART_BYTES;
    for (at, word) in command.split_off(2).into_iter().enumerate() {
        if bytes >= PART_BYTES && at % item_width == 0 {
            parts.push(command.clone());
            bytes = 0;
        }
        bytes += word.len();
        parts.last_mut().expect("the first word starts a part").push(word);
    }
    parts
}

/// Returns whether the command is idempotent.
fn is_safe_to_resend(command: &Argv) -> bool {
    match command[0].as_slice() {
        b"SET" | b"HSET" | b"SADD" | b"ZADD" | b"DEL" | b"EXISTS" => true,
        b"PEXPIREAT" | b"HPEXPIREAT" | b"XGROUP" | b"XCLAIM" | b"XSETID" => true,
        b"DOT.IMPORT" => command.get(2).is_some_and(|kind| kind != b"list"),
        _ => false,
    }
}
