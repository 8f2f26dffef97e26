//! The web page. Its files are embedded in the binary and load nothing external.

use axum::Router;

use super::App;
use crate::base::net::browser;

pub(crate) fn router() -> Router<App> {
    browser::files(&[
        ("/", include_str!("page/index.html")),
        ("/page.css", include_str!("page/page.css")),
        ("/page.js", include_str!("page/page.js")),
        ("/actions.js", include_str!("page/actions.js")),
        ("/api.js", include_str!("page/api.js")),
        ("/bytes.js", include_str!("page/bytes.js")),
        ("/changes.js", include_str!("page/changes.js")),
        ("/colours.js", include_str!("page/colours.js")),
        ("/conflicts.js", include_str!("page/conflicts.js")),
        ("/contents.js", include_str!("page/contents.js")),
        ("/description.js", include_str!("page/description.js")),
        ("/devices.js", include_str!("page/devices.js")),
        ("/dom.js", include_str!("page/dom.js")),
        ("/editor.js", include_str!("page/editor.js")),
        ("/health.js", include_str!("page/health.js")),
        ("/history.js", include_str!("page/history.js")),
        ("/keys.js", include_str!("page/keys.js")),
        ("/owners.js", include_str!("page/owners.js")),
        ("/panel.js", include_str!("page/panel.js")),
        ("/report.js", include_str!("page/report.js")),
        ("/scan.js", include_str!("page/scan.js")),
        ("/table.js", include_str!("page/table.js")),
        ("/view.js", include_str!("page/view.js")),
    ])
}
