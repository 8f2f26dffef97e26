//! Executes writes: chooses the dots to replace and mints new ones. The rest of a type's behaviour is in how it is
//! read.

mod content;
mod remove;

use crdt::rules::{Label, number};
use crdt::{Content, reading};

use crate::error::StoreError;
use crate::history::Intent;
use crate::id::{Actor, Dot, Entry};
use crate::message::Change;
use crate::model::place::{CellId, CellKind, Place};
use crate::operation::{ByteString, Failure, Observed, Write};
use crate::partition::Partition;
use crate::partition::expiry::hide::{inherited_ms, is_expiry_record};
use crate::partition::indexes::ranks::{EAGER_INDEX_SCORES, SortKey};
use crate::partition::plain::{PlainKey, PlainWrite};
use crate::partition::records::meta::LiveMeta;
use crate::partition::records::open::{Digest, OpenCell, OpenKey};
use crate::partition::write::pending::{Labelled, PendingWrite, Put};
use crate::partition::write::target::Target;
use crate::record::{self, value_bytes};
use crate::store::Txn;
use crate::vector_clock::Context;

/// The siblings of a string that an edit replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::partition) enum Replaces {
    /// The winner and its equals.
    Winner,
    AllSiblings,
}

impl Partition {
    /// Keeps or undoes the changes that a write has made to the checksums.
    pub(in crate::partition) fn end_write(&mut self, txn: &Txn<'_>, failure: Option<&Failure>) {
        match failure {
            _ if txn.is_over_budget() => self.checksums.roll_back(),
            None => return self.checksums.commit(),
            // After a failure of the store, the checksums are recomputed.
            Some(Failure::Store(_)) => self.checksums.commit(),
            Some(_) => self.checksums.roll_back(),
        }
        if let Some(feeds) = &mut self.feeds {
            feeds.roll_back();
        }
    }

    /// Executes a write to one key.
    pub(in crate::partition) fn write_key(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        write: &Write,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        // A plain key needs no merge rule, so its records are changed without building cells or contexts.
        let mut open = PlainKey::default();
        let Some(mut plain) = PlainWrite::open(self, txn, &mut open, key, pending)? else {
            return self.write_any_key(txn, key, write, pending);
        };
        let (applied, rest) = plain.write(write)?;
        if let Some(rest) = rest {
            self.write_any_key(txn, key, &rest, pending)?;
        }
        pending.outcome.changed += applied.changed;
        pending.outcome.number = applied.number.or(pending.outcome.number);
        Ok(())
    }

