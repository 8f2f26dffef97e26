//! The WebSocket of one device. Each binary message is the handle of a document or collection, two bytes, and a message
//! for that. An empty one is a heartbeat.

use std::cell::Cell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use crdt::hub::{Opening, Problem, ProblemKind, UPLOAD_IN_ORDER};
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{Receiver, channel};
use tokio::time::{Instant, interval_at, sleep, sleep_until, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::access::tokens::Grant;
use crate::base::drain::Stage;
use crate::documents;
use crate::documents::devices::{Buffer, DeviceConnection, Pool};
use crate::documents::quotas::max_device_message_bytes;
use crate::documents::sync::collection::{self, OpenCollection};
use crate::documents::sync::device::{Device, Handle};
use crate::documents::sync::document::OpenDocument;
use crate::documents::sync::metered::{Metered, Stream};
use crate::pipeline::Host;
use crate::pipeline::limits::check_name;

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
/// The header of a device's ping or pong.
const CONTROL_HEADER_BYTES: usize = 6;

// The codes of close frames.
const GOING_AWAY: u16 = 1001;
const INVALID: u16 = 1002;
const TOO_LARGE: u16 = 1009;
pub(super) const TRY_AGAIN_LATER: u16 = 1013;
pub(crate) const UNAUTHORIZED: u16 = 4001;

type Socket = WebSocketStream<Box<dyn Stream>>;
/// The code and reason with which to close, unless the connection is gone.
type CloseReason = Option<(u16, String)>;

pub(crate) async fn serve(stream: Box<dyn Stream>, grant: Grant, connection: Arc<DeviceConnection>, node: Arc<Host>) {
    let limit_bytes = max_device_message_bytes(&node) as usize + size_of::<Handle>();
    let valid_for = Duration::from_millis(grant.expires_ms.saturating_sub(node.clock.now_ms()));
    let (outbox, outgoing) = channel(MAX_REQUESTS);
    let draining = node.drain.reached(Stage::Draining);
    let device = Rc::new(Device { node, grant, connection, outbox, request_permits: Semaphore::new(MAX_REQUESTS) });
    let unfinished_bytes = Rc::new(Cell::new(0));
    let stream = Metered::new(stream, Rc::clone(&device), Rc::clone(&unfinished_bytes));
    let (mut sink, mut source) = socket(Box::new(stream), limit_bytes).await.split();
    let end = tokio::select! {
        end = read(&mut source, &device, &unfinished_bytes, limit_bytes) => end,
        _ = write(&mut sink, outgoing, &device) => None,
        () = sleep(valid_for) => Some((UNAUTHORIZED, "the token has expired".to_owned())),
        () = documents::state(&device.node).tokens.wait_until_revoked(&device.grant) => {
            Some((UNAUTHORIZED, "the token's key has been removed".to_owned()))
        }
        () = device.connection.evicted.notified() => {
            let why = "this user's buffers are over their quota (sync-user-buffer-bytes, maxmemory-clients)";
            Some((TRY_AGAIN_LATER, why.to_owned()))
        }
        () = draining => Some((GOING_AWAY, "the node is shutting down".to_owned())),
    };
    if let Ok(socket) = sink.reunite(source) {
        close(socket, end).await;
    }
}

/// Tells a device why it may not connect.
pub(crate) async fn refuse(stream: Box<dyn Stream>, code: u16, why: String) {
    close(socket(stream, 0).await, Some((code, why))).await;
}

async fn socket(stream: Box<dyn Stream>, limit_bytes: usize) -> Socket {
    let config = WebSocketConfig::default().read_buffer_size(2_048).write_buffer_size(0);
    let config = config.max_message_size(Some(limit_bytes)).max_frame_size(Some(limit_bytes));
    Socket::from_raw_socket(stream, Role::Server, Some(config)).await
}

async fn close(mut socket: Socket, reason: CloseReason) {
    let frame =
        reason.map(|(code, why)| CloseFrame { code: code.into(), reason: why[..why.floor_char_boundary(120)].into() });
    let _ = timeout(CLOSING_TIME, async {
        // If the device has closed first, the answer is queued already.
        let _ = socket.send(Message::Close(frame)).await;
        let _ = socket.flush().await;
        // Closing with unread input would reset the connection, and the device might miss the reason. That input takes no memory.
        let mut stream = socket.into_inner();
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    })
    .await;
}

async fn write(
    sink: &mut SplitSink<Socket, Message>,
    mut outgoing: Receiver<(Bytes, Buffer)>,
    device: &Device,
) -> Result<(), Error> {
    let mut beats = interval_at(Instant::now() + HEARTBEAT_TIME, HEARTBEAT_TIME);
    let mut has_asked_for_order = false;
    loop {
        // This goes before the first answer, and so before the first upload.
        if !has_asked_for_order && device.node.buckets.has_check(|prefix| device.grant.may_write_within(prefix)) {
            has_asked_for_order = true;
            sink.send(Message::binary(UPLOAD_IN_ORDER)).await?;
        }
        let (mut rest, _buffer) = tokio::select! {
            Some((message, buffer)) = outgoing.recv() => (message, Some(buffer)),
            _ = beats.tick() => sink.send(Message::Ping(Bytes::new())).await.map(|()| (Bytes::new(), None))?,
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

async fn read(
    source: &mut SplitStream<Socket>,
    device: &Rc<Device>,
    unfinished_bytes: &Cell<usize>,
    limit_bytes: usize,
) -> CloseReason {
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
        // A ping may come between the frames of a message.
        let finished_bytes = if message.is_binary() { usize::MAX } else { CONTROL_HEADER_BYTES + message.len() };
        unfinished_bytes.update(|bytes| bytes.saturating_sub(finished_bytes));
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
                    Some((&collection::TAG, json)) => device.check_subscriptions().map(|()| {
                        collections.insert(handle, OpenCollection::start(Rc::clone(device), handle, json));
                        None
                    }),
                    _ => open(&message, handle, &mut documents, device),
                };
            match opened {
                Ok(None) => {}
                Ok(Some(served)) => {
                    let permit = Arc::clone(&memory).acquire_many_owned(message.len() as u32).await.ok()?;
                    let buffer = device.buffer(Pool::Uploads, message.len());
                    served.deliver((message, permit, buffer)).await;
                }
                Err(problem) => device.send(handle, vec![problem.to_message()]).await,
            }
        }
        if paid_at > Instant::now() {
            sleep_until(paid_at).await;
        }
    }
}

/// Opens or closes a document. For any other message, returns the document that it is for.
fn open<'d>(
    message: &[u8],
    handle: Handle,
    documents: &'d mut HashMap<Handle, OpenDocument>,
    device: &Rc<Device>,
) -> Result<Option<&'d OpenDocument>, Problem> {
    let Some(opening) = Opening::of(message)? else {
        let document = documents.get(&handle);
        return document.map(Some).ok_or_else(|| ProblemKind::Invalid.because("the document is not open"));
    };
    documents.remove(&handle);
    if let Opening::Open(key, mut subscription) = opening {
        if !device.grant.may_read(&key) {
            return Err(ProblemKind::Forbidden.because("the token does not allow reading this key"));
        }
        if check_name(&device.node, &key).is_err() {
            return Err(ProblemKind::TooLarge.because("the key is longer than max-key-bytes"));
        }
        if documents.len() >= MAX_DOCUMENTS {
            return Err(ProblemKind::TooLarge.because(format!("a connection can have {MAX_DOCUMENTS} documents open")));
        }
        device.check_subscriptions()?;
        if !device.grant.may_write(&key) {
            subscription.set_read_only();
        }
        documents.insert(handle, OpenDocument::start(Rc::clone(device), handle, key, subscription, message.len()));
    }
    Ok(None)
}
