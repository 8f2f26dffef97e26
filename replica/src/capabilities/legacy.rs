//! The downgrades for capabilities that every release has. No node needs them. They stay because the results of
//! [`Message::understood`] are released API for any set of capabilities.

use std::borrow::Cow;

use crate::capabilities::Capabilities;
use crate::message::{Message, Ticket};
use crate::operation::{Operation, Read, Request};

impl Message {
    pub(super) fn downgraded(&self, theirs: Capabilities) -> Option<Cow<'_, Self>> {
        let reads_a_range = |request: &Request| matches!(request.operation, Operation::Read(Read::Within { .. }));
        let is_read_call = |request: &Request| matches!(request.operation, Operation::Read(Read::Call(_)));
        let needed = match self {
            Message::Forward(_, request) | Message::ForwardRead(_, request, _) if reads_a_range(request) => {
                Capabilities::RANGES
            }
            Message::Forward(_, request) | Message::ForwardRead(_, request, _) if is_read_call(request) => {
                Capabilities::LOOKS
            }
            Message::Fetch(_, _, _, Read::Within { .. }, _) => Capabilities::RANGES,
            Message::ForwardRead(ticket, request, _) if !theirs.has(Capabilities::READS_WITH_DIGEST) => {
                return Some(Cow::Owned(Message::Forward(*ticket, request.clone())));
            }
            Message::ForwardWrite(ticket, request) if !theirs.has(Capabilities::COUNTS_HOLDERS) => {
                return Some(Cow::Owned(Message::Forward(*ticket, request.clone())));
            }
            Message::DeltaFor(_, _, partition, ack_level, changes) if !theirs.has(Capabilities::COUNTS_HOLDERS) => {
                return Some(Cow::Owned(Message::Delta(Ticket::NOBODY, *partition, *ack_level, changes.clone())));
            }
            Message::ForwardedBy(_, ticket, partition, answer) if !theirs.has(Capabilities::RELAYED) => {
                return Some(Cow::Owned(Message::Forwarded(*ticket, *partition, answer.clone())));
            }
            Message::DeltaWritten(..) => Capabilities::COUNTS_HOLDERS,
            Message::HeldUnder(..) | Message::FetchedAside(..) if !theirs.has(Capabilities::PLACED_ANSWERS) => {
                return Some(Cow::Owned(self.without_placement()));
            }
            Message::InspectStored(..) => Capabilities::STORED,
            Message::Unreadable(_) => Capabilities::UNREADABLE,
            Message::WhoMayOwn(_) | Message::MayOwn(..) => Capabilities::FORMERS,
            Message::Forward(_, request) if request.operation == Operation::ExplainStored => Capabilities::STORED,
            Message::Forward(_, request) if request.operation == Operation::Weigh => Capabilities::WEIGHTS,
            _ => Capabilities::default(),
        };
        theirs.has(needed).then_some(Cow::Borrowed(self))
    }

    /// Returns the equivalent message without information about the sender's view.
    fn without_placement(&self) -> Self {
        match self.clone() {
            Message::HeldUnder(ticket, partition, ack_level, _) => Message::DeltaHeld(ticket, partition, ack_level),
            Message::FetchedAside(ticket, partition, None) => Message::FetchedSame(ticket, partition),
            Message::FetchedAside(ticket, partition, Some(state)) => {
                let (state, clock) = *state;
                Message::FetchedState(ticket, partition, Box::new(state), clock)
            }
            other => other,
        }
    }
}
