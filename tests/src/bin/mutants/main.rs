//! A test of the tests: takes guards out of the replication code, one at a time, in a copy of the workspace, and lets
//! the simulator find out, or a test where no simulator can. One that stays unnoticed is a failure.
//!
//! Then each test or seed that has noticed a mutant runs on the code as it is. This *control* must pass, or it would notice every mutant.
//!
//! `cargo run --release -p dotted-tests --bin mutants`; with words, those whose names or files contain one of them.

mod bundles;
mod causal_order;
mod cleanup;
mod decisions;
mod handover;
mod history;
mod pipelines;
mod routes;
mod rules;
mod terms;
mod workspace;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Instant;

use crate::workspace::{Check, Workspace};

/// A guard taken out.
struct Mutant {
    name: &'static str,
    file: &'static str,
    /// What stands there, once.
    guard: &'static str,
    /// What is put in its place.
    replacement: &'static str,
    /// What the simulator is told beside the number of seeds; or, from `test` on, what cargo is told.
    args: &'static [&'static str],
}

const THREE: &[&str] = &["--nodes", "3"];
const FIVE: &[&str] = &["--nodes", "5"];
const JOIN: &[&str] = &["--join"];
const COPIES: &[&str] = &["--copies"];
const LIMITS: &[&str] = &["--limits", "--calm", "30"];
const ROT: &[&str] = &["--rot"];
const HANDOVER: &[&str] = &["--nodes", "5", "--scene", "handover"];
const LIBRARY: &[&str] = &["test", "-p", "replica", "--lib"];
const SINGLE_NODE: &[&str] = &["test", "-p", "replica", "--features", "world", "--lib", "single_node"];
const NODES: &[&str] = &["test", "-p", "replica", "--features", "world", "--test", "all", "nodes::"];
const REGRESSIONS: &[&str] = &["test", "-p", "replica", "--features", "world", "--test", "all", "regressions::"];
const FORMATS: &[&str] = &["test", "-p", "causal", "--all-features", "--test", "all", "formats::"];
const BRIDGE: &[&str] = &["--scene", "bridge", "--seconds", "20"];

