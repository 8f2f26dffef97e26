//! Executes a batch on its coordinator, and encodes the replies for the client.

use std::sync::Arc;
use std::time::Duration;

use replica::{Failure, Keys};

use crate::base::resp::{Reply, Scan, Scanner};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::as_execabort;
use crate::pipeline::group::batch::overtaken_commands;
use crate::pipeline::group::batch::wire::{Executed, Header, stopped_at};
use crate::pipeline::group::execute::execute_resolved;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::resolve;
use crate::pipeline::spec::{Command, KeySpec};
use crate::pipeline::timing::Stopwatch;
use crate::pipeline::worker::large_writes::LARGE_WRITE_BYTES;

/// A batch that runs alone ends once its replies have this size, its writes are large, or its scripts have taken this long. It also ends before a read
/// with a larger reply, which the client's node may then take from its own copy.
const MAX_REPLY_BYTES: usize = 256 * 1024;
const MAX_SCRIPT_TIME: Duration = Duration::from_millis(20);
/// Half of what a link to a peer queues.
const MAX_RETRY_REPLY_BYTES: usize = 64 * 1024 * 1024;

/// The first capacity for the replies.
const USUAL_REPLY_BYTES: usize = 512;

const OVERTAKEN_READ: &str =
    "NOQUORUM the coordinator has failed, and may have executed a later write to this key; nothing was changed";
const LARGE_RETRIED_READ: &str =
    "NOQUORUM the coordinator has failed, and this reply is too large for the retry of a pipeline; nothing was changed";

/// Executes the commands of a batch, and returns its encoded result.
///
/// # Errors
/// The whole batch must be rolled back.
pub(crate) fn execute(
    header: Header,
    mut text: &[u8],
    keys: &mut Keys<'_, '_>,
    node: &Arc<Host>,
) -> Result<Vec<u8>, Failure> {
    let mut run = Run::new(header, text, node);
    let mut scanner = Scanner::default();
    while !text.is_empty() && !run.ends_early(keys) {
        let Ok(Scan::Command { len }) = scanner.scan(text) else { return Err(Failure::NotUnderstood) };
        run.execute_next(&Arguments::new(&scanner, text), keys)?;
        text = &text[len..];
    }
    if run.transaction.is_some() {
        return Err(Failure::NotUnderstood);
    }
    let executed = Executed { commands: run.commands, errors: run.errors, replies: &run.replies };
    let result = Vec::with_capacity(size_of::<Executed<'_>>() + executed.replies.len());
    postcard::serialize_with_flavor(&executed, result).map_err(|_| Failure::NotUnderstood)
}

/// A batch while it executes.
struct Run<'n> {
    header: Header,
    node: &'n Arc<Host>,
    /// For each command, whether this copy may have a later write of the batch to its keys. Empty in a first attempt.
    is_overtaken: Vec<bool>,
    /// The number of commands that have their replies.
    commands: usize,
    errors: Vec<(usize, String)>,
    replies: Vec<u8>,
    /// The replies for `EXEC`, since `MULTI`.
    transaction: Option<Vec<Reply>>,
    stopwatch: Stopwatch,
    script_time: Duration,
    /// Whether a read was left out for its size.
    has_large_read: bool,
}

impl<'n> Run<'n> {
    fn new(header: Header, text: &[u8], node: &'n Arc<Host>) -> Self {
        Self {
            header,
            node,
            is_overtaken: if header.follows_own_writes { overtaken_commands(text) } else { Vec::new() },
            commands: 0,
            errors: Vec::new(),
            replies: Vec::with_capacity(USUAL_REPLY_BYTES),
            transaction: None,
            stopwatch: Stopwatch::start(),
            script_time: Duration::ZERO,
            has_large_read: false,
        }
    }

