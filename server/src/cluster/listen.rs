//! Incoming peer connections, which carry everything that other nodes send. A frame is used only after its checksum is
//! verified, and only nodes of this cluster are accepted.

mod handshake;

use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use replica::{Message, NodeId};
use tokio::io::{AsyncRead, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, SemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::base::net::tls::Duplex;
use crate::base::os::file_limit;
use crate::cluster::faults::apply_faults;
use crate::cluster::listen::handshake::{AcceptedPeer, Incoming, describe_objection, handshake, removed_refusal};
use crate::cluster::mailbox::{FrameArrival, FromPeer, ToWorker, worker_of};
use crate::cluster::peer::credit::{Credit, charge};
use crate::cluster::peer::frame::{MAX_FRAME_BYTES, NON_MEMBER_FRAME_BYTES, PeerFrame, Received, invalid, read};
use crate::cluster::peer::handshake::Hello;
use crate::cluster::peer::lane::Lane;
use crate::cluster::peer::reader::{self, Loan, SharedSocket};
use crate::cluster::peer::sequence::Sequence;
use crate::cluster::peer::{
    CreditGuard, HANDSHAKE_TIMEOUT, LOG_REPEAT_TIME, MAX_NON_MEMBERS, REDIAL_TIME, SILENCE_TIMEOUT,
};
use crate::cluster::{ClusterState, Handle};

pub(crate) use handshake::probe_error;

/// The minimum interval, in milliseconds, between liveness updates for a peer.
const NOTE_ALIVE_MS: u64 = 100;
/// The limit on pending handshakes; one more evicts the oldest. A real node sends its handshake at once, so hundreds of
/// idle connections cannot keep it out.
const MAX_PENDING_HANDSHAKES: usize = 256;
/// A busy node sends a notice in each round of its pings, so a true one names far less.
const MAX_BUSY_NOTICE_MS: u64 = 1_000;
const NON_MEMBER_TIMEOUT: Duration = Duration::from_secs(60);

/// Accepts connections from other nodes.
pub(crate) async fn accept(listener: TcpListener, node: Handle) {
    let max_pending = file_limit::for_others(MAX_PENDING_HANDSHAKES);
    let mut pending = VecDeque::<Weak<Notify>>::with_capacity(max_pending);
    let mut logged_at = None::<Instant>;
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                pending.retain(|cancel| cancel.strong_count() > 0);
                if pending.len() == max_pending
                    && let Some(oldest) = pending.pop_front().and_then(|cancel| cancel.upgrade())
                {
                    oldest.notify_one();
                    if logged_at.is_none_or(|at| at.elapsed() > LOG_REPEAT_TIME) {
                        logged_at = Some(Instant::now());
                        tracing::warn!("{max_pending} handshakes are pending at the peer port: closing the oldest");
                    }
                }
                let cancel = Rc::new(Notify::new());
                pending.push_back(Rc::downgrade(&cancel));
                tokio::task::spawn_local(serve(stream, from, cancel, node.handle()));
            }
            Err(why) => {
                tracing::warn!("a peer connection could not be accepted: {why}");
                sleep(REDIAL_TIME).await;
            }
        }
    }
}

/// Serves a connection until it closes. `cancel` ends its handshake.
async fn serve(stream: TcpStream, from: SocketAddr, cancel: Rc<Notify>, node: Handle) {
    let handshake = timeout(HANDSHAKE_TIMEOUT, handshake(stream, &node));
    let result = tokio::select! {
        result = handshake => result.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())),
        () = cancel.notified() => Err(std::io::Error::new(ErrorKind::TimedOut, "too many handshakes are pending")),
    };
    drop(cancel);
    match result {
        Ok(Some(peer)) => serve_peer(peer, &node).await,
        Ok(None) => {}
        Err(why) => {
            node.peers.counters.refused.add(1);
            // Refused nodes retry. Digits are stripped because an expired certificate's error differs each time.
            let reason = why.to_string().replace(|letter: char| letter.is_ascii_digit(), "");
            if node.peers.non_member_warnings.should_log(&format!("{} {reason}", from.ip())) {
                tracing::warn!("a connection from {from} at the peer port was refused: {why}");
            }
        }
    }
}

async fn serve_peer(peer: AcceptedPeer, node: &ClusterState) {
    let from = peer.1.node;
    let connection = node.peers.next_id();
    if let Err(why) = receive(peer, connection, node).await {
        let view = node.view();
        let member = view.members.nodes.contains_key(&from).then(|| view.name(from));
        node.peers.note_disconnect("connection from", member.as_deref(), &why);
    }
    // A connection that carried no frames was only a handshake.
    if node.peers.with_callers(|callers| callers.ended(from, connection)) {
        node.with_cluster(|cluster, now, out| cluster.lost(from, now, out));
    }
}

