//! Confirmations: one read barrier for any number of reads, which then run on this node's copy without a request.
//!
//! In a *round*, a core asks its peers for [summaries](summary) of their clocks, in one partition or in all of its own. A report
//! travels behind its sender's deltas, so in a healthy cluster it shows nothing that this core lacks. A partition is confirmed by
//! its coordinator, or by any other owner if this node coordinates it. That is the quorum of the [barrier](super::barrier).
//!
//! A round handles no failure. If a summary differs or a peer is slow, it confirms less, and the reads become requests.
//! (Model: `tests/tests/models/read_order.rs`.)

mod summary;

use std::collections::VecDeque;

use smallvec::SmallVec;
use summary::Sums;

use crate::core::coordinate::{Coordinator, CoordinatorState};
use crate::core::local::turn_state::TurnState;
use crate::core::replicate::bundles::{Bundles, MemberIndex, Owners};
use crate::core::{Now, TICK_MS};
use crate::id::{PartitionId, Ticket};
use crate::pack::bundle::summary::{Extent, SummaryReport};
use crate::quorum::Quorum;

/// The size of the read quorum that a confirmation stands for.
const QUORUM: u8 = 2;
/// The most members with which all partitions are confirmed at once. More would not each own every partition, or need a larger quorum.
const MAX_MEMBERS: usize = 3;
/// The longest time for which a peer whose summaries keep differing is not asked.
const MAX_PAUSE_MS: u64 = 64 * TICK_MS;

/// The name of a round of [`Core::confirm`](crate::Core::confirm).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundId(Ticket);

/// The result of a round: the partitions in which this node has every write that was acknowledged before the round was asked for.
#[derive(Clone, Debug)]
pub struct Confirmation {
    /// The [`Confirmations::epoch`] in which it holds.
    epoch: u64,
    only_partition: Option<PartitionId>,
    /// The number of owners that were reachable, and so may coordinate.
    reachable_owners: u32,
    /// The coordinators whose partitions are confirmed, each with the lead of its wall clock over this node's.
    coordinators: SmallVec<[(MemberIndex, i64); MAX_MEMBERS]>,
}

impl Confirmation {
    /// Returns whether it has the partitions of every coordinator.
    pub(in crate::core) fn is_complete(&self) -> bool {
        self.only_partition.is_none() && self.coordinators.len() == self.reachable_owners as usize
    }

    /// Returns the wall-clock time of a partition's coordinator, which decides what has expired. `None` if it is not confirmed.
    #[inline]
    pub(in crate::core) fn wall_ms(&self, bundles: &Bundles, partition: PartitionId, now: Now) -> Option<u64> {
        if self.only_partition.is_some_and(|only| only != partition) {
            return None;
        }
        let owners = bundles.owners(partition)?;
        let coordinator = owners.member(owners.coordinator());
        let (_, lead_ms) = self.coordinators.iter().find(|(member, _)| *member == coordinator)?;
        Some(now.wall_ms.saturating_add_signed(*lead_ms))
    }
}

#[derive(Debug)]
struct Round {
    ticket: Ticket,
    /// The generation of the bundles that take its queries.
    generation: u64,
    asked_ms: u64,
    awaited: SmallVec<[MemberIndex; MAX_MEMBERS - 1]>,
    own_member: MemberIndex,
    /// The number of events that this node had made when it asked. A peer that has fewer has missed a write.
    own_events: u64,
    confirmation: Confirmation,
}

/// A time in which a peer is not asked, because its summary has differed. Each such round only delays its reads.
#[derive(Debug)]
struct Pause {
    member: MemberIndex,
    extent: Extent,
    length_ms: u64,
    until_ms: u64,
}

/// The rounds of a core.
#[derive(Debug, Default)]
pub(in crate::core::coordinate) struct Confirmations {
    /// Only the server tells its application of the keys that other owners have read.
    pub(in crate::core::coordinate) is_enabled: bool,
    /// Counts the changes of the routes and of the rules. Each voids all confirmations.
    epoch: u64,
    /// See [`Core::set_rules_version`].
    rules_version: u64,
    /// In the order of their tickets.
    rounds: VecDeque<Round>,
    ended: VecDeque<(RoundId, Confirmation)>,
    pauses: Vec<Pause>,
    sums: Sums,
}

impl Confirmations {
    /// Ends all rounds and voids all confirmations, because the members or their routes change.
    pub(in crate::core::coordinate) fn reset(&mut self) {
        while !self.rounds.is_empty() {
            self.end(0);
        }
        self.epoch += 1;
        self.pauses.clear();
        self.sums = Sums::default();
    }

