//! The receivers of events: channels that block, and [`Events`] for async code.

use std::pin::Pin;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Context, Poll};

use futures_util::Stream;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// A stream of events, for any async runtime. It keeps those that have not been taken yet. Drop it to unsubscribe.
#[derive(Debug)]
pub struct Events<E>(UnboundedReceiver<E>);

impl<E> Events<E> {
    /// Returns the next event, or `None` once their source is gone. If the future is dropped, no event is lost.
    pub async fn recv(&mut self) -> Option<E> {
        self.0.recv().await
    }
}

impl<E> Stream for Events<E> {
    type Item = E;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<E>> {
        self.0.poll_recv(context)
    }
}

pub(crate) struct Subscribers<E> {
    channels: Vec<Sender<E>>,
    streams: Vec<UnboundedSender<E>>,
}

impl<E> Default for Subscribers<E> {
    fn default() -> Self {
        Self { channels: Vec::new(), streams: Vec::new() }
    }
}

impl<E: Clone> Subscribers<E> {
    pub(crate) fn add_channel(&mut self) -> Receiver<E> {
        let (sender, receiver) = channel();
        self.channels.push(sender);
        receiver
    }

    pub(crate) fn add_stream(&mut self) -> Events<E> {
        let (sender, receiver) = unbounded_channel();
        self.streams.push(sender);
        Events(receiver)
    }

    /// Sends an event, and forgets the receivers that were dropped.
    pub(crate) fn send(&mut self, event: &E) {
        self.channels.retain(|channel| channel.send(event.clone()).is_ok());
        self.streams.retain(|stream| stream.send(event.clone()).is_ok());
    }
}