/// Reads a connection's frames and reports its credit, until it closes.
async fn receive(peer: AcceptedPeer, connection: u64, node: &ClusterState) -> std::io::Result<()> {
    let (incoming, hello, sequence) = peer;
    let (from, lane) = (hello.node, hello.lane);
    let credit = Credit::new(lane);
    let reporter = Arc::clone(&credit);
    let link = Link { hello, sequence, credit, connection };
    // Dropping the set ends the task with the connection.
    let mut tasks = JoinSet::new();
    let stream: Box<dyn Duplex> = match incoming {
        Incoming::Plain(stream) if lane == Lane::Requests => {
            let socket = SharedSocket::new(stream)?;
            let writer = socket.clone();
            tasks.spawn_local(async move { reporter.send_reports(writer).await });
            let frames = receive_frames(socket.clone(), link, node.handle());
            return reader::drive(socket, frames, |loan| lend(node, from, loan)).await;
        }
        Incoming::Plain(stream) => Box::new(stream),
        Incoming::Encrypted(stream) => stream,
    };
    let (stream, writer) = tokio::io::split(stream);
    tasks.spawn_local(async move { reporter.send_reports(writer).await });
    receive_frames(stream, link, node.handle()).await
}

/// Lends a member's lane to the worker that has all keys, if there is one. Any other worker would wait while that one is busy.
fn lend(node: &ClusterState, from: NodeId, loan: Loan) -> bool {
    let worker = match node.slots.only_partition() {
        Some(partition) => worker_of(partition, node.workers()),
        None if node.workers() == 1 => 0,
        None => return false,
    };
    if !node.view().members.nodes.contains_key(&from) {
        return false;
    }
    node.send_to_worker(worker, ToWorker::Read(loan));
    true
}

/// The state of a connection that its reader needs.
struct Link {
    hello: Hello,
    sequence: Sequence,
    credit: Arc<Credit>,
    connection: u64,
}

async fn receive_frames(stream: impl AsyncRead + Unpin, link: Link, node: Handle) -> std::io::Result<()> {
    let Link { hello, mut sequence, credit, connection } = link;
    let node = &node;
    let network_thread = std::thread::current().id();
    let from = hello.node;
    sequence.sender = Some(from);
    let mut stream = BufReader::with_capacity(64 * 1024, stream);
    sequence.silence_limit = Some(SILENCE_TIMEOUT);
    let is_member = || node.view().members.nodes.contains_key(&from);
    let mut permit = (!is_member()).then(|| non_member_permit(node)).transpose()?;
    let deadline = Instant::now() + NON_MEMBER_TIMEOUT;
    let mut noted_at_ms = 0;
    let mut has_warned = false;
    loop {
        let (frame, bytes) = match permit {
            None => read(&mut stream, &mut sequence, || MAX_FRAME_BYTES).await?,
            Some(_) => read_from_non_member(&mut stream, &mut sequence, deadline, is_member).await?,
        };
        let is_quiet = matches!(frame, Received::Other(PeerFrame::Quiet));
        if credit.set_quiet(is_quiet) {
            sequence.silence_limit = (!is_quiet).then_some(SILENCE_TIMEOUT);
        }
        let is_split = node.peers.is_split_from(from);
        let now_ms = node.now_ms();
        let is_noted = !is_split && now_ms >= noted_at_ms + NOTE_ALIVE_MS;
        // A worker that polls this future only passes messages on.
        if is_noted || !matches!(frame, Received::Messages(_)) {
            reader::return_to(network_thread).await;
        }
        if is_noted {
            noted_at_ms = now_ms;
            note_alive(node, &hello, connection, now_ms)?;
        }
        permit = permit.filter(|_| !is_member());
        if permit.is_some() && !matches!(frame, Received::Other(PeerFrame::Gossip(_))) {
            node.peers.counters.non_member_frames.add(1);
            if !std::mem::replace(&mut has_warned, true) {
                let address = hello.peer_address;
                tracing::warn!("node {from} at {address} is not a member of the cluster (yet): dropping its requests");
            }
            if let Received::Messages(messages) = frame {
                // Return its credit.
                drop(credit.acquire(charge(bytes, messages.len())));
            }
            continue;
        }
        match frame {
            Received::Messages(messages) => {
                let credit_guard = credit.acquire(charge(bytes, messages.len()));
                let credit_guard = credit_guard.ok_or_else(|| invalid("it exceeded its flow-control credit"))?;
                let mut delay = sequence.transit.delay();
                // Large frames are slow on a slow link, and the sender does not give up on a node for that.
                delay.may_have_timed_out &= hello.lane == Lane::Requests;
                if !is_split {
                    let busy_ms = node.activity.busy_ms();
                    let arrival = FrameArrival { at: tokio::time::Instant::now(), delay, busy_ms };
                    deliver(node, from, messages, credit_guard, arrival);
                }
            }
            // These pass through a netsplit, so they do not count as contact.
            Received::Other(frame @ (PeerFrame::Faults(..) | PeerFrame::FaultsSet(_))) => {
                handle_frame(node, from, frame)?;
                continue;
            }
            Received::Other(_) if is_split => {}
            Received::Other(frame) if permit.is_some() => {
                // Its gossip makes it a member.
                node.prepare_for_joiner().await;
                reader::return_to(network_thread).await;
                handle_frame(node, from, frame)?;
            }
            Received::Other(frame) => handle_frame(node, from, frame)?,
        }
        if is_noted {
            node.with_cluster(|cluster, now, out| cluster.heard(from, now, out));
        }
    }
}

