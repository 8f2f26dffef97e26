//! The items of a [`Bundle`]. Each stands for an ordinary [message](Item::to_message), or a run of them.
//!
//! ```text
//! item    = kind:1 partition:2 length:4 ticket:8 body                   little-endian; the length is that of the body
//! body    = delta                                                       its acknowledgement goes to the sender
//!         | node:16 delta                                               it goes to that node
//!         | level:1 outcome delta                                       the result of the receiver's forwarded write
//!         | nodes:1 timeout:4 key bytes, postcard of the write          a forwarded write
//!         | [key]                                                       a query for the receiver's clock; with a key, as coordinator
//!         | time:8 has:1 [checksum:8] context                           the answer to that
//!         | query | report                                              of a [summary] of clocks
//!         | gap:1 ..                                                    replies: in memory, or on disk
//!         | nodes:1 timeout:4 digest:8 key bytes, postcard of the read  before 0.5.0: a forwarded read
//!         | digest:8 key                                                before 0.5.0: a check of the coordinator's read
//! outcome = changed number, has:1 [number signed], reply bytes, counter runs
//! ```
//! A run of replies is for its ticket, and for one more per byte, which is the distance from the previous ticket. So a
//! run steps over any item that was lost, was refused or waits, and the later ones are still acknowledged.

mod compact;
pub(crate) mod summary;

use crate::error::StoreError;
use crate::id::{Dot, NodeId, PartitionId, Seen};
use crate::message::{Bundle, Delivery, KeyState, Message, NO_DIGEST, Ticket};
use crate::operation::{ByteString, Observed, Operation, Read, Request, Written};
use crate::pack::delta::{DeltaPacker, DeltaReader};
use crate::pack::{ActorTable, Packer, Totals, Unpacker, damaged};
use crate::quorum::{AckLevel, Holder, Part, Quorum, Receipt};
use crate::residual::Residual;
use crate::vector_clock::Context;

const HEADER_BYTES: usize = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Delta,
    DeltaFor,
    DeltaWritten,
    Write,
    Read,
    Check,
    InMemory,
    OnDisk,
    Matches,
    Digest,
    ClockQuery,
    CoordinatorQuery,
    Clock,
    SummaryQuery,
    Summary,
}

/// An owner's answer to a query for its clock.
pub(crate) struct ClockReport {
    pub(crate) clock: Context,
    /// The root of its hash tree, if that is known.
    pub(crate) checksum: Option<u64>,
    pub(crate) wall_ms: u64,
}

/// A reply of one byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Held(AckLevel),
    Matches,
}

impl Reply {
    pub(crate) fn to_message(self, ticket: Ticket, partition: PartitionId) -> Message {
        match self {
            Reply::Held(level) => Message::DeltaHeld(ticket, partition, level),
            Reply::Matches => Message::FetchedSame(ticket, partition),
        }
    }
}

/// The result of a write, without its events and its receipt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) changed: u64,
    pub(crate) number: Option<i64>,
    pub(crate) said: Vec<u8>,
    pub(crate) counter_runs: Vec<Seen>,
}

impl Outcome {
    /// Completes it with the write's first dot and last counter, if it has made events.
    pub(crate) fn into_written(self, dots: Option<(Dot, u64)>, receipt: Receipt) -> Written {
        let Self { changed, number, said, counter_runs: seen } = self;
        let mut context = Context::new();
        if let Some((first, counter)) = dots {
            context.insert_stretch(&first, &Dot { counter, ..first });
        }
        let own = Observed { context, seen };
        Written { changed, number, own, said: ByteString(said), receipt, ..Written::default() }
    }
}

/// What the receiver of a delta does besides applying it. `O` is an [`Outcome`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Recipient<O> {
    AcksToSender,
    AcksTo(NodeId),
    /// It has forwarded the write, which the sender holds at this level already, if at any.
    Forwarder(O, Option<AckLevel>),
}

/// The items for one node, as they are packed.
#[derive(Debug, Default)]
pub(crate) struct BundlePacker {
    items: Vec<u8>,
    /// The items of each kind of reply, with the position of the last one and its last ticket.
    runs: [(Vec<u8>, usize, Ticket); 3],
    /// The length of all items.
    len: usize,
    timeout_ms: Option<u32>,
}

