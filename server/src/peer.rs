//! Links between nodes: each node dials every other and sends on those connections; what it hears comes in on the ones
//! the others dialled.

mod after_send;
mod counters;
pub(crate) mod credit;
pub mod fault;
pub(crate) mod frame;
pub(crate) mod handshake;
pub(crate) mod lane;
pub(crate) mod sequence;
pub(crate) mod transit;
mod warnings;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError, RwLock};
use std::time::Duration;

use replica::{Callers, NodeId, REFUSED_MS, SILENCE_MS};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::UnboundedSender;

use crate::os::file_limit;
use crate::peer::after_send::AfterSend;
use crate::peer::fault::Faults;
use crate::peer::frame::{FRAME_BYTES, encode};
use crate::peer::lane::LaneSender;
use crate::peer::warnings::Complaints;

pub use counters::Counters;
pub use credit::CreditGuard;
pub use frame::PeerFrame;
pub use handshake::{Hello, Reply, Versions, Welcome};
pub use lane::Lane;
pub use replica::Capabilities;

#[doc(hidden)]
pub use crate::node::faults::set_faults;
#[doc(hidden)]
pub use credit::CreditGuard as Owed;

/// What is passed on to another node and is no longer than this arrives in order; beyond it, what was sent later may
/// overtake it, or it what was sent before.
pub const IN_ORDER_BYTES: usize = lane::BULK_BYTES / 2;

pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
pub(crate) const REDIAL_TIME: Duration = Duration::from_millis(200);
/// How often the same refusal is said.
pub(crate) const SAY_AGAIN_TIME: Duration = Duration::from_secs(60);
/// How long a node is refused before it believes it.
pub(crate) const REFUSED_TIME: Duration = Duration::from_millis(REFUSED_MS);

/// How often both ends of a connection say that they are there.
const HEARTBEAT_TIME: Duration = Duration::from_millis(SILENCE_MS);
/// After so many that did not come a connection is given up: what lies between two nodes may keep it open and pass
/// nothing on. A node that was only stopped for some seconds keeps its connections.
const MISSED_HEARTBEATS: u32 = 6;
pub(crate) const SILENT_TIME: Duration = Duration::from_millis(MISSED_HEARTBEATS as u64 * SILENCE_MS);
/// After how long a silence of its system a peer's connection is given up: one that has lost its power says nothing,
/// and what was sent to it would be sent again and again, for minutes.
const VANISHED_TIME: Duration = Duration::from_millis(4 * SILENCE_MS);

/// Sets what all connections between nodes have in common.
pub(crate) fn tune(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(HEARTBEAT_TIME).with_interval(HEARTBEAT_TIME))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(VANISHED_TIME))?;
    Ok(())
}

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
}

/// What a node is sent that can do this: the frame as it is, another in its place, or nothing.
fn understood(frame: &PeerFrame, theirs: Capabilities) -> Option<Cow<'_, PeerFrame>> {
    match frame {
        PeerFrame::Core(message) => message.understood(theirs).map(|understood| match understood {
            Cow::Borrowed(_) => Cow::Borrowed(frame),
            Cow::Owned(other) => Cow::Owned(PeerFrame::Core(Box::new(other))),
        }),
        PeerFrame::Gossip(gossip) => gossip.is_understood(theirs).then_some(Cow::Borrowed(frame)),
        _ => Some(Cow::Borrowed(frame)),
    }
}

/// The links of a node.
pub struct Peers {
    me: NodeId,
    /// What was refused and dropped.
    pub counters: Counters,
    pub(crate) links: RwLock<BTreeMap<NodeId, Link>>,
    pub(crate) after_send: AfterSend,
    callers: Mutex<Callers>,
    wanted: UnboundedSender<(NodeId, SocketAddr)>,
    pub(crate) faults: RwLock<Faults>,
    faults_set: Mutex<HashMap<u64, usize>>,
    chance: AtomicU64,
    /// Has this node dialled itself, by another address than its own, and not noticed yet?
    pub(crate) met_itself: AtomicBool,
    /// Who says that this node must not go on.
    objectors: Mutex<BTreeSet<NodeId>>,
    pub(crate) complaints: Complaints,
    /// Strangers choose what they are complained of for: they take no room from what is said of members.
    pub(crate) complaints_of_strangers: Complaints,
    /// Connections of nodes that are no members.
    pub(crate) guests: Semaphore,
}

impl Peers {
    pub(crate) fn new(me: NodeId, wanted: UnboundedSender<(NodeId, SocketAddr)>) -> Self {
        Self {
            me,
            counters: Counters::default(),
            links: RwLock::default(),
            after_send: AfterSend::default(),
            callers: Mutex::new(Callers::new(me)),
            wanted,
            faults: RwLock::default(),
            faults_set: Mutex::default(),
            chance: AtomicU64::new(1),
            met_itself: AtomicBool::new(false),
            objectors: Mutex::default(),
            complaints: Complaints::default(),
            complaints_of_strangers: Complaints::default(),
            guests: Semaphore::new(file_limit::for_others(GUESTS)),
        }
    }

