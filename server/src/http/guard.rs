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
use super::{Accepted, App, headers, sync};
use crate::acl::LogContext;
use crate::config::MAX_VALUE_BYTES;
use crate::net::browser::{is_cross_site, is_forwarded};

/// The time limit for receiving and executing a request. A client that wants to block for longer must retry.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn check(State(app): State<App>, request: Request, next: Next) -> Response {
    let mut response = serve(app, request, next).await.into_response();
    headers::add_defaults(response.headers_mut());
    response
}

async fn serve(app: App, request: Request, next: Next) -> Result<Response, Problem> {
    // Devices have tokens of their own.
    if request.uri().path() == sync::PATH {
        return Ok(next.run(request).await);
    }
    if is_cross_site(request.headers(), !app.node.acl.is_open()) {
        let why = "cross-site requests are not allowed; without a password, Host must be an IP address or localhost";
        return Err(problem(StatusCode::FORBIDDEN, "DENIED", why));
    }
    // `/health` needs no authentication.
    let address = request.extensions().get::<Arc<Accepted>>().map_or("http".to_owned(), |it| it.from.to_string());
    let login = login_of(&app, request.headers(), &address);
    let has_password = login.as_ref().is_some_and(|login| !login.user.definition().is_nopass());
    if request.uri().path() != "/health" && !has_password && is_forwarded(request.headers()) && app.node.is_local_only()
    {
        let why = "this node has no password, so it accepts no request that a proxy has forwarded: start it with --requirepass, or send devices to --sync-listen";
        return Err(problem(StatusCode::FORBIDDEN, "DENIED", why));
    }
    if request.uri().path() != "/health" && login.is_none() {
        let why = "authentication required: give a valid user and password (HTTP Basic)";
        let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"dotted\"")];
        return Ok((challenge, problem(StatusCode::UNAUTHORIZED, "NOAUTH", why)).into_response());
    }
    if request.uri().path() != "/health" && app.node.pause.is_stopped() {
        let why = "this node has stopped serving because another node rejected it: see its log";
        return Err(problem(StatusCode::SERVICE_UNAVAILABLE, "TRYAGAIN", why));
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
