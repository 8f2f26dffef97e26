//! Shares scripts between nodes. Behind a load balancer, a client's next command may reach any of them.

use std::sync::Arc;

use replica::{Actor, NodeId};
use tokio::time::Instant;

use crate::cluster::peer::PeerFrame;
use crate::cluster::peer::queries::{Query, QueryBody, QueryNews};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::dispatch::prefetch::Fetch;
use crate::pipeline::session::Session;
use crate::scripts;

/// Returns the SHA-1 by which a call can name a source, if every node that may execute the call has pinned it. Asks those
/// that have not.
pub(super) fn shared_script_name(node: &Host, source: &[u8]) -> Option<String> {
    let view = node.view();
    // A coordinator that is reached through a third node has not been asked.
    if view.has_detours() {
        return None;
    }
    let peers = view.members.current().filter(|(peer, _)| **peer != node.id && view.alive.contains(peer));
    let peers = peers.map(|(node, member)| Actor { node: *node, incarnation: member.incarnation });
    let sharing = scripts::state(node).pinned.share(source, peers, Instant::now());
    for peer in sharing.peers_to_ask {
        node.peers.send(peer, &PeerFrame::Query(QueryNews(QueryBody::Pin(source.into()))));
    }
    sharing.name
}

/// Handles a peer's query about scripts, and returns the reply.
pub(crate) fn answer(from: NodeId, query: QueryBody, node: &Host) -> Option<QueryBody> {
    match query {
        QueryBody::Ask(id, Query::Script(name)) => {
            Some(QueryBody::Answer(id, scripts::state(node).cache.named(&name.0).map(|source| source.to_vec().into())))
        }
        QueryBody::Ask(id, Query::LoadScript(source)) => {
            scripts::state(node).cache.keep(&source.0);
            Some(QueryBody::Answer(id, None))
        }
        QueryBody::Ask(id, Query::FlushScripts) => {
            scripts::state(node).cache.clear();
            Some(QueryBody::Answer(id, None))
        }
        QueryBody::Pin(source) => {
            Some(QueryBody::Pinned(scripts::state(node).pinned.pin(&source.0, Instant::now())?, node.incarnation()))
        }
        QueryBody::Pinned(name, incarnation) => {
            scripts::state(node).pinned.confirm(&name, Actor { node: from, incarnation }, Instant::now());
            None
        }
        QueryBody::Ask(..) | QueryBody::Answer(..) => None,
    }
}

/// Fetches the scripts of an `EVALSHA` or `SCRIPT EXISTS` that the client has left at other nodes.
pub(super) fn fetch(arguments: &Arguments<'_>, _: &Session, node: &Arc<Host>) -> Option<Fetch> {
    /// The most scripts that one command fetches.
    const MAX_SCRIPTS: usize = 256;
    const SHA1_DIGITS: usize = 40;
    let names = match arguments.is(0, "SCRIPT") {
        true if arguments.is(1, "EXISTS") => 2..arguments.len(),
        true => return None,
        false => 1..2,
    };
    let is_missing = |name: &&[u8]| name.len() == SHA1_DIGITS && scripts::state(node).cache.named(name).is_none();
    let missing = names.map(|at| arguments.get(at)).filter(is_missing).take(MAX_SCRIPTS);
    let queries: Vec<_> = missing.map(|name| node.query_peers(Query::Script(name.into()))).collect();
    if queries.is_empty() {
        return None;
    }
    let node = Arc::clone(node);
    Some(Box::pin(async move {
        for answers in queries {
            if let Some(source) = answers.first_value().await {
                scripts::state(&node).cache.keep(&source.0);
            }
        }
    }))
}
