//! Fetches what a command needs from other nodes before it starts: a script or a cursor that the client has left there, the current
//! users, or the lock on the cluster metadata.

use std::pin::Pin;
use std::sync::Arc;

use crate::pipeline::arguments::Arguments;
use crate::pipeline::dispatch::authorize::check_quietly;
use crate::pipeline::metadata_edits::edits_metadata;
use crate::pipeline::session::Session;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::{find, resolve};
use crate::pipeline::{Host, options};

/// The wait of a command for something that other nodes have.
pub(crate) type Fetch = Pin<Box<dyn Future<Output = ()>>>;

/// Returns what must be fetched for a command in a cluster.
#[inline]
pub(crate) fn prefetch(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Option<Fetch> {
    // This spares `GET` and `SET` a lookup.
    if node.is_standalone() || (arguments.get(0).len() <= "GET".len() && !arguments.is(0, "ACL")) {
        return None;
    }
    let arguments = options::inner(arguments).unwrap_or(*arguments);
    let command = find(arguments.get(0))?;
    if session.is_authenticated && needs_metadata_lock(&arguments, session) {
        // The command's handler releases it.
        let (node, client) = (Arc::clone(node), session.id);
        return Some(Box::pin(async move { node.lock_metadata(client).await }));
    }
    if session.is_authenticated || command.has(Flags::NO_AUTH) {
        command.fetch?(&arguments, session, node)
    } else {
        None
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
