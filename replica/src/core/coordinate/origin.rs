//! The sender of a request, and the way in which its answer reaches it.

use crate::core::{Action, RequestId};
use crate::id::{NodeId, PartitionId, Ticket};
use crate::message::Message;
use crate::operation::{Answer, Failure};

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum Origin {
    Client(RequestId),
    Node(NodeId, Ticket, PartitionId),
}

impl Origin {
    pub(super) fn answer(self, answer: Answer) -> Action {
        match self {
            Origin::Client(id) => Action::Answer(id, answer),
            Origin::Node(node, ticket, partition) => {
                Action::Send(node, Message::Forwarded(ticket, partition, answer.into_wire_form()))
            }
        }
    }

    /// Relays another node's answer.
    pub(super) fn relay(self, by: NodeId, answer: Answer) -> Action {
        match self {
            Origin::Node(node, ticket, partition) if answer.covered_by().is_some() => {
                Action::Send(node, Message::ForwardedBy(by, ticket, partition, answer))
            }
            _ => self.answer(answer),
        }
    }

    pub(super) fn fail(self, failure: Failure) -> Action {
        self.answer(Answer::Failed(failure))
    }
}
