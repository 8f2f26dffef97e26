//! Fetches the description of one node's own copy of a key. No quorum is asked, and nothing is repaired.

use std::sync::Arc;

use replica::{ByteString, NodeId};
use tokio::sync::oneshot;

use crate::cluster::peer::queries::Query;
use crate::conflicts::description::OwnCopy;
use crate::pipeline::Host;

/// Returns the copy that a node has, or the reason that it is not known.
pub(crate) async fn copy_at(node: &Arc<Host>, owner: NodeId, stored_name: &[u8]) -> Result<OwnCopy, &'static str> {
    let decode = |copy: Option<ByteString>| {
        copy.and_then(|it| postcard::from_bytes(&it.0).ok()).ok_or("did not answer, or is busy")
    };
    if owner == node.id {
        let (sender, copy) = oneshot::channel();
        // The client may be gone by then.
        node.describe_own_copy(stored_name.to_vec(), Box::new(move |copy| drop(sender.send(copy))));
        return decode(copy.await.ok().flatten());
    }
    if !node.view().alive.contains(&owner) {
        return Err("unreachable");
    }
    if !node.peers.is_connected(owner) {
        return Err("is not connected");
    }
    let answer = node.query(&[owner].into(), Query::Copy(stored_name.into())).first_value().await;
    decode(answer)
}
