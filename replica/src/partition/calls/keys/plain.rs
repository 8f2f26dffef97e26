//! The reads and writes of a call that use its [open key](crate::partition::plain) where they can.

use std::borrow::Cow;
use std::cell::RefMut;
use std::ops::ControlFlow;

use crate::error::StoreError;
use crate::model::place::{CellId, CellKind};
use crate::operation::{ByteString, CELL_BYTES, Failure, Read, Write, index_range};
use crate::partition::calls::keys::{Access, Keys};
use crate::partition::plain::{Applied, PlainKey, PlainWrite};
use crate::partition::records::walk::{Start, VisitValues, visit_siblings};

impl Keys<'_, '_> {
    /// Opens the key with this stored name, if it is plain. A walk has the open key while its visitor runs.
    #[inline]
    pub(super) fn open_plain(&self, stored: &[u8]) -> Result<Option<RefMut<'_, PlainKey>>, StoreError> {
        let Ok(mut open) = self.open_key.try_borrow_mut() else { return Ok(None) };
        Ok(self.partitions.current().open_plain(self.txn, &mut open, stored, self.now_ms())?.then_some(open))
    }

    /// Returns the type of a key, and the number of its members, fields or elements of that type.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn size(&self, key: &[u8]) -> Result<(Option<CellKind>, u64), StoreError> {
        if let Some(open) = self.open_plain(&self.locate(key)?)? {
            return Ok(open.size());
        }
        let found = self.read(key, &Read::Summary)?;
        Ok((found.kind, found.kind.map_or(0, |kind| found.counts.of(kind))))
    }

    /// Returns the time at which a key expires, if it exists.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn expiry_ms(&self, key: &[u8]) -> Result<Option<u64>, StoreError> {
        if let Some(ms) = self.open_plain(&self.locate(key)?)?.and_then(|open| open.expiry_ms()) {
            return Ok(ms);
        }
        let found = self.read(key, &Read::Summary)?;
        Ok(found.kind.and(found.deadline_ms))
    }

    /// Visits the names and winning values of the cells that a [`Read::Slice`] selects, if the key has their type. Returns its type.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn slice(
        &self,
        key: &[u8],
        kind: CellKind,
        (from, to): (i64, i64),
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Result<Option<CellKind>, StoreError> {
        let (own_kind, count) = self.size(key)?;
        let ranks = index_range(count, from, to);
        if own_kind != Some(kind) || ranks.is_empty() {
            return Ok(own_kind);
        }
        let mut left = ranks.end - ranks.start;
        self.txn.check_budget(left)?;
        let first = if ranks.start == 0 { None } else { self.name_at(key, kind, ranks.start)? };
        let start = first.as_deref().map_or(Start::First, Start::From);
        self.walk_values(key, kind, start, &mut |name, values| {
            let value = values.first().map_or(&[][..], |winner| winner);
            if self.charge_cell(name.len() + value.len()).is_err() {
                return ControlFlow::Break(());
            }
            visit(name, value);
            left -= 1;
            if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        self.memory_meter.charge(0).map(|()| own_kind)
    }

    /// Returns the name of the cell at this position in the order of names.
    fn name_at(&self, key: &[u8], kind: CellKind, position: u64) -> Result<Option<Vec<u8>>, StoreError> {
        let stored = self.locate(key)?;
        let is_indexed = self.partitions.current().caches.rank_indexes.borrow().has(&stored, kind);
        // The index of a sorted set is in the order of scores.
        if is_indexed && kind != CellKind::Score {
            return Ok(self.at_places(key, kind, position..position + 1)?.pop().map(|(name, _)| name));
        }
        let found = self.read(key, &Read::Slice { kind, from: position as i64, to: position as i64 })?;
        Ok(found.of(kind).next().map(|(name, _)| name.to_vec()))
    }

    /// Returns the type of a key, and the winning value of one of its cells if the key has the cell's type. The value of a
    /// member is empty.
    ///
    /// # Errors
    /// As [`Keys::read`].
    #[inline]
    pub fn value(
        &self,
        key: &[u8],
        kind: CellKind,
        name: &[u8],
    ) -> Result<(Option<CellKind>, Option<Vec<u8>>), StoreError> {
        let stored = self.locate(key)?;
        if let Ok(mut open) = self.open_key.try_borrow_mut()
            && let Some(found) =
                self.partitions.current().plain_value(self.txn, &mut open, &stored, self.now_ms(), kind, name)?
        {
            let bytes = found.1.as_ref().map_or(0, |value| CELL_BYTES + name.len() + value.len());
            return self.memory_meter.charge(bytes).map(|()| found);
        }
        let id = CellId { kind, name: name.to_vec() };
        let found = self.read(key, &Read::Cells(vec![id.clone()]))?;
        if found.kind != Some(kind) {
            return Ok((found.kind, None));
        }
        Ok((found.kind, found.value(&id).map(Cow::into_owned)))
    }

    /// As [`Keys::walk`], with the values of each cell's siblings, the winner first.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn walk_values(
        &self,
        key: &[u8],
        kind: CellKind,
        start: Start<'_>,
        visit: &mut VisitValues<'_>,
    ) -> Result<(), StoreError> {
        match self.open_plain(&self.locate(key)?)? {
            // This saves a scan, which reads the store if the cache is cold.
            Some(open) if !open.has_cells() => Ok(()),
            Some(mut open) => self.partitions.current().walk_values(self.txn, open.cell_path(kind, b""), start, visit),
            None => self.walk(key, kind, start, &mut |name, cell| visit_siblings(name, cell, visit)),
        }
    }

    /// Returns the name of the first present cell of a kind that a walk from `start` visits.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn outermost(&self, key: &[u8], kind: CellKind, start: Start<'_>) -> Result<Option<Vec<u8>>, StoreError> {
        let mut found = None;
        self.walk_values(key, kind, start, &mut |name, _| {
            found = Some(name.to_vec());
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    /// Passes a plain key to `write`. Returns `None` if the key is not plain, or `write` does.
    #[inline]
    pub(super) fn write_plain<R>(
        &mut self,
        key: &[u8],
        write: impl FnOnce(&mut PlainWrite<'_, '_>) -> Result<Option<R>, Failure>,
    ) -> Result<Option<R>, Failure> {
        if self.access == Access::ReadOnly {
            return Err(Failure::LooksOnly);
        }
        let stored = self.locate(key)?;
        let mut own = (!self.pending_write.is_direct).then(|| Box::new(self.pending_write.nested()));
        let pending = own.as_deref_mut().unwrap_or(self.pending_write);
        let partition = self.partitions.current_mut();
        let Some(mut plain) = PlainWrite::open(partition, self.txn, self.open_key.get_mut(), &stored, pending)? else {
            return Ok(None);
        };
        let result = write(&mut plain).inspect_err(|_| self.open_key.get_mut().close())?;
        match own {
            Some(own) => self.end_write(*own)?,
            None => self.check_direct_bytes()?,
        }
        Ok(result)
    }

    /// As [`Keys::write`], for a caller that does not need the events.
    ///
    /// # Errors
    /// As [`Keys::write`].
    #[inline]
    pub fn apply(&mut self, key: &[u8], write: &Write) -> Result<Applied, Failure> {
        let plain = self.write_plain(key, |plain| {
            let (applied, rest) = plain.write(write)?;
            plain.count(applied);
            Ok(Some((applied, rest)))
        });
        match plain?.unwrap_or((Applied::default(), Some(Cow::Borrowed(write)))) {
            (applied, None) => Ok(applied),
            (first, Some(rest)) => {
                self.apply_rest(key, &rest).map(|it| Applied { changed: first.changed + it.changed, ..it })
            }
        }
    }

    fn apply_rest(&mut self, key: &[u8], write: &Write) -> Result<Applied, Failure> {
        let mut own = self.begin_write()?;
        let key = self.locate(key)?;
        self.partitions.current_mut().write_any_key(self.txn, &key, write, &mut own)?;
        let applied = Applied::from(&own.outcome);
        self.end_write(own).map(|()| applied)
    }

    /// Replaces a key with a string, which expires at a time or never.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn set(&mut self, key: &[u8], value: &[u8], expiry_ms: Option<u64>) -> Result<(), Failure> {
        let set = |plain: &mut PlainWrite<'_, '_>| Ok(plain.set(value, expiry_ms).map(|applied| plain.count(applied)));
        if self.write_plain(key, set)?.is_none() {
            self.apply(key, &Write::Set(value.to_vec()))?;
            if let Some(ms) = expiry_ms {
                let text = ByteString(ms.to_string().into_bytes());
                self.apply(key, &Write::Put(CellKind::Deadline, vec![(ByteString::default(), text)]))?;
            }
        }
        Ok(())
    }

    /// Writes a new cell without looking for an existing one. Its name must derive from [`next_dot`](Self::next_dot),
    /// as a [`Position`](crate::Position) does, so that none can exist.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn put_new(&mut self, key: &[u8], kind: CellKind, name: Vec<u8>, value: &[u8]) -> Result<(), Failure> {
        if self.write_plain(key, |plain| Ok(plain.put_new(kind, &name, value)))?.is_some() {
            return Ok(());
        }
        let mut own = self.begin_write()?;
        let key = self.locate(key)?;
        self.partitions.current_mut().put_new(self.txn, &key, CellId { kind, name }, value, &mut own)?;
        self.end_write(own)
    }
}
