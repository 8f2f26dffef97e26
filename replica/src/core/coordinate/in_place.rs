//! Reads that the node that was asked carries out itself, in place of the one that coordinates their key and keeps others
//! waiting; and writes whose coordinator has left the picture, and may still answer.
//!
//! A client's pipelined commands take effect in their order all the same. A read stays behind the writes that were passed
//! on before it, to the one that keeps them waiting. And the commands that come behind such a read wait here until it is
//! answered: the other owners it asks might have a later write by then, and tell of it.
//!
//! A node that is asked to end still answers what it was passed on before it said so. Where a write is among that which may
//! not go to a second node, everything else that was passed on for its partition waits for those answers as well, and what
//! comes behind waits here: who coordinates now may not know of the write yet. A node that was killed says nothing, and
//! after [`LAST_WORDS_MS`] all goes on without it; earlier where all may be repeated (`repeat.rs`). Likewise, when a new picture
//! leads another way to a partition, nothing takes it before the reads and writes on the old one are answered.

use std::collections::{BTreeMap, BTreeSet};

use crate::core::coordinate::route::in_time_left;
use crate::core::coordinate::{Awaited, Parked, Pending};
use crate::core::{Core, LAST_WORDS_MS, Origin, Step};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::message::Ticket;
use crate::operation::{Operation, Request};
use crate::quorum::Part;

/// Among how many requests under way it is looked for a write.
const LOOKED_THROUGH: usize = 512;

/// Reads of a partition that wait for other owners, and what has come behind them.
#[derive(Debug, Default)]
pub(in crate::core) struct InPlace {
    reads: Vec<Ticket>,
    /// What a node that is not asked any more may still answer, and until when that is waited for.
    last_words: Vec<(Ticket, u64)>,
    behind: Vec<Parked>,
}

impl Core {
    /// Does this node have all that it needs to carry out reads of the partition?
    pub(super) fn may_read(&self, partition: PartitionId) -> bool {
        self.part_of(self.me.node, partition) == Part::Owner && self.can_be_read(partition)
    }

    /// May it carry them out in place of another? One that is no replica asks the owners for all.
    pub(super) fn may_read_in_place(&self, partition: PartitionId) -> bool {
        self.may_read(partition) || !self.is_replica(partition)
    }

    /// Is this a read that this node carries out, as the one that would keeps others waiting?
    pub(super) fn reads_in_place_of(&self, coordinator: NodeId, request: &Request) -> bool {
        matches!(request.operation, Operation::Read(_))
            && self.hedges.is_late(coordinator)
            && self.may_read_in_place(request.partition)
            && !self.is_behind(request)
            && !self.awaits_write(request.partition)
    }

    /// Was a write to the partition passed on of which nothing has come yet, neither an answer nor its events?
    fn awaits_write(&self, partition: PartitionId) -> bool {
        let is_one = |pending: &Pending| {
            pending.partition == partition && matches!(pending.what, Awaited::Forwarded { read: None, .. })
        };
        // Too many to look through each time: perhaps.
        self.pending.len() > LOOKED_THROUGH || self.pending.values().any(is_one)
    }

    pub(super) fn read_in_place(&mut self, step: &mut Step<'_>, origin: Origin, request: Request) {
        let (partition, ticket) = (request.partition, Ticket(self.next_ticket + 1));
        self.coordinate(step, origin, request, None);
        if self.pending.contains_key(&ticket) {
            self.in_place.entry(partition).or_default().reads.push(ticket);
        }
    }

    /// Carries out a read that somebody else was to, if it can be.
    pub(super) fn read_instead(&mut self, step: &mut Step<'_>, ticket: Ticket) {
        let Some(Pending { partition, what: Awaited::Forwarded { to, read: Some(request), .. }, .. }) =
            self.pending.get(&ticket)
        else {
            return;
        };
        let (to, partition) = (*to, *partition);
        // Nor must it see a write that came after it.
        let is_last = self.last_write_passed_on[usize::from(partition.number())] < ticket;
        let may =
            is_last && self.may_read_in_place(partition) && !self.is_behind(request) && !self.awaits_write(partition);
        self.hedges.note_late(to);
        if may
            && let Some(Pending { origin, deadline_ms, what: Awaited::Forwarded { read: Some(request), .. }, .. }) =
                self.pending.remove(&ticket)
        {
            let request = in_time_left(step, *request, deadline_ms);
            self.read_in_place(step, origin, request);
        }
    }

