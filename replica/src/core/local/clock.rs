//! The hybrid logical clock: dates writes, and follows the clocks of other nodes.

use std::collections::BTreeMap;

use causal::{FarFuture, Hlc, HybridClock};

use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::core::{Action, Now};
use crate::history::Intent;
use crate::id::NodeId;
use crate::layout::View;
use crate::partition::WriteEnv;

/// Clock readings further ahead than this are not followed.
pub(super) const MAX_DRIFT_MS: u64 = 60_000;

/// The shortest interval between two warnings about such readings.
const WARNING_INTERVAL_MS: u64 = 60_000;

/// How far the wall clocks of the other owners are ahead, as their claims and grants have shown.
///
/// A cancellation removes only entries that are older than its retry. So both sides of a silence date their writes by the
/// fastest clock.
#[derive(Debug, Default)]
pub(super) struct ClockLeads {
    by_node_ms: BTreeMap<NodeId, u64>,
    /// The time that is added to this node's wall clock. It is zero while all those owners answer.
    applied_ms: u64,
}

impl ClockLeads {
    pub(in crate::core) fn note(&mut self, node: NodeId, lead_ms: u64) {
        let known_ms = self.by_node_ms.entry(node).or_default();
        // A message that was delayed shows too little, so the estimate falls slowly.
        *known_ms = if lead_ms < MAX_DRIFT_MS { lead_ms.max(*known_ms - known_ms.div_ceil(16)) } else { 0 };
    }

    fn max_ms(&self) -> u64 {
        self.by_node_ms.values().max().copied().unwrap_or(0)
    }

    pub(super) fn follow(&mut self, view: &View) {
        if self.applied_ms > 0 {
            self.by_node_ms.retain(|node, _| view.members.current().any(|(member, _)| member == node));
        }
        let has_lost_owner = self.by_node_ms.keys().any(|node| !view.alive.contains(node) || view.is_overdue(*node));
        self.applied_ms = if has_lost_owner { self.max_ms() } else { 0 };
    }
}

impl Local {
    /// Dates the next write after all that the other owners have written until now, as far as their clocks are known.
    pub(in crate::core) fn advance_past_owner_clocks(&mut self, now: Now) {
        self.observe_hlc(Hlc::default().next(now.wall_ms + self.clock_leads.max_ms() + 1), now.wall_ms);
    }

    /// Returns the timestamps for a write made now.
    pub(in crate::core) fn env(&mut self, now: Now) -> WriteEnv {
        if self.hlc.last().millis() > now.wall_ms + MAX_DRIFT_MS {
            // The wall clock was set back. Reset, so that new writes are not dated in the future.
            self.hlc = HybridClock::new(MAX_DRIFT_MS);
        }
        let timestamp = self.hlc.tick(now.wall_ms + self.clock_leads.applied_ms);
        WriteEnv { timestamp, ..self.read_env(now.wall_ms) }
    }

    /// As [`Local::env`], for a call that writes nothing. Its time may be another node's, so it leaves this node's clock as it is.
    pub(in crate::core) fn read_env(&self, wall_ms: u64) -> WriteEnv {
        WriteEnv {
            timestamp: self.hlc.last().max(HybridClock::new(MAX_DRIFT_MS).tick(wall_ms)),
            wall_ms,
            is_blind: false,
            allows_per_value_ttls: self.settings.labels_ttls,
            expiry_sweep: None,
            term: None,
            intent: Intent::Write,
            keeps_ttl: false,
            author: None,
        }
    }

    /// Advances the clock past another node's timestamp, unless that is too far ahead. There is no warning, because a
    /// relayed timestamp says nothing about the sender's clock.
    pub(in crate::core) fn observe_hlc(&mut self, at: Hlc, wall_ms: u64) {
        let _too_far_ahead = self.hlc.observe(at, wall_ms);
    }

    /// Like [`Self::observe_hlc`], for a new write by `writer`. Warns if its clock is too far ahead.
    pub(in crate::core) fn observe_writer_hlc(&mut self, turn: &mut TurnState<'_>, writer: NodeId, at: Hlc) {
        let Err(FarFuture { ahead_ms, .. }) = self.hlc.observe(at, turn.now.wall_ms) else { return };
        if self.skew_warned_at_ms.is_none_or(|warned_ms| turn.now.mono_ms >= warned_ms + WARNING_INTERVAL_MS) {
            self.skew_warned_at_ms = Some(turn.now.mono_ms);
            turn.out.push(Action::ClockAhead(writer, ahead_ms));
        }
    }

    /// Notes another owner's wall-clock time, which a claim or a grant has brought.
    pub(in crate::core) fn note_owner_clock(&mut self, node: NodeId, wall_ms: u64, now: Now) {
        self.clock_leads.note(node, wall_ms.saturating_sub(now.wall_ms));
    }

    /// Dates writes by the fastest owner's clock while any of the owners is silent.
    pub(in crate::core) fn follow_owner_clocks(&mut self, view: &View) {
        self.clock_leads.follow(view);
    }
}
