//! `/kv/<key>`: reads and writes values, with their causal context in a header.
//!
//! | request | effect |
//! |---|---|
//! | `GET` | the value; 300 and all of them, if there are siblings; 404 |
//! | `PUT`, `POST` | replaces what the coordinator sees, as `SET` does |
//! | `PUT`, `POST` with `X-Dotted-Context` | replaces exactly what that context has seen (`-`: nothing) |
//! | `PUT`, `POST` with `If-Match: "context"` | replaces it only if there is a value, and none that the context has not seen |
//! | `PUT`, `POST` with `If-Match: *` | writes only if there is a value |
//! | `PUT`, `POST` with `If-None-Match: *` | writes only if there is nothing |
//! | `DELETE` | removes what the coordinator sees, or what the context has seen |

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::base::resp::Reply;
use crate::http::commands::{Argv, argv};
use crate::http::headers::{CONTEXT, matches_etag};
use crate::http::problem::{Problem, bad_request, not_found, problem, refused, unless_error};
use crate::http::query::{QueryOptions, key_in, parse_query};
use crate::http::{App, json};

/// Carries the number of siblings after a write.
const SIBLINGS: HeaderName = HeaderName::from_static("x-dotted-siblings");
/// The receipt headers: the owners and stand-ins that took part, and those of them that have the write on disk.
const RECEIPT: [HeaderName; 3] = [
    HeaderName::from_static("x-dotted-owners"),
    HeaderName::from_static("x-dotted-stand-ins"),
    HeaderName::from_static("x-dotted-on-disk"),
];

/// A request in progress, with its parameters and its receipt.
struct KeyRequest {
    app: App,
    key: Vec<u8>,
    options: QueryOptions,
    receipt: HeaderMap,
}

impl KeyRequest {
    fn new(app: App, uri: &Uri) -> Result<Self, Problem> {
        Ok(Self { app, key: key_in(uri, "/kv/"), options: parse_query(uri)?, receipt: HeaderMap::new() })
    }

    /// Executes a command and keeps its receipt. An error reply becomes a problem.
    async fn run(&mut self, command: Argv) -> Result<Reply, Problem> {
        match self.app.commands.run(self.options.wrap(command)).await {
            Reply::Array(mut parts) if self.options.receipt == Some(true) && parts.len() == 2 => {
                if let Some(Reply::Array(receipts)) = parts.pop() {
                    receipts.into_iter().for_each(|receipt| self.set_receipt(receipt));
                }
                unless_error(parts.remove(0))
            }
            other => unless_error(other),
        }
    }

    /// Reads the context and the siblings of the key or its field.
    async fn siblings(&mut self) -> Result<(Option<String>, Vec<Reply>), Problem> {
        let command = self.options.with_field(argv([b"DOT.GET", &self.key[..]]));
        siblings_of(self.run(command).await?)
    }

    fn set_receipt(&mut self, receipt: Reply) {
        let Reply::Map(parts) = receipt else { return };
        for (name, (_, nodes)) in RECEIPT.into_iter().zip(parts) {
            let Reply::Array(nodes) = nodes else { continue };
            let nodes = nodes.iter().filter_map(|node| match node {
                Reply::Bulk(node) => Some(String::from_utf8_lossy(node).into_owned()),
                _ => None,
            });
            if let Ok(nodes) = HeaderValue::from_str(&nodes.collect::<Vec<_>>().join(",")) {
                self.receipt.insert(name, nodes);
            }
        }
    }

    async fn read(&mut self, headers: &HeaderMap) -> Result<Response, Problem> {
        self.options.reject_ttl()?;
        let (context, siblings) = self.siblings().await?;
        let Some(context) = context else {
            return Err(if headers.contains_key(header::IF_MATCH) { precondition_failed() } else { not_found() });
        };
        let is_current = matches_etag(headers, &header::IF_MATCH, &context);
        if is_current.is_some_and(|is_current| !is_current || siblings.is_empty()) {
            return Err(precondition_failed());
        }
        let etag_headers = context_headers(&context);
        if siblings.is_empty() {
            return Ok((etag_headers, not_found()).into_response());
        }
        if matches_etag(headers, &header::IF_NONE_MATCH, &context) == Some(true) {
            return Ok((StatusCode::NOT_MODIFIED, etag_headers).into_response());
        }
        if let [Reply::Map(only)] = siblings.as_slice()
            && let Some((_, Reply::Bulk(value))) = only.first()
        {
            let kind = [(header::CONTENT_TYPE, content_type_of(value))];
            return Ok((etag_headers, kind, value.clone()).into_response());
        }
        let siblings: Vec<Value> = siblings.iter().map(json::of).collect();
        let body = json!({ "context": context, "siblings": siblings });
        Ok((StatusCode::MULTIPLE_CHOICES, etag_headers, Json(body)).into_response())
    }

