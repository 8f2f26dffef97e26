//! Writes the TTL cell of a plain key.

use crdt::reading;
use crdt::rules::Label;

use super::{Applied, OldCell, PlainWrite};
use crate::error::StoreError;
use crate::id::{Actor, Dot};
use crate::model::place::CellKind;
use crate::operation::ByteString;
use crate::pack::plain::{self, Head, Payload, Single};
use crate::partition::plain::Ttl;
use crate::wal::splice::MIN_SPLICED_BYTES;

impl PlainWrite<'_, '_> {
    /// Replaces the TTL cell. Its old entry is `replaced`, unless an event has already removed it.
    pub(super) fn replace_ttl(&mut self, replaced: Option<Dot>, new: Option<(&Label<Actor>, u64)>) {
        let mut digits = itoa::Buffer::new();
        let mark = new.map(|(label, _)| label.to_mark(&self.partition.mint()));
        let payload =
            new.zip(mark.as_ref()).map(|((_, ms), mark)| Payload::Labelled(digits.format(ms).as_bytes(), mark));
        let single = payload.and_then(|payload| self.replace(CellKind::Deadline, b"", replaced, Some(payload)));
        self.store_ttl(single.zip(new.map(|(_, ms)| ms)));
    }

    /// Stores the TTL cell with this entry and expiry time, or removes it.
    pub(super) fn store_ttl(&mut self, new: Option<(Single<'_>, u64)>) {
        let old = self.open.ttl.take();
        self.open.cell_path(CellKind::Deadline, b"");
        let old_cell = old.map(|ttl| OldCell { dot: Some(ttl.dot), record: ttl.record, ..OldCell::default() });
        let single = new.as_ref().map(|(single, _)| single);
        let record = self.store_cell(CellKind::Deadline, b"", &old_cell.unwrap_or_default(), single);
        self.partition.reindex_ttl(self.txn, self.key, old.map(|ttl| ttl.ms), new.map(|(_, ms)| ms));
        self.open.head.has_ttl = new.is_some();
        self.open.ttl = new.map(|(single, ms)| Ttl {
            dot: single.dot,
            ms,
            fingerprint: self.partition.fingerprint_of(&single),
            record,
        });
    }

    /// Gives an existing key a TTL. The general code does that without copying a large string.
    pub(super) fn put_ttl(&mut self, cells: &[(ByteString, ByteString)]) -> Result<Option<Applied>, StoreError> {
        let [(name, text)] = cells else { return Ok(None) };
        if !name.0.is_empty() {
            return Ok(None);
        }
        let env = &self.pending.env;
        let ms = reading::parse_integer(&text.0)
            .and_then(|ms| u64::try_from(ms).ok())
            .filter(|ms| env.allows_per_value_ttls && *ms > env.wall_ms);
        let old = self.open.ttl;
        let is_plain = old.map_or(!self.open.head.has_ttl, |ttl| Self::can_replace(self.partition, &ttl.dot, false))
            && self.open.record.bytes < MIN_SPLICED_BYTES as i64;
        if !is_plain {
            return Ok(None);
        }
        let (Some(ms), Some(label)) = (ms, self.open.ttl_label()) else { return Ok(None) };
        self.record_removed_ttl();
        if matches!(label, Label::ValueTtl(_)) {
            self.partition.record_reference(self.key, CellKind::Value, b"");
        }
        self.replace_ttl(old.map(|ttl| ttl.dot), Some((&label, ms)));
        self.save_with_same_value()?;
        Ok(Some(Applied::changed(old.is_none().into())))
    }

    /// Stores the key's record again, with the new digest of its cells.
    pub(super) fn save_with_same_value(&mut self) -> Result<(), StoreError> {
        let mut value = None;
        if self.open.value.is_some() {
            self.open.buffer[0] = b'K';
            self.txn.read(&self.open.buffer[..self.open.path_len], |record| {
                plain::read_key(record?, &self.partition.actors, &mut Head::default(), |single| {
                    value = Some(single.to_entry())
                })
            })?;
        }
        let single = self.open.value.zip(value.as_ref()).and_then(|((dot, _), entry)| Single::of(dot, entry));
        assert_eq!(single.is_some(), self.open.value.is_some(), "the open key's value is plain");
        self.save(single.map(|single| single.dot), single.as_ref());
        Ok(())
    }
}
