//! Active expiry. Every node hides expired keys at once. The coordinator removes them in small sweeps, so that clients
//! do not stall when many keys expire in the same second.

use std::sync::Arc;

use crate::core::Action;
use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::core::upkeep::{Upkeep, UpkeepState};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::message::Change;
use crate::operation::{Failure, Write};
use crate::partition::{Partition, Sweep, WriteEnv, WriteOp};
use crate::store::Txn;

/// The most keys that one sweep removes.
const KEYS_PER_SWEEP: usize = 32;
/// The pause between sweeps, which leaves time for clients.
const SWEEP_PAUSE_MS: u64 = 1;
/// Each time that writes add this many TTLs, one sweep runs without a pause. So sweeps keep pace with writes.
const TTLS_PER_EXTRA_SWEEP: usize = KEYS_PER_SWEEP / 2;
/// Caps the extra sweeps after a huge write, because requests wait for them.
const MAX_EXTRA_SWEEPS: usize = 512;

impl UpkeepState {
    /// Returns when the next sweep is due.
    #[inline]
    pub(in crate::core) fn next_sweep_ms(&self, local: &Local) -> Option<u64> {
        (!local.expiry_queue.is_empty()).then_some(self.next_sweep_ms)
    }

    /// See [`Core::take_ended_keys`](crate::Core::take_ended_keys).
    pub(in crate::core) fn take_ended_keys(&mut self) -> u64 {
        std::mem::take(&mut self.expired_keys)
    }
}

