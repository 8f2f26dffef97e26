//! Tells a command's execution from its waiting, for the slow log and `LATENCY`.

use std::time::Duration;

use tokio::time::Instant;

use crate::base::resp::Reply;
use crate::base::telemetry::delays::Cause;
use crate::base::telemetry::execution::{self, Part, Report, Unmeasured};
use crate::pipeline::arguments::Arguments;
use crate::pipeline::clients::Client;
use crate::pipeline::excerpt::{excerpt, shown_words};
use crate::pipeline::{Host, audit};

/// A coordinator reports a call that takes this long, because the client's node may have a lower threshold than its own.
const REPORTED_TIME: Duration = Duration::from_millis(1);
/// The time of a command with a reply of this size goes into reading, moving and encoding that.
const LARGE_REPLY_BYTES: usize = 256 * 1024;

/// Returns whether a command that executes for this long enters the slow log.
#[inline]
pub(crate) fn is_slow(executed: Duration, node: &Host) -> bool {
    node.config.slow_micros.get() <= executed.as_micros() as u64
}

/// Returns whether a coordinator reports an execution that takes this long.
#[inline]
pub(crate) fn is_reported(executed: Duration, node: &Host) -> bool {
    executed >= REPORTED_TIME || is_slow(executed, node)
}

/// Times the consecutive commands of a transaction or batch, with one reading of the clock for each.
pub(super) struct Stopwatch(Instant);

impl Stopwatch {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    /// Ends a command, reports it if it is slow, and returns its time.
    #[inline]
    pub(crate) fn lap(&mut self, arguments: &Arguments<'_>, node: &Host) -> Duration {
        let now = Instant::now();
        let executed = now.saturating_duration_since(std::mem::replace(&mut self.0, now));
        if is_reported(executed, node) {
            execution::note(|report| report.add_part(Part { executed, words: shown_words(&excerpt(arguments)) }));
        }
        executed
    }
}

/// The times of a command that has ended.
#[derive(Clone, Copy)]
pub(crate) struct Timing {
    /// From its start until its reply was ready.
    pub(crate) took: Duration,
    /// The part of that in which its handler ran at this node.
    pub(crate) handled: Duration,
}

impl Timing {
    /// Returns whether [`Timing::record`] may have anything to record for a command without a report.
    #[inline]
    pub(crate) fn is_notable(self, node: &Host) -> bool {
        is_slow(self.took, node) || node.disk.delays.is_long(self.took)
    }

    /// Records the command in the slow log, its delays in `LATENCY`, and the flushes within it in the audit trail.
    #[cold]
    pub(crate) fn record(self, report: Report, excerpt: &[u8], replies: &[Reply], client: &Client, node: &Host) {
        for database in &report.flushes {
            audit::record_text(&format!("{} in a script or transaction", audit::describe_flush(*database)), client);
        }

        let has_large_reply = replies.iter().map(Reply::size_bytes).sum::<usize>() >= LARGE_REPLY_BYTES;
        let is_large = has_large_reply || report.unmeasured == Some(Unmeasured::Large);
        let executed = if is_large || report.unmeasured.is_some() {
            self.took.saturating_sub(report.lock_wait)
        } else {
            (self.handled.saturating_sub(report.lock_wait) + report.executed).min(self.took)
        };
        let delays = &node.disk.delays;
        delays.note(if is_large { Cause::LargeKey } else { Cause::Command }, executed);
        let wait = if node.is_standalone() { Cause::WorkerWait } else { Cause::QuorumWait };
        delays.note(wait, self.took - executed);

        // As in Redis, a transaction is represented by its slow commands. If it has none, it may be slow as a whole.
        let mut entries: Vec<Part> = report.parts.into_iter().filter(|part| is_slow(part.executed, node)).collect();
        if entries.is_empty() && is_slow(executed, node) && !excerpt.is_empty() {
            entries.push(Part { executed, words: shown_words(excerpt) });
        }
        for entry in entries {
            log_slow_command(entry, client, node);
        }
    }
}

pub(crate) fn log_slow_command(command: Part, client: &Client, node: &Host) {
    let max_len = node.config.slowlog_max_len.get() as usize;
    node.slow_log.note_within(max_len, command.executed, command.words, &client.address, client.name());
}