fn non_member_permit(node: &ClusterState) -> std::io::Result<SemaphorePermit<'_>> {
    node.peers.non_member_permits.try_acquire().map_err(|_| {
        let limit = file_limit::for_others(MAX_NON_MEMBERS);
        refusal_error(format!("{limit} connections from non-members are already open"))
    })
}

/// Reads a frame from a node that must become a member by `deadline`. It may be one by the time the frame arrives.
async fn read_from_non_member(
    stream: &mut (impl AsyncRead + Unpin),
    sequence: &mut Sequence,
    deadline: Instant,
    is_member: impl Fn() -> bool,
) -> std::io::Result<(Received, usize)> {
    let limit_bytes = || if is_member() { MAX_FRAME_BYTES } else { NON_MEMBER_FRAME_BYTES };
    let mut reading = std::pin::pin!(read(stream, sequence, limit_bytes));
    match timeout_at(deadline, &mut reading).await {
        Ok(read) => read,
        Err(_) if is_member() => reading.await,
        Err(_) => Err(refusal_error("it completed the handshake but did not become a member")),
    }
}

/// Handles a frame that has no messages for workers.
pub(crate) fn handle_frame(node: &ClusterState, from: NodeId, frame: PeerFrame) -> std::io::Result<()> {
    match frame {
        PeerFrame::Faults(ticket, faults) if node.options.faults => {
            apply_faults(node, faults);
            node.peers.send_ignoring_faults(from, &PeerFrame::FaultsSet(ticket));
        }
        PeerFrame::FaultsSet(ticket) => node.peers.with_fault_acks(|acks| {
            acks.entry(ticket).and_modify(|count| *count += 1);
        }),
        PeerFrame::Gossip(gossip) if !gossip.is_sound() => {
            return Err(invalid("its gossip names an impossible incarnation"));
        }
        PeerFrame::Gossip(gossip) => node.with_cluster(|cluster, now, out| cluster.receive(from, gossip, now, out)),
        PeerFrame::Clock(news) => node.handle_clock_news(from, &news),
        PeerFrame::Busy(busy_ms) => {
            let busy_ms = busy_ms.min(MAX_BUSY_NOTICE_MS);
            node.peers.allow_busy_time(from, busy_ms);
            for worker in 0..node.workers() {
                node.send_to_worker(worker, ToWorker::PeerBusy(from, busy_ms));
            }
        }
        PeerFrame::Copied(bytes) => node.membership.bootstrap.note_report(from, bytes),
        PeerFrame::Query(news) => node.handle_query_news(from, news),
        other => node.handle().on_frame(from, other),
    }
    Ok(())
}

/// The error for closing a connection after the handshake, without any protocol violation.
fn refusal_error(why: impl Into<String>) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::PermissionDenied, why.into())
}

/// Records that a node is sending, unless another process has its id by now. Fails also if it was removed.
fn note_alive(node: &ClusterState, hello: &Hello, connection: u64, now_ms: u64) -> std::io::Result<()> {
    let objection = node.peers.with_callers(|callers| match hello.lane {
        Lane::Requests => callers.hear(hello.node, hello.peer_address, connection, now_ms).err(),
        Lane::Bulk => callers.objection(hello.node, hello.peer_address, now_ms),
    });
    if let Some(why) = objection {
        return Err(invalid(describe_objection(why, hello)));
    }
    node.peers.update_address(hello.node, hello.peer_address);
    // A node that was removed during a netsplit does not know it. It learns when it redials.
    removed_refusal(node, hello).map_or(Ok(()), |why| Err(invalid(why)))
}

/// Delivers a frame's messages to the workers that serve their partitions.
pub(crate) fn deliver(
    node: &ClusterState,
    from: NodeId,
    messages: Vec<Message>,
    credit_guard: CreditGuard,
    arrival: FrameArrival,
) {
    let credit_guard = Arc::new(credit_guard);
    let send = |worker: usize, messages: Vec<Message>| {
        let frame = FromPeer { from, messages, credit_guard: Arc::clone(&credit_guard), arrival };
        node.send_to_worker(worker, ToWorker::Peer(frame));
    };
    if node.workers() == 1 {
        return send(0, messages);
    }
    let mut by_worker = BTreeMap::<usize, Vec<Message>>::new();
    for message in messages {
        let worker_for = |partition| worker_of(partition, node.workers());
        let Message::Bundle(bundle) = &message else {
            by_worker.entry(worker_for(message.partition())).or_default().push(message);
            continue;
        };
        for (worker, part) in bundle.split(worker_for) {
            by_worker.entry(worker).or_default().push(Message::Bundle(part));
        }
    }
    by_worker.into_iter().for_each(|(worker, messages)| send(worker, messages));
}
