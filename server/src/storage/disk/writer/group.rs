//! The jobs of one group commit, which share a write and a sync.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender};

use replica::BatchSeq;

use crate::storage::disk::{Job, OwnEdits};
use crate::storage::engine::log::format::Frame;

/// The size at which a batch stops taking more jobs.
const BATCH_BYTES: usize = 32 * 1024 * 1024;

/// The jobs that the disk thread writes as one batch.
#[derive(Default)]
pub(super) struct Group {
    pub(super) frames: Vec<Frame>,
    frame_bytes: usize,
    /// Per worker, the last batch among the frames.
    pub(super) last_seqs: BTreeMap<usize, BatchSeq>,
    /// The edits of the node's own records.
    pub(super) own_edits: OwnEdits,
    /// The callers that wait until those are on disk.
    pub(super) waiting: Vec<Sender<()>>,
    pub(super) is_sync_requested: bool,
    /// The job of a checkpoint, if one has ended the group.
    pub(super) checkpoint_job: Option<Job>,
}

impl Group {
    /// Takes a job and those queued behind it, without waiting for more.
    pub(super) fn collect(first: Job, queue: &Receiver<Job>) -> Self {
        let mut group = Self::default();
        group.add(first);
        // A job of a checkpoint ends the group, or frames from after its start would count as covered.
        while group.frame_bytes < BATCH_BYTES && group.checkpoint_job.is_none() {
            let Ok(job) = queue.try_recv() else { break };
            group.add(job);
        }
        group
    }

    fn add(&mut self, job: Job) {
        match job {
            Job::Batch { worker, seq, frame } => self.add_frame(worker, seq, frame),
            Job::AtomicBatches(batches) => {
                // They join one group whatever their size, which makes them atomic.
                for (worker, seq, frame) in batches {
                    self.add_frame(worker, seq, frame);
                }
            }
            Job::BeginCheckpoint(_) | Job::Checkpoint(..) => self.checkpoint_job = Some(job),
            Job::Sync => self.is_sync_requested = true,
            Job::Records { edits, done } => {
                self.own_edits.extend(edits);
                if let Some(done) = done {
                    self.waiting.push(done);
                }
            }
        }
    }

    fn add_frame(&mut self, worker: usize, seq: BatchSeq, frame: Frame) {
        let earlier = self.last_seqs.insert(worker, seq);
        debug_assert!(earlier <= Some(seq), "a worker's batches arrive in order");
        self.frame_bytes += frame.bytes();
        self.frames.push(frame);
    }
}
