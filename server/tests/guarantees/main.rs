//! Holds the replies of the real command handlers to a specification, through netsplits, restarts, lost messages,
//! evictions and clock skew.
//!
//! A failure is shrunk and printed as a scenario. `catch_up.rs` prints what its shortest failing seed did.

#![allow(clippy::unwrap_used, reason = "a test may stop at what should not be")]
#![allow(unreachable_pub, reason = "a test program has no public items")]

mod catch_up;
mod cluster;
#[path = "../../../replica/tests/all/disk.rs"]
mod disk;
mod documents;
mod generate;
mod growth;
mod moves;
mod network;
mod no_edit_lost;
mod paths;
mod pipelines;
mod scenario;
mod spec;
mod whole_documents;

use std::collections::BTreeSet;
use std::ops::Range;

use cluster::Cluster;
use scenario::{Line, Scenario};

/// Runs the seeds on all cores, and returns their failures. A core stops after `limit` of them.
fn in_parallel<F: Send>(seeds: Range<u64>, limit: usize, failure: impl Fn(u64) -> Option<F> + Sync) -> Vec<F> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let check = |thread: usize| {
            let failed = seeds.clone().skip(thread).step_by(threads).filter_map(&failure);
            scope.spawn(move || failed.take(limit).collect::<Vec<_>>())
        };
        (0..threads).map(check).collect::<Vec<_>>().into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    })
}

#[test]
fn owner_that_lacks_a_patched_value_pulls_it_and_acknowledges() {
    let mut cluster = Cluster::new(&[0; 3], 1);
    cluster.advance(3_000);
    // No node notices that the last one misses this.
    cluster.isolated = vec![2];
    cluster.run(0, "SETRANGE k 5000 a");
    cluster.isolated.clear();
    let began_ms = cluster.now_ms();
    assert_eq!(cluster.run(0, "DOT.WITH W 3 APPEND k b").reply, ["5002"]);
    assert_eq!(cluster.now_ms(), began_ms);
    assert!(cluster.has_converged());
}

/// A large string is changed in place, and only the change is logged and sent.
#[test]
fn large_strings_reply_as_the_specification_says() {
    moves::check(200, |line, _, rng| {
        let Line::Run { node, .. } = line else { return vec![line] };
        let key = format!("{{t}}s{}", rng.u8(..2));
        let added = "x".repeat([1, 2, 3, 1_100][rng.usize(..4)]);
        let append = Line::Run { node, command: format!("APPEND {key} {}{added}", rng.u8(..)), reply: None };
        if rng.bool() { vec![line, append] } else { vec![line] }
    });
}

