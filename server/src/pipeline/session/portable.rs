//! The state of a session that can move to another thread.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use replica::Namespace;

use crate::access::User;
use crate::base::resp::Protocol;
use crate::cluster::quorums::Quorums;
use crate::pipeline::clients::Client;
use crate::pipeline::session::{Events, LastEvent, LastWrite, Mode, Replies, Session};

/// A session between two commands, with nothing open but its options.
pub(crate) struct PortableSession {
    client: Arc<Client>,
    user: Arc<User>,
    is_authenticated: bool,
    protocol: Protocol,
    quorums: Quorums,
    last_write: (Vec<Events>, Option<LastEvent>),
    mode: Mode,
    replies: Replies,
    database: Namespace,
    touches_keys: bool,
}

impl Session {
    /// Returns its state, unless it has something open that belongs to this thread.
    pub(crate) fn to_portable(&self) -> Option<PortableSession> {
        // Every field is named, so that a new one cannot be forgotten.
        let Self {
            client,
            user,
            is_authenticated,
            protocol,
            quorums,
            last_write,
            mode,
            replies,
            database,
            touches_keys,
            follows,
            watched,
            coverage: None,
            seen: None,
            transaction: None,
            monitors: false,
            tracking: None,
            closing: false,
            is_for_rdb_file: false,
            reads_after_watch: None,
            publication: None,
            has_new_subscriptions: false,
            snapshot: None,
            continuation: None,
            // These follow from the others, or describe only the last command.
            id: _,
            subscriber: _,
            follows_bytes: _,
            direct: _,
            now: _,
            family: _,
            has_found_key_empty: _,
            is_in_call: _,
            reads_in_one_round: _,
            pipelining: _,
            stats_index: _,
            delay: _,
        } = self
        else {
            return None;
        };
        if !follows.is_empty() || !watched.is_empty() {
            return None;
        }
        Some(PortableSession {
            client: Arc::clone(client),
            user: Arc::clone(user),
            is_authenticated: *is_authenticated,
            protocol: *protocol,
            quorums: *quorums,
            last_write: last_write.0.borrow().clone(),
            mode: *mode,
            replies: *replies,
            database: *database,
            touches_keys: *touches_keys,
        })
    }
}

impl PortableSession {
    pub(crate) fn into_session(self) -> Session {
        Session {
            user: self.user,
            is_authenticated: self.is_authenticated,
            protocol: self.protocol,
            quorums: self.quorums,
            last_write: LastWrite(Rc::new(RefCell::new(self.last_write))),
            mode: self.mode,
            replies: self.replies,
            database: self.database,
            touches_keys: self.touches_keys,
            ..Session::with(self.client)
        }
    }
}
