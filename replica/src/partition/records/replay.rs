//! Replays a [write-ahead log](crate::wal): turns its events into the records of clocks and of the log of dots.
//!
//! The store may already have any of the log's changes. That is harmless: a change sets a record, a dot is added to a
//! set, and counts are absolute. A splice applies to the record that the log has before it. A record is logged whole when it first changes after a
//! checkpoint has taken it, so if the log begins later than that, the store has the splice.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::error::StoreError;
use crate::id::{Actor, PartitionId};
use crate::model::namespace::KeysByNamespace;
use crate::pack::{ActorTable, key};
use crate::record::{self, DotTable, Meta, partition_of_record};
use crate::store::{Store, Visit, is_block, prefix_end};
use crate::vector_clock::{Context, MAX_RUN_EVENTS};
use crate::wal::splice::{MIN_SPLICED_BLOCK_BYTES, MIN_SPLICED_BYTES, Splices, Unchanged};
use crate::wal::{self, Change, Event};

/// The events of a partition since the log last had its whole record.
#[derive(Debug, Default)]
struct Unstored {
    dots: Context,
    counts: Option<(u64, KeysByNamespace)>,
}

/// A replay in progress. [Apply](Replay::apply) the changes of the log in order, then [finish](Replay::finish).
#[derive(Debug, Default)]
pub struct Replay {
    partitions: BTreeMap<PartitionId, Unstored>,
    /// The records that splices may follow, each with whether one has.
    large_records: BTreeMap<Vec<u8>, (Vec<u8>, bool)>,
    dropped_splices: u64,
}

impl Replay {
    /// Takes the next change of the log, and passes the changes of stored records that it stands for to `store`.
    pub fn apply(&mut self, change: Change<'_>, store: &mut dyn FnMut(Change<'_>)) {
        let Some(id) = partition_of_record(change.key) else { return store(change) };
        for event in wal::events(&change) {
            let unstored = self.partitions.entry(id).or_default();
            match event {
                Event::Dot(dot, place) if (1..=MAX_RUN_EVENTS).contains(&dot.counter) => {
                    unstored.dots.insert(dot);
                    if place.iter().any(|part| !part.is_empty()) {
                        store(Change::edit(&DotTable::Log.record(id, &dot), Some(&place.concat())));
                    }
                }
                Event::Run(first, last) if first.counter > 0 && last.counter <= MAX_RUN_EVENTS => {
                    unstored.dots.insert_stretch(&first, &last);
                }
                Event::Dot(..) | Event::Run(..) => {}
                Event::Counts(counts) => {
                    let mut counts = counts.iter().map(|keys| u64::from_le_bytes(*keys));
                    unstored.counts = counts.next().map(|all| (all, KeysByNamespace(counts.collect())));
                }
            }
        }
        if let [b'M', _, _] = change.key {
            self.partitions.remove(&id);
        }
        if change.is_splice {
            self.dropped_splices += u64::from(self.splice(&change).is_none());
            return;
        }
        self.keep_if_large(&change);
        if change.is_prefix || change.value.is_some() || change.key != record::keys(id) {
            store(Change { events: &[], ..change });
        }
    }

    /// Returns the number of splices so far for which it had not the right record. The store has those, unless the log is damaged.
    #[must_use]
    pub fn dropped_splices(&self) -> u64 {
        self.dropped_splices
    }

    fn keep_if_large(&mut self, change: &Change<'_>) {
        let is_large = |record: &[u8]| match change.key[0] {
            b'K' => record.len() >= MIN_SPLICED_BYTES,
            _ => is_block(record) && record.len() >= MIN_SPLICED_BLOCK_BYTES,
        };
        match change.value {
            _ if !matches!(change.key[0], b'K' | b'C') => {}
            _ if change.is_prefix => {
                let end = prefix_end(change.key).expect("the prefix starts with a letter");
                self.large_records.extract_if(change.key.to_vec()..end, |_, _| true).for_each(drop);
            }
            Some(record) if is_large(record) => {
                drop(self.large_records.insert(change.key.to_vec(), (record.to_vec(), false)))
            }
            _ => drop(self.large_records.remove(change.key)),
        }
    }

    fn splice(&mut self, change: &Change<'_>) -> Option<()> {
        if change.key[0] == b'C' {
            let (block, is_spliced) = self.large_records.get_mut(change.key)?;
            return Unchanged::apply(change.value?, block).map(|()| *is_spliced = true);
        }
        let splices: Splices = postcard::from_bytes(change.value?).ok()?;
        let (record, is_spliced) =
            self.large_records.get_mut(change.key).filter(|(record, _)| record.starts_with(&splices.old_head))?;
        *is_spliced = true;
        splices.all.iter().try_for_each(|splice| splice.apply(record, 0).map(drop))
    }

    /// Returns the records that complete the replay, given a store with all its changes so far. A partition whose clock
    /// or actors do not decode is left as it is, so that [`Core::new`](crate::Core::new) reports the damage.
    ///
    /// # Errors
    /// [`StoreError`] if the store fails.
    pub fn finish(self, store: &dyn Store) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StoreError> {
        let spliced = self.large_records.into_iter().filter(|(_, (_, is_spliced))| *is_spliced);
        let mut records: BTreeMap<_, _> = spliced.map(|(path, (record, _))| (path, record)).collect();
        for (id, Unstored { dots, counts }) in self.partitions {
            let Ok(mut actors) = load_actors(id, |prefix, visit| store.scan(prefix, prefix, visit))? else { continue };
            let stored = store.get(&record::meta(id))?;
            let Ok(mut meta) = stored.map_or(Ok(Meta::default()), |it| key::unpack_meta(&it, &actors)) else {
                continue;
            };
            meta.clock.union(&dots);
            if let Some(counts) = counts {
                (meta.live_keys, meta.keys_by_namespace) = counts;
            }
            // An actor whose record is lost gets a number that the store lacks, which the next load reports as damage.
            records.insert(record::meta(id), key::pack_meta(&meta, &mut actors));
        }
        Ok(records)
    }
}

/// Reads a partition's actor table with `scan`. The inner error means that it does not decode.
pub(crate) fn load_actors(
    id: PartitionId,
    scan: impl FnOnce(&[u8], &mut Visit<'_>) -> Result<(), StoreError>,
) -> Result<Result<ActorTable, StoreError>, StoreError> {
    let mut actors = Vec::new();
    let mut damaged = None;
    scan(&record::actor_table(id), &mut |path, actor| {
        let expected = record::actor_entry(id, actors.len() as u32);
        match record::decode::<Actor>(actor) {
            Ok(actor) if path == expected => actors.push(actor),
            Ok(_) => damaged = Some(StoreError(format!("partition {id}: actor {} is missing", actors.len()))),
            Err(error) => damaged = Some(error),
        }
        if damaged.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(damaged.map_or(Ok(ActorTable::from_actors(actors)), Err))
}
