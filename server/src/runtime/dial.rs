//! Outgoing peer connections: a node keeps one per lane to every other node.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use replica::{Capabilities, Event, NodeId};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep, timeout};

use crate::error::Error;
use crate::net::tls::Duplex;
use crate::node::Node;
use crate::peer::frame::{encode, invalid, read_handshake};
use crate::peer::handshake::{FORM, Hello, MAGIC, Reply, Versions, Welcome, differences};
use crate::peer::lane::{Lane, LaneQueue, lane};
use crate::peer::sequence::Sequence;
use crate::peer::{HANDSHAKE_TIMEOUT, Link, REDIAL_TIME, REFUSED_TIME, SAY_AGAIN_TIME, tune};

/// The exit code when peers refuse this node's membership: `EX_CONFIG` of sysexits.h. A restart does not help.
const EXIT_REFUSED: i32 = 78;
/// The delay before redialling a node that closed its connection. Its last frames have been read by then.
const FIRST_REDIAL_TIME: Duration = Duration::from_millis(20);

/// Starts a link for every node and address that is wanted.
pub(crate) async fn keep_links(mut wanted: UnboundedReceiver<(NodeId, SocketAddr)>, node: Arc<Node>) {
    while let Some((to, address)) = wanted.recv().await {
        node.peers.after_send.begin();
        let own = node.peer_address();
        let mut links = node.peers.links.write().unwrap_or_else(PoisonError::into_inner);
        // An entry with this node's own address belongs to a node that had the address before.
        if to == node.id || address == own || links.get(&to).is_some_and(|link| link.address == address) {
            continue;
        }
        // A link to an older address ends, its queues being dropped here.
        let [(requests, requests_queue), (bulk, bulk_queue)] = Lane::ALL.map(lane);
        links.insert(to, Link { address, requests, bulk });
        drop(links);
        node.cluster(|cluster| node.peers.classify(cluster));
        for queue in [requests_queue, bulk_queue] {
            tokio::task::spawn_local(keep_lane(to, address, queue, Arc::clone(&node)));
        }
    }
}

async fn keep_lane(to: NodeId, address: SocketAddr, mut queue: LaneQueue, node: Arc<Node>) {
    let (mut refused_since, mut said_at) = (None, None::<Instant>);
    let speaks_for_link = queue.lane == Lane::Requests;
    // When the peer closed the connection, unless something else has happened since.
    let mut closed_at = None::<Instant>;
    loop {
        let dialled = dial(address, &node, queue.lane).await;
        match &dialled {
            Err(Error::Join(_, why)) if why.kind() == ErrorKind::ConnectionRefused => {
                if closed_at.take().is_some() {
                    node.tell_all(&Event::Ended(to));
                }
            }
            // An exiting process may still be listening.
            Err(Error::Join(_, why)) if is_closed(why) => {}
            _ => closed_at = None,
        }
        match dialled {
            Ok((stream, Met { node: other, capabilities, sequence, .. })) if other == to => {
                refused_since = None;
                note_objection(&node, to, false);
                queue.set_up(Some(capabilities));
                if speaks_for_link {
                    node.with_cluster(|cluster, now, out| cluster.linked(to, now, out));
                }
                let linked_at = Instant::now();
                let ended = queue.pump(stream, sequence, &node.peers.counters).await;
                queue.set_up(None);
                if speaks_for_link {
                    node.with_cluster(|cluster, now, out| cluster.lost(to, now, out));
                }
                let Err(why) = ended else { return };
                let has_stood = linked_at.elapsed() > REDIAL_TIME;
                closed_at = (speaks_for_link && has_stood && is_closed(&why)).then(Instant::now);
                node.peers.note_end("connection to", Some(&node.view().name(to)), &why);
                let said = format!("lost the link to {} at {address}: {why}", node.view().name(to));
                if speaks_for_link && node.peers.complaints.is_news(&said) {
                    tracing::info!("{said}");
                }
            }
            Ok((_, Met { node: other, is_member, .. })) => {
                if speaks_for_link && said_at.is_none_or(|at| at.elapsed() > SAY_AGAIN_TIME) {
                    said_at = Some(Instant::now());
                    tracing::warn!("expected node {to} at {address}, but found {other}");
                }
                // Addresses may have been reassigned: link to the node found here, whatever the member list says.
                if is_member {
                    node.peers.connect(other, address, node.now_ms());
                }
            }
            Err(Error::IdInUse(_, why)) if speaks_for_link => {
                let since = *refused_since.get_or_insert_with(Instant::now);
                note_objection(&node, to, true);
                if since.elapsed() > REFUSED_TIME {
                    tracing::error!("refused by the node at {address}: {why}");
                    std::process::exit(EXIT_REFUSED);
                }
            }
            // The node at that address may go away, or be reconfigured.
            Err(Error::Refused(_, why))
                if speaks_for_link && said_at.is_none_or(|at| at.elapsed() > SAY_AGAIN_TIME) =>
            {
                said_at = Some(Instant::now());
                tracing::error!("the node at {address} refuses this node, which keeps retrying: {why}");
            }
            Err(why) => {
                if speaks_for_link {
                    note_objection(&node, to, false);
                }
                tracing::debug!("{why}");
            }
        }
        if queue.is_closed() || has_gone(to, &node) {
            note_objection(&node, to, false);
        }
        if queue.is_closed() {
            return;
        }
        // Stop dialling a node that was replaced or removed.
        if has_gone(to, &node) {
            node.peers.links.write().unwrap_or_else(PoisonError::into_inner).remove(&to);
            return;
        }
        // Writes may be waiting to learn whether the peer has exited.
        sleep(closed_at.map_or(REDIAL_TIME, |at| at.elapsed().clamp(FIRST_REDIAL_TIME, REDIAL_TIME))).await;
    }
}

