//! Writes to plain keys.

mod feed;
mod patch;
mod remote;
mod ttl;

use std::borrow::Cow;

use crdt::rules::Label;
use crdt::{Decimal, Mark, Tally};

use crate::error::StoreError;
use crate::id::Dot;
use crate::message::Change;
use crate::model::place::{CellId, CellKind, Place, PlaceRef, dot_digest};
use crate::operation::{Write, Written};
use crate::pack::delta::PlainChange;
use crate::pack::key::only_value;
use crate::pack::plain::{self, Payload, Single};
use crate::partition::Partition;
use crate::partition::cells::KeyChange;
use crate::partition::large_value::LargeValue;
use crate::partition::open::{Growth, size_of};
use crate::partition::pending::PendingWrite;
use crate::partition::plain::{PlainKey, Stored, count_of};
use crate::partition::rank_index::{EAGER_INDEX_SCORES, SortKey};
use crate::partition::removed::Identity;
use crate::store::Txn;

/// The result of a write, without its events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied {
    /// See [`Written::changed`].
    pub changed: u64,
    /// See [`Written::number`].
    pub number: Option<i64>,
}

impl Applied {
    const fn changed(changed: u64) -> Self {
        Self { changed, number: None }
    }
}

impl From<&Written> for Applied {
    fn from(written: &Written) -> Self {
        Self { changed: written.changed, number: written.number }
    }
}

/// A write to the open key. Each of its functions that returns `None` has changed nothing.
pub(in crate::partition) struct PlainWrite<'w, 's> {
    partition: &'w mut Partition,
    txn: &'w mut Txn<'s>,
    open: &'w mut PlainKey,
    key: &'w [u8],
    pending: &'w mut PendingWrite,
    /// Whether the key was present, the digest of its cells, and their number, before the write.
    before: (bool, u64, u64),
    /// The growth of its cells' records.
    grown_bytes: i64,
    /// Whether it has stored cells since the key's record.
    is_unsaved: bool,
}

/// A cell of a collection before a write.
#[derive(Clone, Copy, Default)]
struct OldCell {
    dot: Option<Dot>,
    fingerprint: u64,
    record: Stored,
    sort_key: SortKey,
}

impl<'w, 's> PlainWrite<'w, 's> {
    /// Opens a key for a write, if both are plain.
    #[inline]
    pub(in crate::partition) fn open(
        (partition, txn): (&'w mut Partition, &'w mut Txn<'s>),
        (open, key): (&'w mut PlainKey, &'w [u8]),
        pending: &'w mut PendingWrite,
    ) -> Result<Option<Self>, StoreError> {
        let is_plain = pending.is_plain()
            && !partition.caches.watches.has(key)
            && partition.waiting.floor.is_none()
            && partition.meta.residual.is_empty()
            && partition.open_plain(txn, open, key, pending.now_ms())?;
        let before = (open.kind().is_some(), open.head.digest, open.head.cell_count);
        Ok(is_plain.then_some(Self { partition, txn, open, key, pending, before, grown_bytes: 0, is_unsaved: false }))
    }

    /// Executes as much of a write as is plain. Returns the result of that, and the rest.
    #[inline]
    pub(in crate::partition) fn write<'r>(
        &mut self,
        write: &'r Write,
    ) -> Result<(Applied, Option<Cow<'r, Write>>), StoreError> {
        let whole = |applied: Option<Applied>| {
            applied.map_or((Applied::default(), Some(Cow::Borrowed(write))), |it| (it, None))
        };
        let (changed, left) = match write {
            Write::Set(value) => return Ok(whole(self.set(value, None))),
            Write::RemoveKey => return Ok(whole(self.remove_string())),
            Write::Increment(id, by) => return self.increment(id, *by).map(whole),
            Write::Put(CellKind::Deadline, cells) => {
                return Ok(whole(match &cells[..] {
                    [(name, text)] if name.0.is_empty() => self.expire(&text.0)?,
                    _ => None,
                }));
            }
            Write::Put(CellKind::Member, _) => return Ok(whole(None)),
            Write::Put(kind, cells) => self
                .change_cells(*kind, cells.iter().map(|(name, value)| (&name.0[..], Some(Payload::Value(&value.0)))))?,
            Write::Add(names) => {
                self.change_cells(CellKind::Member, names.iter().map(|it| (&it.0[..], Some(Payload::Member))))?
            }
            Write::Remove(kind, names) => self.change_cells(*kind, names.iter().map(|name| (&name.0[..], None)))?,
            _ => return Ok(whole(None)),
        };
        let rest = match write {
            _ if left == 0 => None,
            Write::Put(kind, cells) if left < cells.len() => {
                Some(Cow::Owned(Write::Put(*kind, cells[cells.len() - left..].to_vec())))
            }
            Write::Add(names) if left < names.len() => {
                Some(Cow::Owned(Write::Add(names[names.len() - left..].to_vec())))
            }
            Write::Remove(kind, names) if left < names.len() => {
                Some(Cow::Owned(Write::Remove(*kind, names[names.len() - left..].to_vec())))
            }
            _ => Some(Cow::Borrowed(write)),
        };
        Ok((Applied::changed(changed), rest))
    }

