//! The items of a [`Bundle`]. Each stands for an ordinary [message](Item::to_message), or a run of them.
//!
//! ```text
//! item    = kind:1 partition:2 length:4 ticket:8 body                   little-endian; the length is that of the body
//! body    = delta                                                       its acknowledgement goes to the sender
//!         | node:16 delta                                               it goes to that node
//!         | level:1 outcome delta                                       the result of the receiver's forwarded write
//!         | node:16 dot, events number, outcome                         the result of that node's forwarded write, for its retry
//!         | nodes:1 timeout:4 key bytes, postcard of the write          a forwarded write
//!         | [key]                                                       a query for the receiver's clock; with a key, as coordinator
//!         | time:8 has:1 [checksum:8] context                           the answer to that
//!         | query | report                                              of a [summary] of clocks
//!         | gap:1 ..                                                    replies: in memory, or on disk
//! outcome = changed number, has:1 [number signed], reply bytes, counter runs
//! ```
//! A run of replies is for its ticket, and for one more per byte, which is the distance from the previous ticket. So a
//! run steps over any item that was lost, was refused or waits, and the later ones are still acknowledged.

mod compact;
pub(crate) mod summary;

use crate::error::StoreError;
use crate::id::{Dot, NodeId, PartitionId, Ticket};
use crate::message::handover::{Executed, Handover};
use crate::message::{Bundle, Delivery, HandoverMessage, KeyState, Message};
use crate::operation::{ByteString, Observed, Operation, Outcome, Request, Written};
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
    InMemory = 6,
    OnDisk,
    ClockQuery = 10,
    CoordinatorQuery,
    Clock,
    SummaryQuery,
    Summary,
    Executed,
}

/// An owner's answer to a query for its clock.
pub(crate) struct ClockReport {
    pub(crate) clock: Context,
    /// The root of its hash tree, if that is known.
    pub(crate) checksum: Option<u64>,
    pub(crate) wall_ms: u64,
}

impl Outcome {
    pub(crate) fn of(written: &Written) -> Self {
        let Written { changed, number, .. } = *written;
        Self { changed, number, said: written.said.0.clone(), counter_runs: written.own.seen.clone() }
    }

    #[inline]
    fn pack(&self, packer: &mut Packer<'_>) {
        packer.number(self.changed);
        packer.byte(self.number.is_some().into());
        self.number.into_iter().for_each(|number| packer.signed(number));
        packer.bytes(&self.said);
        packer.seen(&self.counter_runs, Totals::Fractional);
    }