/// Returns whether the peer closed the connection.
fn is_closed(why: &std::io::Error) -> bool {
    matches!(why.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof)
}

/// Records a peer's objection to this node, and stops clients meanwhile: no other node would receive their writes.
fn note_objection(node: &Node, by: NodeId, objects: bool) {
    node.peers.note_objection(by, objects);
    node.pause.stop(node.peers.is_objected_to());
}

/// Returns whether the node was a member and no longer is.
fn has_gone(node: NodeId, seen_by: &Node) -> bool {
    let members = &seen_by.view().members;
    members.nodes.contains_key(&node) && members.current().all(|(current, _)| *current != node)
}

/// The node that answered a dial.
pub(super) struct Met {
    pub(super) node: NodeId,
    /// Whether it has created or joined a cluster. If not, it may be about to join another.
    pub(super) is_member: bool,
    pub(super) capabilities: Capabilities,
    sequence: Sequence,
    /// Its advertised address. Earlier releases do not send one.
    pub(super) peer_address: Option<SocketAddr>,
}

pub(super) async fn dial(address: SocketAddr, node: &Node, lane: Lane) -> Result<(Box<dyn Duplex>, Met), Error> {
    let cluster = node.view().members.cluster;
    let greet = async {
        let stream = TcpStream::connect(address).await?;
        tune(&stream, &node.view())?;
        let tls = node.certificates.for_nodes();
        let mut stream: Box<dyn Duplex> = match &tls {
            Some(tls) => tls.connect(stream).await?,
            None => Box::new(stream),
        };
        let hello = Hello {
            versions: Versions::OURS,
            capabilities: node.slots.greeting(),
            cluster,
            node: node.id,
            incarnation: node.incarnation(),
            peer_address: node.peer_address(),
            lane,
        };
        let mut out = [MAGIC.as_slice(), &[FORM]].concat();
        out.extend(encode(&hello));
        stream.write_all(&out).await?;
        stream.flush().await?;
        let greeted = read_handshake(&mut stream).await;
        let (reply, more) = greeted.map_err(|why| explain_handshake_error(why, tls.is_some()))?;
        Ok::<_, std::io::Error>((stream, reply, more))
    };
    let greeted = timeout(HANDSHAKE_TIMEOUT, greet).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
    match greeted.map_err(|why| Error::Join(address, why))? {
        (_, Reply::Refused(why), _) => Err(Error::Refused(address, why)),
        (_, Reply::InUse(_), _) if node.peers.met_itself.swap(false, Ordering::Relaxed) => {
            Err(Error::JoinsItself(address.to_string()))
        }
        (_, Reply::InUse(why), _) => Err(Error::IdInUse(address, why)),
        (stream, Reply::Welcome(Welcome { versions, capabilities, cluster: theirs, node: other }), more) => {
            match differences(versions, theirs, cluster) {
                Some(why) => Err(Error::Join(address, invalid(format!("the node there is incompatible: {why}")))),
                None => {
                    // A node that does not number frames sends no salt.
                    let (salt, rest) = postcard::take_from_bytes(&more).unwrap_or_default();
                    let sequence = Sequence::new(salt, capabilities);
                    let peer_address = postcard::from_bytes(rest).unwrap_or_default();
                    let is_member = theirs.0.is_some();
                    Ok((stream, Met { node: other, is_member, capabilities, sequence, peer_address }))
                }
            }
        }
    }
}

/// Adds a hint to a failed handshake: a TLS node closes a plain connection without a reply.
fn explain_handshake_error(why: std::io::Error, by_tls: bool) -> std::io::Error {
    match why.kind() {
        ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof if !by_tls => std::io::Error::new(
            why.kind(),
            "it closed the connection without a reply, so it may require TLS: give this node --peer-tls-cert, --peer-tls-key and --peer-tls-ca as well",
        ),
        _ => why,
    }
}
