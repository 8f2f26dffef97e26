//! The record of lost data that no peer has repaired. It lasts until an operator acknowledges it.
//!
//! ```text
//! file `lost`         one line of text for each loss
//! file `not-serving`  empty; exists while the node refuses commands on its repaired records
//! file `sole-writes`  empty; exists while the node holds acknowledged writes that no other node does
//! ```

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use replica::SoleWrites;
use tokio::sync::Notify;

use crate::base::os::files::{remove_durably, replace_durably};
use crate::base::os::logging::one_line;

const LOST: &str = "lost";
const NOT_SERVING: &str = "not-serving";
const SOLE_WRITES: &str = "sole-writes";
/// The length at which the description of a loss is cut. The log has all of it.
const MAX_DESCRIPTION_CHARS: usize = 400;

/// The error of a node that [awaits an operator](Losses::awaits_operator).
pub(crate) const LOSS_NOT_ACCEPTED: &str = "DATALOSS a damaged disk has lost writes, so keys may have older values: see DOT.LOSS LIST, and accept that with DOT.LOSS ACK; nothing was changed";

/// A node's unacknowledged losses.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    /// `None` for an in-memory node.
    directory: Option<PathBuf>,
    descriptions: Mutex<Vec<String>>,
    awaits_operator: AtomicBool,
    /// The last report of each worker.
    sole_writes: Mutex<Vec<SoleWrites>>,
    pub(crate) sole_writes_changed: Notify,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl Losses {
    /// Reads the record in a data directory. One that is empty or unreadable still counts as a loss.
    pub(crate) fn open(directory: Option<&Path>, workers: usize) -> Self {
        let descriptions = match directory.map(|directory| std::fs::read(directory.join(LOST))) {
            None => Vec::new(),
            Some(Err(why)) if why.kind() == ErrorKind::NotFound => Vec::new(),
            Some(Ok(text)) if !text.is_empty() => String::from_utf8_lossy(&text).lines().map(one_line).collect(),
            Some(_) => vec![format!("the file {LOST} in the data directory cannot be read")],
        };
        Self {
            directory: directory.map(Path::to_owned),
            descriptions: Mutex::new(descriptions),
            awaits_operator: AtomicBool::new(directory.is_some_and(|directory| directory.join(NOT_SERVING).exists())),
            sole_writes: Mutex::new(vec![SoleWrites::Unknown; workers]),
            sole_writes_changed: Notify::new(),
        }
    }

    /// Returns the description of each loss, the earliest first.
    pub(crate) fn all(&self) -> Vec<String> {
        lock(&self.descriptions).clone()
    }

    /// Records a loss, unless the same is on record, and waits until that is on disk.
    pub(crate) fn add(&self, description: &str) -> io::Result<()> {
        let description: String = one_line(description).chars().take(MAX_DESCRIPTION_CHARS).collect();
        let mut all = lock(&self.descriptions);
        if all.contains(&description) {
            return Ok(());
        }
        tracing::error!("data was lost: {description}");
        all.push(description);
        let text = all.join("\n") + "\n";
        self.directory.iter().try_for_each(|directory| replace_durably(&directory.join(LOST), text.as_bytes()))
    }

    /// Makes the node refuse commands on keys until the losses are acknowledged, also after a restart.
    pub(crate) fn await_operator(&self) -> io::Result<()> {
        self.awaits_operator.store(true, Ordering::Relaxed);
        self.directory.iter().try_for_each(|directory| replace_durably(&directory.join(NOT_SERVING), b""))
    }

    #[inline]
    pub(crate) fn awaits_operator(&self) -> bool {
        self.awaits_operator.load(Ordering::Relaxed)
    }

    /// Clears the record, and returns the number of losses that it had.
    pub(crate) fn acknowledge(&self) -> io::Result<usize> {
        let mut all = lock(&self.descriptions);
        if let Some(directory) = &self.directory {
            remove_durably(&directory.join(NOT_SERVING))?;
            remove_durably(&directory.join(LOST))?;
        }
        self.awaits_operator.store(false, Ordering::Relaxed);
        Ok(std::mem::take(&mut *all).len())
    }

    /// Returns whether the disk says that the node holds writes that no other node does.
    pub(crate) fn has_sole_writes(&self) -> bool {
        self.directory.as_ref().is_some_and(|directory| directory.join(SOLE_WRITES).exists())
    }

    pub(crate) fn set_sole_writes(&self, worker: usize, state: SoleWrites) {
        if std::mem::replace(&mut lock(&self.sole_writes)[worker], state) != state {
            self.sole_writes_changed.notify_one();
        }
    }

    /// Brings the marker file in line with the workers' reports.
    pub(crate) fn save_sole_writes(&self) -> io::Result<()> {
        let Some(path) = self.directory.as_ref().map(|directory| directory.join(SOLE_WRITES)) else { return Ok(()) };
        let state = lock(&self.sole_writes).iter().copied().max();
        match (state, path.exists()) {
            (Some(SoleWrites::Some), false) => replace_durably(&path, b""),
            (Some(SoleWrites::None), true) => remove_durably(&path),
            _ => Ok(()),
        }
    }
}
