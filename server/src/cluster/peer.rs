//! Links between nodes. Each node dials every other and sends on those connections; it receives on the connections that
//! the others dialled.

mod after_send;
mod batch;
pub(crate) mod clock;
mod counters;
pub(crate) mod credit;
pub(crate) mod fault;
pub(crate) mod frame;
pub(crate) mod handshake;
pub(crate) mod lane;
pub(crate) mod news;
pub(crate) mod proof;
pub(crate) mod queries;
pub(crate) mod reader;
pub(crate) mod sequence;
pub(crate) mod transit;
mod turn;
mod warnings;
mod wire;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use replica::{Callers, Capabilities, Cluster, FULL_MESH_NODES, Message, NodeId, REFUSED_MS, SILENCE_MS, View};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::UnboundedSender;

use crate::base::os::file_limit;
use crate::cluster::peer::after_send::AfterSend;
use crate::cluster::peer::fault::Faults;
use crate::cluster::peer::frame::{MAX_FRAME_BYTES, encode};
use crate::cluster::peer::lane::{LaneSender, Outgoing, Sent};
use crate::cluster::peer::warnings::RecentWarnings;

pub(crate) use counters::Counters;
pub(crate) use credit::CreditGuard;
pub use frame::PeerFrame;
pub use handshake::{Hello, Reply, Versions, Welcome};
pub use lane::Lane;

/// Forwarded commands up to this size arrive in order. A larger one may overtake others or be overtaken.
pub(crate) const IN_ORDER_BYTES: usize = lane::BULK_BYTES / 2;

pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const REDIAL_TIME: Duration = Duration::from_millis(200);
/// How often the same refusal is logged.
pub(crate) const LOG_REPEAT_TIME: Duration = Duration::from_secs(60);
/// How long a refusal must persist before the node accepts it.
pub(crate) const REFUSAL_GRACE_TIME: Duration = Duration::from_millis(REFUSED_MS);

/// The heartbeat period of both ends of a connection.
const HEARTBEAT_TIME: Duration = Duration::from_millis(SILENCE_MS);
/// A connection is closed after this many missed heartbeats, because a middlebox may keep it open and forward nothing.
/// A node that is stopped for a few seconds keeps its connections.
const MISSED_HEARTBEATS: u32 = 6;
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_millis(MISSED_HEARTBEATS as u64 * SILENCE_MS);
/// The TCP user timeout. A peer that lost power sends nothing, and the kernel would retransmit to it for minutes.
const TCP_USER_TIMEOUT: Duration = Duration::from_millis(4 * SILENCE_MS);

/// The keepalive time in a large cluster, most of whose connections are idle.
const QUIET_KEEPALIVE_TIME: Duration = Duration::from_secs(600);

/// Sets the socket options of all peer connections.
pub(crate) fn configure_socket(stream: &TcpStream, view: &View) -> std::io::Result<()> {
    let idle = if view.members.current().count() > FULL_MESH_NODES { QUIET_KEEPALIVE_TIME } else { HEARTBEAT_TIME };
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(idle).with_interval(HEARTBEAT_TIME))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))?;
    Ok(())
}

/// A way to hand a frame to its lane, for after a delay.
type SendFrame = fn(&LaneSender, Outgoing, Duration) -> Sent;

pub(crate) struct Link {
    pub(crate) address: SocketAddr,
    pub(crate) requests: LaneSender,
    pub(crate) bulk: LaneSender,
}

impl Link {
    fn lane(&self, lane: Lane) -> &LaneSender {
        match lane {
            Lane::Requests => &self.requests,
            Lane::Bulk => &self.bulk,
        }
    }

    /// Returns the lane that takes a frame. The bulk lane may connect later than the other, when the peer already counts as
    /// reachable, and requests then wait for its pages.
    fn lane_for(&self, lane: Lane) -> &LaneSender {
        if self.bulk.is_up() { self.lane(lane) } else { &self.requests }
    }
}

