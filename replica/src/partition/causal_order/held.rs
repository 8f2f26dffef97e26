//! Held deltas: those whose dependencies are not met wait in the store, in the order of their dots.
//!
//! A held delta may have been acknowledged. So it survives a restart, and is deleted only once it is applied.

use std::ops::ControlFlow;

use crate::error::StoreError;
use crate::id::{Dot, PartitionId};
use crate::message::Change;
use crate::partition::Partition;
use crate::partition::causal_order::dependencies::{previous_dot, with_previous_dot};
use crate::partition::causal_order::merge::Merged;
use crate::partition::causal_order::waiting::HeldDeltas;
use crate::record::{self, DotTable};
use crate::store::Txn;
use crate::vector_clock::Context;

/// The start of a held delta's record.
struct Head {
    last: Dot,
    dependencies: Context,
}

impl Head {
    /// Decodes the start of the record with this first dot, without its changes.
    fn of(first: &Dot, record: &[u8]) -> Option<Self> {
        let ((counter, dependencies), _) = postcard::take_from_bytes(record::check_version(record).ok()?).ok()?;
        Some(Self { last: Dot { counter, ..*first }, dependencies: with_previous_dot(&dependencies, first) })
    }
}

/// Visits each held delta with its first dot and size. A damaged one has no head.
fn scan_held(
    partition: PartitionId,
    txn: &Txn<'_>,
    mut visit: impl FnMut(Dot, Option<Head>, usize),
) -> Result<(), StoreError> {
    let prefix = DotTable::Held.prefix(partition);
    txn.scan(&prefix, &prefix, &mut |path, record| {
        DotTable::dot_in(path).into_iter().for_each(|first| visit(first, Head::of(&first, record), record.len()));
        ControlFlow::Continue(())
    })
}

impl HeldDeltas {
    pub(in crate::partition) fn load(partition: PartitionId, txn: &Txn<'_>) -> Result<Self, StoreError> {
        let mut held = Self::default();
        scan_held(partition, txn, |first, head, bytes| {
            held.dots.insert_stretch(&first, &head.map_or(first, |head| head.last));
            held.bytes += bytes as u64;
        })?;
        Ok(held)
    }
}

fn dots_between(first: &Dot, last: &Dot) -> Context {
    let mut dots = Context::new();
    dots.insert_stretch(first, last);
    dots
}

impl Partition {
    /// Returns whether the delta that begins with `first` must wait.
    pub(crate) fn must_hold(&self, dependencies: &Context, first: &Dot) -> bool {
        !self.are_met(dependencies, first) && !self.applies_on_arrival() && !self.meta.clock.contains(first)
    }

    pub(crate) fn held_bytes(&self) -> u64 {
        self.held.bytes
    }

    pub(crate) fn holds_delta(&self, dot: &Dot) -> bool {
        self.held.dots.contains(dot)
    }

    /// Stores a delta, unless it is held already.
    pub(crate) fn hold(&mut self, txn: &mut Txn<'_>, dependencies: &Context, changes: &[Change]) {
        let (Some(first), Some(last)) = (changes.first(), changes.last()) else { return };
        if changes.iter().any(|change| self.held.dots.contains(&change.dot)) {
            return;
        }
        let record = record::encode(&(last.dot.counter, dependencies, changes));
        self.held.dots.insert_stretch(&first.dot, &last.dot);
        self.held.bytes += record.len() as u64;
        txn.put(&DotTable::Held.record(self.id, &first.dot), &record);
    }

    /// Applies a delta, and remembers those of its dependencies that are not met.
    pub(crate) fn apply_ordered(
        &mut self,
        txn: &mut Txn<'_>,
        dependencies: Option<&Context>,
        changes: &[Change],
    ) -> Result<Merged, StoreError> {
        if self.applies_on_arrival()
            && let (Some(dependencies), Some(first)) = (dependencies, changes.first())
        {
            let is_new = !self.meta.clock.contains(&first.dot);
            if is_new && !self.are_met(dependencies, &first.dot) {
                self.add_dependencies(&with_previous_dot(dependencies, &first.dot));
            }
        }
        self.apply_delta(txn, changes)
    }

