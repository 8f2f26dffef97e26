//! The same data over HTTP: keys with their causal context in a header, data types as JSON, health, metrics, a web
//! page.
//!
//! Every request becomes commands, which are carried out as a Redis client's are: what they mean is said in one place.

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
mod types;

use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::routing::{MethodRouter, get, post};
use futures_util::future::join_all;
use hyper::server::conn::http1;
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

/// How many connections there are at once; further ones wait to be accepted.
const CONNECTIONS: usize = 1_024;
/// How long a client may take nothing of an answer.
const WRITE_TIME: Duration = Duration::from_secs(30);
/// What a client of another machine is told where it may not be.
const DENIED: &str = "HTTP/1.1 403 Forbidden\r\ncontent-type: application/json\r\ncache-control: no-store\r\nconnection: close\r\n\r\n\
    {\"error\":\"DENIED\",\"message\":\"this node asks for no password and so takes connections of its own machine only: \
    start it with --requirepass, or with --unprotected\"}";
/// How long the head of a request may take, and where half of all connections are taken: others wait for one.
const HEAD_TIME: Duration = Duration::from_secs(10);
const HEAD_TIME_IF_MANY: Duration = Duration::from_secs(1);
/// The greatest body that is JSON: parsed it takes many times as much.
const JSON_BYTES: usize = 4 * 1024 * 1024;
/// The description of everything that is served, in OpenAPI.
const DESCRIPTION: &str = include_str!("http/openapi.json");

/// What every handler has.
#[derive(Clone)]
struct App {
    node: Arc<Node>,
    commands: Commands,
    turns: ConcurrencyLimit,
}

/// Everything that is served, but for the page's own files.
fn routes() -> Vec<(&'static str, MethodRouter<App>)> {
    vec![
        ("/kv", get(keys::list)),
        ("/kv/{*key}", get(keys::read).put(keys::write).post(keys::write).delete(keys::remove)),
        ("/types/{*key}", get(types::read).post(types::change).layer(DefaultBodyLimit::max(JSON_BYTES))),
        ("/command", post(types::command).layer(DefaultBodyLimit::max(JSON_BYTES))),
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
        .fallback(problem::nothing_here)
        .method_not_allowed_fallback(problem::other_method)
        .layer(DefaultBodyLimit::max(MAX_VALUE_BYTES as usize))
        .layer(axum::middleware::from_fn_with_state(app.clone(), concurrency_limit::wait))
        .layer(guard)
        .with_state(app)
}

/// Where connections come in.
pub(crate) struct Listener<L> {
    pub(crate) listener: L,
    /// Are they encrypted?
    pub(crate) by_tls: bool,
}

/// Serves from a thread of its own, if there is a door: what is large here does not hold up a worker. It says how the node
/// is from the beginning, and the rest once that one takes clients, which it is told by the sender that this gives back.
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
                // If it never comes to that, the process ends.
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
            // The listeners are closed; connections end when their answers have been sent, and this thread with the
            // process.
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
                // Whether it gets there or not, the connection ends.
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
                            Ok(Err(why)) => tracing::info!("{from} does not come by TLS as it should: {why}"),
                            Err(_) => tracing::info!("{from} took too long for TLS"),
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
    stream: impl Duplex,
    (from, head_time): (SocketAddr, Duration),
    router: Router,
    node: &Arc<Node>,
) {
    let (page, drained) = (Drain::page(node), node.drain.reached(Stage::Draining));
    let mut connection = http1::Builder::new();
    connection.timer(TokioTimer::new()).header_read_timeout(head_time);
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(WRITE_TIME));
    let service = TowerToHyperService::new(router);
    let served = connection.serve_connection(TokioIo::new(Box::pin(stream)), service);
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

    /// A route that nobody describes is one nobody finds.
    #[test]
    fn every_route_is_described_and_nothing_else_is() {
        let described: serde_json::Value = serde_json::from_str(DESCRIPTION).unwrap();
        let mut described: Vec<&str> = described["paths"].as_object().unwrap().keys().map(String::as_str).collect();
        let mut routed: Vec<String> = routes().iter().map(|(path, _)| path.replace("{*", "{")).collect();
        described.sort_unstable();
        routed.sort_unstable();
        assert_eq!(described, routed);
    }
}
