//! Requests on a key or a partition, and their answers.
//!
//! Operations act on cells; the driver maps its protocol's commands to them. They are sent between nodes when a request
//! is forwarded to its coordinator.

use crdt::{Decimal, reading};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::StoreError;
use crate::id::{Author, Dot, NodeId, PartitionId, RequestName, Seen};
use crate::model::folded_sum::{Run, folded_sum_in};
use crate::model::namespace::Namespace;
use crate::model::place::{CellId, CellKind, Counts};
use crate::quorum::Route;
use crate::quorum::{Part, Quorum, Receipt};
use crate::record::{self, CellState, KeyHash};
use crate::store::prefix_end;
use crate::vector_clock::Context;

/// A request for one key (or, where the operation has none, for one partition).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The partition of the key.
    pub partition: PartitionId,
    /// The key; empty where the operation is about the whole partition.
    pub key: Vec<u8>,
    /// The operation to execute.
    pub operation: Operation,
    /// The required quorum.
    pub quorum: Quorum,
    /// The timeout; `None` uses the coordinator's setting.
    pub timeout_ms: Option<u32>,
    /// The session's clock for this partition, if the client has a session. A read or write is then executed by a node
    /// that has all these events, and its answer carries the updated clock.
    pub session: Option<Box<Context>>,
    /// Whether the caller exposes the answer's dots. This is not sent to other nodes.
    pub tells: Exposure,
    /// The core names a write that it forwards, so that it takes effect once. It travels beside the request.
    #[doc(hidden)]
    pub name: Option<Box<RequestName>>,
    /// The user that the history names for a write. A node that knows nothing of history cannot read a request that has one.
    #[doc(hidden)]
    pub author: Author,
}

/// The timeout and the author of a request in a message. Without an author, that is the form of an `Option<u32>`.
#[derive(Serialize, Deserialize)]
enum WireOptions {
    Neither,
    Timeout(u32),
    Both(Option<u32>, Author),
}

impl Serialize for Request {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let options = match (self.timeout_ms, self.author) {
            (None, None) => WireOptions::Neither,
            (Some(ms), None) => WireOptions::Timeout(ms),
            (timeout_ms, author) => WireOptions::Both(timeout_ms, author),
        };
        let key = serde_bytes::Bytes::new(&self.key);
        (self.partition, key, &self.operation, self.quorum, options, &self.session).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Request {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (partition, ByteString(key), operation, quorum, options, session) = Deserialize::deserialize(deserializer)?;
        let (timeout_ms, author) = match options {
            WireOptions::Neither => (None, None),
            WireOptions::Timeout(ms) => (Some(ms), None),
            WireOptions::Both(timeout_ms, author) => (timeout_ms, author),
        };
        Ok(Self { quorum, timeout_ms, session, author, ..Self::new(partition, key, operation) })
    }
}

/// The part of an answer that the caller exposes: dots and contexts too, or only values.
///
/// A client that has seen a dot may later remove exactly that event. A partition need not distinguish events with equal
/// content whose dots no client has seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Exposure {
    /// Dots and contexts may be exposed.
    #[default]
    Events,
    /// Only values are exposed.
    Values,
}

impl Request {
    /// Creates a request with a majority quorum and no session.
    #[must_use]
    pub fn new(partition: PartitionId, key: impl Into<Vec<u8>>, operation: Operation) -> Self {
        let key = key.into();
        let quorum = Quorum::default();
        Self {
            partition,
            key,
            operation,
            quorum,
            timeout_ms: None,
            session: None,
            tells: Exposure::default(),
            name: None,
            author: None,
        }
    }

    /// Returns whether it reads or writes keys.
    #[inline]
    pub(crate) fn is_keyed(&self) -> bool {
        matches!(self.operation, Operation::Write(_) | Operation::Read(_))
    }

