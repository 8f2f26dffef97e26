//! A worker's queue to the disk thread. Few pieces are in flight, so that later changes accumulate into one.

use std::collections::VecDeque;
use std::sync::mpsc::Sender;

use replica::BatchSeq;

use crate::storage::disk::Job;
use crate::storage::engine::log::format::Frame;

/// The limit on one worker's frames in flight. Two keep the disk busy.
const MAX_IN_FLIGHT: usize = 2;

/// A worker's staged edits, ready for the disk thread.
#[must_use = "the pieces of a worker are submitted, all and in their order"]
pub(crate) struct Piece {
    pub(super) jobs: Vec<Job>,
    sender: Sender<Job>,
}

impl Piece {
    /// Submits it to the disk thread.
    pub(crate) fn submit(self) {
        // The writer exits only with the process.
        self.jobs.into_iter().for_each(|job| drop(self.sender.send(job)));
    }
}

pub(super) struct Appender {
    pub(super) worker: usize,
    sender: Sender<Job>,
    /// The jobs for the next piece.
    pub(super) jobs: Vec<Job>,
    /// The last batch of the frames so far.
    pub(super) last_batch: BatchSeq,
    /// The frames that are not in the log yet, with their sizes.
    in_flight: VecDeque<(BatchSeq, usize)>,
    pub(super) in_flight_bytes: usize,
}

impl Appender {
    pub(super) fn new(worker: usize, sender: Sender<Job>) -> Self {
        let (jobs, last_batch, in_flight, in_flight_bytes) = Default::default();
        Self { worker, sender, jobs, last_batch, in_flight, in_flight_bytes }
    }

    /// Returns whether a frame of this size should go now. A second goes only once it is as large as the first, because
    /// each small one would cost a sync.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.in_flight.len() < MAX_IN_FLIGHT && bytes >= self.in_flight_bytes
    }

    /// Counts a frame as in flight, and returns the arguments of its job.
    pub(super) fn start(&mut self, seq: BatchSeq, frame: Frame) -> (usize, BatchSeq, Frame) {
        debug_assert!(self.last_batch <= seq, "batches are logged in order");
        self.last_batch = seq;
        self.in_flight.push_back((seq, frame.bytes()));
        self.in_flight_bytes += frame.bytes();
        (self.worker, seq, frame)
    }

    /// Adds a frame, which ends with this batch, to the next piece.
    pub(super) fn push(&mut self, seq: BatchSeq, frame: Frame) {
        let (worker, seq, frame) = self.start(seq, frame);
        self.jobs.push(Job::Batch { worker, seq, frame });
    }

    /// Records that the disk thread has written the batches up to this one.
    pub(super) fn readable(&mut self, upto: BatchSeq) {
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(seq, _)| *seq <= upto) {
            self.in_flight_bytes -= bytes;
        }
    }

    pub(super) fn take_piece(&mut self) -> Option<Piece> {
        (!self.jobs.is_empty()).then(|| Piece { jobs: std::mem::take(&mut self.jobs), sender: self.sender.clone() })
    }
}
