//! Direct execution: on a single node, a command runs on its keys at once, without a request or an answer.

use std::time::Instant;

use replica::{Applied, CellKind, Exposure, Failure, Found, Keys, Namespace, PartitionId, Read, Write};

use crate::keyspace::quorums::Quorums;
use crate::node::Node;
use crate::request::session::{LastEvent, Mode, Session};

/// The keys that some work needs.
#[derive(Clone, Copy)]
pub(crate) enum Reach<'k> {
    /// Those of one partition, with what the reply exposes of them.
    Partition(PartitionId, Exposure),
    /// These keys of a database, and perhaps any others.
    Across(Namespace, &'k [&'k [u8]]),
}

/// Work on keys. It may run more than once, and only the last run counts.
pub(crate) type Work<'w> = dyn FnMut(&mut Keys<'_, '_>) -> Result<(), Failure> + 'w;

/// A connection's means of direct execution.
pub(crate) trait Executor {
    /// Executes work atomically, and returns the last event of its writes. With `None` nothing was changed, and the command
    /// must send requests: the work is long, or would overtake another command.
    fn execute(
        &self,
        reach: Reach<'_>,
        may_write: bool,
        at: Instant,
        work: &mut Work<'_>,
    ) -> Option<Result<Option<LastEvent>, Failure>>;
}

impl Session {
    /// Returns the executor, if a command on these keys needs nothing that only requests provide.
    #[inline]
    pub(crate) fn executor_for(&self, keys: &[&[u8]], node: &Node) -> Option<&dyn Executor> {
        let config = &node.config;
        let is_plain = |key: &&[u8]| {
            node.buckets.fill_in(self.quorums, key) == Quorums::default() && !node.slots.is_bucket_closed(key)
        };
        let may_execute = node.is_standalone()
            && self.has_connection()
            && (self.coverage.is_none() && self.seen.is_none() && self.tracking.is_none() && self.mode == Mode::Off)
            && config.read_quorum.get().max(config.write_quorum.get()) <= 1
            && !node.asks_first()
            && if keys.is_empty() { is_plain(&&b""[..]) } else { keys.iter().all(is_plain) };
        self.executor.as_deref().filter(|_| may_execute)
    }
}

/// The way from a handler to its keys.
pub(crate) enum Via<'v> {
    /// The command is a client's own. It is executed directly, or sends requests.
    Session(&'v Session),
    /// The command is part of a call, such as a script or a transaction.
    Call(&'v mut dyn CallKeys),
}

impl Via<'_> {
    pub(crate) fn database(&self) -> Namespace {
        match self {
            Via::Session(session) => session.database,
            Via::Call(keys) => keys.database(),
        }
    }
}

/// The type of a key, and the value of one of its cells.
pub(crate) type Value = (Option<CellKind>, Option<Vec<u8>>);

/// The keys of a call.
pub(crate) trait CallKeys {
    fn database(&self) -> Namespace;
    fn read(&mut self, key: &[u8], read: &Read) -> Result<Found, Failure>;
    fn value(&mut self, key: &[u8], kind: CellKind, name: &[u8]) -> Result<Value, Failure>;
    fn apply(&mut self, key: &[u8], write: &Write) -> Result<Applied, Failure>;
}

/// Keys with the first failure of their store, after which the call must be rolled back.
impl CallKeys for (&mut Keys<'_, '_>, Option<Failure>) {
    fn database(&self) -> Namespace {
        self.0.namespace().unwrap_or_default()
    }

    fn read(&mut self, key: &[u8], read: &Read) -> Result<Found, Failure> {
        self.0.read(key, read).map_err(|error| self.1.get_or_insert(Failure::Store(error)).clone())
    }

    fn value(&mut self, key: &[u8], kind: CellKind, name: &[u8]) -> Result<Value, Failure> {
        self.0.value(key, kind, name).map_err(|error| self.1.get_or_insert(Failure::Store(error)).clone())
    }

    fn apply(&mut self, key: &[u8], write: &Write) -> Result<Applied, Failure> {
        self.0.apply(key, write).map_err(|failure| match failure {
            Failure::Store(_) => self.1.get_or_insert(failure).clone(),
            refused => refused,
        })
    }
}
