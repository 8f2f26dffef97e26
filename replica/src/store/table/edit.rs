//! Edits of the table. Each is logged, and can be undone until its transaction ends.

use std::sync::Arc;

use crate::id::{Dot, PartitionId};
use crate::record;
use crate::store::table::{Removals, Table, locate, partition_number};
use crate::store::tree::{ABSENT, CREATED, DIRTY, Flags, Hint, Lookup, Node, SHARED_BYTES, Tree, UNKNOWN, span_end};
use crate::store::tree::{Scratch, UNLOGGED, Value};
use crate::wal::splice::{Splice, Splices, Unchanged};
use crate::wal::{Change, Events};

/// Once a transaction has logged this much, a record that it rewrites is logged only at its end.
const DEFER_FROM_BYTES: usize = 64 * 1024;
/// The undo list keeps buffers up to this size between transactions.
const KEPT_BYTES: usize = 64 * 1024;

/// Whether an edit is logged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::store) enum Logging {
    Logged,
    /// It is a block, of which only the changed part may be logged.
    Block(Unchanged),
    /// It is logged, and the store does not have the record.
    Created,
    /// A replay derives the record, which the store does not have. It may also bring a removed one back.
    Derived,
}

/// A state to roll back to: the lengths of the undo list and of the log.
#[derive(Clone, Copy)]
pub(in crate::store) struct Mark(usize, usize);

#[derive(Debug)]
struct UndoStep {
    /// The position in [`Undo::bytes`] of the path, which the old value follows unless that is `Replaced::Shared`.
    start: usize,
    path_len: usize,
    replaced: Replaced,
    flags: Flags,
    has_added_tombstone: bool,
}

#[derive(Debug)]
enum Replaced {
    Copied,
    /// The path and value of a large record.
    Shared(Arc<Vec<u8>>),
    /// The splices that undo some others.
    Spliced(Vec<Splice>),
    /// The tree before the removal of a prefix.
    Tree(Tree),
}

/// The replaced state of the current transaction, oldest first.
#[derive(Debug, Default)]
pub(super) struct Undo {
    steps: Vec<UndoStep>,
    bytes: Vec<u8>,
}

impl Undo {
    #[inline]
    fn push(&mut self, path: &[u8], (replaced, value): (Replaced, &[u8]), flags: Flags) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(path);
        self.bytes.extend_from_slice(value);
        self.steps.push(UndoStep { start, path_len: path.len(), replaced, flags, has_added_tombstone: false });
    }

    fn set_added_tombstone(&mut self, has_added: bool) {
        self.steps.last_mut().expect("an edit has pushed its step").has_added_tombstone = has_added;
    }
}

/// Returns the state of a path in its leaf.
#[inline]
fn flags_at(leaf: &Node, found: Result<usize, usize>) -> Flags {
    found.map_or_else(|gap| if leaf.is_complete_before(gap) { ABSENT } else { UNKNOWN }, |index| leaf.flags(index))
}

/// Stores a record in its leaf.
#[inline]
fn put(leaf: &mut Node, found: Result<usize, usize>, path: &[u8], value: &[u8], flags: Flags) {
    match found {
        Ok(index) => leaf.set(index, path, value, flags),
        Err(index) => leaf.insert(index, path, value, flags),
    }
    leaf.mark_used(found.unwrap_or_else(|index| index));
}

/// Removes a record from its leaf. At the end of a complete range it leaves a marker.
#[inline]
fn remove(leaf: &mut Node, found: Result<usize, usize>, path: &[u8]) {
    match found {
        Ok(index) if leaf.is_complete_before(index) == leaf.is_complete_before(index + 1) => leaf.remove(index),
        Ok(_) => put(leaf, found, path, &[], ABSENT),
        Err(_) => {}
    }
}

/// Makes the next lookup of a path ask the store.
fn forget(leaf: &mut Node, found: Result<usize, usize>) {
    found.into_iter().for_each(|index| leaf.remove(index));
    leaf.set_complete_before(found.unwrap_or_else(|gap| gap), false);
}

