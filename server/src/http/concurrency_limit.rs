//! Limits the number of concurrent HTTP requests, counting each until its response has been sent.
//!
//! Requests over the limit wait, as do all requests until the node accepts clients. Health checks and
//! devices are exempt.
//! Long-lived `/merges` streams have a separate limit, and large bodies share a memory budget.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use hyper::body::{Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::config::MAX_VALUE_BYTES;
use crate::http::problem::{Problem, problem};
use crate::http::{App, sync};

/// The maximum number of concurrent requests. Each may hold a value of the maximum size.
const REQUESTS: usize = 256;
/// The maximum number of `/merges` streams. Further ones are rejected.
const FOLLOWERS: usize = 256;
/// The memory budget of request bodies, in pieces. The first piece of each body is free.
const PIECE_BYTES: usize = 256 * 1024;
const PIECES: usize = 1_024;
/// The time that a body may stall, or wait for memory, before the request fails.
const SILENT_TIME: Duration = Duration::from_secs(10);

/// The permits for requests, streams and body memory. No request permits exist until `begin`.
#[derive(Clone)]
pub(super) struct ConcurrencyLimit {
    free: Arc<Semaphore>,
    followers: Arc<Semaphore>,
    pieces: Arc<Semaphore>,
    have_begun: Arc<AtomicBool>,
}

impl Default for ConcurrencyLimit {
    fn default() -> Self {
        Self {
            free: Arc::new(Semaphore::new(0)),
            followers: Arc::new(Semaphore::new(FOLLOWERS)),
            pieces: Arc::new(Semaphore::new(PIECES)),
            have_begun: Arc::default(),
        }
    }
}

impl ConcurrencyLimit {
    /// Starts admitting requests.
    pub(super) fn begin(&self) {
        self.have_begun.store(true, Ordering::Relaxed);
        self.free.add_permits(REQUESTS);
    }

    pub(super) fn have_begun(&self) -> bool {
        self.have_begun.load(Ordering::Relaxed)
    }

    /// Fails the waiting requests if the node shuts down before it has started.
    pub(super) fn end(&self) {
        if !self.have_begun() {
            self.free.close();
        }
    }
}

pub(super) async fn wait(State(app): State<App>, request: Request, next: Next) -> Response {
    if ["/health", "/ready", sync::PATH].contains(&request.uri().path()) {
        return next.run(request).await;
    }
    let (head, body) = request.into_parts();
    // Read the body before taking a permit, so that a slow sender does not block others.
    let (body, _room) = match take_in(body, &app.turns.pieces).await {
        Ok(taken) => taken,
        Err(refused) => return refused.into_response(),
    };
    let refused = |code, why: &str| problem(StatusCode::SERVICE_UNAVAILABLE, code, why).into_response();
    let Ok(turn) = Arc::clone(&app.turns.free).acquire_owned().await else {
        return refused("TRYAGAIN", "the node is shutting down");
    };
    let turn = match head.uri.path() {
        "/merges" => match Arc::clone(&app.turns.followers).try_acquire_owned() {
            Ok(place) => place,
            Err(_) => return refused("BUSY", "too many /merges streams are open (limit 256): try another node"),
        },
        _ => turn,
    };
    let response = next.run(Request::from_parts(head, body)).await;
    response.map(|body| Body::new(Taken { body, has_begun: false, _turn: Some(turn) }))
}

/// Reads a body. The bytes received so far count against the budget until the handler returns.
async fn take_in(body: Body, pieces: &Arc<Semaphore>) -> Result<(Body, Option<OwnedSemaphorePermit>), Problem> {
    let mut room: Option<OwnedSemaphorePermit> = None;
    let (mut taken, mut parts) = (Vec::new(), body.into_data_stream());
    while let Some(part) = timeout(SILENT_TIME, parts.next()).await.map_err(|_| {
        let why = format!("no body data was received for {} s", SILENT_TIME.as_secs());
        problem(StatusCode::REQUEST_TIMEOUT, "TIMEOUT", &why)
    })? {
        taken.extend_from_slice(&part.map_err(|why| problem(StatusCode::BAD_REQUEST, "ERR", &why.to_string()))?);
        // The handler reports an oversized body.
        if taken.len() as u64 > MAX_VALUE_BYTES {
            break;
        }
        let lacks = taken.len() / PIECE_BYTES - room.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        if lacks > 0 {
            let more = timeout(SILENT_TIME, Arc::clone(pieces).acquire_many_owned(lacks as u32)).await;
            let Ok(Ok(more)) = more else {
                let why = "the node is receiving too many large bodies: try again";
                return Err(problem(StatusCode::SERVICE_UNAVAILABLE, "BUSY", why));
            };
            match &mut room {
                Some(room) => room.merge(more),
                None => room = Some(more),
            }
        }
    }
    Ok((Body::from(taken), room))
}

/// A response body that holds its permit until it is sent or dropped.
struct Taken {
    body: Body,
    /// Whether sending has begun. Hyper drops a body that reports its end, even if the client has not read the last
    /// frame.
    has_begun: bool,
    _turn: Option<OwnedSemaphorePermit>,
}

impl HttpBody for Taken {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.has_begun = true;
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        !self.has_begun && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If a one-frame response released its permit once the frame was queued, a thousand clients that read nothing
    /// could each hold a value of the maximum size.
    #[test]
    fn single_frame_response_holds_its_permit_until_the_body_is_dropped() {
        let room = Arc::new(Semaphore::new(1));
        let turn = Arc::clone(&room).try_acquire_owned().ok();
        let mut taken = Taken { body: Body::from("value"), has_begun: false, _turn: turn };
        let mut context = Context::from_waker(std::task::Waker::noop());
        assert!(matches!(Pin::new(&mut taken).poll_frame(&mut context), Poll::Ready(Some(Ok(_)))));
        assert!(!taken.is_end_stream() && room.available_permits() == 0);
        assert!(matches!(Pin::new(&mut taken).poll_frame(&mut context), Poll::Ready(None)));
        drop(taken);
        assert_eq!(room.available_permits(), 1);
        assert!(Taken { body: Body::empty(), has_begun: false, _turn: None }.is_end_stream());
    }
}