    #[inline]
    fn unpack(body: &mut Unpacker<'_>) -> Result<Self, StoreError> {
        let changed = body.number()?;
        let number = (body.byte()? != 0).then(|| body.signed()).transpose()?;
        let said = body.bytes()?;
        Ok(Self { changed, number, said, counter_runs: body.seen(Totals::Fractional)? })
    }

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
    runs: [(Vec<u8>, usize, Ticket); 2],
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
                    outcome.pack(packer);
                }
            }
            packer.context(dependencies);
            packer.last_counter = 0;
            packer.dot(&first);
            packer.bytes.extend_from_slice(&delta.changes);
        });
    }

    /// Adds the outcome of a write that has events.
    #[inline]
    pub(crate) fn add_executed(&mut self, partition: PartitionId, executed: &Executed, actors: &mut ActorTable) {
        self.add(header(Kind::Executed, partition, executed.ticket), actors, |packer| {
            packer.array(executed.sender.0.into_bytes());
            packer.dot(&executed.next_dot);
            packer.number(executed.events);
            executed.outcome.pack(packer);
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
            postcard::to_extend(write, &mut packer.bytes).expect("it can be encoded");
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
    pub(crate) fn add_reply(&mut self, partition: PartitionId, ticket: Ticket, level: AckLevel) {
        let kind = match level {
            AckLevel::Memory => Kind::InMemory,
            AckLevel::Disk => Kind::OnDisk,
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
    let (&[kind, p0, p1, l0, l1, l2, l3, ticket @ ..], rest) = items.split_first_chunk::<HEADER_BYTES>()?;
    let kind = match kind {
        0 => Kind::Delta,
        1 => Kind::DeltaFor,
        2 => Kind::DeltaWritten,
        3 => Kind::Write,
        6 => Kind::InMemory,
        7 => Kind::OnDisk,
        10 => Kind::ClockQuery,
        11 => Kind::CoordinatorQuery,
        12 => Kind::Clock,
        13 => Kind::SummaryQuery,
        14 => Kind::Summary,
        15 => Kind::Executed,
        _ => return None,
    };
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
                Some((level, tickets)) => {
                    messages.extend(tickets.map(|it| Message::DeltaHeld(it, item.partition, level)))
                }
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

    /// Returns the level and the tickets of a run.
    #[inline]
    pub(crate) fn replies(&self) -> Option<(AckLevel, impl Iterator<Item = Ticket> + use<'b>)> {
        let level = match self.kind {
            Kind::InMemory => AckLevel::Memory,
            Kind::OnDisk => AckLevel::Disk,
            _ => return None,
        };
        let mut gaps = self.body.iter();
        let next = move |ticket: &Ticket| ticket.0.checked_add((*gaps.next()?).into()).map(Ticket);
        Some((level, std::iter::successors(Some(self.ticket), next)))
    }

    #[inline(always)]
    pub(crate) fn delta(&self, actors: &'b ActorTable) -> Result<Delta<'b>, StoreError> {
        let mut body = Unpacker::new(actors, self.body);
        let recipient = match self.kind {
            Kind::DeltaFor => Recipient::AcksTo(NodeId(uuid::Uuid::from_bytes(body.array()?))),
            Kind::DeltaWritten => {
                let level = [None, Some(AckLevel::Memory), Some(AckLevel::Disk)].get(usize::from(body.byte()?));
                let outcome = Outcome::unpack(&mut body)?;
                Recipient::Forwarder(outcome, *level.ok_or_else(|| damaged("invalid acknowledgement level"))?)
            }
            _ => Recipient::AcksToSender,
        };
        let (dependencies, changes) = body.delta()?;
        Ok(Delta { recipient, dependencies, changes })
    }

    #[inline]
    pub(crate) fn body(&self) -> &'b [u8] {
        self.body
    }

    /// Unpacks a [`Kind::Executed`].
    #[inline]
    pub(crate) fn executed(&self, actors: &ActorTable) -> Result<Executed, StoreError> {
        let mut body = Unpacker::new(actors, self.body);
        let sender = NodeId(uuid::Uuid::from_bytes(body.array()?));
        let next_dot = body.dot()?;
        let events = body.number()?;
        let executed = Executed { sender, ticket: self.ticket, next_dot, events, outcome: Outcome::unpack(&mut body)? };
        if executed.is_well_formed() { Ok(executed) } else { Err(damaged("a write has more events than its author")) }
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
        let key = body.bytes()?;
        let operation = postcard::from_bytes(body.remaining).map(Operation::Write);
        let operation = operation.map_err(|_| damaged("invalid operation"))?;
        Ok(Request { quorum, timeout_ms, ..Request::new(self.partition, key, operation) })
    }

    /// Returns the message that it stands for. That of a run is its first.
    pub(crate) fn to_message(self, from: NodeId, actors: &'b ActorTable) -> Result<Message, StoreError> {
        let Self { ticket, partition, .. } = self;
        Ok(match (self.kind, self.replies()) {
            (_, Some((level, _))) => Message::DeltaHeld(ticket, partition, level),
            (Kind::SummaryQuery | Kind::Summary, _) => Message::FetchedNothing(ticket, partition),
            (Kind::ClockQuery | Kind::CoordinatorQuery, _) => Message::clock_query(ticket, partition.into()),
            (Kind::Clock, _) => {
                let (key, residual) = Default::default();
                let state = KeyState { key, residual, cells: Vec::new(), whole: false, events: Vec::new() };
                Message::FetchedState(ticket, partition, Box::new(state), self.clock(actors)?.clock)
            }
            (Kind::Executed, _) => {
                let body = Handover::Executed(vec![self.executed(actors)?]);
                Message::Handover(partition, Box::new(HandoverMessage(body)))
            }
            (Kind::Write, _) => Message::ForwardWrite(ticket, self.request(actors)?),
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
