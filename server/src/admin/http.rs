//! Monitoring routes: health, readiness, metrics, status and the merge stream.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::sse::Event;
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use futures_util::stream::unfold;
use replica::{NodeId, PartitionId};
use serde_json::{Value, json};

use crate::admin::metrics;
use crate::base::cold;
use crate::base::drain::Stage;
use crate::base::resp::Reply;
use crate::cluster::peer::news::Topic;
use crate::cluster::ready::Readiness;
use crate::conflicts::counts::conflict_keys;
use crate::conflicts::{self};
use crate::documents::quotas::heaviest_users;
use crate::http::commands::{Argv, argv};
use crate::http::problem::Problem;
use crate::http::{App, OPENAPI, json};
use crate::pipeline::Host;
use crate::pipeline::clients::inbox::{Messages, Subscriber};
use crate::pubsub::channels::MERGES_CHANNEL;
use crate::{documents, feeds, pubsub};

pub(crate) async fn description() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI).into_response()
}

/// Liveness: succeeds while the process runs.
pub(crate) async fn health() -> &'static str {
    "ok\n"
}

/// Readiness: succeeds if the node reaches the owners that its default requests need.
pub(crate) async fn ready(State(app): State<App>) -> Response {
    let readiness = Readiness::of(&app.node);
    let is_ready = readiness.is_ready;
    let status = if is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = json!({
        "ready": is_ready,
        "isolated": readiness.is_isolated,
        "partitions_filling": readiness.bootstrapping,
        "partitions_without_majority": readiness.without_majority,
    });
    (status, Json(body)).into_response()
}

