//! Executes writes: chooses the dots to replace and mints new ones. The rest of a type's behaviour is in how it is
//! read.

use crdt::rules::{Label, number};
use crdt::{Content, Tallies, reading};

use crate::context::Context;
use crate::error::StoreError;
use crate::id::{Actor, Dot, Entry, Seen};
use crate::message::Change;
use crate::model::place::{CellId, CellKind, Place};
use crate::operation::{ByteString, Failure, Observed, Write};
use crate::partition::Partition;
use crate::partition::cursor::CellCursor;
use crate::partition::expiry::{inherited_ms, is_expiry_record};
use crate::partition::open::{Digest, OpenCell, OpenKey};
use crate::partition::pending::{PendingWrite, Put};
use crate::partition::plain::{PlainKey, PlainWrite};
use crate::partition::rank_index::{EAGER_INDEX_SCORES, SortKey};
use crate::partition::removal::is_counter_content;
use crate::partition::target::Target;
use crate::record::{self, value_bytes};
use crate::store::Txn;

impl Partition {
    /// Keeps or undoes the changes that a write has made to the checksums.
    pub(super) fn end_write(&mut self, txn: &Txn<'_>, failure: Option<&Failure>) {
        match failure {
            _ if txn.is_over_budget() => self.checksums.roll_back(),
            None => return self.checksums.commit(),
            // After a failure of the store, the checksums are recomputed.
            Some(Failure::Store(_)) => self.checksums.commit(),
            Some(_) => self.checksums.roll_back(),
        }
        self.feeds.iter_mut().for_each(|feeds| feeds.roll_back());
    }

    /// Executes a write to one key.
    pub(super) fn write_key(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        write: &Write,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        let mut open = PlainKey::default();
        let Some(mut plain) = PlainWrite::open((self, txn), (&mut open, key), pending)? else {
            return self.write_any_key(txn, key, write, pending);
        };
        let (applied, rest) = plain.write(write)?;
        rest.map_or(Ok(()), |rest| self.write_any_key(txn, key, &rest, pending))?;
        pending.outcome.changed += applied.changed;
        pending.outcome.number = applied.number.or(pending.outcome.number);
        Ok(())
    }

