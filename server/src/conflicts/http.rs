//! `/conflicts/<key>` shows and resolves the conflicts of a key of any type.

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::{StatusCode, Uri};
use serde::Deserialize;
use serde_json::Value;

use crate::base::resp::Reply;
use crate::conflicts::conflict::NO_SUCH_CONFLICT;
use crate::http::commands::argv;
use crate::http::problem::{Problem, bad_request, not_found, problem, unless_error};
use crate::http::query::{QueryOptions, key_in, parse_query};
use crate::http::{App, json};

const PREFIX: &str = "/conflicts/";

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Paging {
    cursor: Option<String>,
    count: Option<u32>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Resolution {
    keep: Option<String>,
    node: Option<String>,
    id: Option<String>,
    pick: Option<u32>,
}

impl Resolution {
    /// Returns the arguments of `DOT.RESOLVE` after the key.
    fn arguments(self) -> Result<Vec<String>, Problem> {
        match (self.keep.as_deref(), self.node, self.id, self.pick) {
            (Some("latest"), None, None, None) => Ok(vec!["LWW".into()]),
            (Some("least"), None, None, None) => Ok(vec!["MIN".into()]),
            (Some("greatest"), None, None, None) => Ok(vec!["MAX".into()]),
            (None, Some(node), None, None) => Ok(vec!["NODE".into(), node]),
            (None, None, Some(id), Some(pick)) => Ok(vec!["PICK".into(), pick.to_string(), "CONFLICT".into(), id]),
            _ => Err(bad_request("give keep (latest, least or greatest), or node, or id and pick")),
        }
    }
}

async fn page(app: &App, key: &[u8], paging: Paging) -> Result<Json<Value>, Problem> {
    let mut command = argv([b"DOT.GET", key, b"CURSOR", paging.cursor.as_deref().unwrap_or("0").as_bytes()]);
    if let Some(count) = paging.count {
        command.extend(argv(["COUNT".to_owned(), count.to_string()]));
    }
    let page = json::of(&unless_error(app.commands.run(command).await)?);
    if page["type"] == "none" { Err(not_found()) } else { Ok(Json(page)) }
}

pub(crate) async fn read(State(app): State<App>, uri: Uri) -> Result<Json<Value>, Problem> {
    page(&app, &key_in(&uri, PREFIX), parse_query(&uri)?).await
}

/// Responds with the first page of the conflicts that remain.
pub(crate) async fn resolve(
    State(app): State<App>,
    uri: Uri,
    body: Result<Json<Resolution>, JsonRejection>,
) -> Result<Json<Value>, Problem> {
    let options = QueryOptions::only_quorums(&uri)?;
    let key = key_in(&uri, PREFIX);
    let Json(resolution) = body.map_err(|why| problem(why.status(), "ERR", &why.body_text()))?;
    let mut command = argv([b"DOT.RESOLVE", &key[..]]);
    command.extend(argv(resolution.arguments()?));
    let reply = app.commands.run(options.wrap(command)).await;
    let remaining = page(&app, &key, Paging::default()).await?;
    if reply == Reply::error(NO_SUCH_CONFLICT) {
        return Err(problem(StatusCode::CONFLICT, "ERR", NO_SUCH_CONFLICT.trim_start_matches("ERR ")));
    }
    unless_error(reply)?;
    Ok(remaining)
}