    /// Returns whether it reads or writes its own key. A call names its keys itself, and a clear has none.
    pub(crate) fn uses_its_key(&self) -> bool {
        match &self.operation {
            Operation::Write(Write::Call(_) | Write::Clear | Write::ClearNamespace(_)) => false,
            Operation::Read(Read::Call(_)) => false,
            _ => self.is_keyed(),
        }
    }

    /// Returns whether it lists or counts the keys of its partition, and asks for more than one node's knowledge.
    #[inline]
    pub(crate) fn is_listing(&self) -> bool {
        use Operation::{Census, Count, Map, Scan};
        matches!(self.operation, Scan { .. } | Count | Map { .. } | Census { .. }) && self.quorum.nodes != Some(1)
    }

    /// Returns whether it must show the writes of a read quorum.
    #[inline]
    pub(crate) fn is_quorum_read(&self) -> bool {
        matches!(self.operation, Operation::Read(_)) || self.is_listing()
    }

    pub(crate) fn route(&self) -> Route {
        Route { partition: self.partition, locality: self.quorum.locality }
    }
}

/// An operation on a key or a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Changes the key.
    Write(Write),
    /// Reads the key.
    Read(Read),
    /// Reports each owner's state of the key.
    Explain,
    /// Lists a page of the partition's keys.
    Scan {
        /// The key hash to start from.
        from: KeyHash,
        /// The approximate number of keys to examine.
        count_keys: u32,
        /// Only keys with siblings or several types.
        conflicts_only: bool,
    },
    /// Counts the partition's keys.
    Count,
    /// Reports how many events this node and each other replica lack of each other, by their last exchanged clocks.
    Entropy,
    /// Maps and reduces a page of the partition's keys with the application's [`Procedures`](crate::Procedures). See
    /// [`Sweep`](crate::Sweep).
    Map {
        /// The job, in the application's encoding.
        job: ByteString,
        /// The key hash to start from.
        from: KeyHash,
        /// The approximate number of keys to examine.
        count_keys: u32,
    },
    /// Reports each owner's durable state of the key. An owner answers once all that it had when asked is on disk.
    ExplainStored,
    /// Reports the stored size of the partition at the owner that is asked.
    Weigh,
    /// Counts the keys of each [`Namespace`]. [`Answer::census`] reads the result.
    Census {
        /// Whether to count the keys with a TTL too. The first such census after a start reads the expiry index.
        with_ttls: bool,
    },
}

/// The keys of one namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyCount {
    /// The number of keys that have not expired.
    pub keys: u64,
    /// The number of those that have a TTL.
    pub expiring: u64,
    /// The sum of their remaining TTLs, in milliseconds.
    pub ttl_ms: u128,
}

impl std::ops::AddAssign for KeyCount {
    fn add_assign(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.expiring = self.expiring.saturating_add(other.expiring);
        self.ttl_ms = self.ttl_ms.saturating_add(other.ttl_ms);
    }
}

/// A client's causal context for one cell: the dots and counter runs that it has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observed {
    /// The dots.
    pub context: Context,
    /// The observed part of each counter run.
    pub seen: Vec<Seen>,
}

impl Observed {
    /// Returns the context of a client that has read the whole cell.
    #[must_use]
    pub fn of(cell: &CellState) -> Self {
        let mut seen = reading::tallies(&cell.live).reset();
        seen.extend(Run::all(&cell.live).iter().filter_map(Run::observed_folded_sum));
        Self { context: cell.live.dots().copied().collect(), seen }
    }

    /// Returns whether it has seen every write that the cell holds. The fold of a counter is no write.
    #[doc(hidden)]
    #[must_use]
    pub fn is_current(&self, cell: &CellState) -> bool {
        cell.live.iter().all(|(dot, entry)| self.context.contains(dot) || folded_sum_in(entry).is_some())
    }
}

