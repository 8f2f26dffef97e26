//! Drives a connection's [`Pipeline`] with its socket.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::Instant;

use crate::base::drain::Stage;
use crate::base::net::arrival::{self, Connected};
use crate::pipeline::Host;
use crate::pipeline::clients::admission::Admission;
use crate::pipeline::clients::inbox::Messages;
use crate::pipeline::connection::{Next, Pipeline};
use crate::pipeline::session::Session;
use crate::pipeline::worker::WorkerRef;
use crate::pubsub::subscriptions::wait_until_subscriptions_are_shared;
use crate::serve::relocation::Left;

/// Serves the client until the connection closes or moves.
pub(super) async fn run<S: Connected>(
    stream: &mut S,
    session: Session,
    messages: &mut Messages,
    worker: &WorkerRef,
    node: &Arc<Host>,
) -> std::io::Result<Left> {
    let mut pipeline = Pipeline::new(worker.clone(), Arc::clone(node), session);
    let mut drain = pin!(node.drain.reached(Stage::Draining));
    let mut last_arrived_at = Instant::now();
    loop {
        let replies = pipeline.take_replies().await;
        if std::mem::take(&mut pipeline.session.has_new_subscriptions) {
            wait_until_subscriptions_are_shared(node).await;
        }
        if !replies.is_empty() {
            let writing = async {
                stream.write_all(&replies).await?;
                stream.flush().await
            };
            pipeline.while_sending(replies.len(), writing).await?;
        }
        let takes_input = match pipeline.resume(replies) {
            Next::Continue => continue,
            Next::Close => return stream.shutdown().await.map(|()| Left::Closed),
            Next::Wait { takes_input } => takes_input,
        };
        if S::CAN_DETACH
            && let Some((worker, session)) = pipeline.relocation()
        {
            return Ok(Left::For(worker, session));
        }

        let is_draining = pipeline.is_draining;
        let (input, event) = pipeline.idle();
        let room = input.capacity() - input.len();
        // Not biased: a client that receives many messages must still be read.
        tokio::select! {
            message = messages.recv() => match message {
                Some(message) => pipeline.push_messages(message, messages),
                None => return Ok(Left::Closed),
            },
            read = read(stream, input, last_arrived_at, worker.crowd()), if takes_input => {
                let bytes;
                (bytes, last_arrived_at) = read?;
                pipeline.receive(bytes, room, last_arrived_at);
            }
            () = event => {}
            () = &mut drain, if !is_draining => pipeline.is_draining = true,
        }
    }
}

/// Reads more input, and returns its size and arrival time.
async fn read(
    stream: &mut impl Connected,
    input: &mut Vec<u8>,
    last_arrived_at: Instant,
    admission: &Admission,
) -> std::io::Result<(usize, Instant)> {
    poll_fn(|cx| {
        let now = Instant::now();
        let longest = now.saturating_duration_since(last_arrived_at);
        let mut waited = Duration::ZERO;
        // Asking the kernel costs a system call, so only a worker that is late does it.
        if let Some(socket) = stream.socket()
            && admission.is_late(now)
        {
            waited = arrival::time_in_buffer(socket).min(longest);
        }
        let bytes = ready!(pin!(stream.read_buf(input)).poll(cx))?;
        Poll::Ready(Ok((bytes, now - waited)))
    })
    .await
}
