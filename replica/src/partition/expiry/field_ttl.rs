//! TTLs of hash fields: setting them, keeping them through other writes, and removing expired fields.
//!
//! A field follows the rules of a string key. Its TTLs are entries of its own cell ([`Ttls::of_field`]), so a write that
//! replaces the field replaces them too. The removal of an expired field is final, and another node may have renewed it.
//! So in a cluster only a sweep or a write to that field removes it.

use crdt::rules::{Label, number};
use crdt::{Content, Hlc};

use crate::error::StoreError;
use crate::history::Untouched;
use crate::id::{Actor, Cell, Dot, Entry};
use crate::model::place::{CellId, CellKind};
use crate::partition::Partition;
use crate::partition::expiry::hide::{Ttls, is_expiry_record};
use crate::partition::records::open::{LoggedWrite, OpenCell, OpenKey};
use crate::partition::write::notes::Noted;
use crate::partition::write::pending::{PendingWrite, Put, Sweep};
use crate::partition::write::target::Target;
use crate::store::Txn;
use crate::vector_clock::Context;

/// The note on a key that has lost fields to their TTLs.
const EXPIRED_NOTE: &str = "hexpired";

fn is_ttl(dot: &Dot, entry: &Entry) -> bool {
    Label::field_ttl(dot, entry).is_some() && !is_expiry_record(dot, entry)
}

fn dots_where(cell: &Cell, is_selected: impl Fn(&Dot, &Entry) -> bool) -> Context {
    cell.iter().filter(|(dot, entry)| is_selected(dot, entry)).map(|(dot, _)| *dot).collect()
}

impl Partition {
    /// Returns whether a key exists for clients, as far as the TTLs of its fields go.
    pub(in crate::partition) fn is_visible(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        now_ms: u64,
    ) -> Result<bool, StoreError> {
        Ok(open.record.kinds_present() > u8::from(self.is_hash_expired(txn, open, now_ms)?))
    }

    /// Returns whether a key has fields, and all of them have expired.
    fn is_hash_expired(&self, txn: &Txn<'_>, open: &OpenKey, now_ms: u64) -> Result<bool, StoreError> {
        let fields = open.record.live_cells_by_kind.of(CellKind::Field);
        Ok(fields > 0 && self.expired_fields(txn, open, now_ms)? >= fields)
    }

    /// Returns the fields whose expired entries must be removed before a write.
    #[inline]
    pub(in crate::partition) fn fields_to_expire(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        target: Target<'_>,
        now_ms: u64,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        if !self.has_due_fields(txn, open, now_ms)? {
            return Ok(Vec::new());
        }
        let is_other_type = target.kind().is_some_and(|kind| kind.makes_key() && kind != CellKind::Field);
        let is_in_the_way = is_other_type && open.record.kind() == Some(CellKind::Field);
        let takes_all = self.is_alone() || target.is_whole_key();
        if takes_all || (is_in_the_way && self.is_hash_expired(txn, open, now_ms)?) {
            return self.due_fields(txn, &open.key, now_ms);
        }
        Ok(target.fields())
    }

    /// Removes the expired entries of these fields.
    pub(in crate::partition) fn expire_fields(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        fields: Vec<Vec<u8>>,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let present = open.record.live_cells_by_kind.of(CellKind::Field);
        for field in fields {
            self.expire_field(txn, open, CellId::field(field), pending)?;
        }
        if open.record.live_cells_by_kind.of(CellKind::Field) < present {
            pending.notes.add(&open.key, Noted::Own(EXPIRED_NOTE));
            if !open.record.is_present() {
                pending.notes.add(&open.key, Noted::Own("del"));
            }
        }
        Ok(())
    }

