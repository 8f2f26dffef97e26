//! Limits the number of concurrent HTTP requests, counting each until its response has been sent.
//!
//! Requests over the limit wait. Health checks and devices are exempt.
//! Long-lived `/merges` and `/changes` streams have a separate limit, and large bodies share a memory budget.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::StreamExt as _;
use hyper::body::{Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::base::config::MAX_VALUE_BYTES;
use crate::http::problem::{Problem, problem};
use crate::http::{App, SYNC_PATH};

/// The maximum number of concurrent requests. Each may hold a value of the maximum size.
const MAX_REQUESTS: usize = 256;
/// The maximum number of `/merges` and `/changes` streams. Further ones are rejected.
const MAX_STREAMS: usize = 256;
/// The memory budget of request bodies, in chunks. The first chunk of each body is free.
const CHUNK_BYTES: usize = 256 * 1024;
const MAX_CHUNKS: usize = 1_024;
/// The time that a body may stall, or wait for memory, before the request fails.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The permits for requests, streams and body memory.
#[derive(Clone)]
pub(crate) struct ConcurrencyLimit {
    requests: Arc<Semaphore>,
    streams: Arc<Semaphore>,
    body_chunks: Arc<Semaphore>,
}

impl Default for ConcurrencyLimit {
    fn default() -> Self {
        Self {
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
            body_chunks: Arc::new(Semaphore::new(MAX_CHUNKS)),
        }
    }
}

pub(crate) async fn wait(State(app): State<App>, request: Request, next: Next) -> Result<Response, Problem> {
    if ["/health", "/ready", SYNC_PATH].contains(&request.uri().path()) {
        return Ok(next.run(request).await);
    }
    let (head, body) = request.into_parts();
    // Read the body before taking a permit, so that a slow sender does not block others.
    let (body, _memory) = read_body(body, &app.limit.body_chunks).await?;
    let refused = |code, why: &str| problem(StatusCode::SERVICE_UNAVAILABLE, code, why);
    let permit = Arc::clone(&app.limit.requests).acquire_owned().await;
    let permit = permit.map_err(|_| refused("TRYAGAIN", "the node is shutting down"))?;
    let permit = match head.uri.path() {
        "/merges" | "/changes" => Arc::clone(&app.limit.streams).try_acquire_owned().map_err(|_| {
            refused("BUSY", "too many /merges and /changes streams are open (limit 256): try another node")
        })?,
        _ => permit,
    };
    let response = next.run(Request::from_parts(head, body)).await;
    Ok(response.map(|body| Body::new(PermitBody { body, is_sending: false, _permit: Some(permit) })))
}

/// Reads a body. The bytes received so far count against the budget until the handler returns.
async fn read_body(body: Body, body_chunks: &Arc<Semaphore>) -> Result<(Body, Option<OwnedSemaphorePermit>), Problem> {
    let mut held: Option<OwnedSemaphorePermit> = None;
    let mut received = Vec::new();
    let mut parts = body.into_data_stream();
    while let Some(part) = timeout(BODY_TIMEOUT, parts.next()).await.map_err(|_| {
        let why = format!("no body data was received for {} s", BODY_TIMEOUT.as_secs());
        problem(StatusCode::REQUEST_TIMEOUT, "TIMEOUT", &why)
    })? {
        received.extend_from_slice(&part.map_err(|why| problem(StatusCode::BAD_REQUEST, "ERR", &why.to_string()))?);
        // The handler reports an oversized body.
        if received.len() as u64 > MAX_VALUE_BYTES {
            break;
        }
        let missing = received.len() / CHUNK_BYTES - held.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        if missing > 0 {
            let more = timeout(BODY_TIMEOUT, Arc::clone(body_chunks).acquire_many_owned(missing as u32)).await;
            let Ok(Ok(more)) = more else {
                let why = "the node is receiving too many large bodies: try again";
                return Err(problem(StatusCode::SERVICE_UNAVAILABLE, "BUSY", why));
            };
            match &mut held {
                Some(held) => held.merge(more),
                None => held = Some(more),
            }
        }
    }
    Ok((Body::from(received), held))
}

/// A response body that holds its permit until it is sent or dropped.
struct PermitBody {
    body: Body,
    /// Whether sending has begun. Hyper drops a body that reports its end, even if the client has not read the last
    /// frame.
    is_sending: bool,
    _permit: Option<OwnedSemaphorePermit>,
}

impl HttpBody for PermitBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.is_sending = true;
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        !self.is_sending && self.body.is_end_stream()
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
        let permits = Arc::new(Semaphore::new(1));
        let permit = Arc::clone(&permits).try_acquire_owned().ok();
        let mut response = PermitBody { body: Body::from("value"), is_sending: false, _permit: permit };
        let mut context = Context::from_waker(std::task::Waker::noop());
        assert!(matches!(Pin::new(&mut response).poll_frame(&mut context), Poll::Ready(Some(Ok(_)))));
        assert!(!response.is_end_stream() && permits.available_permits() == 0);
        assert!(matches!(Pin::new(&mut response).poll_frame(&mut context), Poll::Ready(None)));
        drop(response);
        assert_eq!(permits.available_permits(), 1);
        assert!(PermitBody { body: Body::empty(), is_sending: false, _permit: None }.is_end_stream());
    }
}