    /// Returns the first dot of a held delta that can be applied now, or deleted.
    pub(super) fn next_held(&mut self, txn: &Txn<'_>) -> Result<Option<Dot>, StoreError> {
        let mut unread = Vec::new();
        for (first, _) in self.held.dots.stretches() {
            let is_part_of_apply = self.waiting.apply_goal.as_ref().is_some_and(|goal| goal.contains(&first));
            if self.applies_on_arrival() || is_part_of_apply || self.meta.clock.contains(&first) {
                return Ok(Some(first));
            }
            match self.held.blocked.get(&first) {
                Some(dependencies) if self.unmet(dependencies).is_empty() => return Ok(Some(first)),
                None if previous_dot(&first).is_none_or(|dot| self.is_met(&dot)) => unread.push(first),
                _ => {}
            }
        }
        for first in unread {
            let record = txn.get(&DotTable::Held.record(self.id, &first))?;
            let dependencies = record.and_then(|record| Head::of(&first, &record)).map(|head| head.dependencies);
            match dependencies.filter(|dependencies| !self.unmet(dependencies).is_empty()) {
                Some(dependencies) => self.held.blocked.insert(first, dependencies),
                None => return Ok(Some(first)),
            };
        }
        Ok(None)
    }

    /// Applies and deletes a held delta, and returns its size too. One that is damaged is only deleted, and pulled again.
    pub(crate) fn apply_held(&mut self, txn: &mut Txn<'_>, first: &Dot) -> Result<(Option<Merged>, usize), StoreError> {
        let path = DotTable::Held.record(self.id, first);
        let record = txn.get(&path)?.unwrap_or_default();
        txn.remove(&path);
        let Ok((counter, dependencies, changes)) = record::decode::<(u64, Context, Vec<Change>)>(&record) else {
            self.abandon_transfers(txn);
            // The damaged record does not say which dots it had.
            self.held = HeldDeltas::load(self.id, txn)?;
            return Ok((None, record.len()));
        };
        txn.check_budget(changes.len() as u64)?;
        let merged = self.apply_ordered(txn, Some(&dependencies), &changes)?;
        // The summary is not rolled back, so it changes last.
        txn.check_budget(0)?;
        self.held.dots = self.held.dots.minus(&dots_between(first, &Dot { counter, ..*first }));
        self.held.bytes = self.held.bytes.saturating_sub(record.len() as u64);
        self.held.blocked.remove(first);
        Ok((Some(merged), record.len()))
    }

    /// Returns the first held deltas that have any of these events, each paired with its dependencies. Only a single delta may
    /// exceed `max_bytes`. Damaged ones are left out.
    pub(super) fn read_held(
        &self,
        txn: &Txn<'_>,
        events: &Context,
        max_bytes: usize,
    ) -> Result<Vec<(Context, Vec<Change>)>, StoreError> {
        let mut deltas = Vec::new();
        let Some((lowest, _)) = self.held.dots.intersection(events).stretches().next() else { return Ok(deltas) };
        let prefix = DotTable::Held.prefix(self.id);
        // The scan skips the earlier pages, unless the lowest event is in the middle of a delta.
        let lowest_path = DotTable::Held.record(self.id, &lowest);
        let start: &[u8] = if txn.get(&lowest_path)?.is_some() { &lowest_path } else { &prefix };
        let mut bytes = 0;
        txn.scan(&prefix, start, &mut |path, record| {
            let Ok(first) = DotTable::dot_in(path) else { return ControlFlow::Continue(()) };
            let dots = Head::of(&first, record).map(|head| dots_between(&first, &head.last));
            if dots.is_none_or(|dots| dots.intersection(events).is_empty()) {
                return ControlFlow::Continue(());
            }
            bytes += record.len();
            if bytes > max_bytes && !deltas.is_empty() {
                return ControlFlow::Break(());
            }
            if let Ok((_, dependencies, changes)) = record::decode::<(u64, Context, Vec<Change>)>(record) {
                deltas.push((dependencies, changes));
            }
            ControlFlow::Continue(())
        })?;
        Ok(deltas)
    }

    /// Returns the dependencies of the held deltas that have any of these events. O(held deltas).
    pub(super) fn dependencies_of_held(&self, txn: &Txn<'_>, events: &Context) -> Result<Context, StoreError> {
        let mut dependencies = Context::new();
        if self.held.dots.intersection(events).is_empty() {
            return Ok(dependencies);
        }
        scan_held(self.id, txn, |first, head, _| {
            if let Some(head) = head.filter(|head| !dots_between(&first, &head.last).intersection(events).is_empty()) {
                dependencies.insert_stretch(&Dot { counter: 1, ..first }, &head.last);
                dependencies.union(&head.dependencies);
            }
        })?;
        Ok(dependencies)
    }

    /// Returns the events that held deltas are known to need: their authors' earlier ones, and those read so far.
    pub(super) fn known_dependencies_of_held(&self) -> Context {
        let mut dependencies = Context::new();
        for (first, last) in self.held.dots.stretches() {
            dependencies.insert_stretch(&Dot { counter: 1, ..first }, &last);
        }
        self.held.blocked.values().for_each(|of_delta| dependencies.union(of_delta));
        dependencies
    }
}
