//! JSON documents in the cells of a key.
//!
//! A document exists while it has an *anchor*: a [`CellKind::Document`] cell that only its creation writes. The anchor's name
//! is a *life*. The contents are *parts*, changes and snapshots of a [`Hub`], in notes that are tagged with the lives known
//! to their writer. A part counts while any of its tags has an anchor. So a write that is concurrent with `DEL` brings
//! nothing back, and concurrent creations merge.
//!
//! ```text
//! life = postcard(partition, dot of the creation)
//! note = name: 'j' level hash:16        value: postcard(lives) part
//! ```
//! Sixteen parts of one level fold into one of the next, and a snapshot replaces all once they outgrow the last one. Two
//! more notes say that devices sync the document, and hold the mark of its next [compaction].
//!
//! A deletion needs no marker. A device names the lives that it knows, and one whose dot is in the partition's clock
//! while its anchor is gone has been deleted. A device's upload adopts a life that the cluster has never had.

mod cache;
mod compaction;
pub(crate) mod hidden;
pub(crate) mod limits;
mod value;

use crdt::hub::{Author, Hub, Lives, Part, Problem, ProblemKind};
use crdt::{Json, reading};
use replica::{ByteString, CellId, CellKind, Dot, Failure, Found, Keys, NodeId, PartitionId, Read, View, Write};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_128;

use crate::pipeline::Host;
use crate::types;
use crate::types::document::compaction::Mark;
use crate::types::document::hidden::HiddenValue;

pub(crate) use cache::{Documents, Extent, OpenDocument};
pub(crate) use value::{create, split_state, text_in};

const PART: u8 = b'j';
/// The names of the other notes.
pub(crate) const DEVICES: &[u8] = b"Jdevices";
const MARK: &[u8] = b"Jmark";
/// The value of an anchor if [`DEVICES`] has been kept since its creation. Others are empty.
const RECORDS_DEVICES: &[u8] = &[1];
/// The level of a snapshot.
const SNAPSHOT: u8 = u8::MAX;
const PARTS_PER_FOLD: usize = 16;
/// The size of the changes below which no snapshot is worth writing.
const MIN_CHANGE_BYTES: usize = 4 * 1024;
/// The least metadata that a stored value has.
const VALUE_BYTES: usize = 8;

pub(crate) fn is_part(name: &[u8]) -> bool {
    name.first() == Some(&PART)
}

/// Returns whether a note belongs to a document.
pub(crate) fn is_note(name: &[u8]) -> bool {
    is_part(name) || [DEVICES, MARK].contains(&name)
}

/// Returns whether devices sync the document of a key.
pub(crate) fn has_devices(key: &[u8], keys: &Keys<'_, '_>) -> Result<bool, Failure> {
    let note = CellId { kind: CellKind::Note, name: DEVICES.into() };
    Ok(keys.read(key, &Read::Cells(vec![note]))?.of(CellKind::Note).next().is_some())
}

/// Returns a lower bound on the stored size of a value, and its depth.
pub(crate) fn measure(value: &Value) -> (usize, usize) {
    let add = |(bytes, depth): (usize, usize), (key, inner): (usize, &Value)| {
        let (inner_bytes, inner_depth) = measure(inner);
        (bytes + key + inner_bytes, depth.max(inner_depth + 1))
    };
    match value {
        Value::Array(all) => all.iter().map(|element| (VALUE_BYTES, element)).fold((VALUE_BYTES, 0), add),
        Value::Object(all) => all.iter().map(|(_, member)| (1, member)).fold((VALUE_BYTES, 0), add),
        other => (VALUE_BYTES + other.as_str().map_or(0, str::len), 0),
    }
}

/// Estimates what a document takes besides the contents of its parts. Each record repeats the key.
pub(crate) fn overhead_bytes(key: &[u8], parts: u64) -> u64 {
    const RECORD_BYTES: u64 = 48;
    const OTHER_RECORDS: u64 = 4;
    (parts + OTHER_RECORDS) * (RECORD_BYTES + key.len() as u64)
}

pub(crate) fn too_large(bytes: usize, limit_bytes: u64) -> Problem {
    ProblemKind::TooLarge.because(format!(
        "a document of {bytes} bytes is over the limit of {limit_bytes} (CONFIG SET max-document-bytes changes it)"
    ))
}