#[inline]
fn header(kind: Kind, partition: PartitionId, ticket: Ticket) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[0] = kind as u8;
    header[1..3].copy_from_slice(&partition.number().to_le_bytes());
    header[7..].copy_from_slice(&ticket.0.to_le_bytes());
    header
}

/// Sets the length of the last item, which begins at `start`.
#[inline]
fn end_item(items: &mut [u8], start: usize) {
    let body_len = (items.len() - start - HEADER_BYTES) as u32;
    items[start + 3..start + 7].copy_from_slice(&body_len.to_le_bytes());
}

impl BundlePacker {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    fn add(&mut self, header: [u8; HEADER_BYTES], actors: &mut ActorTable, body: impl FnOnce(&mut Packer<'_>)) {
        let start = self.items.len();
        let mut packer = Packer::new(actors, std::mem::take(&mut self.items));
        packer.array(header);
        body(&mut packer);
        self.items = packer.into_bytes();
        end_item(&mut self.items, start);
        self.len += self.items.len() - start;
    }

    /// Adds the delta that has just been packed, which must have a change.
    #[inline]
    pub(crate) fn add_delta(
        &mut self,
        partition: PartitionId,
        ticket: Ticket,
        recipient: Recipient<&Outcome>,
        delta: &mut DeltaPacker,
        dependencies: &Residual,
    ) {
        let kind = match recipient {
            Recipient::AcksToSender => Kind::Delta,
            Recipient::AcksTo(_) => Kind::DeltaFor,
            Recipient::Forwarder(..) => Kind::DeltaWritten,
        };
        let (first, _) = delta.dots.expect("a delta has a change");
        self.add(header(kind, partition, ticket), &mut delta.actors, |packer| {
            match recipient {
                Recipient::AcksToSender => {}
                Recipient::AcksTo(node) => packer.array(node.0.into_bytes()),
                Recipient::Forwarder(outcome, level) => {
                    packer.byte(level.map_or(0, |level| 1 + level as u8));
                    packer.number(outcome.changed);
                    packer.byte(outcome.number.is_some().into());
                    outcome.number.into_iter().for_each(|number| packer.signed(number));
                    packer.bytes(&outcome.said);
                    packer.seen(&outcome.counter_runs, Totals::Fractional);
                }
            }
            packer.context(dependencies);
            packer.last_counter = 0;
            packer.dot(&first);
            packer.bytes.extend_from_slice(&delta.changes);
        });
    }

    /// Adds a forwarded write. Of its quorum, only the number of nodes is sent.
    #[inline]
    pub(crate) fn add_write(&mut self, ticket: Ticket, request: &Request, actors: &mut ActorTable) {
        let Operation::Write(write) = &request.operation else { unreachable!("only writes are forwarded in bundles") };
        let timeout_ms = request.timeout_ms.unwrap_or(u32::MAX);
        self.timeout_ms = Some(self.timeout_ms.map_or(timeout_ms, |shortest| shortest.min(timeout_ms)));
        self.add(header(Kind::Write, request.partition, ticket), actors, |packer| {
            packer.byte(request.quorum.nodes.map_or(0, |nodes| nodes.max(1)));
            packer.array(timeout_ms.to_le_bytes());
            packer.bytes(&request.key);
            packer.bytes = postcard::to_extend(write, std::mem::take(&mut packer.bytes)).expect("it can be encoded");
        });
    }

    /// Asks for the receiver's clock. A coordinator gets the key that is read, which its shell checks and counts as used.
    #[inline]
    pub(crate) fn add_clock_query(&mut self, partition: PartitionId, ticket: Ticket, key: Option<&[u8]>) {
        let start = self.items.len();
        let kind = if key.is_some() { Kind::CoordinatorQuery } else { Kind::ClockQuery };
        self.items.extend_from_slice(&header(kind, partition, ticket));
        self.items.extend_from_slice(key.unwrap_or_default());
        end_item(&mut self.items, start);
        self.len += self.items.len() - start;
    }

    /// Adds a [`ClockReport`]. Unlike a reply, it keeps its place among the deltas.
    #[inline]
    pub(crate) fn add_clock(
        &mut self,
        partition: PartitionId,
        ticket: Ticket,
        clock: &Context,
        checksum: Option<u64>,
        wall_ms: u64,
        actors: &mut ActorTable,
    ) {
        self.add(header(Kind::Clock, partition, ticket), actors, |packer| {
            packer.array(wall_ms.to_le_bytes());
            packer.byte(checksum.is_some().into());
            if let Some(checksum) = checksum {
                packer.array(checksum.to_le_bytes());
            }
            packer.context(clock);
        });
    }

    /// Adds a reply. The tickets of different cores are far apart, so a run is for one core.
    #[inline]
    pub(crate) fn add_reply(&mut self, partition: PartitionId, ticket: Ticket, reply: Reply) {
        let kind = match reply {
            Reply::Held(AckLevel::Memory) => Kind::InMemory,
            Reply::Held(AckLevel::Disk) => Kind::OnDisk,
            Reply::Matches => Kind::Matches,
        };
        let (items, start, last) = &mut self.runs[kind as usize - Kind::InMemory as usize];
        match ticket.0.checked_sub(std::mem::replace(last, ticket).0) {
            Some(gap @ 1..=255) if !items.is_empty() => {
                items.push(gap as u8);
                end_item(items, *start);
                self.len += 1;
            }
            _ => {
                *start = items.len();
                items.extend_from_slice(&header(kind, partition, ticket));
                self.len += HEADER_BYTES;
            }
        }
    }

    /// Takes the bundle, unless it is empty.
    pub(crate) fn take(&mut self, actors: &ActorTable) -> Option<Bundle> {
        let len = std::mem::take(&mut self.len);
        let mut items = std::mem::replace(&mut self.items, Vec::with_capacity(2 * len));
        self.runs.iter_mut().for_each(|(run, ..)| items.append(run));
        let partition = next_item(&items)?.0.partition;
        Some(Bundle { partition, timeout_ms: self.timeout_ms.take(), actors: actors.actors().to_vec(), items })
    }
}

/// An item whose body is not unpacked yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Item<'b> {
    pub(crate) kind: Kind,
    pub(crate) partition: PartitionId,
    pub(crate) ticket: Ticket,
    body: &'b [u8],
}

