//! What replicas say to each other. One enum, versioned as a whole by the handshake of the shell.

pub(crate) mod claims;

use crdt::Content;
use serde::{Deserialize, Serialize};

use crate::context::{Context, MAX_RUN_EVENTS};
use crate::id::{Actor, Dot, Entry, NodeId, PartitionId, Seen};
use crate::model::place::{CellId, Place};
use crate::operation::{Answer, ByteString, Operation, OwnerReport, Read, Request, Write, Written};
use crate::quorum::AckLevel;
use crate::record::CellState;
use crate::residual::Residual;

pub(crate) use claims::{Horizon, LastEvent};

/// A number by which a node finds what an answer belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket(pub u64);

impl Ticket {
    /// Of what nobody waits to hear of.
    pub const NOBODY: Self = Self(0);
}

/// One event at one place: what it added, and everything its author had seen there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Where.
    pub place: Place,
    /// The event.
    pub dot: Dot,
    /// What its dot says from now on; nothing for a plain removal.
    pub entry: Option<Entry>,
    /// What it replaces. The whole of it travels: whoever has incorporated `dot` has removed all of this.
    pub seen: Context,
}

impl Change {
    /// Could an honest node have made it? Runs of increments begin at a dot of their author, and a value's cell has no
    /// name.
    pub(crate) fn is_sound(&self) -> bool {
        let names_value = matches!(&self.place, Place::Cell(_, id) if id.kind.is_single() && !id.name.is_empty());
        let is_minted = match &self.entry {
            Some(entry) => says_what_can_be(&self.dot, entry),
            None => is_event(&self.dot),
        };
        is_minted && !names_value
    }
}

/// Could this name an event?
fn is_event(dot: &Dot) -> bool {
    (1..=MAX_RUN_EVENTS).contains(&dot.counter)
}

/// Could this event say that? Runs of increments begin at a dot of their author.
fn says_what_can_be(dot: &Dot, entry: &Entry) -> bool {
    let is_own_run = match &entry.content {
        Content::Tally(tally) => (1..=dot.counter).contains(&tally.run),
        _ => true,
    };
    is_event(dot) && is_own_run && have_seen_events(entry.content.seen())
}

/// Do these speak of events that there could be?
pub(crate) fn have_seen_events(seen: &[Seen]) -> bool {
    seen.iter().all(|seen| is_event(&seen.run))
}

impl Message {
    /// Could an honest node have said it? What comes packed was looked at when it was unpacked.
    pub(crate) fn is_sound(&self) -> bool {
        let of_request = |request: &Request| match &request.operation {
            Operation::Write(
                Write::PutObserved(_, _, observed)
                | Write::PutIfCurrent(_, _, observed)
                | Write::RemoveObserved(_, observed),
            ) => have_seen_events(&observed.seen),
            _ => true,
        };
        match self {
            Message::Forward(_, request) | Message::ForwardRead(_, request, _) | Message::ForwardWrite(_, request) => {
                of_request(request)
            }
            Message::Delta(.., changes) | Message::DeltaFor(.., changes) | Message::DeltaWritten(.., changes) => {
                changes.iter().all(Change::is_sound)
            }
            Message::FetchedState(_, _, state, _) => state.is_sound(),
            Message::FetchedAside(_, _, Some(state)) => state.0.is_sound(),
            Message::Verify(_, comparison) => match &comparison.what {
                Compared::States(states) => states.iter().all(KeyState::is_sound),
                _ => true,
            },
            _ => true,
        }
    }

    /// Is somebody to be answered who has passed a request on?
    pub(crate) fn is_request(&self) -> bool {
        matches!(self, Message::Forward(..) | Message::ForwardRead(..) | Message::ForwardWrite(..))
    }

    /// After how long nobody waits for what comes of it, if somebody does.
    #[must_use]
    pub fn timeout_ms(&self) -> Option<u64> {
        match self {
            Message::Forward(_, request) | Message::ForwardRead(_, request, _) | Message::ForwardWrite(_, request) => {
                request.timeout_ms.map(u64::from)
            }
            _ => None,
        }
    }

    /// The message after it has waited for so long: in the time that is left, if any is.
    #[must_use]
    pub fn after(mut self, waited_ms: u64) -> Option<Self> {
        if let Message::Forward(_, request) | Message::ForwardRead(_, request, _) | Message::ForwardWrite(_, request) =
            &mut self
            && let Some(timeout_ms) = &mut request.timeout_ms
        {
            let left_ms = u64::from(*timeout_ms).checked_sub(waited_ms).filter(|left_ms| *left_ms > 0)?;
            *timeout_ms = left_ms as u32;
        }
        Some(self)
    }
}

