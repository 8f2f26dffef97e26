//! The way from a handler to its keys, so that one handler serves a client's own command and one inside a call.
//!
//! The handler of `SET` sends an unconditional write if it can and a call otherwise, because nodes of all releases
//! exchange those two forms.

use replica::{Applied, CellKind, Failure, Found, Keys, Namespace, Read, Write};

use crate::base::resp::Reply;
use crate::cluster::quorums::Quorums;
use crate::pipeline::Host;
use crate::pipeline::error::Done;
use crate::pipeline::session::{Scope, Session};
use crate::pipeline::step::Step;

/// The way from a handler to its keys.
pub(crate) enum Via<'v> {
    /// The command is a client's own. It is executed directly, or sends requests.
    Session(&'v mut Session),
    /// The command has reached its keys as a call, alone or in a script or transaction.
    Call(&'v mut dyn CallKeys),
}

impl Via<'_> {
    pub(crate) fn scope(&self) -> Scope {
        match self {
            Via::Session(session) => session.scope(),
            Via::Call(keys) => Scope { quorums: Quorums::default(), database: keys.database(), author: None },
        }
    }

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
    /// Runs the rest of a handler on the keys.
    fn run(&mut self, node: &Host, work: &dyn Fn(&mut Keys<'_, '_>) -> Done) -> Step;
}

/// The keys of a call that is being executed. [`CallKeys`] hides their lifetimes from the handlers.
pub(crate) struct OpenCall<'c, 'k, 't> {
    pub(crate) keys: &'c mut Keys<'k, 't>,
    /// The first failure after which the call must be rolled back, whatever the handler replies.
    pub(crate) failure: Option<Failure>,
}

impl OpenCall<'_, '_, '_> {
    fn abort(&mut self, failure: Failure) -> Failure {
        self.failure.get_or_insert(failure).clone()
    }
}

impl CallKeys for OpenCall<'_, '_, '_> {
    fn database(&self) -> Namespace {
        self.keys.namespace().unwrap_or_default()
    }

    fn read(&mut self, key: &[u8], read: &Read) -> Result<Found, Failure> {
        self.keys.read(key, read).map_err(|error| self.abort(Failure::Store(error)))
    }

    fn value(&mut self, key: &[u8], kind: CellKind, name: &[u8]) -> Result<Value, Failure> {
        self.keys.value(key, kind, name).map_err(|error| self.abort(Failure::Store(error)))
    }

    fn apply(&mut self, key: &[u8], write: &Write) -> Result<Applied, Failure> {
        match self.keys.apply(key, write) {
            Err(failure @ Failure::Store(_)) => Err(self.abort(failure)),
            outcome => outcome,
        }
    }

    fn run(&mut self, node: &Host, work: &dyn Fn(&mut Keys<'_, '_>) -> Done) -> Step {
        match work(self.keys).or_else(|refused| refused.into_reply(node)) {
            Ok(reply) => reply.into(),
            Err(failure) => {
                self.abort(failure);
                Reply::Null.into()
            }
        }
    }
}
