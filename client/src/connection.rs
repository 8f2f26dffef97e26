//! The client's thread: connects to one node after the other, and carries the messages of all documents.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use crdt::hub::{Problem, ProblemKind, SUBPROTOCOL, Status, UPLOAD_IN_ORDER};
use futures_util::{FutureExt as _, SinkExt as _, StreamExt as _};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_tungstenite::tungstenite::http::Uri;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{ClientRequestBuilder, Error, Message};
use tokio_tungstenite::{Connector, MaybeTlsStream, WebSocketStream, client_async_tls_with_config};

use crate::copies::Copies;
use crate::document::{Replica, State};
use crate::listing::Listing;
use crate::transport::{ByteStream, run_on};
use crate::{Options, Shared, lock, token};

const CONNECT_TIME: Duration = Duration::from_secs(5);
/// The silence after which a node counts as lost; it sends a heartbeat every ten seconds. The time doubles whenever it has
/// passed, because a large message may take longer on a slow link.
const SILENT_TIME: Duration = Duration::from_secs(25);
/// The first and the longest pause before another try.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// The message that ends a subscription.
const CLOSE: &[u8] = &[1];
/// The code with which a node closes the connection of a token that it does not accept.
const UNAUTHORIZED: u16 = 4001;

type Socket = WebSocketStream<MaybeTlsStream<Box<dyn ByteStream>>>;
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Returns the pause after so many failures. It is random, so that the devices of a lost node do not return at once.
fn pause(failures: usize) -> Duration {
    (FIRST_PAUSE * (1 << failures.min(10))).min(LONGEST_PAUSE).mul_f64(0.5 + fastrand::f64() / 2.0)
}

/// Stays connected while that is wanted, and returns when the client is dropped.
pub(crate) async fn run(shared: Arc<Shared>, options: Options, mut is_online: watch::Receiver<bool>) {
    while is_online.has_changed().is_ok() && is_online.wait_for(|is_online| *is_online).await.is_ok() {
        tokio::select! {
            _ = stay_connected(&shared, &options) => {}
            _ = is_online.changed() => {}
        }
        Copies::set_refusal(&shared.copies, None);
    }
}

async fn stay_connected(shared: &Shared, options: &Options) {
    let (mut failures, mut patience) = (0, SILENT_TIME);
    let mut tries_since_refusal = 0;
    for node in options.nodes.iter().cycle() {
        let began = Instant::now();
        let Err(why) = use_node(node, shared, options, &mut patience).await;
        *lock(&shared.error) = Some(format!("{node}: {why}"));
        let refusal = why.downcast_ref::<Problem>().filter(|problem| problem.kind == ProblemKind::Forbidden);
        // Another node that is down does not make the token any better, so only a whole round without a refusal ends one.
        tries_since_refusal = if refusal.is_some() { 0 } else { tries_since_refusal + 1 };
        if refusal.is_some() || tries_since_refusal >= options.nodes.len() {
            Copies::set_refusal(&shared.copies, refusal.cloned());
        }
        failures = if began.elapsed() > LONGEST_PAUSE { 0 } else { failures + 1 };
        sleep(pause(failures / options.nodes.len())).await;
    }
}

/// Stays connected to one node until that fails. It connects again when a new token may allow a forbidden document.
async fn use_node(
    node: &str,
    shared: &Shared,
    options: &Options,
    patience: &mut Duration,
) -> Result<Infallible, Failure> {
    if let Some(connect) = &options.in_process {
        let socket = WebSocketStream::from_raw_socket(connect(), Role::Client, None).await;
        return carry(socket, shared, false, &Notify::new(), patience).await;
    }
    let mut token = token::fetch(options).await?;
    let mut renewals = 0;
    loop {
        let socket = connect(node, token.as_deref(), options).await?;
        let refused = Notify::new();
        token = tokio::select! {
            failed = carry(socket, shared, options.nodes.len() > 1, &refused, patience) => return failed,
            renewed = renew(token.as_deref(), pause(renewals), &refused, options) => renewed,
        };
        renewals += 1;
    }
}

/// Fetches a token after each refusal, and returns the first with other claims than the current one. The delay limits
/// the reconnections if every token has other claims.
async fn renew(current: Option<&str>, delay: Duration, refused: &Notify, options: &Options) -> Option<String> {
    sleep(delay).await;
    loop {
        refused.notified().await;
        // If the fetch fails, the current token still serves the other documents.
        if let Ok(token) = token::fetch(options).await
            && token.as_deref().map(token::grant_of) != current.map(token::grant_of)
        {
            return token;
        }
    }
}

