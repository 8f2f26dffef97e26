//! The web page. Its files are embedded in the binary and load nothing external.

use axum::Router;

use super::App;
use crate::net::browser;

pub(super) fn router() -> Router<App> {
    browser::files(&[
        ("/", include_str!("page/index.html")),
        ("/page.css", include_str!("page/page.css")),
        ("/page.js", include_str!("page/page.js")),
        ("/api.js", include_str!("page/api.js")),
        ("/changes.js", include_str!("page/changes.js")),
        ("/conflicts.js", include_str!("page/conflicts.js")),
        ("/description.js", include_str!("page/description.js")),
        ("/devices.js", include_str!("page/devices.js")),
        ("/dom.js", include_str!("page/dom.js")),
        ("/health.js", include_str!("page/health.js")),
        ("/keys.js", include_str!("page/keys.js")),
        ("/owners.js", include_str!("page/owners.js")),
    ])
}