    #[inline]
    fn position(&self, ticket: Ticket) -> Option<usize> {
        self.rounds.binary_search_by_key(&ticket, |round| round.ticket).ok()
    }

    pub(in crate::core::coordinate) fn is_awaited(&self, ticket: Ticket) -> bool {
        self.position(ticket).is_some()
    }

    fn end(&mut self, index: usize) {
        let round = self.rounds.remove(index).expect("the round is under way");
        self.ended.push_back((RoundId(round.ticket), round.confirmation));
    }

    fn is_paused(&self, member: MemberIndex, extent: Extent, now_ms: u64) -> bool {
        self.pauses.iter().any(|pause| pause.member == member && pause.extent == extent && now_ms < pause.until_ms)
    }

    /// Pauses for a tick, or for twice as long as the last time.
    fn pause(&mut self, member: MemberIndex, extent: Extent, now_ms: u64) {
        match self.pauses.iter_mut().find(|pause| pause.member == member && pause.extent == extent) {
            // The rounds that were under way together count once.
            Some(pause) if now_ms < pause.until_ms => {}
            Some(pause) => {
                pause.length_ms = (2 * pause.length_ms).min(MAX_PAUSE_MS);
                pause.until_ms = now_ms + pause.length_ms;
            }
            None => self.pauses.push(Pause { member, extent, length_ms: TICK_MS, until_ms: now_ms + TICK_MS }),
        }
    }
}

fn extent_of(only_partition: Option<PartitionId>) -> Extent {
    if only_partition.is_some() { Extent::Partition } else { Extent::Core }
}

impl CoordinatorState {
    /// See [`Core::set_rules_version`](crate::Core::set_rules_version).
    #[inline]
    pub(in crate::core) fn set_rules_version(&mut self, version: u64) {
        if self.confirmations.rules_version != version {
            self.confirmations.rules_version = version;
            self.confirmations.reset();
        }
    }

    /// See [`Core::take_confirmation`](crate::Core::take_confirmation).
    #[inline]
    pub(in crate::core) fn take_confirmation(&mut self) -> Option<(RoundId, Confirmation)> {
        self.confirmations.ended.pop_front()
    }

    /// Returns whether the routes and the rules are still those of a confirmation.
    #[inline]
    pub(in crate::core) fn holds_confirmation(&self, confirmation: &Confirmation) -> bool {
        confirmation.epoch == self.confirmations.epoch
    }
}

