//! `/types/<key>` reads and changes a key of any type as JSON, and `/command` executes any command.

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::App;
use super::commands::{Argv, argv};
use super::json;
use super::problem::{Problem, bad_request, not_found, problem, refused, unless_error};
use crate::base::resp::Reply;
use crate::http::query::{QueryOptions, key_in};

pub(crate) async fn read(State(app): State<App>, uri: Uri) -> Result<Response, Problem> {
    let options = QueryOptions::only_quorums(&uri)?;
    let key = key_in(&uri, "/types/");
    let run = |command: Argv| app.commands.run(options.wrap(command));
    let Reply::Simple(kind) = unless_error(run(argv([b"TYPE", &key[..]])).await)? else {
        return Err(problem(StatusCode::INTERNAL_SERVER_ERROR, "ERR", "unexpected reply to TYPE"));
    };
    let command = match kind.as_ref() {
        "none" => return Err(not_found()),
        "string" => argv([b"GET", &key[..]]),
        "hash" => argv([b"HGETALL", &key[..]]),
        "set" => argv([b"SMEMBERS", &key[..]]),
        "list" => argv([b"LRANGE", &key[..], b"0", b"-1"]),
        "ReJSON-RL" => argv([b"JSON.GET", &key[..]]),
        "stream" => argv([b"XRANGE", &key[..], b"-", b"+"]),
        _ => argv([b"ZRANGE", &key[..], b"0", b"-1", b"WITHSCORES"]),
    };
    let value = run(command).await;
    let ttl = run(argv([b"PTTL", &key[..]])).await;
    let ttl = Some(ttl).filter(|ttl| matches!(ttl, Reply::Integer(ms) if *ms >= 0));
    let value = match unless_error(value)? {
        Reply::Bulk(text) if kind == "ReJSON-RL" => serde_json::from_slice(&text).unwrap_or_default(),
        other => json::of(&other),
    };
    let shown = json!({
        "key": json::text(&key),
        "type": kind,
        "ttl_ms": ttl.as_ref().map(json::of),
        "value": value,
    });
    Ok(Json(shown).into_response())
}

/// The changes to one key, applied in one transaction.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Change {
    /// The amount to add to a counter.
    increment: Option<Value>,
    /// Members to add to a set.
    add: Vec<Value>,
    /// Members to remove from a set.
    remove: Vec<Value>,
    /// Hash fields to set.
    set: Map<String, Value>,
    /// Hash fields to remove.
    unset: Vec<Value>,
    /// Amounts to add to hash fields.
    increment_fields: Map<String, Value>,
    /// Scores to set in a sorted set.
    scores: Map<String, Value>,
    /// Amounts to add to scores.
    increment_scores: Map<String, Value>,
    /// Members to remove from a sorted set.
    unrank: Vec<Value>,
    /// Elements to append to a list.
    push: Vec<Value>,
    /// Elements to prepend to a list.
    push_front: Vec<Value>,
    /// The TTL to set, in milliseconds.
    ttl_ms: Option<u64>,
}