pub(crate) async fn metrics(State(app): State<App>) -> Result<Response, Problem> {
    let login = app.commands.check(&argv(["INFO"]))?;
    // The port of devices is public, and a proxy that adds no header looks like a client on this machine.
    let is_stranger = login.user.definition().is_nopass() && app.node.options.sync.serves_tokens_on_http();
    let keys = app.commands.run(argv(["DBSIZE"])).await;
    let entropy = app.commands.run(argv(["DOT.ENTROPY"])).await;
    let keys = if let Reply::Integer(keys) = keys { Some(keys) } else { None };
    let text = metrics::render(&app.node, keys, &lags_in(&json::of(&entropy)), !is_stranger);
    Ok(([(header::CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")], text).into_response())
}

fn lags_in(entropy: &Value) -> Vec<metrics::Lack> {
    let number = |of: &Value, name: &str| of[name].as_i64().unwrap_or(0);
    let lag = |of: &Value| metrics::Lack {
        node: of["node"].as_str().unwrap_or_default().to_owned(),
        there: number(of, "missing-there"),
        here: number(of, "missing-here"),
    };
    entropy.as_array().into_iter().flatten().map(lag).collect()
}

/// Returns whether a write with the node's default settings can succeed, whatever its key.
fn takes_writes(node: &Host) -> bool {
    let is_disk_full = node.disk.space.refuses_data.load(Ordering::Relaxed);
    Readiness::of(node).is_ready && !is_disk_full && !node.is_busy() && !node.drain.has_begun()
}

/// Returns the data for the web page: members, partition owners and replication lag.
pub(crate) async fn status(State(app): State<App>) -> Result<Response, Problem> {
    app.commands.check(&argv(["INFO"]))?;
    let mut replies = [Value::Null, Value::Null, Value::Null];
    for (slot, command) in replies.iter_mut().zip(["DOT.STATUS", "DOT.ENTROPY", "DOT.LAYOUT SHOW"]) {
        // If part of the cluster is unreachable, report what is available.
        match app.commands.run(argv(command.split(' '))).await {
            Reply::Error(_) => {}
            reply => *slot = json::of(&reply),
        }
    }
    let [summary, entropy, layout] = replies;
    let node = &app.node;
    let view = node.view();
    let mut members: Vec<(&NodeId, &replica::Member)> = view.members.current().collect();
    cold::sort_by(&mut members, &|one, other| view.name(*one.0).cmp(&view.name(*other.0)));
    let index_of = |id: &NodeId| members.iter().position(|(member, _)| *member == id);
    let owners = |partition| view.replicas(partition).serving.iter().filter_map(index_of).collect::<Vec<_>>();
    let bootstrapping = |partition| view.replicas(partition).filling.iter().filter_map(index_of).collect::<Vec<_>>();
    let keys_of = |name: &str| {
        let mut all = summary["members"].as_array().into_iter().flatten();
        all.find(|member| member["node"] == name).map_or(Value::Null, |member| member["keys"].clone())
    };
    let described = members.iter().map(|(id, member)| {
        json!({
            "name": view.name(**id),
            "keys": keys_of(&view.name(**id)),
            "id": id.to_string(),
            "client_address": member.client_address.to_string(),
            "peer_address": member.peer_address.to_string(),
            "incarnation": member.incarnation.0,
            "alive": view.alive.contains(id),
            "zone": view.zone(**id),
        })
    });
    Ok(Json(json!({
        "node": view.name(node.id),
        "version": env!("CARGO_PKG_VERSION"),
        "uptime_s": node.started.elapsed().as_secs(),
        "commands": node.stats.commands(),
        "merges": conflicts::state(node).merges.load(Ordering::Relaxed),
        "clients": node.clients.count(),
        "devices": documents::state(node).devices.connected.load(Ordering::Relaxed),
        "heaviest_users": heaviest_users(node),
        "health": summary["health"],
        "takes_writes": takes_writes(node),
        "has_majority": summary["partitions"]["without-majority"] == 0,
        "keys": summary["keys"],
        "conflict_keys": conflict_keys(node),
        "replicas": view.members.replicas(),
        "members": described.collect::<Vec<_>>(),
        "owners": PartitionId::all().map(owners).collect::<Vec<_>>(),
        "filling": PartitionId::all().map(bootstrapping).collect::<Vec<_>>(),
        "entropy": entropy,
        "layout": layout,
        "locality": summary["locality"],
        "zones": summary["zones"],
        "feeds": feeds::state(node).known.borrow().all.iter().map(|feed| json::text(&feed.prefix)).collect::<Value>(),
        "faults": {
            "allowed": node.options.faults,
            "cut": node.peers.faults().cut.iter().map(|other| view.name(*other)).collect::<Vec<_>>(),
        },
    }))
    .into_response())
}

/// A subscription to this node's merges. It ends on drop.
struct MergeStream {
    node: Arc<Host>,
    id: u64,
    subscriber: Subscriber,
    messages: Messages,
}

impl MergeStream {
    fn new(node: &Arc<Host>) -> Self {
        let id = node.next_client.fetch_add(1, Ordering::Relaxed);
        let (subscriber, messages) = node.clients.new_inbox(id);
        pubsub::state(node).channels.subscribe(Topic::Channel, MERGES_CHANNEL, &subscriber);
        Self { node: Arc::clone(node), id, subscriber, messages }
    }

    async fn next(mut self) -> Option<(Event, Self)> {
        if self.subscriber.has_overflowed() {
            return None;
        }
        let delivery = tokio::select! {
            delivery = self.messages.recv() => delivery?,
            () = self.node.drain.reached(Stage::Draining) => return None,
        };

        let Reply::Push(parts) = delivery.into_reply() else { return None };
        let Some(Reply::Bulk(payload)) = parts.last() else { return None };
        Some((Event::default().data(String::from_utf8_lossy(payload)), self))
    }
}

impl Drop for MergeStream {
    fn drop(&mut self) {
        pubsub::state(&self.node).channels.forget(self.id);
    }
}

/// The command that a user must be allowed to run to stream merges.
fn subscribe_command() -> Argv {
    argv([&b"SUBSCRIBE"[..], MERGES_CHANNEL])
}

/// Streams this node's merges as server-sent events.
pub(crate) async fn merges(State(app): State<App>) -> Result<Response, Problem> {
    let login = app.commands.check(&subscribe_command())?;
    Ok(login.stream(subscribe_command(), unfold(MergeStream::new(&app.node), MergeStream::next).boxed()))
}
