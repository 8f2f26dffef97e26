//! Active expiry. Every node hides expired keys at once. The coordinator removes them in small sweeps, so that clients
//! do not stall when many keys expire in the same second.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::core::{Action, Core, TurnState};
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

/// The queue of partitions with expired keys.
#[derive(Debug, Default)]
pub(super) struct ActiveExpiry {
    due_partitions: VecDeque<PartitionId>,
    next_sweep_ms: u64,
    /// The TTLs that were added while the next sweep has waited.
    new_ttls: usize,
    /// Keys removed since the count was last taken.
    expired_keys: u64,
    /// See [`Core::set_late_nodes`].
    pub(super) late_nodes: Vec<NodeId>,
}

impl ActiveExpiry {
    pub(super) fn add(&mut self, partition: PartitionId) {
        if !self.due_partitions.contains(&partition) {
            self.due_partitions.push_back(partition);
        }
    }

    #[inline]
    pub(super) fn note_new_ttls(&mut self, count: usize) {
        if !self.due_partitions.is_empty() {
            self.new_ttls += count;
        }
    }

    /// Returns when the next sweep is due.
    pub(super) fn next_ms(&self) -> Option<u64> {
        (!self.due_partitions.is_empty()).then_some(self.next_sweep_ms)
    }

    pub(super) fn take_expired_keys(&mut self) -> u64 {
        std::mem::take(&mut self.expired_keys)
    }
}

impl Core {
    /// Sweeps the next partitions in the queue, if a sweep is due.
    pub(super) fn sweep_next(&mut self, turn: &mut TurnState<'_>) {
        if self.active_expiry.next_ms().is_none_or(|next_ms| next_ms > turn.now.mono_ms) {
            return;
        }
        let Some(view) = self.view.clone() else { return };
        self.active_expiry.next_sweep_ms = turn.now.mono_ms + SWEEP_PAUSE_MS;
        let extra_sweeps = std::mem::take(&mut self.active_expiry.new_ttls) / TTLS_PER_EXTRA_SWEEP;
        for _ in 0..=extra_sweeps.min(MAX_EXTRA_SWEEPS) {
            let Some(partition) = self.active_expiry.due_partitions.pop_front() else { break };
            // No separate edits: the event may just have rewritten one of these keys.
            if !self.jobs.is_busy(partition) {
                self.expire_keys(turn, &view, partition);
            }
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
        local: &Partition,
        now_ms: u64,
        synced_ms: impl Fn(&NodeId) -> Option<u64>,
    ) -> Option<(u64, Sweep)> {
        let replicas = view.replicas(local.id);
        // While this node catches up, another one coordinates the writes.
        if self.needs_incarnation
            || local.catch_up.may_be_stale
            || !local.is_whole()
            || view.coordinator(local.id) != Some(self.me.node)
            || local.stand_ins_with_data().any(|it| view.alive.contains(&it))
        {
            return None;
        }
        // With a majority, the TTLs of a late node that is back are on their way.
        let late_nodes = &self.active_expiry.late_nodes;
        if late_nodes.iter().any(|node| view.alive.contains(node))
            && 2 * view.alive.len() > view.members.current().count()
        {
            return None;
        }
        let mut others = replicas.all().filter(|node| *node != self.me.node && view.alive.contains(node));
        let until_ms = others.try_fold(now_ms, |until_ms, node| Some(until_ms.min(synced_ms(&node)?)))?;
        if replicas
            .all()
            .chain(local.stand_ins_with_data())
            .chain(late_nodes.iter().copied())
            .all(|node| view.alive.contains(&node))
        {
            return Some((until_ms, Sweep::AllOwnersSeen));
        }
        let grace_ms = self.settings.expiry_grace_ms;
        let reachable = replicas.serving.iter().filter(|it| view.alive.contains(it));
        let has_majority = reachable.count() >= usize::from(replicas.majority());
        (grace_ms > 0 && has_majority).then(|| (until_ms.saturating_sub(grace_ms), Sweep::AfterGrace))
    }

    /// The sweep that the clocks received from other replicas allow now, if a key is due by it.
    fn due_sweep(&self, view: &View, local: &Partition, now_ms: u64) -> Option<(u64, Sweep)> {
        let synced_ms = |node: &NodeId| {
            local.peers.get(node).filter(|_| local.has_caught_up_with(node)).map(|peer| peer.last_report_wall_ms)
        };
        self.sweep_limit(view, local, now_ms, synced_ms).filter(|(until_ms, _)| local.may_expire(*until_ms))
    }

    /// Queues a sweep that was waiting for a replica's clock.
    pub(super) fn queue_sweep_if_due(&mut self, turn: &TurnState<'_>, view: &View, partition: PartitionId) {
        let local = self.partitions.get(partition).filter(|local| local.may_expire(turn.now.wall_ms));
        if local.is_some_and(|local| self.due_sweep(view, local, turn.now.wall_ms).is_some()) {
            self.active_expiry.add(partition);
        }
    }

    /// Sweeps a few keys, or asks the other replicas for their clocks if only those are missing.
    fn expire_keys(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let Some(local) = self.partitions.get(partition) else { return };
        let now_ms = turn.now.wall_ms;
        let Some((until_ms, sweep)) = self.due_sweep(view, local, now_ms) else {
            let once_reported = self.sweep_limit(view, local, now_ms, |_| Some(now_ms));
            if once_reported.is_some_and(|(until_ms, _)| local.may_expire(until_ms)) {
                let me = self.me.node;
                for node in view.replicas(partition).all().filter(|node| *node != me && view.alive.contains(node)) {
                    self.send_clock(turn, view, partition, node, true);
                }
            }
            return;
        };
        assert!(until_ms <= now_ms, "a sweep removes no key before its TTL has passed");
        let env = self.env(turn.now);
        let procedures = Arc::clone(&self.procedures);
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
        let is_long = self.record_budget(turn, partition).and_then(|records| {
            self.transact_or_warn(turn, partition, |p, txn| {
                p.has_large_due_key(txn, (until_ms, KEYS_PER_SWEEP), records)
            })
        });
        if is_long == Some(true) {
            self.start_job(
                partition,
                (),
                move |(), p, txn| remove(p, txn),
                move |core, turn, (), swept| swept.into_iter().for_each(|it| core.send_sweep(turn, partition, it)),
            );
        } else {
            let swept = self.transact(turn, partition, remove);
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
                self.active_expiry.expired_keys += keys;
                if has_more {
                    self.active_expiry.add(partition);
                }
                self.send_unacknowledged(turn, partition, &changes);
            }
            Err(why) => {
                turn.out.push(Action::Alarm(format!("partition {partition}: cannot remove expired keys: {why:?}")))
            }
        }
    }
}
