//! Tells a worker's core for how long this node and its peers were busy.

use replica::NodeId;
use tokio::time::Instant;

use crate::pipeline::worker::Worker;
use crate::pipeline::worker::ids::has_own_timeout;
use crate::pipeline::worker::shards::Shard;

impl Worker {
    /// Tells the core of this node's busy time. It must know before its next event, or it would take that time for a pause,
    /// and fail the requests that have waited.
    #[inline]
    pub(super) fn report_busy_time(&mut self) {
        if self.node.activity.busy_ms() != self.reported_busy_ms {
            self.report_busy_time_to(&mut self.shards.clone().lock(self.index));
        }
    }

    /// As [`Self::report_busy_time`], for a caller that has locked the shard.
    pub(super) fn report_busy_time_to(&mut self, shard: &mut Shard) {
        let activity = &self.node.activity;
        let total_ms = activity.busy_ms();
        let busy_ms = total_ms - std::mem::replace(&mut self.reported_busy_ms, total_ms);
        if busy_ms == 0 {
            return;
        }
        activity.note_progress();
        let awake = activity.awake();
        shard.core.note_awake(self.now_at(awake.start).mono_ms..self.now_at(awake.end).mono_ms);
        self.allow_busy_time(shard, self.node.id, busy_ms);
    }

    pub(crate) fn allow_busy_time(&mut self, shard: &mut Shard, node: NodeId, busy_ms: u64) {
        let now = self.now_at(Instant::now());
        let mut turn = shard.core.turn(now, &shard.disk.store, &mut self.actions);
        turn.allow_busy_time(node, busy_ms, &has_own_timeout);
    }
}