impl Coordinator<'_> {
    /// See [`Core::confirm`](crate::Core::confirm).
    pub(in crate::core) fn confirm(
        &mut self,
        now: Now,
        only_partition: Option<PartitionId>,
        quorum: Quorum,
    ) -> Option<RoundId> {
        if !self.state.confirmations.is_enabled {
            return None;
        }
        // The reports find this core by a partition of its own.
        let address = only_partition.or_else(|| self.local.share().next())?;
        let owners = self.owners_for_quorum_of(QUORUM, address, quorum)?;

        // Queries that have not left yet are answered after these reads have arrived, too.
        if let Some(last) = self.state.confirmations.rounds.back()
            && last.generation == self.replication.bundles.generation()
            && last.confirmation.only_partition == only_partition
        {
            return Some(RoundId(last.ticket));
        }

        let own_member = owners.member(owners.own);
        let coordinator = owners.member(owners.coordinator());
        let extent = extent_of(only_partition);
        let mut awaited = self.peers_to_ask(&owners, extent, now);
        let mut own_events = 0;
        if extent == Extent::Core {
            if !self.owns_every_partition(&owners) {
                return None;
            }
            own_events = self.summary(None, own_member)?.events;
        } else if coordinator == own_member {
            awaited.truncate(1);
            own_events = self.summary(only_partition, own_member)?.events;
        } else {
            awaited.retain(|member| *member == coordinator);
        }
        if awaited.is_empty() {
            return None;
        }

        let ticket = self.local.new_ticket();
        for member in &awaited {
            self.replication
                .bundles
                .add(*member, address, |bundle, _| bundle.add_summary_query(address, ticket, extent));
        }
        self.state.hedges.start(address, ticket, now.mono_ms);
        let confirmation = Confirmation {
            epoch: self.state.confirmations.epoch,
            only_partition,
            reachable_owners: owners.alive.count_ones(),
            coordinators: SmallVec::new(),
        };
        self.state.confirmations.rounds.push_back(Round {
            ticket,
            generation: self.replication.bundles.generation(),
            asked_ms: now.mono_ms,
            awaited,
            own_member,
            own_events,
            confirmation,
        });
        Some(RoundId(ticket))
    }

    fn owns_every_partition(&self, owners: &Owners) -> bool {
        let members = self.replication.bundles.members.len();
        members <= MAX_MEMBERS && owners.others().count() + 1 == members
    }

    /// Returns the other owners from which a matching report can be expected soon.
    fn peers_to_ask(&self, owners: &Owners, extent: Extent, now: Now) -> SmallVec<[MemberIndex; MAX_MEMBERS - 1]> {
        let mut peers = SmallVec::new();
        for position in owners.others() {
            let member = owners.member(position);
            let is_prompt = owners.is_alive(position) && !self.is_slow(self.replication.bundles.node(member));
            if is_prompt
                && self.replication.bundles.has_room(member)
                && !self.state.confirmations.is_paused(member, extent, now.mono_ms)
            {
                peers.push(member);
            }
        }
        peers
    }

    /// Answers a peer's query. The report follows the deltas that are on their way to that peer.
    pub(in crate::core) fn on_summary_query(
        &mut self,
        turn: &mut TurnState<'_>,
        sender: MemberIndex,
        address: PartitionId,
        ticket: Ticket,
        extent: Extent,
    ) {
        let only_partition = if extent == Extent::Partition { Some(address) } else { None };
        let mut report = SummaryReport { wall_ms: turn.now.wall_ms, ..SummaryReport::default() };
        if let Some(owners) = self.replication.bundles.owners(address)
            && owners.position(sender).is_some()
        {
            if let Some(own) = self.summary(only_partition, owners.member(owners.own)) {
                report.clocks = Some(own.clocks);
                report.checksums = own.checksums_if_known();
            }
            if let Some(senders) = self.summary(only_partition, sender) {
                report.followed = Some(senders.followed());
            }
        }
        self.replication.bundles.add(sender, address, |bundle, _| bundle.add_summary(address, ticket, &report));
        self.replication.bundles.send_if_full(turn.out);
    }

    /// Compares a peer's report with this node's clocks, which have all the deltas that were sent before it.
    pub(in crate::core) fn on_summary(
        &mut self,
        turn: &TurnState<'_>,
        sender: MemberIndex,
        ticket: Ticket,
        report: &SummaryReport,
    ) {
        let Some(index) = self.state.confirmations.position(ticket) else { return };
        let round = &self.state.confirmations.rounds[index];
        if !round.awaited.contains(&sender) {
            return;
        }
        let Round { own_member, own_events, asked_ms, .. } = *round;
        let only_partition = round.confirmation.only_partition;

        let has_senders = self.summary(only_partition, sender).is_some_and(|own| own.equals_coordinators(report));
        let has_own = self.summary(only_partition, own_member).is_some_and(|own| own.covers(report, own_events));
        let extent = extent_of(only_partition);
        // One partition has one coordinator.
        let is_complete = if extent == Extent::Core { has_senders && has_own } else { has_senders || has_own };
        if is_complete {
            self.state.confirmations.pauses.retain(|pause| pause.member != sender || pause.extent != extent);
        } else {
            self.state.confirmations.pause(sender, extent, turn.now.mono_ms);
        }

        let round = &mut self.state.confirmations.rounds[index];
        let coordinators = &mut round.confirmation.coordinators;
        if has_senders {
            coordinators.push((sender, report.wall_ms.wrapping_sub(turn.now.wall_ms).cast_signed()));
        }
        if has_own && !coordinators.contains(&(own_member, 0)) {
            coordinators.push((own_member, 0));
        }
        round.awaited.retain(|member| *member != sender);
        if round.awaited.is_empty() {
            self.state.hedges.finish(ticket, turn.now.mono_ms.saturating_sub(asked_ms));
            self.state.confirmations.end(index);
        }
    }

    /// Ends a round without the peers that are slow, so that the requests of its reads avoid them. Returns whether there is such a round.
    pub(in crate::core::coordinate) fn give_up_round(&mut self, now: Now, ticket: Ticket) -> bool {
        let Some(index) = self.state.confirmations.position(ticket) else { return false };
        let round = &self.state.confirmations.rounds[index];
        for member in &round.awaited {
            self.state.hedges.mark_slow(self.replication.bundles.node(*member));
        }
        // Its reports will be ignored, and without such samples the estimate could never rise.
        self.state.hedges.record_latency(now.mono_ms.saturating_sub(round.asked_ms) + 1);
        self.state.confirmations.end(index);
        true
    }
}