impl Upkeep<'_> {
    /// Sweeps the next partitions in the queue, if a sweep is due.
    pub(in crate::core) fn sweep_next(&mut self, turn: &mut TurnState<'_>) {
        if self.state.next_sweep_ms(self.local).is_none_or(|next_ms| next_ms > turn.now.mono_ms) {
            return;
        }
        let Some(view) = self.local.view.clone() else { return };
        self.state.next_sweep_ms = turn.now.mono_ms + SWEEP_PAUSE_MS;
        let extra_sweeps = self.local.expiry_queue.take_new_ttls() / TTLS_PER_EXTRA_SWEEP;
        for _ in 0..=extra_sweeps.min(MAX_EXTRA_SWEEPS) {
            let Some(partition) = self.local.expiry_queue.take_next() else { break };
            // No separate edits: the event may just have rewritten one of these keys.
            if self.local.has_reserved_dots(partition) {
                self.state.postponed.insert(partition);
            } else if !self.local.jobs.is_busy(partition) {
                self.expire_keys(turn, &view, partition);
            }
        }
    }

    /// Does the work that has waited for a proposal, before the next one begins.
    pub(in crate::core) fn resume_postponed(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        if self.local.can_mint(partition)
            && self.state.postponed.remove(&partition)
            && let Some(view) = self.local.view.clone()
        {
            self.shrink_counters(turn, partition);
            self.expire_keys(turn, &view, partition);
        }
    }

    /// Returns the time up to which this node may sweep, and the reason. `synced_ms` gives the last time at which
    /// it had everything that a replica had.
    ///
    /// A client may have renewed a key, so every replica must have reported since the key expired, and stand-ins must
    /// have handed over. While one of them is silent a majority of the owners is enough, once the grace period is over.
    fn sweep_limit(
        &self,
        view: &View,
        copy: &Partition,
        now_ms: u64,
        synced_ms: impl Fn(&NodeId) -> Option<u64>,
    ) -> Option<(u64, Sweep)> {
        let replicas = view.replicas(copy.id);
        // While this node catches up, another one coordinates the writes.
        let is_catching_up = copy.catch_up.may_be_stale || !copy.is_whole();
        if is_catching_up || self.local.needs_incarnation {
            return None;
        }
        if view.coordinator(copy.id) != Some(self.local.me.node) || self.state.exporting_partitions.contains(&copy.id) {
            return None;
        }
        // A stand-in may hold a longer TTL.
        if copy.stand_ins_with_data().any(|it| view.alive.contains(&it)) {
            return None;
        }
        // With a majority, the TTLs of a late node that is back are on their way.
        let late_nodes = &self.state.late_nodes;
        if late_nodes.iter().any(|node| view.alive.contains(node))
            && 2 * view.alive.len() > view.members.current().count()
        {
            return None;
        }
        let mut others = replicas.all().filter(|node| *node != self.local.me.node && view.alive.contains(node));
        let until_ms = others.try_fold(now_ms, |until_ms, node| Some(until_ms.min(synced_ms(&node)?)))?;
        if replicas
            .all()
            .chain(copy.stand_ins_with_data())
            .chain(late_nodes.iter().copied())
            .all(|node| view.alive.contains(&node))
        {
            return Some((until_ms, Sweep::AllOwnersSeen));
        }
        let grace_ms = self.local.settings.expiry_grace_ms;
        let reachable = replicas.serving.iter().filter(|it| view.alive.contains(it));
        let has_majority = reachable.count() >= usize::from(replicas.majority());
        (grace_ms > 0 && has_majority).then(|| (until_ms.saturating_sub(grace_ms), Sweep::AfterGrace))
    }

    /// The sweep that the clocks received from other replicas allow now, if a key is due by it.
    fn due_sweep(&self, view: &View, copy: &Partition, now_ms: u64) -> Option<(u64, Sweep)> {
        let synced_ms = |node: &NodeId| {
            let peer = copy.peers.get(node)?;
            copy.has_caught_up_with(node).then_some(peer.last_report_wall_ms)
        };
        self.sweep_limit(view, copy, now_ms, synced_ms).filter(|(until_ms, _)| copy.may_expire(*until_ms))
    }

    /// Queues a sweep that was waiting for a replica's clock.
    pub(in crate::core) fn queue_sweep_if_due(&mut self, turn: &TurnState<'_>, view: &View, partition: PartitionId) {
        let copy = self.local.partitions.get(partition).filter(|copy| copy.may_expire(turn.now.wall_ms));
        if copy.is_some_and(|copy| self.due_sweep(view, copy, turn.now.wall_ms).is_some()) {
            self.local.expiry_queue.add(partition);
        }
    }

    /// Sweeps a few keys, or asks the other replicas for their clocks if only those are missing.
    fn expire_keys(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let Some(copy) = self.local.partitions.get(partition) else { return };
        let now_ms = turn.now.wall_ms;
        let Some((until_ms, sweep)) = self.due_sweep(view, copy, now_ms) else {
            let once_reported = self.sweep_limit(view, copy, now_ms, |_| Some(now_ms));
            if once_reported.is_some_and(|(until_ms, _)| copy.may_expire(until_ms)) {
                let me = self.local.me.node;
                for node in view.replicas(partition).all().filter(|node| *node != me && view.alive.contains(node)) {
                    self.local.send_clock(turn, view, partition, node, true);
                }
            }
            return;
        };
        assert!(until_ms <= now_ms, "a sweep removes no key before its TTL has passed");
        let env = self.local.env(turn.now);
        let procedures = Arc::clone(&self.local.procedures);
        let remove = move |p: &mut Partition, txn: &mut Txn<'_>| {
            let mut changes = Vec::new();
            let before = p.live_keys();
            for (wall_ms, key) in p.due_keys(txn, until_ms, KEYS_PER_SWEEP)? {
                let env = WriteEnv { wall_ms, expiry_sweep: Some(sweep), ..env };
                let removal = WriteOp { write: &Write::RemoveKey, env, procedures: procedures.as_ref() };
                changes.extend(p.write(txn, &key, &removal)?.1);
            }
            Ok((changes, before.saturating_sub(p.live_keys()), p.may_expire(now_ms)))
        };
        // A large key is swept by a job. An attempt in place could notify the small ones twice.
        let is_long = self.local.record_budget(turn, partition).and_then(|records| {
            self.local.transact_or_warn(turn, partition, |p, txn| {
                p.has_large_due_key(txn, (until_ms, KEYS_PER_SWEEP), records)
            })
        });
        if is_long == Some(true) {
            self.local.start_job(
                partition,
                (),
                move |(), p, txn| remove(p, txn),
                move |core, turn, (), swept| {
                    swept.into_iter().for_each(|it| core.upkeep().send_sweep(turn, partition, it))
                },
            );
        } else {
            let swept = self.local.transact(turn, partition, remove);
            self.send_sweep(turn, partition, swept);
        }
    }

    /// Sends the delta of a sweep, given with the number of keys that it removed and whether more are due.
    fn send_sweep(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        swept: Result<(Vec<Change>, u64, bool), Failure>,
    ) {
        match swept {
            Ok((changes, keys, has_more)) => {
                self.state.expired_keys += keys;
                if has_more {
                    self.local.expiry_queue.add(partition);
                }
                self.replication.send_unacknowledged(self.local, turn, partition, &changes);
            }
            Err(why) => {
                turn.out.push(Action::Alarm(format!("partition {partition}: cannot remove expired keys: {why:?}")))
            }
        }
    }
}
