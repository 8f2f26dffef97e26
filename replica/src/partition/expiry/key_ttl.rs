//! Writes to the TTL cell of a key: setting a TTL, keeping it through other writes, and removing what has expired.

use crdt::rules::{Label, NEVER, number};
use crdt::{Content, Hlc, reading};

use crate::error::StoreError;
use crate::id::{Actor, Dot, Entry};
use crate::model::place::{CellId, CellKind, Place};
use crate::partition::Partition;
use crate::partition::expiry::hide::{Expired, Ttls};
use crate::partition::records::open::OpenKey;
use crate::partition::write::notes::Noted;
use crate::partition::write::pending::{PendingWrite, Put, Sweep};
use crate::store::Txn;
use crate::vector_clock::Context;

/// Selects entries of a TTL cell by their labels.
type LabelFilter<'f> = &'f dyn Fn(&[Label<Actor>]) -> bool;

/// The state of a key before a write, after its expired entries were removed.
pub(in crate::partition) struct TtlSnapshot {
    is_present: bool,
    key_expiry_ms: Option<u64>,
    /// The values of its string with their expiry times, if it has any TTL.
    value_expiries: Vec<(Dot, Option<u64>)>,
    /// The time at which the key last expired, if a [`Label::Expired`] marker still records that.
    last_expired_at: Option<Hlc>,
    /// The number of changes that the pending write already had.
    prior_change_count: usize,
}

fn text_of(ms: Option<u64>) -> Vec<u8> {
    ms.map_or_else(|| NEVER.to_vec(), |ms| ms.to_string().into_bytes())
}

fn is_expiry_marker(labels: &[Label<Actor>]) -> bool {
    matches!(labels, [Label::Expired(_)])
}

fn is_value_ttl(label: &Label<Actor>) -> bool {
    matches!(label, Label::ValueTtl(_))
}

/// The dots under which a value of a string may have a TTL.
fn ttl_dots((dot, entry): (&Dot, &Entry)) -> impl Iterator<Item = Dot> + use<> {
    std::iter::once(*dot).chain(Label::origin(dot, entry))
}

/// Returns whether the entry records an expiry or a field's TTL. A sweep removes such an entry; the settling of resets does not.
pub(in crate::partition) fn is_expiry_entry(dot: &Dot, entry: &Entry) -> bool {
    Label::all(dot, entry).any(|label| matches!(label, Label::Expired(_) | Label::FieldTtl(_)))
}

impl Partition {
    /// Replaces entries of the TTL cell with one that has this text and these labels, or with none.
    fn replace_ttls(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        filter: LabelFilter<'_>,
        new: Option<(Vec<u8>, Vec<Label<Actor>>)>,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let cell = self.load_cell(txn, open, CellId::deadline())?;
        let is_selected = |(dot, entry): &(&Dot, &Entry)| filter(&Label::all(dot, entry).collect::<Vec<_>>());
        let seen: Context = cell.state.live.iter().filter(is_selected).map(|(dot, _)| *dot).collect();
        let content = new.map(|(bytes, labels)| {
            let seen = labels.iter().map(|label| label.to_mark(&self.mint())).collect();
            // An expiry marker is a reset, so a release without labels sees no TTL.
            if is_expiry_marker(&labels) { Content::Reset { seen } } else { Content::Value { bytes, seen } }
        });
        if content.is_some() || !seen.is_empty() {
            self.change(txn, open, cell, content, seen, pending);
        }
        Ok(())
    }

    /// `EXPIRE` and `PERSIST`: one TTL for all live entries of the key.
    pub(in crate::partition) fn set_ttl(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        text: &[u8],
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let string = &open.record.value.live;
        let values = string.iter().filter(|(dot, entry)| number::value(dot, entry).is_some());
        let mut labels: Vec<_> = values.flat_map(ttl_dots).map(Label::ValueTtl).collect();
        if !labels.is_empty() {
            self.record_reference(&open.key, CellKind::Value, b"");
        }
        let is_counter = string.iter().any(|(dot, entry)| number::is_increment(dot, entry));
        if labels.is_empty() || is_counter || open.record.kinds_present() > 1 {
            labels.push(Label::KeyTtl);
        }
        if !pending.env.allows_per_value_ttls {
            labels.clear();
        }
        pending.outcome.changed += u64::from(!open.record.has_ttl);
        self.replace_ttls(txn, open, &|labels| !is_expiry_marker(labels), Some((text.to_vec(), labels)), pending)
    }

