//! Outgoing peer connections: a node keeps one per lane to every other node.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::time::Duration;

use replica::{Capabilities, Event, NodeId, View};
use socket2::SockRef;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use crate::base::error::Error;
use crate::base::net::tls::Duplex;
use crate::cluster::peer::clock::Reading;
use crate::cluster::peer::frame::{encode, invalid, read_handshake};
use crate::cluster::peer::handshake::{FORMAT, Hello, MAGIC, Reply, Versions, Welcome, incompatibility};
use crate::cluster::peer::lane::{Lane, LaneQueue, lane};
use crate::cluster::peer::proof::{Proof, Role, Transcript};
use crate::cluster::peer::sequence::Sequence;
use crate::cluster::peer::{
    HANDSHAKE_TIMEOUT, LOG_REPEAT_TIME, Link, REDIAL_TIME, REFUSAL_GRACE_TIME, configure_socket,
};
use crate::cluster::peer_trust::SHARE_A_SECRET;
use crate::cluster::{ClusterState, Handle};

/// The exit code when peers refuse this node's membership: `EX_CONFIG` of sysexits.h. A restart does not help.
const EXIT_REFUSED: i32 = 78;
/// The delay before redialling a node that closed its connection. Its last frames have been read by then.
const FIRST_REDIAL_TIME: Duration = Duration::from_millis(20);

/// Starts a link for every node and address that is wanted.
pub(crate) async fn keep_links(mut link_requests: UnboundedReceiver<(NodeId, SocketAddr)>, node: Handle) {
    while let Some((to, address)) = link_requests.recv().await {
        node.peers.after_send.start();
        if node.peers.avoids(address) {
            continue;
        }
        let own = node.peer_address();
        let mut links = node.peers.links.write();
        // An entry with this node's own address belongs to a node that had the address before.
        if to == node.id || address == own || links.get(&to).is_some_and(|link| link.address == address) {
            continue;
        }
        // Dropping its queues ends any link to an older address.
        let [(requests, requests_queue), (bulk, bulk_queue)] = Lane::ALL.map(lane);
        links.insert(to, Link { address, requests, bulk });
        drop(links);
        node.cluster(|cluster| node.peers.classify(cluster));
        for queue in [requests_queue, bulk_queue] {
            tokio::task::spawn_local(keep_lane(to, address, queue, node.handle()));
        }
    }
}

async fn keep_lane(to: NodeId, address: SocketAddr, mut queue: LaneQueue, node: Handle) {
    let mut refused_since = None;
    let mut logged_at = None::<Instant>;
    let is_main_lane = queue.lane == Lane::Requests;
    // When the peer closed the connection, unless something else has happened since.
    let mut closed_at = None::<Instant>;
    // Whether the peer was in contact until it closed the last connection, however new that was.
    let mut has_exit_in_sight = false;
    loop {
        let dial_result = dial(address, &node, queue.lane).await;
        match &dial_result {
            Err(Error::Join(_, why)) if why.kind() == ErrorKind::ConnectionRefused => {
                if closed_at.take().is_some() {
                    node.send_to_workers(&Event::Ended(to));
                }
                if std::mem::take(&mut has_exit_in_sight) {
                    node.membership.contacts.note_exit(to, &node.view());
                }
            }
            // An exiting process may still be listening.
            Err(Error::Join(_, why)) if is_closed(why) => {}
            _ => {
                closed_at = None;
                has_exit_in_sight = false;
            }
        }
        match dial_result {
            Ok(peer) if peer.node == to => {
                refused_since = None;
                note_objection(&node, to, false);
                let linked_at = Instant::now();
                let ControlFlow::Continue(why) = run_lane(peer, address, &mut queue, &node).await else { return };
                let has_hung_up = is_main_lane && is_closed(&why);
                // A real netsplit would hide the exit.
                has_exit_in_sight =
                    has_hung_up && !node.peers.is_split_from(to) && !node.membership.contacts.is_silent(to);
                let was_stable = linked_at.elapsed() > REDIAL_TIME;
                closed_at = (has_hung_up && was_stable).then(Instant::now);
            }
            Ok(DialledNode { node: other, is_member, .. }) => {
                if is_main_lane && logged_at.is_none_or(|at| at.elapsed() > LOG_REPEAT_TIME) {
                    logged_at = Some(Instant::now());
                    tracing::warn!("expected node {to} at {address}, but found {other}");
                }
                // Addresses may have been reassigned: link to the node found here, whatever the member list says.
                if is_member {
                    node.peers.connect(other, address, node.now_ms());
                }
            }
            Err(Error::IdInUse(_, why)) if is_main_lane => {
                let since = *refused_since.get_or_insert_with(Instant::now);
                note_objection(&node, to, true);
                if since.elapsed() > REFUSAL_GRACE_TIME {
                    tracing::error!("refused by the node at {address}: {why}");
                    std::process::exit(EXIT_REFUSED);
                }
            }
            // The node at that address may go away, or be reconfigured.
            Err(Error::Refused(_, why))
                if is_main_lane && logged_at.is_none_or(|at| at.elapsed() > LOG_REPEAT_TIME) =>
            {
                logged_at = Some(Instant::now());
                tracing::error!("the node at {address} refuses this node, which keeps retrying: {why}");
            }
            Err(why) => {
                if is_main_lane {
                    note_objection(&node, to, false);
                }
                tracing::debug!("{why}");
            }
        }
        // Stop dialling a node that has moved, or was replaced or removed.
        if queue.is_closed() || is_former_member(to, &node.view()) {
            break;
        }
        // Writes may be waiting to learn whether the peer has exited.
        sleep(closed_at.map_or(REDIAL_TIME, |at| at.elapsed().clamp(FIRST_REDIAL_TIME, REDIAL_TIME))).await;
    }
    note_objection(&node, to, false);
    // A closed queue's link is gone already, and the entry may be a newer one.
    if !queue.is_closed() {
        node.peers.links.write().remove(&to);
    }
}

