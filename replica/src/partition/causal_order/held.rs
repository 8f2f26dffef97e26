//! Held deltas: those whose needs are not met wait in the store, in the order of their dots.
//!
//! A held delta may have been acknowledged. So it survives a restart, and is deleted only once it is applied.

use std::ops::ControlFlow;

use crate::error::StoreError;
use crate::id::{Dot, PartitionId};
use crate::message::Change;
use crate::partition::Partition;
use crate::partition::causal_order::merge::Merged;
use crate::partition::causal_order::needs::{previous_dot, with_previous_dot};
use crate::partition::causal_order::waiting::HeldDeltas;
use crate::record::{self, DotTable};
use crate::store::Txn;
use crate::vector_clock::Context;

/// The start of a held delta's record.
struct Head {
    last: Dot,
    needs: Context,
}

impl Head {
    /// Decodes the start of the record with this first dot, without its changes.
    fn of(first: &Dot, record: &[u8]) -> Option<Self> {
        let ((counter, needs), _) = postcard::take_from_bytes(record::check_version(record).ok()?).ok()?;
        Some(Self { last: Dot { counter, ..*first }, needs: with_previous_dot(&needs, first) })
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
    pub(crate) fn must_hold(&self, needs: &Context, first: &Dot) -> bool {
        !self.are_met(needs, first) && !self.is_eager() && !self.meta.clock.contains(first)
    }

    pub(crate) fn held_bytes(&self) -> u64 {
        self.held.bytes
    }

    pub(crate) fn holds_delta(&self, dot: &Dot) -> bool {
        self.held.dots.contains(dot)
    }

    /// Stores a delta, unless it is held already.
    pub(crate) fn hold(&mut self, txn: &mut Txn<'_>, needs: &Context, changes: &[Change]) {
        let (Some(first), Some(last)) = (changes.first(), changes.last()) else { return };
        if changes.iter().any(|change| self.held.dots.contains(&change.dot)) {
            return;
        }
        let record = record::encode(&(last.dot.counter, needs, changes));
        self.held.dots.insert_stretch(&first.dot, &last.dot);
        self.held.bytes += record.len() as u64;
        txn.put(&DotTable::Held.record(self.id, &first.dot), &record);
    }

    /// Applies a delta, and remembers those of its needs that are not met.
    pub(crate) fn apply_ordered(
        &mut self,
        txn: &mut Txn<'_>,
        needs: Option<&Context>,
        changes: &[Change],
    ) -> Result<Merged, StoreError> {
        if let (Some(needs), Some(first)) = (needs, changes.first())
            && self.is_eager()
            && !self.are_met(needs, &first.dot)
            && !self.meta.clock.contains(&first.dot)
        {
            self.add_needs(&with_previous_dot(needs, &first.dot));
        }
        self.apply_delta(txn, changes)
    }

    /// Returns the first dot of a held delta that can be applied now, or deleted.
    pub(super) fn next_held(&mut self, txn: &Txn<'_>) -> Result<Option<Dot>, StoreError> {
        let mut unread = Vec::new();
        for (first, _) in self.held.dots.stretches() {
            let is_in_step = self.waiting.step_goal.as_ref().is_some_and(|goal| goal.contains(&first));
            if self.is_eager() || is_in_step || self.meta.clock.contains(&first) {
                return Ok(Some(first));
            }
            match self.held.blocked.get(&first) {
                Some(needs) if self.unmet(needs).is_empty() => return Ok(Some(first)),
                None if previous_dot(&first).is_none_or(|dot| self.is_met(&dot)) => unread.push(first),
                _ => {}
            }
        }
        for first in unread {
            let record = txn.get(&DotTable::Held.record(self.id, &first))?;
            let needs = record.and_then(|record| Head::of(&first, &record)).map(|head| head.needs);
            match needs.filter(|needs| !self.unmet(needs).is_empty()) {
                Some(needs) => self.held.blocked.insert(first, needs),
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
        let Ok((counter, needs, changes)) = record::decode::<(u64, Context, Vec<Change>)>(&record) else {
            self.abandon_transfers(txn);
            // The damaged record does not say which dots it had.
            self.held = HeldDeltas::load(self.id, txn)?;
            return Ok((None, record.len()));
        };
        txn.check_budget(changes.len() as u64)?;
        let merged = self.apply_ordered(txn, Some(&needs), &changes)?;
        // The summary is not rolled back, so it changes last.
        txn.check_budget(0)?;
        self.held.dots = self.held.dots.minus(&dots_between(first, &Dot { counter, ..*first }));
        self.held.bytes = self.held.bytes.saturating_sub(record.len() as u64);
        self.held.blocked.remove(first);
        Ok((Some(merged), record.len()))
    }

    /// Returns the first held deltas that have any of these events, each paired with its needs. Only a single delta may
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
            if let Ok((_, needs, changes)) = record::decode::<(u64, Context, Vec<Change>)>(record) {
                deltas.push((needs, changes));
            }
            ControlFlow::Continue(())
        })?;
        Ok(deltas)
    }

    /// Returns the needs of the held deltas that have any of these events. O(held deltas).
    pub(super) fn needs_of_held(&self, txn: &Txn<'_>, events: &Context) -> Result<Context, StoreError> {
        let mut needs = Context::new();
        if self.held.dots.intersection(events).is_empty() {
            return Ok(needs);
        }
        scan_held(self.id, txn, |first, head, _| {
            if let Some(head) = head.filter(|head| !dots_between(&first, &head.last).intersection(events).is_empty()) {
                needs.insert_stretch(&Dot { counter: 1, ..first }, &head.last);
                needs.union(&head.needs);
            }
        })?;
        Ok(needs)
    }

    /// Returns the events that held deltas are known to need: their authors' earlier ones, and those read so far.
    pub(super) fn known_needs_of_held(&self) -> Context {
        let mut needs = Context::new();
        for (first, last) in self.held.dots.stretches() {
            needs.insert_stretch(&Dot { counter: 1, ..first }, &last);
        }
        self.held.blocked.values().for_each(|of_delta| needs.union(of_delta));
        needs
    }
}
