//! Records the times in which this node could not reach all members: what it took and refused then, and what the merges found after.
//!
//! ```text
//! N/netsplit/ start:8      version:1 postcard of Record
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::ControlFlow;

use replica::{ByteString, Namespace, NodeId, Overlap, prefix_end};
use serde::{Deserialize, Serialize};

use crate::cluster::slots::protocol;
use crate::conflicts::description::excerpt::pattern_of;
use crate::history::state;
use crate::pipeline::Host;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry;
use crate::storage::disk::OwnEdits;
use crate::storage::identity::{decode, encode};

const RECORDS: &[u8] = b"N/netsplit/";
const MAX_RECORDS: usize = 16;
/// A record names keys up to this size. It counts further ones, under at most so many patterns.
const MAX_KEY_BYTES: usize = 256 * 1024;
const MAX_PATTERNS: usize = 100;
const MAX_PATTERN_BYTES: usize = 64;
/// The failure detector takes up to this many ticks, so a record begins that much earlier.
const DETECTION_TICKS: usize = 2;
/// A node reaches a member within this many ticks of its own start, or of that member's joining.
const START_TICKS: u64 = 5;
/// A merge belongs to the last netsplit if that has ended so recently.
const MERGE_MS: u64 = 10 * 60 * 1_000;
/// An open record is stored at every this many ticks.
const SAVE_TICKS: u64 = 5;

/// A first and a last time in Unix milliseconds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Span(pub(super) u64, pub(super) u64);

impl Span {
    pub(super) fn overlaps(self, other: Self) -> bool {
        self.0 <= other.1 && other.0 <= self.1
    }

    fn join(self, other: Self) -> Self {
        Self(self.0.min(other.0), self.1.max(other.1))
    }
}

fn add_absence(all: &mut BTreeMap<String, Span>, name: String, span: Span) {
    all.entry(name).and_modify(|known| *known = known.join(span)).or_insert(span);
}

/// One node's view of a netsplit or an outage.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(super) from_ms: u64,
    pub(super) to_ms: u64,
    pub(super) is_open: bool,
    /// The members that it could not reach, and when. There are none if it has only merged concurrent writes.
    pub(super) absent: BTreeMap<String, Span>,
    /// The writes of its clients that have succeeded, and their commands that have failed for want of a quorum.
    pub(super) writes: u64,
    pub(super) refused: u64,
    /// The stored names of the keys that both sides have written.
    pub(super) keys: BTreeMap<ByteString, Overlap>,
    key_bytes: usize,
    /// The numbers of further ones, by their stored patterns.
    pub(super) further: BTreeMap<ByteString, u64>,
}

impl Record {
    /// Returns the time in which members were absent. The counts cover a little more.
    pub(super) fn span(&self) -> Span {
        self.absent.values().copied().reduce(Span::join).unwrap_or(Span(self.from_ms, self.to_ms))
    }

    fn add(&mut self, name: Vec<u8>, overlap: Overlap) {
        let name = ByteString(name);
        if let Some(known) = self.keys.get_mut(&name) {
            *known = overlap.max(*known);
        } else if self.key_bytes + name.0.len() <= MAX_KEY_BYTES {
            self.key_bytes += name.0.len() + size_of::<Overlap>();
            self.keys.insert(name, overlap);
        } else {
            let (database, key) = Namespace::split(&name.0);
            let pattern = ByteString::from(database.stored(&pattern_of(key)));
            let has_room = self.further.len() < MAX_PATTERNS && pattern.0.len() <= MAX_PATTERN_BYTES;
            let is_named = has_room || self.further.contains_key(&pattern);
            *self.further.entry(if is_named { pattern } else { "*".into() }).or_default() += 1;
        }
    }

    fn path(&self) -> Vec<u8> {
        [RECORDS, &self.from_ms.to_be_bytes()].concat()
    }
}

/// Returns the answer to a peer's query: the name of this node, and its records.
pub(crate) fn encoded_records(node: &Host) -> ByteString {
    protocol::encode(&(node.view().name(node.id), &*state(node).netsplits.lock())).into()
}

/// The node's counters at one tick.
#[derive(Clone, Copy)]
struct Sample {
    at_ms: u64,
    writes: u64,
    refused: u64,
}

impl Sample {
    fn now(node: &Host) -> Self {
        let writes = registry::all().filter(|it| it.has(Flags::WRITE)).flat_map(|command| command.stats_indexes());
        Self {
            at_ms: node.clock.now_ms(),
            writes: writes.map(|(_, index)| node.stats.calls.successes(index)).sum(),
            refused: node.stats.errors().get("NOQUORUM").copied().unwrap_or(0),
        }
    }
}