/// Sends a lane's frames until the connection ends, and breaks if the queue has closed. Otherwise returns why it has ended.
async fn run_lane(
    peer: DialledNode,
    address: SocketAddr,
    queue: &mut LaneQueue,
    node: &ClusterState,
) -> ControlFlow<(), std::io::Error> {
    let DialledNode { stream, socket, node: to, capabilities, sequence, .. } = peer;
    let is_main_lane = queue.lane == Lane::Requests;
    // The lane is up first: it would drop the gossip that `linked` sends.
    queue.set_connected(Some(capabilities));
    if is_main_lane {
        node.with_cluster(|cluster, now, out| cluster.linked(to, now, out));
    }
    let result = queue.pump(stream, socket, sequence, &node.peers.counters).await;
    queue.set_connected(None);
    if is_main_lane {
        node.with_cluster(|cluster, now, out| cluster.lost(to, now, out));
    }
    let Err(why) = result else { return ControlFlow::Break(()) };
    node.peers.note_disconnect("connection to", Some(&node.view().name(to)), &why);
    let message = format!("lost the link to {} at {address}: {why}", node.view().name(to));
    if is_main_lane && node.peers.member_warnings.should_log(&message) {
        tracing::info!("{message}");
    }
    ControlFlow::Continue(why)
}

/// Returns whether the peer closed the connection.
fn is_closed(why: &std::io::Error) -> bool {
    matches!(why.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof)
}

/// Records a peer's objection to this node, and stops clients meanwhile: no other node would receive their writes.
fn note_objection(node: &ClusterState, by: NodeId, objects: bool) {
    node.peers.note_objection(by, objects);
    node.pause.stop(node.peers.is_objected_to());
}

/// Returns whether the node was a member and no longer is.
pub(super) fn is_former_member(node: NodeId, view: &View) -> bool {
    view.members.nodes.contains_key(&node) && view.members.current().all(|(current, _)| *current != node)
}

/// The node that answered a dial, and the connection to it.
pub(crate) struct DialledNode {
    stream: Box<dyn Duplex>,
    /// A second handle of an unencrypted connection for requests, through which workers write.
    socket: Option<std::net::TcpStream>,
    pub(crate) node: NodeId,
    /// Whether it has created or joined a cluster. If not, it may be about to join another.
    pub(crate) is_member: bool,
    pub(crate) capabilities: Capabilities,
    sequence: Sequence,
    /// Its advertised address.
    pub(crate) peer_address: Option<SocketAddr>,
}

/// The fields that follow the listener's last [`Reply`].
struct ReplyFields {
    salt: u64,
    peer_address: Option<SocketAddr>,
    reading: Option<Reading>,
    proof: Option<Proof>,
}

