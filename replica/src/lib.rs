//! The replication layer of a Dynamo-style cluster, as state machines without IO, clocks, threads or randomness.
//!
//! [`Core`] replicates data. It takes [`Event`]s (a client request, a peer message, a completed flush, a tick) and
//! returns [`Action`]s (send, answer, write). [`Cluster`] maintains the member list and tracks which nodes are alive. A
//! driver, also called the shell, runs both: the server with sockets and disks, or the simulator (`replica::sim`,
//! feature `world`) from one seed. To build a service on them, implement [`Application`] and [`Procedures`].
//!
//! | To | Use |
//! |---|---|
//! | write a service: commands, and procedures that run at a key's coordinator | [`service`] |
//! | run nodes on your own sockets and storage | [`driver`] |
//! | test either on a simulated cluster | `sim`, with the feature `world` |
//!
//! Every item of these is also exported at the root.
//!
//! # Data model
//!
//! The key space is divided into [`PARTITIONS`] partitions, each with its own owners and one causal clock. A key is a
//! set of *cells*, each identified by a [`CellKind`] and a name ([`CellId`]): a string's value, a set member, a hash
//! field, a sorted set member, a list element, a stream entry, the TTL, or an application's note.
//!
//! A cell holds entries under [`Dot`]s, the unique ids of the writes that made them. A write replaces the entries that
//! it has seen, so concurrent writes remain as *siblings*. Replicas merge all kinds of cells in the same way, and
//! [`crdt::rules`] interprets the entries on read.
//!
//! Cells are stored in name order. The name of a list element is its [`Position`], and score order comes from an index
//! in memory. Reads hide expired entries until a write or a background sweep removes them.
//!
//! # The techniques of Dynamo
//!
//! Each has a module in the source, whose opening comment says how it works here and how it differs from the paper.
//!
//! | Technique | Module | Public items |
//! |---|---|---|
//! | consistent hashing | `consistent_hashing` | [`PartitionId`], [`View::replicas`] |
//! | preference lists | `layout::preference_list` | [`Replicas`] |
//! | vector clocks | `vector_clock` | [`Context`], [`Dot`] |
//! | sloppy quorums | `layout::sloppy_quorum` | [`Quorum`], [`View::stand_ins`] |
//! | hinted handoff | `core::ownership::hinted_handoff` | [`HintStats`] |
//! | read repair | `core::coordinate::read::read_repair` | [`Quorum::write_back`] |
//! | anti-entropy, Merkle trees | `core::anti_entropy`, `merkle_tree` | [`HashTree`] |
//! | gossip, failure detection | `cluster::gossip`, `failure_detection` | [`Cluster`], [`Detector`] |
//!
//! # Example
//!
//! A write is acknowledged only when its quorum holds it. With the default settings a node holds a write once the
//! driver reports that its batch is flushed:
//!
//! ```
//! use std::{collections::BTreeSet, sync::Arc};
//! use replica::*;
//!
//! let me = NodeId(uuid::Uuid::from_u128(1));
//! let address = ([127, 0, 0, 1], 7001).into();
//! let own = Member::starting("a".into(), address, address, Incarnation(1), PartitionSet::all());
//! let cluster = Cluster::new(me, own, None, DEFAULT_REPLICAS);
//! let mut store = MemoryStore::new();
//! let settings = Settings::default();
//! let mut core = Core::new(Actor { node: me, incarnation: Incarnation(1) }, settings, PartitionId::all(), &store)?;
//! let (now, mut actions) = (Now { mono_ms: 0, wall_ms: 0 }, Vec::new());
//! core.handle(now, Event::View(Arc::clone(cluster.view())), &store, &mut actions);
//!
//! let partition = PartitionId::of_key(b"cart");
//! let operation = Operation::Write(Write::Set(b"milk".to_vec()));
//! let request = Request::new(partition, "cart", operation);
//! core.handle(now, Event::Client(RequestId(7), request), &store, &mut actions);
//! let [Action::Write(batch)] = &actions[..] else { panic!("written, and not answered yet: {actions:?}") };
//! store.apply(batch);
//! let flushed = Event::Flushed(batch.seq);
//! actions.clear();
//! core.handle(now, flushed, &store, &mut actions);
//! assert!(matches!(&actions[..], [Action::Answer(RequestId(7), Answer::Written(_))]));
//! # Ok::<(), StoreError>(())
//! ```
#![forbid(unsafe_code)]

