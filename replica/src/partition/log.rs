//! The log: maps each event to the place it touched, until every replica has the event.
//!
//! While an owner is away nothing becomes stable, and the log grows. Over the size limit, it drops the entries that
//! only the replicas furthest behind still need. Those replicas are streamed the partition when they return
//! (`sync.rs`). Nothing else depends on the log, since cells have their own causal context.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use crate::context::Context;
use crate::error::StoreError;
use crate::id::{Dot, NodeId};
use crate::model::place::Place;
use crate::partition::Partition;
use crate::record::{self, DotTable};
use crate::store::Txn;

/// The most records that one step deletes.
pub(super) const PRUNED_AT_ONCE: usize = 4_096;
/// Stable entries are deleted once there are this many, or all are stable. A scan costs the same for few as for many.
const PRUNED_FROM_EVENTS: u64 = 32;
/// The number of records from before the start that are measured per round.
const COUNTED_AT_ONCE: usize = 4_096;
/// The number of recent entries tracked in memory, so that they can be deleted without a scan.
const LATEST_EVENTS: usize = 256;

#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    /// The size of the records measured so far.
    bytes: u64,
    /// Progress in measuring the records from before the start.
    counted: Counted,
    /// Events dropped from the log before every replica had them.
    forgotten: Context,
    /// Stable events that may still be logged.
    stale: Context,
    /// The most recent entries, each with the encoded size of its place.
    latest: VecDeque<(Dot, usize)>,
}

/// Progress in measuring the log that existed at the start.
#[derive(Clone, Debug, Default)]
enum Counted {
    /// Nothing.
    #[default]
    Nothing,
    /// Everything up to this record.
    UpTo(Vec<u8>),
    /// Everything.
    All,
}

impl Log {
    /// Returns whether the measurement has passed this record.
    fn has_counted(&self, path: &[u8]) -> bool {
        match &self.counted {
            Counted::Nothing => false,
            Counted::UpTo(last) => path <= last.as_slice(),
            Counted::All => true,
        }
    }

    /// Returns a record's contribution to the measured size.
    fn counted_bytes(&self, path: &[u8], place_bytes: usize) -> u64 {
        if self.has_counted(path) { (path.len() + place_bytes) as u64 } else { 0 }
    }

    /// Returns whether stable events may still be logged.
    pub(super) fn has_stale(&self) -> bool {
        !self.stale.is_empty()
    }

    /// Records that the events in `fresh` have become stable. `stable` is the whole stable set.
    pub(super) fn is_stable(&mut self, fresh: &Context, stable: &Context) {
        self.stale.union(fresh);
        if stable.covers(&self.forgotten) {
            self.forgotten = Context::new();
        }
    }
}

impl Partition {
    /// Logs what an event touched.
    pub(super) fn log(&mut self, txn: &mut Txn<'_>, dot: Dot, place: &Place) {
        let (path, place) = (DotTable::Log.record(self.id, &dot), record::encode(place));
        self.log.bytes += self.log.counted_bytes(&path, place.len());
        if self.log.latest.len() == LATEST_EVENTS {
            self.log.latest.pop_front();
        }
        self.log.latest.push_back((dot, place.len()));
        txn.put(path, place);
    }

