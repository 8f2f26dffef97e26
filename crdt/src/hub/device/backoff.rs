//! Keeps a device from uploading the same edits at each connection while they are too large.
//!
//! It still connects and downloads, so it notices when anyone makes room in the document. It cannot see a quota or a compaction,
//! so it repeats the upload now and then.

use crate::hub::problem::Problem;

/// After a first refusal, one connection is skipped per this many bytes of the upload. Each further refusal doubles the skips.
const BYTES_PER_SKIP: usize = 64 * 1024;
const MAX_DOUBLINGS: u32 = 5;
/// Clients connect again within ten seconds, so this is under twenty minutes.
const MAX_SKIPS: usize = 100;

/// The sizes that decide whether an upload fits.
#[derive(Clone, Copy)]
pub(super) struct Room {
    pub(super) json_bytes: usize,
    pub(super) limit_bytes: usize,
}

#[derive(Default)]
pub(super) struct Backoff {
    /// The size of the last patch that was sent, and the room then.
    upload: Option<(usize, Room)>,
    problem: Option<Problem>,
    doublings: u32,
    skips: usize,
}

impl Backoff {
    pub(super) fn note_upload(&mut self, bytes: usize, room: Room) {
        self.upload = Some((bytes, room));
        self.problem = None;
    }

    pub(super) fn note_refusal(&mut self, problem: &Problem) {
        let Some((bytes, _)) = self.upload else { return };
        self.skips = (bytes / (BYTES_PER_SKIP >> self.doublings)).min(MAX_SKIPS);
        self.doublings = (self.doublings + 1).min(MAX_DOUBLINGS);
        self.problem = Some(problem.clone());
    }

    /// Uses up one skip and fails with the node's last refusal, unless none is left or there is more room.
    pub(super) fn take_skip(&mut self, room: Room) -> Result<(), Problem> {
        let (Some(problem), Some((_, before))) = (&self.problem, self.upload) else { return Ok(()) };
        if self.skips == 0 || room.json_bytes < before.json_bytes || room.limit_bytes > before.limit_bytes {
            return Ok(());
        }
        self.skips -= 1;
        Err(problem.clone())
    }
}
