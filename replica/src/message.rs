//! Messages between replica cores. The driver's handshake versions the enum as a whole.

mod bundle;
pub(crate) mod claims;
pub(crate) mod handover;
mod survey;
pub(crate) mod term;

use std::collections::BTreeMap;

use crdt::Content;
use serde::{Deserialize, Serialize};

use crate::id::{Actor, Dot, Entry, NodeId, PartitionId, RequestName, Seen, Ticket};
use crate::model::place::{CellId, Place};
use crate::operation::{Answer, ByteString, Operation, OwnerReport, Read, Request, Written};
use crate::quorum::{AckLevel, Locality, Route};
use crate::record::CellState;
use crate::residual::Residual;
use crate::vector_clock::{Context, MAX_RUN_EVENTS};

pub use bundle::Bundle;
pub(crate) use claims::{IncarnationLimit, LastEvent};
pub use handover::{HandoverMessage, History};
pub use survey::SurveyAnswer;
pub use term::TermMessage;

/// A digest that no key has. A node that is asked with it answers with its state and clock.
pub(crate) const NO_DIGEST: u64 = u64::MAX;
/// The same, in the clock query of a read within a zone. That need not wait for the outcome of a proposal.
pub(crate) const NO_DIGEST_IN_ZONE: u64 = u64::MAX - 1;

/// One event at one place: the entry that it adds, and everything that its author had seen there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The cell, key or partition that the event affects.
    pub place: Place,
    /// The event.
    pub dot: Dot,
    /// The entry stored under the dot; `None` for a plain removal.
    pub entry: Option<Entry>,
    /// The dots that the event replaces. All are sent, so a replica that has incorporated `dot` has removed them all.
    pub seen: Context,
}

impl Change {
    /// Returns whether its entry is a [`Patch`](crate::Patch).
    pub(crate) fn is_patch(&self) -> bool {
        self.entry.as_ref().is_some_and(|entry| crdt::rules::Label::Patch.is_on(&self.dot, entry))
    }
}

impl Change {
    /// Returns whether the change is well-formed: a counter run begins at a dot of its author, and a value or TTL cell
    /// has no name.
    pub(crate) fn is_well_formed(&self) -> bool {
        let names_value = matches!(&self.place, Place::Cell(_, id) if id.kind.is_single() && !id.name.is_empty());
        let is_minted = match &self.entry {
            Some(entry) => is_valid_entry(&self.dot, entry),
            None => is_valid_dot(&self.dot),
        };
        is_minted && !names_value
    }
}

/// Returns whether these are one or more well-formed changes with consecutive dots.
fn is_ordered_delta(changes: &[Change]) -> bool {
    let is_next = |pair: &[Change]| pair[1].dot == Dot { counter: pair[0].dot.counter + 1, ..pair[0].dot };
    !changes.is_empty() && changes.iter().all(Change::is_well_formed) && changes.windows(2).all(is_next)
}

/// Returns whether the dot's counter is in range.
fn is_valid_dot(dot: &Dot) -> bool {
    (1..=MAX_RUN_EVENTS).contains(&dot.counter)
}

/// Returns whether the entry is valid for this dot. A counter run begins at a dot of its author.
fn is_valid_entry(dot: &Dot, entry: &Entry) -> bool {
    let is_own_run = match &entry.content {
        Content::Tally(tally) => (1..=dot.counter).contains(&tally.run),
        _ => true,
    };
    is_valid_dot(dot) && is_own_run && are_valid_counter_runs(entry.content.seen())
}

/// Returns whether all these counter runs begin at valid dots.
pub(crate) fn are_valid_counter_runs(seen: &[Seen]) -> bool {
    seen.iter().all(|seen| is_valid_dot(&seen.run))
}