async fn open_stream(node: &str, options: &Options) -> io::Result<Box<dyn ByteStream>> {
    if let Some(transport) = options.transport.clone() {
        let node = node.to_owned();
        return run_on(options.runtime.as_ref(), async move { transport.connect(&node).await }).await?;
    }
    let url: Uri = node.parse().map_err(io::Error::other)?;
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = url.port_u16().unwrap_or(if url.scheme_str() == Some("wss") { 443 } else { 80 });
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

async fn connect(node: &str, token: Option<&str>, options: &Options) -> Result<Socket, Failure> {
    let mut request = ClientRequestBuilder::new(node.parse()?).with_sub_protocol(SUBPROTOCOL);
    if let Some(token) = token {
        request = request.with_sub_protocol(format!("bearer.{token}"));
    }
    let (config, tls) =
        (WebSocketConfig::default().read_buffer_size(16 * 1024), options.tls.clone().map(Connector::Rustls));
    let handshake =
        async { client_async_tls_with_config(request, open_stream(node, options).await?, Some(config), tls).await };
    match timeout(CONNECT_TIME, handshake).await {
        Ok(Ok((socket, _))) => Ok(socket),
        Ok(Err(Error::Http(response))) => Err(format!(
            "{} {}",
            response.status(),
            String::from_utf8_lossy(response.body().as_deref().unwrap_or_default())
        )
        .into()),
        Ok(Err(why)) => Err(why.into()),
        Err(_) => Err("the node does not answer".into()),
    }
}

/// Carries messages until the connection fails. `refused` is notified whenever a forbidden document is tried again.
async fn carry(
    socket: WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>,
    shared: &Shared,
    has_other_nodes: bool,
    refused: &Notify,
    patience: &mut Duration,
) -> Result<Infallible, Failure> {
    let ((mut sink, mut source), (outbox, mut outgoing)) = (socket.split(), unbounded_channel());
    let mut subscriptions = Subscriptions {
        shared,
        outbox,
        by_handle: HashMap::new(),
        listings: HashMap::new(),
        next: 0,
        retry_at: None,
        retries: 0,
        has_heard: false,
        is_ordered: false,
    };
    let write = async {
        while let Some(message) = outgoing.recv().await {
            // The reader reports the end, with the node's reason if there is one.
            let _ = sink.send(Message::binary(message)).await;
        }
    };
    let read = async {
        let mut heard = Instant::now();
        subscriptions.update()?;
        loop {
            tokio::select! {
                first = source.next() => {
                    heard = Instant::now();
                    // One write to each document's disk stores all that has arrived.
                    subscriptions.receive(std::iter::once(first).chain(std::iter::from_fn(|| source.next().now_or_never()).take(256)))?;
                }
                () = shared.wake.signal.notified() => subscriptions.update()?,
                () = sleep_until(subscriptions.retry_at.unwrap_or(heard)), if subscriptions.retry_at.is_some() => subscriptions.retry(has_other_nodes, refused)?,
                () = sleep_until(heard + *patience) => {
                    *patience = (*patience * 2).min(8 * SILENT_TIME);
                    return Err("the node is silent".into());
                }
            }
        }
    };
    tokio::select! {
        failed = read => failed,
        () = write => unreachable!("the sender outlives this"),
    }
}

/// The documents and collections that are open on one connection. They go offline when it is dropped.
struct Subscriptions<'s> {
    shared: &'s Shared,
    outbox: UnboundedSender<Vec<u8>>,
    by_handle: HashMap<u16, Arc<Replica>>,
    listings: HashMap<u16, Arc<Listing>>,
    next: u16,
    /// The time at which failed documents are opened again, and how often they have been.
    retry_at: Option<Instant>,
    retries: usize,
    /// Whether the node has sent any message, and whether it has asked for the edits in their order.
    has_heard: bool,
    is_ordered: bool,
}