mod application;
mod capabilities;
mod cluster;
mod cluster_metadata;
mod consistent_hashing;
mod core;
mod coverage;
mod digest;
mod duplicate_id;
mod error;
mod failure_detection;
mod history;
mod id;
#[doc(hidden)]
pub mod key_hash;
mod layout;
mod merkle_tree;
mod message;
mod model;
mod operation;
mod pack;
mod partition;
mod placement;
mod quorum;
mod record;
mod residual;
#[cfg(feature = "world")]
pub mod sim;
mod store;
mod vector_clock;
#[doc(hidden)]
pub mod wal;

#[doc(hidden)]
pub use application::{Application, Ask, Next, Service, Step};
#[doc(hidden)]
pub use capabilities::Capabilities;
#[doc(hidden)]
pub use cluster::interface::{ClusterAction, Gossip, Probe};
#[doc(hidden)]
pub use cluster::{Cluster, FULL_MESH_NODES, SILENCE_MS};
#[doc(hidden)]
pub use cluster::{PING_MS, interface::Ping};
#[doc(hidden)]
pub use cluster_metadata::{
    Decisions, MAX_DECISION_BYTES, MAX_DECISION_NAME_BYTES, MAX_DECISIONS, MAX_DECISIONS_BYTES, Undecided,
};
#[doc(hidden)]
pub use core::{
    Action, Brief, Confirmation, Contents, Core, CrossCall, CrossJob, CrossJobResult, Crossed, Declined, Durability,
    Event, Executed, HedgeCount, HintStats, Intake, Job, JobOutcome, JobResult, LAST_WORDS_MS, LargeWrites,
    MergeReport, Now, ReadBudget, RequestId, Reservation, RetryPolicy, RoundId, Settings, SoleWrites, TICK_MS,
    TableUsage, Turn, Usage, ZoneLag,
};
#[doc(hidden)]
pub use coverage::Sweep;
#[doc(hidden)]
pub use duplicate_id::{Callers, Objection, REFUSED_MS};
#[doc(hidden)]
pub use error::{DAMAGED, StoreError};
#[doc(hidden)]
pub use failure_detection::HEARTBEAT_MS;
#[doc(hidden)]
pub use failure_detection::{Detector, MAX_STRETCH_PERCENT, Opinion, Swim, Word};
#[doc(hidden)]
pub use history::{
    Cause, HiddenValues, HistoryEntry, HistoryName, HistoryRules, Intent, KeptEntry, OldCell, Section, Untouched,
};
#[doc(hidden)]
pub use id::{
    Actor, Author, Cell, ClusterId, Dot, Entry, Incarnation, NodeId, PARTITIONS, PartitionId, RequestName, SLOTS, Seen,
    Ticket,
};
#[doc(hidden)]
pub use layout::{
    Condition, DEFAULT_REPLICAS, Layout, LayoutChange, Layouts, MAX_REPLICAS, Member, Members, PartitionSet, Presence,
    Proposal, Refused, Replicas, View,
};
#[doc(hidden)]
pub use merkle_tree::{FANOUT, HashTree, LEAVES};
#[doc(hidden)]
pub use message::{
    Bundle, Change, ClockNote, Compared, Comparison, Cursor, Delivery, HandoverMessage, History, KeyState, Message,
    MissingKeys, Page, StatedCell, StreamedRange, SurveyAnswer, TermMessage,
};
#[doc(hidden)]
pub use model::namespace::Namespace;
#[doc(hidden)]
pub use model::patch::Patch;
pub use model::place::{CellId, CellKind, Counts, Place};
#[doc(hidden)]
pub use model::position::Position;
#[doc(hidden)]
pub use operation::{
    Answer, ByteString, Exposure, Failure, Found, KeyCount, Observed, Operation, OwnerReport, PeerEntropy, Read,
    Request, Write, Written,
};
#[doc(hidden)]
pub use pack::bundle::Items;
#[doc(hidden)]
pub use partition::calls::procedure::{Mapped, NoProcedures, Procedures};
#[doc(hidden)]
pub use partition::{
    Applied, Cargo, CargoCell, Evictable, Evicted, EvictionCandidate, FeedChange, FeedGap, FeedPage, FeedPosition,
    Findings, Frozen, Keys, Locate, MergeNote, Noted, Overlap, Replay, Retraction, Start, VisitCell, VisitValues,
    WriteNote, introduce_anew,
};
#[doc(hidden)]
pub use placement::{MAX_CAPACITY, MAX_ZONE_BYTES, Move, Owners, Plan, Role, plan};
#[doc(hidden)]
pub use quorum::{AckLevel, Holder, Locality, Part, Quorum, QuorumKind, Receipt};
#[doc(hidden)]
pub use record::{CellState, KeyHash, LOG_KEY_BYTES, NEVER, partition_of_record};
#[doc(hidden)]
pub use residual::Residual;
#[doc(hidden)]
pub use store::{Batch, BatchSeq, MAX_BLOCK_BYTES, MemoryStore, Store, Visit, merge_scan, prefix_end, removed_prefix};
#[doc(hidden)]
pub use vector_clock::{Context, MAX_RUN_EVENTS};