impl Message {
    /// Returns whether the message is well-formed. Packed payloads are validated when they are unpacked.
    pub(crate) fn is_well_formed(&self) -> bool {
        let of_request = |request: &Request| match &request.operation {
            Operation::Write(write) => write.observed().is_none_or(|observed| are_valid_counter_runs(&observed.seen)),
            _ => true,
        };
        match self {
            Message::Forward(_, request)
            | Message::ForwardOnce(_, request, _)
            | Message::ForwardWithClock(_, request, _)
            | Message::ForwardAgain(_, request, _)
            | Message::ForwardWrite(_, request)
            | Message::Detour(_, request) => of_request(request),
            Message::Delta(.., changes)
            | Message::DeltaFor(.., changes)
            | Message::DeltaWritten(.., changes)
            | Message::Relay(.., changes) => changes.iter().all(Change::is_well_formed),
            Message::OrderedDelta(.., changes) => is_ordered_delta(changes),
            Message::Term(_, message) => {
                let changes = message.proposal().and_then(|proposal| proposal.changes.as_ref());
                changes
                    .is_none_or(|it| is_valid_dot(&it.first) && (it.first.counter..=MAX_RUN_EVENTS).contains(&it.last))
            }
            Message::Handover(_, message) => message.is_well_formed(),
            Message::Surveyed(.., answer) => answer.deltas().iter().all(|(_, changes)| is_ordered_delta(changes)),
            Message::FetchedState(_, _, state, _) => state.is_well_formed(),
            Message::FetchedAside(_, _, Some(state)) => state.0.is_well_formed(),
            Message::Verify(_, comparison) => match &comparison.what {
                Compared::States(states) => states.iter().all(KeyState::is_well_formed),
                _ => true,
            },
            _ => true,
        }
    }

    /// Returns the question for a node's clock. Every release answers it with a state that has no cells.
    pub(crate) fn clock_query(ticket: Ticket, route: Route) -> Self {
        let digest = if route.locality == Locality::Zone { NO_DIGEST_IN_ZONE } else { NO_DIGEST };
        Message::Fetch(ticket, route.partition, ByteString::default(), Read::Cells(Vec::new()), digest)
    }

    /// Returns whether this is a forwarded request, which needs an answer.
    #[must_use]
    pub fn is_request(&self) -> bool {
        matches!(
            self,
            Message::Forward(..)
                | Message::ForwardOnce(..)
                | Message::ForwardWithClock(..)
                | Message::ForwardAgain(..)
                | Message::ForwardWrite(..)
                | Message::Detour(..)
        )
    }

    /// Returns the changes of a delta. Other messages have none.
    pub(crate) fn changes(&self) -> &[Change] {
        match self {
            Message::Delta(.., changes)
            | Message::DeltaFor(.., changes)
            | Message::DeltaWritten(.., changes)
            | Message::Relay(.., changes)
            | Message::OrderedDelta(.., changes) => changes,
            _ => &[],
        }
    }

    /// Returns the number of changes in a delta, or of cells in an answer. It tells whether encoding takes long.
    #[must_use]
    pub fn parts(&self) -> usize {
        match self {
            Message::Forwarded(_, _, Answer::Found(found)) => found.cells.len(),
            Message::Surveyed(.., answer) => answer.deltas().iter().map(|(_, changes)| changes.len()).sum(),
            message => message.changes().len(),
        }
    }

    /// Returns the timeout of a forwarded request, if it has one.
    #[must_use]
    pub fn timeout_ms(&self) -> Option<u64> {
        match self {
            Message::Forward(_, request)
            | Message::ForwardOnce(_, request, _)
            | Message::ForwardWithClock(_, request, _)
            | Message::ForwardAgain(_, request, _)
            | Message::ForwardWrite(_, request)
            | Message::Detour(_, request) => request.timeout_ms.map(u64::from),
            Message::Bundle(bundle) => bundle.timeout_ms.map(u64::from),
            _ => None,
        }
    }

    /// Subtracts queueing time from the request's timeout. Returns `None` if no time is left.
    #[must_use]
    pub fn after(mut self, waited_ms: u64) -> Option<Self> {
        if let Message::Forward(_, request)
        | Message::ForwardOnce(_, request, _)
        | Message::ForwardWithClock(_, request, _)
        | Message::ForwardAgain(_, request, _)
        | Message::ForwardWrite(_, request)
        | Message::Detour(_, request) = &mut self
            && let Some(timeout_ms) = &mut request.timeout_ms
        {
            let left_ms = u64::from(*timeout_ms).checked_sub(waited_ms).filter(|left_ms| *left_ms > 0)?;
            *timeout_ms = left_ms as u32;
        }
        Some(self)
    }
}

/// A cell's id and its state at one replica.
pub type StatedCell = (CellId, CellState);

