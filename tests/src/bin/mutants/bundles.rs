//! The guards of bundles and trims, each taken out.

use super::{Mutant, NODES, THREE};

pub(super) const RULES: &[Mutant] = &[
    Mutant {
        name: "a packed delta does not wait for its dependencies",
        file: "replica/src/core/receive/bundles.rs",
        guard: "match dependencies {",
        replacement: "match dependencies { _ if true => true,",
        args: THREE,
    },
    Mutant {
        name: "a reply in a bundle does not wait for its flush",
        file: "replica/src/core/replicate/bundles/replies.rs",
        guard: "WaitFor::Promised(local.last_batch_of(partition))",
        replacement: "WaitFor::Promised(Default::default())",
        args: THREE,
    },
    Mutant {
        name: "a message overtakes the bundle of its partition",
        file: "replica/src/core/replicate/bundles.rs",
        guard: "!self.open.is_empty() && self.partitions",
        replacement: "false && self.partitions",
        args: NODES,
    },
    Mutant {
        name: "a write whose coordinator has failed waits for a lost delta",
        file: "replica/src/core/coordinate/write/acks.rs",
        guard: "if !is_orphaned &&",
        replacement: "if true || !is_orphaned &&",
        args: NODES,
    },
    Mutant {
        name: "a queued write needs no quorum",
        file: "replica/src/core/coordinate/fast/acks.rs",
        guard: "queued.owners.count_ones() < queued.needed.into()",
        replacement: "false",
        args: NODES,
    },
    Mutant {
        name: "a queued request never times out",
        file: "replica/src/core/coordinate/fast/promote.rs",
        guard: "if self\n            .state\n            .queue\n            .iter()\n            .any(",
        replacement: "if false && self.state.queue.iter().any(",
        args: NODES,
    },
    Mutant {
        name: "a trim does not tell of its survivors",
        file: "replica/src/partition/write/trim.rs",
        guard: "self.add_unseen_event(txn, open, pending);",
        replacement: "if false { self.add_unseen_event(txn, open, pending) }",
        args: NODES,
    },
    Mutant {
        name: "a trim resets no counter",
        file: "replica/src/partition/write/trim.rs",
        guard: "id.kind == kind && !survivors.cells.contains_key(id)",
        replacement: "id.kind == kind && false",
        args: NODES,
    },
];
