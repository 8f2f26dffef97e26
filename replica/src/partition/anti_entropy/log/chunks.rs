//! The log's entries that have no record yet: a buffer for the newest, and the full buffers before it.
//!
//! A busy partition fills many buffers in the seconds that an event takes to become stable. Each is kept whole with the set of its
//! dots, so that pruning drops it in one step, and a pull skips it unless it has a missing event.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::id::Dot;
use crate::model::place::PlaceRef;
use crate::vector_clock::Context;
use crate::wal;

/// The size of a buffer. Unit tests use small ones, so that few events fill several.
const BUFFER_BYTES: usize = if cfg!(test) { 512 } else { 32 * 1024 };
/// Its capacity after the first entry.
const FIRST_BUFFER_BYTES: usize = 1024;

/// A full buffer. A job's copy of the partition shares it.
#[derive(Debug)]
struct Chunk {
    entries: Vec<u8>,
    dots: Context,
}

impl Chunk {
    fn new(mut entries: Vec<u8>) -> Self {
        entries.shrink_to_fit();
        let dots = entries_in(&entries).map(|(dot, _)| dot).collect();
        Self { entries, dots }
    }
}

/// Iterates over the dots and encoded places in a buffer.
fn entries_in(mut bytes: &[u8]) -> impl Iterator<Item = (Dot, &[u8])> {
    std::iter::from_fn(move || {
        let (dot, place, rest) = wal::take_dot(bytes)?;
        bytes = rest;
        Some((dot, place))
    })
}

/// Deletes the entries of a buffer whose dots are not to be kept.
fn retain(buffer: &mut Vec<u8>, mut keeps: impl FnMut(Dot) -> bool) {
    let mut read = 0;
    let mut kept = 0;
    while let Some((dot, _, rest)) = wal::take_dot(&buffer[read..]) {
        let end = buffer.len() - rest.len();
        if keeps(dot) {
            buffer.copy_within(read..end, kept);
            kept += end - read;
        }
        read = end;
    }
    buffer.truncate(kept);
    if kept == 0 {
        *buffer = Vec::new();
    }
}

/// Entries as events of the write-ahead log, the oldest first.
#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct Buffered {
    newest: Vec<u8>,
    chunks: VecDeque<Arc<Chunk>>,
    chunk_bytes: usize,
    /// The size of the chunks beyond which the oldest become records.
    pub(super) max_chunk_bytes: usize,
}

impl Buffered {
    pub(super) fn bytes(&self) -> usize {
        self.newest.len() + self.chunk_bytes
    }

    pub(super) fn chunk_bytes(&self) -> usize {
        self.chunk_bytes
    }

    /// Adds an entry, and returns it.
    #[inline]
    pub(super) fn push(&mut self, dot: &Dot, place: PlaceRef<'_>) -> &[u8] {
        let start = self.newest.len();
        if start == 0 {
            self.newest.reserve(if self.chunks.is_empty() { FIRST_BUFFER_BYTES } else { BUFFER_BYTES });
        }
        wal::write_dot(&mut self.newest, dot, place);
        &self.newest[start..]
    }

    #[inline]
    pub(super) fn is_newest_full(&self) -> bool {
        self.newest.len() > BUFFER_BYTES - BUFFER_BYTES / 8
    }

    /// Ends the newest buffer, and passes the oldest entries to `store` until the chunks are within `max_bytes`.
    pub(super) fn shrink_to(&mut self, max_bytes: usize, mut store: impl FnMut(Dot, &[u8])) {
        let newest = std::mem::take(&mut self.newest);
        while self.chunk_bytes + newest.len() > max_bytes
            && let Some(oldest) = self.chunks.pop_front()
        {
            self.chunk_bytes -= oldest.entries.len();
            entries_in(&oldest.entries).for_each(|(dot, place)| store(dot, place));
        }
        if newest.len() > max_bytes {
            entries_in(&newest).for_each(|(dot, place)| store(dot, place));
        } else if !newest.is_empty() {
            self.chunk_bytes += newest.len();
            self.chunks.push_back(Arc::new(Chunk::new(newest)));
        }
    }

