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

use std::cmp::Reverse;

use crdt::reading;
use crdt::rules::number;
use replica::{ByteString, CellId, CellKind, Dot, Failure, Found, Keys, Observed, Write};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::types::sketch::Sketch;

pub(crate) const NOTE: &[u8] = b"h";

/// Beyond either limit a new addition absorbs the latest. A removal that has seen only those then leaves their elements too.
const MAX_ADDITIONS: usize = 8;
const MAX_BYTES: usize = 4 * 1024;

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

pub(crate) fn cell() -> CellId {
    CellId { kind: CellKind::Note, name: NOTE.to_vec() }
}

/// The note of a key.
#[derive(Default)]
pub(crate) struct Additions {
    anchors: Vec<Anchor>,
    /// The latest first.
    all: Vec<(Dot, Addition)>,
}

impl Additions {
    pub(crate) fn of(found: &Found) -> Self {
        let mut additions = Self::default();
        // Equal entries are listed too, because a write must replace each of them.
        let mut entries: Vec<_> = found.cell(&cell()).into_iter().flat_map(|cell| cell.live.iter()).collect();
        entries.sort_by_key(|(dot, entry)| Reverse((entry.at, **dot)));
        for (dot, entry) in entries {
            match postcard::from_bytes(number::value(dot, entry).unwrap_or_default()) {
                Ok(Sibling::Anchor(anchor)) => additions.anchors.push(anchor),
                Ok(Sibling::Addition(addition)) => additions.all.push((*dot, addition)),
                // It is of a later release.
                Err(_) => {}
            }
        }
        additions
    }

    fn is_orphan(&self, addition: &Addition) -> bool {
        self.anchors.iter().all(|anchor| anchor.generation != addition.generation)
    }

    /// Returns whether the key was removed beside an addition.
    pub(crate) fn has_orphans(&self) -> bool {
        self.all.iter().any(|(_, addition)| self.is_orphan(addition))
    }

    /// Returns the sketches that count, given the siblings of the key's value.
    pub(crate) fn surviving(&self, siblings: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        if !self.has_orphans() {
            return siblings;
        }
        let mut surviving = Vec::new();
        for sibling in siblings {
            let hash = xxh3_64(&sibling);
            let writers: Vec<&Addition> =
                self.all.iter().map(|(_, it)| it).filter(|it| it.result_hash == hash).collect();
            let has_anchor = self.anchors.iter().any(|anchor| anchor.result_hash == hash);
            if has_anchor || writers.is_empty() || !writers.iter().all(|writer| self.is_orphan(writer)) {
                surviving.push(sibling);
                continue;
            }
            // The side that has not seen the removal may have united several generations.
            let orphans = self.all.iter().filter(|(_, addition)| self.is_orphan(addition));
            surviving.extend(orphans.map(|(_, addition)| addition.registers.0.clone()));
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
        let mut replaced = Observed::default();
        let mut kept = Vec::new();
        for (dot, addition) in &self.all {
            if self.is_orphan(addition) || keys.is_settled(dot) {
                replaced.context.insert(*dot);
            } else {
                kept.push((dot, &addition.registers.0));
            }
        }
        let kept_bytes: usize = kept.iter().map(|(_, registers)| registers.len()).sum();
        if kept_bytes <= MAX_BYTES {
            kept.truncate(kept.len().saturating_sub(MAX_ADDITIONS - 1));
        }
        // Only those of about its own size, so that a burst of small commands does not encode a large sketch each time.
        let mut added_bytes = added.to_bytes().len();
        for (dot, registers) in kept {
            if registers.len() > 2 * added_bytes {
                break;
            }
            added_bytes += registers.len();
            replaced.context.insert(*dot);
            added.join(&Sketch::union([&registers[..]]));
        }

        // No removal can take a new anchor and leave its sketch, so that needs no addition.
        let sibling = match self.anchors.first() {
            Some(&Anchor { generation, .. }) => {
                Sibling::Addition(Addition { generation, result_hash, registers: added.to_bytes().into() })
            }
            None => Sibling::Anchor(Anchor {
                generation: xxh3_64(&encode(&(keys.next_dot(), keys.now_ms())).0),
                result_hash,
            }),
        };
        keys.write(key, &Write::PutObserved(cell(), vec![encode(&sibling)], Box::new(replaced))).map(drop)
    }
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
