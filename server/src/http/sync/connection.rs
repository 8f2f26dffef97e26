//! The WebSocket of one device. Each binary message is the handle of a document or collection, two bytes, and a message
//! for that. An empty one is a heartbeat.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use crdt::hub::{Opening, Problem, ProblemKind};
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use replica::Capabilities;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{Receiver, channel};
use tokio::time::{Instant, interval_at, sleep, sleep_until, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::acl::tokens::Grant;
use crate::command::limits::check_name;
use crate::http::sync::collection::{self, OpenCollection};
use crate::http::sync::document::{Device, Handle, OpenDocument};
use crate::node::Node;
use crate::node::drain::Stage;

/// The most documents and collections that one connection may have open.
const MAX_DOCUMENTS: usize = 1_000;
const MAX_COLLECTIONS: usize = 64;
/// The most requests that one connection has in flight.
const MAX_REQUESTS: usize = 8;
const HEARTBEAT_TIME: Duration = Duration::from_secs(10);
/// The time after which a device that has not even answered a ping is disconnected.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// The time that a device gets to read a close frame.
const CLOSING_TIME: Duration = Duration::from_secs(2);
/// The size of a frame. The socket's buffer stays as large as the largest that it has sent.
const FRAME_BYTES: usize = 8 * 1024;
/// The size for which a message counts once more against the rate.
const RATE_BYTES: usize = 16 * 1024;
/// The least limit on a message, which leaves room for a version or digest.
const MIN_MESSAGE_LIMIT: usize = 1024 * 1024;

// The codes of close frames.
const GOING_AWAY: u16 = 1001;
const INVALID: u16 = 1002;
const TOO_LARGE: u16 = 1009;
const UNAUTHORIZED: u16 = 4001;

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

type Socket = WebSocketStream<Box<dyn Stream>>;
/// The code and reason with which to close, unless the connection is gone.
type CloseReason = Option<(u16, String)>;

pub(super) async fn serve(stream: Box<dyn Stream>, grant: Result<Grant, String>, node: Arc<Node>) {
    let limit_bytes = (node.config.max_document_bytes.get() as usize + size_of::<Handle>()).max(MIN_MESSAGE_LIMIT);
    let config = WebSocketConfig::default().read_buffer_size(2_048).write_buffer_size(0);
    let config = config.max_message_size(Some(limit_bytes)).max_frame_size(Some(limit_bytes));
    let (mut sink, mut source) = Socket::from_raw_socket(stream, Role::Server, Some(config)).await.split();
    let end = match grant {
        Err(why) => Some((UNAUTHORIZED, why)),
        Ok(grant) => {
            let valid_for = Duration::from_millis(grant.expires_ms.saturating_sub(node.clock.now_ms()));
            let (outbox, outgoing) = channel(MAX_REQUESTS);
            let draining = node.drain.reached(Stage::Draining);
            let device = Rc::new(Device { node, grant, outbox, request_permits: Semaphore::new(MAX_REQUESTS) });
            tokio::select! {
                end = read(&mut source, &device, limit_bytes) => end,
                _ = write(&mut sink, outgoing) => None,
                () = sleep(valid_for) => Some((UNAUTHORIZED, "the token has expired".to_owned())),
                () = device.node.sync.tokens.wait_until_revoked(&device.grant) => {
                    Some((UNAUTHORIZED, "the token's key has been removed".to_owned()))
                }
                () = draining => Some((GOING_AWAY, "the node is shutting down".to_owned())),
            }
        }
    };
    let close =
        end.map(|(code, why)| CloseFrame { code: code.into(), reason: why[..why.floor_char_boundary(120)].into() });
    // Closing with unread input would reset the connection, and the device might miss the reason.
    let _ = timeout(CLOSING_TIME, async {
        let _ = sink.send(Message::Close(close)).await;
        while let Some(Ok(_)) = source.next().await {}
    })
    .await;
}

async fn write(sink: &mut SplitSink<Socket, Message>, mut outgoing: Receiver<Bytes>) -> Result<(), Error> {
    let mut beats = interval_at(Instant::now() + HEARTBEAT_TIME, HEARTBEAT_TIME);
    loop {
        let mut rest = tokio::select! {
            Some(message) = outgoing.recv() => message,
            _ = beats.tick() => sink.send(Message::Ping(Bytes::new())).await.map(|()| Bytes::new())?,
        };
        for kind in std::iter::once(Data::Binary).chain(std::iter::repeat(Data::Continue)) {
            let piece = rest.split_to(rest.len().min(FRAME_BYTES));
            sink.send(Message::Frame(Frame::message(piece, OpCode::Data(kind), rest.is_empty()))).await?;
            if rest.is_empty() {
                break;
            }
        }
    }
}

async fn read(source: &mut SplitStream<Socket>, device: &Rc<Device>, limit_bytes: usize) -> CloseReason {
    let mut documents = HashMap::<Handle, OpenDocument>::new();
    let mut collections = HashMap::<Handle, OpenCollection>::new();
    let memory = Arc::new(Semaphore::new(limit_bytes));
    // The time at which the device will have paid for its messages. It may be one second in debt.
    let mut paid_at = Instant::now();
    loop {
        let message = match timeout(SILENCE_TIMEOUT, source.next()).await.ok()?? {
            Ok(message) => message,
            Err(Error::Capacity(_)) => {
                return Some((TOO_LARGE, format!("a message is limited to {limit_bytes} bytes")));
            }
            Err(why) => return Some((INVALID, why.to_string())),
        };
        let cost = (1 + message.len() / RATE_BYTES) as f64 / device.node.config.sync_rate.get() as f64;
        paid_at = paid_at.max(Instant::now() - Duration::from_secs(1)) + Duration::from_secs_f64(cost);
        let mut message = match message {
            Message::Binary(bytes) if bytes.len() > size_of::<Handle>() => bytes,
            Message::Ping(_) | Message::Pong(_) => Bytes::new(),
            Message::Close(_) => return None,
            _ => return Some((INVALID, "a message must be binary, and start with a handle".to_owned())),
        };
        if !message.is_empty() {
            let handle = Handle::try_from(&message.split_to(size_of::<Handle>())[..]).ok()?;
            collections.remove(&handle);
            // A collection opens and closes many documents, and each counts once against the rate.
            if documents.contains_key(&handle) && matches!(Opening::of(&message), Ok(Some(Opening::Close))) {
                paid_at -= Duration::from_secs_f64(cost);
            }
            let opened =
                match message.split_first() {
                    Some((&collection::TAG, _)) if collections.len() >= MAX_COLLECTIONS => Err(ProblemKind::TooLarge
                        .because(format!("a connection can have {MAX_COLLECTIONS} collections open"))),
                    Some((&collection::TAG, json)) => {
                        collections.insert(handle, OpenCollection::start(Rc::clone(device), handle, json));
                        Ok(None)
                    }
                    _ => Opening::of(&message).and_then(|opening| open(opening, handle, &mut documents, device)),
                };
            match opened {
                Ok(None) => {}
                Ok(Some(served)) => {
                    let permit = Arc::clone(&memory).acquire_many_owned(message.len() as u32).await.ok()?;
                    served.deliver(message, permit).await;
                }
                Err(problem) => device.send(handle, &problem.to_message()).await,
            }
        }
        if paid_at > Instant::now() {
            sleep_until(paid_at).await;
        }
    }
}

/// Opens or closes a document. For any other message, returns the document that it is for.
fn open<'d>(
    opening: Option<Opening>,
    handle: Handle,
    documents: &'d mut HashMap<Handle, OpenDocument>,
    device: &Rc<Device>,
) -> Result<Option<&'d OpenDocument>, Problem> {
    let Some(opening) = opening else {
        let document = documents.get(&handle);
        return document.map(Some).ok_or_else(|| ProblemKind::Invalid.because("the document is not open"));
    };
    documents.remove(&handle);
    if let Opening::Open(key, subscription) = opening {
        if !device.grant.may_read(&key) {
            return Err(ProblemKind::Forbidden.because("the token does not allow reading this key"));
        }
        if check_name(&device.node, &key).is_err() {
            return Err(ProblemKind::TooLarge.because("the key is longer than max-key-bytes"));
        }
        if subscription.is_typed() && !device.node.peers.all_have(Capabilities::TYPED_DOCUMENTS) {
            let why = "a node of this cluster runs an earlier release that has no typed documents: upgrade it first";
            return Err(ProblemKind::Unavailable.because(why));
        }
        if documents.len() >= MAX_DOCUMENTS {
            return Err(ProblemKind::TooLarge.because(format!("a connection can have {MAX_DOCUMENTS} documents open")));
        }
        documents.insert(handle, OpenDocument::start(Rc::clone(device), handle, key, subscription));
    }
    Ok(None)
}