    async fn write(&mut self, headers: &HeaderMap, body: &[u8]) -> Result<Response, Problem> {
        let condition = Condition::from_headers(headers)?;
        let options = &self.options;
        if options.field.is_some() || matches!(condition, Condition::Context(_) | Condition::IfMatch(_)) {
            options.reject_ttl()?;
        }
        let (context, conditions) = match condition {
            Condition::Context(context) => (context, [None, None]),
            Condition::IfMatch(context) => {
                let must_exist = (context != b"-").then_some("XX");
                (context, [Some("IFCURRENT"), must_exist])
            }
            // There is no HSET for existing fields only, so this replaces the siblings that a read finds.
            Condition::IfExists if options.field.is_some() => {
                let (context, siblings) = self.siblings().await?;
                let context = context.filter(|_| !siblings.is_empty()).ok_or_else(precondition_failed)?;
                (context.into_bytes(), [None, Some("XX")])
            }
            Condition::Unconditional | Condition::IfExists | Condition::IfAbsent => {
                let command = options.plain_write(&self.key, body, &condition);
                return match (self.run(command).await?, condition) {
                    (Reply::Null | Reply::Integer(0), Condition::IfAbsent) => {
                        Err(problem(StatusCode::PRECONDITION_FAILED, "ERR", "the key or field already exists"))
                    }
                    (Reply::Null, _) => Err(precondition_failed()),
                    _ => Ok(StatusCode::NO_CONTENT.into_response()),
                };
            }
        };
        let conditions = conditions.into_iter().flatten().map(str::as_bytes);
        let command = argv([b"DOT.SET", &self.key[..], &context, body].into_iter().chain(conditions));
        write_response(self.run(self.options.with_field(command)).await?)
    }

    async fn remove(&mut self, headers: &HeaderMap) -> Result<Response, Problem> {
        self.options.reject_ttl()?;
        match Condition::from_headers(headers)? {
            Condition::Unconditional => {
                let command = match &self.options.field {
                    Some(field) => argv([b"HDEL", &self.key[..], field.as_bytes()]),
                    None => argv([b"DEL", &self.key[..]]),
                };
                match self.run(command).await? {
                    Reply::Integer(0) => Err(not_found()),
                    _ => Ok(StatusCode::NO_CONTENT.into_response()),
                }
            }
            Condition::Context(context) => {
                let command = self.options.with_field(argv([b"DOT.DEL", &self.key[..], &context]));
                write_response(self.run(command).await?)
            }
            Condition::IfMatch(_) | Condition::IfExists | Condition::IfAbsent => {
                Err(bad_request("DELETE supports X-Dotted-Context, but not If-Match or If-None-Match"))
            }
        }
    }

    fn add_receipt(self, response: Result<Response, Problem>) -> Response {
        let mut response = response.into_response();
        response.headers_mut().extend(self.receipt);
        response
    }
}

/// Context and siblings, as DOT.GET and DOT.SET give them.
fn siblings_of(reply: Reply) -> Result<(Option<String>, Vec<Reply>), Problem> {
    match reply {
        // A collection with conflicts has no single value either.
        Reply::Map(pairs)
            if pairs.iter().any(|(name, kind)| *name == Reply::bulk("type") && *kind != Reply::bulk("string")) =>
        {
            Err(refused("WRONGTYPE the key holds no string: see /types and /conflicts"))
        }
        Reply::Map(pairs) => {
            let mut parts = pairs.into_iter().map(|(_, part)| part);
            let context = match parts.next() {
                Some(Reply::Bulk(context)) => Some(String::from_utf8_lossy(&context).into_owned()),
                Some(Reply::Error(why)) => return Err(refused(&why)),
                _ => None,
            };
            match parts.next() {
                Some(Reply::Array(siblings)) => Ok((context, siblings)),
                _ => Ok((context, Vec::new())),
            }
        }
        other => Err(problem(StatusCode::INTERNAL_SERVER_ERROR, "ERR", &format!("unexpected reply {other:?}"))),
    }
}

fn context_headers(context: &str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let tag = format!("\"{context}\"");
    // A context is text of letters and digits.
    if let (Ok(context), Ok(tag)) = (HeaderValue::from_str(context), HeaderValue::from_str(&tag)) {
        headers.insert(CONTEXT, context);
        headers.insert(header::ETAG, tag);
    }
    headers
}

fn precondition_failed() -> Problem {
    let why = "there is no value, or it has changed since the context was read: read it again and retry";
    problem(StatusCode::PRECONDITION_FAILED, "ERR", why)
}

pub(crate) async fn read(State(app): State<App>, uri: Uri, headers: HeaderMap) -> Result<Response, Problem> {
    let mut request = KeyRequest::new(app, &uri)?;
    let response = request.read(&headers).await;
    Ok(request.add_receipt(response))
}

/// Guesses a value's content type, as none is stored.
fn content_type_of(value: &[u8]) -> &'static str {
    let may_be_json = value.first().is_some_and(|first| b"{[\"".contains(first));
    if may_be_json && serde_json::from_slice::<serde::de::IgnoredAny>(value).is_ok() {
        "application/json"
    } else if std::str::from_utf8(value).is_ok() {
        "text/plain; charset=utf-8"
    } else {
        "application/octet-stream"
    }
}

