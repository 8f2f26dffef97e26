//! The rules of terms, each taken out.

use super::Mutant;

const TERMS: &[&str] = &["test", "-p", "replica", "--features", "world", "--test", "all", "nodes::terms::"];

pub(super) const RULES: &[Mutant] = &[
    Mutant {
        name: "term: a coordinator does not catch up",
        file: "replica/src/core/coordinate/terms.rs",
        guard: "clock.has_all_of(&promise.clock)",
        replacement: "clock.has_all_of(&promise.clock) | true",
        args: TERMS,
    },
    Mutant {
        name: "term: an owner votes under any promise",
        file: "replica/src/core/coordinate/terms/votes.rs",
        guard: "if !holds {",
        replacement: "if !holds & false {",
        args: TERMS,
    },
    Mutant {
        name: "term: the later time shows",
        file: "crdt/src/cell/rules/reading.rs",
        guard: "Some(term) < last_term",
        replacement: "(Some(term) < last_term) & false",
        args: TERMS,
    },
    Mutant {
        name: "term: a renewal writes no value",
        file: "replica/src/partition/write/execute.rs",
        guard: "if pending.env.term.is_some() {",
        replacement: "if false {",
        args: TERMS,
    },
    Mutant {
        name: "term: a promise is not stored",
        file: "replica/src/core/coordinate/terms/votes.rs",
        guard: "record::encode(&term)",
        replacement: "record::encode(&0_u64)",
        args: TERMS,
    },
    Mutant {
        name: "term: a later write ends none",
        file: "replica/src/core/coordinate/terms.rs",
        guard: "term.number >= latest",
        replacement: "(term.number >= latest) | true",
        args: TERMS,
    },
];
