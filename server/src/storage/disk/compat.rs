//! The store of a core that writes batches: those that the disk thread has not written yet, above the engine.
//!
//! It is for programs of earlier releases. The server's cores write a log instead: see `core_disk`.

use std::collections::VecDeque;
use std::sync::Arc;

use replica::wal::Change;
use replica::{Batch, BatchSeq, Store, StoreError, Visit, prefix_end, removed_prefix};

use crate::storage::disk::appender::Appender;
use crate::storage::disk::{Disk, Piece};
use crate::storage::engine::log::format::Frame;
use crate::storage::engine::store::EngineStore;
use crate::storage::engine::{Engine, scan_span};
use crate::storage::generation::{self, Direction, Generation, Span};

/// The records as one worker sees them: its own edits above the database.
pub struct DiskView {
    appender: Appender,
    stored: EngineStore<Arc<dyn Engine>>,
    frame: Frame,
    staged_seq: BatchSeq,
    /// The edits of `frame`.
    staged: Generation,
    /// The edits of each frame in flight, the newest first.
    unwritten: VecDeque<(BatchSeq, Generation)>,
}

impl DiskView {
    /// Stages a batch. It is visible at once, and part of the [next piece](DiskView::next_piece).
    pub fn stage(&mut self, batch: Batch) {
        self.staged_seq = batch.seq;
        for (key, value) in &batch.edits {
            let change = removed_prefix(key).map_or(Change::edit(key, value.as_deref()), Change::remove_prefix);
            self.frame.push(change);
            self.staged.apply(change);
        }
    }

    /// Returns the bytes that are staged and not yet submitted.
    pub fn staged_bytes(&self) -> usize {
        self.frame.bytes()
    }

    /// Returns the bytes that are staged or in flight.
    pub fn backlog_bytes(&self) -> usize {
        self.frame.bytes() + self.appender.in_flight_bytes
    }

    /// Takes all staged edits for the disk, unless enough is in flight. A second piece goes only once it is as large as
    /// the first, because each small piece would cost a sync.
    pub fn next_piece(&mut self) -> Option<Piece> {
        self.appender.has_room(self.frame.bytes()).then(|| self.rest())?
    }

    /// Takes all staged edits, however much is in flight.
    pub fn rest(&mut self) -> Option<Piece> {
        if self.frame.bytes() > 0 {
            self.unwritten.push_front((self.staged_seq, std::mem::take(&mut self.staged)));
            self.appender.push(self.staged_seq, std::mem::take(&mut self.frame));
        }
        self.appender.take_piece()
    }

    /// Records that the disk thread has written the batches up to this one.
    pub fn readable(&mut self, upto: BatchSeq) {
        self.appender.readable(upto);
        self.unwritten.retain(|(seq, _)| *seq > upto);
    }

    fn stack(&self) -> impl Iterator<Item = &Generation> {
        std::iter::once(&self.staged).chain(self.unwritten.iter().map(|(_, edits)| edits))
    }

    fn walk(&self, span: Span<'_>, direction: Direction, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let below = |span: Span<'_>, visit: &mut Visit<'_>| scan_span(&*self.stored.engine, span, direction, visit);
        Ok(generation::scan(&Vec::from_iter(self.stack()), span, direction, &below, visit)?)
    }
}

impl Store for DiskView {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let known = self.stack().find_map(|edits| edits.get(key));
        known.map_or_else(|| self.stored.get(key), |record| Ok(record.map(<[u8]>::to_vec)))
    }

    fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.walk((from.max(prefix), prefix_end(prefix).as_deref()), Direction::Ascending, visit)
    }

    fn scan_back(&self, prefix: &[u8], before: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let end = before.map_or_else(|| prefix_end(prefix), |before| Some(before.to_vec()));
        self.walk((prefix, end.as_deref()), Direction::Descending, visit)
    }
}

impl Disk {
    /// Creates a worker's view.
    #[must_use]
    pub fn view(&self, worker: usize) -> DiskView {
        DiskView {
            appender: Appender::new(worker, self.jobs.clone()),
            stored: EngineStore::new(Arc::clone(&self.records)),
            frame: Frame::default(),
            staged_seq: BatchSeq::default(),
            staged: Generation::default(),
            unwritten: VecDeque::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;
    use std::sync::mpsc::channel;

    use replica::MemoryStore;

    use super::*;
    use crate::storage::disk::{Durability, Progress};
    use crate::storage::engine::{EngineKind, open};

    #[test]
    fn view_matches_a_map_before_and_after_its_batches_are_written() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut model = MemoryStore::new();
        let (written, progress) = channel();
        let on_progress = Box::new(move |_, progress| written.send(progress).unwrap());
        let records = open(EngineKind::Memory, "".as_ref()).unwrap();
        let mut view = Disk::start(records, Durability::Always, on_progress).unwrap().view(0);
        let read = |store: &dyn Store, key: &[u8]| {
            let mut records = Vec::new();
            let visit = &mut |key: &[u8], value: &[u8]| {
                records.push([key, value].concat());
                ControlFlow::Continue(())
            };
            store.scan(b"K", key, visit).and_then(|()| store.scan_back(b"K", Some(key), visit)).unwrap();
            (store.get(key), records)
        };
        for seq in 1..500 {
            let key = vec![b'K', rng.u8(..2), rng.u8(..4)];
            let edited = if seq % 20 == 0 { [b"\0prefix:", &key[..2]].concat() } else { key.clone() };
            let value = (seq % 20 > 0 && rng.bool()).then(|| vec![seq as u8]);
            let batch = Batch { seq: BatchSeq(seq), edits: [(edited, value)].into() };
            model.apply(&batch);
            view.stage(batch);
            if rng.bool() {
                view.rest().unwrap().submit();
                assert_eq!(progress.recv(), Ok(Progress::Flushed(BatchSeq(seq))));
                rng.bool().then(|| view.readable(BatchSeq(seq)));
            }
            assert_eq!(read(&view, &key), read(&model, &key));
        }
    }
}