/// One replica's state of a key, or of the part of it that a message concerns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyState {
    /// The key.
    pub key: ByteString,
    /// Dots beyond the replica's clock that were removed from the whole key.
    pub residual: Residual,
    /// The cells.
    pub cells: Vec<StatedCell>,
    /// Whether these are all the replica's cells of the key, so that any other is known to be empty.
    pub whole: bool,
    /// The events that this state delivers, with their places.
    pub events: Vec<(Dot, Place)>,
}

impl KeyState {
    /// Indexes the cells, for a merge that looks up each of its own.
    pub(crate) fn by_id(&self) -> BTreeMap<&CellId, &CellState> {
        self.cells.iter().map(|(id, state)| (id, state)).collect()
    }

    fn is_well_formed(&self) -> bool {
        let mut live = self.cells.iter().flat_map(|(_, cell)| cell.live.iter());
        live.all(|(dot, entry)| is_valid_entry(dot, entry)) && self.events.iter().all(|(dot, _)| is_valid_dot(dot))
    }
}

/// The position of a partition transfer: the last key and cell that were sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The key.
    pub key: ByteString,
    /// The last cell sent, if more cells of the key follow.
    pub cell: Option<CellId>,
}

/// A message between the cores of two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Asks the receiver to coordinate a request.
    Forward(Ticket, Request),
    /// The answer to a forwarded request.
    Forwarded(Ticket, PartitionId, Answer),
    /// The events of one command, without their dependencies. The receiver applies them atomically and at once,
    /// and acknowledges at this level or higher.
    Delta(Ticket, PartitionId, AckLevel, Vec<Change>),
    /// Acknowledges a delta at this level.
    DeltaHeld(Ticket, PartitionId, AckLevel),
    /// Rejects a delta because the sender has reached its stand-in limit.
    DeltaRefused(Ticket, PartitionId),
    /// Requests the receiver's state of a key. Carries the digest of the sender's own state.
    Fetch(Ticket, PartitionId, ByteString, Read, u64),
    /// Answers a fetch: the digests match.
    FetchedSame(Ticket, PartitionId),
    /// Answers a fetch with the sender's state and clock.
    FetchedState(Ticket, PartitionId, Box<KeyState>, Context),
    /// Answers a fetch without counting towards the quorum: the sender is bootstrapping, is a stand-in without data for
    /// the key, or cannot tell.
    FetchedNothing(Ticket, PartitionId),
    /// Requests an [`OwnerReport`] on a key.
    Inspect(Ticket, PartitionId, ByteString),
    /// Answers an inspection.
    Inspected(Ticket, PartitionId, Box<OwnerReport>),
    /// The sender's durable clock.
    Clock(PartitionId, ClockNote, Context),
    /// Announces that this actor's node has restarted, and asks which of its events the receiver has.
    Close(PartitionId, Actor),
    /// Answers a close with the events that are on disk. The sender accepts nothing directly from that actor any more.
    Closed(PartitionId, Actor, Context),
    /// A step of a hash tree comparison between replicas with equal clocks.
    Verify(PartitionId, Box<Comparison>),
    /// Requests the events that this clock lacks.
    Pull(PartitionId, Context),
    /// Answers a pull with some or all of the missing events.
    Missing(PartitionId, Box<MissingKeys>),
    /// Answers a pull: the log does not reach back far enough, or too much is missing, so the partition must be
    /// streamed.
    MustStream(PartitionId),
    /// Requests the next range of a partition, after the cursor or from the start.
    Stream(PartitionId, Option<Cursor>),
    /// The contents of a partition between two cursors.
    Streamed(PartitionId, Box<StreamedRange>),
    /// A write with its [name](Request::name).
    ForwardOnce(Ticket, Request, Box<RequestName>),
    /// Requests an [`OwnerReport`] on a key, once all that the receiver now has of the partition is on disk.
    InspectStored(Ticket, PartitionId, ByteString),
    /// A [`Message::DeltaHeld`] with the sender's [`View::placement`](crate::View::placement).
    HeldUnder(Ticket, PartitionId, AckLevel, u64),
    /// Answers a fetch at a node that is not an owner in its own view, though it may be in the requester's. `None`
    /// means that the digests match.
    FetchedAside(Ticket, PartitionId, Option<Box<(KeyState, Context)>>),
    /// Reports that the sender cannot read the requested range. Another replica must stream it.
    Unreadable(PartitionId),
    /// A write forwarded by an owner, which counts the acknowledgements itself.
    ForwardWrite(Ticket, Request),
    /// Answers a [`Message::ForwardWrite`] with the write's result, its holders so far, and its events.
    DeltaWritten(Ticket, PartitionId, AckLevel, Box<Written>, Vec<Change>),
    /// A [`Message::Delta`] whose acknowledgement goes to the named node.
    DeltaFor(NodeId, Ticket, PartitionId, AckLevel, Vec<Change>),
    /// A [`Message::Forwarded`] for a partition that the named owner scanned in place of the sender.
    ForwardedBy(NodeId, Ticket, PartitionId, Answer),
    /// Asks which nodes may still act as owners of the partition.
    WhoMayOwn(PartitionId),
    /// Lists the only nodes that may still act as owners, under this [`View::placement`](crate::View::placement).
    MayOwn(PartitionId, u64, Vec<NodeId>),
    /// A delta from another zone, which the receiver applies and passes on to the named replicas. It is not acknowledged.
    Relay(PartitionId, Vec<NodeId>, Vec<Change>),
    /// The events of one command, with consecutive dots. An owner applies them once it has their author's previous
    /// event and the given ones, which the author has applied since that event.
    OrderedDelta(PartitionId, Delivery, Residual, Vec<Change>),
    /// Reports that a delta is stored at this level, and waits for earlier events. It does not count for a strict quorum.
    DeltaWaiting(Ticket, PartitionId, AckLevel),
    /// A page from a copy that lacks the given events, although it holds writes that follow them.
    PageWithNeeds(PartitionId, Page, Context),
    /// Many small messages. A core sends it only to the nodes named in [`Turn::use_bundles`](crate::Turn::use_bundles).
    Bundle(Bundle),
    /// A step of a term.
    Term(PartitionId, Box<TermMessage>),
    /// Asks the receiver to forward a request to a coordinator that the sender cannot reach.
    Detour(Ticket, Request),
    /// A read or a listing forwarded by an owner, with its clock, which counts towards the read quorum.
    ForwardWithClock(Ticket, Request, Box<Context>),
    /// A retry, or a write that its first receiver forwards again.
    ForwardAgain(Ticket, Request, Box<History>),
    /// A step of a change of coordinator.
    Handover(PartitionId, Box<HandoverMessage>),
    /// Searches for these events, which the sender needs and has found in no clock.
    Survey(Ticket, PartitionId, Context),
    /// Answers that search.
    Surveyed(Ticket, PartitionId, SurveyAnswer),
}

