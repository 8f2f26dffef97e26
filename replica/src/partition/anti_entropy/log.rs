//! The log: maps each event to the place it touched, until every replica has the event.
//!
//! While an owner is away nothing becomes stable, and the log grows. Over the size limit, it drops the entries that
//! only the replicas furthest behind still need. Those replicas are streamed the partition when they return
//! (`sync.rs`). Nothing else depends on the log, since cells have their own causal context.
//!
//! Most entries are deleted within seconds. So new ones stay in [buffers](chunks), and become records only at a checkpoint or
//! when those are over their limit. After a crash, the write-ahead log has them.

mod chunks;

use std::ops::{ControlFlow, RangeInclusive};

use crate::error::StoreError;
use crate::id::{Dot, NodeId, PartitionId};
use crate::model::place::PlaceRef;
use crate::partition::Partition;
use crate::partition::anti_entropy::log::chunks::Buffered;
use crate::record::DotTable;
use crate::store::{Table, Txn, Visit};
use crate::vector_clock::Context;

/// A step deletes or measures this many records, plus as many as the tick has added, so it keeps pace with writes.
const RECORDS_PER_STEP: usize = 4_096;
/// Caps a step after a huge write, because requests wait for it.
const MAX_RECORDS_PER_STEP: usize = 65_536;
/// Stable entries are deleted once there are this many, or all are stable. A scan costs the same for few as for many.
const MIN_EVENTS_TO_PRUNE: u64 = 32;

#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct DotLog {
    /// The size of the log's records, as far as `measure_progress` has got.
    measured_bytes: u64,
    /// How much of the log that existed at startup has been added to `measured_bytes`.
    measure_progress: Measured,
    /// Dots dropped from the log before every replica had them.
    truncated_dots: Context,
    /// Dots that every replica has on disk, and whose log records may still exist.
    prunable_dots: Context,
    /// The entries that have no record yet.
    pub(in crate::partition) buffered: Buffered,
    /// The number of entries that have become records since the last tick.
    recent_records: usize,
}

/// Progress in measuring the log that existed at the start.
#[derive(Clone, Debug, Default)]
enum Measured {
    /// Nothing.
    #[default]
    Nothing,
    /// Everything up to this record.
    UpTo(Vec<u8>),
    /// Everything.
    All,
}

impl DotLog {
    /// Forgets all that it knows of the records.
    pub(in crate::partition) fn forget_records(&mut self) {
        *self = Self { buffered: std::mem::take(&mut self.buffered), ..Self::default() };
    }

    /// If the newest buffer is full, passes the records of the entries over the limit to `put`.
    #[inline]
    pub(in crate::partition) fn limit_buffers(&mut self, partition: PartitionId, put: impl FnMut(&[u8], &[u8])) {
        if self.buffered.is_newest_full() {
            self.store_buffers(partition, self.buffered.max_chunk_bytes, put);
        }
    }

    /// Passes the path and value of the oldest entries' records to `put`, until at most `kept_bytes` are buffered.
    pub(in crate::partition) fn store_buffers(
        &mut self,
        partition: PartitionId,
        kept_bytes: usize,
        mut put: impl FnMut(&[u8], &[u8]),
    ) {
        let mut buffered = std::mem::take(&mut self.buffered);
        buffered.shrink_to(kept_bytes, |dot, place| {
            let path = DotTable::Log.record(partition, &dot);
            self.measured_bytes += self.measured_size(&path, place.len());
            self.recent_records += 1;
            put(&path, place);
        });
        self.buffered = buffered;
    }

    fn step_limit(&self) -> usize {
        (RECORDS_PER_STEP + self.recent_records).min(MAX_RECORDS_PER_STEP)
    }

    /// Returns whether the measurement has passed this record.
    fn is_measured(&self, path: &[u8]) -> bool {
        match &self.measure_progress {
            Measured::Nothing => false,
            Measured::UpTo(last) => path <= last.as_slice(),
            Measured::All => true,
        }
    }

    /// Returns a record's contribution to the measured size.
    fn measured_size(&self, path: &[u8], place_bytes: usize) -> u64 {
        if self.is_measured(path) { (path.len() + place_bytes) as u64 } else { 0 }
    }

    /// Returns whether stable events may still be logged.
    pub(in crate::partition) fn has_prunable(&self) -> bool {
        !self.prunable_dots.is_empty()
    }

    /// Records that the events in `fresh` have become stable. `stable` is the whole stable set.
    pub(in crate::partition) fn mark_stable(&mut self, fresh: &Context, stable: &Context) {
        self.prunable_dots.union(fresh);
        if stable.covers(&self.truncated_dots) {
            self.truncated_dots = Context::new();
        }
    }
}

impl Partition {
    /// Logs the place that an event touched.
    #[inline]
    pub(in crate::partition) fn log(&mut self, txn: &mut Txn<'_>, dot: &Dot, place: PlaceRef<'_>) {
        txn.log_dot(self.id, *dot, self.log.buffered.push(dot, place));
    }