fn failure(why: impl std::fmt::Display) -> Failure {
    Failure::Application(format!("ERR {why}").into())
}

/// The reason that a life has no anchor here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// The partition's clock remembers its dot.
    Deleted,
    /// It has not been received yet.
    Pending,
    /// It is of another cluster, or this one has been restored to a time before it.
    Unknown,
}

pub(crate) fn absence(life: &[u8], keys: &Keys<'_, '_>, view: &View) -> Absence {
    let Ok((partition, dot)) = postcard::from_bytes::<(PartitionId, Dot)>(life) else { return Absence::Deleted };
    let is_whole = || view.members.current().all(|(node, _)| view.alive.contains(node));
    match view.members.nodes.get(&dot.actor.node) {
        _ if partition == keys.partition() && keys.clock().contains(&dot) => Absence::Deleted,
        None => Absence::Unknown,
        // The key has moved from another slot, and its lives with it.
        Some(_) if partition != keys.partition() => Absence::Deleted,
        Some(creator) if creator.incarnation != dot.actor.incarnation && is_whole() => Absence::Unknown,
        Some(_) => Absence::Pending,
    }
}

/// Returns the node that has created a life in another partition.
pub(crate) fn creator_elsewhere(life: &[u8], keys: &Keys<'_, '_>) -> Option<NodeId> {
    let (partition, dot) = postcard::from_bytes::<(PartitionId, Dot)>(life).ok()?;
    (partition != keys.partition()).then_some(dot.actor.node)
}

/// The bounds within which a write must stay.
#[derive(Clone, Copy)]
struct Limit {
    bytes: u64,
    /// The size that the writer's quota allows. Unlike `bytes` it causes no compaction, which would affect other writers.
    quota_bytes: u64,
    /// `None` while a node does not know marks.
    horizon_ms: Option<u64>,
}

impl Limit {
    const NONE: Self = Self { bytes: u64::MAX, quota_bytes: u64::MAX, horizon_ms: None };
}

/// A live part.
#[derive(Debug)]
struct StoredPart {
    name: Vec<u8>,
    bytes: usize,
    /// Whether it is tagged with all lives.
    has_all_lives: bool,
    /// Whether the hub has all of it.
    is_in_hub: bool,
    /// The dots of its cell.
    dots: Vec<Dot>,
}

impl StoredPart {
    fn level(&self) -> u8 {
        self.name.get(1).copied().unwrap_or(SNAPSHOT)
    }
}

/// A decoded document, and the cells that hold it.
#[derive(Debug, Default)]
pub(crate) struct Document {
    pub(crate) hub: Hub,
    /// The anchors, and the tags of the parts that count. It is empty if the document does not exist.
    pub(crate) lives: Lives,
    parts: Vec<StoredPart>,
    /// The names of parts with only deleted lives.
    dead_parts: Vec<ByteString>,
    anchors: Lives,
    /// Whether it is known to be synced by devices, and whether that would be known.
    pub(crate) has_devices: bool,
    records_devices: bool,
    mark: Option<Mark>,
    /// The dots of the parts when the hub's removed records last aged.
    aged_at: Vec<Dot>,
    /// What its conflicts hide, unless it has merged anything since the last edit of this node.
    hidden: Option<Vec<HiddenValue>>,
}

impl Document {
    /// Decodes the document in some cells of a key.
    pub(crate) fn of_cells(found: &Found) -> Result<Self, Failure> {
        let mut document = Self::default();
        document.load(found, |_| false)?;
        Ok(document)
    }

    pub(crate) fn exists(&self) -> bool {
        !self.lives.is_empty()
    }

    /// Returns whether any edit has been stored. A device creates a document before it uploads one.
    pub(crate) fn has_contents(&self) -> bool {
        !self.parts.is_empty()
    }

    pub(crate) fn json(&self) -> &Json {
        self.hub.json()
    }

    pub(crate) fn export(&self) -> Vec<u8> {
        self.hub.export(&self.lives)
    }

    /// Returns the size of its parts.
    pub(crate) fn bytes(&self) -> usize {
        self.parts.iter().map(|part| part.bytes).sum()
    }

    fn snapshot_sizes(&self) -> impl Iterator<Item = usize> {
        self.parts.iter().filter(|part| part.level() == SNAPSHOT).map(|part| part.bytes)
    }