    /// Adds a result to the outcome of the call.
    #[inline]
    pub(in crate::partition) fn count(&mut self, applied: Applied) {
        self.pending.outcome.changed += applied.changed;
    }

    /// Returns whether a write can replace this dot without leaving a residual or a counter's reset.
    #[inline]
    fn can_replace(partition: &Partition, dot: &Dot, is_tally: bool) -> bool {
        partition.meta.clock.contains(dot) && (!is_tally || partition.is_alone())
    }

    /// Returns whether the key's TTL, if any, covers a write to a counter or collection as it is.
    #[inline]
    fn keeps_ttl(&self) -> bool {
        self.open.ttl.map_or(!self.open.head.has_ttl, |ttl| {
            self.partition.is_alone() && ttl.ms > self.pending.env.timestamp.millis()
        })
    }

    #[inline]
    fn record_removed(&mut self, cell: (CellKind, &[u8]), dot: &Dot, fingerprint: u64) {
        self.partition.record_removed(self.key, cell, dot, Identity { id: fingerprint, ..Identity::default() });
    }

    /// Records that the next event removes the key's string and its TTL.
    #[inline]
    fn record_removed_string(&mut self) {
        if let Some((dot, _)) = self.open.value {
            self.record_removed((CellKind::Value, b""), &dot, self.open.fingerprint);
        }
        self.record_removed_ttl();
    }

    #[inline]
    fn record_removed_ttl(&mut self) {
        if let Some(ttl) = self.open.ttl {
            self.partition.record_removed(
                self.key,
                (CellKind::Deadline, b""),
                &ttl.dot,
                Identity::of_ttl(ttl.fingerprint, ttl.ms),
            );
        }
    }

    /// Adds one of this node's events to the clock.
    #[inline]
    fn add_event(&mut self, dot: Dot, place: PlaceRef<'_>) {
        self.pending.last_event = Some((self.partition.id, dot));
        self.partition.add_to_clock(self.txn, dot, place);
    }

