//! The HTTP API: keys with their causal context in a header, data types as JSON, health checks, metrics and a web page.
//!
//! Each request is translated to commands that execute like a Redis client's, so both protocols behave the same.

mod commands;
mod concurrency_limit;
mod guard;
mod headers;
mod json;
mod keys;
pub mod metrics;
mod operations;
mod page;
mod problem;
mod sync;
mod types;

use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::routing::{MethodRouter, get, post};
use futures_util::future::join_all;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::LocalSet;
use tokio::time::timeout;
use tokio_io_timeout::TimeoutStream;

use crate::config::MAX_VALUE_BYTES;
use crate::error::Error;
use crate::http::commands::Commands;
use crate::http::concurrency_limit::ConcurrencyLimit;
use crate::net::tls::{Duplex, HANDSHAKE_TIME};
use crate::node::Node;
use crate::node::drain::{Drain, Stage};
use crate::node::ready::{wait_for_contact, wait_for_decisions};
use crate::os::file_limit;

/// The maximum number of open connections. Further ones wait to be accepted.
const CONNECTIONS: usize = 1_024;
/// The time that a client may stall while reading a response.
const WRITE_TIME: Duration = Duration::from_secs(30);
/// The response to a remote client in protected mode.
const DENIED: &str = "HTTP/1.1 403 Forbidden\r\ncontent-type: application/json\r\ncache-control: no-store\r\nconnection: close\r\n\r\n\
    {\"error\":\"DENIED\",\"message\":\"this node has no password, so it accepts local connections only: \
    start it with --requirepass, or with --unprotected\"}";
/// The timeout for request headers, and the shorter one used while more than half of the connections are in use.
const HEAD_TIME: Duration = Duration::from_secs(10);
const HEAD_TIME_IF_MANY: Duration = Duration::from_secs(1);
/// The maximum size of a JSON body, which takes many times more memory once parsed.
const JSON_BYTES: usize = 4 * 1024 * 1024;
/// The OpenAPI description of all routes.
const DESCRIPTION: &str = include_str!("http/openapi.json");

/// The state shared by all handlers.
#[derive(Clone)]
struct App {
    node: Arc<Node>,
    commands: Commands,
    turns: ConcurrencyLimit,
}

/// Returns all routes except the web page's files.
fn routes() -> Vec<(&'static str, MethodRouter<App>)> {
    vec![
        ("/kv", get(keys::list)),
        ("/kv/{*key}", get(keys::read).put(keys::write).post(keys::write).delete(keys::remove)),
        ("/types/{*key}", get(types::read).post(types::change).layer(DefaultBodyLimit::max(JSON_BYTES))),
        ("/command", post(types::command).layer(DefaultBodyLimit::max(JSON_BYTES))),
        (sync::PATH, get(sync::upgrade)),
        ("/status", get(operations::status)),
        ("/merges", get(operations::merges)),
        ("/metrics", get(operations::metrics)),
        ("/health", get(operations::health)),
        ("/ready", get(operations::ready)),
        ("/openapi.json", get(operations::description)),
    ]
}

fn router(app: App) -> Router {
    let router = routes().into_iter().fold(page::router(), |router, (path, served)| router.route(path, served));
    let guard = axum::middleware::from_fn_with_state(app.clone(), guard::check);
    router
        .fallback(problem::route_not_found)
        .method_not_allowed_fallback(problem::method_not_supported)
        .layer(DefaultBodyLimit::max(MAX_VALUE_BYTES as usize))
        .layer(axum::middleware::from_fn_with_state(app.clone(), concurrency_limit::wait))
        .layer(guard)
        .with_state(app)
}

/// A listening socket.
pub(crate) struct Listener<L> {
    pub(crate) listener: L,
    /// Whether its connections use TLS.
    pub(crate) by_tls: bool,
}