    /// Returns the size of the log, as far as it has been measured.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log.bytes
    }

    pub(crate) fn is_log_counted_in_part(&self) -> bool {
        !matches!(self.log.counted, Counted::All)
    }

    /// Measures a part of the log that existed at the start. Measuring a large log at once would stall clients.
    pub(crate) fn count_log(&mut self, txn: &Txn<'_>) -> Result<(), StoreError> {
        let table = DotTable::Log.all(self.id);
        let start = match &self.log.counted {
            Counted::All => return Ok(()),
            Counted::Nothing => table.clone(),
            Counted::UpTo(last) => [last.as_slice(), &[0]].concat(),
        };
        let (mut bytes, mut records, mut last) = (0, 0, None);
        txn.scan(&table, &start, &mut |path, place| {
            bytes += (path.len() + place.len()) as u64;
            records += 1;
            last = Some(path.to_vec());
            if records < COUNTED_AT_ONCE { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        self.log.bytes += bytes;
        self.log.counted = match last {
            Some(last) if records == COUNTED_AT_ONCE => Counted::UpTo(last),
            _ => Counted::All,
        };
        Ok(())
    }

    /// Deletes stable entries, if there are enough of them.
    pub(super) fn prune_stale(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        let is_much = self.log.stale.len() >= PRUNED_FROM_EVENTS || self.stability.stable().covers(&self.meta.clock);
        if is_much { self.prune_all_stale(txn) } else { Ok(()) }
    }

    fn prune_all_stale(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        if self.log.has_stale() {
            let pruned = self.prune_log(txn, &self.log.stale.clone())?;
            self.log.stale = self.log.stale.minus(&pruned);
        }
        Ok(())
    }

    /// Deletes the entries needed only by the replicas furthest behind, or by those that must be streamed anyway.
    pub(crate) fn forget_log(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        self.prune_all_stale(txn)?;
        let served = |node: &NodeId| {
            let clock = &self.peers.get(node)?.clock;
            clock.covers(&self.log.forgotten).then_some(clock)
        };
        let mut clocks: Vec<&Context> = self.others.iter().filter_map(served).collect();
        clocks.sort_by_key(|clock| self.meta.clock.minus(clock).len());
        let is_all_logged = self.log.forgotten.is_empty() && clocks.len() == self.others.len();
        let kept_for = if is_all_logged { clocks.len().saturating_sub(1) } else { clocks.len() };
        let mut gone = self.stability.stable().clone();
        gone.union(&self.log.forgotten);
        let cut = |clocks: &[&Context]| clocks.iter().fold(self.meta.clock.clone(), |cut, it| cut.intersection(it));
        // Those that are equally far behind are given up together.
        let mut cuts = (0..=kept_for).rev().map(|kept| cut(&clocks[..kept]).minus(&gone));
        let forgotten = cuts.find(|cut| !cut.is_empty()).unwrap_or_default();
        let pruned = self.prune_log(txn, &forgotten)?;
        self.log.forgotten.union(&pruned);
        Ok(())
    }

    /// Deletes the entries of these events, up to a limit, and returns the events deleted.
    fn prune_log(&mut self, txn: &mut Txn<'_>, events: &Context) -> Result<Context, StoreError> {
        if self.log.bytes == 0 && !self.is_log_counted_in_part() && self.is_alone() {
            return Ok(events.clone());
        }
        let latest: Context = self.log.latest.iter().map(|(dot, _)| *dot).filter(|dot| events.contains(dot)).collect();
        // The fallible part goes first.
        let mut pruned = self.prune_earlier(txn, &events.minus(&latest))?;
        self.prune_latest(txn, &latest);
        pruned.union(&latest);
        Ok(pruned)
    }

    /// Deletes recent entries without reading the store. While all owners are reachable there are no others.
    fn prune_latest(&mut self, txn: &mut Txn<'_>, events: &Context) {
        for (dot, place_bytes) in std::mem::take(&mut self.log.latest) {
            if events.contains(&dot) {
                let path = DotTable::Log.record(self.id, &dot);
                self.log.bytes = self.log.bytes.saturating_sub(self.log.counted_bytes(&path, place_bytes));
                txn.remove(path);
            } else {
                self.log.latest.push_back((dot, place_bytes));
            }
        }
    }

    fn prune_earlier(&mut self, txn: &mut Txn<'_>, events: &Context) -> Result<Context, StoreError> {
        let (mut paths, mut done, mut bytes) = (Vec::new(), Context::new(), 0);
        for (first_dot, last_dot) in events.stretches() {
            let [first, last] = [&first_dot, &last_dot].map(|dot| DotTable::Log.record(self.id, dot));
            let mut last_pruned = None;
            txn.scan(&DotTable::Log.all(self.id), &first, &mut |key, place| {
                if key > last.as_slice() {
                    return ControlFlow::Break(());
                }
                if paths.len() == PRUNED_AT_ONCE {
                    last_pruned = paths.last().cloned();
                    return ControlFlow::Break(());
                }
                bytes += self.log.counted_bytes(key, place.len());
                paths.push(key.to_vec());
                ControlFlow::Continue(())
            })?;
            match last_pruned {
                None => drop(done.insert_stretch(&first_dot, &last_dot)),
                Some(path) => {
                    let upto = DotTable::dot_in(&path)?;
                    done.insert_stretch(&first_dot, &upto);
                    break;
                }
            }
        }
        self.log.bytes = self.log.bytes.saturating_sub(bytes);
        paths.into_iter().for_each(|path| txn.remove(path));
        Ok(done)
    }
}