    fn ends_early(&self, keys: &Keys<'_, '_>) -> bool {
        let may_end = self.header.runs_alone && !self.header.is_retry && self.transaction.is_none();
        if !may_end {
            return self.has_large_read;
        }
        let is_large = self.replies.len() > MAX_REPLY_BYTES || keys.written_bytes() > LARGE_WRITE_BYTES;
        self.has_large_read || is_large || self.script_time > MAX_SCRIPT_TIME
    }

    fn has_room_for(&self, read: &Reply) -> bool {
        // A retry cannot end early, so it gets more room before it refuses reads.
        let room = if self.header.is_retry {
            MAX_RETRY_REPLY_BYTES.saturating_sub(self.replies.len())
        } else {
            MAX_REPLY_BYTES
        };
        read.size_bytes() <= room
    }

    fn execute_next(&mut self, arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        let command = resolve(arguments).map_err(|_| Failure::NotUnderstood)?;
        let reply = match command.name {
            "MULTI" => {
                self.transaction = Some(Vec::new());
                Reply::ok()
            }
            "EXEC" => Reply::Array(self.transaction.take().ok_or(Failure::NotUnderstood)?),
            _ => {
                let reply = self.execute_on_keys(command, arguments, keys)?;
                if let Some(replies) = &mut self.transaction {
                    replies.push(reply);
                    Reply::status("QUEUED")
                } else if command.has(Flags::WRITE) || self.has_room_for(&reply) {
                    reply
                } else if self.header.is_retry {
                    Reply::error(LARGE_RETRIED_READ)
                } else {
                    self.has_large_read = true;
                    return Ok(());
                }
            }
        };
        reply.encode(self.header.protocol(), &mut self.replies);
        if let Reply::Error(text) = reply {
            self.errors.push((self.commands, text));
        }
        self.commands += 1;
        Ok(())
    }

    fn execute_on_keys(
        &mut self,
        command: &Command,
        arguments: &Arguments<'_>,
        keys: &mut Keys<'_, '_>,
    ) -> Result<Reply, Failure> {
        let node = self.node;
        if self.is_overtaken.get(self.commands) == Some(&true) && !command.has(Flags::WRITE) {
            return Ok(Reply::error(OVERTAKEN_READ));
        }
        // A batch that runs alone is refused whole, and its connection then sends each command. This one cannot be sent again.
        if self.header.adds_data
            && !self.header.runs_alone
            && let Some(refused) = node.out_of_memory()
            && command.denies_oom(arguments)
        {
            return Ok(refused);
        }
        if node.tracks_access() || !node.slots.is_default_home(keys.partition()) {
            self.admit_keys(command, arguments, keys)?;
        }
        // `command-memory-bytes` is for each command or transaction.
        if self.transaction.as_ref().is_none_or(Vec::is_empty) {
            keys.set_charged_bytes(0)?;
        }
        let outcome = execute_resolved(command, arguments, keys, node);
        let executed = self.stopwatch.lap(arguments, node);
        if command.keys != KeySpec::Scripted {
            return outcome;
        }

        self.script_time += executed;
        // The client's node executes the other commands again, and must not repeat a script that ran to its time limit.
        outcome.map_err(|failure| {
            let failure = if self.transaction.is_some() { as_execabort(failure) } else { failure };
            match failure {
                Failure::Application(why) => stopped_at(self.commands, &why.0),
                other => other,
            }
        })
    }

    /// Does for each key what a worker does for the key of a request: checks its slot, and records its use.
    fn admit_keys(&self, command: &Command, arguments: &Arguments<'_>, keys: &Keys<'_, '_>) -> Result<(), Failure> {
        let node = self.node;
        let names = command.keys_in(arguments).unwrap_or_default();
        let database = keys.namespace().unwrap_or_default();
        for name in &names {
            if node.slots.refuses_key(keys.partition(), &database.stored(name)) {
                return Err(Failure::NotAnOwner);
            }
        }
        if node.tracks_access() && !command.has(Flags::NO_TOUCH) {
            node.touch(names);
        }
        Ok(())
    }
}