    /// Brings the document up to date with a read of its whole key.
    fn load(&mut self, found: &Found, is_deleted: impl Fn(&[u8]) -> bool) -> Result<(), Failure> {
        let damaged = |why: &dyn std::fmt::Display| failure(format!("a part of this document is damaged: {why}"));
        let anchors: Lives = found.of(CellKind::Document).map(|(life, _)| life.to_vec()).collect();
        let notes = found.of(CellKind::Note).filter(|(name, _)| is_part(name));
        let values: Vec<_> =
            notes.filter_map(|(name, cell)| Some((name, cell, reading::winner(&cell.live)?))).collect();
        let mut lives = anchors.clone();
        let mut live_parts = Vec::new();
        let mut dead_parts = Vec::new();
        for (name, cell, value) in &values {
            let (tags, part): (Lives, _) = postcard::take_from_bytes(value).map_err(|why| damaged(&why))?;
            if !tags.is_disjoint(&anchors) {
                lives.extend(tags.iter().cloned());
                live_parts.push((*name, *cell, tags, part));
            } else if tags.iter().all(|life| is_deleted(life)) {
                dead_parts.push(ByteString::from(*name));
            }
        }
        if !self.lives.is_subset(&lives) || !self.exists() {
            self.hub = Hub::default();
        }
        self.hidden = None;
        let parts: Vec<&[u8]> = live_parts.iter().map(|(.., part)| *part).collect();
        let includes = self.hub.load(&parts).map_err(|why| damaged(&why))?;
        self.parts.clear();
        for ((name, cell, tags, part), is_in_hub) in live_parts.into_iter().zip(includes) {
            self.parts.push(StoredPart {
                name: name.to_vec(),
                bytes: part.len(),
                has_all_lives: tags == lives,
                is_in_hub,
                dots: cell.live.dots().copied().collect(),
            });
        }
        self.lives = lives;
        self.dead_parts = dead_parts;
        self.anchors = anchors;
        let note = |wanted| found.of(CellKind::Note).find(|(name, _)| *name == wanted).map(|(_, cell)| cell);
        let mut values = found.of(CellKind::Document).map(|(_, cell)| reading::winner(&cell.live));
        self.records_devices = values.all(|value| value.as_deref() == Some(RECORDS_DEVICES));
        self.has_devices = note(DEVICES).is_some();
        self.mark = note(MARK).and_then(Mark::of);
        Ok(())
    }

    /// Stores what the hub has gained, and creates the document unless it exists. Writes nothing if it would grow past the
    /// limit even without its removals.
    fn store(
        &mut self,
        key: &[u8],
        (author, mut part): (&mut Author, Part),
        limit: Limit,
        keys: &mut Keys<'_, '_>,
    ) -> Result<Result<(), Problem>, Failure> {
        if keys.is_alone() {
            self.hub.forget_removed_records();
        }
        let needs_mark = match limit.horizon_ms.filter(|_| part != Part::None) {
            Some(horizon_ms) => self.compact_if_due((author, &mut part), horizon_ms, keys)?,
            None => false,
        };
        let mut written = match part {
            Part::None => None,
            Part::Changes(changes) if self.has_room_for(changes.len(), limit.bytes.min(limit.quota_bytes)) => {
                Some((0, changes))
            }
            _ => Some((SNAPSHOT, self.hub.snapshot())),
        };
        let room = limit.bytes.max(self.bytes() as u64);
        // What was removed must not cause a compaction, nor keep a write from being stored.
        if let Some((SNAPSHOT, snapshot)) = &mut written
            && snapshot.len() as u64 > limit.bytes.min(limit.quota_bytes)
            && self.hub.has_removed_records()
        {
            self.hub.forget_removed_records();
            *snapshot = self.hub.snapshot();
        }
        if let Some((_, snapshot)) = written.as_mut().filter(|(_, part)| part.len() as u64 > room) {
            self.compact_all(author, room, keys)?;
            *snapshot = self.hub.snapshot();
            if snapshot.len() as u64 > room {
                return Ok(Err(too_large(snapshot.len(), limit.bytes)));
            }
        }
        if let Some((_, part)) = &written
            && part.len() as u64 > limit.quota_bytes
        {
            return Ok(Err(too_large(part.len(), limit.quota_bytes)));
        }
        if self.anchors.is_empty() {
            self.create_anchor(key, keys)?;
        }
        let Some((level, part)) = written else { return Ok(Ok(())) };
        let replaced = self.parts.extract_if(.., |old| level == SNAPSHOT && old.is_in_hub).collect();
        self.put(key, (level, &part), replaced, keys)?;
        self.fold(key, keys)?;
        if needs_mark { self.write_mark(key, keys) } else { Ok(()) }.map(Ok)
    }

