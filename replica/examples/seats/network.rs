//! Messages between nodes, as frames with a length over TCP. Any message may be lost, because the state machines repeat what matters.
//!
//! It has no authentication. Outside a trusted network, put TLS around the streams.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use replica::driver::{Gossip, Message, NodeId};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::Outcome;

const MAX_FRAME_BYTES: u32 = 256 * 1024 * 1024;
const QUEUE_LEN: usize = 16 * 1024;
/// A connection is closed if a frame takes this long. TCP alone would wait for many minutes after a netsplit.
const FRAME_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    pub(crate) address: SocketAddr,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Payload {
    Core(Box<Message>),
    Cluster(Gossip),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Frame {
    pub(crate) from: NodeId,
    /// Another node may have taken the receiver's address.
    to: NodeId,
    pub(crate) payload: Payload,
}

struct Link {
    address: SocketAddr,
    outbox: mpsc::Sender<Frame>,
}

pub(crate) struct Network {
    me: NodeId,
    listener: TcpListener,
    links: BTreeMap<NodeId, Link>,
    inbox: mpsc::Receiver<Frame>,
    to_inbox: mpsc::Sender<Frame>,
    /// Dropping them closes all connections.
    tasks: JoinSet<Outcome>,
}

impl Network {
    pub(crate) fn new(me: NodeId, listener: TcpListener) -> Self {
        let (to_inbox, inbox) = mpsc::channel(QUEUE_LEN);
        Self { me, listener, links: BTreeMap::new(), inbox, to_inbox, tasks: JoinSet::new() }
    }

    pub(crate) fn connect(&mut self, Peer { id, address }: Peer) {
        if self.links.get(&id).is_none_or(|link| link.address != address) {
            let (outbox, frames) = mpsc::channel(QUEUE_LEN);
            self.tasks.spawn(write_frames(address, frames));
            self.links.insert(id, Link { address, outbox });
        }
    }

    pub(crate) fn send(&self, to: NodeId, payload: Payload) {
        if let Some(link) = self.links.get(&to) {
            // A slow peer loses the message, and does not hold up this node.
            let _ = link.outbox.try_send(Frame { from: self.me, to, payload });
        }
    }

    /// Waits for a frame, and returns all that have arrived. Cancelling it loses none.
    pub(crate) async fn receive(&mut self) -> Vec<Frame> {
        let mut frames = Vec::new();
        while frames.is_empty() {
            tokio::select! {
                _ = self.inbox.recv_many(&mut frames, QUEUE_LEN) => frames.retain(|frame| frame.to == self.me),
                // An error, such as a lack of file descriptors, passes. The next call accepts again.
                Ok((stream, _)) = self.listener.accept() => {
                    self.tasks.spawn(read_frames(stream, self.to_inbox.clone()));
                }
                Some(_closed) = self.tasks.join_next() => {}
            }
        }
        frames
    }
}

async fn read_frames(stream: TcpStream, inbox: mpsc::Sender<Frame>) -> Outcome {
    let mut stream = BufReader::new(stream);
    loop {
        let len = timeout(FRAME_TIME, stream.read_u32()).await??;
        if len > MAX_FRAME_BYTES {
            return Err("the frame is too long".into());
        }
        let mut bytes = vec![0; len as usize];
        timeout(FRAME_TIME, stream.read_exact(&mut bytes)).await??;
        inbox.send(postcard::from_bytes(&bytes)?).await?;
    }
}

async fn write_frames(address: SocketAddr, mut frames: mpsc::Receiver<Frame>) -> Outcome {
    let mut stream = None;
    while let Some(frame) = frames.recv().await {
        // After a failure, the next frame opens a new connection.
        stream = timeout(FRAME_TIME, write_frame(stream, address, &frame)).await.ok().and_then(Result::ok);
    }
    Ok(())
}

async fn write_frame(open: Option<TcpStream>, address: SocketAddr, frame: &Frame) -> Outcome<TcpStream> {
    let mut stream = match open {
        Some(stream) => stream,
        None => {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            stream
        }
    };
    let bytes = postcard::to_vec(frame)?;
    let len = u32::try_from(bytes.len())?.to_be_bytes();
    stream.write_all(&[&len[..], &bytes].concat()).await?;
    Ok(stream)
}
