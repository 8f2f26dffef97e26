//! The rules that keep the order of a pipeline, each taken out.

use super::{Mutant, NODES};

pub(super) const RULES: &[Mutant] = &[
    Mutant {
        name: "a barrier accepts any clock",
        file: "replica/src/core/coordinate/read/barrier.rs",
        guard: "if !is_equal && !copy.clock().has_all_of(&report.clock) {",
        replacement: "if false {",
        args: NODES,
    },
    Mutant {
        name: "a read keeps clocks that are older than its connection's relayed write",
        file: "replica/src/core/coordinate/route/forward.rs",
        guard: "self.restart_barriers(pending.origin, pending.partition);",
        replacement: "",
        args: NODES,
    },
    Mutant {
        name: "a copy is read although its checksum differs",
        file: "replica/src/core/coordinate/read/barrier.rs",
        guard: "if differs { None }",
        replacement: "if differs && false { None }",
        args: NODES,
    },
    Mutant {
        name: "a write does not wait for the reads in flight",
        file: "replica/src/core/coordinate/pipeline/start.rs",
        guard: "is_new_route || is_held",
        replacement: "is_new_route || (is_held && false)",
        args: NODES,
    },
    Mutant {
        name: "each write waits for the reads in flight again",
        file: "replica/src/core/coordinate/pipeline/start.rs",
        guard: "pipeline.released = pipeline.unstarted.len();",
        replacement: "",
        args: NODES,
    },
    Mutant {
        name: "a read is retried behind a later write",
        file: "replica/src/core/coordinate/pipeline.rs",
        guard: "write.ticket > read &&",
        replacement: "false && write.ticket > read &&",
        args: NODES,
    },
    Mutant {
        name: "all connections share a pipeline",
        file: "replica/src/core/coordinate/pipeline.rs",
        guard: "self.pipelines.connection_mask = mask;",
        replacement: "let _ = mask;",
        args: NODES,
    },
    Mutant {
        name: "a hedged read shows less than was shown",
        file: "replica/src/core/coordinate/hedge.rs",
        guard: ".is_none_or(|shown| clock.has_all_of(shown))",
        replacement: ".is_none_or(|shown| clock.has_all_of(shown) || true)",
        args: NODES,
    },
];