#[test]
fn random_scenarios_reply_as_the_specification_says() {
    let failures = in_parallel(seeds::range(850), 4, |seed| {
        let scenario = generate::scenario(seed);
        scenario.check().is_err().then(|| scenario.shrunk())
    });
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[test]
fn member_added_under_a_ttl_expires_with_the_key_despite_clock_skew() {
    let text = "== skew 3 3\nb: SADD s x\na: PEXPIRE s 100\na: SADD s y\nsleep 1\na: SMEMBERS s => []";
    let scenario = Scenario { skews_ms: vec![0, 400, 0], ..Scenario::parse(text) };
    scenario.check().unwrap_or_else(|fault| panic!("{}", scenario.text(&fault)));
}

#[test]
fn replies_do_not_change_while_a_replica_loses_messages() {
    let mut cluster = Cluster::new(&[0; 3], 1);
    cluster.lossy = Some(2);
    for count in 1..=60 {
        assert_eq!(cluster.run(count % 3, "INCR n").reply, [count.to_string()]);
    }
    assert!(cluster.lost > 5);
}

#[test]
fn flushdb_removes_the_groups_of_streams_without_entries_in_its_database_only() {
    for (flush, groups) in [(0, 0), (1, 1)] {
        let mut cluster = Cluster::new(&[0; 3], 1);
        cluster.run(0, "XADD s 1-1 f v");
        cluster.run(0, "SET other v");
        cluster.run(0, "MOVE other 1");
        cluster.split(&[0]);
        cluster.run(0, "DEL s");
        cluster.run(1, "XGROUP CREATE s g 0");
        cluster.split(&[]);
        cluster.advance(3_000);
        cluster.database = flush;
        assert_eq!(cluster.run(0, "FLUSHDB").reply, ["OK"]);
        cluster.database = 0;
        assert_eq!(cluster.run(0, "XINFO GROUPS s").reply.iter().filter(|it| *it == "g").count(), groups);
    }
}

#[test]
fn scenario_generator_covers_every_write_command() {
    let mut generated = BTreeSet::new();
    for line in (0..1_000).flat_map(|seed| generate::scenario(seed).lines) {
        let Line::Run { command, .. } = line else { continue };
        let words: Vec<String> = command.split(' ').map(str::to_lowercase).collect();
        generated.extend([words[0].clone(), words[..words.len().min(2)].join("|")]);
    }
    let all = Cluster::new(&[0; 3], 1).run(0, "ACL CAT write").reply;
    assert!(all.len() > 90);
    // Libraries of functions are no keys, PFMERGE sends DOT.PFJOIN, and SWAPDB is refused. documents.rs has documents.
    // The commands of history have their oracle in `processes/history.rs`.
    let is_of_keys = |name: &&String| {
        !name.starts_with("function|")
            && !name.starts_with("json.")
            && !["dot.pfjoin", "dot.push", "dot.restore", "dot.forget", "dot.undo", "swapdb"].contains(&name.as_str())
    };
    let missing: Vec<&String> = all.iter().filter(is_of_keys).filter(|name| !generated.contains(*name)).collect();
    assert!(missing.is_empty(), "add {missing:?} to generate.rs and spec/commands.rs");
}

#[test]
fn examples_in_guarantees_md_match_the_server_and_the_specification() {
    let manual = concat!(
        include_str!("../../../docs/concepts/guarantees.md"),
        include_str!("../../../docs/concepts/merge-rules.md"),
        include_str!("../../../docs/concepts/spread-keys.md"),
        include_str!("../../../docs/reference/exceptions.md"),
    );
    let examples: Vec<Scenario> = manual
        .split("```")
        .skip(1)
        .step_by(2)
        .filter_map(|it| it.strip_prefix("text\n"))
        .map(Scenario::parse)
        .collect();
    assert!(examples.len() > 10);
    for example in examples {
        example.check().unwrap_or_else(|fault| panic!("{}", example.text(&fault)));
    }
}

/// The other scenarios seldom remove a sketch beside a write of it.
#[test]
fn sketches_reply_as_the_specification_says() {
    moves::check(200, |line, _, rng| {
        let Line::Run { node, .. } = line else { return vec![line] };
        let commands = ["PFADD # p", "PFADD # q", "PFADD # r", "PFADD # s", "PFCOUNT #", "PFCOUNT #", "DEL #"];
        let command = rng.choice(commands).unwrap().replace('#', "{t}p0");
        vec![Line::Run { node, command, reply: None }]
    });
}

#[test]
fn copy_of_a_sketch_has_the_elements_that_the_sketch_counts() {
    for (concurrent, count) in [("DEL p", 1), ("PFADD p r", 3)] {
        for copy in ["RENAME p o", "COPY p o REPLACE"] {
            let before = format!("== copy 3\na: PFADD p p\ncut a\na: PFADD p q\nb: {concurrent}\nheal");
            let scenario = Scenario::parse(&format!("{before}\nc: {copy}\nc: PFCOUNT o => {count}"));
            scenario.check().unwrap_or_else(|fault| panic!("{}", scenario.text(&fault)));
        }
    }
}

#[test]
fn sketch_that_equals_a_removed_one_keeps_its_elements() {
    let before = "== equal 3\na: PFADD p q\ncut a\na: PFADD p p\na: PFADD p p\nb: DEL p";
    for after in ["heal\nc: PFADD p q", "b: PFADD o p\nb: PFADD o q\nb: PFMERGE p o\nheal"] {
        let scenario = Scenario::parse(&format!("{before}\n{after}\nc: PFCOUNT p => 2"));
        scenario.check().unwrap_or_else(|fault| panic!("{}", scenario.text(&fault)));
    }
}