    /// Gives these values of a string a TTL, or with no values the rest of the key. Other TTLs stay.
    pub(in crate::partition) fn set_ttl_of(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        values: &[Dot],
        ms: u64,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        if !pending.env.allows_per_value_ttls {
            return self.set_ttl(txn, open, &text_of(Some(ms)), pending);
        }
        let mut labels: Vec<_> = values.iter().copied().map(Label::ValueTtl).collect();
        labels.extend(values.is_empty().then_some(Label::KeyTtl));
        self.replace_ttls(txn, open, &|theirs| theirs == labels, Some((text_of(Some(ms)), labels.clone())), pending)
    }

    /// Removes the expired entries, as a `DEL` would.
    pub(in crate::partition) fn expire(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        ttls: &Ttls,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let now_ms = pending.now_ms();
        let sweep = pending.env.expiry_sweep;
        let cutoff = ttls.cutoff(now_ms);
        let has_passed = ttls.key_ms().is_some_and(|ms| ms <= now_ms);
        let expired = self.expired(txn, open, ttls, now_ms)?;
        let was_present = open.record.is_present();
        // A sweep forgets an expiry only when that is due, and a TTL that has not passed may be that of concurrent writes.
        let is_all_due = ttls.remembered_since_ms().is_none() && (has_passed || ttls.key_ms().is_none());
        if expired == Expired::All && is_all_due {
            self.remove_key(txn, open, &Put::Expired, pending)?;
        } else if expired != Expired::Nothing {
            for id in self.cell_ids(txn, open)?.into_iter().filter(|id| id.kind != CellKind::Deadline) {
                let cell = self.load_cell(txn, open, id)?;
                let seen = ttls.expired_in(&cell.state.live, cell.id.kind == CellKind::Value, now_ms);
                if !seen.is_empty() {
                    self.put_over(txn, open, cell, &Put::Expired, seen.into_iter().collect(), pending);
                }
            }
        }
        pending.outcome.changed = 0;
        if was_present && !open.record.is_present() {
            pending.notes.add(&open.key, Noted::Ended);
        }
        if sweep.is_some() && ttls.remembered_since_ms().is_some_and(|ms| ms <= now_ms) {
            self.replace_ttls(txn, open, &is_expiry_marker, None, pending)?;
        }
        if has_passed {
            self.drop_key_ttls(txn, open, pending)?;
            // A write in a term may fail, and its marker would then end a key that a later term has renewed.
            if sweep != Some(Sweep::AllOwnersSeen) && !self.is_alone() && pending.env.term.is_none() {
                self.replace_ttls(
                    txn,
                    open,
                    &is_expiry_marker,
                    Some((Vec::new(), vec![Label::Expired(cutoff)])),
                    pending,
                )?;
            }
            // Some increments outlived their TTL together with a surviving value.
            if open.record.value.live.iter().any(|(dot, it)| number::is_increment(dot, it) && it.at < cutoff) {
                self.keep_key_ttl(txn, open, ttls.shown_ms(&open.record.value.live, now_ms), pending)?;
            }
        }
        // TTLs that have passed and lost to longer ones.
        let cell = self.load_cell(txn, open, CellId::deadline())?;
        let has_passed = |(dot, entry): &(&Dot, &Entry)| {
            let ms = number::value(dot, entry).and_then(reading::parse_integer);
            ms.is_some_and(|ms| i128::from(ms) <= now_ms.into()) && !Label::KeptTtl.is_on(dot, entry)
        };
        let seen: Context = cell.state.live.iter().filter(has_passed).map(|(dot, _)| *dot).collect();
        if !seen.is_empty() {
            self.change(txn, open, cell, None, seen, pending);
        }
        self.drop_unused_ttls(txn, open, pending)
    }

    /// Removes the TTLs of values that are gone.
    fn drop_unused_ttls(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let live: Context = open.record.value.live.iter().flat_map(ttl_dots).collect();
        let is_unused = |label: &Label<Actor>| matches!(label, Label::ValueTtl(value) if !live.contains(value));
        self.replace_ttls(txn, open, &|labels| !labels.is_empty() && labels.iter().all(is_unused), None, pending)
    }

    /// Removes the TTLs of the key, and leaves those of its string's values as they are.
    fn drop_key_ttls(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let cell = self.load_cell(txn, open, CellId::deadline())?.state.live;
        let string = open.record.value.live.clone();
        let is_of_key = |labels: &[Label<Actor>]| {
            !is_expiry_marker(labels) && (labels.is_empty() || !labels.iter().all(is_value_ttl))
        };
        self.replace_ttls(txn, open, &is_of_key, None, pending)?;
        let ttls = Ttls::of(&cell);
        let left = self.ttls(txn, open)?;
        for (dot, entry) in string.iter().filter(|(dot, entry)| number::value(dot, entry).is_some()) {
            let ms = ttls.value_ms(dot, entry);
            if left.as_ref().and_then(|left| left.value_ms(dot, entry)) != ms {
                self.replace_ttls(txn, open, &|_| false, Some((text_of(ms), vec![Label::ValueTtl(*dot)])), pending)?;
            }
        }
        Ok(())
    }

