//! Records the entries that this node's writes remove, in case other nodes are moving them to another partition.
//!
//! A moved entry has a new dot, so the event of its removal does not reach it. It is found by a fingerprint instead. The records stay in
//! memory until the reachable replicas have their events. A node that is *cut off* from a majority stores them as
//! [retractions](crate::partition::slot_moves::retraction), along with those from the moments before it noticed.
//!
//! Until it notices, it does not record a flush or the removal of a large key, which read no cells. It must not acknowledge those alone.

use crdt::rules::{Label, number};
use crdt::{Content, Decimal, Hlc, Mark, reading};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::error::StoreError;
use crate::id::{Actor, Cell, Dot, Entry, NodeId, PartitionId, Seen};
use crate::model::feed;
use crate::model::folded_sum::Run;
use crate::model::place::{CellId, CellKind};
use crate::partition::Partition;
use crate::partition::records::cursor::CellCursor;
use crate::partition::records::large_value::END_BYTES;
use crate::partition::records::open::OpenKey;
use crate::record;
use crate::store::Txn;
use crate::vector_clock::Context;

/// The removal of a larger key is recorded only while the node is cut off, because it otherwise reads no cells.
const MAX_RECORDED_CELLS: u64 = 1_024;

/// An entry, or the uncancelled increments of a run, as it is known in every partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::partition) struct Identity {
    pub(in crate::partition) id: u64,
    /// For a run, the counter of its last increment, and the sum up to that. For the TTL of a key, its time.
    pub(in crate::partition) upto: u64,
    pub(in crate::partition) amount: Decimal,
}

/// It covers only the ends of a long value, since it must only tell apart values of one cell with one timestamp.
#[inline]
pub(in crate::partition) fn fingerprint(at: Hlc, value: &[u8]) -> u64 {
    if value.len() < 2 * END_BYTES {
        return xxh3_64_with_seed(value, at.0);
    }
    xxh3_64_with_seed(&value[value.len() - END_BYTES..], xxh3_64_with_seed(&value[..END_BYTES], at.0))
}

/// Returns the id of the increments of a run after a counter. It fits a label, and the next number stands for what a retraction leaves.
fn run_id(partition: PartitionId, run: &Dot, after: u64) -> u64 {
    let hash = xxh3_64_with_seed(&record::dot_bytes(run), after << 16 | u64::from(partition.number()));
    hash >> 2
}

impl Run {
    pub(super) fn identity(&self, partition: PartitionId) -> Identity {
        self.identity_up_to(partition, Mark { upto: self.last.counter, total: self.total })
    }

    fn identity_up_to(&self, partition: PartitionId, mark: Mark) -> Identity {
        let has_increments = mark.upto > self.cancelled.upto;
        let amount = if has_increments { mark.total.checked_sub(self.cancelled.total) } else { None };
        Identity {
            id: run_id(partition, &self.first, self.cancelled.upto),
            upto: mark.upto,
            amount: amount.unwrap_or_default(),
        }
    }
}

impl Identity {
    /// Returns the identity of an entry, unless it is a tally or only cancels tallies.
    pub(in crate::partition) fn of(partition: PartitionId, kind: CellKind, dot: &Dot, entry: &Entry) -> Option<Self> {
        let id = match &entry.content {
            Content::Tally(_) => return None,
            Content::Member => fingerprint(entry.at, b""),
            Content::Reset { .. } => fingerprint(entry.at, &Label::field_ttl(dot, entry)?.unwrap_or(0).to_le_bytes()),
            Content::Value { bytes, .. } if number::is_increment(dot, entry) => {
                let (id, upto) = Label::run(dot, entry).unwrap_or((run_id(partition, dot, 0), 0));
                let amount = std::str::from_utf8(bytes).ok().and_then(|text| text.parse().ok());
                return Some(Self { id, upto, amount: amount.unwrap_or_default() });
            }
            // A move rewrites the notes that name dots.
            Content::Value { .. } if kind == CellKind::Note => fingerprint(entry.at, b""),
            Content::Value { bytes, .. } if kind == CellKind::Deadline => {
                let ms = reading::parse_integer(bytes).and_then(|ms| u64::try_from(ms).ok());
                return Some(Self::of_ttl(fingerprint(entry.at, bytes), ms.unwrap_or(0)));
            }
            // A later term renews a value in order to outlast its removal.
            Content::Value { bytes, .. } => fingerprint(entry.at, bytes) ^ Label::term(dot, entry).unwrap_or(0),
        };
        Some(Self { id, ..Self::default() })
    }

