//! A fault in each path that the server runs: the direct route, the short route, bundles and the write-ahead log.

use super::rules::GUARANTEES;
use super::{Mutant, NODES, THREE};

const ROUTES: &[&str] = &["test", "-p", "server", "--test", "processes", "conformance::routes"];

const DIRECT: Mutant = Mutant {
    name: "route: a direct write is not logged",
    file: "replica/src/core/shell/turn.rs",
    guard: "last_event: pending.last_event }",
    replacement: "last_event: (core.take_wal(Vec::new()), pending.last_event).1 }",
    args: ROUTES,
};
const SHORT_WRITE: Mutant = Mutant {
    name: "route: the brief of a write lacks its count",
    file: "replica/src/core/coordinate/fast/acks.rs",
    guard: "Applied { changed: outcome.changed,",
    replacement: "Applied { changed: 0,",
    args: GUARANTEES,
};
/// The server submits only writes and batches, so only the simulator reaches this guard of the library.
const SHORT_READ: Mutant = Mutant {
    name: "route: the brief of a read has an empty value",
    file: "replica/src/core/coordinate/read.rs",
    guard: "Brief::of_value(kind, bytes,",
    replacement: "Brief::of_value(kind, bytes.map(|_| Vec::new()),",
    args: THREE,
};
const BUNDLE: Mutant = Mutant {
    name: "route: a bundle negates the result of an increment",
    file: "replica/src/pack/bundle.rs",
    guard: "packer.signed(number)",
    replacement: "packer.signed(-number)",
    args: GUARANTEES,
};
const LOG: Mutant = Mutant {
    name: "route: the replay of the log skips removals",
    file: "replica/src/partition/records/replay.rs",
    guard: "change.key != record::keys(id)",
    replacement: "false",
    args: GUARANTEES,
};

pub(super) const RULES: &[Mutant] = &[
    DIRECT,
    Mutant {
        name: "route: a direct read ignores the selected database",
        file: "server/src/pipeline/requests/reads.rs",
        guard: "found = Some(read(keys)?);",
        replacement: "keys.select(None); found = Some(read(keys)?);",
        args: ROUTES,
    },
    SHORT_WRITE,
    SHORT_READ,
    BUNDLE,
    LOG,
    // The tests of `replica` and the simulator must notice them too.
    Mutant { args: NODES, ..DIRECT },
    Mutant { args: NODES, ..SHORT_WRITE },
    Mutant { args: NODES, ..BUNDLE },
    Mutant { args: NODES, ..LOG },
];