/// The guards that the invariants in `docs/internals/replication.md` rest on.
const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "the reply to a direct command does not wait for its flush",
        file: "replica/src/core/shell/turn.rs",
        guard: "|id| self.local.last_batch_of(id)",
        replacement: "|_| BatchSeq::default()",
        args: SINGLE_NODE,
    },
    Mutant {
        name: "a key whose TTL has passed is plain",
        file: "replica/src/partition/plain.rs",
        guard: "ttl.ms > now_ms",
        replacement: "ttl.ms > 0",
        args: LIBRARY,
    },
    Mutant {
        name: "a node goes on whose past others know better",
        file: "replica/src/core/messages.rs",
        guard: "if message.exceeds(&copy.last_event()) {",
        replacement: "if message.exceeds(&copy.last_event()) && false {",
        args: REGRESSIONS,
    },
    Mutant {
        name: "a run of years to come is believed",
        file: "replica/src/message/claims.rs",
        guard: "> MAX_AHEAD_S;",
        replacement: "> MAX_AHEAD_S && false;",
        args: NODES,
    },
    Mutant {
        name: "a word on former owners counts by any layouts",
        file: "replica/src/core/ownership/previous_owners.rs",
        guard: "view.placement == placement)",
        replacement: "view.placement == placement || true)",
        args: REGRESSIONS,
    },
    Mutant {
        name: "who joins knows of no former owners",
        file: "replica/src/core/ownership/previous_owners.rs",
        guard: "were.layouts.commits() == 0 &&",
        replacement: "false &&",
        args: REGRESSIONS,
    },
    Mutant {
        name: "former owners are those on disk, by whatever layouts",
        file: "replica/src/core/ownership/previous_owners.rs",
        guard: "if is_new_placement { &members }",
        replacement: "if false { &members }",
        args: REGRESSIONS,
    },
    Mutant {
        name: "nobody is asked after former owners",
        file: "replica/src/core/ownership/previous_owners.rs",
        guard: ".any(is_wanted) {",
        replacement: ".any(is_wanted) || true {",
        args: REGRESSIONS,
    },
    Mutant {
        name: "a token of one place is taken at another",
        file: "causal/src/token.rs",
        guard: "if found[2..] != wanted[2..] {",
        replacement: "if false {",
        args: FORMATS,
    },
    Mutant {
        name: "a damaged token is taken",
        file: "causal/src/token.rs",
        guard: "if found[..2] != wanted[..2] {",
        replacement: "if false {",
        args: FORMATS,
    },
    Mutant {
        name: "one context has several texts",
        file: "causal/src/codec.rs",
        guard: "        if gap == 0 && end > 0 {\n            return Err(from.refuse(Reason::NotCanonical));\n        }\n        let beyond_first",
        replacement: "        let beyond_first",
        args: FORMATS,
    },
    Mutant {
        name: "a dot seen before is added again",
        file: "replica/src/partition/causal_order/merge.rs",
        guard: "&& !self.has_seen(open, cell, &change.dot)",
        replacement: "&& !self.meta.clock.contains(&change.dot)",
        args: &[],
    },
    Mutant {
        name: "what an event had seen is not remembered",
        file: "replica/src/partition/causal_order/merge.rs",
        guard: "if !self.meta.clock.covers(&change.seen) {",
        replacement: "if false {",
        args: &[],
    },
    Mutant {
        name: "what an event had seen is not removed",
        file: "replica/src/partition/causal_order/merge.rs",
        guard: "        cell.state.live.discard(&change.seen);\n        if let Some(entry)",
        replacement: "        if let Some(entry)",
        args: &[],
    },
    Mutant {
        name: "a reader forgets what had been replaced where it read",
        file: "replica/src/partition/causal_order/merge.rs",
        guard: "let mut removed = self.meta.clock.lacking(clock).minus(&live);",
        replacement: "let mut removed = Context::new();\n        drop(live);",
        args: LIBRARY,
    },
    Mutant {
        name: "a reader takes for removed what it has joined",
        file: "replica/src/partition/causal_order/merge.rs",
        guard: "self.meta.clock.lacking(clock).minus(&live)",
        replacement: "{\n            drop(live);\n            self.meta.clock.lacking(clock)\n        }",
        args: LIBRARY,
    },
    Mutant {
        name: "a session is answered with less than it has seen",
        file: "replica/src/core/coordinate/pipeline/start.rs",
        guard: "!copy.clock().has_all_of(session) || !self.local.can_be_read(request.partition)",
        replacement: "false",
        args: &[],
    },
    Mutant {
        name: "a removed key's cells can come back",
        file: "replica/src/partition/causal_order/merge.rs",
        guard: "        open.record.residual.union(&self.meta.clock.lacking(seen));\n",
        replacement: "",
        args: &[],
    },
    Mutant {
        name: "a removal of everything forgets what it had seen",
        file: "replica/src/partition/causal_order/merge.rs",
        guard: "            self.meta_mut().residual.union(&lacking);\n",
        replacement: "",
        args: &[],
    },
    Mutant {
        name: "merging does not know what the other has seen",
        file: "replica/src/partition/causal_order/merge.rs",
        guard: "after.join(&own[..], live, theirs)",
        replacement: "after.join(&own[..], live, &theirs[..0])",
        args: &[],
    },
    Mutant {
        name: "what the sender had removed is not kept",
        file: "replica/src/partition/anti_entropy/missing.rs",
        guard: "let keep = [residual, &key.residual, &state.residual];",
        replacement: "let nothing = Context::new();\n                let keep = [&nothing; 3];",
        args: &[],
    },
    Mutant {
        name: "a stream counts what came after its start",
        file: "replica/src/partition/anti_entropy/stream.rs",
        guard: "meta.clock.union(&floor.clock);",
        replacement: "meta.clock.union(&range.clock);",
        args: &[],
    },
    Mutant {
        name: "a late answer counts after its partition was dropped",
        file: "replica/src/partition/causal_order/transfer.rs",
        guard: "!self.is_pulling_from(source) || !self.known_for(source).covers(&missing.asked_with)",
        replacement: "false",
        args: BRIDGE,
    },
    Mutant {
        name: "a clock is told before it is on disk",
        file: "replica/src/core/local/reports.rs",
        guard: "self.emit_when_on_disk(turn, partition, Action::Send(to, Message::Clock(partition, note, clock)));",
        replacement: "turn.out.push(Action::Send(to, Message::Clock(partition, note, clock)));",
        args: HANDOVER,
    },
    Mutant {
        name: "one that stands in retires when one owner has everything",
        file: "replica/src/core/ownership/hinted_handoff.rs",
        guard: "replicas.serving.iter().all(holds_all)",
        replacement: "replicas.serving.iter().any(holds_all)",
        args: FIVE,
    },
    Mutant {
        name: "a new owner counts before it has caught up",
        file: "replica/src/core/ownership/bootstrap.rs",
        guard: "if !has_majority || !reachable.all(|node| caught_up.contains(node)) {",
        replacement: "if reachable.next().is_none() {",
        args: JOIN,
    },
    Mutant {
        name: "a write is answered when one node holds it",
        file: "replica/src/core/coordinate/write.rs",
        guard: "(need.max_count() == 1 && is_alone)",
        replacement: "(need.max_count() > 0 || is_alone)",
        args: &[],
    },
    Mutant {
        name: "a write is held before it is on disk",
        file: "replica/src/core/replicate/deltas.rs",
        guard: "local.emit_after(turn, until, Action::Send(to, ack));",
        replacement: "turn.out.push(Action::Send(to, ack));",
        args: &[],
    },
    Mutant {
        name: "who counts counts itself before it is on disk",
        file: "replica/src/core/replicate/deltas.rs",
        guard: "} else if let Some(seq) = local.awaited_batch(until) {",
        replacement: "} else if let Some(seq) = local.awaited_batch(until).filter(|_| false) {",
        args: &[],
    },
    Mutant {
        name: "the coordinator says with a delta that it holds what is not on disk",
        file: "replica/src/core/coordinate/write.rs",
        guard: "let is_durable = self.local.awaited_batch(until).is_none();",
        replacement: "let is_durable = true;",
        args: &[],
    },
    Mutant {
        name: "a partition that was dropped mints from the start",
        file: "replica/src/partition.rs",
        guard: "Meta { dot_counter_at_drop: self.minted(), ..Meta::default() }",
        replacement: "Meta::default()",
        args: HANDOVER,
    },
    Mutant {
        name: "a node that starts again keeps its incarnation",
        file: "replica/src/sim/nodes.rs",
        guard: "node.incarnation = node.incarnation.next(seconds, jitter);",
        replacement: "node.incarnation = Incarnation(node.incarnation.0.max(1) + seconds.min(0));",
        args: &[],
    },
    Mutant {
        name: "after a crash the clock is newer than the cells",
        file: "replica/src/sim/nodes.rs",
        guard: "if self.plan.sabotage == Some(Sabotage::ClockWithoutCells) {",
        replacement: "if self.plan.sabotage.is_none() {",
        args: &[],
    },
    Mutant {
        name: "a run of increments is over when all replicas have the reset",
        file: "replica/src/partition/compaction/stability.rs",
        guard: "        (!has_confirmed).then_some(AwaitedReport::Author(author.node))",
        replacement: "        None",
        args: NODES,
    },
    Mutant {
        name: "a clear takes for seen what the removal of one key had seen",
        file: "replica/src/partition/write/clear.rs",
        guard: "            resets.extend((!of_key",
        replacement: "            seen.union(&open.record.residual);\n            resets.extend((!of_key",
        args: JOIN,
    },
    Mutant {
        name: "a removal does not say what it saw of counters",
        file: "replica/src/partition/write/execute/remove.rs",
        guard: "        self.put_resets(txn, open, resets, pending)\n    }\n\n    /// Adds every live dot",
        replacement: "        drop(resets);\n        Ok(())\n    }\n\n    /// Adds every live dot",
        args: &[],
    },
    Mutant {
        name: "what one replica has lost is taken for removed",
        file: "replica/src/partition/integrity/verify/reconcile.rs",
        guard: "self.one_sided_entries(&own, live, replaced) {",
        replacement: "self.one_sided_entries(&own, live, replaced).into_iter().skip(usize::MAX) {",
        args: ROT,
    },
    Mutant {
        name: "the context of a busy partition is pruned by size",
        file: "replica/src/partition.rs",
        guard: "        self.meta.add_dot(dot);\n",
        replacement: "        self.meta.add_dot(dot);\n        if self.meta.clock.stretches().count() > 6 {\n            let mut rest = Context::new();\n            self.meta.clock.intervals().skip(1).for_each(|(node, run)| rest.push(node, run));\n            self.meta_mut().clock = rest;\n        }\n",
        args: &[],
    },
    Mutant {
        name: "an answer to a write names what its author has not read",
        file: "replica/src/partition/write/pending.rs",
        guard: "        self.outcome.own.context.insert(change.dot);\n",
        replacement: "        self.outcome.own.context.insert(change.dot);\n        self.outcome.own.context.union(&change.seen);\n",
        args: &[],
    },
    Mutant {
        name: "a merge keeps what the other side has removed",
        file: "causal/src/dot_fun.rs",
        guard: "let removed = self.retain(|dot, _| other.get(dot).is_some() || !theirs.contains(dot));",
        replacement: "let _ = theirs;\n        let removed = self.retain(|_, _| true);",
        args: &[],
    },
    Mutant {
        name: "a write that was refused half-way leaves its first half",
        file: "replica/src/core/local/transaction.rs",
        guard: "                txn.abort();\n",
        replacement: "                copy.commit(&mut txn);\n                if self.output.note_commit(partition, true, txn.commit()) {\n                    copy.last_batch = turn.number_batch(&mut self.last_batch);\n                }\n",
        args: &[],
    },
    Mutant {
        name: "of two nodes under one id both are let in",
        file: "replica/src/duplicate_id.rs",
        guard: "filter(|caller| caller.address != address && caller.is_active(now_ms))?;",
        replacement: "filter(|_| false)?;",
        args: LIBRARY,
    },
    Mutant {
        name: "two copies of a node go on in equal steps",
        file: "replica/src/id.rs",
        guard: "let step = random % Self::STRIDE;",
        replacement: "let step = random.min(0);",
        args: COPIES,
    },
    Mutant {
        name: "what is meant for a node goes where others say that it is",
        file: "replica/src/duplicate_id.rs",
        guard: "filter(|caller| caller.is_active(now_ms)).map(|caller| caller.address)",
        replacement: "filter(|caller| caller.is_active(now_ms) && now_ms == u64::MAX).map(|caller| caller.address)",
        args: LIBRARY,
    },
    Mutant {
        name: "siblings may grow beyond what a message carries",
        file: "replica/src/partition/write/execute.rs",
        guard: "if (kept_bytes + new_bytes) as u64 > self.limits.cell_bytes {",
        replacement: "if false {",
        args: LIMITS,
    },
    Mutant {
        name: "damage is not told to the one who compares",
        file: "replica/src/core/anti_entropy/scrub.rs",
        guard: "            self.request_verification(turn, partition);\n",
        replacement: "",
        args: ROT,
    },
    Mutant {
        name: "what was lost is remembered for ever",
        file: "replica/src/partition/compaction/residuals.rs",
        guard: "then.iter().filter(closed)",
        replacement: "then.iter().filter(closed).filter(|_| false)",
        args: LIBRARY,
    },
    Mutant {
        name: "runs are over before everybody has spoken for them",
        file: "replica/src/partition/compaction/incarnations.rs",
        guard: "is_sole_copy || self.is_closed(&last)",
        replacement: "is_sole_copy || last.incarnation < actor.incarnation",
        args: FIVE,
    },
    Mutant {
        name: "a log of which some is forgotten is taken for whole",
        file: "replica/src/partition/anti_entropy/missing.rs",
        guard: "if found.len() as u64 != interval.last - interval.first + 1 {",
        replacement: "if found.is_empty() && interval.last == 0 {",
        args: FIVE,
    },
];