/// The action that a [`Message::OrderedDelta`] asks of its receiver, besides applying it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Delivery {
    /// It acknowledges to the sender, as for a [`Message::Delta`].
    Acknowledge(Ticket, AckLevel),
    /// It acknowledges to the named node, as for a [`Message::DeltaFor`].
    AcknowledgeTo(NodeId, Ticket, AckLevel),
    /// It takes the result of the write that it forwarded, as for a [`Message::DeltaWritten`].
    Written(Ticket, AckLevel, Box<Written>),
    /// It passes the delta on to the named replicas, as for a [`Message::Relay`].
    Relay(Vec<NodeId>),
}

impl Delivery {
    /// The delivery of a delta that no node waits for.
    pub(crate) const UNACKNOWLEDGED: Self = Self::Acknowledge(Ticket::NOBODY, AckLevel::Memory);

    /// Returns the message for a delta. One without `dependencies` is applied on arrival.
    pub(crate) fn message(
        self,
        partition: PartitionId,
        dependencies: Option<Residual>,
        changes: Vec<Change>,
    ) -> Message {
        match (self, dependencies) {
            (delivery, Some(dependencies)) => Message::OrderedDelta(partition, delivery, dependencies, changes),
            (Self::Acknowledge(ticket, level), None) => Message::Delta(ticket, partition, level, changes),
            (Self::AcknowledgeTo(to, ticket, level), None) => Message::DeltaFor(to, ticket, partition, level, changes),
            (Self::Written(ticket, level, written), None) => {
                Message::DeltaWritten(ticket, partition, level, written, changes)
            }
            (Self::Relay(rest), None) => Message::Relay(partition, rest, changes),
        }
    }
}