/// Splits off the first item, unless its header is damaged.
#[inline]
fn next_item(items: &[u8]) -> Option<(Item<'_>, &[u8])> {
    use Kind::{
        Check, Clock, ClockQuery, CoordinatorQuery, Delta, DeltaFor, DeltaWritten, Digest, InMemory, Matches, OnDisk,
        Read, Summary, SummaryQuery, Write,
    };
    let (&[kind, p0, p1, l0, l1, l2, l3, ticket @ ..], rest) = items.split_first_chunk::<HEADER_BYTES>()?;
    let kind = *[
        Delta,
        DeltaFor,
        DeltaWritten,
        Write,
        Read,
        Check,
        InMemory,
        OnDisk,
        Matches,
        Digest,
        ClockQuery,
        CoordinatorQuery,
        Clock,
        SummaryQuery,
        Summary,
    ]
    .get(usize::from(kind))?;
    let partition = PartitionId::new(u16::from_le_bytes([p0, p1]))?;
    let (body, rest) = rest.split_at_checked(u32::from_le_bytes([l0, l1, l2, l3]) as usize)?;
    Some((Item { kind, partition, ticket: Ticket(u64::from_le_bytes(ticket)), body }, rest))
}

/// The items of a bundle that have yet to be [received](crate::Turn::receive).
#[derive(Debug)]
pub struct Items<'b> {
    pub(crate) actors: ActorTable,
    rest: &'b [u8],
}

impl<'b> Items<'b> {
    /// Takes the next item. There is none after a damaged header.
    #[inline]
    pub(crate) fn take_next(&mut self) -> Option<Result<Item<'b>, StoreError>> {
        let rest = Some(std::mem::take(&mut self.rest)).filter(|rest| !rest.is_empty())?;
        let Some((item, rest)) = next_item(rest) else { return Some(Err(damaged("invalid item header"))) };
        self.rest = rest;
        Some(Ok(item))
    }
}

