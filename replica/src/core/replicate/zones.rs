//! Replication between zones: a delta crosses to each zone once, and the lag to each zone is measured.

use std::collections::BTreeMap;

use crate::core::Action;
use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::core::replicate::Replication;
use crate::core::replicate::deltas::{CHANGE_BYTES, estimated_bytes};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::message::{Change, Delivery, Message};
use crate::quorum::Route;
use crate::residual::Residual;
use crate::vector_clock::Context;

/// The writes that this node holds and that no replica in another zone has confirmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ZoneLag {
    /// The time for which the oldest has been waiting for its confirmation. Writes are sampled once a second.
    pub ms: u64,
    /// An estimate of their size, from their number and the mean size of recent writes.
    pub bytes: u64,
}

impl ZoneLag {
    /// Adds the lag of other partitions.
    pub fn add(&mut self, other: Self) {
        self.ms = self.ms.max(other.ms);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// The state from which lag is computed.
#[derive(Debug, Default)]
pub(super) struct ZoneLagSamples {
    /// For each partition and zone, a local clock that the zone has yet to confirm, and the time of that sample.
    unconfirmed_clocks: BTreeMap<PartitionId, BTreeMap<String, (Context, u64)>>,
    /// A decaying count of recently replicated changes, for estimating their mean size.
    recent_event_count: u64,
    /// The size of those changes, which decays in step.
    recent_event_bytes: u64,
}

impl ZoneLagSamples {
    /// The assumed size of an event before any is seen.
    const DEFAULT_EVENT_BYTES: u64 = 128;
    /// The sums are halved at this many events.
    const WINDOW: u64 = 1 << 16;

    fn record(&mut self, events: u64, bytes: u64) {
        let shift = u32::from(self.recent_event_count > Self::WINDOW);
        self.recent_event_count = (self.recent_event_count >> shift) + events;
        self.recent_event_bytes = (self.recent_event_bytes >> shift) + bytes;
    }
}

impl Replication {
    /// Sends a delta to the zones that take no part in its request, through one replica of each.
    pub(in crate::core) fn send_to_other_zones(
        &self,
        local: &Local,
        turn: &mut TurnState<'_>,
        route: Route,
        dependencies: &Residual,
        changes: &[Change],
    ) {
        for (relay, rest) in local.view.iter().flat_map(|view| view.relays(route)) {
            let delivery = if rest.is_empty() { Delivery::UNACKNOWLEDGED } else { Delivery::Relay(rest.into_vec()) };
            let delta = Message::OrderedDelta(route.partition, delivery, dependencies.clone(), changes.to_vec());
            turn.out.push(Action::Send(relay, delta));
        }
    }

    /// Drops the samples that their zones have confirmed. With `now_ms`, takes a new one for each zone that is behind.
    pub(in crate::core) fn sample_zone_lag(
        &mut self,
        local: &Local,
        view: &View,
        partition: PartitionId,
        now_ms: Option<u64>,
    ) {
        if !view.has_zones() && self.zone_lag_samples.unconfirmed_clocks.is_empty() {
            return;
        }
        let Some(copy) = local.partitions.get(partition) else { return };
        let remote = || view.replicas(partition).all().filter(|node| view.is_remote(*node));
        let is_missing = |zone: &str, clock: &Context| {
            let mut nodes = remote().filter(|node| view.zone(*node) == zone).peekable();
            let has = |node: NodeId| copy.peers.get(&node).is_some_and(|peer| peer.clock.has_all_of(clock));
            !clock.is_empty() && nodes.peek().is_some() && !nodes.any(has)
        };
        let mut unconfirmed = self.zone_lag_samples.unconfirmed_clocks.remove(&partition).unwrap_or_default();
        unconfirmed.retain(|zone, (clock, _)| copy.holds_anything() && is_missing(zone, clock));
        for zone in remote().map(|node| view.zone(node)) {
            if let Some(now_ms) = now_ms
                && !unconfirmed.contains_key(zone)
                && is_missing(zone, copy.clock())
            {
                unconfirmed.insert(zone.to_owned(), (copy.clock().clone(), now_ms));
            }
        }
        self.zone_lag_samples.unconfirmed_clocks.extend((!unconfirmed.is_empty()).then_some((partition, unconfirmed)));
    }

    /// See [`Core::zone_lag`](crate::Core::zone_lag).
    pub(in crate::core) fn zone_lag(&self, local: &Local, now_ms: u64) -> BTreeMap<String, ZoneLag> {
        let mut all: BTreeMap<String, ZoneLag> = BTreeMap::new();
        let event_bytes = self
            .zone_lag_samples
            .recent_event_bytes
            .checked_div(self.zone_lag_samples.recent_event_count)
            .unwrap_or(ZoneLagSamples::DEFAULT_EVENT_BYTES);
        for (partition, unconfirmed) in &self.zone_lag_samples.unconfirmed_clocks {
            let (Some(view), Some(copy)) = (&local.view, local.partitions.get(*partition)) else {
                continue;
            };
            for (zone, (_, since_ms)) in unconfirmed {
                let peers = copy.peers.iter().filter(|(node, _)| view.zone(**node) == zone);
                let events = peers.map(|(_, peer)| peer.clock.lacking(copy.clock()).events()).min();
                let bytes = events.unwrap_or_else(|| copy.clock().events()).saturating_mul(event_bytes);
                all.entry(zone.clone()).or_default().add(ZoneLag { ms: now_ms.saturating_sub(*since_ms), bytes });
            }
        }
        all
    }

    /// Records the size of a delta, for the estimate of other zones' lag.
    pub(in crate::core) fn sample_delta(&mut self, changes: &[Change]) {
        self.zone_lag_samples.record(changes.len() as u64, estimated_bytes(changes));
    }

    /// As [`Replication::sample_delta`], for a packed delta of this size.
    pub(in crate::core) fn sample_packed(&mut self, events: u64, bytes: usize) {
        self.zone_lag_samples.record(events, events * CHANGE_BYTES as u64 + bytes as u64);
    }
}
