//! The rules of history and undo, each taken out.

use super::Mutant;

const SCENARIOS: &[&str] = &["test", "-p", "server", "--test", "guarantees", "random_scenarios"];
const HISTORY: &[&str] = &["test", "-p", "server", "--test", "processes", "history::"];
const COLLECT: &str = "replica/src/partition/write/history.rs";
const TIMELINE: &str = "server/src/history/undo/timeline.rs";

pub(super) const RULES: &[Mutant] = &[
    Mutant {
        name: "history: a write keeps no hidden sibling",
        file: COLLECT,
        guard: "siblings.iter().skip(1)",
        replacement: "siblings.iter().skip(usize::MAX)",
        args: SCENARIOS,
    },
    Mutant {
        name: "history: a rename deletes its hidden siblings",
        file: "server/src/types/dump.rs",
        guard: "keys.with_intent(Intent::Replace, |keys| keys.apply(",
        replacement: "keys.with_intent(Intent::Write, |keys| keys.apply(",
        args: SCENARIOS,
    },
    Mutant {
        name: "history: a deleted sibling keeps its value",
        file: COLLECT,
        guard: "{ without_values(&live) } else { live }",
        replacement: "{ live } else { live }",
        args: HISTORY,
    },
    Mutant {
        name: "history: an edit of a document keeps no hidden value",
        file: "server/src/types/document/hidden.rs",
        guard: "_ if shows(value) => {}",
        replacement: "_ if shows(value) | true => {}",
        args: &["test", "-p", "server", "--test", "processes", "hidden_value_of_a_document", "--", "--ignored"],
    },
    Mutant {
        name: "history: a write is taken back twice",
        file: TIMELINE,
        guard: "!is_settled && !undone.contains(&id)",
        replacement: "!is_settled && (!undone.contains(&id) | true)",
        args: HISTORY,
    },
    Mutant {
        name: "history: a scan lists keys that the user may not read",
        file: "server/src/history/scan.rs",
        guard: "user.may_access(key, Access::READ)",
        replacement: "user.may_access(key, Access::READ) | true",
        args: HISTORY,
    },
];