    /// Iterates over the dots and encoded places of these events.
    pub(in crate::partition) fn among(&self, events: &Context) -> impl Iterator<Item = (Dot, &[u8])> {
        let chunks = self.chunks.iter().filter(|chunk| !chunk.dots.intersection(events).is_empty());
        let buffers = chunks.map(|chunk| &chunk.entries).chain([&self.newest]);
        buffers.flat_map(|buffer| entries_in(buffer)).filter(|(dot, _)| events.contains(dot))
    }

    pub(in crate::partition) fn count(&self) -> u64 {
        let in_chunks: u64 = self.chunks.iter().map(|chunk| chunk.dots.len()).sum();
        in_chunks + entries_in(&self.newest).count() as u64
    }

    /// Deletes the entries of these events, and returns the events that had one.
    pub(super) fn remove(&mut self, events: &Context) -> Context {
        let mut removed = Context::new();
        retain(&mut self.newest, |dot| !(events.contains(&dot) && removed.insert(dot)));
        self.chunks.retain_mut(|chunk| {
            let common = chunk.dots.intersection(events);
            removed.union(&common);
            if common.len() == chunk.dots.len() {
                return false;
            }
            if !common.is_empty() {
                let mut entries = chunk.entries.clone();
                retain(&mut entries, |dot| !common.contains(&dot));
                *chunk = Arc::new(Chunk::new(entries));
            }
            true
        });
        self.chunk_bytes = self.chunks.iter().map(|chunk| chunk.entries.len()).sum();
        removed
    }

    /// Deletes the entries of the events that a clock lacks.
    pub(in crate::partition) fn keep_only(&mut self, clock: &Context) {
        retain(&mut self.newest, |dot| clock.contains(&dot));
        let mut undone = Context::new();
        for chunk in &self.chunks {
            undone.union(&chunk.dots.minus(clock));
        }
        if !undone.is_empty() {
            self.remove(&undone);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use uuid::Uuid;

    use super::*;
    use crate::id::{Actor, Incarnation, NodeId};

    #[test]
    fn every_entry_is_buffered_or_stored_once_until_it_is_removed() {
        for seed in 0..20 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut buffered = Buffered::default();
            let mut expected = BTreeSet::new();
            let mut all = Context::new();
            for counter in 1..=600 {
                let actor = Actor { node: NodeId(Uuid::from_u128(rng.u128(1..3))), incarnation: Incarnation(1) };
                let dot = Dot { actor, counter };
                buffered.push(&dot, PlaceRef::Key(b"key"));
                expected.insert(dot);
                all.insert(dot);
                if buffered.is_newest_full() {
                    let max_bytes = rng.usize(..8 * BUFFER_BYTES);
                    buffered.shrink_to(max_bytes, |stored, _| assert!(expected.remove(&stored)));
                    assert!(buffered.bytes() <= max_bytes);
                }
                if rng.u8(..60) == 0 {
                    let upto = rng.u64(..counter);
                    let events: Context = all.dots().filter(|dot| dot.counter < upto || rng.u8(..9) == 0).collect();
                    let removed: Context = expected.extract_if(.., |dot| events.contains(dot)).collect();
                    if rng.bool() {
                        assert_eq!(buffered.remove(&events), removed);
                    } else {
                        buffered.keep_only(&all.minus(&events));
                    }
                }
                assert_eq!(buffered.count(), expected.len() as u64);
            }
            let some: Context = all.dots().filter(|dot| dot.counter % 50 < 10).collect();
            let found: BTreeSet<Dot> = buffered.among(&some).map(|(dot, _)| dot).collect();
            assert_eq!(found, expected.into_iter().filter(|dot| some.contains(dot)).collect());
        }
    }
}