impl Change {
    /// Translates the changes to commands on the key.
    fn commands(&self, key: &[u8]) -> Result<Vec<Argv>, Problem> {
        let bytes = |value: &Value| {
            let why = "is not a string, a number small enough to be exact, or {\"base64\": ..}";
            json::bytes(value).ok_or_else(|| bad_request(&format!("{value} {why}")))
        };
        let on_key = |name: &str| argv([name.as_bytes(), key]);
        let mut commands = Vec::new();
        if let Some(by) = &self.increment {
            let name = if by.is_f64() { "INCRBYFLOAT" } else { "INCRBY" };
            commands.push(on_key(name).into_iter().chain(argv([bytes(by)?])).collect());
        }
        let lists = [
            ("SADD", &self.add),
            ("SREM", &self.remove),
            ("HDEL", &self.unset),
            ("ZREM", &self.unrank),
            ("RPUSH", &self.push),
            ("LPUSH", &self.push_front),
        ];
        for (name, items) in lists.into_iter().filter(|(_, items)| !items.is_empty()) {
            let items = items.iter().map(bytes).collect::<Result<Vec<_>, _>>()?;
            commands.push(on_key(name).into_iter().chain(argv(items)).collect());
        }
        if !self.set.is_empty() {
            let mut command = on_key("HSET");
            for (field, value) in &self.set {
                command.extend(argv([field.as_bytes(), &bytes(value)?]));
            }
            commands.push(command);
        }
        if !self.scores.is_empty() {
            let mut command = on_key("ZADD");
            for (member, score) in &self.scores {
                command.extend(argv([&bytes(score)?[..], member.as_bytes()]));
            }
            commands.push(command);
        }
        for (field, by) in &self.increment_fields {
            let name = if by.is_f64() { "HINCRBYFLOAT" } else { "HINCRBY" };
            commands.push(on_key(name).into_iter().chain(argv([field.as_bytes(), &bytes(by)?])).collect());
        }
        for (member, by) in &self.increment_scores {
            commands.push(on_key("ZINCRBY").into_iter().chain(argv([&bytes(by)?[..], member.as_bytes()])).collect());
        }
        if let Some(ms) = self.ttl_ms {
            commands.push(on_key("PEXPIRE").into_iter().chain(argv([ms.to_string()])).collect());
        }
        if commands.is_empty() {
            return Err(bad_request(
                "nothing to do: give at least one of increment, add, remove, set, unset, increment_fields, scores, \
                 increment_scores, unrank, push, push_front, ttl_ms",
            ));
        }
        Ok(commands)
    }
}

/// The maximum number of arguments that one request may produce.
const MAX_ARGUMENTS: usize = 65_536;

fn check_argument_count(count: usize) -> Result<(), Problem> {
    let why = format!("an HTTP request is limited to {MAX_ARGUMENTS} command arguments");
    if count > MAX_ARGUMENTS { Err(problem(StatusCode::PAYLOAD_TOO_LARGE, "ERR", &why)) } else { Ok(()) }
}

type Body<T> = Result<Json<T>, JsonRejection>;

fn body_of<T>(body: Body<T>) -> Result<T, Problem> {
    body.map(|Json(body)| body).map_err(|why| problem(why.status(), "ERR", &why.body_text()))
}

/// Applies the changes as one transaction, and returns each command's reply.
pub(crate) async fn change(State(app): State<App>, uri: Uri, body: Body<Change>) -> Result<Response, Problem> {
    let options = QueryOptions::only_quorums(&uri)?;
    let commands = body_of(body)?.commands(&key_in(&uri, "/types/"))?;
    check_argument_count(commands.iter().map(Vec::len).sum())?;
    let all = std::iter::once(argv(["MULTI"])).chain(commands).chain([options.wrap(argv(["EXEC"]))]);
    let replies = app.commands.run_all(all.collect()).await;
    match replies.last() {
        Some(Reply::Error(why)) => Err(refused(why)),
        Some(Reply::Array(results)) => {
            // As in Redis, a failed command does not stop the others, so all replies are returned.
            let has_failed = results.iter().any(Reply::is_error);
            let status = if has_failed { StatusCode::CONFLICT } else { StatusCode::OK };
            let mut body = json!({ "replies": results.iter().map(json::of).collect::<Vec<_>>() });
            if has_failed {
                body["error"] = Value::from("PARTLY");
                body["message"] = Value::from("some changes failed and the others were applied: see replies");
            }
            Ok((status, Json(body)).into_response())
        }
        _ => Err(problem(StatusCode::INTERNAL_SERVER_ERROR, "ERR", "unexpected reply to EXEC")),
    }
}

/// Executes any command, given as an array of its name and arguments.
pub(crate) async fn command(State(app): State<App>, uri: Uri, body: Body<Vec<Value>>) -> Result<Response, Problem> {
    let options = QueryOptions::only_quorums(&uri)?;
    let arguments: Option<Vec<Vec<u8>>> = body_of(body)?.iter().map(json::bytes).collect();
    check_argument_count(arguments.as_ref().map_or(0, Vec::len))?;
    let arguments = arguments.filter(|arguments| !arguments.is_empty());
    let arguments = arguments
        .ok_or_else(|| bad_request("a command is an array of strings and numbers: [\"SET\", \"k\", \"v\"]"))?;
    let reply = unless_error(app.commands.run(options.wrap(argv(arguments))).await)?;
    Ok(Json(json!({ "reply": json::of(&reply) })).into_response())
}
