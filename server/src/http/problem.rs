//! HTTP errors: a status, and a JSON body with an error code and a message.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;

use crate::base::resp::Reply;

/// An error response.
#[derive(Debug)]
pub(crate) struct Problem {
    status: StatusCode,
    code: String,
    message: String,
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        (self.status, Json(json!({ "error": self.code, "message": self.message }))).into_response()
    }
}

pub(crate) fn problem(status: StatusCode, code: &str, message: &str) -> Problem {
    Problem { status, code: code.to_owned(), message: message.to_owned() }
}

/// Returns a 400 error.
pub(crate) fn bad_request(message: &str) -> Problem {
    problem(StatusCode::BAD_REQUEST, "ERR", message)
}

pub(crate) fn not_found() -> Problem {
    problem(StatusCode::NOT_FOUND, "ERR", "no such key")
}

/// Returns the reply, or the problem that it reports.
pub(crate) fn unless_error(reply: Reply) -> Result<Reply, Problem> {
    if let Reply::Error(why) = &reply { Err(refused(why)) } else { Ok(reply) }
}

/// Converts a command's error reply.
pub(crate) fn refused(text: &str) -> Problem {
    let (code, message) = text.split_once(' ').unwrap_or((text, ""));
    let status = match code {
        "NOPERM" => StatusCode::FORBIDDEN,
        "NOFEED" => StatusCode::NOT_FOUND,
        "RESET" => StatusCode::GONE,
        "WRONGTYPE" => StatusCode::CONFLICT,
        "NOQUORUM" | "TRYAGAIN" | "BUSY" => StatusCode::SERVICE_UNAVAILABLE,
        "ERR" if message.contains(" bytes is over the limit of ") => StatusCode::PAYLOAD_TOO_LARGE,
        _ => StatusCode::BAD_REQUEST,
    };
    problem(status, code, message)
}

pub(crate) async fn route_not_found() -> Problem {
    problem(StatusCode::NOT_FOUND, "ERR", "no such route: see /openapi.json")
}

pub(crate) async fn method_not_supported() -> Problem {
    problem(StatusCode::METHOD_NOT_ALLOWED, "ERR", "method not allowed on this route: see /openapi.json")
}

pub(crate) async fn only_for_devices() -> Problem {
    problem(StatusCode::NOT_FOUND, "ERR", "no such route: this listener serves devices at /sync")
}