impl Bundle {
    /// Returns its items.
    #[must_use]
    pub fn items(&self) -> Items<'_> {
        Items { actors: ActorTable::for_reading(&self.actors), rest: &self.items }
    }

    /// Splits it into one bundle for each core that has any of its partitions. `core_of` gives the index of a core.
    #[must_use]
    pub fn split(&self, core_of: impl Fn(PartitionId) -> usize) -> Vec<(usize, Self)> {
        let mut parts: Vec<(usize, Self)> = Vec::new();
        let mut items = &self.items[..];
        while !items.is_empty() {
            // Some core reports a damaged rest.
            let (partition, rest) =
                next_item(items).map_or((self.partition, &[][..]), |(it, rest)| (it.partition, rest));
            let core = core_of(partition);
            let index = parts.iter().position(|(known, _)| *known == core).unwrap_or_else(|| {
                parts.push((core, Self { partition, actors: self.actors.clone(), items: Vec::new(), ..*self }));
                parts.len() - 1
            });
            parts[index].1.items.extend_from_slice(&items[..items.len() - rest.len()]);
            items = rest;
        }
        parts
    }

    /// Returns the messages that it stands for, up to the first damaged item.
    #[cfg(any(test, feature = "world"))]
    #[doc(hidden)]
    pub fn to_messages(&self, from: NodeId) -> Vec<Message> {
        let mut items = self.items();
        let mut messages = Vec::new();
        while let Some(Ok(item)) = items.take_next() {
            match item.replies() {
                Some((reply, tickets)) => messages.extend(tickets.map(|it| reply.to_message(it, item.partition))),
                None => messages.extend(item.to_message(from, &items.actors)),
            }
        }
        messages
    }
}

/// An unpacked item of a delta.
pub(crate) struct Delta<'b> {
    pub(crate) recipient: Recipient<Outcome>,
    /// `None` if there are none.
    pub(crate) dependencies: Option<Box<Context>>,
    pub(crate) changes: DeltaReader<'b>,
}

impl<'b> Item<'b> {
    /// Returns the length of its body.
    pub(crate) fn len(&self) -> usize {
        self.body.len()
    }

    /// Returns the reply and the tickets of a run.
    #[inline]
    pub(crate) fn replies(&self) -> Option<(Reply, impl Iterator<Item = Ticket> + use<'b>)> {
        let reply = match self.kind {
            Kind::InMemory => Reply::Held(AckLevel::Memory),
            Kind::OnDisk => Reply::Held(AckLevel::Disk),
            Kind::Matches => Reply::Matches,
            _ => return None,
        };
        let mut gaps = self.body.iter();
        let next = move |ticket: &Ticket| ticket.0.checked_add((*gaps.next()?).into()).map(Ticket);
        Some((reply, std::iter::successors(Some(self.ticket), next)))
    }

    #[inline(always)]
    pub(crate) fn delta(&self, actors: &'b ActorTable) -> Result<Delta<'b>, StoreError> {
        let mut body = Unpacker::new(actors, self.body);
        let recipient = match self.kind {
            Kind::DeltaFor => Recipient::AcksTo(NodeId(uuid::Uuid::from_bytes(body.array()?))),
            Kind::DeltaWritten => {
                let level = [None, Some(AckLevel::Memory), Some(AckLevel::Disk)].get(usize::from(body.byte()?));
                let changed = body.number()?;
                let number = (body.byte()? != 0).then(|| body.signed()).transpose()?;
                let said = body.bytes()?;
                let outcome = Outcome { changed, number, said, counter_runs: body.seen(Totals::Fractional)? };
                Recipient::Forwarder(outcome, *level.ok_or_else(|| damaged("invalid acknowledgement level"))?)
            }
            _ => Recipient::AcksToSender,
        };
        let (dependencies, changes) = body.delta()?;
        Ok(Delta { recipient, dependencies, changes })
    }

    /// Returns the key and the digest of a forwarded read or a check.
    #[inline]
    pub(crate) fn key_and_digest(&self, actors: &'b ActorTable) -> Option<(&'b [u8], u64)> {
        if self.kind == Kind::Check {
            return self.body.split_first_chunk().map(|(digest, key)| (key, u64::from_le_bytes(*digest)));
        }
        let (digest, rest) = self.body.get(5..)?.split_first_chunk()?;
        Some((Unpacker::new(actors, rest).slice().ok()?, u64::from_le_bytes(*digest)))
    }

    #[inline]
    pub(crate) fn body(&self) -> &'b [u8] {
        self.body
    }