    /// Adds the event that replaces a cell's dot, and returns the new entry.
    #[inline]
    fn replace<'p>(
        &mut self,
        cell: (CellKind, &[u8]),
        replaced: Option<Dot>,
        new: Option<Payload<'p>>,
    ) -> Option<Single<'p>> {
        let (dot, at) = (self.partition.mint(), self.pending.env.timestamp);
        let single = new.map(|payload| Single { dot, at, payload });
        let change = PlainChange { key: self.key, cell, dot, replaced, entry: single.as_ref() };
        self.pending.push_plain(&change);
        self.add_event(dot, change.place());
        single
    }

    /// Stores a cell whose path is in the buffer, or removes it.
    #[inline]
    fn store_cell(&mut self, (kind, name): (CellKind, &[u8]), old: &OldCell, new: Option<&Single<'_>>) -> Stored {
        let PlainKey { buffer, head, .. } = self.open;
        head.digest ^= dot_digest((kind, name), [old.dot.as_ref(), new.map(|single| &single.dot)]);
        head.cell_count = (head.cell_count + u64::from(new.is_some())).saturating_sub(old.dot.is_some().into());
        let path_len = buffer.len();
        new.into_iter().for_each(|single| plain::write_cell(buffer, single, &mut self.partition.actors));
        let (path, record) = buffer.split_at(path_len);
        self.txn.edit_at(path, new.map(|_| record), old.record.hint);
        let bytes = new.map_or(0, |_| size_of(path, record));
        self.grown_bytes += bytes - old.record.bytes;
        Stored { bytes, ..old.record }
    }

    /// Stores the key's record with this value, which replaces that of the dot `old_value`.
    #[inline]
    fn save(&mut self, old_value: Option<Dot>, value: Option<&Single<'_>>) {
        self.save_around(None, old_value, value);
    }

    /// As [`PlainWrite::save`]. With a large value, `value` is its stub.
    fn save_around(&mut self, large: Option<LargeValue>, old_value: Option<Dot>, value: Option<&Single<'_>>) {
        let Self { partition, txn, open, key, before: (was_present, old_digest, old_cell_count), .. } = self;
        open.buffer.truncate(open.path_len);
        open.buffer[0] = b'K';
        let is_kept = value.is_some() || open.head.cell_count > 0;
        if is_kept {
            plain::write_key(&mut open.buffer, &open.head, value, &mut partition.actors);
        }
        let tally = |single: &Single<'_>| if let Payload::Tally(tally) = single.payload { Some(*tally) } else { None };
        open.value = value.map(|single| (single.dot, tally(single)));
        open.fingerprint = value.map_or(0, |single| partition.fingerprint_of(single));
        let (path, record) = open.buffer.split_at(open.path_len);
        let spliced = large.map(|large| {
            large.into_splices(record, &only_value(record, &partition.actors).expect("the record has the stub"))
        });
        let record_len = spliced.as_ref().map_or(record.len(), |(_, len)| *len);
        let bytes = if is_kept { (path.len() + record_len) as i64 } else { 0 };
        let with_value = |digest: u64, dot: Option<&Dot>| digest ^ dot_digest((CellKind::Value, b""), [dot, None]);
        partition.count_change(
            txn,
            &KeyChange {
                key: (key, open.hash),
                path,
                has_ttl: open.head.has_ttl,
                is_present: (*was_present, open.kind().is_some()),
                digests: (
                    with_value(*old_digest, old_value.as_ref()),
                    with_value(open.head.digest, value.map(|it| &it.dot)),
                ),
                growth: Growth {
                    bytes: self.grown_bytes + bytes - open.record.bytes,
                    cells: open.head.cell_count as i64 - *old_cell_count as i64,
                },
            },
        );
        if let Some((splices, _)) = spliced {
            txn.splice(path, &splices);
        } else if is_kept && !matches!(open.value, Some((_, None))) {
            txn.put_key_record(path, record, open.record.hint);
        } else {
            txn.edit_at(path, is_kept.then_some(record), open.record.hint);
        }
        open.record.bytes = bytes;
        self.before = (open.kind().is_some(), open.head.digest, open.head.cell_count);
        self.grown_bytes = 0;
        self.is_unsaved = false;
    }

    /// Returns whether the key is absent, or a string that can be replaced with its TTL.
    #[inline]
    fn is_replaceable(&self) -> bool {
        let PlainKey { head, value, ttl, .. } = &*self.open;
        head.cell_count == u64::from(head.has_ttl)
            && value.is_none_or(|(dot, tally)| Self::can_replace(self.partition, &dot, tally.is_some()))
            && ttl.map_or(!head.has_ttl, |ttl| Self::can_replace(self.partition, &ttl.dot, false))
    }

    /// Adds the event that removes a whole key.
    fn remove_all(&mut self) {
        let (key, dot) = (self.key, self.partition.mint());
        let change =
            || Change { place: Place::Key(key.to_vec()), dot, entry: None, seen: self.partition.clock().clone() };
        self.pending.push_lazily(change);
        self.add_event(dot, PlaceRef::Key(key));
    }

    /// Replaces the key with a string, and gives that a TTL.
    #[inline]
    pub(in crate::partition) fn set(&mut self, value: &[u8], expiry_ms: Option<u64>) -> Option<Applied> {
        let env = &self.pending.env;
        let is_valid = |ms| env.allows_per_value_ttls && ms > env.wall_ms && i64::try_from(ms).is_ok();
        (self.is_replaceable() && expiry_ms.is_none_or(is_valid)).then_some(())?;
        let old = self.open.value.map(|(dot, _)| dot);
        let had_ttl = self.open.ttl.is_some();
        self.record_removed_string();
        if had_ttl {
            self.remove_all();
        }
        let new = self.replace((CellKind::Value, b""), old.filter(|_| !had_ttl), Some(Payload::Value(value)));
        if had_ttl || expiry_ms.is_some() {
            self.replace_ttl(None, new.map(|single| Label::ValueTtl(single.dot)).as_ref().zip(expiry_ms));
        }
        self.save(old, new.as_ref());
        Some(Applied::changed(1 + u64::from(expiry_ms.is_some())))
    }

    fn remove_string(&mut self) -> Option<Applied> {
        self.is_replaceable().then_some(())?;
        let Some((old, _)) = self.open.value else { return Some(Applied::default()) };
        self.record_removed_string();
        if self.open.ttl.is_some() {
            self.remove_all();
            self.replace_ttl(None, None);
        } else {
            self.replace((CellKind::Value, b""), Some(old), None);
        }
        self.save(Some(old), None);
        Some(Applied::changed(1))
    }

    /// Returns the tally that adds to this node's own, or the first, and the new value of the counter.
    #[inline]
    fn next_tally(&self, old: Option<(Dot, Option<Tally>)>, by: i64) -> Option<(Tally, i64)> {
        let Some((dot, tally)) = old else {
            return Some((Tally { run: self.partition.mint().counter, total: by.into(), reset: Mark::default() }, by));
        };
        let tally = tally.filter(|_| dot.actor == self.partition.me && self.partition.meta.clock.contains(&dot))?;
        let total = Decimal::from(tally.total.whole().checked_add(by)?);
        Some((Tally { total, ..tally }, count_of(&dot, &tally)?.checked_add(by)?))
    }

    fn increment(&mut self, id: &CellId, by: i64) -> Result<Option<Applied>, StoreError> {
        let cell = (id.kind, &id.name[..]);
        let applied = |number| Applied { changed: 0, number: Some(number) };
        let is_string = id.kind == CellKind::Value && id.name.is_empty() && self.open.head.present.is_none();
        let number = if is_string && self.keeps_ttl() && self.open.head.cell_count == u64::from(self.open.head.has_ttl)
        {
            let Some((tally, number)) = self.next_tally(self.open.value, by) else { return Ok(None) };
            let old = self.open.value.map(|(dot, _)| dot);
            let new = self.replace(cell, old, Some(Payload::Tally(&tally)));
            self.save(old, new.as_ref());
            number
        } else if id.kind == CellKind::Field && self.is_collection(id.kind) {
            let mut old_tally = None;
            let Some(old) = self.find_cell(cell, |_, single| {
                old_tally = if let Payload::Tally(tally) = single.payload { Some(*tally) } else { None };
                true
            })?
            else {
                return Ok(None);
            };
            let Some((tally, number)) = self.next_tally(old.dot.map(|dot| (dot, old_tally)), by) else {
                return Ok(None);
            };
            self.change_cell(cell, &old, Some(Payload::Tally(&tally)));
            self.save(None, None);
            number
        } else {
            return Ok(None);
        };
        self.partition.checksums.cell_summary.add_counter(self.open.hash);
        Ok(Some(applied(number)))
    }

    /// Returns whether the key is absent or a collection of this kind, whose cells can be changed.
    #[inline]
    fn is_collection(&mut self, kind: CellKind) -> bool {
        self.holds_cells_of(kind) && self.keeps_ttl()
    }

    #[inline]
    fn assume_no_cells_if_absent(&mut self) {
        if self.open.record.bytes == 0 {
            let path_len = self.open.path_len;
            self.txn.assume_empty(&self.open.cell_path(CellKind::Note, b"")[..path_len]);
        }
    }

    /// Returns whether the key is absent or a collection of this kind. Notes belong to a stream.
    #[inline]
    fn holds_cells_of(&mut self, kind: CellKind) -> bool {
        if kind == CellKind::Note {
            return self.open.kind() == Some(CellKind::Entry);
        }
        self.assume_no_cells_if_absent();
        self.open
            .kind()
            .map_or_else(|| CellKind::COLLECTIONS.contains(&kind), |own| own == kind && kind != CellKind::Value)
    }

    /// Looks a cell up, and leaves its path in the buffer. Returns `None` unless it is absent, or plain and accepted.
    #[inline]
    fn find_cell(
        &mut self,
        (kind, name): (CellKind, &[u8]),
        accept: impl FnOnce(&Partition, &Single<'_>) -> bool,
    ) -> Result<Option<OldCell>, StoreError> {
        let partition = &*self.partition;
        let is_indexed = partition.caches.rank_indexes.borrow().has(self.key, kind);
        let path = self.open.cell_path(kind, name);
        let (old, hint) = self.txn.find(path, |record| {
            let Some(record) = record else { return Some((None, 0, 0, SortKey::Unranked)) };
            plain::read_cell(record, &partition.actors, |single| {
                let sort_key = if is_indexed { sort_key(kind, single)? } else { SortKey::Unknown };
                let is_accepted = !matches!(single.payload, Payload::Labelled(..)) && accept(partition, single);
                is_accepted.then_some((
                    Some(single.dot),
                    partition.fingerprint_in(kind, single),
                    size_of(path, record),
                    sort_key,
                ))
            })?
        })?;
        Ok(old.map(|(dot, fingerprint, bytes, sort_key)| OldCell {
            dot,
            fingerprint,
            record: Stored { hint, bytes },
            sort_key,
        }))
    }

    /// Replaces a cell of a collection, whose path is in the buffer.
    fn change_cell(&mut self, cell: (CellKind, &[u8]), old: &OldCell, new: Option<Payload<'_>>) {
        if let Some(dot) = &old.dot
            && !matches!(new, Some(Payload::Tally(_)))
        {
            self.record_removed(cell, dot, old.fingerprint);
        }
        let single = self.replace(cell, old.dot, new);
        self.store_in_collection(cell, old, single.as_ref());
    }

    /// Stores a cell of a collection, whose path is in the buffer, or removes it.
    #[inline]
    fn store_in_collection(&mut self, cell @ (kind, name): (CellKind, &[u8]), old: &OldCell, new: Option<&Single<'_>>) {
        let indexes = self.partition.caches.rank_indexes.get_mut();
        if indexes.may_have(self.key) {
            let sort_key = new.and_then(|single| sort_key(kind, single)).unwrap_or(SortKey::Unranked);
            indexes.update(self.key, kind, name, old.sort_key, sort_key);
        }
        self.store_cell(cell, old, new);
        if kind == CellKind::Note {
            return;
        }
        let count = (self.open.size().1 + u64::from(new.is_some())).saturating_sub(old.dot.is_some().into());
        self.open.head.present = (count > 0).then_some((kind, count));
    }

    /// Puts or removes cells, up to the first that is not plain. Returns how many it has added or removed, and how many
    /// are left.
    #[inline]
    fn change_cells<'c>(
        &mut self,
        kind: CellKind,
        cells: impl ExactSizeIterator<Item = (&'c [u8], Option<Payload<'c>>)>,
    ) -> Result<(u64, usize), StoreError> {
        let (mut changed, mut left, mut is_edited) = (0, cells.len(), false);
        // A rank index is built when a sorted set reaches its size, and a TTL is removed with the last cell.
        let count = self.open.size().1;
        let builds_index = kind == CellKind::Score && (count + 1..=count + left as u64).contains(&EAGER_INDEX_SCORES);
        if !self.is_collection(kind) || builds_index {
            return Ok((0, left.max(1)));
        }
        for (name, new) in cells {
            if new.is_none() && self.open.ttl.is_some() && self.open.size().1 == 1 {
                break;
            }
            let mut is_repeated = false;
            let found = self.find_cell((kind, name), |partition, old| {
                is_repeated = matches!(kind, CellKind::Member | CellKind::Score)
                    && new == Some(old.payload)
                    && partition.is_unobserved(&old.dot);
                Self::can_replace(partition, &old.dot, matches!(old.payload, Payload::Tally(_)))
            });
            let Some(old) = found? else { break };
            left -= 1;
            if let Some(same) = old.dot.filter(|_| is_repeated) {
                self.pending.repeat(self.partition.id, same);
            } else if old.dot.is_some() || new.is_some() {
                changed += u64::from(old.dot.is_some() != new.is_some());
                self.change_cell((kind, name), &old, new);
                is_edited = true;
            }
        }
        if is_edited {
            self.save(None, None);
        }
        Ok((changed, left))
    }

    /// Adds a cell that cannot exist yet.
    #[inline]
    pub(in crate::partition) fn put_new(&mut self, cell @ (kind, name): (CellKind, &[u8]), value: &[u8]) -> Option<()> {
        (matches!(kind, CellKind::Item | CellKind::Entry) && self.is_collection(kind)).then_some(())?;
        self.open.cell_path(kind, name);
        let old = OldCell { sort_key: SortKey::Unranked, ..OldCell::default() };
        self.change_cell(cell, &old, Some(Payload::Value(value)));
        self.save(None, None);
        self.count(Applied::changed(1));
        Some(())
    }

    /// Adds cells of which none is present, unless the key has any other record that one of them might be.
    pub(in crate::partition) fn put_all_new<'c>(
        &mut self,
        kind: CellKind,
        cells: &mut impl Iterator<Item = (&'c [u8], &'c [u8])>,
    ) -> Option<()> {
        let has_only_present = self.open.head.cell_count == self.open.size().1 + u64::from(self.open.head.has_ttl);
        (has_only_present && self.is_collection(kind)).then_some(())?;
        let (first, was_direct) = (self.partition.mint(), self.pending.is_direct);
        let old = OldCell { sort_key: SortKey::Unranked, ..OldCell::default() };
        for (name, value) in cells {
            self.open.cell_path(kind, name);
            let payload = if kind == CellKind::Member { Payload::Member } else { Payload::Value(value) };
            self.change_cell((kind, name), &old, Some(payload));
            // No replica is sent these events, so the first stands for all.
            self.pending.is_direct |= self.partition.is_alone();
        }
        self.pending.is_direct = was_direct;
        let last = Dot { counter: self.partition.minted(), ..first };
        if self.pending.outcome.own.context.insert_stretch(&first, &last) {
            self.save(None, None);
            self.count(Applied::changed(last.counter + 1 - first.counter));
        }
        Some(())
    }
}

/// Returns the position of a cell in its rank index, unless it is a score that is a sum.
#[inline]
fn sort_key(kind: CellKind, single: &Single<'_>) -> Option<SortKey> {
    match single.payload {
        Payload::Value(text) if kind == CellKind::Score => Some(SortKey::of_score(text)),
        _ => (kind != CellKind::Score).then_some(SortKey::BY_NAME),
    }
}