    /// Records the TTL under which something other than the value of a string was written, so that it keeps that TTL if it
    /// survives a concurrent removal of the key.
    fn keep_key_ttl(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        ms: Option<u64>,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        if self.ttls(txn, open)?.and_then(|ttls| ttls.key_ms()) != ms {
            self.drop_key_ttls(txn, open, pending)?;
        } else if self.is_alone() && ms > Some(pending.env.timestamp.millis()) {
            // Nothing is concurrent, and the TTL covers the write as it is.
            return Ok(());
        }
        let Some(ms) = ms else { return Ok(()) };
        let kept = Some((text_of(Some(ms)), vec![Label::KeptTtl]));
        self.replace_ttls(txn, open, &|labels| labels == [Label::KeptTtl], kept, pending)
    }

    /// Records a key's TTLs before a write, and dates the write after the last expiry.
    pub(in crate::partition) fn before_write(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        ttls: Option<&Ttls>,
        pending: &mut PendingWrite,
    ) -> Result<TtlSnapshot, StoreError> {
        let now_ms = pending.now_ms();
        let last_expired_at = ttls.filter(|it| it.remembered_since_ms().is_some()).map(|ttls| ttls.cutoff(now_ms));
        pending.env.timestamp = pending.env.timestamp.max(last_expired_at.unwrap_or_default());
        let key_expiry_ms = ttls.and_then(|ttls| ttls.shown_ms(&open.record.value.live, now_ms));
        let values = open.record.value.live.iter().filter(|(dot, entry)| number::value(dot, entry).is_some());
        let value_expiries =
            ttls.map_or(Vec::new(), |ttls| values.map(|(dot, entry)| (*dot, ttls.value_ms(dot, entry))).collect());
        let is_present = if ttls.is_some() { self.is_visible(txn, open, now_ms)? } else { open.record.is_present() };
        Ok(TtlSnapshot {
            is_present,
            key_expiry_ms,
            value_expiries,
            last_expired_at,
            prior_change_count: pending.changes.len(),
        })
    }

    /// Updates TTLs after a write. A new value gets the longest TTL of those it replaced, and other new entries get the
    /// TTL that the key showed. A key that the write created or removed has none.
    pub(in crate::partition) fn after_write(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        before: &TtlSnapshot,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        if !open.record.has_ttl && before.last_expired_at.is_none() {
            return Ok(());
        }
        let mut values = Vec::new();
        let mut has_other = false;
        let mut keeps = true;
        for change in &pending.changes[before.prior_change_count..] {
            let kind = if let Place::Cell(_, id) = &change.place { Some(id.kind) } else { None };
            match (kind, &change.entry) {
                (None | Some(CellKind::Deadline), _) => keeps = false,
                (_, None | Some(Entry { content: Content::Reset { .. }, .. })) => {}
                (Some(CellKind::Value), Some(entry)) if !number::is_increment(&change.dot, entry) => {
                    values.push(Label::ValueTtl(change.dot));
                }
                _ => has_other = true,
            }
        }
        if pending.changes.len() == before.prior_change_count {
            // Only expired entries were removed.
        } else if !(before.is_present && self.is_visible(txn, open, pending.now_ms())?) {
            self.replace_ttls(txn, open, &|labels| !is_expiry_marker(labels), None, pending)?;
        } else if keeps {
            self.drop_unused_ttls(txn, open, pending)?;
            let replaced = before.value_expiries.iter().filter(|(dot, _)| open.record.value.live.get(dot).is_none());
            let longest = replaced.map(|(_, ms)| *ms).reduce(|x, y| x.zip(y).map(|(x, y)| x.max(y)));
            let ms = longest.unwrap_or(before.key_expiry_ms);
            if ms.is_some() && !values.is_empty() {
                self.replace_ttls(txn, open, &|_| false, Some((text_of(ms), values)), pending)?;
            }
            if has_other {
                self.keep_key_ttl(txn, open, before.key_expiry_ms, pending)?;
            }
        }
        let Some(expired_at) = before.last_expired_at else { return Ok(()) };
        match self.ttls(txn, open)?.filter(|ttls| ttls.remembered_since_ms().is_some()) {
            Some(ttls) if keeps => self.cache_expiry(open, ttls.passed(pending.now_ms()), Expired::Nothing),
            Some(_) => {}
            // The removal of the whole key also removed the marker.
            None => {
                self.replace_ttls(txn, open, &|_| false, Some((Vec::new(), vec![Label::Expired(expired_at)])), pending)?
            }
        }
        Ok(())
    }
}
