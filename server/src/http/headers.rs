//! Conditional and content headers. A request that has one which its route does not honour is refused: ignoring
//! `If-Match` would overwrite a newer value, and ignoring `Content-Range` would store a part as the whole.

use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};

use super::problem::{Problem, bad_request, problem};

/// Carries the causal context of a read or a write.
pub(crate) const CONTEXT: HeaderName = HeaderName::from_static("x-dotted-context");

/// Refuses the headers that the route does not honour. Only `/kv/<key>` has entity tags.
pub(crate) fn check(method: &Method, path: &str, headers: &HeaderMap) -> Result<(), Problem> {
    let has_tags = path.starts_with("/kv/");
    let is_read = [Method::GET, Method::HEAD].contains(method);
    for (name, value) in headers {
        let is = |wanted: &str| value.as_bytes().eq_ignore_ascii_case(wanted.as_bytes());
        let refused = |why: &str| Err(bad_request(&format!("the header {name} is not supported: {why}")));
        match name.as_str() {
            "content-length" | "content-type" => {}
            "content-encoding" if is("identity") => {}
            "transfer-encoding" if is("chunked") => {}
            "content-encoding" | "transfer-encoding" => {
                let why = format!("this {name} is not supported: send the body uncompressed");
                return Err(problem(StatusCode::UNSUPPORTED_MEDIA_TYPE, "ERR", &why));
            }
            "if-match" | "if-none-match" | "x-dotted-context" if !has_tags => {
                return refused("only /kv/<key> takes it");
            }
            "if-match" | "if-none-match" | "x-dotted-context"
                if !is_read && headers.get_all(name).iter().count() > 1 =>
            {
                return refused("a write takes it once");
            }
            "if-match" | "if-none-match" => {}
            // An entity tag takes precedence over a date (RFC 9110, 13.2.2).
            "if-modified-since" if has_tags && headers.contains_key(header::IF_NONE_MATCH) => {}
            "if-unmodified-since" if has_tags && headers.contains_key(header::IF_MATCH) => {}
            "if-modified-since" | "if-unmodified-since" => {
                return refused("there are no dates; use the ETag of /kv/<key>");
            }
            // A read answers 200 with the whole body and `Accept-Ranges: none`, which is how HTTP declines a range.
            "range" | "if-range" if is_read => {}
            "range" | "if-range" | "content-range" => return refused("a request writes a whole value"),
            "digest" | "repr-digest" | "if" => return refused("it would have no effect"),
            other if other.starts_with("content-") || other.starts_with("if-") => {
                return refused("it would have no effect");
            }
            _ => {}
        }
    }
    Ok(())
}

/// Adds the headers that every response has. Without `Cache-Control`, browsers keep a 300 or a 404 indefinitely.
pub(super) fn add_defaults(headers: &mut HeaderMap) {
    let caching = if headers.contains_key(header::ETAG) { "private, no-cache" } else { "no-store" };
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(caching));
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("none"));
    // Values are client data, so browsers must never sniff them as HTML.
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
}

/// Returns whether a conditional header names the current context or `*`, or `None` if the header is absent. `If-Match`
/// compares strongly, so a weak tag matches in `If-None-Match` only.
pub(crate) fn matches_etag(headers: &HeaderMap, name: &HeaderName, context: &str) -> Option<bool> {
    let is_current = |tag: &str| {
        let tag = if name == header::IF_NONE_MATCH { tag.trim_start_matches("W/") } else { tag };
        tag == "*" || tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"')) == Some(context)
    };
    headers.contains_key(name).then(|| header_items(headers, name.clone()).any(is_current))
}

/// Returns the items of a header that is a list.
pub(crate) fn header_items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}
