//! The rules that keep the order of a pipeline, each taken out.

use super::{Mutant, NODES};

const WHOLE_NODES: &[&str] = &["test", "-p", "server", "--test", "guarantees", "pipelines::"];

const RELAYED_WRITE: Mutant = Mutant {
    name: "a read keeps clocks that are older than its connection's relayed write",
    file: "replica/src/core/coordinate/route/forward.rs",
    guard: "self.restart_barriers(pending.origin, pending.partition);",
    replacement: "",
    args: NODES,
};

pub(super) const RULES: &[Mutant] = &[
    RELAYED_WRITE,
    Mutant { args: WHOLE_NODES, ..RELAYED_WRITE },
    Mutant {
        name: "a lost write is retried behind a read that has missed it",
        file: "replica/src/core/coordinate/pipeline/start.rs",
        guard: "self.record_read(origin, barrier.ticket.max(pipeline.last_forwarded), &request);",
        replacement: "",
        args: WHOLE_NODES,
    },
    Mutant {
        name: "a second retry loses its place in its pipeline",
        file: "replica/src/core/coordinate/hedge.rs",
        guard: "pending.retry_of.unwrap_or(read)",
        replacement: "read",
        args: WHOLE_NODES,
    },
    Mutant {
        name: "a confirmation outlasts a slot move",
        file: "server/src/pipeline/worker/peers.rs",
        guard: "self.shards.lock(self.index).core.set_rules_version(self.node.slots.version());",
        replacement: "",
        args: WHOLE_NODES,
    },
    Mutant {
        name: "a confirmation waits for a stalled worker",
        file: "server/src/pipeline/connection/confirmation.rs",
        guard: "let deadline = confirming.deadline;",
        replacement: "let deadline = confirming.deadline.and(None::<Instant>);",
        args: WHOLE_NODES,
    },
    Mutant {
        name: "a read of the own copy passes a write that waits for memory",
        file: "server/src/pipeline/connection/confirmation.rs",
        guard: "&& !may_overtake",
        replacement: "&& (!may_overtake || true)",
        args: WHOLE_NODES,
    },
    Mutant {
        name: "a command passes one that takes more rounds",
        file: "server/src/pipeline/connection/ordering.rs",
        guard: "|| self.may_overtake(order, arguments)",
        replacement: "|| (self.may_overtake(order, arguments) && false)",
        args: WHOLE_NODES,
    },
    Mutant {
        name: "a barrier accepts any clock",
        file: "replica/src/core/coordinate/read/barrier.rs",
        guard: "if !is_equal && !copy.clock().has_all_of(&report.clock) {",
        replacement: "if false {",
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