/// A cell as one replica has it.
pub type StatedCell = (CellId, CellState);

/// A key as one replica has it; for as much of it as the message is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyState {
    /// The key.
    pub key: ByteString,
    /// What it has seen of the key as a whole, beyond its clock.
    pub residual: Residual,
    /// The cells.
    pub cells: Vec<StatedCell>,
    /// Are these all the cells it has, so that any other is known to be empty?
    pub whole: bool,
    /// The events this brings, with their places.
    pub events: Vec<(Dot, Place)>,
}

impl KeyState {
    fn is_sound(&self) -> bool {
        let mut live = self.cells.iter().flat_map(|(_, cell)| cell.live.iter());
        live.all(|(dot, entry)| says_what_can_be(dot, entry)) && self.events.iter().all(|(dot, _)| is_event(dot))
    }
}

/// Where a stream of a partition stands: the last key, and the last cell of it, that were sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The key.
    pub key: ByteString,
    /// The last cell of it, if more of them follow.
    pub cell: Option<CellId>,
}

/// Between replica cores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Please coordinate this.
    Forward(Ticket, Request),
    /// What came of it.
    Forwarded(Ticket, PartitionId, Answer),
    /// Events of one command: apply all or none, and say so when they are held there (at least).
    Delta(Ticket, PartitionId, AckLevel, Vec<Change>),
    /// The delta is applied, and held there.
    DeltaHeld(Ticket, PartitionId, AckLevel),
    /// This node stands in for too much already.
    DeltaRefused(Ticket, PartitionId),
    /// What have you of this key? The digest is that of the asker's own.
    Fetch(Ticket, PartitionId, ByteString, Read, u64),
    /// The same as you.
    FetchedSame(Ticket, PartitionId),
    /// This, under this clock.
    FetchedState(Ticket, PartitionId, Box<KeyState>, Context),
    /// Nothing that may count: this node is being filled, has nothing of it for an owner it stands in for, or cannot
    /// say.
    FetchedNothing(Ticket, PartitionId),
    /// Where do you stand on this key?
    Inspect(Ticket, PartitionId, ByteString),
    /// Here.
    Inspected(Ticket, PartitionId, Box<OwnerReport>),
    /// What I have, durably.
    Clock(PartitionId, ClockNote, Context),
    /// This actor has started again: what have you of it?
    Close(PartitionId, Actor),
    /// This, durably; and I take nothing directly from it any more.
    Closed(PartitionId, Actor, Context),
    /// With the same clock: have we the same?
    Verify(PartitionId, Box<Comparison>),
    /// Send me what I miss.
    Pull(PartitionId, Context),
    /// Some of it.
    Missing(PartitionId, Box<MissingKeys>),
    /// My log does not reach back that far (or too much is missing): have the partition streamed.
    MustStream(PartitionId),
    /// Stream on from here, or from the start.
    Stream(PartitionId, Option<Cursor>),
    /// Everything between two cursors.
    Streamed(PartitionId, Box<StreamedRange>),
    /// As [`Message::Forward`], of a read, by an owner: what it would answer itself has this digest. If the
    /// coordinator's has the same, two owners have been asked already.
    ForwardRead(Ticket, Request, u64),
    /// Where do you stand on this key, once all you have of the partition by now is on disk?
    InspectStored(Ticket, PartitionId, ByteString),
    /// As [`Message::DeltaHeld`], and by which decisions on who owns what the sender lives: see
    /// [`View::placement`](crate::View::placement).
    HeldUnder(Ticket, PartitionId, AckLevel, u64),
    /// What one has that does not own the partition in its own picture, be it an owner in that of the asker: this, or
    /// the same.
    FetchedAside(Ticket, PartitionId, Option<Box<(KeyState, Context)>>),
    /// What you want streamed cannot be read here: have it from another.
    Unreadable(PartitionId),
    /// As [`Message::Forward`], of a write, by an owner: it counts itself who holds what comes of it.
    ForwardWrite(Ticket, Request),
    /// Events of the command that the receiver has passed on so, what the command did, and who holds it by now.
    DeltaWritten(Ticket, PartitionId, AckLevel, Box<Written>, Vec<Change>),
    /// As [`Message::Delta`], to be told to the node that counts.
    DeltaFor(NodeId, Ticket, PartitionId, AckLevel, Vec<Change>),
    /// As [`Message::Forwarded`], where not the sender has looked through the partition, but this owner in its place.
    ForwardedBy(NodeId, Ticket, PartitionId, Answer),
    /// Who may take themselves for owners of it, for all you know?
    WhoMayOwn(PartitionId),
    /// None but these, by the decisions that [`View::placement`](crate::View::placement) names.
    MayOwn(PartitionId, u64, Vec<NodeId>),
}