/// Serves the listeners, if there are any, on a dedicated thread, so that large requests do not block a worker.
///
/// Health checks are served at once. Other requests wait until the caller signals, through the returned sender, that
/// the node accepts clients.
pub(crate) fn start(
    node: &Arc<Node>,
    doors: Vec<Listener<std::net::TcpListener>>,
) -> Result<oneshot::Sender<()>, Error> {
    let (opens, opened) = oneshot::channel();
    if doors.is_empty() {
        return Ok(opens);
    }
    let runtime = Builder::new_current_thread().enable_all().build().map_err(Error::Thread)?;
    let ours =
        |Listener { listener, by_tls }| TcpListener::from_std(listener).map(|listener| Listener { listener, by_tls });
    let doors = runtime.block_on(async { doors.into_iter().map(ours).collect::<Result<Vec<_>, _>>() });
    let doors = doors.map_err(Error::Thread)?;
    let node = Arc::clone(node);
    let body = move || {
        LocalSet::new().block_on(&runtime, async move {
            let (commands, turns) = (Commands::start(&node), ConcurrencyLimit::default());
            let router = router(App { node: Arc::clone(&node), commands, turns: turns.clone() });
            let begins = async {
                // If the signal never comes, the process is exiting.
                let _ = opened.await;
                wait_for_contact(&node).await;
                wait_for_decisions(&node).await;
                turns.begin();
                std::future::pending::<()>().await;
            };
            let room = Arc::new(Semaphore::new(file_limit::for_others(CONNECTIONS)));
            let serves =
                doors.into_iter().map(|door| serve(door, router.clone(), Arc::clone(&room), Arc::clone(&node)));
            let door = Drain::door(&node);
            tokio::select! {
                _ = join_all(serves) => {}
                () = begins => {}
                () = node.drain.reached(Stage::Closing) => turns.end(),
            }
            drop(door);
            // The listeners are closed. Connections close after their responses, and this thread ends with the process.
            std::future::pending::<()>().await;
        });
    };
    std::thread::Builder::new().name("http".to_owned()).spawn(body).map_err(Error::Thread)?;
    Ok(opens)
}

async fn serve(
    Listener { listener, by_tls }: Listener<TcpListener>,
    router: Router,
    room: Arc<Semaphore>,
    node: Arc<Node>,
) {
    loop {
        let permit = Arc::clone(&room).acquire_owned().await;
        match listener.accept().await {
            Ok((stream, from)) if node.is_closed_to(from.ip()) => {
                // The connection closes whether or not the write succeeds.
                let _ = stream.into_std().and_then(|mut stream| stream.write(DENIED.as_bytes()));
            }
            Ok((stream, from)) => {
                let (router, node) = (router.clone(), Arc::clone(&node));
                let are_many = room.available_permits() < file_limit::for_others(CONNECTIONS) / 2;
                let head_time = if are_many { HEAD_TIME_IF_MANY } else { HEAD_TIME };
                let tls = by_tls.then(|| node.certificates.for_clients()).flatten();
                tokio::task::spawn_local(async move {
                    match tls {
                        None => serve_connection(stream, (from, head_time), router, &node).await,
                        Some(tls) => match timeout(HANDSHAKE_TIME, tls.accept(stream)).await {
                            Ok(Ok(stream)) => serve_connection(stream, (from, head_time), router, &node).await,
                            Ok(Err(why)) => tracing::info!("the TLS handshake with {from} failed: {why}"),
                            Err(_) => tracing::info!("the TLS handshake with {from} timed out"),
                        },
                    }
                    drop(permit);
                });
            }
            Err(why) => {
                tracing::warn!("an HTTP connection could not be accepted: {why}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

async fn serve_connection(
    stream: impl Duplex + Send + 'static,
    (from, head_time): (SocketAddr, Duration),
    router: Router,
    node: &Arc<Node>,
) {
    let (page, drained) = (Drain::page(node), node.drain.reached(Stage::Draining));
    let mut connection = http1::Builder::new();
    connection.timer(TokioTimer::new()).header_read_timeout(head_time);
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(WRITE_TIME));
    let routes = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(from);
        routes.call(request)
    });
    let served = connection.serve_connection(TokioIo::new(Box::pin(stream)), service).with_upgrades();
    let mut served = std::pin::pin!(served);
    let ended = tokio::select! {
        ended = &mut served => ended,
        () = drained => {
            served.as_mut().graceful_shutdown();
            served.await
        }
    };
    if let Err(why) = ended {
        tracing::debug!("the HTTP connection from {from} ended: {why}");
    }
    drop(page);
}

#[cfg(test)]
mod tests {
    use super::{DESCRIPTION, routes};

    /// Clients discover routes through the OpenAPI description.
    #[test]
    fn openapi_description_lists_exactly_the_served_routes() {
        let described: serde_json::Value = serde_json::from_str(DESCRIPTION).unwrap();
        let mut described: Vec<&str> = described["paths"].as_object().unwrap().keys().map(String::as_str).collect();
        let mut routed: Vec<String> = routes().iter().map(|(path, _)| path.replace("{*", "{")).collect();
        described.sort_unstable();
        routed.sort_unstable();
        assert_eq!(described, routed);
    }
}