impl Subscriptions<'_> {
    fn send(&self, handle: u16, message: &[u8]) {
        // The receiver lives as long as this.
        let _ = self.outbox.send([&handle.to_le_bytes(), message].concat());
    }

    fn poll(&mut self, state: &mut State) {
        if let Some(handle) = state.handle {
            state.device.poll().iter().for_each(|message| self.send(handle, message));
        }
        if matches!(state.device.status(), Status::Failed(_)) {
            self.retry_at.get_or_insert_with(|| Instant::now() + pause(self.retries + 2));
        }
    }

    /// Ends the subscriptions that `is_over` selects, and those of documents that were reset.
    fn end(&mut self, is_over: impl Fn(&Replica, &State) -> bool) {
        for (handle, replica) in std::mem::take(&mut self.by_handle) {
            let close = replica.with(|state| {
                let ends = state.handle != Some(handle) || is_over(&replica, state);
                ends.then(|| (state.handle.take(), state.device.disconnect()).1)
            });
            match close {
                Some(message) => self.send(handle, &message),
                None => drop(self.by_handle.insert(handle, replica)),
            }
        }
    }

    /// Ends the subscriptions of the collections that `is_over` selects.
    fn end_listings(&mut self, is_over: impl Fn(&Arc<Listing>) -> bool) {
        for (handle, listing) in self.listings.extract_if(|_, listing| is_over(listing)).collect::<Vec<_>>() {
            listing.with(|state| (state.handle, state.feed) = (None, Status::Offline));
            self.send(handle, CLOSE);
        }
    }

    fn new_handle(&mut self) -> Result<u16, Failure> {
        self.next = self.next.checked_add(1).ok_or("the connection has used all its handles")?;
        Ok(self.next)
    }

    /// Follows the open collections, and stores their lists.
    fn update_listings(&mut self) -> Result<(), Failure> {
        let open = lock(&self.shared.wake.listings).clone();
        self.end_listings(|listing| !open.iter().any(|it| Arc::ptr_eq(it, listing)));
        open.iter().try_for_each(|listing| {
            listing.with(|state| {
                if state.handle.is_none() {
                    let handle = self.new_handle()?;
                    self.listings.insert(handle, Arc::clone(listing));
                    self.send(handle, &listing.connect(state, handle));
                    state.stale.keys().for_each(|key| self.shared.wake.edited(key.clone()));
                }
                state.store();
                if matches!(state.feed, Status::Failed(_)) {
                    self.retry_at.get_or_insert_with(|| Instant::now() + pause(self.retries + 2));
                }
                Ok(())
            })
        })
    }

    /// Follows the documents that must sync, and sends their edits.
    fn update(&mut self) -> Result<(), Failure> {
        let open = lock(&self.shared.copies).syncing();
        self.update_listings()?;
        self.end(|replica, _| !open.contains_key(&replica.key));
        let limits = self.is_ordered.then(|| Copies::limits(&self.shared.copies, &open));
        open.values().try_for_each(|replica| {
            replica.with(|state| {
                state.device.hold_edits_after(limits.as_ref().map(|limits| limits.of(&replica.key)));
                if state.handle.is_none() {
                    let handle = self.new_handle()?;
                    self.by_handle.insert(*state.handle.insert(handle), Arc::clone(replica));
                    state.device.connect(replica.key.as_bytes());
                }
                self.poll(state);
                Ok(())
            })
        })
    }

    fn receive(&mut self, arrived: impl Iterator<Item = Option<Result<Message, Error>>>) -> Result<(), Failure> {
        let mut touched = HashMap::new();
        for message in arrived {
            let bytes = match message.ok_or("the connection was closed")?? {
                Message::Binary(bytes) => bytes,
                // A token that expires later is followed by a new one, if there is one.
                Message::Close(Some(frame)) if u16::from(frame.code) == UNAUTHORIZED && !self.has_heard => {
                    return Err(ProblemKind::Forbidden.because(frame.reason.as_str()).into());
                }
                Message::Close(Some(frame)) => return Err(frame.reason.as_str().into()),
                _ => continue,
            };
            *lock(&self.shared.error) = None;
            if !std::mem::replace(&mut self.has_heard, true) {
                Copies::set_refusal(&self.shared.copies, None);
            }
            self.is_ordered |= bytes == UPLOAD_IN_ORDER;
            let Some((handle, message)) = bytes.split_first_chunk() else { continue };
            if let Some(replica) = self.by_handle.get(&u16::from_le_bytes(*handle)) {
                touched
                    .entry(*handle)
                    .or_insert_with(|| (Arc::clone(replica), Vec::new()))
                    .1
                    .push(bytes.slice_ref(message));
            } else if let Some(listing) = self.listings.get(&u16::from_le_bytes(*handle)) {
                listing.with(|state| state.receive(message)).into_iter().for_each(|key| self.shared.wake.edited(key));
                self.shared.wake.signal.notify_one();
            }
        }
        for (replica, messages) in touched.into_values() {
            replica.with(|state| {
                messages.iter().for_each(|message| state.device.receive(message));
                if !self.is_ordered {
                    self.poll(state);
                }
            });
        }
        if self.is_ordered || lock(&self.shared.copies).has_transfers() { self.update() } else { Ok(()) }
    }

    /// Opens the failed documents and collections again, at another node if this one cannot serve them.
    fn retry(&mut self, has_other_nodes: bool, refused: &Notify) -> Result<(), Failure> {
        self.retry_at = None;
        self.retries += 1;
        let feed_of = |listing: &Arc<Listing>| listing.with(|state| state.feed.clone());
        let documents = self.by_handle.values().map(|replica| replica.with(|state| state.device.status()));
        for status in documents.chain(self.listings.values().map(feed_of)) {
            let Status::Failed(problem) = status else { continue };
            match problem.kind {
                ProblemKind::Unavailable if has_other_nodes => return Err(problem.into()),
                ProblemKind::Forbidden => refused.notify_one(),
                _ => {}
            }
        }
        self.end(|_, state| matches!(state.device.status(), Status::Failed(_)));
        self.end_listings(|listing| matches!(feed_of(listing), Status::Failed(_)));
        self.update()
    }
}

impl Drop for Subscriptions<'_> {
    fn drop(&mut self) {
        self.end(|_, _| true);
        self.end_listings(|_| true);
    }
}
