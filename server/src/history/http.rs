//! `/history/<key>` lists, restores and erases the history of a key. `/report` says what each netsplit did.

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::{StatusCode, Uri};
use replica::ByteString;
use serde::Deserialize;
use serde_json::Value;

use crate::base::resp::Reply;
use crate::http::commands::argv;
use crate::http::problem::{Problem, problem, unless_error};
use crate::http::query::{QueryOptions, key_in, parse_query};
use crate::http::{App, json};

const PREFIX: &str = "/history/";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Reading {
    count: Option<u32>,
    entry: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Restoration {
    restore: String,
}

/// Runs a command. One with the option `JSON` replies with JSON as text.
async fn run(app: &App, command: Vec<ByteString>) -> Result<Json<Value>, Problem> {
    Ok(Json(match unless_error(app.commands.run(command).await)? {
        Reply::Bulk(text) => serde_json::from_slice(&text).unwrap_or_default(),
        other => json::of(&other),
    }))
}

pub(crate) async fn read(State(app): State<App>, uri: Uri) -> Result<Json<Value>, Problem> {
    let options = match parse_query(&uri)? {
        Reading { entry: Some(entry), .. } => argv(["ENTRY".to_owned(), entry]),
        Reading { count: Some(count), .. } => argv(["COUNT".to_owned(), count.to_string(), "JSON".to_owned()]),
        _ => argv(["JSON"]),
    };
    run(&app, [argv([b"DOT.HISTORY", &key_in(&uri, PREFIX)[..]]), options].concat()).await
}

/// Responds with the history afterwards.
pub(crate) async fn restore(
    State(app): State<App>,
    uri: Uri,
    body: Result<Json<Restoration>, JsonRejection>,
) -> Result<Json<Value>, Problem> {
    let options = QueryOptions::only_quorums(&uri)?;
    let key = key_in(&uri, PREFIX);
    let Json(body) = body.map_err(|why| problem(why.status(), "ERR", &why.body_text()))?;
    unless_error(app.commands.run(options.wrap(argv([b"DOT.RESTORE", &key[..], body.restore.as_bytes()]))).await)?;
    run(&app, argv([b"DOT.HISTORY", &key[..], b"JSON"])).await
}

pub(crate) async fn forget(State(app): State<App>, uri: Uri) -> Result<StatusCode, Problem> {
    let command = QueryOptions::only_quorums(&uri)?.wrap(argv([b"DOT.FORGET", &key_in(&uri, PREFIX)[..]]));
    unless_error(app.commands.run(command).await).map(|_| StatusCode::NO_CONTENT)
}

pub(crate) async fn report(State(app): State<App>) -> Result<Json<Value>, Problem> {
    run(&app, argv(["DOT.REPORT", "JSON"])).await
}
