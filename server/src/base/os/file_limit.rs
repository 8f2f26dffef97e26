//! Divides the process's open-file limit. Each connection takes a descriptor, and the storage must always find one.

use std::fmt::Display;
use std::sync::LazyLock;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for storage, peers and HTTP; half of all if the limit is low.
const RESERVED_FILES: u64 = 4_096;
/// Each other use gets at most a sixteenth of the limit. There are six: HTTP, the handshakes of devices and of peers,
/// non-members, refused clients, and the engine's tables. The rest is for the links to peers and the log.
const SHARES: u64 = 16;
/// The limit that every version of macOS allows.
const MACOS_OPEN_MAX: u64 = 10_240;
/// The pause before a file is opened again.
const RETRY_TIME: Duration = Duration::from_millis(100);

/// The open-file limit, after raising it to the hard limit.
static FILE_LIMIT: LazyLock<u64> = LazyLock::new(|| {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // macOS starts at 256, and reports no hard limit although it has one.
    let wanted = maximum.unwrap_or(MACOS_OPEN_MAX);
    if current.is_some_and(|current| current < wanted) {
        // If this fails, the limit stays as it was.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum });
    }
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
});

/// Returns the number of descriptors that clients may use.
pub(crate) fn for_clients() -> u64 {
    *FILE_LIMIT - RESERVED_FILES.min(*FILE_LIMIT / 2)
}

/// Caps the limit of another use by its share of the descriptors.
pub(crate) fn for_others(wanted: usize) -> usize {
    wanted.min(usize::try_from(*FILE_LIMIT / SHARES).unwrap_or(usize::MAX))
}

/// Repeats `work` while it fails for lack of descriptors, which an embedding application or the system may have used up.
/// Unlike a failed write or sync, that leaves the disk in a known state.
pub(crate) fn retry_while_exhausted<T, E: Display>(mut work: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let mut has_warned = false;
    loop {
        match work() {
            Err(why) if is_exhaustion(&why.to_string()) => {
                if !has_warned {
                    tracing::warn!("the storage waits until it can open a file (ulimit -n, LimitNOFILE=): {why}");
                }
                has_warned = true;
                std::thread::sleep(RETRY_TIME);
            }
            outcome => return outcome,
        }
    }
}

/// The errors of an engine keep only the text of their cause.
fn is_exhaustion(error: &str) -> bool {
    [Errno::MFILE, Errno::NFILE].iter().any(|errno| error.contains(&errno.to_string()))
}