impl Table {
    /// Puts a record, or with `None` removes it. Returns the bytes of the puts that the transaction holds beyond before.
    #[inline]
    pub(in crate::store) fn edit(
        &mut self,
        (path, hint): (&[u8], Hint),
        value: Option<&[u8]>,
        logging: Logging,
    ) -> usize {
        let is_deferred = !self.deferred_paths.is_empty() && self.deferred_paths.contains(path);
        let (dirty_bytes, records) = locate(&mut self.partitions, path);
        let bytes_before = records.tree.bytes();
        let mut splice = None;
        let (old_flags, old_len) = records.tree.edit_at(path, hint, |leaf, found| {
            let old_flags = flags_at(leaf, found);
            let mut scratch = Scratch::new();
            let old_value = found.map_or(Value::default(), |index| leaf.value(index)).read(&mut scratch);
            let old_len = path.len() + old_value.len();
            // The log has a block whole since it was last clean.
            if let (Logging::Block(unchanged), Some(block)) = (logging, value)
                && self.logs_splices
                && old_flags & (DIRTY | UNLOGGED) == DIRTY
            {
                splice = unchanged.splice(old_value, block);
            }
            if !is_deferred || value.is_none() {
                let shared = found.ok().and_then(|index| leaf.shared_record(index));
                let replaced = shared.map_or((Replaced::Copied, old_value), |it| (Replaced::Shared(it), &[]));
                self.undo.push(path, replaced, old_flags);
            }
            let is_new = old_flags & (ABSENT | CREATED) != 0
                || (old_flags == UNKNOWN && matches!(logging, Logging::Created | Logging::Derived));
            match value {
                Some(value) => put(leaf, found, path, value, if is_new { DIRTY | CREATED } else { DIRTY }),
                None => remove(leaf, found, path),
            }
            (old_flags, if old_flags & DIRTY == 0 { 0 } else { old_len })
        });
        self.bytes = self.bytes + records.tree.bytes() - bytes_before;
        let put_len = value.map_or(0, |value| path.len() + value.len());
        let mut new_len = put_len;
        if value.is_none() && old_flags & (ABSENT | CREATED) == 0 {
            let [removals, _] = &mut **records.removals.get_or_insert_default();
            self.bytes -= removals.bytes();
            self.undo.set_added_tombstone(removals.set_path(path, true));
            self.bytes += removals.bytes();
            new_len = path.len();
        }
        self.dirty_bytes -= *dirty_bytes;
        *dirty_bytes = (*dirty_bytes + new_len).saturating_sub(old_len);
        self.dirty_bytes += *dirty_bytes;
        if is_deferred {
            return put_len.saturating_sub(old_len);
        }
        if logging != Logging::Derived {
            if old_len > 0 && value.is_some() && self.wal.len() - self.committed_wal_bytes > DEFER_FROM_BYTES {
                self.deferred_paths.insert(path.to_vec());
            } else if let Some(splice) = &splice {
                self.log_change(Change { is_splice: true, ..Change::edit(path, Some(splice)) });
            } else {
                self.log(path, value);
            }
        }
        put_len
    }

    /// Returns the splices that undo these, and the record's earlier flags.
    fn splice_record(
        &mut self,
        path: &[u8],
        splices: &[Splice],
        new_flags: impl FnOnce(Flags) -> Flags,
    ) -> (Vec<Splice>, Flags) {
        self.change_tree(path, |tree| {
            tree.edit(path, |leaf, found| {
                let index = found.expect("a spliced record is in the table");
                let old_flags = leaf.flags(index);
                leaf.set_flags(index, new_flags(old_flags));
                (leaf.splice(index, splices), old_flags)
            })
        })
    }

