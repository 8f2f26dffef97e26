//! Guards for an HTTP server that faces browsers: the check of a request's origin, and a policy for its own page.

use std::net::IpAddr;

use axum::Router;
use axum::http::{HeaderMap, HeaderName, header};
use axum::routing::get;

/// The content security policy: no external resources, and no inline code that client data could inject.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Returns the routes of a page's files, given as their paths and texts.
pub(crate) fn files<S: Clone + Send + Sync + 'static>(files: &[(&'static str, &'static str)]) -> Router<S> {
    let mut router = Router::new();
    for &(path, text) in files {
        let kind = match path.rsplit_once('.') {
            Some((_, "js")) => "text/javascript; charset=utf-8",
            Some((_, "css")) => "text/css; charset=utf-8",
            _ => "text/html; charset=utf-8",
        };
        let headers = [(header::CONTENT_TYPE, kind), (header::CONTENT_SECURITY_POLICY, POLICY)];
        router = router.route(path, get(async move || (headers, text)));
    }
    router
}

/// Returns whether the request comes from a page of another site, according to the headers that browsers add. DNS
/// rebinding makes a foreign page look same-origin, so without a password `Host` must be an IP address or `localhost`.
pub(crate) fn is_cross_site(headers: &HeaderMap, needs_password: bool) -> bool {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    let host = text(header::HOST).unwrap_or_default();
    let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(host, |(name, _)| name);
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let is_host_allowed = needs_password || is_address || name.eq_ignore_ascii_case("localhost") || name.is_empty();
    let origin = text(header::ORIGIN).map(|origin| origin.split_once("://").map_or(origin, |(_, host)| host));
    let from = headers.get("sec-fetch-site").and_then(|site| site.to_str().ok());
    let is_navigation = headers.get("sec-fetch-mode").is_some_and(|mode| mode == "navigate");
    let is_foreign = matches!(from, Some("cross-site" | "same-site")) && !is_navigation;
    !is_host_allowed || is_foreign || origin.is_some_and(|origin| origin != host)
}

/// Returns whether a proxy says that it has forwarded the request. Its client may be anywhere, whatever the header claims.
pub(crate) fn is_forwarded(headers: &HeaderMap) -> bool {
    const NAMES: [&str; 7] = [
        "forwarded",
        "via",
        "x-real-ip",
        "x-client-ip",
        "true-client-ip",
        "cf-connecting-ip",
        "x-envoy-external-address",
    ];
    headers.keys().map(HeaderName::as_str).any(|name| name.starts_with("x-forwarded") || NAMES.contains(&name))
}