/// One answer of a transfer between replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Page {
    /// An answer to a pull.
    Missing(Box<MissingKeys>),
    /// A range of a stream.
    Range(Box<StreamedRange>),
}

impl Page {
    pub(crate) fn keys(&self) -> &[KeyState] {
        match self {
            Page::Missing(missing) => &missing.keys,
            Page::Range(range) => &range.keys,
        }
    }

    /// Returns the sender's clock.
    pub(crate) fn clock(&self) -> &Context {
        match self {
            Page::Missing(missing) => &missing.clock,
            Page::Range(range) => &range.clock,
        }
    }

    /// Returns the message for a page whose sender lacks these events.
    pub(crate) fn message(self, partition: PartitionId, dependencies: Context) -> Message {
        match self {
            page if !dependencies.is_empty() => Message::PageWithNeeds(partition, page, dependencies),
            Page::Missing(missing) => Message::Missing(partition, missing),
            Page::Range(range) => Message::Streamed(partition, range),
        }
    }
}

/// Keys with all the events of theirs that the receiver lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingKeys {
    /// The keys.
    pub keys: Vec<KeyState>,
    /// The sender's clock, read with them.
    pub clock: Context,
    /// Dots beyond the sender's clock that were removed from the whole partition.
    pub residual: Context,
    /// Whether there is more to pull.
    pub more: bool,
    /// The clock in the pull request. The receiver may have more by now, but must still have all of this.
    pub asked_with: Context,
}

/// A range of a partition in key order. Any cell in the range that is not listed is empty at the sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamedRange {
    /// The end of the previous range.
    pub after: Option<Cursor>,
    /// The end of this range; `None` at the end of the partition.
    pub upto: Option<Cursor>,
    /// The keys in it. `whole` has no meaning here.
    pub keys: Vec<KeyState>,
    /// The sender's clock, read with the range.
    pub clock: Context,
    /// Dots beyond the sender's clock that were removed from the whole partition.
    pub residual: Context,
    /// In the first range: everything the sender has removed beyond its clock, by key and cell.
    pub noted: Vec<(Place, Context)>,
}

/// A step of a hash tree comparison. It is valid only if both replicas have this clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The sender's clock.
    pub clock: Context,
    /// The digests or states to compare.
    pub what: Compared,
}

/// The payload of a hash tree comparison, from the root down to keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compared {
    /// The sender's root digest.
    Root(u64, Ticket),
    /// The root digests match.
    Same(u64, Ticket),
    /// The root digests differ. Carries the digests of the sender's inner nodes.
    Nodes(Vec<u64>, Ticket),
    /// The inner nodes that differ, with the sender's leaf digests.
    Leaves(Vec<(u16, Vec<u64>)>),
    /// The leaves that differ, with the sender's keys and their digests.
    Digests(Vec<(u16, Vec<(ByteString, u64)>)>),
    /// Requests the states of these keys.
    Want(Vec<ByteString>),
    /// The sender's states of keys.
    States(Vec<KeyState>),
}

impl Compared {
    /// Returns whether it asks the receiver to compare, which it can only while it has the sender's clock.
    pub(crate) fn is_question(&self) -> bool {
        matches!(self, Compared::Root(..) | Compared::Leaves(_) | Compared::Want(_))
    }
}

/// The sender's status, sent with its clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockNote {
    /// Whether the receiver should reply with its own clock.
    pub ask: bool,
    /// Whether the sender counts the receiver as a replica, and so sends it every delta from now on.
    pub counts_you: bool,
    /// The number of events that the sender minted in the partition in this incarnation, if it holds none of the
    /// partition. The owners have all of them.
    pub retired: Option<u64>,
    /// The sender's [`View::placement`](crate::View::placement).
    pub placement: u64,
    /// Whether the sender serves the partition under that placement.
    pub serves: bool,
}