/// The context or precondition that a write request carries.
enum Condition {
    /// No header.
    Unconditional,
    /// `X-Dotted-Context`: replaces what the context covers, and keeps other siblings.
    Context(Vec<u8>),
    /// `If-Match` with an ETag: the context must cover every sibling.
    IfMatch(Vec<u8>),
    /// `If-Match: *`: a value must exist.
    IfExists,
    /// `If-None-Match: *`: no value may exist.
    IfAbsent,
}

impl Condition {
    fn from_headers(headers: &HeaderMap) -> Result<Self, Problem> {
        let header = |name: HeaderName| headers.get(name).map(|value| value.as_bytes().to_vec());
        match (header(CONTEXT), header(header::IF_MATCH), header(header::IF_NONE_MATCH)) {
            (None, None, None) => Ok(Self::Unconditional),
            (Some(context), None, None) => Ok(Self::Context(context)),
            (None, Some(all), None) if all == b"*" => Ok(Self::IfExists),
            (None, Some(tag), None) => match tag.strip_prefix(b"\"").and_then(|tag| tag.strip_suffix(b"\"")) {
                Some(context) if !context.contains(&b'"') => Ok(Self::IfMatch(context.to_vec())),
                _ => Err(bad_request("If-Match takes * or one quoted ETag")),
            },
            (None, None, Some(all)) if all == b"*" => Ok(Self::IfAbsent),
            (None, None, Some(_)) => Err(bad_request("If-None-Match takes only * on a write")),
            _ => Err(bad_request("X-Dotted-Context, If-Match and If-None-Match cannot be combined")),
        }
    }
}

pub(crate) async fn write(
    State(app): State<App>,
    uri: Uri,
    headers: HeaderMap,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Problem> {
    let mut request = KeyRequest::new(app, &uri)?;
    let body = body.map_err(|why| problem(why.status(), "ERR", &why.body_text()))?;
    let response = request.write(&headers, &body).await;
    Ok(request.add_receipt(response))
}

/// Builds the response with the written context and the sibling count.
fn write_response(reply: Reply) -> Result<Response, Problem> {
    match reply {
        Reply::Null | Reply::NullArray => Err(precondition_failed()),
        Reply::Array(parts) => match parts.as_slice() {
            [Reply::Bulk(context), Reply::Integer(siblings)] => {
                let mut headers = context_headers(&String::from_utf8_lossy(context));
                headers.insert(SIBLINGS, HeaderValue::from(*siblings));
                Ok((StatusCode::NO_CONTENT, headers).into_response())
            }
            _ => Ok(StatusCode::NO_CONTENT.into_response()),
        },
        _ => Ok(StatusCode::NO_CONTENT.into_response()),
    }
}

pub(crate) async fn remove(State(app): State<App>, uri: Uri, headers: HeaderMap) -> Result<Response, Problem> {
    let mut request = KeyRequest::new(app, &uri)?;
    let response = request.remove(&headers).await;
    Ok(request.add_receipt(response))
}

/// The query parameters of `GET /kv`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Listing {
    cursor: Option<u64>,
    matching: Option<String>,
    count: Option<u32>,
    conflicts: Option<bool>,
}

/// Lists a page of keys with the next cursor, which is `"0"` after the last page.
pub(crate) async fn list(State(app): State<App>, uri: Uri) -> Result<Response, Problem> {
    let listing: Listing = parse_query(&uri)?;
    let name = if listing.conflicts == Some(true) { "DOT.CONFLICTS" } else { "SCAN" };
    let mut command = vec![name.to_owned(), listing.cursor.unwrap_or(0).to_string()];
    command.extend(listing.matching.into_iter().flat_map(|pattern| ["MATCH".to_owned(), pattern]));
    command.extend(["COUNT".to_owned(), listing.count.unwrap_or(100).clamp(1, 10_000).to_string()]);
    let page = match json::of(&unless_error(app.commands.run(argv(command)).await)?) {
        Value::Array(parts) if parts.len() == 2 => json!({ "cursor": parts[0], "keys": parts[1] }),
        other => other,
    };
    Ok(Json(page).into_response())
}

impl QueryOptions {
    fn with_field(&self, command: Argv) -> Argv {
        let field = self.field.iter().flat_map(|field| ["FIELD", field.as_str()]);
        command.into_iter().chain(argv(field)).collect()
    }

    /// Builds the Redis command for a write without a context.
    fn plain_write(&self, key: &[u8], value: &[u8], condition: &Condition) -> Argv {
        let must_be_new = matches!(condition, Condition::IfAbsent);
        match &self.field {
            Some(field) if must_be_new => argv([b"HSETNX", key, field.as_bytes(), value]),
            Some(field) => argv([b"HSET", key, field.as_bytes(), value]),
            None => {
                let expiry = self.ttl_ms.into_iter().flat_map(|ms| [String::from("PX"), ms.to_string()]);
                let must_exist = matches!(condition, Condition::IfExists).then_some("XX");
                let options = expiry.chain(must_be_new.then_some("NX").or(must_exist).map(str::to_owned));
                argv([b"SET", key, value]).into_iter().chain(argv(options)).collect()
            }
        }
    }
}
