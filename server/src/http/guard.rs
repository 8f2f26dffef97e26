//! Authenticates HTTP requests as ACL users, and rejects cross-site browser requests.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::commands::LOGIN;
use super::login::Login;
use super::problem::{Problem, problem};
use crate::access::LogContext;
use crate::base::config::MAX_VALUE_BYTES;
use crate::base::drain::Stage;
use crate::base::net::browser::{is_cross_site, is_forwarded};
use crate::http::{Accepted, App, SYNC_PATH, headers};
use crate::pipeline::Host;

/// The time limit for receiving and executing a request. A client that wants to block for longer must retry.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) async fn check(State(app): State<App>, request: Request, next: Next) -> Response {
    let mut response = serve(app, request, next).await.into_response();
    headers::add_defaults(response.headers_mut());
    response
}

async fn serve(app: App, request: Request, next: Next) -> Result<Response, Problem> {
    // Devices have tokens of their own.
    if request.uri().path() == SYNC_PATH {
        let options = &app.node.options.sync;
        // Otherwise a proxy to this port would work for devices, and nobody would notice that it opens all keys.
        if options.sync_keys.is_some() && options.sync_listen.is_some() && app.node.acl.is_open() {
            let why = "this port has no password, so it must not be public: send devices to --sync-listen";
            return Err(problem(StatusCode::FORBIDDEN, "DENIED", why));
        }
        return Ok(next.run(request).await);
    }
    let node = &app.node;
    let path = request.uri().path();
    let is_probe = path == "/health" || path == "/ready";
    if !is_probe {
        wait_for_current_users(node).await?;
    }
    if is_cross_site(request.headers(), !node.acl.is_open()) {
        let why = "cross-site requests are not allowed; without a password, Host must be an IP address or localhost";
        return Err(problem(StatusCode::FORBIDDEN, "DENIED", why));
    }
    let from = request.extensions().get::<Arc<Accepted>>().map(|accepted| accepted.from);
    let address = from.map_or("http".to_owned(), |from| from.to_string());
    let login = login_of(&app, request.headers(), &address);
    // `/health` needs no authentication.
    if path != "/health" {
        let has_password = login.as_ref().is_some_and(|login| !login.user.definition().is_nopass());
        let is_remote = is_forwarded(request.headers()) || from.is_some_and(|from| node.is_closed_to(from.ip()));
        if !has_password && is_remote && node.is_local_only() {
            let why = "this node has no password, so it accepts no request that a proxy has forwarded: start it with --requirepass, or send devices to --sync-listen";
            return Err(problem(StatusCode::FORBIDDEN, "DENIED", why));
        }
        if login.is_none() {
            let why = "authentication required: give a valid user and password (HTTP Basic)";
            let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"dotted\"")];
            return Ok((challenge, problem(StatusCode::UNAUTHORIZED, "NOAUTH", why)).into_response());
        }
        // A proxy that adds no header looks like a client on this machine.
        let may_show_keys = !is_probe && path != "/metrics";
        if !has_password && may_show_keys && node.options.sync.serves_tokens_on_http() {
            let why = "this port serves devices that have tokens, so its other routes need a password: start the node with --requirepass, or send devices to --sync-listen";
            return Err(problem(StatusCode::FORBIDDEN, "DENIED", why));
        }
        if node.pause.is_stopped() {
            let why = "this node has stopped serving because another node rejected it: see its log";
            return Err(problem(StatusCode::SERVICE_UNAVAILABLE, "TRYAGAIN", why));
        }
    }
    if content_length(request.headers()).is_some_and(|bytes| bytes > MAX_VALUE_BYTES) {
        let why = format!("the request body exceeds the limit of {MAX_VALUE_BYTES} bytes");
        return Err(problem(StatusCode::PAYLOAD_TOO_LARGE, "ERR", &why));
    }
    headers::check(request.method(), request.uri().path(), request.headers())?;
    let login = login.unwrap_or_else(|| Login { user: app.node.acl.default_user(), password: None, address });
    let served = LOGIN.scope(login, tokio::time::timeout(REQUEST_TIMEOUT, next.run(request))).await;
    served.map_err(|_| problem(StatusCode::GATEWAY_TIMEOUT, "TIMEOUT", "the request took more than two minutes"))
}

/// Waits while the node starts or resumes, because a user may have been removed in its absence.
async fn wait_for_current_users(node: &Arc<Host>) -> Result<(), Problem> {
    let mut has_started = node.membership.has_started.subscribe();
    tokio::select! {
        biased;
        _ = has_started.wait_for(|has_started| *has_started) => {}
        () = node.drain.reached(Stage::Closing) => {
            return Err(problem(StatusCode::SERVICE_UNAVAILABLE, "TRYAGAIN", "the node is shutting down"));
        }
    }
    if !node.is_standalone() && node.activity.was_just_paused() {
        node.exchange_metadata().await;
    }
    Ok(())
}

fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Returns the user of valid Basic credentials. Without credentials, returns `default` if it needs no password.
fn login_of(app: &App, headers: &HeaderMap, address: &str) -> Option<Login> {
    let acl = &app.node.acl;
    let Some(given) = headers.get(header::AUTHORIZATION) else {
        return acl.is_open().then(|| Login { user: acl.default_user(), password: None, address: address.to_owned() });
    };
    let (scheme, secret) = given.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(secret.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let at = decoded.iter().position(|byte| *byte == b':')?;
    let name = &decoded[..at];
    let password = &decoded[at + 1..];
    let user = acl.authenticate(name, password);
    if user.is_none() {
        let limit = app.node.config.acl_log_entries.get();
        let user_name = String::from_utf8_lossy(name);
        acl.log.record("auth", LogContext::TopLevel, "HTTP", &user_name, String::new(), limit);
    }
    Some(Login { user: user?, password: Some(password.to_vec()), address: address.to_owned() })
}