/// A write to one key. It replaces either the entries that its coordinator sees, or exactly those that a client has
/// observed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write {
    /// A plain string write: replaces everything seen of every kind of cell.
    Set(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Writes registers of one kind, each replacing what the coordinator sees of its cell.
    Put(CellKind, Vec<(ByteString, ByteString)>),
    /// Writes the values as siblings of each other, replacing exactly what was observed.
    PutObserved(CellId, Vec<ByteString>, Box<Observed>),
    /// Like [`Write::PutObserved`], but fails if the cell has a live entry that was not observed.
    PutIfCurrent(CellId, Vec<ByteString>, Box<Observed>),
    /// Adds members.
    Add(Vec<ByteString>),
    /// Adds to the number in a cell.
    Increment(CellId, i64),
    /// Removes the entries that the coordinator sees in these cells of one kind.
    Remove(CellKind, Vec<ByteString>),
    /// Removes exactly what was observed of a cell.
    RemoveObserved(CellId, Box<Observed>),
    /// Removes what the coordinator sees of the key.
    RemoveKey,
    /// Removes what the coordinator sees in the partition.
    Clear,
    /// Executes one of the application's [`Procedures`](crate::Procedures) on the coordinator.
    Call(ByteString),
    /// Adds to the number in a cell. Both may be any finite number.
    IncrementBy(CellId, Decimal),
    /// Removes what the coordinator sees of one namespace in the partition.
    ClearNamespace(Namespace),
}

impl Write {
    /// Returns whether the write is idempotent, and so safe to retry.
    #[must_use]
    pub fn may_be_repeated(&self) -> bool {
        use Write::{Add, Put, Remove, RemoveKey, RemoveObserved, Set};
        matches!(self, Set(_) | Put(..) | Add(_) | Remove(..) | RemoveObserved(..) | RemoveKey)
    }

    /// Returns whether the write removes all keys of a partition or of a namespace.
    #[must_use]
    pub fn clears(&self) -> bool {
        matches!(self, Self::Clear | Self::ClearNamespace(_))
    }

    /// The client's context, if the write replaces exactly that.
    pub(crate) fn observed(&self) -> Option<&Observed> {
        match self {
            Self::PutObserved(_, _, it) | Self::PutIfCurrent(_, _, it) | Self::RemoveObserved(_, it) => Some(it),
            _ => None,
        }
    }

    /// The total length of the write's values, members and field names.
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Self::Set(bytes) | Self::Call(ByteString(bytes)) => bytes.len(),
            Self::Put(_, cells) => cells.iter().map(|(name, value)| name.0.len() + value.0.len()).sum(),
            Self::PutObserved(_, all, _) | Self::PutIfCurrent(_, all, _) | Self::Add(all) | Self::Remove(_, all) => {
                all.iter().map(|one| one.0.len()).sum()
            }
            Self::Increment(..) | Self::IncrementBy(..) | Self::RemoveObserved(..) | Self::RemoveKey => 0,
            Self::Clear | Self::ClearNamespace(_) => 0,
        }
    }
}

/// A byte vector that serializes as a byte string instead of a sequence.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ByteString(#[serde(with = "serde_bytes")] pub Vec<u8>);

impl<T: Into<Vec<u8>>> From<T> for ByteString {
    fn from(bytes: T) -> Self {
        Self(bytes.into())
    }
}

