//! The receivers of a durable replica's events.

use std::sync::mpsc::{Receiver, Sender, channel};

use crate::ChangeEvent;

#[derive(Default)]
pub(super) struct Subscribers {
    senders: Vec<Sender<ChangeEvent>>,
    is_batching: bool,
    /// In a batch: the last event, which the next may extend.
    held: Option<ChangeEvent>,
}

impl Subscribers {
    pub(super) fn is_empty(&self) -> bool {
        self.senders.is_empty()
    }

    pub(super) fn add(&mut self) -> Receiver<ChangeEvent> {
        let (sender, receiver) = channel();
        self.senders.push(sender);
        receiver
    }

    pub(super) fn send(&mut self, events: Vec<ChangeEvent>) {
        for event in events {
            let ready = match &mut self.held {
                _ if !self.is_batching => Some(event),
                Some(held) => held.absorb(event).map(|next| std::mem::replace(held, next)),
                None => self.held.replace(event),
            };
            ready.into_iter().for_each(|event| self.deliver(event));
        }
    }

    /// Begins or ends a batch, in which adjacent splices of a list become one event.
    pub(super) fn set_batching(&mut self, is_batching: bool) {
        self.is_batching = is_batching;
        self.held.take().into_iter().for_each(|event| self.deliver(event));
    }

    fn deliver(&mut self, event: ChangeEvent) {
        let mut copies = std::iter::repeat_n(event, self.senders.len());
        self.senders.retain(|sender| copies.next().is_some_and(|event| sender.send(event).is_ok()));
    }
}
