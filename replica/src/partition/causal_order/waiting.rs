//! The state that keeps a copy in causal order: what it needs, and the pieces that wait to be applied.
//!
//! A *piece* is a delta or a page from another replica. Its *dependencies* are the events that must be shown with it. A copy is
//! *whole* if its clock covers the dependencies of every piece that it has applied. An owner keeps its copy whole: a delta with
//! unmet dependencies is *held*, and pages are collected in a *transfer*. Both wait in the store. Pieces that meet each other's
//! dependencies become visible in one *atomic apply*, during which the copy is not read. (Model: `tests/tests/models/causal_order.rs`.)
//!
//! A delta needs its author's previous event, and what the author has applied of others since. Only the second part is
//! sent, and it is usually empty. A page needs its source's clock, and whatever the source's own copy needs.
//!
//! Each source has its own transfer, so a failed source blocks no other. A pull leaves out held deltas and that
//! source's earlier pages, so a transfer ends under load. Pages grow if they go to another zone, or if the backlog does
//! not shrink. An atomic apply is recorded, so it goes on after a crash without any other node.
//!
//! A stand-in or bootstrapping copy applies everything on arrival, and stores its unmet dependencies. A bootstrap ends only
//! when there are none.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::id::{Dot, Incarnation, NodeId};
use crate::message::Cursor;
use crate::vector_clock::Context;

/// The stored part. It changes in the same batch as the clock and the cells.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::partition) struct Waiting {
    /// The unmet dependencies of the pieces that were applied on arrival.
    pub(in crate::partition) dependencies: Context,
    /// Events that no member had, and that count as met.
    pub(super) released: Context,
    /// The transfers by their sources. That of this node has no pages, and delivers released events.
    pub(super) transfers: BTreeMap<NodeId, Transfer>,
    /// During an atomic apply: the events that the clock will cover at its end.
    pub(super) apply_goal: Option<Context>,
    pub(in crate::partition) floor: Option<StreamFloor>,
}

/// The pages from one source. They rely on no other transfer, so a source that fails blocks only its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::partition) struct Transfer {
    /// The source's incarnation. A restart may take back what it has sent.
    pub(in crate::partition) incarnation: Option<Incarnation>,
    /// The events that the pages deliver.
    pub(in crate::partition) dots: Context,
    /// The source's clock. The source has these events, so no release stands in for them.
    pub(in crate::partition) clock: Context,
    /// The events that the source's copy lacks itself, and the dependencies of the held deltas among those.
    pub(in crate::partition) dependencies: Context,
    /// The numbers of the stored pages.
    pub(in crate::partition) pages: Range<u64>,
    /// The size of the stored pages.
    pub(in crate::partition) bytes: u64,
    /// Whether it is a stream whose last range has not arrived.
    pub(super) is_streaming: bool,
    /// Whether its pages are being applied.
    pub(super) is_admitted: bool,
}

/// A stream whose ranges are being applied. The floor is part of the context of every cell that the cursor has passed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::partition) struct StreamFloor {
    pub(in crate::partition) source: NodeId,
    /// The source's clock at the start.
    pub(in crate::partition) clock: Context,
    /// The dots that the source had removed partition-wide at the start, and that `clock` lacks.
    pub(in crate::partition) residual: Context,
    /// The last key and element applied.
    pub(in crate::partition) cursor: Option<Cursor>,
}

/// A stream whose ranges are being requested.
#[derive(Clone, Debug)]
pub(crate) struct InboundStream {
    pub(crate) source: NodeId,
    /// The source's clock at the start. Empty before its first answer.
    pub(in crate::partition) start_clock: Context,
    /// The last key and element received. `None` before the first range.
    pub(crate) cursor: Option<Cursor>,
    pub(crate) last_progress_ms: u64,
}

/// A summary of the held deltas' records.
#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct HeldDeltas {
    pub(in crate::partition) dots: Context,
    pub(in crate::partition) bytes: u64,
    /// The dependencies of the deltas that were read and found blocked, by their first dots.
    pub(super) blocked: BTreeMap<Dot, Context>,
}

/// What this actor's deltas have named as their dependencies so far.
#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct Announced {
    pub(in crate::partition) clock: Context,
    /// Whether no event of another actor has been applied since.
    pub(in crate::partition) is_current: bool,
}

/// A piece that can be applied now.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Piece {
    /// The held delta that begins with this dot.
    Delta(Dot),
    /// The next page from this source.
    Page(NodeId),
}
