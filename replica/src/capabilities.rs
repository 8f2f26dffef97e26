//! Optional protocol features, and the downgrade of messages for nodes that lack them.
//!
//! Nodes of two releases run side by side during a rolling upgrade. An unknown message would make the older node close
//! the connection, so the sender substitutes an older message or sends nothing.

mod legacy;

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::cluster::interface::Gossip;
use crate::message::Change;
use crate::message::{Compared, Cursor, KeyState, Message, Ticket};
use crate::model::place::Place;
use crate::operation::{Operation, Read, Request, Write};
use crate::quorum::{AckLevel, Locality, Quorum};
use crate::vector_clock::Context;

/// The longest cell name that a node without [`Capabilities::LONG_NAMES`] is sent: with a key of 16 KiB it fits the
/// 64 KiB that such a node's store takes as the key of a record.
const SHORT_NAME_BYTES: usize = 40 * 1024;

/// A bit set of the optional protocol features that a node supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capabilities(pub u64);

impl Capabilities {
    /// Accepts forwarded reads that carry the forwarding node's digest.
    pub const READS_WITH_DIGEST: Self = Self(1);
    /// Reports its state of a key once that state is on disk.
    pub const STORED: Self = Self(2);
    /// Takes part in the gossip of [cluster metadata](crate::Decisions).
    pub const DECISIONS: Self = Self(4);
    /// Reports the stored size of its partitions.
    pub const WEIGHTS: Self = Self(8);
    /// Counts an answer according to the view of the node that gave it.
    pub const PLACED_ANSWERS: Self = Self(16);
    /// Reads ranges of cell names.
    pub const RANGES: Self = Self(32);
    /// Executes read-only procedures.
    pub const LOOKS: Self = Self(64);
    /// Numbers the frames of a connection, and mixes each number into the frame's checksum.
    pub const NUMBERED_FRAMES: Self = Self(128);
    /// Streams a partition from another replica when told that the source cannot read it.
    pub const UNREADABLE: Self = Self(256);
    /// Counts the acknowledgements of writes that it forwarded, and sends its own to the node that counts.
    pub const COUNTS_HOLDERS: Self = Self(512);
    /// Stores notes beside a key's cells ([`CellKind::Note`](crate::CellKind::Note)).
    pub const NOTES: Self = Self(1024);
    /// Sends heartbeats on each connection with the total that it has processed, and checksums frame headers
    /// separately.
    pub const WATCHED: Self = Self(2048);
    /// Puts the send time in its frames.
    pub const TIMED: Self = Self(4096);
    /// Accepts an answer that names the owner which scanned a partition in place of the node asked.
    pub const RELAYED: Self = Self(8192);
    /// Reports which nodes may still act as owners of a partition.
    pub const FORMERS: Self = Self(16_384);
    /// Stores cells whose names are longer than 40 KiB.
    pub const LONG_NAMES: Self = Self(32_768);
    /// Lists keys that have only notes, and writes siblings of any kind of cell. A complete backup needs both.
    pub const WHOLE_COPIES: Self = Self(65_536);
    /// Merges entries according to their [labels](crdt::rules::Label), and increments any finite number.
    pub const LABELS: Self = Self(131_072);
    /// Reads frames that carry all messages of a turn.
    pub const TURNS: Self = Self(262_144);
    /// Counts and clears the keys of each [`Namespace`](crate::Namespace).
    pub const NAMESPACES: Self = Self(524_288);
    /// Expires hash fields by their own TTLs.
    pub const FIELD_TTLS: Self = Self(1_048_576);
    /// Its application places the keys of a bucket in one slot on request.
    pub const SLOT_BUCKETS: Self = Self(2_097_152);
    /// Its application keeps the state of a stream in a cell among the entries.
    pub const STREAM_STATE: Self = Self(4_194_304);
    /// Coordinates requests with [`Locality::Zone`], and relays deltas within its zone.
    pub const ZONES: Self = Self(8_388_608);
    /// Reads compressed frames.
    pub const COMPRESSED: Self = Self(16_777_216);
    /// Answers heartbeats with echoes, and keeps an idle connection open without heartbeats.
    pub const QUIET: Self = Self(33_554_432);
    /// Stores [documents](crate::CellKind::Document), and its application tells other nodes of their changes.
    pub const DOCUMENTS: Self = Self(67_108_864);
    /// Applies whole writes in causal order, and its application executes several requests on one state.
    pub const CAUSAL_ORDER: Self = Self(134_217_728);
    /// Reads [bundles](crate::Bundle).
    pub const BUNDLES: Self = Self(268_435_456);
    /// Its application moves existing keys between slots, shares the classes of keyspace events that clients want, and
    /// compacts documents.
    pub const SLOT_MOVES: Self = Self(536_870_912);
    /// Writes and indexes the entries of [change feeds](crate::Core::set_feeds).
    pub const FEEDS: Self = Self(1_073_741_824);
    /// Its application merges documents that hold a type of an app.
    pub const TYPED_DOCUMENTS: Self = Self(2_147_483_648);
    /// Its application compares wall clocks with other nodes.
    pub const WALL_CLOCKS: Self = Self(4_294_967_296);
    /// Shrinks change feeds under memory pressure, and stores the bases of their cursors.
    pub const FEED_LIMITS: Self = Self(8_589_934_592);
    /// Its application counts what the users of devices store.
    pub const QUOTAS: Self = Self(17_179_869_184);
    /// Takes part in [terms](crate::Procedures::needs_term), and forwards requests around a broken link.
    pub const TERMS: Self = Self(34_359_738_368);
    /// Its application stores and renames across slots atomically, and shares its subscribers and blocked clients.
    pub const ONE_SERVER: Self = Self(68_719_476_736);
    /// Moves keys between slots while it serves them, and with a majority of the nodes.
    pub const LIVE_MOVES: Self = Self(137_438_953_472);
    /// Freezes partitions for a save.
    pub const SNAPSHOTS: Self = Self(274_877_906_944);
    /// Applies [patches](crate::Patch) of strings. Its application searches by place in a rank index.
    pub const PATCHES: Self = Self(549_755_813_888);
    /// Exchanges clocks for reads, in bundles and with forwarded requests. Its application shares scripts and cursors between nodes.
    pub const READ_BARRIERS: Self = Self(1_099_511_627_776);
    /// Answers pings, claims a partition before it coordinates, and cancels the first attempt of a retried write.
    pub const HANDOVERS: Self = Self(2_199_023_255_552);
    /// Its application shows, resolves and counts the conflicts of every type.
    pub const CONFLICTS: Self = Self(4_398_046_511_104);
    /// Issues and applies the contexts of counters whose old tallies are folded.
    pub const FOLDS: Self = Self(8_796_093_022_208);
    /// Reports and sends its held deltas to a replica that searches for lost events.
    pub const SURVEYS: Self = Self(17_592_186_044_416);
    /// Tells its peers when it is busy, and waits for a peer that is.
    pub const BUSY_NOTICES: Self = Self(35_184_372_088_832);
    /// Its application gathers all keys while every node holds every key, and spreads them when the cluster grows.
    pub const DEFAULT_SLOT: Self = Self(70_368_744_177_664);
    /// Its application describes its copy of a key, and counts the conflicts of devices' documents apart.
    pub const DESCRIPTIONS: Self = Self(140_737_488_355_328);
    /// Reports summaries of its clocks. Its application is told of the keys that other owners have read. The three bits before this
    /// one belong to the server's handshake.
    pub const CONFIRMATIONS: Self = Self(1 << 51);
    /// Its application executes the consecutive commands of a connection as one call.
    pub const BATCHES: Self = Self(1 << 52);
    /// Its shell reads short headers of small frames, and the compact form of small bundles.
    pub const COMPACT_FRAMES: Self = Self(1 << 53);
    /// Its shell applies the settings and users in the cluster metadata.
    pub const CLUSTER_SETTINGS: Self = Self(1 << 54);
    /// Its application checks the uploads of devices with their bucket's function.
    pub const CHECKED_UPLOADS: Self = Self(1 << 55);
    /// Its shell proves a secret in the handshake.
    pub const PEER_PROOFS: Self = Self(1 << 56);
    /// Its shell keeps a lock, so that changes of the cluster metadata at different nodes apply in turn.
    pub const METADATA_LOCK: Self = Self(1 << 57);
    /// All capabilities of this build.
    pub const OURS: Self = Self(
        Self::DESCRIPTIONS.with_earlier().0
            | Self::CONFIRMATIONS.0
            | Self::BATCHES.0
            | Self::COMPACT_FRAMES.0
            | Self::CLUSTER_SETTINGS.0
            | Self::CHECKED_UPLOADS.0
            | Self::PEER_PROOFS.0
            | Self::METADATA_LOCK.0,
    );
    /// The capabilities behind [`Core::with_handovers`](crate::Core::with_handovers). Such drivers exchange none, so they stay.
    pub(crate) const OF_DRIVERS: Self = Self::DESCRIPTIONS.with_earlier();
    /// The capabilities of release 0.1.0, which every node has.
    pub(crate) const UNIVERSAL: Self = Self::FORMERS.with_earlier();