pub(super) struct Recorder {
    /// The samples that no record has counted, the oldest first. Only the last is left while one is open.
    samples: VecDeque<Sample>,
    ticks: u64,
    /// For each member, the tick from which it counts as absent if it is not reachable.
    expected: BTreeMap<NodeId, u64>,
    /// The members that were absent at any time since the last tick.
    absent: BTreeMap<String, Span>,
    /// Those that were absent when it last looked.
    last_absent: BTreeSet<String>,
}

impl Recorder {
    pub(super) fn load(node: &Host) -> Self {
        let mut records = Vec::new();
        let end = prefix_end(RECORDS);
        let range = (Included(RECORDS), end.as_deref().map_or(Unbounded, Excluded));
        let scanned = node.disk.records().scan(range, &mut |_, stored| {
            records.extend(decode::<Record>(stored).map(|record| Record { is_open: false, ..record }));
            ControlFlow::Continue(())
        });
        if let Err(why) = scanned {
            tracing::warn!("cannot read the records of earlier netsplits: {why}");
        }
        *state(node).netsplits.lock() = records;
        Self {
            samples: [Sample::now(node)].into(),
            ticks: 0,
            expected: BTreeMap::new(),
            absent: BTreeMap::new(),
            last_absent: BTreeSet::new(),
        }
    }

    /// Call it at each new view, since a netsplit may be shorter than a tick.
    pub(super) fn note_absent_members(&mut self, node: &Host) {
        let view = node.view();
        let mut absent = BTreeSet::new();
        for (member, _) in view.members.current() {
            let expected = self.expected.entry(*member).or_insert(self.ticks + START_TICKS);
            if view.alive.contains(member) {
                *expected = 0;
            } else if *expected <= self.ticks {
                absent.insert(view.name(*member));
            }
        }
        let now_ms = node.clock.now_ms();
        for name in absent.union(&self.last_absent) {
            add_absence(&mut self.absent, name.clone(), Span(now_ms, now_ms));
        }
        self.last_absent = absent;
    }

    /// Call it once a second, with the overlaps that merges have found since.
    pub(super) fn tick(&mut self, overlaps: Vec<(Vec<u8>, Overlap)>, node: &Host) {
        self.ticks += 1;
        self.note_absent_members(node);
        let absent = std::mem::take(&mut self.absent);
        let now = Sample::now(node);
        let mut edits = OwnEdits::new();
        let mut records = state(node).netsplits.lock();
        let was_open = records.last().is_some_and(|last| last.is_open);
        let is_recent = records.last().is_some_and(|last| last.to_ms + MERGE_MS >= now.at_ms);
        let begins = !was_open && (!absent.is_empty() || (!overlaps.is_empty() && !is_recent));
        if begins {
            if records.len() == MAX_RECORDS {
                // Restarts must not push a netsplit out.
                let oldest = records.iter().position(|record| record.keys.is_empty()).unwrap_or(0);
                edits.insert(records.remove(oldest).path(), None);
            }
            let from_ms = self.samples[0].at_ms;
            records.push(Record { from_ms, to_ms: now.at_ms, is_open: !absent.is_empty(), ..Record::default() });
        }
        let mut is_due = begins || !overlaps.is_empty();
        if let Some(last) = records.last_mut() {
            overlaps.into_iter().for_each(|(name, overlap)| last.add(name, overlap));
            if last.is_open {
                // `CONFIG RESETSTAT` may have reset the counters.
                last.writes += now.writes.saturating_sub(self.samples[0].writes);
                last.refused += now.refused.saturating_sub(self.samples[0].refused);
                self.samples.clear();
                (last.to_ms, last.is_open) = (now.at_ms, !self.last_absent.is_empty());
                absent.into_iter().for_each(|(name, span)| add_absence(&mut last.absent, name, span));
                is_due |= !last.is_open || self.ticks.is_multiple_of(SAVE_TICKS);
                if !last.is_open {
                    tracing::info!("all members are reachable again; `dotted report` says what happened meanwhile");
                }
            }
            edits.extend(is_due.then(|| (last.path(), Some(encode(last)))));
        }
        drop(records);
        self.samples.push_back(now);
        self.samples.drain(..self.samples.len().saturating_sub(DETECTION_TICKS + 1));
        if !edits.is_empty() {
            node.disk.edit_and_wait(edits);
        }
    }
}
