//! Keeps a `PFADD` from undoing a concurrent removal of its key.
//!
//! A `PFADD` writes the whole sketch, so that survives a removal which has not seen it. In a cluster the key therefore has a note,
//! whose siblings a removal takes as far as it has seen them:
//!
//! - The *anchor* is written once, and names a generation of the key. It has the hash of the first sketch.
//! - An *addition* has the registers of one command, its generation, and the hash of the sketch that resulted. It is dropped once
//!   no removal can be concurrent with it.
//!
//! If a sketch has outlived its anchor, only the additions that are left count. The next write stores that result.
//!
//! Each `PFADD` reads that note, and rewrites it if it changes a register. To keep it small, the registers of a burst or of a large
//! command go to a second note, the *overflow*. The same write leaves an empty addition in the first, so a removal makes an orphan there too.

use std::cmp::Reverse;

use crdt::reading;
use crdt::rules::number;
use replica::{ByteString, CellId, CellKind, Dot, Failure, Found, Keys, Observed, Read, Write};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::types::sketch::Sketch;

const NOTE: &[u8] = b"h";
const OVERFLOW: &[u8] = b"H";

/// Beyond this number a new addition absorbs the latest. A removal that has seen only those then leaves their elements too.
const MAX_ADDITIONS: usize = 8;
/// The registers of a larger addition go to the overflow.
const MAX_BYTES: usize = 192;

#[derive(Serialize, Deserialize)]
enum Sibling {
    Anchor(Anchor),
    Addition(Addition),
}

#[derive(Serialize, Deserialize)]
struct Anchor {
    generation: u64,
    result_hash: u64,
}

#[derive(Serialize, Deserialize)]
struct Addition {
    generation: u64,
    result_hash: u64,
    registers: ByteString,
}

fn cell(name: &[u8]) -> CellId {
    CellId { kind: CellKind::Note, name: name.to_vec() }
}

/// Returns whether a cell is one of the notes of a sketch.
pub(crate) fn is_note(kind: CellKind, name: &[u8]) -> bool {
    kind == CellKind::Note && (name == NOTE || name == OVERFLOW)
}

/// Returns the read of all that decides which sketches count.
pub(crate) fn read_with_value() -> Read {
    Read::Cells(vec![CellId::value(), cell(NOTE), cell(OVERFLOW)])
}

/// The notes of a key.
#[derive(Default)]
pub(crate) struct Additions {
    anchors: Vec<Anchor>,
    /// The latest first.
    recent: Vec<(Dot, Addition)>,
    overflow: Vec<(Dot, Addition)>,
}

/// Returns the siblings of a note, the latest first.
fn siblings_of(found: &Found, name: &[u8]) -> impl Iterator<Item = (Dot, Sibling)> {
    // Equal entries are listed too, because a write must replace each of them.
    let mut entries: Vec<_> = found.cell(&cell(name)).into_iter().flat_map(|cell| cell.live.iter()).collect();
    entries.sort_by_key(|(dot, entry)| Reverse((entry.at, **dot)));
    // One that does not decode is of a later release.
    entries.into_iter().filter_map(|(dot, entry)| Some((*dot, postcard::from_bytes(number::value(dot, entry)?).ok()?)))
}

impl Additions {
    pub(crate) fn of(found: &Found) -> Self {
        let mut additions = Self::default();
        for (name, list) in [(NOTE, &mut additions.recent), (OVERFLOW, &mut additions.overflow)] {
            for (dot, sibling) in siblings_of(found, name) {
                match sibling {
                    Sibling::Anchor(anchor) => additions.anchors.push(anchor),
                    Sibling::Addition(addition) => list.push((dot, addition)),
                }
            }
        }
        additions
    }

    /// Reads what a write needs. That includes the overflow only if there are orphans.
    pub(crate) fn read(key: &[u8], keys: &Keys<'_, '_>) -> Result<Self, Failure> {
        let additions = Self::of(&keys.read(key, &Read::Cells(vec![cell(NOTE)]))?);
        if additions.has_orphans() { Ok(Self::of(&keys.read(key, &read_with_value())?)) } else { Ok(additions) }
    }

    fn all(&self) -> impl Iterator<Item = &Addition> {
        self.recent.iter().chain(&self.overflow).map(|(_, addition)| addition)
    }

    fn is_orphan(&self, addition: &Addition) -> bool {
        self.anchors.iter().all(|anchor| anchor.generation != addition.generation)
    }

    /// Returns whether the key was removed beside an addition.
    pub(crate) fn has_orphans(&self) -> bool {
        self.all().any(|addition| self.is_orphan(addition))
    }

    /// Returns the sketches that count, given the siblings of the key's value.
    pub(crate) fn surviving(&self, siblings: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        if !self.has_orphans() {
            return siblings;
        }
        let mut surviving = Vec::new();
        for sibling in siblings {
            let hash = xxh3_64(&sibling);
            let writers: Vec<&Addition> = self.all().filter(|it| it.result_hash == hash).collect();
            let has_anchor = self.anchors.iter().any(|anchor| anchor.result_hash == hash);
            if has_anchor || writers.is_empty() || !writers.iter().all(|writer| self.is_orphan(writer)) {
                surviving.push(sibling);
                continue;
            }
            // The side that has not seen the removal may have united several generations.
            let orphans = self.all().filter(|addition| self.is_orphan(addition));
            surviving.extend(orphans.map(|addition| addition.registers.0.clone()));
        }
        surviving
    }

