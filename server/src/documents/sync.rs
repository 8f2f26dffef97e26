//! `/sync`, the WebSocket over which devices sync documents: the handshake, and who may connect.
//!
//! A browser cannot set headers, so a token travels as a second subprotocol, `bearer.<token>`. Nor can it read the status of
//! a failed handshake, so a token is refused with a close frame.

mod collection;
mod connection;
mod device;
mod document;
mod metered;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use crdt::hub::SUBPROTOCOL;
use hyper_util::rt::TokioIo;
use tokio::io::DuplexStream;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::LocalSet;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use crate::access::tokens::Grant;
use crate::base::error::Error;
use crate::base::net::browser::is_forwarded;
use crate::documents;
use crate::documents::quotas::{admit_device, max_clients_for_devices};
use crate::documents::sync::connection::{TRY_AGAIN_LATER, UNAUTHORIZED, refuse};
use crate::documents::sync::metered::Stream;
use crate::http::headers::header_items;
use crate::http::problem::{Problem, problem};
use crate::http::{Accepted, App};
use crate::pipeline::Host;

const FULL: &str = "max number of clients reached";
/// The buffer between the node and a device in its own process.
const LOCAL_BUFFER_BYTES: usize = 64 * 1024;

/// Starts a thread that serves devices in this process, which may do anything, and returns the function that connects one.
/// The thread ends when that is dropped.
pub(crate) fn serve_local_devices(node: &Arc<Host>) -> Result<impl Fn() -> DuplexStream + Send + Sync + use<>, Error> {
    let (sender, mut streams) = unbounded_channel::<DuplexStream>();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Error::Thread)?;
    let (threads, node) = (&node.threads, Arc::clone(node));
    let serve = move || {
        // The tasks that are left at the end are dropped within the runtime.
        let _runtime = runtime.enter();
        LocalSet::new().block_on(&runtime, async {
            while let Some(stream) = streams.recv().await {
                if let Ok(admitted) = admit_device(&node, None) {
                    tokio::task::spawn_local(connection::serve(
                        Box::new(stream),
                        Grant::unrestricted(None),
                        admitted,
                        Arc::clone(&node),
                    ));
                }
            }
        });
    };
    threads.spawn(std::thread::Builder::new().name("local-devices".to_owned()), serve)?;
    Ok(move || {
        let (ours, theirs) = tokio::io::duplex(LOCAL_BUFFER_BYTES);
        // If the thread has ended, the device finds its stream closed.
        let _ = sender.send(ours);
        theirs
    })
}

fn is_local(origin: &str) -> bool {
    let host = origin.parse::<Uri>().ok().and_then(|uri| uri.host().map(str::to_owned)).unwrap_or_default();
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Returns whether a page may connect. A token is no ambient credential, so with keys any page may, unless some are listed.
fn is_origin_allowed(origin: &str, node: &Host) -> bool {
    match &node.options.sync.sync_origins {
        Some(listed) => listed.split(',').any(|allowed| allowed.eq_ignore_ascii_case(origin)),
        None => node.options.sync.sync_keys.is_some() || is_local(origin),
    }
}

async fn authorize(token: Option<&str>, is_local: bool, node: &Host) -> Result<Grant, String> {
    if node.options.sync.sync_keys.is_some() {
        documents::state(node).tokens.verify(token.ok_or("this node needs a token")?, node.clock.now_ms()).await
    } else if !is_local {
        Err("without --sync-keys, this node syncs only with devices on its own machine".to_owned())
    } else if !node.acl.is_open() {
        Err("this node has a password, so devices need tokens: start it with --sync-keys".to_owned())
    } else {
        Ok(Grant::unrestricted(token))
    }
}

pub(crate) async fn upgrade(
    State(app): State<App>,
    Extension(socket): Extension<Arc<Accepted>>,
    request: Request,
) -> Result<Response, Problem> {
    let headers = request.headers();
    let node = &app.node;
    let has = |name, wanted: &str| header_items(headers, name).any(|item| item.eq_ignore_ascii_case(wanted));
    let is_sync_upgrade = has(header::UPGRADE, "websocket")
        && has(header::SEC_WEBSOCKET_VERSION, "13")
        && has(header::SEC_WEBSOCKET_PROTOCOL, SUBPROTOCOL);
    let Some(key) = headers.get(header::SEC_WEBSOCKET_KEY).filter(|_| is_sync_upgrade) else {
        let why = format!("this is a WebSocket with the subprotocol {SUBPROTOCOL}");
        return Err(problem(StatusCode::UPGRADE_REQUIRED, "ERR", &why));
    };
    let origin = headers.get(header::ORIGIN);
    if origin.is_some_and(|origin| !origin.to_str().is_ok_and(|origin| is_origin_allowed(origin, node))) {
        return Err(problem(StatusCode::FORBIDDEN, "DENIED", "pages of this origin may not sync: see --sync-origins"));
    }
    if !node.has_started() || node.pause.is_stopped() || node.drain.has_begun() {
        return Err(problem(StatusCode::SERVICE_UNAVAILABLE, "TRYAGAIN", "this node is not serving: try another"));
    }
    if node.clients.try_permit(max_clients_for_devices(node)).is_none() {
        return Err(problem(StatusCode::SERVICE_UNAVAILABLE, "BUSY", FULL));
    }
    let accepted = [
        (header::CONNECTION, "upgrade".to_owned()),
        (header::UPGRADE, "websocket".to_owned()),
        (header::SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes())),
        (header::SEC_WEBSOCKET_PROTOCOL, SUBPROTOCOL.to_owned()),
    ];
    let token = header_items(headers, header::SEC_WEBSOCKET_PROTOCOL).find_map(|it| it.strip_prefix("bearer."));
    let token = token.map(str::to_owned);
    let node = Arc::clone(node);
    let is_local = socket.from.ip().to_canonical().is_loopback() && !is_forwarded(headers);
    let upgraded = hyper::upgrade::on(request);
    tokio::task::spawn_local(async move {
        if let Ok(stream) = upgraded.await {
            let grant = authorize(token.as_deref(), is_local, &node).await;
            admit(Box::new(TokioIo::new(stream)), grant, socket, node).await;
        }
    });
    Ok((StatusCode::SWITCHING_PROTOCOLS, accepted).into_response())
}

/// Serves a device, or tells it why not. Until it is admitted it counts for its listener, and takes no client's place.
async fn admit(stream: Box<dyn Stream>, grant: Result<Grant, String>, socket: Arc<Accepted>, node: Arc<Host>) {
    let grant = match grant {
        Ok(grant) => grant,
        Err(why) => {
            documents::state(&node).devices.refused.fetch_add(1, Relaxed);
            return refuse(stream, UNAUTHORIZED, why).await;
        }
    };
    let Some(permit) = node.clients.try_permit(max_clients_for_devices(&node)) else {
        return refuse(stream, TRY_AGAIN_LATER, FULL.to_owned()).await;
    };
    let admitted = match admit_device(&node, grant.quota_name().as_deref()) {
        Ok(admitted) => admitted,
        Err(why) => {
            drop(permit);
            return refuse(stream, TRY_AGAIN_LATER, why).await;
        }
    };
    drop(socket);
    documents::state(&node).devices.connected.fetch_add(1, Relaxed);
    connection::serve(stream, grant, admitted, Arc::clone(&node)).await;
    documents::state(&node).devices.connected.fetch_sub(1, Relaxed);
}