fn all() -> impl Iterator<Item = &'static Mutant> {
    [
        MUTANTS,
        rules::RULES,
        causal_order::RULES,
        bundles::RULES,
        cleanup::RULES,
        handover::RULES,
        pipelines::RULES,
        routes::RULES,
        terms::RULES,
        decisions::RULES,
        history::RULES,
    ]
    .into_iter()
    .flatten()
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let has_word = |text: &str| words.iter().any(|word| text.contains(word));
    let is_chosen = |mutant: &&Mutant| words.is_empty() || has_word(mutant.name) || has_word(mutant.file);
    let chosen: Vec<&Mutant> = all().filter(is_chosen).collect();
    if chosen.is_empty() {
        eprintln!("no mutant has any of the words {words:?}");
        return ExitCode::FAILURE;
    }
    let workspace = match Workspace::copy() {
        Ok(workspace) => workspace,
        Err(why) => {
            eprintln!("the workspace cannot be copied: {why}");
            return ExitCode::FAILURE;
        }
    };
    let (catches, missed) = try_mutants(&chosen, &workspace);
    let failed_controls = run_controls(&catches, &workspace);
    println!("{} guards taken out, {missed} not noticed, {failed_controls} controls failed", chosen.len());
    if missed + failed_controls == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the checks that have noticed a mutant, and the number of the other mutants.
