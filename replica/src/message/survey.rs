//! The answer in a search for lost events (`partition/causal_order/lost_events.rs`).

use serde::{Deserialize, Serialize};

use crate::message::Change;
use crate::vector_clock::Context;

/// A member's answer to a [`Message::Survey`](crate::Message::Survey).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SurveyAnswer {
    /// The member has no wanted delta to send. These are the events that it has applied, is applying or holds.
    Stored(Context),
    /// Held deltas with wanted events, each paired with its dependencies. The member may have more, so it must be asked again.
    Deltas(Vec<(Context, Vec<Change>)>),
}

impl SurveyAnswer {
    pub(super) fn deltas(&self) -> &[(Context, Vec<Change>)] {
        match self {
            Self::Stored(_) => &[],
            Self::Deltas(deltas) => deltas,
        }
    }
}
