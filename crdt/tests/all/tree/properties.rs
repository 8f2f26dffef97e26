//! Random concurrent edits of a tree: its shape, convergence, and that no edit is lost silently.

use std::collections::{BTreeMap, BTreeSet};

use causal::Minter;
use crdt::prelude::*;
use crdt::{Delta, Replica, State, TreeConflict, TreeConflictKind as Kind};
use fastrand::Rng;

use crate::tree::edit_shape;

/// Each write adds its own number to the set of a node.
type Marks = Tree<AwSet<u64>>;

fn replicas() -> [Replica<Marks>; 3] {
    [1, 2, 3].map(|actor| Replica::new(Minter::once(ActorId(actor))))
}

fn rows(tree: &Marks) -> Vec<(NodeId, Option<NodeId>)> {
    tree.iter().map(|(id, _)| (id, tree.parent(id))).collect()
}

fn is_within(tree: &Marks, node: NodeId, root: NodeId) -> bool {
    std::iter::successors(Some(node), |id| tree.parent(*id)).any(|id| id == root)
}

/// Checks that each node is in one place, and that the maintained index equals a new one.
fn check_shape(state: &State<Marks>) {
    let ids: BTreeSet<NodeId> = state.iter().map(|(id, _)| id).collect();
    assert_eq!((ids.len(), state.iter().count()), (state.len(), state.len()));
    assert!(ids.iter().all(|id| state.children(state.parent(*id)).contains(id)));
    let loaded = State::<Marks>::from_bytes(&state.to_bytes()).unwrap();
    assert_eq!((rows(state), state.conflicts()), (rows(&loaded), loaded.conflicts()));
}