    /// Returns this capability and all that were introduced before it.
    const fn with_earlier(self) -> Self {
        Self(2 * self.0 - 1)
    }

    /// Returns whether the set contains all of `wanted`.
    #[must_use]
    pub fn has(self, wanted: Self) -> bool {
        self.0 & wanted.0 == wanted.0
    }

    /// Returns the capabilities that both sets contain.
    #[must_use]
    pub fn common(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl Message {
    /// Returns the message to send to a node with these capabilities: this one, a substitute, or none.
    #[must_use]
    pub fn understood(&self, theirs: Capabilities) -> Option<Cow<'_, Self>> {
        if let Message::Bundle(_) = self {
            return theirs.has(Capabilities::BUNDLES).then_some(Cow::Borrowed(self));
        }
        if let Message::Term(..) | Message::Detour(..) = self {
            return theirs.has(Capabilities::TERMS).then_some(Cow::Borrowed(self));
        }
        if let Message::Handover(..) = self {
            return theirs.has(Capabilities::HANDOVERS).then_some(Cow::Borrowed(self));
        }
        if let Message::Surveyed(..) = self {
            return theirs.has(Capabilities::SURVEYS).then_some(Cow::Borrowed(self));
        }
        if let Message::Survey(ticket, partition, _) = self
            && !theirs.has(Capabilities::SURVEYS.with_earlier())
        {
            // Every release answers `Inspect` with its clock, which lacks its held deltas.
            return Some(Cow::Owned(Message::Inspect(*ticket, *partition, crate::ByteString::default())));
        }
        if let Message::ForwardAgain(ticket, request, _) = self
            && !theirs.has(Capabilities::HANDOVERS.with_earlier())
        {
            return Message::Forward(*ticket, request.clone()).into_understood(theirs).map(Cow::Owned);
        }
        if let Message::ForwardWithClock(ticket, request, _) = self
            && !theirs.has(Capabilities::READ_BARRIERS.with_earlier())
        {
            return Message::Forward(*ticket, request.clone()).into_understood(theirs).map(Cow::Owned);
        }
        if !theirs.has(Capabilities::PATCHES) && self.changes().iter().any(Change::is_patch) {
            return None;
        }
        if !theirs.has(Capabilities::CAUSAL_ORDER)
            && let Some(message) = self.without_dependencies()
        {
            return message.into_understood(theirs).map(Cow::Owned);
        }
        if !theirs.has(Capabilities::LONG_NAMES) && self.longest_name() > SHORT_NAME_BYTES {
            return None;
        }
        if !theirs.has(Capabilities::ZONES)
            && let Some(message) = self.without_zones()
        {
            return message.into_understood(theirs).map(Cow::Owned);
        }
        let understood =
            if theirs.has(Capabilities::UNIVERSAL) { Cow::Borrowed(self) } else { self.downgraded(theirs)? };
        match &*understood {
            Message::Forward(_, request) | Message::ForwardWrite(_, request)
                if !theirs.has(Capabilities::NAMESPACES) =>
            {
                let operation = &request.operation;
                let names_one =
                    matches!(operation, Operation::Census { .. } | Operation::Write(Write::ClearNamespace(_)));
                (!names_one).then_some(understood)
            }
            _ => Some(understood),
        }
    }

    fn into_understood(self, theirs: Capabilities) -> Option<Self> {
        match self.understood(theirs)? {
            Cow::Owned(substitute) => Some(substitute),
            Cow::Borrowed(_) => Some(self),
        }
    }

    /// Returns the substitute for a node that applies everything on arrival, if the message needs one. Such a node counts
    /// acknowledgements of an ordered delta only for a sloppy quorum.
    fn without_dependencies(&self) -> Option<Self> {
        match self {
            Message::OrderedDelta(partition, delivery, _, changes) => {
                Some(delivery.clone().message(*partition, None, changes.clone()))
            }
            Message::DeltaWaiting(ticket, partition, level) => Some(Message::DeltaHeld(*ticket, *partition, *level)),
            Message::PageWithNeeds(partition, page, _) => Some(page.clone().message(*partition, Context::new())),
            _ => None,
        }
    }

    /// Returns the substitute for a node that does not know zones, if the message needs one. Anti-entropy makes up for
    /// the deltas that it does not relay.
    fn without_zones(&self) -> Option<Self> {
        match self {
            Message::Relay(partition, _, changes) => {
                Some(Message::Delta(Ticket::NOBODY, *partition, AckLevel::Memory, changes.clone()))
            }
            Message::Forward(ticket, request)
            | Message::ForwardRead(ticket, request, _)
            | Message::ForwardWrite(ticket, request)
                if request.quorum.locality != Locality::Cluster =>
            {
                let quorum = Quorum { locality: Locality::Cluster, ..request.quorum };
                Some(Message::Forward(*ticket, Request { quorum, ..request.clone() }))
            }
            _ => None,
        }
    }

    /// The length of the longest cell name that the receiver would look up or store.
    fn longest_name(&self) -> usize {
        fn longest<T>(items: impl IntoIterator<Item = T>, length: impl Fn(T) -> usize) -> usize {
            items.into_iter().map(length).max().unwrap_or(0)
        }
        let of_place = |place: &Place| if let Place::Cell(_, id) = place { id.name.len() } else { 0 };
        let of_state = |state: &KeyState| longest(&state.cells, |(id, _)| id.name.len());
        let of_cursor = |cursor: &Cursor| longest(&cursor.cell, |id| id.name.len());
        let of_read = |read: &Read| match read {
            Read::Cells(ids) => longest(ids, |id| id.name.len()),
            Read::After { name, .. } | Read::Before { name, .. } | Read::Within { from: name, .. } => {
                longest(name, |name| name.0.len())
            }
            Read::All | Read::Summary | Read::Slice { .. } | Read::Call(_) => 0,
        };
        let of_write = |write: &Write| match write {
            Write::Put(_, cells) => longest(cells, |(name, _)| name.0.len()),
            Write::Add(names) | Write::Remove(_, names) => longest(names, |name| name.0.len()),
            Write::PutObserved(id, ..)
            | Write::PutIfCurrent(id, ..)
            | Write::RemoveObserved(id, _)
            | Write::Increment(id, _)
            | Write::IncrementBy(id, _) => id.name.len(),
            Write::Set(_) | Write::RemoveKey | Write::Clear | Write::ClearNamespace(_) | Write::Call(_) => 0,
        };
        match self {
            Message::Forward(_, request) | Message::ForwardRead(_, request, _) | Message::ForwardWrite(_, request) => {
                match &request.operation {
                    Operation::Read(read) => of_read(read),
                    Operation::Write(write) => of_write(write),
                    _ => 0,
                }
            }
            Message::Fetch(_, _, _, read, _) => of_read(read),
            Message::FetchedState(_, _, state, _) => of_state(state),
            Message::FetchedAside(_, _, Some(state)) => of_state(&state.0),
            Message::Missing(_, missing) => longest(&missing.keys, of_state),
            Message::Stream(_, cursor) => longest(cursor, of_cursor),
            Message::Streamed(_, range) => {
                longest(&range.keys, of_state).max(longest(&range.noted, |(place, _)| of_place(place)))
            }
            Message::Verify(_, comparison) => match &comparison.what {
                Compared::States(states) => longest(states, of_state),
                _ => 0,
            },
            Message::PageWithNeeds(_, page, _) => longest(page.keys(), of_state),
            message => longest(message.changes(), |change| of_place(&change.place)),
        }
    }
}

impl Gossip {
    /// Returns whether a node with these capabilities can decode the message.
    #[must_use]
    pub fn is_understood(&self, theirs: Capabilities) -> bool {
        match self {
            Gossip::Decided(..) => theirs.has(Capabilities::DECISIONS),
            Gossip::Echo { .. } => theirs.has(Capabilities::QUIET),
            Gossip::Ping(_) => theirs.has(Capabilities::HANDOVERS),
            Gossip::Probe(_) => theirs.has(Capabilities::TERMS),
            _ => true,
        }
    }

