//! Fetches what a command needs from other nodes before it starts: a script or a cursor that the client has left there, the current
//! users, or the lock on the cluster metadata.

use std::sync::Arc;

use replica::{ByteString, Capabilities};

use crate::command::authorize::check_quietly;
use crate::command::metadata_edits::edits_metadata;
use crate::command::spec::registry::resolve;
use crate::keyspace::cursors::Cursors;
use crate::node::Node;
use crate::peer::queries::Query;
use crate::request::arguments::Arguments;
use crate::request::options;
use crate::request::session::Session;

/// The most scripts that one `SCRIPT EXISTS` fetches.
const MAX_SCRIPTS: usize = 256;
const SHA1_DIGITS: usize = 40;

pub(crate) enum Prefetch {
    Scripts(Vec<ByteString>),
    /// A transaction's scan runs on the coordinator, which must learn the cursor too.
    Cursor {
        cursor: u64,
        key: ByteString,
        is_for_peers: bool,
    },
    Users,
    /// For the client with this id. The command's handler releases it.
    MetadataLock(u64),
}

impl Prefetch {
    /// Returns what must be fetched for a command in a cluster.
    #[inline]
    pub(crate) fn of(arguments: &Arguments<'_>, session: &Session, node: &Node) -> Option<Self> {
        if node.is_standalone() || (arguments.get(0).len() <= "GET".len() && !arguments.is(0, "ACL")) {
            return None;
        }
        let arguments = options::inner(arguments).unwrap_or(*arguments);
        let is_any = |names: &[&str]| names.iter().any(|name| arguments.is(0, name));
        if is_any(&["AUTH", "HELLO"]) {
            node.activity.was_just_paused().then_some(Self::Users)
        } else if !session.is_authenticated {
            None
        } else if needs_metadata_lock(&arguments, session) {
            Some(Self::MetadataLock(session.id))
        } else if is_any(&["EVALSHA", "EVALSHA_RO"]) {
            Self::of_scripts(arguments.skip(1).take(1), node)
        } else if arguments.is(0, "SCRIPT") && arguments.is(1, "EXISTS") {
            Self::of_scripts(arguments.skip(2), node)
        } else if is_any(&["SSCAN", "HSCAN", "ZSCAN"]) {
            let cursor = std::str::from_utf8(arguments.get(2)).ok()?.parse().ok()?;
            let key = arguments.get(1);
            let is_for_peers = session.transaction.is_some();
            // Beside a node that cannot be asked, a scan that alternates between the two would start over for ever.
            let is_needed = Cursors::is_well_formed(cursor)
                && (is_for_peers || node.cursors.name(cursor, key).is_err())
                && node.peers.all_have(Capabilities::READ_BARRIERS);
            if is_needed { Some(Self::Cursor { cursor, key: key.into(), is_for_peers }) } else { None }
        } else {
            None
        }
    }

    fn of_scripts<'a>(names: impl Iterator<Item = &'a [u8]>, node: &Node) -> Option<Self> {
        let missing = names.filter(|name| name.len() == SHA1_DIGITS && node.scripts.named(name).is_none());
        let missing: Vec<ByteString> = missing.take(MAX_SCRIPTS).map(ByteString::from).collect();
        if missing.is_empty() { None } else { Some(Self::Scripts(missing)) }
    }

    pub(crate) async fn run(self, node: Arc<Node>) {
        match self {
            Self::Users => node.exchange_metadata().await,
            Self::MetadataLock(client) => node.lock_metadata(client).await,
            Self::Scripts(names) => {
                let queries: Vec<_> = names.into_iter().map(|name| node.query_peers(Query::Script(name))).collect();
                for answers in queries {
                    if let Some(source) = answers.first_value().await {
                        node.scripts.keep(&source.0);
                    }
                }
            }
            Self::Cursor { cursor, key, is_for_peers } => {
                let name = match node.cursors.name(cursor, &key.0) {
                    Ok(name) => name.map(ByteString),
                    // If its node is gone, the scan starts over. Redis' contract allows the repeated elements.
                    Err(_) => node.query_peers(Query::Cursor { cursor, key: key.clone() }).first_value().await,
                };
                node.cursors.adopt(cursor, &key.0, name.clone().map(|name| name.0));
                if is_for_peers {
                    node.query_peers(Query::KeepCursor { cursor, key, name }).first_value().await;
                }
            }
        }
    }
}

#[inline]
fn needs_metadata_lock(arguments: &Arguments<'_>, session: &Session) -> bool {
    if let Some(transaction) = &session.transaction {
        return transaction.edits_metadata && !transaction.is_broken && arguments.is(0, "EXEC");
    }
    // A command that is refused before its handler would hold the lock for a whole lease.
    edits_metadata(arguments)
        && resolve(arguments).is_ok_and(|command| check_quietly(&session.user, command, arguments).is_ok())
}