#[test]
fn any_order_of_deltas_gives_a_tree_and_all_orders_converge() {
    for seed in seeds::range(500) {
        let mut random = Rng::with_seed(seed);
        let mut replicas = replicas();
        let mut deltas: Vec<Delta<Marks>> = Vec::new();
        for step in 0..60 {
            let replica = &mut replicas[random.usize(..3)];
            for delta in deltas.iter().filter(|_| random.u8(..4) == 0) {
                replica.apply(delta).unwrap();
            }
            let edit = |tree: &mut Edit<'_, Marks>| {
                for _ in 0..random.u8(1..4) {
                    let node = edit_shape(tree, &mut random)?;
                    tree.at(node)?.add(step)?;
                }
                if random.u8(..10) == 0 {
                    tree.purge()?;
                }
                // The draft of the edit agrees with the merge of its delta.
                let now = tree.current();
                let mut parents = now.iter().map(|(id, _)| Some(id)).chain([None]);
                assert!(parents.all(|parent| tree.children(parent) == now.children(parent)), "seed {seed}");
                Ok(())
            };
            deltas.push(replica.edit_at(step, edit).unwrap());
            check_shape(replica.state());
        }
        for replica in &mut replicas {
            random.shuffle(&mut deltas);
            deltas.iter().for_each(|delta| replica.apply(delta).unwrap());
            check_shape(replica.state());
        }
        let [first, second, third] = &mut replicas;
        assert!(first.state() == second.state() && first.state() == third.state(), "seed {seed}");
        let before = (rows(first), first.conflicts());
        let _ = first.compact(&[second.state().digest()]).unwrap();
        assert_eq!((rows(first), first.conflicts()), before, "seed {seed}");
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Write {
    Place(Option<NodeId>),
    Mark(u64),
}

/// The writes that a replica has received, by their steps, and those that an edit has replaced or given up.
#[derive(Clone, Default)]
struct Ledger {
    writes: BTreeMap<u64, (NodeId, Write)>,
    settled: BTreeSet<u64>,
}

impl Ledger {
    fn settle(&mut self, is_settled: impl Fn(NodeId, Write) -> bool) {
        let steps = self.writes.iter().filter(|(_, (node, write))| is_settled(*node, *write));
        self.settled.extend(steps.map(|(step, _)| step));
    }

    fn check(&self, tree: &Marks, seed: u64) {
        let conflicts = tree.conflicts();
        for (step, (node, write)) in self.writes.iter().filter(|(step, _)| !self.settled.contains(step)) {
            let shows = tree.get(*node).is_some_and(|marks| match write {
                Write::Place(parent) => tree.parent(*node) == *parent,
                Write::Mark(mark) => marks.contains(mark),
            });
            let is_listed = conflicts.iter().any(|conflict| lists(conflict, *node, *write));
            assert!(shows || is_listed, "seed {seed}: step {step} is lost: {write:?}");
        }
    }
}

fn lists(conflict: &TreeConflict<AwSet<u64>>, node: NodeId, write: Write) -> bool {
    let below = conflict.descendants.iter().find(|(id, _)| *id == node).map(|(_, marks)| marks);
    let own = (conflict.node == node).then_some(&conflict.value);
    let is_move = matches!(conflict.kind, Kind::LostMove | Kind::Cycle);
    match write {
        Write::Place(parent) => {
            below.is_some() || (own.is_some() && conflict.parent == parent && conflict.kind != Kind::EditedInRemoved)
        }
        Write::Mark(mark) => !is_move && own.or(below).is_some_and(|marks| marks.contains(&mark)),
    }
}

/// Makes a random edit, and records it.
fn edit(replica: &mut Replica<Marks>, ledger: &mut Ledger, step: u64, random: &mut Rng) {
    let before = replica.state().clone();
    let ids: Vec<NodeId> = before.iter().map(|(id, _)| id).collect();
    let parent = random.choice(&ids).copied().filter(|_| random.u8(..4) > 0);
    match (random.u8(..14), random.choice(&ids).copied(), random.choice(before.conflicts())) {
        (0, Some(node), _) => {
            let _ = replica.edit_at(step, |tree| tree.remove(node)).unwrap();
            ledger.settle(|id, _| is_within(&before, id, node));
        }
        (1, _, Some(conflict)) => {
            let _ = replica.edit_at(step, |tree| tree.dismiss(&conflict)).unwrap();
            assert_eq!(rows(replica), rows(&before));
            assert_eq!(replica.conflicts().len(), before.conflicts().len() - 1);
            ledger.settle(|id, write| lists(&conflict, id, write));
        }
        (2, _, Some(conflict)) => {
            let _ = replica.edit_at(step, |tree| tree.restore(&conflict)).unwrap();
            assert!(replica.contains(conflict.node) && replica.parent(conflict.node) == conflict.parent);
            // A restored move replaces the node's other moves, and may move one of its descendants.
            let has_moved = |id| id == conflict.node || !before.contains(id) || before.parent(id) != replica.parent(id);
            if matches!(conflict.kind, Kind::LostMove | Kind::Cycle) {
                ledger.settle(|id, write| matches!(write, Write::Place(_)) && replica.contains(id) && has_moved(id));
                ledger.writes.insert(step, (conflict.node, Write::Place(conflict.parent)));
            }
        }
        (3..6, Some(node), _) => {
            let _ = replica.edit_at(step, |tree| tree.at(node)?.add(step)).unwrap();
            ledger.writes.insert(step, (node, Write::Mark(step)));
        }
        (6..12, Some(node), _) => {
            if replica.edit_at(step, |tree| tree.move_to(node, parent, 0)).is_ok_and(|delta| !delta.is_empty()) {
                ledger.settle(|id, write| id == node && matches!(write, Write::Place(_)));
                ledger.writes.insert(step, (node, Write::Place(parent)));
            }
        }
        _ => {
            let (_, node) = replica.try_edit(step, |tree| tree.push(parent)).unwrap();
            ledger.writes.insert(step, (node, Write::Place(parent)));
        }
    }
}

#[test]
fn every_edit_shows_or_was_replaced_or_is_listed_and_a_resolved_conflict_stays_resolved() {
    for seed in seeds::range(1_000) {
        let mut random = Rng::with_seed(seed);
        let mut replicas = replicas();
        let mut ledgers: [Ledger; 3] = Default::default();
        let mut states = Vec::new();
        for step in 0..100 {
            let at = random.usize(..3);
            if random.u8(..3) == 0 {
                let from = random.usize(..3);
                let state = replicas[from].state().clone();
                let Ledger { writes, settled } = ledgers[from].clone();
                replicas[at].merge(&state).unwrap();
                ledgers[at].writes.extend(writes);
                ledgers[at].settled.extend(settled);
                states.push(state);
            } else {
                edit(&mut replicas[at], &mut ledgers[at], step, &mut random);
            }
            ledgers[at].check(&replicas[at], seed);
        }
        let [first, others @ ..] = &mut replicas;
        others.iter().for_each(|other| first.merge(other.state()).unwrap());
        let conflicts = first.conflicts();
        let _ = first.edit(|tree| conflicts.iter().try_for_each(|it| tree.dismiss(it))).unwrap();
        states.iter().for_each(|state| first.merge(state).unwrap());
        assert_eq!(first.conflicts(), [], "seed {seed}");
    }
}

#[test]
fn concurrent_edits_of_different_nodes_make_no_conflict() {
    for seed in seeds::range(500) {
        let mut random = Rng::with_seed(seed);
        let [mut first, mut second, _] = replicas();
        let (delta, folders) =
            first.try_edit(0, |tree| Ok::<_, EditError>([tree.push(None)?, tree.push(None)?])).unwrap();
        second.apply(&delta).unwrap();
        let mut own = [Vec::new(), Vec::new()];
        for step in 0..40 {
            let at = random.usize(..2);
            let [replica, other] = if at == 0 { [&mut first, &mut second] } else { [&mut second, &mut first] };
            let folder = Some(folders[random.usize(..2)]);
            let edit = |tree: &mut Edit<'_, Marks>| match (random.u8(..5), own[at].pop()) {
                (0, Some(node)) => tree.remove(node).map(|()| vec![]),
                (1, Some(node)) => tree.at(node)?.add(step).map(|()| vec![node]),
                (2, Some(node)) => tree.move_to(node, folder, 0).map(|()| vec![node]),
                (_, node) => Ok(node.into_iter().chain([tree.push(folder)?]).collect()),
            };
            let (_, kept) = replica.try_edit(step, edit).unwrap();
            own[at].extend(kept);
            if random.u8(..5) == 0 {
                other.merge(replica.state()).unwrap();
            }
        }
        first.merge(second.state()).unwrap();
        assert_eq!((first.len(), first.conflicts()), (2 + own.concat().len(), vec![]), "seed {seed}");
    }
}
