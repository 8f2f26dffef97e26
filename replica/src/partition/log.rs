//! The log: what each event touched, until every replica has the event.
//!
//! While an owner is away nothing becomes stable, and the log grows. Once it is too large, what only those lack who are
//! furthest behind is forgotten: when they are back, their clocks do not cover what is not logged any more, and the
//! partition is streamed to them (`sync.rs`). Nothing else relies on the log: cells say themselves what they have seen.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use crate::context::Context;
use crate::error::StoreError;
use crate::id::{Dot, NodeId};
use crate::model::place::Place;
use crate::partition::Partition;
use crate::record::{self, DotTable};
use crate::store::Txn;

/// Beyond this many records per step, the rest is left to the next.
pub(super) const PRUNED_AT_ONCE: usize = 4_096;
/// What every replica has goes when it is so much, or all: to look for a few events costs as much as to look for many.
const PRUNED_FROM_EVENTS: u64 = 32;
/// So many records of a log that was there at the start are counted per round.
const COUNTED_AT_ONCE: usize = 4_096;
/// Of so many events that were logged last it is known without a look at the store that they are there.
const LATEST_EVENTS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Log {
    /// How large it is, as far as it has been counted.
    bytes: u64,
    /// Up to where what was there at the start has been counted.
    counted: Counted,
    /// What is not logged any more although not every replica had it when it was forgotten.
    forgotten: Context,
    /// What every replica has, and may still be logged.
    stale: Context,
    /// What was logged last and is there still, with the bytes of its place.
    latest: VecDeque<(Dot, usize)>,
}

/// How much of the log that was there at the start has been counted.
#[derive(Debug, Default)]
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
    /// Is this record counted, or does the count come to it yet?
    fn has_counted(&self, path: &[u8]) -> bool {
        match &self.counted {
            Counted::Nothing => false,
            Counted::UpTo(last) => path <= last.as_slice(),
            Counted::All => true,
        }
    }

    /// What a record counts for.
    fn counted_bytes(&self, path: &[u8], place_bytes: usize) -> u64 {
        if self.has_counted(path) { (path.len() + place_bytes) as u64 } else { 0 }
    }

    /// Is anything logged, perhaps, that every replica has?
    pub(super) fn has_stale(&self) -> bool {
        !self.stale.is_empty()
    }

    /// Every replica has this as well, and so all of that.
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

    /// How large the log is, as far as it has been counted.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log.bytes
    }

    pub(crate) fn is_log_counted_in_part(&self) -> bool {
        !matches!(self.log.counted, Counted::All)
    }

    /// Counts some of what was there at the start: a log may be large by then, and clients wait.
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

    /// Forgets what every replica has, if that is worth while.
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

    /// Forgets what all have but those that are furthest behind, and those that have to be streamed the partition
    /// anyway.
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

    /// Removes these events, or the first of them; says which.
    fn prune_log(&mut self, txn: &mut Txn<'_>, events: &Context) -> Result<Context, StoreError> {
        let latest: Context = self.log.latest.iter().map(|(dot, _)| *dot).filter(|dot| events.contains(dot)).collect();
        // First what may fail.
        let mut pruned = self.prune_earlier(txn, &events.minus(&latest))?;
        self.prune_latest(txn, &latest);
        pruned.union(&latest);
        Ok(pruned)
    }

    /// While all owners answer these are all, and nothing is read.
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