    /// Where a client's write was passed on to a node that has left the picture, and may not be repeated.
    pub(super) fn partitions_in_doubt(&self) -> BTreeSet<PartitionId> {
        let has_gone = |to: &NodeId| self.view.as_ref().is_some_and(|view| !view.alive.contains(to));
        let writes = self.pending.values().filter(|pending| {
            let is_clients = matches!(pending.origin, Origin::Client(_));
            is_clients
                && matches!(&pending.what, Awaited::Forwarded { to, read: None, write: None, .. } if has_gone(to))
        });
        writes.map(|pending| pending.partition).collect()
    }

    /// Has what was passed on to nodes that have left the picture wait for their last words, where a write of a client is
    /// among it that may not be repeated, or where something waits behind it already.
    pub(super) fn await_last_words(&mut self, step: &Step<'_>) {
        let Some(view) = &self.view else { return };
        let awaited = self.in_place.iter().filter(|(_, in_place)| !in_place.last_words.is_empty());
        let mut partitions = self.partitions_in_doubt();
        partitions.extend(awaited.map(|(partition, _)| *partition));
        let until_ms = step.now.mono_ms + LAST_WORDS_MS;
        for (ticket, pending) in self.pending.iter_mut().filter(|(_, pending)| partitions.contains(&pending.partition))
        {
            if let Awaited::Forwarded { to, last_words_ms: last_words_ms @ None, .. } = &mut pending.what
                && !view.alive.contains(to)
            {
                *last_words_ms = Some(until_ms);
                self.in_place.entry(pending.partition).or_default().last_words.push((*ticket, until_ms));
            }
        }
    }

    /// Has what comes next wait for the reads and writes that were passed on to another node than they would be now.
    pub(in crate::core) fn await_old_ways(&mut self, step: &Step<'_>, before: &View, view: &View) {
        for (ticket, Pending { partition, what, .. }) in &self.pending {
            let Awaited::Forwarded { to, read, .. } = what else { continue };
            let first = view.asked_first(*partition);
            let is_old_way = first != before.asked_first(*partition) && first != Some(*to) && view.alive.contains(to);
            if is_old_way && read.as_ref().is_none_or(|read| matches!(read.operation, Operation::Read(_))) {
                self.in_place.entry(*partition).or_default().last_words.push((*ticket, step.now.mono_ms));
            }
        }
    }

    /// What came before everything that waits here is carried out before it.
    pub(super) fn go_before_what_waits(&mut self, earlier: BTreeMap<PartitionId, Vec<Parked>>) {
        for (partition, earlier) in earlier {
            self.in_place.entry(partition).or_default().behind.splice(0..0, earlier);
        }
    }

    /// Keeps a request that must not be seen by the reads before it, or is itself behind such a one; gives it back if it
    /// is neither.
    pub(super) fn keep_behind_reads(&mut self, step: &Step<'_>, origin: Origin, request: Request) -> Option<Request> {
        let deadline_ms = step.now.mono_ms.saturating_add(self.timeout_ms(&request));
        let Some(in_place) = self.in_place.get_mut(&request.partition) else { return Some(request) };
        let waits = match request.operation {
            Operation::Write(_) => true,
            Operation::Read(_) => !in_place.behind.is_empty() || !in_place.last_words.is_empty(),
            _ => false,
        };
        if !waits {
            return Some(request);
        }
        in_place.behind.push(Parked { origin, request, deadline_ms });
        None
    }

    /// Goes on with what came behind reads that are answered by now; some has waited too long.
    pub(in crate::core) fn go_on_behind_reads(&mut self, step: &mut Step<'_>) {
        let (mut free, mut late, now_ms) = (Vec::new(), Vec::new(), step.now.mono_ms);
        self.in_place.retain(|_, in_place| {
            late.extend(in_place.behind.extract_if(.., |parked| parked.deadline_ms <= now_ms));
            in_place.reads.retain(|ticket| self.pending.contains_key(ticket));
            in_place.last_words.retain(|(ticket, until_ms)| {
                match self.pending.get(ticket).map(|pending| &pending.what) {
                    // It is given up at a tick, and what may be repeated then comes first.
                    Some(Awaited::Forwarded { .. }) => true,
                    // It waits for the other owners by now.
                    Some(_) => *until_ms > now_ms,
                    None => false,
                }
            });
            let is_over = in_place.reads.is_empty() && in_place.last_words.is_empty();
            if is_over {
                free.append(&mut in_place.behind);
            }
            !is_over
        });
        for Parked { origin, request, .. } in late {
            let need = request.quorum.need(1);
            step.out.push(origin.fail(self.no_quorum(request.partition, need, Vec::new(), false)));
        }
        for parked in free {
            self.dispatch(step, parked);
        }
    }
}
