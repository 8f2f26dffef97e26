//! Divides the process's open-file limit. Each connection takes a descriptor, and a node exits if its storage cannot
//! open a file.

use std::sync::LazyLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for storage, peers and HTTP; half of all if the limit is low.
const RESERVED_FILES: u64 = 4_096;
/// Each other kind of incoming connection gets at most an eighth of the limit.
const SHARES: u64 = 8;

/// The open-file limit, after raising it to the hard limit.
static FILE_LIMIT: LazyLock<u64> = LazyLock::new(|| {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // If this fails, the limit stays as it was.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
});

/// Returns the number of descriptors that clients may use.
pub(crate) fn for_clients() -> u64 {
    *FILE_LIMIT - RESERVED_FILES.min(*FILE_LIMIT / 2)
}

/// Caps a connection limit of another kind by its share of the descriptors.
pub(crate) fn for_others(wanted: usize) -> usize {
    wanted.min(usize::try_from(*FILE_LIMIT / SHARES).unwrap_or(usize::MAX))
}