    pub(in crate::partition) fn of_ttl(fingerprint: u64, ms: u64) -> Self {
        Self { id: fingerprint, upto: ms, ..Self::default() }
    }

    /// Returns the labels of an addend with this identity.
    pub(in crate::partition) fn labels(&self) -> Vec<Label<Actor>> {
        vec![Label::Addend, Label::Run(self.id), Label::RunEnd(self.upto)]
    }
}

#[derive(Clone, Copy, Debug)]
struct Record {
    /// The counter of the removal's dot.
    event: u64,
    /// `None` if the event [refers](crate::partition::slot_moves::references) to other entries instead.
    removed: Option<Identity>,
    kind: CellKind,
    key_len: u32,
    name_len: u32,
}

impl Record {
    fn name_bytes(&self) -> usize {
        self.key_len as usize + self.name_len as usize
    }
}

/// See the [module](self).
#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct Removed {
    pub(in crate::partition) is_recording: bool,
    /// Set while the node is cut off. The majority has none of its dots after this counter, and no copy of their entries.
    pub(in crate::partition) cut_off_at: Option<u64>,
    /// The members that it is cut off from.
    pub(in crate::partition) unreachable: Vec<NodeId>,
    records: Vec<Record>,
    /// The key and the cell's name of each record.
    names: Vec<u8>,
    /// The dot counter at the last round of anti-entropy. Later records stay, because peers are found unreachable one by one.
    minted_at_last_round: u64,
    /// The counter of the last removal that has no records; 0 if there is none.
    last_unrecorded: u64,
}

impl Removed {
    /// Returns whether records must be stored.
    #[inline]
    pub(in crate::partition) fn is_due(&self) -> bool {
        self.cut_off_at.is_some() && !self.records.is_empty()
    }

    /// Forgets the removals by this node's events after a counter.
    pub(in crate::partition) fn forget_after(&mut self, counter: u64) {
        self.last_unrecorded = self.last_unrecorded.min(counter);
        while let Some(record) = self.records.pop_if(|record| record.event > counter) {
            self.names.truncate(self.names.len() - record.name_bytes());
        }
    }

    /// Takes the records, with their keys and cells.
    pub(in crate::partition) fn take(&mut self) -> Vec<(Vec<u8>, CellId, Option<Identity>)> {
        let names = std::mem::take(&mut self.names);
        let mut rest = &names[..];
        let mut all = Vec::new();
        for record in std::mem::take(&mut self.records) {
            let (key, name) = rest[..record.name_bytes()].split_at(record.key_len as usize);
            rest = &rest[record.name_bytes()..];
            all.push((key.to_vec(), CellId { kind: record.kind, name: name.to_vec() }, record.removed));
        }
        all
    }
}

impl Partition {
    pub(crate) fn set_recording(&mut self, is_recording: bool, cut_off_from: &[NodeId]) {
        self.removed.unreachable = cut_off_from.to_vec();
        self.removed.is_recording = is_recording;
        self.removed.cut_off_at =
            (is_recording && !cut_off_from.is_empty()).then(|| self.removed.cut_off_at.unwrap_or(self.minted()));
    }

    /// Forgets the removals that the reachable replicas have reported.
    pub(crate) fn prune_removed(&mut self, is_reachable: impl Fn(&NodeId) -> bool) {
        if self.removed.records.is_empty() || self.removed.is_due() {
            return;
        }
        let mut confirmed = self.removed.minted_at_last_round;
        self.removed.minted_at_last_round = self.minted();
        for node in self.cluster.other_replicas.iter().filter(|node| is_reachable(node)) {
            confirmed = confirmed.min(self.peers.get(node).map_or(0, |peer| peer.clock.max(&self.me)));
        }
        let Removed { records, names, .. } = &mut self.removed;
        let count = records.partition_point(|record| record.event <= confirmed);
        names.drain(..records.drain(..count).map(|record| record.name_bytes()).sum::<usize>());
        records.shrink_to(4 * records.len());
        names.shrink_to(4 * names.len());
    }

    /// Notes that the next event is a removal without records.
    pub(in crate::partition) fn note_unrecorded_removal(&mut self) {
        if self.removed.is_recording {
            self.removed.last_unrecorded = self.minted() + 1;
        }
    }