/// The part of a key to read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Read {
    /// Some of its cells.
    Cells(Vec<CellId>),
    /// All of its cells of all kinds.
    All,
    /// Only the key's summary: its type, counts and expiry time.
    Summary,
    /// The present cells of one kind in an inclusive range of indexes. Negative indexes count from the end.
    Slice {
        /// The kind.
        kind: CellKind,
        /// The first index.
        from: i64,
        /// The last index.
        to: i64,
    },
    /// The first present cells of one kind after a name, in order.
    After {
        /// The kind.
        kind: CellKind,
        /// The exclusive lower bound; `None` starts at the first cell.
        name: Option<ByteString>,
        /// The maximum number of cells.
        count: u32,
    },
    /// The last present cells of one kind before a name, in order.
    Before {
        /// The kind.
        kind: CellKind,
        /// The exclusive upper bound; `None` ends at the last cell.
        name: Option<ByteString>,
        /// The maximum number of cells.
        count: u32,
    },
    /// The first present cells of one kind in a range of names, in order.
    Within {
        /// The kind.
        kind: CellKind,
        /// The inclusive lower bound; `None` starts at the first cell.
        from: Option<ByteString>,
        /// The exclusive upper bound; `None` ends at the last cell.
        below: Option<ByteString>,
        /// The maximum number of cells.
        count: u32,
    },
    /// The key's summary, and the result of a read-only procedure ([`Procedures::look`](crate::Procedures::look)) on
    /// the coordinator.
    Call(ByteString),
}

impl Read {
    /// Creates a read of the first `count` cells of one kind whose names begin with `prefix`. O(count log cells).
    ///
    /// ```
    /// use replica::{CellKind, Read};
    ///
    /// let read = Read::prefix(CellKind::Field, b"user:", 100);
    /// assert_eq!(read, Read::Within {
    ///     kind: CellKind::Field,
    ///     from: Some(b"user:".as_slice().into()),
    ///     below: Some(b"user;".as_slice().into()),
    ///     count: 100,
    /// });
    /// ```
    #[must_use]
    pub fn prefix(kind: CellKind, prefix: &[u8], count: u32) -> Self {
        let below = prefix_end(prefix).map(ByteString);
        Self::Within { kind, from: Some(prefix.into()), below, count }
    }

    /// Returns whether it asks for the cell of a string and nothing else.
    pub(crate) fn is_value_only(&self) -> bool {
        matches!(self, Read::Cells(ids) if matches!(&ids[..], [id] if id.kind == CellKind::Value && id.name.is_empty()))
    }

    /// The read to send to other owners.
    pub(crate) fn for_peers(&self) -> Self {
        match self {
            Read::Call(_) => Read::All,
            read => read.clone(),
        }
    }

    /// Reduces a whole key to the requested part. An owner whose state differs is asked for the whole key, whichever
    /// part is read.
    pub(crate) fn select_from(&self, mut found: Found) -> Found {
        let (kind, indexes) = match self {
            Read::All => return found,
            Read::Cells(ids) => {
                let ids: std::collections::BTreeSet<&CellId> = ids.iter().collect();
                found.cells.retain(|(id, _)| id.kind == CellKind::Deadline || ids.contains(id));
                return found;
            }
            Read::Summary | Read::Call(_) => {
                found.cells.clear();
                return found;
            }
            Read::Slice { kind, from, to } => (*kind, index_range(found.counts.of(*kind), *from, *to)),
            Read::After { kind, name, count } => {
                let is_after = |id: &CellId| name.as_ref().is_none_or(|name| id.name > name.0);
                found.cells.retain(|(id, _)| id.kind != *kind || is_after(id));
                (*kind, 0..u64::from(*count))
            }
            Read::Within { kind, from, below, count } => {
                let is_within = |id: &CellId| {
                    from.as_ref().is_none_or(|from| id.name >= from.0)
                        && below.as_ref().is_none_or(|below| id.name < below.0)
                };
                found.cells.retain(|(id, _)| id.kind != *kind || is_within(id));
                (*kind, 0..u64::from(*count))
            }
            Read::Before { kind, name, count } => {
                let is_before = |id: &CellId| name.as_ref().is_none_or(|name| id.name < name.0);
                found.cells.retain(|(id, _)| id.kind != *kind || is_before(id));
                let present = found.of(*kind).count() as u64;
                (*kind, present.saturating_sub(u64::from(*count))..present)
            }
        };
        let mut at = 0;
        found.cells.retain(|(id, cell)| {
            let is_match = id.kind == kind && reading::is_present(&cell.live);
            at += u64::from(is_match);
            is_match && indexes.contains(&(at - 1))
        });
        found
    }
}

