//! How many files the process may have open. Each connection is one, and a node ends where its storage cannot open another.

use std::sync::LazyLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// So many are not for clients, but for the storage, other nodes and HTTP; half of all where there are few.
const RESERVED_FILES: u64 = 4_096;
/// Each other kind of connection that anybody can open has an eighth of all at most.
const SHARES: u64 = 8;

/// As many as the system allows, if it is asked.
static FILES: LazyLock<u64> = LazyLock::new(|| {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // Where that is refused, it stays as it was.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
});

/// How many of them clients may have.
pub(crate) fn for_clients() -> u64 {
    *FILES - RESERVED_FILES.min(*FILES / 2)
}

/// So many connections of another kind, or as many as there are files for.
pub(crate) fn for_others(wanted: usize) -> usize {
    wanted.min(usize::try_from(*FILES / SHARES).unwrap_or(usize::MAX))
}