    /// Returns the message to send to a node with these capabilities: this one, a substitute, or none.
    #[must_use]
    pub fn understood(&self, theirs: Capabilities) -> Option<Cow<'_, Self>> {
        match self {
            _ if self.is_understood(theirs) => Some(Cow::Borrowed(self)),
            Gossip::Echo { digest } => Some(Cow::Owned(Gossip::Beat { digest: *digest, hears_you: true })),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use super::Capabilities;
    use crate::{
        AckLevel, ByteString, CellId, CellKind, Message, Operation, PartitionId, Read, Request, Ticket, Write,
    };

    #[test]
    fn common_capabilities_are_the_intersection() {
        assert_eq!(Capabilities(0b101).common(Capabilities(0b110)), Capabilities(0b100));
    }

    /// Such a node's store would panic on the name.
    #[test]
    fn long_set_member_is_not_sent_to_a_node_of_an_older_release_that_cannot_store_it() {
        let earlier = Capabilities(Capabilities::OURS.0 & !Capabilities::LONG_NAMES.0);
        let partition = PartitionId::new(3).unwrap();
        let actor = crate::Actor { node: crate::NodeId(uuid::Uuid::from_u128(1)), incarnation: crate::Incarnation(1) };
        for (length, is_sent) in [(super::SHORT_NAME_BYTES, true), (super::SHORT_NAME_BYTES + 1, false)] {
            let id = CellId::member(vec![b'm'; length]);
            let place = crate::Place::Cell(b"key".to_vec(), id.clone());
            let change = crate::Change { place, dot: crate::Dot::new(actor, 1), entry: None, seen: Default::default() };
            let key = b"key".as_slice().into();
            let residual = Default::default();
            let cells = vec![(id.clone(), Default::default())];
            let state = crate::KeyState { key, residual, cells, whole: true, events: Vec::new() };
            let add = Operation::Write(Write::Add(vec![id.name.clone().into()]));
            for message in [
                Message::Delta(Ticket(1), partition, AckLevel::Disk, vec![change]),
                Message::Forward(Ticket(1), Request::new(partition, "key", add)),
                Message::Fetch(Ticket(1), partition, state.key.clone(), Read::Cells(vec![id]), 0),
                Message::FetchedState(Ticket(1), partition, Box::new(state), Default::default()),
            ] {
                assert_eq!(message.understood(earlier).is_some(), is_sent);
                assert!(message.understood(Capabilities::OURS).is_some());
            }
        }
    }

    /// A node of an earlier release would close the connection on an unknown frame.
    #[test]
    fn messages_are_downgraded_or_dropped_for_a_node_without_the_capability() {
        let partition = PartitionId::new(3).unwrap();
        let key = ByteString::from(b"key".as_slice());
        let request = |operation| Request::new(partition, b"key", operation);
        let read = request(Operation::Read(Read::Cells(vec![CellId::value()])));
        let with_digest = Message::ForwardRead(Ticket(1), read.clone(), 7);
        let plain = with_digest.understood(Capabilities::default()).map(Cow::into_owned);
        assert_eq!(plain, Some(Message::Forward(Ticket(1), read)));
        let stored = Message::InspectStored(Ticket(1), partition, key.clone());
        let forwarded = Message::Forward(Ticket(1), request(Operation::ExplainStored));
        let weighed = Message::Forward(Ticket(1), request(Operation::Weigh));
        let range = Message::Forward(Ticket(1), request(Operation::Read(Read::prefix(CellKind::Field, b"a", 1))));
        let read_call = Message::Forward(Ticket(1), request(Operation::Read(Read::Call(b"count".as_slice().into()))));
        let unreadable = Message::Unreadable(partition);
        let written = Message::DeltaWritten(Ticket(1), partition, AckLevel::Memory, Box::default(), Vec::new());
        for message in [&stored, &forwarded, &weighed, &range, &read_call, &unreadable, &written] {
            assert!(message.understood(Capabilities::default()).is_none(), "{message:?}");
        }
        let plain = Message::Inspect(Ticket(1), partition, key);
        assert!(plain.understood(Capabilities::default()).is_some());
        let write = request(Operation::Write(Write::Set(b"v".to_vec())));
        let node = crate::NodeId(uuid::Uuid::from_u128(1));
        let count = crate::Answer::Count(7, crate::Receipt::default());
        let placed = [
            (
                Message::ForwardedBy(node, Ticket(1), partition, count.clone()),
                Message::Forwarded(Ticket(1), partition, count),
            ),
            (Message::ForwardWrite(Ticket(1), write.clone()), Message::Forward(Ticket(1), write)),
            (
                Message::DeltaFor(node, Ticket(1), partition, AckLevel::Disk, Vec::new()),
                Message::Delta(Ticket::NOBODY, partition, AckLevel::Disk, Vec::new()),
            ),
            (
                Message::HeldUnder(Ticket(1), partition, AckLevel::Disk, 7),
                Message::DeltaHeld(Ticket(1), partition, AckLevel::Disk),
            ),
            (Message::FetchedAside(Ticket(1), partition, None), Message::FetchedSame(Ticket(1), partition)),
        ];
        for (placed, unplaced) in &placed {
            assert_eq!(placed.understood(Capabilities::default()).as_deref(), Some(unplaced));
            assert_eq!(placed.understood(Capabilities::OURS).as_deref(), Some(placed));
        }
        for message in [&with_digest, &stored, &forwarded, &weighed] {
            assert!(matches!(message.understood(Capabilities::OURS), Some(Cow::Borrowed(_))), "{message:?}");
        }
    }
}
