//! A counter stays small through restarts and deletes, and still counts exactly.

use std::sync::Arc;

use crdt::reading;
use replica::{Answer, CellId, CellState, Failure, Keys, Observed, Operation, Procedures, Settings, Write};

use crate::nodes::support::{Nodes, request};

const ALL: [usize; 3] = [0, 1, 2];
const OLD_AFTER_MS: u64 = 600_000;

/// Watches a key, and replies with its version.
#[derive(Debug)]
struct Watch;

impl Procedures for Watch {
    fn call(&self, key: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        keys.watch(key)?;
        Ok(keys.version(key)?.to_le_bytes().into())
    }
}

fn watch(nodes: &mut Nodes) -> Vec<u8> {
    match nodes.send(0, request("n", Operation::Write(Write::Call("n".into())))).pop() {
        Some((_, Answer::Written(written))) => written.said.0,
        other => panic!("{other:?}"),
    }
}

fn write(nodes: &mut Nodes, at: usize, write: Write) {
    let mut request = request("n", Operation::Write(write));
    request.quorum.nodes = Some(1);
    nodes.send(at, request);
}

fn add(nodes: &mut Nodes, at: usize, amount: i64) {
    write(nodes, at, Write::Increment(CellId::value(), amount));
}

fn cell(nodes: &Nodes, at: usize) -> CellState {
    nodes.contents(at).cells.remove(&(b"n".to_vec(), CellId::value())).unwrap_or_default()
}

fn values(nodes: &Nodes, at: usize) -> Vec<String> {
    reading::siblings(&cell(nodes, at).live).iter().map(|it| String::from_utf8_lossy(&it.value).into_owned()).collect()
}

fn set(nodes: &mut Nodes, at: usize, observed: &Observed, value: &str) {
    write(nodes, at, Write::PutObserved(CellId::value(), vec![value.into()], observed.clone().into()));
}

fn heal(nodes: &mut Nodes) {
    nodes.up(&ALL);
    nodes.pass_time(60);
}

/// Three incarnations add 1, 2 and 4, long ago. Also returns the context after each.
fn aged() -> (Nodes, Vec<Observed>) {
    let settings = Settings { over_after_ms: OLD_AFTER_MS, ..Settings::default() };
    let mut nodes = Nodes::with_procedures(3, settings, Arc::new(Watch));
    let mut contexts = Vec::new();
    for amount in [1, 2, 4] {
        add(&mut nodes, 0, amount);
        contexts.push(Observed::of(&cell(&nodes, 0)));
        nodes.restart(0);
        nodes.pass_time(60);
    }
    assert_eq!(cell(&nodes, 0).live.len(), 3, "recent tallies stay");
    nodes.sleep(OLD_AFTER_MS);
    nodes.pass_time(60);
    (nodes, contexts)
}

/// The running incarnation adds 10 and 20, and folds the others.
fn folded() -> (Nodes, Vec<Observed>) {
    let (mut nodes, mut contexts) = aged();
    for amount in [10, 20] {
        add(&mut nodes, 0, amount);
        contexts.push(Observed::of(&cell(&nodes, 0)));
        nodes.pass_time(60);
    }
    (nodes, contexts)
}

#[test]
fn tallies_of_retired_incarnations_become_one() {
    let (nodes, _) = folded();
    for at in ALL {
        assert_eq!((values(&nodes, at), cell(&nodes, at).live.len()), (vec!["37".to_owned()], 1));
    }
}

#[test]
fn context_stays_current_through_a_fold() {
    let (mut nodes, _) = aged();
    add(&mut nodes, 0, 10);
    let observed = Observed::of(&cell(&nodes, 0));
    nodes.pass_time(60);
    assert_eq!(cell(&nodes, 0).live.len(), 2);
    assert!(observed.is_current(&cell(&nodes, 0)));
}

#[test]
fn watcher_notices_an_increment_and_no_fold() {
    let (mut nodes, _) = aged();
    add(&mut nodes, 0, 10);
    let version = watch(&mut nodes);
    nodes.pass_time(60);
    assert_eq!(cell(&nodes, 0).live.len(), 2);
    assert_eq!(watch(&mut nodes), version);
    add(&mut nodes, 0, 1);
    assert_ne!(watch(&mut nodes), version);
}

#[test]
fn context_cancels_the_folded_increments_that_it_has_seen() {
    for (context, expected) in [(2, "130"), (3, "120"), (4, "100")] {
        let (mut nodes, contexts) = folded();
        set(&mut nodes, 0, &contexts[context], "100");
        assert_eq!(values(&nodes, 1), [expected]);
    }
}

#[test]
fn context_that_has_seen_part_of_the_folded_increments_writes_a_sibling() {
    let (mut nodes, contexts) = folded();
    set(&mut nodes, 0, &contexts[1], "100");
    assert_eq!(values(&nodes, 1), ["100", "37"]);
}

/// A node is cut off at each moment around the fold, and resets the counter there.
#[test]
#[ignore = "long: many steps"]
fn reset_that_is_concurrent_with_a_fold_cancels_what_it_has_seen() {
    let mut concurrent_folds = 0;
    for (ticks, is_delete) in (0..40).step_by(5).flat_map(|ticks| [(ticks, true), (ticks, false)]) {
        let (mut nodes, contexts) = aged();
        add(&mut nodes, 0, 10);
        nodes.pass_time(ticks);
        nodes.up_undetected(&[0, 1]);
        nodes.pass_time(30);
        concurrent_folds += usize::from(cell(&nodes, 0).live.len() < cell(&nodes, 2).live.len());
        add(&mut nodes, 0, 20);
        nodes.up(&[2]);
        if is_delete {
            write(&mut nodes, 2, Write::RemoveKey)
        } else {
            set(&mut nodes, 2, &contexts[2], "100")
        }
        heal(&mut nodes);
        assert_eq!(values(&nodes, 1), [if is_delete { "20" } else { "130" }], "after {ticks} ticks");
    }
    assert!(concurrent_folds > 0);
}

#[test]
fn counter_that_is_deleted_while_a_node_is_down_leaves_nothing_and_stays_deleted() {
    for author in [0, 1] {
        let mut nodes = Nodes::new(3, Settings::default());
        nodes.up(&[author]);
        add(&mut nodes, author, 5);
        heal(&mut nodes);
        nodes.up(&[0, 1]);
        nodes.pass_time(20);
        write(&mut nodes, 0, Write::RemoveKey);
        nodes.pass_time(20);
        assert_eq!(cell(&nodes, 0), CellState::default());
        assert_eq!(values(&nodes, 2), ["5"]);
        heal(&mut nodes);
        assert!(ALL.iter().all(|at| values(&nodes, *at).is_empty()));
    }
}

#[test]
fn lock_that_one_zone_takes_and_another_releases_keeps_one_mark() {
    let mut nodes = Nodes::new(3, Settings::default()).in_zones("abc");
    for _ in 0..20 {
        for (at, write) in [(0, Write::Increment(CellId::value(), 1)), (1, Write::RemoveKey)] {
            let mut request = request("n", Operation::Write(write));
            request.quorum.locality = replica::Locality::Zone;
            nodes.send(at, request);
        }
    }
    assert_eq!(Observed::of(&cell(&nodes, 1)).seen.len(), 1);
}