    /// Changes parts of a large record that the table has. Returns the bytes that it has added.
    pub(in crate::store) fn splice(&mut self, path: &[u8], splices: &Splices) -> usize {
        let (undo, old_flags) = self.splice_record(path, &splices.all, |flags| DIRTY | flags & CREATED);
        let added_bytes: usize = undo.iter().map(|splice| splice.removed).sum();
        let removed_bytes: usize = splices.all.iter().map(|splice| splice.removed).sum();
        // The undo list has the whole record from before it was deferred.
        let is_deferred = self.deferred_paths.contains(path);
        let mut dirtied_bytes = added_bytes.saturating_sub(removed_bytes);
        if old_flags & DIRTY == 0 {
            dirtied_bytes = self.records(path).tree.shared(path).map_or(0, |record| record.len());
        }
        *locate(&mut self.partitions, path).0 += dirtied_bytes;
        self.dirty_bytes += dirtied_bytes;
        if is_deferred {
            return added_bytes;
        }

        self.undo.push(path, (Replaced::Spliced(undo), &[]), old_flags);
        if self.logs_splices && old_flags & (DIRTY | UNLOGGED) == DIRTY {
            let value = postcard::serialize_with_flavor(splices, Vec::with_capacity(128))
                .expect("writing into memory does not fail");
            self.log_change(Change { is_splice: true, ..Change::edit(path, Some(&value)) });
        } else {
            let record = self.records(path).tree.shared(path).expect("a spliced record is in the table");
            self.log(path, Some(&record[path.len()..]));
        }
        added_bytes
    }

    /// Puts a record of the log of dots, between transactions.
    pub(crate) fn put_derived(&mut self, path: &[u8], value: &[u8]) {
        debug_assert!(!self.is_edited(), "no transaction is under way");
        self.edit((path, Hint::default()), Some(value), Logging::Derived);
        self.commit();
    }

    /// Removes all records of a table, or all cells of a key.
    pub(in crate::store) fn remove_prefix(&mut self, prefix: &[u8]) {
        self.store_held();
        let records = locate(&mut self.partitions, prefix).1;
        self.undo.push(prefix, (Replaced::Tree(records.tree.clone()), &[]), 0);
        if !self.is_store_empty {
            self.undo.set_added_tombstone(records.removals.get_or_insert_default()[0].set_prefix(prefix, true));
            self.has_removed_prefix = true;
        }
        self.change_tree(prefix, |tree| match prefix.len() {
            SHARED_BYTES => *tree = Tree::complete(),
            _ => tree.remove_span((prefix, span_end(prefix).as_deref())),
        });
        self.log_pending();
        Change::remove_prefix(prefix).write(&mut self.wal);
    }

    /// Writes a record to the log, with the events that precede it. The table does not change.
    #[inline]
    pub(in crate::store) fn log(&mut self, path: &[u8], value: Option<&[u8]>) {
        self.log_change(Change::edit(path, value));
    }

    #[inline]
    fn log_change(&mut self, change: Change<'_>) {
        self.events_of(partition_number(change.key));
        Change { events: self.events.bytes(), ..change }.write(&mut self.wal);
        self.events.clear();
    }

    /// Returns the buffer for the events of a partition, after logging those of any other.
    #[inline]
    fn events_of(&mut self, partition: u16) -> &mut Events {
        if self.events.partition != partition {
            self.log_events();
            self.events.partition = partition;
        }
        &mut self.events
    }

    /// Logs the events that no record has taken along, with the removal of a record that cannot exist.
    #[inline]
    fn log_events(&mut self) {
        if let Some(partition) = PartitionId::new(self.events.partition).filter(|_| !self.events.bytes().is_empty()) {
            let nothing = record::keys(partition);
            Change { events: self.events.bytes(), ..Change::edit(&nothing, None) }.write(&mut self.wal);
            self.events.clear();
        }
    }

    /// A release that reads blocks also reads the events that refer to the one before.
    #[inline]
    fn may_join_events(&self) -> bool {
        self.block_bytes > 0
    }

    #[inline]
    pub(in crate::store) fn log_dot(&mut self, partition: PartitionId, dot: Dot, event: &[u8]) {
        let may_join = self.may_join_events();
        self.events_of(partition.number()).add_dot(dot, event, may_join);
    }

    #[inline]
    pub(in crate::store) fn log_bare_dot(&mut self, partition: PartitionId, dot: Dot) {
        let may_join = self.may_join_events();
        self.events_of(partition.number()).add_bare_dot(dot, may_join);
    }

