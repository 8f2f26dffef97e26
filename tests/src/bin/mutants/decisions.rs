//! The rules of proposals, of names and of shared outcomes, each taken out.

use super::Mutant;

const DECISIONS: &[&str] = &["test", "-p", "replica", "--features", "world", "--test", "all", "nodes::decisions::"];
const ONCE: &[&str] = &["test", "-p", "replica", "--features", "world", "--test", "all", "nodes::once::"];
const ACCEPT: &str = "replica/src/core/coordinate/proposals/accept.rs";

pub(super) const RULES: &[Mutant] = &[
    Mutant {
        name: "decision: a new term recovers no proposal",
        file: "replica/src/core/coordinate/terms/steps.rs",
        guard: "latest.filter(|it| it.is_missing_from(clock))",
        replacement: "latest.filter(|it| it.is_missing_from(clock) & false)",
        args: DECISIONS,
    },
    Mutant {
        name: "decision: a new term recovers the earliest proposal",
        file: "replica/src/core/coordinate/terms/steps.rs",
        guard: ".max_by_key(|it| it.id)",
        replacement: ".min_by_key(|it| it.id)",
        args: DECISIONS,
    },
    Mutant {
        name: "decision: an owner votes under any promise",
        file: "replica/src/core/coordinate/terms/votes.rs",
        guard: "|given| (given.to, given.term) == (from, term))",
        replacement: "|given| ((given.to, given.term) == (from, term)) | true)",
        args: DECISIONS,
    },
    Mutant {
        name: "decision: a vote is not stored",
        file: ACCEPT,
        guard: "store.get(&record::accepted_proposal(route)).ok().flatten()",
        replacement: "store.get(&record::accepted_proposal(route)).ok().flatten().and(None::<Vec<u8>>)",
        args: DECISIONS,
    },
    Mutant {
        name: "decision: a read does not wait for the outcome",
        file: ACCEPT,
        guard: "it.proposer != Some(node) && !it.is_passed",
        replacement: "(it.proposer != Some(node) && !it.is_passed) & false",
        args: DECISIONS,
    },
    Mutant {
        name: "decision: a coordinator keeps the dots that it has given up",
        file: "replica/src/core/coordinate/proposals/propose.rs",
        guard: "turn.out.push(Action::Amnesia(None));",
        replacement: "let _ = (turn, Action::Amnesia(None));",
        args: DECISIONS,
    },
    Mutant {
        name: "decision: each of two owners has the casting vote",
        file: "replica/src/core/coordinate/proposals/casting_vote.rs",
        guard: "vote.holder == self.local.me.node)",
        replacement: "(vote.holder == self.local.me.node) | true)",
        args: DECISIONS,
    },
    Mutant {
        name: "decision: each half of four owners has the casting vote",
        file: "replica/src/core/coordinate/proposals/casting_vote.rs",
        guard: "Some(replicas.serving[0])",
        replacement: "view.coordinator(partition)",
        args: &["test", "-p", "dotted-tests", "--test", "simulation", "decisions::"],
    },
    Mutant {
        name: "decision: it does not wait for the local writes of its node",
        file: "replica/src/core/coordinate/localities.rs",
        guard: "request.session.get_or_insert_default().insert(*event);",
        replacement: "let _ = event;",
        args: DECISIONS,
    },
    Mutant {
        name: "decision: a local request overtakes it",
        file: "replica/src/core/coordinate/localities.rs",
        guard: "run.locality != locality ||",
        replacement: "((run.locality != locality) & false) ||",
        args: DECISIONS,
    },
    Mutant {
        name: "once: a retry does not look for its result",
        file: "replica/src/partition/calls/results.rs",
        guard: "match note.results.get(&name.ticket) {",
        replacement: "match note.results.get(&Ticket::NOBODY) {",
        args: ONCE,
    },
    Mutant {
        name: "once: an attempt runs after its result is dropped",
        file: "replica/src/partition/calls/results.rs",
        guard: "None if name.ticket < note.floor",
        replacement: "None if (name.ticket < note.floor) & false",
        args: ONCE,
    },
    Mutant {
        name: "once: results are dropped while a member is away",
        file: "replica/src/core/coordinate/retry/names.rs",
        guard: "if !is_calm ||",
        replacement: "if (!is_calm & false) ||",
        args: ONCE,
    },
    Mutant {
        name: "once: a write that has changed nothing leaves no result",
        file: "replica/src/partition/calls/trial.rs",
        guard: "|| !name.is_alone",
        replacement: "|| (!name.is_alone & false)",
        args: ONCE,
    },
    Mutant {
        name: "once: a clear takes the results",
        file: "replica/src/partition/write/clear.rs",
        guard: "if let Some(results) = results {",
        replacement: "if let Some(results) = results.and(None) {",
        args: ONCE,
    },
    Mutant {
        name: "once: a failed retry says that nothing was changed",
        file: "replica/src/core/coordinate/retry/names.rs",
        guard: "open.in_doubt_at = Some(node);",
        replacement: "open.in_doubt_at = Some(node).and(None);",
        args: ONCE,
    },
    Mutant {
        name: "once: a retry whose first attempt has arrived runs again",
        file: "replica/src/core/coordinate.rs",
        guard: "self.earlier_result(task) {",
        replacement: "self.earlier_result(task).and(None) {",
        args: ONCE,
    },
    Mutant {
        name: "once: a pull brings no outcomes",
        file: "replica/src/core/coordinate/retry/outcomes.rs",
        guard: "if !lacking.is_empty() {",
        replacement: "if !lacking.is_empty() & false {",
        args: ONCE,
    },
];