    /// Unpacks a [`Kind::Clock`].
    #[inline]
    pub(crate) fn clock(&self, actors: &ActorTable) -> Result<ClockReport, StoreError> {
        let mut body = Unpacker::new(actors, self.body);
        let wall_ms = u64::from_le_bytes(body.array()?);
        let checksum = if body.byte()? == 0 { None } else { Some(u64::from_le_bytes(body.array()?)) };
        Ok(ClockReport { clock: body.context()?, checksum, wall_ms })
    }

    /// Returns the timeout of a forwarded request.
    #[inline]
    pub(crate) fn timeout_ms(&self) -> u64 {
        self.body.get(1..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u32::from_le_bytes(*bytes).into())
    }

    /// Unpacks a forwarded request.
    #[inline]
    pub(crate) fn request(&self, actors: &ActorTable) -> Result<Request, StoreError> {
        let mut body = Unpacker::new(actors, self.body);
        let quorum = Quorum { nodes: Some(body.byte()?).filter(|nodes| *nodes > 0), ..Quorum::default() };
        let timeout_ms = Some(u32::from_le_bytes(body.array()?));
        if self.kind == Kind::Read {
            body.array::<8>()?;
        }
        let key = body.bytes()?;
        let operation = match self.kind {
            Kind::Read => postcard::from_bytes(body.remaining).map(Operation::Read),
            _ => postcard::from_bytes(body.remaining).map(Operation::Write),
        };
        let operation = operation.map_err(|_| damaged("invalid operation"))?;
        Ok(Request { quorum, timeout_ms, ..Request::new(self.partition, key, operation) })
    }

    /// Returns the message that it stands for. That of a run is its first.
    pub(crate) fn to_message(self, from: NodeId, actors: &'b ActorTable) -> Result<Message, StoreError> {
        let Self { ticket, partition, .. } = self;
        let key_and_digest = || self.key_and_digest(actors).ok_or_else(|| damaged("unexpected end of data"));
        Ok(match (self.kind, self.replies()) {
            (_, Some((reply, _))) => reply.to_message(ticket, partition),
            (Kind::Digest | Kind::SummaryQuery | Kind::Summary, _) => Message::FetchedNothing(ticket, partition),
            (Kind::ClockQuery | Kind::CoordinatorQuery, _) => Message::clock_query(ticket, partition),
            (Kind::Clock, _) => {
                let (key, residual) = Default::default();
                let state = KeyState { key, residual, cells: Vec::new(), whole: false, events: Vec::new() };
                Message::FetchedState(ticket, partition, Box::new(state), self.clock(actors)?.clock)
            }
            (Kind::Write, _) => Message::ForwardWrite(ticket, self.request(actors)?),
            (Kind::Read, _) => Message::ForwardRead(ticket, self.request(actors)?, key_and_digest()?.1),
            // The coordinator needs only this node's clock, to tell whether it is the one that is behind.
            (Kind::Check, _) => {
                Message::Fetch(ticket, partition, key_and_digest()?.0.into(), Read::Cells(Vec::new()), NO_DIGEST)
            }
            _ => {
                let Delta { recipient, dependencies, changes } = self.delta(actors)?;
                let changes = changes.into_changes()?;
                let delivery = match recipient {
                    Recipient::AcksToSender => Delivery::Acknowledge(ticket, AckLevel::Memory),
                    Recipient::AcksTo(node) => Delivery::AcknowledgeTo(node, ticket, AckLevel::Memory),
                    Recipient::Forwarder(outcome, level) => {
                        let holders =
                            Vec::from_iter(level.map(|medium| Holder { node: from, part: Part::Owner, medium }));
                        let dots =
                            changes.first().zip(changes.last()).map(|(first, last)| (first.dot, last.dot.counter));
                        let written = outcome.into_written(dots, Receipt { holders });
                        Delivery::Written(ticket, AckLevel::Memory, Box::new(written))
                    }
                };
                let dependencies = dependencies.map_or_else(Residual::default, |dependencies| (*dependencies).into());
                Message::OrderedDelta(partition, delivery, dependencies, changes)
            }
        })
    }
}

#[cfg(test)]
mod tests;
