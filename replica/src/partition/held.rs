//! Held deltas: those whose needs are not met wait in the store, in the order of their dots.
//!
//! A held delta may have been acknowledged. So it survives a restart, and is deleted only once it is applied.

use std::ops::ControlFlow;

use crate::context::Context;
use crate::error::StoreError;
use crate::id::{Dot, PartitionId};
use crate::message::Change;
use crate::partition::Partition;
use crate::partition::merge::Merged;
use crate::partition::needs::{previous_dot, with_previous_dot};
use crate::partition::waiting::HeldDeltas;
use crate::record::{self, DotTable};
use crate::store::Txn;

/// The first and last dot of a held delta, and its record.
type HeldRecord = (Dot, Dot, Vec<u8>);

impl HeldDeltas {
    pub(super) fn load(partition: PartitionId, txn: &Txn<'_>) -> Result<Self, StoreError> {
        let mut held = Self::default();
        txn.scan_uncached(&DotTable::Held.prefix(partition), &mut |path, record| {
            if let Ok((first, last)) = record::held_dots_in(path) {
                held.dots.insert_stretch(&first, &last);
                held.bytes += record.len() as u64;
            }
            ControlFlow::Continue(())
        })?;
        Ok(held)
    }
}

/// Decodes the needs in a held delta's record, without its changes.
fn needs_in(record: &[u8], first: &Dot) -> Option<Context> {
    let (needs, _) = postcard::take_from_bytes(record::check_version(record).ok()?).ok()?;
    Some(with_previous_dot(&needs, first))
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
        let record = record::encode(&(needs, changes));
        self.held.dots.insert_stretch(&first.dot, &last.dot);
        self.held.bytes += record.len() as u64;
        txn.put(record::held_delta(self.id, &first.dot, &last.dot), record);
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
            let needs = self.read_held(txn, &first)?.and_then(|(.., record)| needs_in(&record, &first));
            match needs.filter(|needs| !self.unmet(needs).is_empty()) {
                Some(needs) => self.held.blocked.insert(first, needs),
                None => return Ok(Some(first)),
            };
        }
        Ok(None)
    }

    fn read_held(&self, txn: &Txn<'_>, first: &Dot) -> Result<Option<HeldRecord>, StoreError> {
        let prefix = DotTable::Held.record(self.id, first);
        let mut found = None;
        txn.scan(&prefix, &prefix, &mut |path, record| {
            found = record::held_dots_in(path).ok().map(|(first, last)| (first, last, record.to_vec()));
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    /// Applies and deletes a held delta, and returns its size too. One that is damaged is only deleted, and pulled again.
    pub(crate) fn apply_held(&mut self, txn: &mut Txn<'_>, first: &Dot) -> Result<(Option<Merged>, usize), StoreError> {
        let (_, last, record) = self.read_held(txn, first)?.unwrap_or((*first, *first, Vec::new()));
        let merged = match record::decode::<(Context, Vec<Change>)>(&record) {
            Ok((needs, changes)) => {
                txn.check_budget(changes.len() as u64)?;
                Some(self.apply_ordered(txn, Some(&needs), &changes)?)
            }
            Err(_) => {
                self.abandon_transfers(txn);
                None
            }
        };
        // The summary is not rolled back, so it changes last.
        txn.check_budget(0)?;
        txn.remove(record::held_delta(self.id, first, &last));
        self.held.dots = self.held.dots.minus(&dots_between(first, &last));
        self.held.bytes = self.held.bytes.saturating_sub(record.len() as u64);
        self.held.blocked.remove(first);
        Ok((merged, record.len()))
    }

    /// Returns the needs of the held deltas that have any of these events. O(held deltas).
    pub(super) fn needs_of_held(&self, txn: &Txn<'_>, events: &Context) -> Result<Context, StoreError> {
        let mut needs = Context::new();
        if self.held.dots.intersection(events).is_empty() {
            return Ok(needs);
        }
        txn.scan_uncached(&DotTable::Held.prefix(self.id), &mut |path, record| {
            if let Ok((first, last)) = record::held_dots_in(path)
                && !dots_between(&first, &last).intersection(events).is_empty()
            {
                needs.insert_stretch(&first, &last);
                needs_in(record, &first).iter().for_each(|of_delta| needs.union(of_delta));
            }
            ControlFlow::Continue(())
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