/// Converts an inclusive range of indexes, negative from the end, to a range within `count`.
pub(crate) fn index_range(count: u64, from: i64, to: i64) -> std::ops::Range<u64> {
    let index = |at: i64| if at < 0 { count.checked_sub(at.unsigned_abs()) } else { Some(at.unsigned_abs()) };
    let from = index(from).unwrap_or(0);
    let to = index(to).map_or(0, |to| to.saturating_add(1).min(count));
    from..to.max(from)
}

/// The answer to a [`Request`].
///
/// An operation on a whole partition is answered by one owner, which its [`Receipt`] names. That receipt is not
/// serialized, since the requesting node knows which node answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The result of a write.
    Written(Written),
    /// The result of a read.
    Found(Found),
    /// The result of [`Operation::Explain`] or [`Operation::ExplainStored`]: a report per owner in preference order,
    /// then one per stand-in.
    Explained(Vec<(NodeId, Part, Option<OwnerReport>)>),
    /// The result of [`Operation::Scan`]: keys with their types, and the start of the next page, if any.
    Page(Vec<(ByteString, CellKind)>, Option<KeyHash>, #[serde(skip)] Receipt),
    /// The result of [`Operation::Count`].
    Count(u64, #[serde(skip)] Receipt),
    /// The result of [`Operation::Entropy`].
    Entropy(Vec<PeerEntropy>),
    /// The request failed.
    Failed(Failure),
    /// The result of [`Operation::Map`]: the page's reduced values by name, and the start of the next page, if any.
    Mapped(Vec<(ByteString, ByteString)>, Option<KeyHash>, #[serde(skip)] Receipt),
    /// The result of [`Operation::Weigh`]: the stored size of keys and cells in bytes. `None` until a scrub has read
    /// them all in this incarnation.
    Weighed(Option<u64>),
    /// The wire form of the result of [`Read::Call`]: the summary and the procedure's reply.
    Said(Box<Found>, ByteString),
}

/// The result of a write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The number of cells created or removed; of keys, for [`Write::RemoveKey`] and [`Write::Clear`].
    pub changed: u64,
    /// The new number, after [`Write::Increment`].
    pub number: Option<i64>,
    /// The dots of this write. They include nothing that its author has not read.
    pub own: Observed,
    /// The number of siblings that the written cell has now.
    pub siblings: u64,
    /// The procedure's reply, after [`Write::Call`].
    pub said: ByteString,
    /// The nodes that hold the write.
    pub receipt: Receipt,
    /// The session's updated clock for the partition, if the request had a session.
    pub seen: Option<Box<Context>>,
}

/// The result of a read, merged from the owners that answered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The type the key shows.
    pub kind: Option<CellKind>,
    /// The number of cell kinds in the key. More than one is a type conflict.
    pub kinds_present: u8,
    /// The number of present cells of each kind.
    pub counts: Counts,
    /// The key's expiry time in Unix milliseconds. For a string with siblings it is the winner's.
    pub deadline_ms: Option<u64>,
    /// The requested cells that are not empty, including the TTL cell.
    pub cells: Vec<(CellId, CellState)>,
    /// The nodes that answered.
    pub receipt: Receipt,
    /// The session's updated clock for the partition, if the request had a session.
    pub seen: Option<Box<Context>>,
    /// The procedure's reply, after [`Read::Call`]. It is sent as [`Answer::Said`].
    #[serde(skip)]
    pub said: ByteString,
}