    /// Records that a write has added these registers, and has left a sketch with this hash.
    pub(crate) fn record(
        &self,
        mut added: Sketch,
        result_hash: u64,
        key: &[u8],
        keys: &mut Keys<'_, '_>,
    ) -> Result<(), Failure> {
        let (mut replaced, kept) = self.split_off_obsolete(&self.recent, keys);
        // The overflow is no newer than these, so it may have obsolete additions too.
        if kept.len() < self.recent.len() {
            self.write_overflow(None, key, keys)?;
        }
        // No removal can take a new anchor and leave its sketch, so that needs no addition.
        let Some(&Anchor { generation, .. }) = self.anchors.first() else {
            let generation = xxh3_64(&encode(&(keys.next_dot(), keys.now_ms())).0);
            return put(NOTE, &Sibling::Anchor(Anchor { generation, result_hash }), replaced, key, keys);
        };
        for (dot, addition) in absorbable(&kept) {
            replaced.context.insert(*dot);
            added.join(&addition.sketch());
        }
        let mut addition = Addition { generation, result_hash, registers: added.to_bytes().into() };
        if addition.registers.0.len() > MAX_BYTES {
            let registers = added.of_elements(std::iter::empty()).to_bytes().into();
            let large = std::mem::replace(&mut addition, Addition { generation, result_hash, registers });
            self.write_overflow(Some(large), key, keys)?;
        }
        put(NOTE, &Sibling::Addition(addition), replaced, key, keys)
    }

    /// Drops the obsolete additions of the overflow, and adds a new one if there is one.
    fn write_overflow(&self, new: Option<Addition>, key: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
        let stored = Self::of(&keys.read(key, &Read::Cells(vec![cell(OVERFLOW)]))?).overflow;
        let (mut replaced, kept) = self.split_off_obsolete(&stored, keys);
        let Some(mut new) = new else {
            if kept.len() < stored.len() {
                keys.write(key, &Write::RemoveObserved(cell(OVERFLOW), Box::new(replaced)))?;
            }
            return Ok(());
        };
        // It absorbs only those of about its own size, so the older and larger ones keep their dots, and can settle.
        let mut union = new.sketch();
        let mut bytes = new.registers.0.len();
        for (dot, addition) in absorbable(&kept) {
            if addition.registers.0.len() > 2 * bytes {
                break;
            }
            bytes += addition.registers.0.len();
            replaced.context.insert(*dot);
            union.join(&addition.sketch());
        }
        new.registers = union.to_bytes().into();
        put(OVERFLOW, &Sibling::Addition(new), replaced, key, keys)
    }

    /// Returns the dots of the orphans and of the additions that no removal can be concurrent with any more, and the other additions.
    fn split_off_obsolete<'a>(
        &self,
        additions: &'a [(Dot, Addition)],
        keys: &Keys<'_, '_>,
    ) -> (Observed, Vec<&'a (Dot, Addition)>) {
        let mut obsolete = Observed::default();
        let mut kept = Vec::new();
        for entry @ (dot, addition) in additions {
            if self.is_orphan(addition) || keys.is_settled(dot) {
                obsolete.context.insert(*dot);
            } else {
                kept.push(entry);
            }
        }
        (obsolete, kept)
    }
}

/// Returns the latest additions, as far as they leave no room for a new one. A removal has most likely seen the oldest.
fn absorbable<T>(latest_first: &[T]) -> &[T] {
    &latest_first[..latest_first.len().saturating_sub(MAX_ADDITIONS - 1)]
}

impl Addition {
    fn sketch(&self) -> Sketch {
        Sketch::union([&self.registers.0[..]])
    }
}

fn put(name: &[u8], sibling: &Sibling, replaced: Observed, key: &[u8], keys: &mut Keys<'_, '_>) -> Result<(), Failure> {
    keys.write(key, &Write::PutObserved(cell(name), vec![encode(sibling)], Box::new(replaced))).map(drop)
}

/// Returns the one value that a copy of a key gets, if the key is a sketch that has yet to be merged. The copy has neither its
/// siblings nor its additions.
pub(crate) fn merged_for_copy(found: &Found) -> Option<Vec<u8>> {
    let siblings = reading::siblings(&found.cell(&CellId::value())?.live);
    let additions = Additions::of(found);
    let is_merged = siblings.len() == 1 && !additions.has_orphans();
    if is_merged || siblings.iter().any(|sibling| Sketch::parse(&sibling.value).is_none()) {
        return None;
    }
    let surviving = additions.surviving(siblings.into_iter().map(|sibling| sibling.value.into_owned()).collect());
    Some(Sketch::union(surviving.iter().map(Vec::as_slice)).to_bytes())
}

fn encode(value: &impl Serialize) -> ByteString {
    postcard::to_vec(value).expect("a vector has room").into()
}
