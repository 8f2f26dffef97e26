//! Serves the demo's page, and relays its commands to the three nodes.
//!
//! A node refuses the requests of another node's page. So the demo's own process serves this one, as an ordinary client of its
//! nodes, and no node has a route or a flag for it.

use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use axum::routing::{get, post};
use redis_protocol::resp2::types::OwnedFrame;
use serde_json::{Value, json};

use super::{HTTP_PORT_OFFSET, NAMES};
use crate::base::error::Error;
use crate::base::json_bytes;
use crate::base::net::browser;
use crate::tools::client::{Address, Argv, Client, argv};

/// The distance of the page's port from the client port of node a.
const PORT_OFFSET: u16 = 20_000;
/// A column says that its node is not responding after this time.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

type Refusal = (StatusCode, Json<Value>);

fn refusal(status: StatusCode, message: &str) -> Refusal {
    (status, Json(json!({ "message": message })))
}

/// Starts the server on a thread of its own, and returns its port. If the usual one is taken, it is any free one.
pub(super) fn start(first_port: u16) -> std::io::Result<u16> {
    let bind = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let listener = bind(first_port.checked_add(PORT_OFFSET).unwrap_or(0)).or_else(|_| bind(0))?;
    listener.set_nonblocking(true)?;
    let port = listener.local_addr()?.port();
    let files = [
        ("/", include_str!("../../http/page/demo.html")),
        ("/page.css", include_str!("../../http/page/page.css")),
        ("/demo.js", include_str!("../../http/page/demo.js")),
        ("/api.js", include_str!("../../http/page/api.js")),
        ("/description.js", include_str!("../../http/page/description.js")),
        ("/dom.js", include_str!("../../http/page/dom.js")),
    ];
    let router = browser::files(&files)
        .route("/nodes", get(list_nodes))
        .route("/nodes/{name}", post(relay))
        .layer(from_fn(refuse_other_sites))
        .with_state(first_port);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let serve = async move { axum::serve(tokio::net::TcpListener::from_std(listener)?, router).await };
    std::thread::Builder::new().name("page".to_owned()).spawn(move || {
        if let Err(why) = runtime.block_on(serve) {
            tracing::error!("the demo's page has stopped: {why}");
        }
    })?;
    Ok(port)
}

async fn refuse_other_sites(request: Request, next: Next) -> Result<Response, Refusal> {
    if browser::is_cross_site(request.headers(), false) || browser::is_forwarded(request.headers()) {
        return Err(refusal(StatusCode::FORBIDDEN, "the demo takes requests only from its own page, on this machine"));
    }
    Ok(next.run(request).await)
}

async fn list_nodes(State(first_port): State<u16>) -> Json<Value> {
    let mut nodes = Vec::new();
    for (name, port) in NAMES.iter().zip(first_port..) {
        nodes.push(
            json!({ "name": name, "port": port, "page": format!("http://127.0.0.1:{}/", port + HTTP_PORT_OFFSET) }),
        );
    }
    Json(nodes.into())
}

/// Sends commands to one node, and responds with their replies.
async fn relay(
    State(first_port): State<u16>,
    Path(name): Path<String>,
    Json(commands): Json<Vec<Vec<String>>>,
) -> Result<Json<Value>, Refusal> {
    let Some((_, port)) = NAMES.iter().zip(first_port..).find(|(known, _)| **known == name) else {
        return Err(refusal(StatusCode::NOT_FOUND, "the demo has the nodes a, b and c"));
    };
    if commands.iter().any(Vec::is_empty) {
        return Err(refusal(StatusCode::BAD_REQUEST, "a command needs a name"));
    }
    let commands: Vec<Argv> = commands.iter().map(|words| argv(words.iter().map(String::as_bytes))).collect();
    match tokio::task::spawn_blocking(move || send(port, &commands)).await {
        Ok(Ok(replies)) => Ok(Json(replies.iter().map(json_of).collect())),
        Ok(Err(why)) => Err(refusal(StatusCode::BAD_GATEWAY, &why.with_causes())),
        Err(why) => Err(refusal(StatusCode::INTERNAL_SERVER_ERROR, &why.to_string())),
    }
}

fn send(port: u16, commands: &[Argv]) -> Result<Vec<OwnedFrame>, Error> {
    let address: Address = port.to_string().parse().map_err(Error::Demo)?;
    Client::connect_with(&address, REPLY_TIMEOUT)?.pipeline_once(commands)
}

fn json_of(reply: &OwnedFrame) -> Value {
    match reply {
        OwnedFrame::SimpleString(bytes) | OwnedFrame::BulkString(bytes) => json_bytes::text(bytes),
        OwnedFrame::Error(why) => json!({ "error": why }),
        OwnedFrame::Integer(number) => Value::from(*number),
        OwnedFrame::Array(items) => items.iter().map(json_of).collect(),
        OwnedFrame::Null => Value::Null,
    }
}