fn try_mutants(mutants: &[&Mutant], workspace: &Workspace) -> (BTreeSet<Check>, usize) {
    let mut catches = BTreeSet::new();
    let mut missed = 0;
    for (at, mutant) in mutants.iter().enumerate() {
        let began = Instant::now();
        let verdict = match workspace.try_mutant(mutant) {
            Ok(Some(failure)) => {
                catches.insert(failure.replay);
                format!("caught: {:.130}", failure.message)
            }
            Ok(None) => {
                missed += 1;
                "UNNOTICED".to_owned()
            }
            Err(why) => {
                missed += 1;
                format!("CANNOT BE TRIED: {why}")
            }
        };
        let seconds = began.elapsed().as_secs();
        println!("{}/{} {} ({}, {seconds} s): {verdict}", at + 1, mutants.len(), mutant.name, mutant.file);
    }
    (catches, missed)
}

/// Runs checks without any mutant, and returns how many do not pass.
fn run_controls(checks: &BTreeSet<Check>, workspace: &Workspace) -> usize {
    let mut failed = 0;
    for check in checks {
        match workspace.run(check) {
            Ok(None) => continue,
            Ok(Some(failure)) => println!("control {check:?} FAILS WITHOUT A MUTANT: {}", failure.message),
            Err(why) => println!("control {check:?} CANNOT BE TRIED: {why}"),
        }
        failed += 1;
    }
    failed
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    /// A rename would otherwise leave a mutant stale until someone runs them all.
    #[test]
    fn every_mutant_pattern_occurs_exactly_once_in_its_file() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
        for mutant in super::all() {
            let text = std::fs::read_to_string(root.join(mutant.file)).expect(mutant.file);
            assert_eq!(text.matches(mutant.guard).count(), 1, "{} in {}", mutant.name, mutant.file);
            assert_ne!(mutant.guard, mutant.replacement);
        }
    }
}
