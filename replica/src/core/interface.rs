//! The interface between a core and its shell: events, actions and settings.

use std::sync::Arc;

use crate::id::{Incarnation, NodeId, PartitionId};
use crate::layout::View;
use crate::message::Message;
use crate::operation::{Answer, Request, RequestId};
use crate::partition::MergeNote;
use crate::store::{Batch, BatchSeq};

/// The interval at which the shell must send [`Event::Tick`].
pub const TICK_MS: u64 = 100;
/// The time for which a node's answers to forwarded writes are still awaited after it is marked unreachable. A node
/// that is shutting down keeps answering for half of this.
pub const LAST_WORDS_MS: u64 = 500;

/// Both clocks of the shell, read once per event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Monotonic milliseconds since an arbitrary start, for timeouts.
    pub mono_ms: u64,
    /// Wall-clock milliseconds since 1970, for the hybrid clock and TTLs.
    pub wall_ms: u64,
}

/// The point at which this node acknowledges a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Once its batch is flushed.
    Flushed,
    /// At once. State that other nodes rely on is still sent only after the flush.
    Applied,
    /// At once. The node has no disk, keeps data only while it runs, and never reports a write as on disk.
    Volatile,
}

/// The condition for retrying a forwarded write on the next owner when its coordinator has not answered. Except with
/// [`RetryPolicy::Once`], only idempotent writes are retried ([`Write::may_be_repeated`](crate::Write::may_be_repeated),
/// [`Procedures::may_be_repeated`](crate::Procedures::may_be_repeated)).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryPolicy {
    /// Never retry. The write fails, and may take effect.
    Never,
    /// Retry if the coordinator's process has exited ([`Event::Ended`]) and the write is under 32 KiB. If the shell
    /// sends an event's messages before it stores the batch, that node has stored nothing that it did not send.
    /// With [handovers](crate::Core::with_handovers), the first attempt is cancelled, so
    /// any write that may be repeated is also retried if its coordinator is silent.
    IfEnded,
    /// Retry whenever the coordinator becomes unreachable. It may have stored the write without sending it. If it
    /// returns, a value that was overwritten or removed since then reappears, unless the attempt is cancelled.
    IfGone,
    /// As `IfGone`, but a retry whose first attempt has arrived gets that one's result. Increments, decisions and
    /// [some other calls](crate::Procedures::may_be_proposed) are retried too, and take effect once. This needs handovers, and every node
    /// must have [`Capabilities::PROPOSALS`](crate::Capabilities::PROPOSALS).
    Once,
}

/// Statistics on the data that a node holds as a stand-in for unreachable owners.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(alias = "HintedHandoff")]
pub struct HintStats {
    /// The approximate size of that data.
    pub bytes: u64,
    /// The number of writes refused because the size limit was reached.
    pub refused: u64,
}