impl Answer {
    /// Returns the size of the names and values, as [`Settings::request_bytes`](crate::Settings::request_bytes) counts
    /// it.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        match self {
            Answer::Found(found) => found.size_bytes(),
            Answer::Said(found, reply) => found.size_bytes() + reply.0.len(),
            Answer::Written(written) => written.said.0.len(),
            Answer::Page(keys, ..) => keys.iter().map(|(key, _)| CELL_BYTES + key.0.len()).sum(),
            _ => 0,
        }
    }

    /// Returns the receipt of an answer that covers a whole partition, or `None` for other answers.
    #[must_use]
    pub fn covered_by(&self) -> Option<&Receipt> {
        match self {
            Answer::Page(.., receipt) | Answer::Count(_, receipt) | Answer::Mapped(.., receipt) => Some(receipt),
            _ => None,
        }
    }

    /// Creates the answer to [`Operation::Census`], given the count of each namespace.
    #[must_use]
    pub fn of_census(counts: [KeyCount; Namespace::COUNT], receipt: Receipt) -> Self {
        let named = Namespace::all().zip(counts).filter(|(_, count)| count.keys > 0);
        let encoded = |(namespace, count)| ([u8::from(namespace)].into(), record::encode(&count).into());
        Answer::Mapped(named.map(encoded).collect(), None, receipt)
    }

    /// Iterates over the namespaces that have keys, in the answer to [`Operation::Census`]. The keys in the answer to
    /// [`Operation::Count`] count as those of the default namespace.
    pub fn census(&self) -> impl Iterator<Item = (Namespace, KeyCount)> + '_ {
        let (named, all) = match self {
            Answer::Mapped(named, ..) => (&named[..], None),
            Answer::Count(keys @ 1.., _) => (&[][..], Some(KeyCount { keys: *keys, ..KeyCount::default() })),
            _ => (&[][..], None),
        };
        let decoded = |(name, count): &(ByteString, ByteString)| {
            Some((Namespace::new(*name.0.first()?)?, record::decode(&count.0).ok()?))
        };
        named.iter().filter_map(decoded).chain(all.map(|all| (Namespace::default(), all)))
    }

    /// Converts the answer to its wire form.
    pub(crate) fn into_wire_form(self) -> Self {
        match self {
            Answer::Found(mut found) if !found.said.0.is_empty() => {
                let reply = std::mem::take(&mut found.said);
                Answer::Said(Box::new(found), reply)
            }
            answer => answer,
        }
    }

    /// Restores an answer from the wire form that node `from` sent.
    pub(crate) fn restore_from_wire(self, from: NodeId) -> Self {
        match self {
            Answer::Page(keys, next, _) => Answer::Page(keys, next, Receipt::read_by(from)),
            Answer::Count(count, _) => Answer::Count(count, Receipt::read_by(from)),
            Answer::Mapped(mapped, next, _) => Answer::Mapped(mapped, next, Receipt::read_by(from)),
            Answer::Said(found, reply) => Answer::Found(Found { said: reply, ..*found }),
            answer => answer,
        }
    }
}

impl Found {
    pub(crate) fn size_bytes(&self) -> usize {
        let cells = self.cells.iter().map(|(id, cell)| CELL_BYTES + id.name.len() + cell.value_bytes());
        cells.sum::<usize>() + self.said.0.len()
    }

    /// Iterates over the key's types, starting with the one that it shows.
    pub fn kinds(&self) -> impl Iterator<Item = CellKind> + '_ {
        let is_hidden = |kind: &CellKind| self.counts.of(*kind) > 0 && self.kind != Some(*kind);
        self.kind.into_iter().chain(self.counts.iter().map(|(kind, _)| kind).filter(is_hidden))
    }

    /// Indexes the cells, to look up many of them.
    #[must_use]
    pub fn by_id(&self) -> std::collections::BTreeMap<&CellId, &CellState> {
        self.cells.iter().map(|(id, state)| (id, state)).collect()
    }

    /// Returns the state of a cell. O(cells); see [`Found::by_id`].
    #[must_use]
    pub fn cell(&self, id: &CellId) -> Option<&CellState> {
        self.cells.iter().find(|(cell, _)| cell == id).map(|(_, state)| state)
    }

    /// Returns the winning value of a cell, if it is present. That of a member is empty. O(cells).
    #[must_use]
    pub fn value(&self, id: &CellId) -> Option<std::borrow::Cow<'_, [u8]>> {
        let live = &self.cell(id)?.live;
        reading::is_present(live).then(|| reading::winner(live).unwrap_or_default())
    }

    /// Iterates over the present cells of a kind, in name order.
    pub fn of(&self, kind: CellKind) -> impl Iterator<Item = (&[u8], &CellState)> {
        let of_kind = self.cells.iter().filter(move |(id, state)| id.kind == kind && reading::is_present(&state.live));
        of_kind.map(|(id, state)| (id.name.as_slice(), state))
    }
}