    /// Removes a field's expired entries. Unless every owner has reported since, it leaves a record of the expiry,
    /// which hides earlier increments that arrive later.
    fn expire_field(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        id: CellId,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let now_ms = pending.now_ms();
        let cell = self.load_cell(txn, open, id.clone())?;
        let Some(ttls) = Ttls::of_field(&cell.state.live) else { return Ok(()) };
        let cutoff = ttls.cutoff(now_ms);
        pending.env.timestamp = pending.env.timestamp.max(cutoff);
        let has_passed = ttls.key_ms().is_some_and(|ms| ms <= now_ms);
        let leaves_record = has_passed && pending.env.expiry_sweep != Some(Sweep::AllOwnersSeen) && !self.is_alone();
        let mut seen = dots_where(&cell.state.live, |dot, entry| {
            let is_due = Label::field_ttl(dot, entry).flatten().is_some_and(|ms| ms <= now_ms);
            match is_expiry_record(dot, entry) {
                true => leaves_record || (is_due && pending.env.expiry_sweep.is_some()),
                false => is_due,
            }
        });
        seen.extend(ttls.expired_in(&cell.state.live, true, now_ms));
        if !seen.is_empty() {
            self.put_over(txn, open, cell, &Put::Expired, seen, pending);
        }
        if leaves_record {
            let now = pending.env.timestamp;
            let labels = vec![Label::FieldTtl(Some(now.millis())), Label::Expired(cutoff)];
            // Release 0.2.0 takes the record for a TTL, which ends what was written up to the record's own time.
            pending.env.timestamp = Hlc(now.0.saturating_sub(1));
            let cell = self.load_cell(txn, open, id)?;
            self.put_field_labels(txn, open, cell, (labels, Context::new()), pending);
            pending.env.timestamp = now;
        }
        Ok(())
    }

    /// Replaces these dots of a field with an entry that has only labels.
    fn put_field_labels(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cell: OpenCell,
        (labels, seen): (Vec<Label<Actor>>, Context),
        pending: &mut PendingWrite,
    ) {
        let content = Content::Reset { seen: labels.iter().map(|label| label.to_mark(&self.mint())).collect() };
        self.change(txn, open, cell, Some(content), seen, pending);
    }

    /// `HEXPIRE` and `HPERSIST`: replaces the TTLs of a field with one for all its live entries.
    pub(in crate::partition) fn set_field_ttl(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cell: OpenCell,
        ms: Option<u64>,
        pending: &mut PendingWrite,
    ) {
        let values = cell.state.live.iter().filter(|(dot, entry)| number::value(dot, entry).is_some());
        let labels = values.map(|(dot, _)| Label::ValueTtl(*dot)).chain([Label::FieldTtl(ms)]).collect();
        self.record_reference(&open.key, cell.id.kind, &cell.id.name);
        let seen = dots_where(&cell.state.live, is_ttl);
        let is_untouched =
            |logged: &LoggedWrite| logged.cells.get(&cell.id).is_none_or(|old| old.untouched == Untouched::Value);
        let untouched = open.logged.as_deref().is_some_and(is_untouched).then(|| cell.id.clone());
        self.put_field_labels(txn, open, cell, (labels, seen), pending);
        if let Some(old) = untouched.and_then(|id| open.logged.as_mut()?.cells.get_mut(&id)) {
            old.untouched = Untouched::Value;
        }
    }

    /// Gives a TTL to these values of a field. The TTLs of its other siblings stay.
    pub(in crate::partition) fn set_ttl_of_values(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cell: OpenCell,
        (values, ms): (&[Dot], u64),
        pending: &mut PendingWrite,
    ) {
        let labels = values.iter().copied().map(Label::ValueTtl).chain([Label::FieldTtl(Some(ms)), Label::KeptTtl]);
        self.put_field_labels(txn, open, cell, (labels.collect(), Context::new()), pending);
    }

    /// Restores the TTL that a field showed before an increment; a new field has none. In a cluster the TTL is recorded
    /// with the increment, which keeps it if it survives a concurrent removal.
    pub(in crate::partition) fn keep_field_ttl(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        (id, before_ms): (CellId, Option<u64>),
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let cell = self.load_cell(txn, open, id)?;
        if cell.state.field_deadline_ms(pending.now_ms()) != before_ms {
            self.set_field_ttl(txn, open, cell, before_ms, pending);
        } else if before_ms.is_some() && !self.is_alone() {
            let labels = vec![Label::FieldTtl(before_ms), Label::KeptTtl];
            let seen = dots_where(&cell.state.live, |dot, entry| Label::all(dot, entry).eq(labels.iter().cloned()));
            self.put_field_labels(txn, open, cell, (labels, seen), pending);
        }
        Ok(())
    }
}