    /// As [`Partition::write_key`], for a key that need not be plain.
    pub(super) fn write_any_key(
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
    pub(super) fn put_new(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        cell: CellId,
        value: &[u8],
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        // Its name does not matter: no such cell exists yet.
        let of_kind = CellId { kind: cell.kind, name: Vec::new() };
        self.change_key(txn, key, Target::Cell(&of_kind), pending, |this, txn, open, writing| {
            writing.outcome.changed += 1;
            let cell = OpenCell { old_sort_key: SortKey::Unranked, ..OpenCell::absent(cell) };
            this.put(txn, open, cell, &Put::Value(value), writing);
            Ok(())
        })
    }

    /// Replaces a cell with these siblings, whatever type the key shows.
    pub(super) fn put_siblings(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        id: &CellId,
        values: &[ByteString],
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        self.change_key(txn, key, Target::AnyType(id), pending, |this, txn, open, writing| {
            let cell = this.load_cell(txn, open, id.clone())?;
            if id.kind == CellKind::Member {
                this.put(txn, open, cell, &Put::Member, writing);
                return Ok(());
            }
            this.put_observed(txn, open, id, values, &Observed::of(&cell.state), writing)
        })
    }

    /// Changes one key, if it has the type of the target or does not exist. Expired entries are removed first. A large value is a stub.
    pub(super) fn change_key(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        target: Target<'_>,
        pending: &mut PendingWrite,
        change: impl FnOnce(&mut Self, &mut Txn<'_>, &mut OpenKey, &mut PendingWrite) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let events = pending.changes.len();
        let wanted = target.kind();
        let mut open = OpenKey::absent(key);
        self.load_key(txn, &mut open, Digest::Wanted)??;
        let version = self.caches.watches.begin_write(key, open.record.digest);
        if !open.is_stored && wanted.is_some_and(|kind| kind != CellKind::Value) {
            txn.assume_empty(&record::cells(self.id, key));
        }
        let mut ttls = self.ttls(txn, &open)?;
        let due = ttls.take_if(|ttls| ttls.passed(pending.now_ms()) > 0);
        // Expired entries stay if the write is refused. A write that accepts any type never is.
        let fields = self.fields_to_expire(txn, &open, target, pending.now_ms())?;
        let removes = due.is_some() || !fields.is_empty();
        let undo = (removes && wanted.is_some()).then(|| Box::new((txn.savepoint(), self.meta.clone(), self.is_dirty)));
        if !fields.is_empty() {
            self.expire_fields(txn, &mut open, fields, pending)?;
        }
        if let Some(due) = due {
            self.expire(txn, &mut open, &due, pending)?;
            ttls = self.ttls(txn, &open)?;
        }
        let before = self.before_write(txn, &open, ttls.as_ref(), pending)?;
        let scores = open.record.live_cells_by_kind.of(CellKind::Score);
        if let Err(refused) = check_kind(&open, wanted).and_then(|()| change(self, txn, &mut open, pending)) {
            if let Some((mark, meta, dirty)) = undo.map(|undo| *undo) {
                txn.roll_back(&mark);
                self.meta = meta;
                self.is_dirty = dirty;
                self.forget_undone_events();
                self.forget_expiry_caches();
                self.caches.rank_indexes.get_mut().roll_back();
            }
            return Err(refused);
        }
        if pending.changes.len() == events {
            // Nothing changed, so nothing is stored.
            return Ok(());
        }
        let kept_version = version.filter(|_| self.caches.watches.repeats() == pending.changes.len() - events);
        self.after_write(txn, &mut open, &before, pending)?;
        if version.is_some() {
            self.caches.watches.end_write(key, open.record.digest, kept_version, self.minted());
        }
        if scores < EAGER_INDEX_SCORES && open.record.live_cells_by_kind.of(CellKind::Score) >= EAGER_INDEX_SCORES {
            self.with_rank_index(txn, key, CellKind::Score, |_| ())?;
        }
        self.save(txn, &mut open);
        Ok(())
    }

    fn write_open(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        write: &Write,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        if !matches!(write, Write::Set(_) | Write::RemoveKey | Write::Put(..)) {
            open.restore_value();
        }
        match write {
            Write::Set(value) => self.set(txn, open, value, pending)?,
            Write::Put(CellKind::Deadline, cells) if cells.iter().all(|(name, _)| name.0.is_empty()) => {
                if pending.env.term.is_some() {
                    self.renew(txn, open, pending)?;
                }
                cells.iter().try_for_each(|(_, text)| self.set_ttl(txn, open, &text.0, pending))?;
            }
            Write::Put(kind, cells) => {
                for (name, value) in cells {
                    let cell = self.load_cell(txn, open, CellId { kind: *kind, name: name.0.clone() })?;
                    if *kind == CellKind::Score && self.can_skip(&cell, &Put::Value(&value.0), pending) {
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
                if cell.state.live.dots().any(|dot| !observed.context.contains(dot)) {
                    return Err(Failure::NotCurrent);
                }
                self.put_observed(txn, open, id, values, observed, pending)?;
            }
            Write::Add(members) => {
                for member in members {
                    let cell = self.load_cell(txn, open, CellId::member(member.0.clone()))?;
                    if self.can_skip(&cell, &Put::Member, pending) {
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
                    if cell.was_present {
                        pending.outcome.changed += 1;
                        self.put(txn, open, cell, &Put::Nothing, pending);
                    }
                }
            }
            Write::RemoveObserved(id, observed) => {
                self.put_observed(txn, open, id, &[], observed, pending)?;
            }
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
        if open.record.cell_count > 0 {
            self.remove_key(txn, open, &Put::Nothing, pending)?;
        }
        let cell = Self::take_value(open);
        pending.outcome.changed = 1;
        self.put(txn, open, cell, &Put::Value(value), pending);
        Ok(())
    }

    /// Replaces everything live in a cell, except for the record of an expiry.
    pub(super) fn put(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cell: OpenCell,
        put: &Put<'_>,
        pending: &mut PendingWrite,
    ) {
        let survives = |dot, entry| cell.old_expiry_ms.is_some() && is_expiry_record(dot, entry);
        let seen = cell.state.live.iter().filter(|(dot, entry)| !survives(dot, entry)).map(|(dot, _)| *dot).collect();
        self.put_over(txn, open, cell, (put, &[]), seen, pending);
    }

    /// Replaces these dots of a cell. A value gets the labels, and that of a blind write if it is one.
    pub(super) fn put_over(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cell: OpenCell,
        (put, labels): (&Put<'_>, &[Label<Actor>]),
        seen: Context,
        pending: &mut PendingWrite,
    ) {
        let mut content = self.content(&cell, &seen, put, &[]);
        let may_count = matches!(cell.id.kind, CellKind::Value | CellKind::Field | CellKind::Score);
        let is_plain = labels.iter().all(|label| matches!(label, Label::Origin(_)));
        let blind = (pending.env.is_blind && may_count && is_plain).then_some(Label::Blind);
        if let Some(content @ Content::Value { .. }) = &mut content {
            labels.iter().chain(&blind).for_each(|label| label.attach(&self.mint(), content));
        }
        self.change(txn, open, cell, content, seen, pending);
    }

    /// Replaces the winner of a string and its equals with a value that was computed from it. Other siblings stay,
    /// unless the value `joins` them all.
    pub(super) fn edit(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        (value, joins): (&[u8], bool),
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let cell = self.load_cell(txn, open, CellId::value())?;
        let live = &cell.state.live;
        let winner = reading::siblings(live).into_iter().next();
        let entry = winner
            .as_ref()
            .and_then(|it| Some((it.dot, live.get(it.dot)?)))
            .filter(|(dot, it)| !number::is_increment(dot, it));
        let base = entry.and_then(|(dot, entry)| number::value(dot, entry));
        let is_counter = entry.is_none_or(|(dot, entry)| number::is_base(dot, entry));
        let is_replaced = |(dot, entry): &(&Dot, &Entry)| match number::value(dot, entry) {
            Some(text) => {
                Some(text) == base
                    || (!number::is_base(dot, entry) && winner.as_ref().is_some_and(|it| it.value == text))
            }
            None => is_counter,
        };
        let seen = live.iter().filter(|it| joins || is_replaced(it)).map(|(dot, _)| *dot).collect();
        let mut labels = Vec::new();
        if let Some((dot, entry)) = entry {
            labels.extend(Some(Label::Blind).filter(|blind| blind.is_on(dot, entry)));
            let has_ttl = self.ttls(txn, open)?.is_some_and(|ttls| ttls.value_ms(dot, entry).is_some());
            labels.extend(has_ttl.then(|| Label::Origin(Label::origin(dot, entry).unwrap_or(*dot))));
        }
        pending.outcome.changed += u64::from(!cell.was_present);
        self.put_over(txn, open, cell, (&Put::Value(value), &labels), seen, pending);
        Ok(())
    }

    /// Returns whether the write can be skipped because an unobserved event already has this content.
    fn can_skip(&self, cell: &OpenCell, put: &Put<'_>, pending: &mut PendingWrite) -> bool {
        let content = match put {
            Put::Value(bytes) => Content::Value { bytes: bytes.to_vec(), seen: Vec::new() },
            Put::Member => Content::Member,
            Put::Nothing | Put::Expired | Put::Evicted => return false,
        };
        let same = self.unobserved_dot(cell, &content);
        same.into_iter().for_each(|dot| pending.repeat(self.id, dot));
        same.is_some()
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
        let kept = cell.state.live.iter().filter(|(dot, _)| !observed.context.contains(dot));
        let kept_bytes: usize = kept.map(|(_, entry)| value_bytes(entry)).sum();
        let new_bytes: usize = values.iter().map(|value| value.0.len()).sum();
        if (kept_bytes + new_bytes) as u64 > self.limits.cell_bytes {
            return Err(Failure::TooLarge { limit_bytes: self.limits.cell_bytes });
        }
        let puts = values.iter().map(|value| Put::Value(&value.0));
        let puts = if values.is_empty() { vec![Put::Nothing] } else { puts.collect() };
        let before = pending.notes.are_enabled().then(|| reading::siblings(&cell.state.live).len());
        let kept_ms = cell.old_expiry_ms.filter(|_| id.kind == CellKind::Field && !values.is_empty());
        let kept_ms = kept_ms.and_then(|_| inherited_ms(&cell.state, &observed.context, pending.now_ms()));
        let mut dots = Vec::new();
        for put in &puts {
            dots.extend(kept_ms.map(|_| self.mint()));
            let content = self.content(&cell, &observed.context, put, &observed.seen);
            self.change_open(txn, open, &mut cell, content, observed.context.clone(), pending);
        }
        let siblings = reading::siblings(&cell.state.live).len();
        before.into_iter().for_each(|before| pending.note_siblings(open, &cell, before, siblings));
        pending.outcome.siblings = siblings as u64;
        match kept_ms {
            Some(ms) => self.set_ttl_of_values(txn, open, cell, (&dots, ms), pending),
            None => self.store_cell(txn, open, cell),
        }
        Ok(())
    }

    /// A string is removed as a cell; anything else as one event over the whole key, which costs the other
    /// replicas one event however many cells there are.
    pub(super) fn remove_key(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        put: &Put<'_>,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        if open.record.is_present() {
            pending.outcome.changed += 1;
        }
        if open.record.cell_count == 0 {
            let cell = self.load_cell(txn, open, CellId::value())?;
            if !cell.state.live.is_empty() {
                self.put(txn, open, cell, put, pending);
            }
            return Ok(());
        }
        let mut seen = self.meta.clock.clone();
        seen.union(&open.record.residual);
        self.remove_plain_cells(txn, open, &seen, true)?;
        let resets = self.observe_cells(txn, open, put, &mut seen)?;
        self.record_removed_in_key(txn, open, &seen, &resets)?;
        let change = Change { place: Place::Key(open.key.clone()), dot: self.mint(), entry: None, seen };
        self.remove_seen_in_key(txn, open, &change.seen)?;
        self.add_to_clock(txn, change.dot, change.place.borrowed());
        pending.push_change(change);
        self.put_resets(txn, open, resets, pending)
    }

    /// Adds every live dot of the key to `seen`, and returns the counter resets that a removal must record. Residuals
    /// are not added: they apply only to their own key or cell, and may contain dots of other places that this node has
    /// not seen.
    pub(super) fn observe_cells(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        put: &Put<'_>,
        seen: &mut Context,
    ) -> Result<Vec<(CellId, Vec<Seen>)>, StoreError> {
        if open.record.cell_count > 1 && self.can_remove_by_prefix(txn, Some(open))? {
            return Ok(Vec::new());
        }
        txn.check_budget(open.record.cell_count)?;
        let mut cells = CellCursor::new(self.id, open);
        let mut resets = Vec::new();
        while let Some(listed) = cells.next(txn)? {
            let cell = self.load_listed(txn, open, listed)?;
            seen.extend(cell.state.live.dots().copied());
            if let Some(Content::Reset { seen }) = self.content(&cell, seen, put, &[]) {
                resets.push((cell.id, seen));
            }
        }
        Ok(resets)
    }

    pub(super) fn put_resets(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        resets: Vec<(CellId, Vec<Seen>)>,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        for (id, seen) in resets {
            let cell = self.load_cell(txn, open, id)?;
            self.change(txn, open, cell, Some(Content::Reset { seen }), Context::new(), pending);
        }
        Ok(())
    }

    /// Builds the content of the new dot. It keeps the marks of replaced counter runs that a live tally still needs, or
    /// that an event not yet known everywhere might need.
    pub(super) fn content(
        &self,
        cell: &OpenCell,
        seen: &Context,
        put: &Put<'_>,
        observed: &[Seen],
    ) -> Option<Content<Actor>> {
        let mut marks = Vec::new();
        if cell.state.live.iter().any(|(_, entry)| is_counter_content(&entry.content)) || !observed.is_empty() {
            marks = self.marks(cell, seen, observed, !matches!(put, Put::Expired));
        }
        match put {
            Put::Value(bytes) => Some(Content::Value { bytes: bytes.to_vec(), seen: marks }),
            Put::Member => Some(Content::Member),
            Put::Evicted => None,
            Put::Nothing | Put::Expired if marks.is_empty() => None,
            Put::Nothing | Put::Expired => Some(Content::Reset { seen: marks }),
        }
    }

    fn marks(&self, cell: &OpenCell, seen: &Context, observed: &[Seen], cancels: bool) -> Vec<Seen> {
        let live = &cell.state.live;
        let replaced = || live.iter().filter(|(dot, _)| seen.contains(dot));
        let tallies_of = |(dot, entry): (&'_ Dot, &'_ Entry)| match &entry.content {
            Content::Tally(tally) => Some((*dot, *tally)),
            _ => None,
        };
        let gone: Vec<_> = replaced().filter(|_| cancels).filter_map(tallies_of).collect();
        let open_marks = replaced()
            .flat_map(|(dot, entry)| entry.content.seen().iter().filter(move |mark| !self.is_mark_obsolete(dot, mark)));
        let wanted = Tallies::new(gone.iter().map(|(dot, tally)| (dot, tally)), open_marks.chain(observed)).reset();
        let rest: Vec<_> = live.iter().filter(|(dot, _)| !seen.contains(dot)).filter_map(tallies_of).collect();
        let rest = Tallies::new(rest.iter().map(|(dot, tally)| (dot, tally)), []);
        let held = replaced().flat_map(|(_, entry)| entry.content.seen()).filter(|mark| rest.needs(mark));
        let mut marks: Vec<Seen> = wanted.into_iter().filter(|mark| !self.is_alone() || rest.needs(mark)).collect();
        for mark in held {
            if !marks.iter().any(|kept| kept.run == mark.run) {
                marks.push(mark.clone());
            }
        }
        marks
    }

    /// Mints the event, applies it and stores the cell.
    pub(super) fn change(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        mut cell: OpenCell,
        content: Option<Content<Actor>>,
        seen: Context,
        pending: &mut PendingWrite,
    ) {
        let counts = pending.notes.are_enabled() && cell.id.kind.may_have_siblings();
        let before = counts.then(|| reading::siblings(&cell.state.live).len());
        self.change_open(txn, open, &mut cell, content, seen, pending);
        if let Some(before) = before {
            pending.note_siblings(open, &cell, before, reading::siblings(&cell.state.live).len());
        }
        self.store_cell(txn, open, cell);
    }

    /// Mints the event and applies it to a cell that is stored later.
    pub(super) fn change_open(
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
            let marks = content.as_ref().map_or(&[][..], Content::seen);
            self.record_removed_in_cell(&open.key, &cell.id, &cell.state.live, &seen, marks);
        }
        self.caches.watches.note_write(&cell.id, &cell.state.live, content.as_ref());
        let mut entry = content.map(|content| Entry { at: pending.env.timestamp, content });
        if let Some(entry) = &mut entry {
            let is_register = matches!(cell.id.kind, CellKind::Value | CellKind::Field | CellKind::Score);
            if let Some(term) = pending.env.term
                && is_register
                && matches!(entry.content, Content::Value { .. })
                && Label::term(&self.mint(), entry).is_none()
            {
                Label::Term(term.get()).attach(&self.mint(), &mut entry.content);
            }
        }
        let place = Place::Cell(open.key.clone(), cell.id.clone());
        let change = Change { place, dot: self.mint(), entry, seen };
        self.apply_to_cell(txn, open, cell, &change);
        pending.push_change(change);
    }
}

fn check_kind(open: &OpenKey, wanted: Option<CellKind>) -> Result<(), Failure> {
    match (wanted, open.record.kind()) {
        (Some(wanted), Some(kind)) if wanted.makes_key() && kind != wanted => Err(Failure::WrongType),
        _ => Ok(()),
    }
}