/// One owner's state of a key, for diagnostics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerReport {
    /// Its partition's clock.
    pub clock: Context,
    /// Live dots of the key, by cell.
    pub cells: Vec<(CellId, Vec<Dot>)>,
    /// The total number of cells. The list in `cells` may be truncated.
    pub cells_total: u64,
    /// Bytes of causal metadata stored for the key: dots, residuals, log.
    pub metadata_bytes: u64,
    /// Log entries of the partition that wait for some owner.
    pub log_entries: u64,
    /// Whether the node is bootstrapping, and so does not count in reads.
    pub filling: bool,
}

/// The divergence between this node's replica of a partition and another node's, in events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerEntropy {
    /// The other node.
    pub node: NodeId,
    /// The number of events that are here and not in the other node's last reported clock. For a live node, events of
    /// the last few seconds are left out, since it cannot have reported them yet.
    pub missing_there: u64,
    /// The number of events that the other node has and this one lacks.
    pub missing_here: u64,
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    /// The key holds another type.
    WrongType,
    /// A conditional write found a live entry that the writer has not seen.
    NotCurrent,
    /// The value is not an integer.
    NotAnInteger,
    /// The result would not fit.
    Overflow,
    /// Too few owners answered in time.
    NoQuorum {
        /// The number of nodes needed.
        needed: u8,
        /// The nodes that answered.
        answered: Vec<NodeId>,
        /// The nodes that did not answer.
        silent: Vec<NodeId>,
        /// Whether the write may still take effect.
        may_take_effect: bool,
    },
    /// The quorum needs more owners than the partition has.
    TooManyOwners {
        /// The number of owners.
        owners: u8,
    },
    /// The node has reached its limit of data held for absent owners.
    StandInFull {
        /// The limit.
        limit_bytes: u64,
    },
    /// The node does not own the partition, because the layout is changing. Retry the request.
    NotAnOwner,
    /// No reachable node has all the events that the session has seen.
    Behind {
        /// The number of those events that the coordinator lacks.
        missing: u64,
    },
    /// The cell's siblings together would be too large to send between nodes.
    TooLarge {
        /// The limit on their total size.
        limit_bytes: u64,
    },
    /// The write affects more than one key, so it cannot be part of another write.
    NotOfOneKey,
    /// The application could not decode the call.
    NotUnderstood,
    /// The node's store failed.
    Store(StoreError),
    /// A read-only procedure tried to write.
    LooksOnly,
    /// A request or a map-reduce query exceeds its memory limit.
    TooMuch {
        /// The limit.
        limit_bytes: u64,
    },
    /// The application failed with this message.
    Application(ByteString),
    /// The node's disk backlog is too large to accept more writes now.
    Busy {
        /// The size of the backlog.
        backlog_bytes: u64,
    },
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Failure::Store(error)
    }
}

/// The driver's id for a client request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The overhead charged per cell, in addition to its name and values.
pub(crate) const CELL_BYTES: usize = 32;

/// The result of a write, without its events and its receipt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) changed: u64,
    pub(crate) number: Option<i64>,
    #[serde(with = "serde_bytes")]
    pub(crate) said: Vec<u8>,
    pub(crate) counter_runs: Vec<Seen>,
}