/// The items that a service is written with: requests, answers and procedures.
pub mod service {
    #[doc(inline)]
    pub use crate::{
        application::{Application, Ask, Next, Service, Step},
        coverage::Sweep,
        id::{Cell, Dot, Entry},
        model::place::{CellId, CellKind},
        operation::{Answer, ByteString, Failure, Found, Observed, Operation, Read, Request, Write, Written},
        partition::Keys,
        partition::calls::procedure::{Mapped, Procedures},
        quorum::{Locality, Quorum, QuorumKind, Receipt},
        record::CellState,
    };

    /// Functions that read the entries of a cell as values.
    pub mod reading {
        #[doc(inline)]
        pub use crdt::reading::{Sibling, is_present, siblings, tallies, winner};
    }
}

/// The items that a driver runs nodes with: the two state machines, their identities, and storage.
///
/// A driver owns a [`Core`] and a [`Cluster`], gives them events, and performs the actions that they return.
/// `examples/seats` has a complete one on tokio, which uses only this module and [`service`].
///
/// | When | The driver |
/// |---|---|
/// | the node starts | stores its [next](Incarnation::next) incarnation. It then creates both machines from its stored records and [`Members`], and calls [`Cluster::start`] |
/// | it creates the core | calls [`Core::with_handovers`] and [`Core::refusing_foreign_keys`] |
/// | it has [yet to join](Members::are_yet_to_join) | connects to any member, and calls [`Cluster::linked`] |
/// | [`TICK_MS`] have passed | gives the core [`Event::Tick`] |
/// | [`HEARTBEAT_MS`] have passed | calls [`Cluster::tick`] |
/// | [`PING_MS`] have passed | calls [`Cluster::ping`], so that a frozen peer is bypassed long before heartbeats show it |
/// | a peer sends a [`Message`] or [`Gossip`] | gives the core [`Event::Peer`], or calls [`Cluster::receive`] |
/// | a client sends a request | gives the core [`Event::Client`], and later gets an [`Action::Answer`] with the same id. A [`Service`] does that for the commands of an [`Application`] |
/// | the core returns [`Action::Write`] | applies the [`Batch`] to its [`Store`] at once, and reports [`Event::Flushed`] when it is on disk |
/// | the core returns [`Action::Filled`] or [`Action::Dropped`] | calls [`Cluster::set_filled`] |
/// | the cluster returns [`ClusterAction::View`] | stores the member list, and gives the core [`Event::View`] |
/// | either asks for a new incarnation | stores it, and gives the core [`Event::Reincarnate`] |
/// | the node is to stop | declares [`Condition::Leaving`] with [`Cluster::set_condition`], and goes on until [`Core::has_handed_over`] |
///
/// The network may lose, repeat and reorder messages. The disk must write each batch atomically, and in order.
pub mod driver {
    #[doc(inline)]
    pub use crate::{
        cluster::interface::{ClusterAction, Gossip},
        cluster::{Cluster, PING_MS},
        cluster_metadata::Decisions,
        core::{Action, Core, Durability, Event, MergeReport, Now, RequestId, RetryPolicy, Settings, TICK_MS},
        error::{DAMAGED, StoreError},
        failure_detection::HEARTBEAT_MS,
        id::{Actor, ClusterId, Incarnation, NodeId, PARTITIONS, PartitionId, SLOTS},
        layout::{
            Condition, DEFAULT_REPLICAS, Layout, LayoutChange, Member, Members, PartitionSet, Presence, Proposal,
            Replicas, View,
        },
        message::Message,
        placement::{Plan, Role},
        store::{Batch, BatchSeq, MemoryStore, Store, Visit},
    };
}