impl ReplyFields {
    fn decode(bytes: &[u8]) -> Self {
        // An earlier release sends fewer.
        let (salt, rest) = postcard::take_from_bytes(bytes).unwrap_or_default();
        let (peer_address, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
        let (reading, rest) = postcard::take_from_bytes(rest).map_or((None, &[][..]), |(it, rest)| (Some(it), rest));
        Self { salt, peer_address, reading, proof: postcard::from_bytes(rest).unwrap_or_default() }
    }
}

/// The result of a handshake.
struct Answered {
    reply: Reply,
    fields: ReplyFields,
    /// When the frame was sent that the reply answers.
    asked_ms: i64,
    /// Whether the listener has proved a secret, or is excused as a member of release 0.6.0.
    is_trusted: bool,
}

async fn shake_hands(stream: &mut Box<dyn Duplex>, hello: &Hello, node: &ClusterState) -> std::io::Result<Answered> {
    let dialler_nonce = Uuid::new_v4();
    let mut out = [MAGIC.as_slice(), &[FORMAT]].concat();
    out.extend(encode(&(hello, node.clock.reading(), dialler_nonce)));
    let first = ask(stream, &out, node).await?;
    let Reply::Challenge(listener_nonce) = first.reply else {
        let brings_keys = node.is_yet_to_join() && node.membership.join.brought_keys_in_one_slot.is_some();
        return Ok(Answered { is_trusted: node.may_have_members_without_proofs() && !brings_keys, ..first });
    };

    let transcript = Transcript { hello, dialler_nonce, listener_nonce };
    let secrets = node.peer_secrets();
    let proofs: Vec<Proof> = secrets.iter().map(|secret| transcript.prove(Role::Dialler, secret)).collect();
    let last = ask(stream, &encode(&proofs), node).await?;
    let is_trusted = transcript.proven(Role::Listener, last.fields.proof.as_slice(), &secrets).is_some();
    Ok(Answered { is_trusted, ..last })
}

async fn ask(stream: &mut Box<dyn Duplex>, bytes: &[u8], node: &ClusterState) -> std::io::Result<Answered> {
    let asked_ms = node.clock.monotonic_ms();
    stream.write_all(bytes).await?;
    stream.flush().await?;
    let (reply, more) = read_handshake(stream).await?;
    Ok(Answered { reply, fields: ReplyFields::decode(&more), asked_ms, is_trusted: false })
}

pub(crate) async fn dial(address: SocketAddr, node: &ClusterState, lane: Lane) -> Result<DialledNode, Error> {
    let cluster = node.view().members.cluster;
    let tls = node.certificates.for_nodes();
    let handshake = async {
        let stream = TcpStream::connect(address).await?;
        configure_socket(&stream, &node.view())?;
        let is_lent = tls.is_none() && lane == Lane::Requests;
        // Without a file descriptor to spare, the lane's task writes all frames.
        let socket = if is_lent { SockRef::from(&stream).try_clone().ok().map(Into::into) } else { None };
        let mut stream: Box<dyn Duplex> = match &tls {
            Some(tls) => tls.connect(stream).await?,
            None => Box::new(stream),
        };
        let hello = Hello {
            versions: Versions::OURS,
            capabilities: node.slots.capabilities(),
            cluster,
            node: node.id,
            incarnation: node.incarnation(),
            peer_address: node.peer_address(),
            lane,
        };
        let result = shake_hands(&mut stream, &hello, node).await;
        let answered = result.map_err(|why| explain_handshake_error(why, tls.is_some()))?;
        Ok::<_, std::io::Error>((stream, socket, answered))
    };
    let result = timeout(HANDSHAKE_TIMEOUT, handshake).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
    let (stream, socket, answered) = result.map_err(|why| Error::Join(address, why))?;
    let Answered { reply, fields, asked_ms, is_trusted } = answered;
    let has_certificate = tls.is_some_and(|tls| tls.is_mutual);
    let Welcome { versions, capabilities, cluster: theirs, node: other } = match reply {
        Reply::Refused(why) => return Err(Error::Refused(address, why)),
        Reply::Challenge(_) => return Err(Error::Join(address, invalid("it has sent a second challenge"))),
        // A stranger must neither get this node's data, nor make it exit.
        _ if node.requires_proof() && !is_trusted && !has_certificate => {
            let why = format!("it has not proved this node's password or secret: {SHARE_A_SECRET}");
            return Err(Error::Refused(address, why));
        }
        Reply::Welcome(welcome) => welcome,
        Reply::InUse(_) if node.peers.has_dialled_itself.swap(false, Ordering::Relaxed) => {
            return Err(Error::JoinsItself(address.to_string()));
        }
        Reply::InUse(why) => return Err(Error::IdInUse(address, why)),
    };
    if let Some(why) = incompatibility(versions, capabilities, theirs, cluster) {
        return Err(Error::Join(address, invalid(format!("the node there is incompatible: {why}"))));
    }
    let ReplyFields { salt, peer_address, reading, .. } = fields;
    let sequence = Sequence::new(salt);
    // A node that starts with a wrong clock must know that before it serves.
    if let Some(reading) = reading {
        node.clock.hear(other, asked_ms, reading);
    }
    Ok(DialledNode { stream, socket, node: other, is_member: theirs.0.is_some(), capabilities, sequence, peer_address })
}

/// Adds a hint to a failed handshake: a TLS node closes a plain connection without a reply.
fn explain_handshake_error(why: std::io::Error, uses_tls: bool) -> std::io::Error {
    match why.kind() {
        ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof if !uses_tls => std::io::Error::new(
            why.kind(),
            "it closed the connection without a reply, so it may require TLS: give this node --peer-tls-cert, --peer-tls-key and --peer-tls-ca as well",
        ),
        _ => why,
    }
}
