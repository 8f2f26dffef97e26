//! The guards of the background work that removes expired keys, log entries and residuals, each taken out.

use super::{LIBRARY, Mutant, NODES};

pub(super) const RULES: &[Mutant] = &[
    Mutant {
        name: "cleanup: extra sweeps have no limit",
        file: "replica/src/core/upkeep/active_expiry.rs",
        guard: "extra_sweeps.min(MAX_EXTRA_SWEEPS)",
        replacement: "extra_sweeps",
        args: NODES,
    },
    Mutant {
        name: "cleanup: a step of log pruning has no limit",
        file: "replica/src/partition/anti_entropy/log.rs",
        guard: ".min(MAX_RECORDS_PER_STEP)",
        replacement: "",
        args: NODES,
    },
    Mutant {
        name: "cleanup: a fence report is requested only once",
        file: "replica/src/partition/compaction/stability.rs",
        guard: "|dots| self.meta.clock.has_all_of(&dots.until(actor))",
        replacement: "|_| true",
        args: NODES,
    },
    Mutant {
        name: "cleanup: a residual is dropped before every replica has the overwrite",
        file: "replica/src/partition/compaction/residuals.rs",
        guard: "if self.is_everywhere(known)",
        replacement: "if true",
        args: LIBRARY,
    },
];