    fn create_anchor(&mut self, key: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        let life = postcard::to_vec(&(keys.partition(), keys.next_dot())).map_err(failure)?;
        // Devices may know the lives of a document that comes from elsewhere.
        self.records_devices = self.lives.is_empty();
        self.lives.insert(life.clone());
        self.anchors.insert(life);
        self.write_anchors(key, keys)
    }

    /// Writes the anchors under new dots, so that they survive a concurrent deletion.
    fn write_anchors(&self, key: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        let value = [ByteString::from(if self.records_devices { RECORDS_DEVICES } else { &[] })];
        let mut anchors = self.anchors.iter().map(|life| CellId { kind: CellKind::Document, name: life.clone() });
        anchors.try_for_each(|anchor| keys.put_siblings(key, &anchor, &value))
    }

    /// Returns whether changes can be stored without a snapshot. Parts with fewer tags may end before the changes do.
    fn has_room_for(&self, bytes: usize, limit_bytes: u64) -> bool {
        let snapshots: Vec<usize> = self.snapshot_sizes().collect();
        let snapshot = snapshots.iter().sum::<usize>();
        let total = self.bytes() + bytes;
        snapshots.len() < 2
            && self.parts.iter().all(|part| part.has_all_lives || !part.is_in_hub)
            && total - snapshot <= snapshot.max(MIN_CHANGE_BYTES)
            && total as u64 <= limit_bytes
    }

    /// Writes a part in place of others, and removes the dead ones.
    fn put(
        &mut self,
        key: &[u8],
        (level, part): (u8, &[u8]),
        replaced: Vec<StoredPart>,
        keys: &mut Keys<'_, '_>,
    ) -> Result<(), Failure> {
        let value = [&postcard::to_vec(&self.lives).map_err(failure)?, part].concat();
        let name = [&[PART, level][..], &xxh3_128(&value).to_le_bytes()].concat();
        let dots = vec![keys.next_dot()];
        keys.write(key, &Write::Put(CellKind::Note, vec![(name.clone().into(), value.into())]))?;
        let old = replaced.into_iter().filter(|old| old.name != name).map(|old| ByteString(old.name));
        let removed: Vec<ByteString> = old.chain(self.dead_parts.drain(..)).collect();
        if !removed.is_empty() {
            keys.write(key, &Write::Remove(CellKind::Note, removed))?;
        }
        self.parts.push(StoredPart { name, bytes: part.len(), has_all_lives: true, is_in_hub: true, dots });
        Ok(())
    }

    fn fold(&mut self, key: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        for level in 0..SNAPSHOT - 1 {
            let is_due = |part: &StoredPart| part.level() == level && part.has_all_lives && part.is_in_hub;
            if self.parts.iter().filter(|part| is_due(part)).count() < PARTS_PER_FOLD {
                break;
            }
            let due: Vec<StoredPart> = self.parts.extract_if(.., |part| is_due(part)).collect();
            let ids = due.iter().map(|part| CellId { kind: CellKind::Note, name: part.name.clone() });
            let found = keys.read(key, &Read::Cells(ids.collect()))?;
            let values: Vec<_> = found.of(CellKind::Note).filter_map(|(_, cell)| reading::winner(&cell.live)).collect();
            let parts = values.iter().map(|value| postcard::take_from_bytes::<Lives>(value).map(|(_, part)| part));
            let folded = Hub::fold(parts.collect::<Result<Vec<_>, _>>().map_err(failure)?);
            self.put(key, (level + 1, &folded), due, keys)?;
        }
        Ok(())
    }
}

/// Opens the document of a key, which may not exist.
pub(crate) fn document<'a>(node: &'a Host, key: &'a [u8], keys: &Keys<'_, '_>) -> Result<OpenDocument<'a>, Failure> {
    types::state(node).documents.open(key, keys, &node.view(), &node.config)
}
