//! `MONITOR`: streams every client command at this node as it starts, in Redis's format.
//!
//! Without monitors, a command costs one atomic load.

pub(crate) mod command;
pub(crate) mod show;

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;
use replica::Namespace;

use crate::pipeline::clients::Client;
use crate::pipeline::clients::inbox::{Kind, Subscriber};

/// Arguments are truncated to this length. Escaping makes a large value several times larger, which would overflow the
/// monitor's queue.
const MAX_ARGUMENT_BYTES: usize = 1_024;

/// The clients that run `MONITOR`.
#[derive(Debug, Default)]
pub(crate) struct Monitors {
    all: Mutex<Vec<Monitor>>,
    count: AtomicUsize,
}

#[derive(Debug)]
struct Monitor {
    subscriber: Subscriber,
    client: Arc<Client>,
}

impl Monitors {
    fn with<T>(&self, work: impl FnOnce(&mut Vec<Monitor>) -> T) -> T {
        let mut all = self.all.lock();
        let result = work(&mut all);
        self.count.store(all.len(), Ordering::Relaxed);
        result
    }

    /// Returns whether any client is monitoring.
    #[must_use]
    pub(crate) fn are_there(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn enter(&self, subscriber: &Subscriber, client: &Arc<Client>) {
        self.with(|all| all.push(Monitor { subscriber: subscriber.clone(), client: Arc::clone(client) }));
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.with(|all| all.iter().map(|monitor| monitor.client.id).collect())
    }

    /// Removes a monitor.
    pub(crate) fn forget(&self, id: u64) {
        if self.are_there() {
            self.with(|all| all.retain(|monitor| monitor.client.id != id));
        }
    }

    /// Sends a command to all monitors. A monitor whose queue is full is disconnected, so that none misses a command
    /// silently.
    pub(crate) fn broadcast<'a>(&self, database: Namespace, from: &str, arguments: impl Iterator<Item = &'a [u8]>) {
        let line = Bytes::from(line(database, from, arguments));
        self.with(|all| {
            all.retain(|monitor| {
                let is_queued = monitor.subscriber.send(Kind::MonitorLine(line.clone()));
                if !is_queued {
                    monitor.client.kill.notify_one();
                }
                is_queued
            });
        });
    }
}

/// `1339518083.107412 [0 127.0.0.1:60866] "keys" "*"`
fn line<'a>(database: Namespace, from: &str, arguments: impl Iterator<Item = &'a [u8]>) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut line = format!("{}.{:06} [{database} {from}]", now.as_secs(), now.subsec_micros());
    for argument in arguments {
        line.push_str(" \"");
        for byte in &argument[..argument.len().min(MAX_ARGUMENT_BYTES)] {
            match byte {
                b'"' | b'\\' => line.extend(['\\', char::from(*byte)]),
                b'\n' => line.push_str("\\n"),
                b'\r' => line.push_str("\\r"),
                b'\t' => line.push_str("\\t"),
                7 => line.push_str("\\a"),
                8 => line.push_str("\\b"),
                b' '..=b'~' => line.push(char::from(*byte)),
                // Writing into a string does not fail.
                other => drop(write!(line, "\\x{other:02x}")),
            }
        }
        line.push_str(if argument.len() > MAX_ARGUMENT_BYTES { "..\"" } else { "\"" });
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_escaped_as_in_redis() {
        let command = [&b"SET"[..], b"a\"b\\ \x01\n\r\t\x07\x08\xff"];
        let shown = line(Namespace::default(), "127.0.0.1:1", command.into_iter());
        let (_, arguments) = shown.split_once(" [0 127.0.0.1:1] ").expect("where it comes from");
        assert_eq!(arguments, r#""SET" "a\"b\\ \x01\n\r\t\a\b\xff""#);
    }

    #[test]
    fn large_argument_is_truncated() {
        let shown = |bytes: usize| line(Namespace::default(), "", [vec![b'x'; bytes].as_slice()].into_iter());
        assert!(shown(MAX_ARGUMENT_BYTES).ends_with(&format!(" \"{}\"", "x".repeat(MAX_ARGUMENT_BYTES))));
        assert!(shown(16 * 1024 * 1024).ends_with(&format!(" \"{}..\"", "x".repeat(MAX_ARGUMENT_BYTES))));
    }
}