/// Keys with all the events of theirs that the receiver lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingKeys {
    /// The keys.
    pub keys: Vec<KeyState>,
    /// The sender's clock, read with them.
    pub clock: Context,
    /// What the sender has seen in the whole partition beyond its clock.
    pub residual: Context,
    /// Is there more to pull?
    pub more: bool,
    /// The clock the receiver asked with: what it has beyond that is no matter, but it must still have all of that.
    pub asked_with: Context,
}

/// A range of a partition in key order: cells of the receiver in it that are not listed are empty at the sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamedRange {
    /// The end of the range before.
    pub after: Option<Cursor>,
    /// The end of this one; nothing if it reaches the end of the partition.
    pub upto: Option<Cursor>,
    /// The keys in it. `whole` has no meaning here.
    pub keys: Vec<KeyState>,
    /// The sender's clock, read with the range.
    pub clock: Context,
    /// What the sender has seen in the whole partition beyond its clock.
    pub residual: Context,
    /// In the first range: everything the sender has removed beyond its clock, by key and cell.
    pub noted: Vec<(Place, Context)>,
}

/// A step of the comparison of two replicas by sums; without meaning unless both have this clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The sender's clock.
    pub clock: Context,
    /// What it says.
    pub what: Compared,
}

/// What is compared: from the root of the tree down to keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compared {
    /// My sum of everything is this.
    Root(u64, Ticket),
    /// So is mine.
    Same(u64, Ticket),
    /// Mine is another: these are my nodes.
    Nodes(Vec<u64>, Ticket),
    /// These nodes differ: these are their leaves here.
    Leaves(Vec<(u16, Vec<u64>)>),
    /// These leaves differ: these are their keys here, with digests.
    Digests(Vec<(u16, Vec<(ByteString, u64)>)>),
    /// What have you of these keys?
    Want(Vec<ByteString>),
    /// This.
    States(Vec<KeyState>),
}

/// What goes with a clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockNote {
    /// Should the receiver tell its own in return?
    pub ask: bool,
    /// Does the sender count the receiver among the replicas, and so send it every delta from here on?
    pub counts_you: bool,
    /// If the sender holds nothing of the partition: how many events it has minted there in this run. All of them are
    /// at the owners.
    pub retired: Option<u64>,
    /// Which decisions on who owns what the sender lives by: see [`View::placement`](crate::View::placement).
    pub placement: u64,
    /// Does it serve the partition by them?
    pub serves: bool,
}

impl Message {
    /// Does it fill or repair a replica, so that nobody waits for it in particular?
    #[must_use]
    pub fn is_bulk(&self) -> bool {
        matches!(self, Message::Missing(..) | Message::Streamed(..) | Message::Verify(..))
    }

    /// Can it wait until nothing else does? It fills or repairs a replica, or asks for a whole range, or for many keys.
    #[must_use]
    pub fn can_wait(&self) -> bool {
        let is_sweep = |request: &Request| matches!(request.operation, Operation::Map { .. });
        match self {
            Message::Pull(..) | Message::Stream(..) => true,
            Message::Forward(_, request) => is_sweep(request),
            _ => self.is_bulk(),
        }
    }

    /// The partition the message is about: it is handled by the core that has it.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        match self {
            Message::Forward(_, request) | Message::ForwardRead(_, request, _) | Message::ForwardWrite(_, request) => {
                request.partition
            }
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
            | Message::Clock(partition, ..)
            | Message::Close(partition, _)
            | Message::Closed(partition, ..)
            | Message::Verify(partition, _)
            | Message::Pull(partition, _)
            | Message::Missing(partition, _)
            | Message::MustStream(partition)
            | Message::Unreadable(partition)
            | Message::WhoMayOwn(partition)
            | Message::MayOwn(partition, ..)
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
    fn whoever_is_asked_late_has_the_time_that_is_left_or_is_not_asked() {
        let partition = PartitionId::of_slot(1);
        let request = |timeout_ms| Request { timeout_ms, ..Request::new(partition, "k", Operation::Count) };
        let asked = |timeout_ms| Message::Forward(Ticket(1), request(timeout_ms));
        assert_eq!(asked(Some(500)).after(200), Some(asked(Some(300))));
        assert_eq!(asked(Some(500)).after(500), None);
        assert_eq!(asked(None).after(u64::MAX), Some(asked(None)));
        assert_eq!(
            (asked(Some(500)).timeout_ms(), Message::Pull(partition, Default::default()).timeout_ms()),
            (Some(500), None)
        );
    }
}
