//! A partition's clock and counts while it is in use: they are changed in place, and can be rolled back.
//!
//! Most writes only add a dot and count a key, and the write-ahead log has that as an event. After any other change it
//! gets the whole record.

use std::ops::Deref;

use smallvec::SmallVec;

use crate::id::Dot;
use crate::model::namespace::{KeysByNamespace, Namespace};
use crate::record::Meta;
use crate::vector_clock::Context;

#[derive(Clone, Debug)]
pub(in crate::partition) struct LiveMeta {
    meta: Meta,
    /// The dots that the transaction has added, as runs: the first dot and the last counter.
    added_dots: SmallVec<[(Dot, u64); 1]>,
    /// The counts before the transaction, if it has counted a key.
    old_counts: Option<(u64, KeysByNamespace)>,
    /// The state before the transaction's first change of another kind.
    old_meta: Option<Box<Meta>>,
}

impl Deref for LiveMeta {
    type Target = Meta;

    #[inline]
    fn deref(&self) -> &Meta {
        &self.meta
    }
}

impl LiveMeta {
    /// Wraps a stored record. Its dot counter belongs to an earlier incarnation.
    pub(in crate::partition) fn new(stored: Meta) -> Self {
        let meta = Meta { dot_counter_at_drop: 0, ..stored };
        Self { meta, added_dots: SmallVec::new(), old_counts: None, old_meta: None }
    }

    /// Starts counting the dots of a new incarnation.
    pub(in crate::partition) fn reset_dot_counter(&mut self) {
        self.meta.dot_counter_at_drop = 0;
    }

    #[inline]
    pub(in crate::partition) fn add_dot(&mut self, dot: Dot) {
        self.meta.clock.insert(dot);
        match self.added_dots.last_mut() {
            _ if self.old_meta.is_some() => {}
            Some((first, last)) if first.actor == dot.actor && *last + 1 == dot.counter => *last = dot.counter,
            _ => self.added_dots.push((dot, dot.counter)),
        }
    }

    /// Counts a key that has appeared, or has gone.
    pub(super) fn count_key(&mut self, namespace: Namespace, is_present: bool) {
        let Meta { live_keys, keys_by_namespace, .. } = &mut self.meta;
        if self.old_meta.is_none() {
            self.old_counts.get_or_insert_with(|| (*live_keys, keys_by_namespace.clone()));
        }
        *live_keys = if is_present { *live_keys + 1 } else { live_keys.saturating_sub(1) };
        keys_by_namespace.update(namespace, (!is_present, is_present));
    }

    /// Returns the record for any other change.
    pub(in crate::partition) fn edit(&mut self) -> &mut Meta {
        self.old_meta.get_or_insert_with(|| Box::new(self.meta.clone()));
        &mut self.meta
    }

    /// Keeps the changes. Returns whether the whole record must be logged.
    #[inline]
    pub(in crate::partition) fn commit(&mut self) -> bool {
        self.added_dots = SmallVec::new();
        self.old_counts = None;
        self.old_meta.take().is_some()
    }

    pub(in crate::partition) fn roll_back(&mut self) {
        if let Some(old) = self.old_meta.take() {
            self.meta = *old;
        }
        if let Some(old) = self.old_counts.take() {
            (self.meta.live_keys, self.meta.keys_by_namespace) = old;
        }
        let mut added = Context::new();
        for (first, counter) in std::mem::take(&mut self.added_dots) {
            added.insert_stretch(&first, &Dot { counter, ..first });
        }
        self.meta.clock = self.meta.clock.minus(&added);
    }
}