impl Message {
    /// Returns whether the message carries bootstrap or repair data, which no client waits for.
    #[must_use]
    pub fn is_bulk(&self) -> bool {
        match self {
            Message::Missing(..) | Message::Streamed(..) | Message::PageWithNeeds(..) => true,
            Message::Surveyed(.., answer) => !answer.deltas().is_empty(),
            Message::Handover(_, message) => matches!(message.0, handover::Handover::Pulled(_)),
            // A question has no data, and must keep its place among the deltas.
            Message::Verify(_, comparison) => !comparison.what.is_question(),
            _ => false,
        }
    }

    /// Returns whether the message is a delta that no node acknowledges, so that it may wait briefly for a batch.
    #[must_use]
    pub fn is_asynchronous(&self) -> bool {
        matches!(
            self,
            Message::OrderedDelta(_, Delivery::Relay(_) | Delivery::Acknowledge(Ticket::NOBODY, _), ..)
                | Message::Relay(..)
                | Message::Delta(Ticket::NOBODY, ..)
        )
    }

    /// Returns whether the message has low priority: bootstrap and repair traffic, and map-reduce requests.
    #[must_use]
    pub fn can_wait(&self) -> bool {
        let is_sweep = |request: &Request| matches!(request.operation, Operation::Map { .. });
        match self {
            Message::Pull(..) | Message::Stream(..) => true,
            Message::Forward(_, request) | Message::ForwardWithClock(_, request, _) => is_sweep(request),
            _ => self.is_bulk(),
        }
    }

    /// Returns the partition that the message concerns, which selects the core that handles it.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        match self {
            Message::Forward(_, request)
            | Message::ForwardOnce(_, request, _)
            | Message::ForwardWithClock(_, request, _)
            | Message::ForwardAgain(_, request, _)
            | Message::ForwardWrite(_, request)
            | Message::Detour(_, request) => request.partition,
            Message::Bundle(bundle) => bundle.partition,
            Message::Forwarded(_, partition, _)
            | Message::ForwardedBy(_, _, partition, _)
            | Message::Delta(_, partition, ..)
            | Message::DeltaWritten(_, partition, ..)
            | Message::DeltaFor(_, _, partition, ..)
            | Message::DeltaHeld(_, partition, _)
            | Message::HeldUnder(_, partition, ..)
            | Message::DeltaRefused(_, partition)
            | Message::Fetch(_, partition, ..)
            | Message::FetchedSame(_, partition)
            | Message::FetchedState(_, partition, ..)
            | Message::FetchedAside(_, partition, _)
            | Message::FetchedNothing(_, partition)
            | Message::Inspect(_, partition, _)
            | Message::InspectStored(_, partition, _)
            | Message::Inspected(_, partition, _)
            | Message::Survey(_, partition, _)
            | Message::Surveyed(_, partition, _)
            | Message::Clock(partition, ..)
            | Message::Close(partition, _)
            | Message::Closed(partition, ..)
            | Message::Verify(partition, _)
            | Message::Pull(partition, _)
            | Message::Missing(partition, _)
            | Message::MustStream(partition)
            | Message::Term(partition, _)
            | Message::Handover(partition, _)
            | Message::Unreadable(partition)
            | Message::WhoMayOwn(partition)
            | Message::MayOwn(partition, ..)
            | Message::Relay(partition, ..)
            | Message::OrderedDelta(partition, ..)
            | Message::DeltaWaiting(_, partition, _)
            | Message::PageWithNeeds(partition, ..)
            | Message::Stream(partition, _)
            | Message::Streamed(partition, _) => *partition,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Message, Ticket};
    use crate::id::PartitionId;
    use crate::operation::{Operation, Request};

    #[test]
    fn forwarded_request_loses_its_queueing_time_from_its_timeout_and_is_dropped_at_zero() {
        let partition = PartitionId::of_slot(1);
        let request = |timeout_ms| Request { timeout_ms, ..Request::new(partition, "k", Operation::Count) };
        let forwarded = |timeout_ms| Message::Forward(Ticket(1), request(timeout_ms));
        assert_eq!(forwarded(Some(500)).after(200), Some(forwarded(Some(300))));
        assert_eq!(forwarded(Some(500)).after(500), None);
        assert_eq!(forwarded(None).after(u64::MAX), Some(forwarded(None)));
        assert_eq!(forwarded(Some(500)).timeout_ms(), Some(500));
        assert_eq!(Message::Pull(partition, Default::default()).timeout_ms(), None);
    }
}
