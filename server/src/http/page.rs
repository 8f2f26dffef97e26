//! The web page. Its files are embedded in the binary and load nothing external.

use axum::Router;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;

use super::App;

/// The content security policy: no external resources, and no inline code that client data could inject.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

pub(super) fn router() -> Router<App> {
    Router::new()
        .route("/", get(|| file("text/html; charset=utf-8", include_str!("page/index.html"))))
        .route("/page.css", get(|| file("text/css; charset=utf-8", include_str!("page/page.css"))))
        .route("/page.js", get(|| file("text/javascript; charset=utf-8", include_str!("page/page.js"))))
        .route("/conflicts.js", get(|| file("text/javascript; charset=utf-8", include_str!("page/conflicts.js"))))
        .route("/devices.js", get(|| file("text/javascript; charset=utf-8", include_str!("page/devices.js"))))
        .route("/changes.js", get(|| file("text/javascript; charset=utf-8", include_str!("page/changes.js"))))
}

async fn file(kind: &'static str, text: &'static str) -> Response {
    ([(header::CONTENT_TYPE, kind), (header::CONTENT_SECURITY_POLICY, POLICY)], text).into_response()
}