    /// Another node says whether this one may go on.
    pub(crate) fn note_objection(&self, by: NodeId, objects: bool) {
        let mut objectors = self.objectors.lock().unwrap_or_else(PoisonError::into_inner);
        if objects {
            objectors.insert(by);
        } else {
            objectors.remove(&by);
        }
    }

    /// Does another node say that this one must not go on? It ends soon, unless that was a mistake.
    pub(crate) fn is_objected_to(&self) -> bool {
        !self.objectors.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    /// Keeps a link to a node at an address - but if it talks, at the one where it says that it listens.
    pub(crate) fn connect(&self, node: NodeId, address: SocketAddr, now_ms: u64) {
        let address = self.with_callers(|callers| callers.address(node, now_ms)).unwrap_or(address);
        let links = self.links.read().unwrap_or_else(PoisonError::into_inner);
        if links.get(&node).is_none_or(|link| link.address != address) {
            let _ = self.wanted.send((node, address));
        }
    }

    /// A node talks that listens at this address: what is meant for it goes there from now on.
    pub(crate) fn follow(&self, node: NodeId, address: SocketAddr) {
        let links = self.links.read().unwrap_or_else(PoisonError::into_inner);
        if links.get(&node).is_some_and(|link| link.address != address) {
            let _ = self.wanted.send((node, address));
        }
    }

    /// Sends a frame if there is a link and no fault forbids it; else it is lost, as on any network.
    pub fn send(&self, to: NodeId, frame: &PeerFrame) {
        let faults = self.faults.read().unwrap_or_else(PoisonError::into_inner);
        if faults.separate(self.me, to) || self.is_dropped(faults.drop_percent) {
            return;
        }
        self.enqueue(to, frame, Duration::from_millis(faults.delay_ms.into()));
    }

    /// Does something once what was sent so far has left the process, as far as the other ends take it.
    pub(crate) fn after_sending(&self, work: impl FnOnce() + Send + 'static) {
        self.after_send.push(work);
    }

    /// Sends a frame whatever faults are in force.
    pub(crate) fn send_at_once(&self, to: NodeId, frame: &PeerFrame) {
        self.enqueue(to, frame, Duration::ZERO);
    }

    fn is_dropped(&self, percent: u8) -> bool {
        // Which ones are lost does not matter; a cheap sequence will do.
        percent > 0
            && self.chance.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed) >> 32 & 0xffff < u64::from(percent) * 655
    }

    fn enqueue(&self, to: NodeId, frame: &PeerFrame, delay: Duration) {
        let links = self.links.read().unwrap_or_else(PoisonError::into_inner);
        let Some(link) = links.get(&to) else { return };
        // Without a link nobody knows what the other can do, and nothing is sent.
        let Some(understood) = understood(frame, link.requests.capabilities()) else { return };
        let bytes = encode(&*understood);
        let len = bytes.len();
        if len > FRAME_BYTES {
            // It would cost the link, again and again.
            return tracing::error!(
                "a message of {len} bytes to {to} is over the limit of {FRAME_BYTES} and was not sent"
            );
        }
        if !link.lane(Lane::of(frame, len)).send(frame, bytes, delay) {
            self.counters.dropped_full();
        }
    }

    /// Sends a frame to every node there is a link to, whatever faults are in force; says how many.
    pub(crate) fn send_all(&self, frame: &PeerFrame) -> usize {
        let links = self.links.read().unwrap_or_else(PoisonError::into_inner);
        let nodes: Vec<NodeId> = links.keys().copied().collect();
        drop(links);
        nodes.iter().for_each(|node| self.send_at_once(*node, frame));
        nodes.len()
    }

    /// Does every connected node have these capabilities?
    pub(crate) fn all_have(&self, wanted: Capabilities) -> bool {
        let links = self.links.read().unwrap_or_else(PoisonError::into_inner);
        let mut known = links.values().map(|link| link.requests.capabilities());
        known.all(|theirs| theirs == Capabilities::default() || theirs.has(wanted))
    }

    /// How many bytes wait for other nodes, in all queues.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        let links = self.links.read().unwrap_or_else(PoisonError::into_inner);
        links.values().map(|link| link.requests.queued_bytes() + link.bulk.queued_bytes()).sum()
    }

    /// The faults in force.
    #[must_use]
    pub fn faults(&self) -> Faults {
        self.faults.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Does a fault forbid to hear this node?
    pub(crate) fn is_cut_from(&self, other: NodeId) -> bool {
        self.faults.read().unwrap_or_else(PoisonError::into_inner).separate(self.me, other)
    }

    /// A number nobody else has.
    pub(crate) fn next_number(&self) -> u64 {
        self.chance.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn with_callers<R>(&self, work: impl FnOnce(&mut Callers) -> R) -> R {
        work(&mut self.callers.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn with_faults_set<R>(&self, work: impl FnOnce(&mut HashMap<u64, usize>) -> R) -> R {
        work(&mut self.faults_set.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// So many connections of nodes that are no members (yet) are kept, and for so long.
pub(crate) const GUESTS: usize = 1_024;
