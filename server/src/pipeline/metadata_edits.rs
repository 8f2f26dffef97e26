//! The start and end of a command that changes the cluster metadata, such as a user or a bucket.

use std::sync::Arc;

use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::step::Step;

/// Returns whether a command starts from the current value, and so needs the [lock](crate::cluster::metadata_lock). Its handler must end
/// with [`once_shared`].
#[inline]
pub(crate) fn edits_metadata(arguments: &Arguments<'_>) -> bool {
    let edits: &[&str] = if arguments.is(0, "ACL") || arguments.is(0, "DOT.ACL") {
        &["SETUSER", "DELUSER", "UNSET", "LOAD"]
    } else if arguments.is(0, "DOT.BUCKET") {
        &["SET", "UNSET", "DEL"]
    } else {
        return false;
    };
    edits.iter().any(|name| arguments.is(1, name))
}

/// Releases the client's lock, and replies once every reachable member has applied this node's changes.
pub(crate) fn once_shared(step: Step, session: &Session, node: &Arc<Host>) -> Step {
    if node.is_standalone() {
        return step;
    }
    let client = session.id;
    // A connection that is closing does not wait for a reply.
    if session.closing {
        node.unlock_metadata(client);
        return step;
    }
    let node = Arc::clone(node);
    // The future starts after all commands of a transaction have made their changes.
    Step::Wait(Box::pin(async move {
        node.unlock_metadata(client);
        let reply = match step {
            Step::Reply(reply) => reply,
            Step::Wait(rest) => rest.await,
            _ => unreachable!("a change of the metadata sends no request"),
        };
        if !reply.is_error() {
            node.exchange_metadata().await;
        }
        reply
    }))
}
