//! What a core is told, and what it wants done: everything that passes between it and the shell around it.

use std::sync::Arc;

use crate::id::{Incarnation, NodeId, PartitionId};
use crate::layout::View;
use crate::message::Message;
use crate::operation::{Answer, Request, RequestId};
use crate::partition::MergeNote;
use crate::store::{Batch, BatchSeq};

/// How often [`Event::Tick`] must come.
pub const TICK_MS: u64 = 100;
/// So long a node is still given to answer the writes it was passed on, once it is not counted with any more. One that
/// is asked to end goes on for half of that.
pub const LAST_WORDS_MS: u64 = 500;

/// Both clocks of the shell, read once per event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds since some start, never going back: for deadlines.
    pub mono_ms: u64,
    /// Milliseconds since 1970, as the machine believes: for hybrid clock readings.
    pub wall_ms: u64,
}

/// When a write counts as held by this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Once its batch is flushed.
    Flushed,
    /// At once; what other nodes rely on still waits for the flush.
    Applied,
    /// At once, and for as long as the node runs: it has no disk, and nobody is told that anything is on one.
    Volatile,
}

/// When a write goes to the next owner, as the node that it was passed on to has not answered. Only what can be done twice
/// does ([`Write::may_be_repeated`](crate::Write::may_be_repeated),
/// [`Procedures::may_be_repeated`](crate::Procedures::may_be_repeated)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryPolicy {
    /// It fails, and may take effect.
    Never,
    /// If that node's process has ended ([`Event::Ended`]), and the write is of less than 32 KiB. Where a shell sends what
    /// an event tells before it stores what it writes, such a node keeps nothing of it that the others have not heard.
    IfEnded,
    /// Whenever that node has left the picture. It may have written it, told nobody, and be back: then what was written
    /// over or removed since comes back with it.
    IfGone,
}

/// What a node keeps for owners that do not answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HintStats {
    /// How much that is, about.
    pub bytes: u64,
    /// How many writes it did not take, as it keeps as much as it may.
    pub refused: u64,
}

/// What the shell decides.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// When a write counts.
    pub durability: Durability,
    /// After how long a request fails for want of owners.
    pub timeout_ms: u64,
    /// When a write is passed on once more.
    pub repeats_writes: RetryPolicy,
    /// About how much one anti-entropy answer carries; a single cell is never cut.
    pub answer_bytes: usize,
    /// How much the siblings of a cell may come to, together: each owner's must fit one message with those of the
    /// others.
    pub cell_bytes: u64,
    /// The greatest state of a key that is sent for a read.
    pub state_bytes: usize,
    /// How many bytes one request may read into memory, and how many one procedure call may write. A request that needs
    /// more fails with [`Failure::TooMuch`](crate::Failure::TooMuch) and changes nothing. Unlimited by default.
    pub request_bytes: usize,
    /// About how much this core keeps for owners that do not answer; beyond that it does not stand in.
    pub stand_in_bytes: u64,
    /// About how large the logs of this core's partitions are together while owners are away; those are streamed the
    /// partitions then.
    pub log_bytes: u64,
    /// How much is streamed per second to those that are being filled.
    pub stream_bytes_per_s: u64,
    /// How much a scrub reads per second.
    pub scrub_bytes_per_s: u64,
    /// How long it rests when it has read everything.
    pub scrub_every_ms: u64,
    /// How often two replicas compare their sums, at most.
    pub verify_every_ms: u64,
    /// How long ago a node must have started again before its earlier runs are counted as over once for all. A copy of
    /// its data directory that has run on out of reach for longer than that brings nothing back with it.
    pub over_after_ms: u64,
    /// While an owner is silent, a majority of the owners removes the keys that have been expired for this long. 0: never.
    pub expiry_grace_ms: u64,
    /// Has every node [`Capabilities::LABELS`](crate::Capabilities::LABELS)? If not, a TTL is written for the whole key: such a
    /// node would not carry a value's own TTL over to the value that replaces it.
    pub labels_ttls: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            durability: Durability::Flushed,
            timeout_ms: 2_000,
            repeats_writes: RetryPolicy::IfEnded,
            answer_bytes: 256 * 1024,
            cell_bytes: 48 * 1024 * 1024,
            state_bytes: 32 * 1024 * 1024,
            request_bytes: usize::MAX,
            stand_in_bytes: 256 * 1024 * 1024,
            log_bytes: 256 * 1024 * 1024,
            stream_bytes_per_s: 128 * 1024 * 1024,
            scrub_bytes_per_s: 4 * 1024 * 1024,
            scrub_every_ms: 24 * 60 * 60 * 1_000,
            verify_every_ms: 10_000,
            over_after_ms: 24 * 60 * 60 * 1_000,
            expiry_grace_ms: 60 * 60 * 1_000,
            labels_ttls: true,
        }
    }
}

/// What happens to a core.
#[derive(Clone, Debug)]
pub enum Event {
    /// A client asks.
    Client(RequestId, Request),
    /// Another node says something.
    Peer(NodeId, Message),
    /// Every batch up to this one is on disk.
    Flushed(BatchSeq),
    /// [`TICK_MS`] have passed.
    Tick,
    /// The time that [`Core::due_ms`](crate::Core::due_ms) named has come.
    Due,
    /// The picture of the cluster has changed.
    View(Arc<View>),
    /// The process of a node has ended: its connection was closed, and its machine says that nobody listens there.
    Ended(NodeId),
    /// Mint under this incarnation from now on; it is on disk.
    Reincarnate(Incarnation),
    /// Read everything once, from now on, within the budget.
    Scrub,
}

/// What a core wants done, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Write this atomically; it is visible to the next event, and flushed sometime: say so then.
    Write(Batch),
    /// Send this. It may get lost.
    Send(NodeId, Message),
    /// Answer a client.
    Answer(RequestId, Answer),
    /// A merge changed something.
    Merged(MergeReport),
    /// This node holds everything of the partition now, by the decisions that [`View::placement`] names: if others hold
    /// by now, it means nothing.
    Filled(PartitionId, u64),
    /// This node holds nothing of the partition any more.
    Dropped(PartitionId),
    /// This run of the node has to end: another node knows more of its writes than it does itself, as its disk is an
    /// old copy, or it has written as much to a partition as one run can. Nothing is written until a new incarnation is
    /// given. With the node that said so, of whose message nothing was taken.
    Amnesia(Option<NodeId>),
    /// This node speaks of events of a run of a member that the member list does not have, and that cannot have begun yet.
    /// Nothing of its message was taken.
    Disbelieved(NodeId),
    /// This node dates what it writes so many milliseconds after this machine's clock, more than is followed: one of the two
    /// clocks is wrong. Said once a minute.
    ClockAhead(NodeId, u64),
    /// Something that must not happen, did; nothing was lost by it here. For the operator.
    Alarm(String),
}

/// A merge, with where it came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MergeReport {
    /// The node whose state or event was merged.
    pub from: NodeId,
    /// What changed.
    pub note: MergeNote,
}