    #[inline]
    pub(in crate::store) fn log_counts(&mut self, partition: PartitionId, live_keys: u64, by_namespace: &[u64]) {
        self.events_of(partition.number()).add_counts(live_keys, by_namespace);
    }

    /// Logs the deferred records and the events.
    #[inline]
    fn log_pending(&mut self) {
        self.store_held();
        while let Some(path) = self.deferred_paths.pop_first() {
            let tree = self.records(&path).tree.clone();
            let value = if let Lookup::Record(value) = tree.get(&path) { Some(value.to_cow()) } else { None };
            self.log(&path, value.as_deref());
        }
        self.log_events();
    }

    /// Returns the current state, to roll back to.
    pub(in crate::store) fn mark(&mut self) -> Mark {
        self.log_pending();
        Mark(self.undo.steps.len(), self.wal.len())
    }

    /// Returns the state at the start of the transaction.
    pub(in crate::store) fn start(&self) -> Mark {
        Mark(0, self.committed_wal_bytes)
    }

    /// Returns whether the transaction has edited anything.
    pub(in crate::store) fn is_edited(&self) -> bool {
        !self.undo.steps.is_empty() || !self.held.path.is_empty()
    }

    /// Ends the transaction. Returns whether it has logged anything.
    #[inline]
    pub(in crate::store) fn commit(&mut self) -> bool {
        self.log_pending();
        if self.undo.bytes.len() > KEPT_BYTES {
            self.undo = Undo::default();
            self.events = Events::default();
        }
        self.undo.steps.clear();
        self.undo.bytes.clear();
        std::mem::replace(&mut self.committed_wal_bytes, self.wal.len()) < self.wal.len()
    }

    pub(in crate::store) fn roll_back(&mut self, Mark(steps, wal_bytes): Mark) {
        self.wal.truncate(wal_bytes);
        self.events.clear();
        self.deferred_paths.clear();
        self.held.path.clear();
        let Undo { steps: mut kept, mut bytes } = std::mem::take(&mut self.undo);
        for step in kept.drain(steps..).rev() {
            let (path, value) = bytes[step.start..].split_at(step.path_len);
            self.undo_step(&step, path, value);
            bytes.truncate(step.start);
        }
        self.undo = Undo { steps: kept, bytes };
    }

    fn undo_step(&mut self, step: &UndoStep, path: &[u8], copied: &[u8]) {
        if step.has_added_tombstone {
            let removals: &mut Removals = &mut locate(&mut self.partitions, path).1.removals.get_or_insert_default()[0];
            self.bytes -= removals.bytes();
            match step.replaced {
                Replaced::Tree(_) => removals.set_prefix(path, false),
                _ => removals.set_path(path, false),
            };
            self.bytes += removals.bytes();
        }
        let value = match &step.replaced {
            Replaced::Copied => copied,
            Replaced::Shared(record) => &record[path.len()..],
            Replaced::Spliced(undo) => return drop(self.splice_record(path, undo, |_| step.flags)),
            Replaced::Tree(old) => return self.change_tree(path, |tree| tree.clone_from(old)),
        };
        self.change_tree(path, |tree| {
            tree.edit(path, |leaf, found| match step.flags {
                UNKNOWN => forget(leaf, found),
                ABSENT => remove(leaf, found, path),
                flags => put(leaf, found, path, value, flags),
            });
        });
    }

    /// Makes the next checkpoint write a clean record again, because the store has lost it. If the table has no such
    /// record, the next lookup asks the store.
    pub(in crate::store) fn reconcile(&mut self, path: &[u8]) {
        let bytes = self.change_tree(path, |tree| {
            tree.edit(path, |leaf, found| {
                match found.ok().filter(|_| flags_at(leaf, found) & (ABSENT | UNKNOWN) == 0) {
                    Some(index) => {
                        leaf.set_flags(index, DIRTY | UNLOGGED);
                        path.len() + leaf.value(index).len()
                    }
                    None => {
                        forget(leaf, found);
                        0
                    }
                }
            })
        });
        *locate(&mut self.partitions, path).0 += bytes;
        self.dirty_bytes += bytes;
    }
}