/// The settings of a core, chosen by its shell.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The point at which a write is acknowledged.
    pub durability: Durability,
    /// The default time after which a request without a quorum fails.
    pub timeout_ms: u64,
    /// The condition for retrying a forwarded write.
    pub repeats_writes: RetryPolicy,
    /// The approximate size of one anti-entropy answer. A cell is never split.
    pub answer_bytes: usize,
    /// The limit on the total size of a cell's siblings. Those of all owners together must fit one message.
    pub cell_bytes: u64,
    /// The limit on the size of a key's state that is sent for a read.
    pub state_bytes: usize,
    /// The most bytes that one request may read into memory, and that one procedure call may write. A request that
    /// needs more fails with [`Failure::TooMuch`](crate::Failure::TooMuch) and changes nothing. Unlimited by default.
    pub request_bytes: usize,
    /// The approximate limit on data held for unreachable owners. Beyond it, this core refuses to stand in.
    pub stand_in_bytes: u64,
    /// The approximate limit on the total size of this core's logs. Beyond it they are truncated, and absent owners are
    /// later sent whole partitions.
    pub log_bytes: u64,
    /// The rate limit for streaming partitions to other nodes.
    pub stream_bytes_per_s: u64,
    /// The rate limit for the scrub's reads.
    pub scrub_bytes_per_s: u64,
    /// The pause between two scrubs.
    pub scrub_every_ms: u64,
    /// The shortest interval between two comparisons of hash trees with the same replica.
    pub verify_every_ms: u64,
    /// The time after a node's restart before its earlier incarnations may be sealed. Writes made by a copy of its data
    /// directory that stays unreachable for longer than this are lost. Their parts of a counter are folded once those have
    /// not changed for this long.
    pub over_after_ms: u64,
    /// While an owner is silent, a majority of the owners removes the keys that have been expired for this long. 0: never.
    pub expiry_grace_ms: u64,
    /// Whether each value of a key can have its own TTL. If not, TTLs are written for the whole key.
    pub labels_ttls: bool,
    /// If set, work that reads or edits more records than this becomes a [`Job`](crate::Job). The shell must then call
    /// [`Core::take_job`](crate::Core::take_job) after each event.
    pub job_records: Option<u64>,
    /// A set, hash or sorted set of up to this size is stored as one record, and a list or stream in blocks of half that, up to
    /// 16 KiB. Other nodes notice nothing. With 0 it writes only what release 0.6.0 reads.
    pub block_bytes: usize,
    /// Whether a delta names a key once for all its elements. Every node must have
    /// [`Capabilities::PROPOSALS`](crate::Capabilities::PROPOSALS).
    pub shortens_deltas: bool,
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
            job_records: None,
            block_bytes: 2_048,
            shortens_deltas: false,
        }
    }
}

/// An input to a core.
#[derive(Clone, Debug)]
pub enum Event {
    /// A client's request.
    Client(RequestId, Request),
    /// A message from another node.
    Peer(NodeId, Message),
    /// Every batch up to this one is on disk.
    Flushed(BatchSeq),
    /// [`TICK_MS`] have passed.
    Tick,
    /// The time given by [`Core::due_ms`](crate::Core::due_ms) has come.
    Due,
    /// The view of the cluster has changed.
    View(Arc<View>),
    /// A node's process has exited: its connection closed, and its host refuses new ones.
    Ended(NodeId),
    /// Mint under this incarnation from now on. The shell has already stored it durably.
    Reincarnate(Incarnation),
    /// Start a scrub within the rate limit, unless one is running.
    Scrub,
}

/// An output of a core. The shell performs actions in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Write this batch atomically. The next event must see it. Send [`Event::Flushed`] once it is on disk.
    Write(Batch),
    /// Send a message to a node. Delivery is not guaranteed.
    Send(NodeId, Message),
    /// Answer a client.
    Answer(RequestId, Answer),
    /// A merge changed something.
    Merged(MergeReport),
    /// The bootstrap of the partition is complete under this [`View::placement`]. Ignore the action if the placement
    /// has changed since.
    Filled(PartitionId, u64),
    /// This node no longer holds the partition.
    Dropped(PartitionId),
    /// The node needs a new incarnation, and coordinates no writes until [`Event::Reincarnate`]. With a node id: that
    /// peer knows writes of this incarnation that the disk lacks, because the disk is an old copy; its message was not
    /// applied. With `None`: a partition's dot counter has reached the rollover limit, or its next dots belong to a
    /// [decision](crate::Procedures::is_decision) that has failed. Pass the incarnation to [`Cluster::set_incarnation`](crate::Cluster::set_incarnation) too.
    Amnesia(Option<NodeId>),
    /// The given node sent events of an incarnation that is not in the member list and cannot have started yet. Its
    /// message was not applied.
    Disbelieved(NodeId),
    /// The given node's timestamps are this many milliseconds ahead of the local clock, too far to follow. One of the
    /// two clocks is wrong. Reported at most once a minute.
    ClockAhead(NodeId, u64),
    /// A report of damage or of a violated invariant, for the operator's log. Handling it lost no data here.
    Alarm(String),
}

/// A merge and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MergeReport {
    /// The node whose state or event was merged.
    pub from: NodeId,
    /// The change that the merge made.
    pub note: MergeNote,
}