/// The links of a node.
pub(crate) struct Peers {
    me: NodeId,
    /// Counts of refused connections and dropped frames.
    pub counters: Counters,
    pub(crate) links: RwLock<BTreeMap<NodeId, Link>>,
    pub(crate) after_send: AfterSend,
    callers: Mutex<Callers>,
    link_requests: UnboundedSender<(NodeId, SocketAddr)>,
    pub(crate) faults: RwLock<Faults>,
    fault_acks: Mutex<HashMap<u64, usize>>,
    sequence: AtomicU64,
    /// The injected delay of frames to other zones.
    zone_delay: Duration,
    /// Set if this node has dialled itself under another address and the dialler has not noticed yet.
    pub(crate) has_dialled_itself: AtomicBool,
    /// The peers that object to this node's membership.
    objectors: Mutex<BTreeSet<NodeId>>,
    /// The addresses of the members that this node may be a stranger to: see [`rejoin`](super::rejoin).
    avoided: Mutex<Vec<SocketAddr>>,
    pub(crate) member_warnings: RecentWarnings,
    /// Warnings about non-members are limited separately, so that they cannot crowd out those about members.
    pub(crate) non_member_warnings: RecentWarnings,
    /// Limits connections from non-members.
    pub(crate) non_member_permits: Semaphore,
}

impl Peers {
    pub(crate) fn new(me: NodeId, link_requests: UnboundedSender<(NodeId, SocketAddr)>, zone_delay: Duration) -> Self {
        Self {
            me,
            counters: Counters::default(),
            links: RwLock::default(),
            after_send: AfterSend::default(),
            callers: Mutex::new(Callers::new(me)),
            link_requests,
            faults: RwLock::default(),
            fault_acks: Mutex::default(),
            sequence: AtomicU64::new(1),
            zone_delay,
            has_dialled_itself: AtomicBool::new(false),
            objectors: Mutex::default(),
            avoided: Mutex::default(),
            member_warnings: RecentWarnings::default(),
            non_member_warnings: RecentWarnings::default(),
            non_member_permits: Semaphore::new(file_limit::for_others(MAX_NON_MEMBERS)),
        }
    }

