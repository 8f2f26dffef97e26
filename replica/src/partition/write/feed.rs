//! Writes the entries of [change feeds](crate::model::feed).

use std::sync::Arc;

use crate::error::StoreError;
use crate::model::feed;
use crate::model::namespace::Namespace;
use crate::model::place::{CellKind, PlaceRef};
use crate::operation::{Failure, Write};
use crate::partition::Partition;
use crate::partition::plain::{PlainKey, PlainWrite};
use crate::partition::write::pending::{PendingWrite, WriteEnv};
use crate::record;
use crate::store::Txn;
use crate::vector_clock::Context;

/// The feeds that a partition's writes go to.
#[derive(Clone, Debug)]
pub(in crate::partition) struct Feeds {
    hidden_keys: Arc<[Vec<u8>]>,
    /// The stored names of the keys that the current write has changed, and whose entries it has yet to replace.
    changed_keys: Vec<Vec<u8>>,
}

fn is_in_feed(key: &[u8], hidden_key: &[u8]) -> bool {
    feed::prefix_in(hidden_key).is_some_and(|prefix| Namespace::split(key).1.starts_with(prefix))
}

impl Feeds {
    /// Notes the key of one of this node's events.
    pub(in crate::partition) fn note(&mut self, place: PlaceRef<'_>) {
        let (PlaceRef::Key(key) | PlaceRef::Cell(key, ..)) = place else { return };
        if self.hidden_keys.iter().any(|hidden_key| is_in_feed(key, hidden_key))
            && !feed::is_hidden(key)
            && self.changed_keys.last().is_none_or(|last| last != key)
        {
            self.changed_keys.push(key.to_vec());
        }
    }

    pub(in crate::partition) fn forget_last(&mut self, key: &[u8]) {
        self.changed_keys.pop_if(|last| last == key);
    }

    /// Forgets the keys of a write that has failed.
    pub(in crate::partition) fn roll_back(&mut self) {
        self.changed_keys.clear();
    }
}

impl Partition {
    pub(crate) fn set_feeds(&mut self, hidden_keys: &Arc<[Vec<u8>]>) {
        let feeds = || Box::new(Feeds { hidden_keys: Arc::clone(hidden_keys), changed_keys: Vec::new() });
        self.feeds = (!hidden_keys.is_empty()).then(feeds);
    }

    /// Replaces the entries of the keys that a write has changed. It must be the write's last step.
    #[inline]
    pub(in crate::partition) fn write_feed_entries(
        &mut self,
        txn: &mut Txn<'_>,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        match &self.feeds {
            Some(feeds) if !feeds.changed_keys.is_empty() => self.write_changed_entries(txn, pending),
            _ => Ok(()),
        }
    }

    fn write_changed_entries(&mut self, txn: &mut Txn<'_>, pending: &mut PendingWrite) -> Result<(), Failure> {
        let Some(feeds) = &mut self.feeds else { return Ok(()) };
        let (hidden_keys, mut keys) = (Arc::clone(&feeds.hidden_keys), std::mem::take(&mut feeds.changed_keys));
        keys.sort_unstable();
        keys.dedup();
        let last_event = pending.last_event;
        for hidden_key in hidden_keys.iter() {
            let mut open = PlainKey::default();
            for key in keys.iter().filter(|key| is_in_feed(key, hidden_key)) {
                if pending.is_direct && self.put_plain_entry(txn, &mut open, hidden_key, key, pending)? {
                    continue;
                }
                let mut own = PendingWrite::new(WriteEnv { is_blind: false, expiry_sweep: None, ..pending.env });
                if !self.put_plain_entry(txn, &mut open, hidden_key, key, &mut own)? {
                    open.close();
                    self.put_note(txn, hidden_key, (key, &[]), &mut own)?;
                }
                pending.add_hidden(own);
            }
        }
        pending.last_event = last_event;
        keys.clear();
        if let Some(feeds) = &mut self.feeds {
            feeds.changed_keys = keys;
        }
        Ok(())
    }

    fn put_plain_entry(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut PlainKey,
        hidden_key: &[u8],
        key: &[u8],
        pending: &mut PendingWrite,
    ) -> Result<bool, StoreError> {
        let Some(mut plain) = PlainWrite::open(self, txn, open, hidden_key, pending)? else { return Ok(false) };
        plain.put_feed_entry(key)
    }

    fn put_note(
        &mut self,
        txn: &mut Txn<'_>,
        hidden_key: &[u8],
        (name, value): (&[u8], &[u8]),
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        self.write_any_key(txn, hidden_key, &Write::Put(CellKind::Note, vec![(name.into(), value.into())]), pending)
    }

    /// Replaces the floor of a feed.
    pub(in crate::partition) fn put_floor(
        &mut self,
        txn: &mut Txn<'_>,
        hidden_key: &[u8],
        floor: &Context,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        let mut own = PendingWrite::new(pending.env);
        self.put_note(txn, hidden_key, (hidden_key, &record::encode(floor)), &mut own)?;
        pending.changes.extend(own.changes);
        Ok(())
    }
}
