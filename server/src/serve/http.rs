//! Serves the HTTP routes of all rooms.

use std::io::Write as _;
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
use tokio::sync::Semaphore;
use tokio::task::LocalSet;
use tokio::time::timeout;
use tokio_io_timeout::TimeoutStream;

use crate::base::config::MAX_VALUE_BYTES;
use crate::base::drain::Stage;
use crate::base::error::Error;
use crate::base::net::tls::{Duplex, TLS_TIMEOUT};
use crate::base::os::file_limit;
use crate::conflicts::kv;
use crate::documents::sync;
use crate::feeds::http;
use crate::history;
use crate::http::commands::Commands;
use crate::http::concurrency_limit::{self, ConcurrencyLimit};
use crate::http::{Accepted, App, MAX_JSON_BYTES, SYNC_PATH, guard, page, problem, types};
use crate::pipeline::Host;

/// The maximum number of open connections. Further ones wait to be accepted.
const MAX_CONNECTIONS: usize = 1_024;

/// The time that a client may stall while reading a response.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The response to a remote client in protected mode.
const DENIED: &str = "HTTP/1.1 403 Forbidden\r\ncontent-type: application/json\r\ncache-control: no-store\r\nconnection: close\r\n\r\n\
    {\"error\":\"DENIED\",\"message\":\"this node has no password, so it accepts local connections only: \
    start it with --requirepass, or with --unprotected\"}";

/// The timeout for request headers, and the shorter one used while more than half of the connections are in use.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

const BUSY_HEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns all routes except the web page's files.
pub(crate) fn routes() -> Vec<(&'static str, MethodRouter<App>)> {
    vec![
        ("/kv", get(kv::list)),
        ("/kv/{*key}", get(kv::read).put(kv::write).post(kv::write).delete(kv::remove)),
        ("/types/{*key}", get(types::read).post(types::change).layer(DefaultBodyLimit::max(MAX_JSON_BYTES))),
        ("/conflicts/{*key}", get(crate::conflicts::http::read).post(crate::conflicts::http::resolve)),
        ("/history/{*key}", get(history::http::read).post(history::http::restore).delete(history::http::forget)),
        ("/report", get(history::http::report)),
        ("/command", post(types::command).layer(DefaultBodyLimit::max(MAX_JSON_BYTES))),
        (SYNC_PATH, get(sync::upgrade)),
        ("/changes", get(http::stream)),
        ("/status", get(crate::admin::http::status)),
        ("/merges", get(crate::admin::http::merges)),
        ("/metrics", get(crate::admin::http::metrics)),
        ("/health", get(crate::admin::http::health)),
        ("/ready", get(crate::admin::http::ready)),
        ("/openapi.json", get(crate::admin::http::description)),
    ]
}

fn router(app: App) -> Router {
    let router = routes().into_iter().fold(page::router(), |router, (path, handler)| router.route(path, handler));
    let guard = axum::middleware::from_fn_with_state(app.clone(), guard::check);
    router
        .fallback(problem::route_not_found)
        .method_not_allowed_fallback(problem::method_not_supported)
        .layer(DefaultBodyLimit::max(MAX_VALUE_BYTES as usize))
        .layer(axum::middleware::from_fn_with_state(app.clone(), concurrency_limit::wait))
        .layer(guard)
        .with_state(app)
}

/// Returns the routes of `--sync-listen`. None of them knows the node's users, or trusts the address of its client.
fn router_for_devices(app: App) -> Router {
    Router::new()
        .route(SYNC_PATH, get(sync::upgrade))
        .route("/health", get(crate::admin::http::health))
        .route("/ready", get(crate::admin::http::ready))
        .fallback(problem::only_for_devices)
        .with_state(app)
}

/// A listening socket.
pub(crate) struct Listener<L> {
    pub(crate) listener: L,
    /// Whether its connections use TLS.
    pub(crate) uses_tls: bool,
    pub(super) is_for_devices: bool,
}