    /// Returns whether this event or a later one is a removal that could not follow a slot move.
    #[inline]
    pub(crate) fn has_unrecorded_removal_from(&self, first: &Dot) -> bool {
        first.counter <= self.removed.last_unrecorded
    }

    /// Returns whether the majority cannot have an entry.
    pub(in crate::partition) fn is_private(&self, dot: &Dot) -> bool {
        self.removed.cut_off_at.is_some_and(|counter| dot.counter > counter && dot.actor == self.me)
    }

    /// Notes that the entries so far may be copies of some that the majority has.
    pub(in crate::partition) fn note_copies(&mut self) {
        self.removed.cut_off_at = self.removed.cut_off_at.map(|_| self.minted());
    }

    /// Records that the next event removes the entry with this dot, or the run that begins with it.
    #[inline]
    pub(in crate::partition) fn record_removed(
        &mut self,
        key: &[u8],
        kind: CellKind,
        name: &[u8],
        dot: &Dot,
        removed: Identity,
    ) {
        if !self.is_private(dot) {
            self.record(key, kind, name, Some(removed));
        }
    }

    /// Records that the next event [refers](crate::partition::slot_moves::references) to the values of a cell, or is a note that refers to a stream's entries.
    #[inline]
    pub(in crate::partition) fn record_reference(&mut self, key: &[u8], kind: CellKind, name: &[u8]) {
        self.record(key, kind, name, None);
    }

    #[inline]
    fn record(&mut self, key: &[u8], kind: CellKind, name: &[u8], removed: Option<Identity>) {
        if !self.removed.is_recording || feed::is_hidden(key) {
            return;
        }
        let record =
            Record { event: self.minted() + 1, removed, kind, key_len: key.len() as u32, name_len: name.len() as u32 };
        self.removed.records.push(record);
        self.removed.names.extend_from_slice(key);
        self.removed.names.extend_from_slice(name);
    }

    /// Records what the next event removes from a cell: the `seen` dots, and the increments that the marks cancel.
    pub(in crate::partition) fn record_removed_in_cell(
        &mut self,
        key: &[u8],
        id: &CellId,
        live: &Cell,
        seen: &Context,
        marks: &[Seen],
    ) {
        let name = &id.name[..];
        for (dot, entry) in live.iter().filter(|(dot, _)| seen.contains(dot)) {
            if let Some(removed) = Identity::of(self.id, id.kind, dot, entry) {
                self.record_removed(key, id.kind, name, dot, removed);
            }
        }
        for run in Run::all(live) {
            let removed = match marks.iter().find(|seen| seen.run == run.first && seen.mark.upto > run.cancelled.upto) {
                Some(seen) => run.identity_up_to(self.id, seen.mark),
                // Without a mark, a run that has gone on elsewhere survives whole.
                None if seen.contains(&run.last) => Identity { amount: Decimal::default(), ..run.identity(self.id) },
                None => continue,
            };
            self.record_removed(key, id.kind, name, &run.first, removed);
        }
    }

    /// As [`Partition::record_removed_in_cell`], for all cells of a key. The resets are in the order of the cells.
    pub(in crate::partition) fn record_removed_in_key(
        &mut self,
        txn: &Txn<'_>,
        open: &OpenKey,
        seen: &Context,
        resets: &[(CellId, Vec<Seen>)],
    ) -> Result<(), StoreError> {
        if !self.removed.is_recording || feed::is_hidden(&open.key) {
            return Ok(());
        }
        if self.removed.cut_off_at.is_none() && open.record.cell_count >= MAX_RECORDED_CELLS {
            self.note_unrecorded_removal();
            return Ok(());
        }
        txn.check_budget(open.record.cell_count)?;
        let mut resets = resets.iter().peekable();
        let mut cells = CellCursor::new(self.id, open);
        while let Some(listed) = cells.next(txn)? {
            // A damaged cell must not prevent the removal of its key.
            let Ok(cell) = self.load_listed(txn, open, listed) else { continue };
            let marks = resets.next_if(|(id, _)| *id == cell.id).map_or(&[][..], |(_, marks)| marks);
            self.record_removed_in_cell(&open.key, &cell.id, &cell.state.live, seen, marks);
        }
        Ok(())
    }
}