    pub(crate) fn has_buffered_log(&self) -> bool {
        self.log.buffered.bytes() > 0
    }

    /// Sets the size of the full buffers that the log keeps.
    pub(crate) fn limit_log_buffers(&mut self, bytes: usize) {
        self.log.buffered.max_chunk_bytes = bytes;
    }

    /// Makes records of about `step_bytes` of the log's buffers, if they have more. Returns whether it did.
    pub(crate) fn store_some_log_buffers(&mut self, table: &mut Table, step_bytes: usize) -> bool {
        let Some(kept_bytes) = self.log.buffered.chunk_bytes().checked_sub(step_bytes.max(1)) else { return false };
        // New writes must not refill them, or the checkpoint might never take the partition.
        self.limit_log_buffers(kept_bytes);
        self.log.store_buffers(self.id, kept_bytes, |path, place| table.put_derived(path, place));
        true
    }

    /// Returns the size of the log, as far as it has been measured.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log.measured_bytes + self.log.buffered.bytes() as u64
    }

    /// Returns whether more than one step may be left to prune or to measure.
    pub(crate) fn has_log_backlog(&self) -> bool {
        self.log.prunable_dots.len() > RECORDS_PER_STEP as u64 || matches!(self.log.measure_progress, Measured::UpTo(_))
    }

    /// Starts the next tick's count of new log records.
    pub(crate) fn reset_pruning_pace(&mut self) {
        self.log.recent_records = 0;
    }

    pub(crate) fn is_measuring_log(&self) -> bool {
        !matches!(self.log.measure_progress, Measured::All)
    }

    /// Measures a part of the log that existed at the start. Measuring a large log at once would stall clients.
    pub(crate) fn measure_log(&mut self, txn: &Txn<'_>) -> Result<(), StoreError> {
        let table = DotTable::Log.prefix(self.id);
        let start = match &self.log.measure_progress {
            Measured::All => return Ok(()),
            Measured::Nothing => table.clone(),
            Measured::UpTo(last) => [last.as_slice(), &[0]].concat(),
        };
        let mut bytes = 0;
        let mut records = 0;
        let mut last = None;
        let limit = self.log.step_limit();
        txn.scan(&table, &start, &mut |path, place| {
            bytes += (path.len() + place.len()) as u64;
            records += 1;
            last = Some(path.to_vec());
            if records < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        self.log.measured_bytes += bytes;
        self.log.measure_progress = match last {
            Some(last) if records == limit => Measured::UpTo(last),
            _ => Measured::All,
        };
        Ok(())
    }

    /// Deletes stable entries, if there are enough of them.
    pub(crate) fn prune_stable(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        let is_due =
            self.log.prunable_dots.len() >= MIN_EVENTS_TO_PRUNE || self.stability.stable().covers(&self.meta.clock);
        if is_due { self.prune_all_stable(txn) } else { Ok(()) }
    }

    fn prune_all_stable(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        // Requests wait behind the slices of a catch-up already, so the pruning follows it.
        if self.log.has_prunable() && !self.is_applying_atomically() {
            let pruned = self.prune_log(txn, &self.log.prunable_dots.clone())?;
            self.log.prunable_dots = self.log.prunable_dots.minus(&pruned);
        }
        Ok(())
    }

    /// Deletes the entries needed only by the replicas furthest behind, or by those that must be streamed anyway.
    pub(crate) fn truncate_log(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        self.prune_all_stable(txn)?;
        let served = |node: &NodeId| {
            let clock = &self.peers.get(node)?.clock;
            clock.covers(&self.log.truncated_dots).then_some(clock)
        };
        let mut clocks: Vec<&Context> = self.cluster.other_replicas.iter().filter_map(served).collect();
        clocks.sort_by_key(|clock| self.meta.clock.minus(clock).len());
        let is_all_logged = self.log.truncated_dots.is_empty() && clocks.len() == self.cluster.other_replicas.len();
        let kept_for = if is_all_logged { clocks.len().saturating_sub(1) } else { clocks.len() };
        let mut gone = self.stability.stable().clone();
        gone.union(&self.log.truncated_dots);
        let common = |clocks: &[&Context]| clocks.iter().fold(self.meta.clock.clone(), |cut, it| cut.intersection(it));
        // Replicas that are equally far behind are cut off together.
        let mut candidates = (0..=kept_for).rev().map(|kept| common(&clocks[..kept]).minus(&gone));
        let truncated = candidates.find(|cut| !cut.is_empty()).unwrap_or_default();
        let pruned = self.prune_log(txn, &truncated)?;
        self.log.truncated_dots.union(&pruned);
        Ok(())
    }

    /// Deletes the entries of these events, up to a limit, and returns the events deleted.
    fn prune_log(&mut self, txn: &mut Txn<'_>, events: &Context) -> Result<Context, StoreError> {
        let mut pruned = self.log.buffered.remove(events);
        if self.log.measured_bytes == 0 && !self.is_measuring_log() {
            return Ok(events.clone());
        }
        pruned.union(&self.prune_records(txn, &events.minus(&pruned))?);
        Ok(pruned)
    }

    /// Reads one span for each node, not for each interval. After a catch-up the events have thousands of intervals, and a
    /// scan for each would pass the same deleted records again and again.
    fn prune_records(&mut self, txn: &mut Txn<'_>, events: &Context) -> Result<Context, StoreError> {
        let mut records_left = self.log.step_limit();
        let mut done = Context::new();
        let mut paths = Vec::new();
        let mut bytes = 0;
        let intervals: Vec<(Dot, Dot)> = events.stretches().collect();
        for of_node in intervals.chunk_by(|(one, _), (other, _)| one.actor.node == other.actor.node) {
            let (first, _) = of_node[0];
            let (_, mut read_upto) = of_node[of_node.len() - 1];
            let mut records = Vec::new();
            self.scan_log(txn, first..=read_upto, &mut |path, place| {
                records.push((path.to_vec(), place.len()));
                if records.len() < records_left { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            records_left -= records.len();
            if records_left == 0
                && let Some((last_path, _)) = records.last()
            {
                read_upto = DotTable::dot_in(last_path)?;
            }
            for (path, place_bytes) in records {
                if events.contains(&DotTable::dot_in(&path)?) {
                    bytes += self.log.measured_size(&path, place_bytes);
                    paths.push(path);
                }
            }
            for (first, last) in of_node.iter().take_while(|(first, _)| *first <= read_upto) {
                done.insert_stretch(first, last.min(&read_upto));
            }
            if records_left == 0 {
                break;
            }
        }
        self.log.measured_bytes = self.log.measured_bytes.saturating_sub(bytes);
        paths.iter().for_each(|path| txn.edit_derived(path, None));
        Ok(done)
    }

    /// Visits the log's records of an interval of one node's dots, and does not search beyond it.
    pub(super) fn scan_log(
        &self,
        txn: &Txn<'_>,
        dots: RangeInclusive<Dot>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let first = DotTable::Log.record(self.id, dots.start());
        let mut end = DotTable::Log.record(self.id, dots.end());
        end.push(0);
        txn.scan_between(&DotTable::Log.prefix(self.id), &first[..]..&end[..], visit)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use uuid::Uuid;

    use super::RECORDS_PER_STEP;
    use crate::id::{Actor, Dot, Incarnation, NodeId, PartitionId};
    use crate::partition::Partition;
    use crate::record::DotTable;
    use crate::store::counting::CountingStore;
    use crate::store::{Table, Txn};
    use crate::vector_clock::Context;

    fn dot(node: u128, counter: u64) -> Dot {
        Dot { actor: Actor { node: NodeId(Uuid::from_u128(node)), incarnation: Incarnation(1) }, counter }
    }

    #[test]
    fn pruning_scattered_events_passes_each_record_a_few_times_and_keeps_the_others() {
        const EVENTS: u64 = 3 * RECORDS_PER_STEP as u64;
        let id = PartitionId::new(3).unwrap();
        let dots = || [1, 2].into_iter().flat_map(|node| (1..=EVENTS).map(move |counter| dot(node, counter)));
        let mut store = CountingStore::default();
        let mut table = RefCell::new(Table::new([id]));
        let mut partition = Partition::load(id, dot(1, 1).actor, crate::Settings::default().limits(), &store).unwrap();
        let mut txn = Txn::new(&store, &table);
        dots().for_each(|dot| txn.put(&DotTable::Log.record(id, &dot), b"place"));
        txn.commit();
        table.get_mut().take_dirty(id, &mut |change| store.records.change(change));
        table.get_mut().end_checkpoint();
        table.get_mut().forget(id);

        let mut txn = Txn::new(&store, &table);
        let is_logged = |txn: &Txn<'_>, dot: &Dot| txn.get(&DotTable::Log.record(id, dot)).unwrap().is_some();
        // The second round has an interval for each event, between records that the first has deleted.
        for remainder in [0, 1] {
            let mut events = Context::new();
            dots().filter(|dot| dot.counter % 3 == remainder).for_each(|dot| _ = events.insert(dot));
            while !events.is_empty() {
                let done = partition.prune_records(&mut txn, &events).unwrap();
                assert!(!done.is_empty() && events.covers(&done));
                events = events.minus(&done);
            }
        }
        assert!(dots().all(|dot| is_logged(&txn, &dot) == (dot.counter % 3 == 2)));
        assert!(store.passed.get() < 3 * dots().count(), "{}", store.passed.get());

        // No record follows these events but those that are deleted.
        dots().for_each(|dot| txn.edit_derived(&DotTable::Log.record(id, &dot), None));
        let mut events = Context::new();
        (1..=200).for_each(|step| _ = events.insert(dot(1, 2 * step)));
        store.passed.set(0);
        assert_eq!(partition.prune_records(&mut txn, &events), Ok(events));
        assert!(store.passed.get() <= 400, "{}", store.passed.get());
    }
}