/// Serves the listeners, if there are any, on a dedicated thread, so that large requests do not block a worker.
///
/// Health checks are served at once. Other requests wait until the node accepts clients.
pub(crate) fn start(node: &Arc<Host>, listeners: Vec<Listener<std::net::TcpListener>>) -> Result<(), Error> {
    if listeners.is_empty() {
        return Ok(());
    }
    let runtime = Builder::new_current_thread().enable_all().build().map_err(Error::Thread)?;
    let to_async = |Listener { listener, uses_tls, is_for_devices }| {
        TcpListener::from_std(listener).map(|listener| Listener { listener, uses_tls, is_for_devices })
    };
    let listeners = {
        // An application may start its node from async code, where `block_on` would panic.
        let _runtime = runtime.enter();
        listeners.into_iter().map(to_async).collect::<Result<Vec<_>, _>>().map_err(Error::Thread)?
    };
    let (threads, node) = (&node.threads, Arc::clone(node));
    let body = move || {
        // The tasks that are left at the end are dropped within the runtime.
        let _runtime = runtime.enter();
        LocalSet::new().block_on(&runtime, async move {
            let commands = Commands::start(&node);
            let app = App { node: Arc::clone(&node), commands, limit: ConcurrencyLimit::default() };
            let new_permits = || Arc::new(Semaphore::new(file_limit::for_others(MAX_CONNECTIONS)));
            let permits = new_permits();
            let accepting = listeners.into_iter().map(|it| match it.is_for_devices {
                true => serve(it, router_for_devices(app.clone()), new_permits(), Arc::clone(&node)),
                false => serve(it, router(app.clone()), Arc::clone(&permits), Arc::clone(&node)),
            });
            let guard = node.drain.listener_guard();
            tokio::select! {
                _ = join_all(accepting) => {}
                () = node.drain.reached(Stage::Closing) => {}
            }
            drop(guard);
            // The listeners are closed. Connections close after their responses.
            node.threads.stopped().await;
        });
    };
    threads.spawn(std::thread::Builder::new().name("http".to_owned()), body)
}

async fn serve(
    Listener { listener, uses_tls, is_for_devices }: Listener<TcpListener>,
    router: Router,
    permits: Arc<Semaphore>,
    node: Arc<Host>,
) {
    loop {
        let permit = Arc::clone(&permits).acquire_owned().await;
        match listener.accept().await {
            Ok((stream, from)) if !is_for_devices && node.is_closed_to(from.ip()) => {
                // The connection closes whether or not the write succeeds.
                let _ = stream.into_std().and_then(|mut stream| stream.write(DENIED.as_bytes()));
            }
            Ok((stream, from)) => {
                // A device gets several small messages in a row. The second would wait 40 ms for a delayed ACK.
                let _ = stream.set_nodelay(true);
                let accepted = Arc::new(Accepted { from, _permit: permit.ok() });
                let router = router.clone();
                let node = Arc::clone(&node);
                let is_busy = permits.available_permits() < file_limit::for_others(MAX_CONNECTIONS) / 2;
                let time_limit = if is_busy { BUSY_HEADER_TIMEOUT } else { HEADER_TIMEOUT };
                let tls = uses_tls.then(|| node.certificates.for_clients()).flatten();
                tokio::task::spawn_local(async move {
                    match tls {
                        None => serve_connection(stream, accepted, time_limit, router, &node).await,
                        Some(tls) => match timeout(TLS_TIMEOUT, tls.accept(stream)).await {
                            Ok(Ok(stream)) => serve_connection(stream, accepted, time_limit, router, &node).await,
                            Ok(Err(why)) => tracing::info!("the TLS handshake with {from} failed: {why}"),
                            Err(_) => tracing::info!("the TLS handshake with {from} timed out"),
                        },
                    }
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
    accepted: Arc<Accepted>,
    time_limit: Duration,
    router: Router,
    node: &Arc<Host>,
) {
    let from = accepted.from;
    let guard = node.drain.http_guard();
    let drained = node.drain.reached(Stage::Draining);
    let mut connection = http1::Builder::new();
    connection.timer(TokioTimer::new()).header_read_timeout(time_limit);
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(WRITE_TIMEOUT));
    let routes = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&accepted));
        routes.call(request)
    });
    let served = connection.serve_connection(TokioIo::new(Box::pin(stream)), service).with_upgrades();
    let mut served = std::pin::pin!(served);
    let result = tokio::select! {
        result = &mut served => result,
        () = drained => {
            served.as_mut().graceful_shutdown();
            served.await
        }
    };
    if let Err(why) = result {
        tracing::debug!("the HTTP connection from {from} ended: {why}");
    }
    drop(guard);
}

#[cfg(test)]
mod tests {
    use super::routes;
    use crate::http::OPENAPI;

    #[test]
    fn openapi_description_has_the_version_of_the_server() {
        let description: serde_json::Value = serde_json::from_str(OPENAPI).unwrap();
        assert_eq!(description["info"]["version"], env!("CARGO_PKG_VERSION"));
    }

    /// Clients discover routes through the OpenAPI description.
    #[test]
    fn openapi_description_lists_exactly_the_served_routes() {
        let described: serde_json::Value = serde_json::from_str(OPENAPI).unwrap();
        let mut described: Vec<&str> = described["paths"].as_object().unwrap().keys().map(String::as_str).collect();
        let mut routed: Vec<String> = routes().iter().map(|(path, _)| path.replace("{*", "{")).collect();
        described.sort_unstable();
        routed.sort_unstable();
        assert_eq!(described, routed);
    }
}