    fn links(&self) -> RwLockReadGuard<'_, BTreeMap<NodeId, Link>> {
        self.links.read()
    }

    /// Records whether a peer objects to this node's membership.
    pub(crate) fn note_objection(&self, by: NodeId, objects: bool) {
        let mut objectors = self.objectors.lock();
        if objects {
            objectors.insert(by);
        } else {
            objectors.remove(&by);
        }
    }

    /// Returns whether a peer objects to this node's membership. If the objection persists, the node exits.
    pub(crate) fn is_objected_to(&self) -> bool {
        !self.objectors.lock().is_empty()
    }

    /// Keeps a link to a node. If the node is connected to this one, its advertised address replaces `address`.
    pub(crate) fn connect(&self, node: NodeId, address: SocketAddr, now_ms: u64) {
        let address = self.with_callers(|callers| callers.address(node, now_ms)).unwrap_or(address);
        if self.links().get(&node).is_none_or(|link| link.address != address) {
            let _ = self.link_requests.send((node, address));
        }
    }

    /// Tells each link whether it leads to another zone, and whether it may go quiet.
    pub(crate) fn classify(&self, cluster: &Cluster) {
        for (node, link) in self.links().iter() {
            let is_remote = cluster.view().is_remote(*node);
            let may_be_quiet = !cluster.is_neighbour(*node);
            Lane::ALL.into_iter().for_each(|lane| link.lane(lane).classify(is_remote, may_be_quiet));
        }
    }

    /// Moves the link to a node to the address that it now advertises.
    pub(crate) fn update_address(&self, node: NodeId, address: SocketAddr) {
        if self.stop_avoiding(address) || self.links().get(&node).is_some_and(|link| link.address != address) {
            let _ = self.link_requests.send((node, address));
        }
    }

    /// Opens no link to these addresses, until a seed leads to one or the node there calls.
    pub(crate) fn avoid(&self, addresses: Vec<SocketAddr>) {
        *self.avoided() = addresses;
    }

    pub(crate) fn avoids(&self, address: SocketAddr) -> bool {
        self.avoided().contains(&address)
    }

    pub(crate) fn avoids_any(&self) -> bool {
        !self.avoided().is_empty()
    }

    /// Returns whether the address was avoided.
    pub(crate) fn stop_avoiding(&self, address: SocketAddr) -> bool {
        self.avoided().extract_if(.., |avoided| *avoided == address).count() > 0
    }

    fn avoided(&self) -> parking_lot::MutexGuard<'_, Vec<SocketAddr>> {
        self.avoided.lock()
    }

    /// Sends a frame. It is lost if there is no link or an injected fault drops it.
    pub(crate) fn send(&self, to: NodeId, frame: &PeerFrame) {
        let faults = self.faults.read();
        if faults.separate(self.me, to) || self.should_drop(faults.drop_percent) {
            return;
        }
        self.enqueue(to, frame, Duration::from_millis(faults.delay_ms.into()));
    }

    /// Sends the messages of a worker's turn, except those that an injected fault drops.
    pub(crate) fn send_turn(&self, to: NodeId, messages: &mut Vec<Message>) {
        let faults = self.faults.read();
        if !faults.separate(self.me, to) {
            messages.retain(|_| !self.should_drop(faults.drop_percent));
            let delay = Duration::from_millis(faults.delay_ms.into());
            if !self.send_compact(to, messages, delay) {
                self.enqueue_messages(to, messages.iter(), delay, LaneSender::write_or_queue);
            }
        }
    }

    /// Sends a turn in the compact form if it has one, and returns whether it did.
    fn send_compact(&self, to: NodeId, messages: &[Message], delay: Duration) -> bool {
        let links = self.links();
        let Some(Link { requests: lane, .. }) = links.get(&to) else { return false };
        // The turns for another zone are merged and compressed instead.
        if lane.is_remote() {
            return false;
        }
        let Some(frame) = turn::pack_compact(messages, self.me) else { return false };
        self.queue_frame(to, lane, frame, delay, LaneSender::write_or_queue);
        true
    }

    /// Runs `work` once the frames sent so far have left the process, as far as the peers accept them.
    pub(crate) fn after_sending(&self, work: impl FnOnce() + Send + 'static) {
        self.after_send.push(work);
    }

    /// Sends a frame, ignoring injected faults.
    pub(crate) fn send_ignoring_faults(&self, to: NodeId, frame: &PeerFrame) {
        self.enqueue(to, frame, Duration::ZERO);
    }

    fn should_drop(&self, percent: u8) -> bool {
        // Which ones are lost does not matter; a cheap sequence will do.
        percent > 0
            && self.sequence.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed) >> 32 & 0xffff
                < u64::from(percent) * 655
    }

    fn enqueue(&self, to: NodeId, frame: &PeerFrame, delay: Duration) {
        if let PeerFrame::Core(message) = frame {
            return self.enqueue_messages(to, std::iter::once(message.as_ref()), delay, LaneSender::queue);
        }
        let links = self.links();
        let Some(link) = links.get(&to) else { return };
        let bytes = encode(frame);
        let is_gossip = matches!(frame, PeerFrame::Gossip(_) | PeerFrame::Busy(_));
        self.queue_frame(
            to,
            &link.requests,
            Outgoing { bytes, is_gossip, ..Outgoing::default() },
            delay,
            LaneSender::queue,
        );
    }

    fn enqueue_messages<'m>(
        &self,
        to: NodeId,
        messages: impl ExactSizeIterator<Item = &'m Message>,
        delay: Duration,
        send: SendFrame,
    ) {
        // A large message takes long to encode, so the links are not locked meanwhile.
        turn::pack(messages, |lane, frame| {
            if let Some(link) = self.links().get(&to) {
                self.queue_frame(to, link.lane_for(lane), frame, delay, send);
            }
        });
    }

    fn queue_frame(&self, to: NodeId, lane: &LaneSender, frame: Outgoing, delay: Duration, send: SendFrame) {
        let len = frame.bytes.len();
        if len > MAX_FRAME_BYTES {
            // The peer would close the link at every attempt.
            tracing::error!("a message of {len} bytes to {to} is over the limit of {MAX_FRAME_BYTES} and was not sent");
            return;
        }
        let has_messages = frame.messages > 0;
        match send(lane, frame, if lane.is_remote() { delay + self.zone_delay } else { delay }) {
            Sent::Queued if has_messages => self.after_send.note_queued_frame(),
            Sent::Queued | Sent::Written => {}
            Sent::NoRoom => self.counters.dropped_full.add(1),
        }
    }

    /// Sends a frame on every link, ignoring injected faults. Returns the number of links.
    pub(crate) fn send_all(&self, frame: &PeerFrame) -> usize {
        let nodes: Vec<NodeId> = self.links().keys().copied().collect();
        nodes.iter().for_each(|node| self.send_ignoring_faults(*node, frame));
        nodes.len()
    }

    /// Returns whether this node dials that one.
    pub(crate) fn has_link(&self, node: NodeId) -> bool {
        self.links().contains_key(&node)
    }

    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.links().get(&node).is_some_and(|link| link.requests.is_up())
    }

    pub(crate) fn connected(&self) -> BTreeSet<NodeId> {
        self.having(Capabilities::REQUIRED)
    }

    /// Keeps the frames for a busy node queued for that much longer: it returns no credit meanwhile.
    pub(crate) fn allow_busy_time(&self, node: NodeId, busy_ms: u64) {
        if let Some(link) = self.links().get(&node) {
            link.requests.allow_busy_time(busy_ms);
            link.bulk.allow_busy_time(busy_ms);
        }
    }

    /// Returns whether a worker has sent a node a message since the last call.
    pub(crate) fn take_use(&self, node: NodeId) -> bool {
        self.links().get(&node).is_some_and(|link| link.requests.take_use() | link.bulk.take_use())
    }

    /// Returns the connected nodes that have these capabilities.
    pub(crate) fn having(&self, wanted: Capabilities) -> BTreeSet<NodeId> {
        self.links()
            .iter()
            .filter(|(_, link)| link.requests.capabilities().has(wanted))
            .map(|(node, _)| *node)
            .collect()
    }

    /// Returns the bytes queued for all peers.
    #[must_use]
    pub(crate) fn queued_bytes(&self) -> usize {
        self.links().values().map(|link| link.requests.queued_bytes() + link.bulk.queued_bytes()).sum()
    }

    pub(crate) fn queued_bytes_for(&self, node: NodeId) -> usize {
        self.links().get(&node).map_or(0, |link| link.requests.queued_bytes() + link.bulk.queued_bytes())
    }

    /// The faults in force.
    #[must_use]
    pub(crate) fn faults(&self) -> Faults {
        self.faults.read().clone()
    }

    /// Returns whether an injected netsplit separates this node from `other`.
    pub(crate) fn is_split_from(&self, other: NodeId) -> bool {
        self.faults.read().separate(self.me, other)
    }

    /// Returns a number that is unique in this process.
    pub(crate) fn next_id(&self) -> u64 {
        self.sequence.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn with_callers<R>(&self, work: impl FnOnce(&mut Callers) -> R) -> R {
        work(&mut self.callers.lock())
    }

    pub(crate) fn with_fault_acks<R>(&self, work: impl FnOnce(&mut HashMap<u64, usize>) -> R) -> R {
        work(&mut self.fault_acks.lock())
    }
}

/// The maximum number of connections from nodes that are not members (yet).
pub(crate) const MAX_NON_MEMBERS: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_is_not_dropped_while_only_the_bulk_lane_is_down() {
        let [(requests, mut requests_queue), (bulk, mut bulk_queue)] = Lane::ALL.map(lane::lane);
        let link = Link { address: ([127, 0, 0, 1], 1).into(), requests, bulk };
        for (queue, taker) in [(&mut requests_queue, &link.requests), (&mut bulk_queue, &link.bulk)] {
            queue.set_connected(Some(Capabilities::OURS));
            link.lane_for(Lane::Bulk).queue(Outgoing::default(), Duration::ZERO);
            assert!(taker.queued_bytes() > 0);
        }
    }
}