    /// As [`Partition::write_key`], for a key that need not be plain.
    pub(in crate::partition) fn write_any_key(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        write: &Write,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        let change = |this: &mut Self, txn: &mut Txn<'_>, open: &mut OpenKey, pending: &mut PendingWrite| {
            this.write_open(txn, open, write, pending)
        };
        self.change_key(txn, key, Target::Write(write), pending, change)
    }

    /// Writes a cell whose name contains this event's dot, without looking for an existing one.
    pub(in crate::partition) fn put_new(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        cell: CellId,
        value: &[u8],
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        // Its name does not matter: no such cell exists yet.
        let of_kind = CellId { kind: cell.kind, name: Vec::new() };
        self.change_key(txn, key, Target::Cell(&of_kind), pending, |this, txn, open, pending| {
            pending.outcome.changed += 1;
            let cell = OpenCell { old_sort_key: SortKey::Unranked, ..OpenCell::absent(cell) };
            this.put(txn, open, cell, &Put::Value(value), pending);
            Ok(())
        })
    }

    /// Replaces a cell with these siblings, whatever type the key shows.
    pub(in crate::partition) fn put_siblings(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        id: &CellId,
        values: &[ByteString],
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        self.change_key(txn, key, Target::AnyType(id), pending, |this, txn, open, pending| {
            let cell = this.load_cell(txn, open, id.clone())?;
            if id.kind == CellKind::Member {
                this.put(txn, open, cell, &Put::Member, pending);
                return Ok(());
            }
            this.put_observed(txn, open, id, values, &Observed::of(&cell.state), pending)
        })
    }

    /// Changes one key, if it has the type of the target or does not exist. Expired entries are removed first.
    /// A large value is a stub.
    pub(in crate::partition) fn change_key(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        target: Target<'_>,
        pending: &mut PendingWrite,
        change: impl FnOnce(&mut Self, &mut Txn<'_>, &mut OpenKey, &mut PendingWrite) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let events_before = pending.changes.len();
        let wanted = target.kind();
        let mut open = OpenKey::absent(key);
        self.load_key(txn, &mut open, Digest::Wanted)??;
        let version = self.caches.watches.begin_write(key, open.record.digest);
        // A new collection has no cells, so the store need not be asked for each.
        if !open.is_stored && wanted.is_some_and(|kind| kind != CellKind::Value) {
            txn.assume_empty(&record::cells(self.id, key));
        }

        // Expired entries go first, so that the write does not build on them or fail because of their type.
        let mut ttls = self.ttls(txn, &open)?;
        let due = ttls.take_if(|ttls| ttls.passed(pending.now_ms()) > 0);
        let fields = self.fields_to_expire(txn, &open, target, pending.now_ms())?;
        let has_expired = due.is_some() || !fields.is_empty();
        // They stay if the write is refused. A write that accepts any type never is.
        let undo = if has_expired && wanted.is_some() {
            let savepoint = txn.savepoint();
            Some(Box::new((savepoint, self.meta.clone(), self.is_dirty)))
        } else {
            None
        };
        if has_expired && pending.env.intent != Intent::Upkeep {
            self.begin_history(&mut open, Intent::Expire);
        }
        if !fields.is_empty() {
            self.expire_fields(txn, &mut open, fields, pending)?;
        }
        if let Some(due) = due {
            self.expire(txn, &mut open, &due, pending)?;
            ttls = self.ttls(txn, &open)?;
        }
        self.end_history(&mut open, None, &pending.env);

        self.begin_history(&mut open, target.intent(pending.env.intent));
        let mut expiry_ms = None;
        if let Some(logged) = open.logged.as_mut().filter(|_| pending.env.expiry_sweep.is_none()) {
            logged.is_whole = target.is_whole_key();
            logged.sets_ttl = target.is_whole_key() || target.is_ttl();
            expiry_ms = ttls.as_ref().and_then(|ttls| ttls.shown_ms(&open.record.value.live, pending.now_ms()));
        }

        let before = self.before_write(txn, &open, ttls.as_ref(), pending)?;
        let scores_before = open.record.live_cells_by_kind.of(CellKind::Score);
        let outcome =
            if accepts_kind(&open, wanted) { change(self, txn, &mut open, pending) } else { Err(Failure::WrongType) };
        if let Err(refused) = outcome {
            if let Some(undo) = undo {
                let (savepoint, meta, was_dirty) = *undo;
                txn.roll_back(&savepoint);
                self.undo_expiry(meta);
                self.is_dirty = was_dirty;
            }
            return Err(refused);
        }
        // A key loses its TTL with its last element.
        if let Some(logged) =
            open.logged.as_mut().filter(|it| !it.cells.is_empty() && pending.env.expiry_sweep.is_none())
        {
            logged.sets_ttl |= open.was_present && !open.record.is_present();
        }
        self.end_history(&mut open, expiry_ms, &pending.env);
        let entries = std::mem::take(&mut open.entries);
        if pending.changes.len() == events_before {
            // Nothing changed, so the key is not stored.
            return self.put_history(txn, key, entries, pending);
        }
        // The upkeep of its TTLs displaces no value.
        open.stop_history();

        // A watcher must not notice a write whose events all repeat what the key had.
        let only_repeats = version.is_some() && self.caches.watches.repeats() == pending.changes.len() - events_before;
        let kept_version = if only_repeats { version } else { None };
        self.after_write(txn, &mut open, &before, pending)?;
        if version.is_some() {
            self.caches.watches.end_write(key, open.record.digest, kept_version, self.minted());
        }
        // A large sorted set is indexed as it grows, so that no read has to sort it.
        if scores_before < EAGER_INDEX_SCORES
            && open.record.live_cells_by_kind.of(CellKind::Score) >= EAGER_INDEX_SCORES
        {
            self.with_rank_index(txn, key, CellKind::Score, |_| ())?;
        }
        self.save(txn, &mut open);
        self.put_history(txn, key, entries, pending)
    }

    /// Restores the state in memory after the removal of expired entries was rolled back.
    fn undo_expiry(&mut self, meta: LiveMeta) {
        self.meta = meta;
        self.forget_undone_events();
        self.forget_expiry_caches();
        self.caches.rank_indexes.get_mut().roll_back();
    }

    /// Executes a write to a key that is open, and whose type allows it.
    fn write_open(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        write: &Write,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        // A large string stays a stub for the writes that do not need its bytes.
        let needs_value = match write {
            Write::Set(_) | Write::RemoveKey | Write::Put(..) => false,
            Write::PutObserved(id, ..) | Write::RemoveObserved(id, _) => id.kind != CellKind::Note,
            _ => true,
        };
        if needs_value {
            open.restore_value();
        }
        match write {
            Write::Set(value) => self.set(txn, open, value, pending)?,
            Write::Put(CellKind::Deadline, cells) if cells.iter().all(|(name, _)| name.0.is_empty()) => {
                // Under new dots, a lock survives the failed command of an earlier term that found it expired.
                if pending.env.term.is_some() {
                    self.renew(txn, open, pending)?;
                }
                for (_, text) in cells {
                    self.set_ttl(txn, open, &text.0, pending)?;
                }
            }
            Write::Put(kind, cells) => {
                for (name, value) in cells {
                    let cell = self.load_cell(txn, open, CellId { kind: *kind, name: name.0.clone() })?;
                    if *kind == CellKind::Score && self.can_skip(open, &cell, &Put::Value(&value.0), pending) {
                        continue;
                    }
                    pending.outcome.changed += u64::from(!cell.was_present);
                    self.put(txn, open, cell, &Put::Value(&value.0), pending);
                }
            }
            Write::PutObserved(id, values, observed) => {
                self.put_observed(txn, open, id, values, observed, pending)?;
            }
            Write::PutIfCurrent(id, values, observed) => {
                let cell = self.load_cell(txn, open, id.clone())?;
                if !observed.is_current(&cell.state) {
                    return Err(Failure::NotCurrent);
                }
                self.put_observed(txn, open, id, values, observed, pending)?;
            }
            Write::Add(members) => {
                for member in members {
                    let cell = self.load_cell(txn, open, CellId::member(member.0.clone()))?;
                    if self.can_skip(open, &cell, &Put::Member, pending) {
                        continue;
                    }
                    pending.outcome.changed += u64::from(!cell.was_present);
                    self.put(txn, open, cell, &Put::Member, pending);
                }
            }
            Write::Increment(id, by) => self.increment(txn, open, id, *by, pending)?,
            Write::IncrementBy(id, by) => self.increment_by(txn, open, id, *by, pending)?,
            Write::Remove(kind, names) => {
                for ByteString(name) in names {
                    let cell = self.load_cell(txn, open, CellId { kind: *kind, name: name.clone() })?;
                    open.log(&cell);
                    if cell.was_present {
                        pending.outcome.changed += 1;
                        self.put(txn, open, cell, &Put::Nothing, pending);
                    }
                }
            }
            Write::RemoveObserved(id, observed) => {
                self.put_observed(txn, open, id, &[], observed, pending)?;
            }
            // A sweep removes only what has expired, which `change_key` has done.
            Write::RemoveKey if pending.env.expiry_sweep.is_some() => {}
            Write::RemoveKey => self.remove_key(txn, open, &Put::Nothing, pending)?,
            Write::Clear | Write::ClearNamespace(_) | Write::Call(_) => return Err(Failure::NotOfOneKey),
        }
        Ok(())
    }

    /// SET replaces the key whatever it was.
    fn set(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        value: &[u8],
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        // A string is stored in the key's record. Any other cell is an element, a note or a TTL, and has to go.
        if open.record.cell_count > 0 {
            self.remove_key(txn, open, &Put::Nothing, pending)?;
        }
        let cell = Self::take_value(open);
        pending.outcome.changed = 1;
        self.put(txn, open, cell, &Put::Value(value), pending);
        Ok(())
    }

    /// Replaces everything live in a cell, except for the record of an expiry.
    pub(in crate::partition) fn put(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cell: OpenCell,
        put: &Put<'_>,
        pending: &mut PendingWrite,
    ) {
        let survives = |dot, entry| cell.old_expiry_ms.is_some() && is_expiry_record(dot, entry);
        let seen = cell.state.live.iter().filter(|(dot, entry)| !survives(dot, entry)).map(|(dot, _)| *dot).collect();
        self.put_over(txn, open, cell, put, seen, pending);
    }

    /// Replaces these dots of a cell.
    #[inline]
    pub(in crate::partition) fn put_over(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cell: OpenCell,
        put: &Put<'_>,
        seen: Context,
        pending: &mut PendingWrite,
    ) {
        self.put_labelled(txn, open, cell, Labelled { put, labels: &[] }, seen, pending);
    }

    /// Replaces these dots of a cell. A value gets the labels, and that of a blind write if it is one.
    pub(in crate::partition) fn put_labelled(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cell: OpenCell,
        new: Labelled<'_>,
        seen: Context,
        pending: &mut PendingWrite,
    ) {
        let mut content = self.content(&cell, &seen, new.put, &[]);
        if let Some(content @ Content::Value { .. }) = &mut content {
            for label in new.labels {
                label.attach(&self.mint(), content);
            }
            let may_count = matches!(cell.id.kind, CellKind::Value | CellKind::Field | CellKind::Score);
            let has_only_origins = new.labels.iter().all(|label| matches!(label, Label::Origin(_)));
            if pending.env.is_blind && may_count && has_only_origins {
                Label::Blind.attach(&self.mint(), content);
            }
        }
        self.change(txn, open, cell, content, seen, pending);
    }

    /// Replaces siblings of a string with a value that was computed from them.
    pub(in crate::partition) fn edit(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        value: &[u8],
        replaces: Replaces,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let cell = self.load_cell(txn, open, CellId::value())?;
        let live = &cell.state.live;
        let winner = reading::siblings(live).into_iter().next();
        let entry = if let Some(winner) = &winner
            && let Some(entry) = live.get(winner.dot)
            && !number::is_increment(winner.dot, entry)
        {
            Some((winner.dot, entry))
        } else {
            None
        };
        let base = entry.and_then(|(dot, entry)| number::value(dot, entry));
        let is_counter = entry.is_none_or(|(dot, entry)| number::is_base(dot, entry));
        let is_replaced = |(dot, entry): &(&Dot, &Entry)| match number::value(dot, entry) {
            Some(text) => {
                Some(text) == base
                    || (!number::is_base(dot, entry) && winner.as_ref().is_some_and(|it| it.value == text))
            }
            None => is_counter,
        };
        let joins = replaces == Replaces::AllSiblings;
        let seen = live.iter().filter(|it| joins || is_replaced(it)).map(|(dot, _)| *dot).collect();

        let mut labels = Vec::new();
        if let Some((dot, entry)) = entry {
            if Label::Blind.is_on(dot, entry) {
                labels.push(Label::Blind);
            }
            let has_ttl = self.ttls(txn, open)?.is_some_and(|ttls| ttls.value_ms(dot, entry).is_some());
            if has_ttl {
                // A longer TTL that is set concurrently on the original must apply to this value too.
                let origin = Label::origin(dot, entry).unwrap_or(*dot);
                labels.push(Label::Origin(origin));
            }
        }
        pending.outcome.changed += u64::from(!cell.was_present);
        let new = Labelled { put: &Put::Value(value), labels: &labels };
        self.put_labelled(txn, open, cell, new, seen, pending);
        Ok(())
    }

    /// Returns whether the write can be skipped because an unobserved event already has this content.
    fn can_skip(&self, open: &OpenKey, cell: &OpenCell, put: &Put<'_>, pending: &mut PendingWrite) -> bool {
        // That event may be undone alone.
        if open.logged.is_some() {
            return false;
        }
        let content = match put {
            Put::Value(bytes) => Content::Value { bytes: bytes.to_vec(), seen: Vec::new() },
            Put::Member => Content::Member,
            Put::Nothing | Put::Expired | Put::Evicted => return false,
        };
        let Some(same) = self.unobserved_dot(cell, &content) else { return false };
        pending.repeat(self.id, same);
        true
    }

    /// Replaces exactly the observed dots. Several values become siblings; no value means a removal.
    fn put_observed(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        id: &CellId,
        values: &[ByteString],
        observed: &Observed,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        let mut cell = self.load_cell(txn, open, id.clone())?;
        // A context that is too old to cancel its increments replaces nothing. Its values are siblings of the counter.
        let observed = self.through_folds(&cell.state.live, observed);
        let is_too_old = observed.is_none();
        let observed = observed.unwrap_or_default();
        // Siblings that the client has not observed stay, and the whole cell must fit in one message.
        let kept = cell.state.live.iter().filter(|(dot, _)| !observed.context.contains(dot));
        let kept_bytes: usize = kept.map(|(_, entry)| value_bytes(entry)).sum();
        let new_bytes: usize = values.iter().map(|value| value.0.len()).sum();
        if (kept_bytes + new_bytes) as u64 > self.limits.cell_bytes {
            return Err(Failure::TooLarge { limit_bytes: self.limits.cell_bytes });
        }

        let puts = values.iter().map(|value| Put::Value(&value.0));
        let puts = if values.is_empty() { vec![Put::Nothing] } else { puts.collect() };
        let siblings_before =
            if pending.notes.are_enabled() { Some(reading::siblings(&cell.state.live).len()) } else { None };
        // The new values of a field inherit the TTL of those that they replace, so it is read before they go.
        let kept_ms = if cell.old_expiry_ms.is_some() && id.kind == CellKind::Field && !values.is_empty() {
            inherited_ms(&cell.state, &observed.context, pending.now_ms())
        } else {
            None
        };

        // Each event has the client's context and not the previous event's dot, so the values become siblings.
        let mut dots = Vec::new();
        for put in &puts {
            if kept_ms.is_some() {
                dots.push(self.mint());
            }
            let mut content = self.content(&cell, &observed.context, put, &observed.seen);
            if is_too_old && let Some(content) = &mut content {
                Label::Blind.attach(&self.mint(), content);
            }
            self.change_open(txn, open, &mut cell, content, observed.context.clone(), pending);
        }

        let siblings = reading::siblings(&cell.state.live).len();
        if let Some(before) = siblings_before {
            pending.note_siblings(open, &cell, before, siblings);
        }
        pending.outcome.siblings = siblings as u64;
        match kept_ms {
            Some(ms) => self.set_ttl_of_values(txn, open, cell, (&dots, ms), pending),
            None => self.store_cell(txn, open, cell),
        }
        Ok(())
    }

    /// Mints the event, applies it and stores the cell.
    pub(in crate::partition) fn change(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        mut cell: OpenCell,
        content: Option<Content<Actor>>,
        seen: Context,
        pending: &mut PendingWrite,
    ) {
        let notes_siblings = pending.notes.are_enabled() && cell.id.kind.may_have_siblings();
        let before = if notes_siblings { Some(reading::siblings(&cell.state.live).len()) } else { None };
        self.change_open(txn, open, &mut cell, content, seen, pending);
        if let Some(before) = before {
            pending.note_siblings(open, &cell, before, reading::siblings(&cell.state.live).len());
        }
        self.store_cell(txn, open, cell);
    }

    /// Mints the event and applies it to a cell that is stored later.
    pub(in crate::partition) fn change_open(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cell: &mut OpenCell,
        content: Option<Content<Actor>>,
        seen: Context,
        pending: &mut PendingWrite,
    ) {
        // A tally replaces only its own predecessor.
        if self.removed.is_recording && !matches!(content, Some(Content::Tally(_))) {
            let marks = match &content {
                Some(content) => content.seen(),
                None => &[],
            };
            self.record_removed_in_cell(&open.key, &cell.id, &cell.state.live, &seen, marks);
        }
        self.note_displaced(open, cell, content.as_ref(), &seen, &pending.env);
        self.caches.watches.note_write(&cell.id, &cell.state.live, content.as_ref());

        let mut entry = content.map(|content| Entry { at: pending.env.timestamp, content });
        if let (Some(entry), Some(term)) = (&mut entry, pending.env.term) {
            let may_have_siblings = matches!(cell.id.kind, CellKind::Value | CellKind::Field | CellKind::Score);
            let is_value = matches!(entry.content, Content::Value { .. });
            if may_have_siblings && is_value && Label::term(&self.mint(), entry).is_none() {
                Label::Term(term.get()).attach(&self.mint(), &mut entry.content);
            }
        }

        // The author applies its event with the same function as the other replicas.
        let place = Place::Cell(open.key.clone(), cell.id.clone());
        let change = Change { place, dot: self.mint(), entry, seen };
        self.apply_to_cell(txn, open, cell, &change);
        pending.push_change(change);
    }
}

/// Returns whether the key's type allows a write to cells of this kind.
fn accepts_kind(open: &OpenKey, wanted: Option<CellKind>) -> bool {
    match (wanted, open.record.kind()) {
        (Some(wanted), Some(kind)) => !wanted.makes_key() || kind == wanted,
        _ => true,
    }
}
