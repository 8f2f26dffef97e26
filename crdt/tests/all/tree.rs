//! The movable tree: its operations, conflicts, undo, events and size.

#![allow(clippy::unwrap_used, reason = "a test may stop at what should not be")]

mod defaults;
mod events;
mod properties;
mod specification;

use causal::Minter;
use crdt::prelude::*;
use crdt::{Error, Memory, Replica, State, TreeConflictKind as Kind};
use fastrand::Rng;
use serde_json::json;

type Outline = Tree<Text>;
type Peer = Durable<Outline, Memory>;

/// Makes a random edit of the shape, and returns a node that is still there.
pub(crate) fn edit_shape<S: crdt::DotStore<Actor = ActorId>>(
    tree: &mut Edit<'_, Tree<S>>,
    random: &mut Rng,
) -> Result<NodeId, EditError> {
    let now = tree.current();
    let ids: Vec<NodeId> = now.iter().map(|(id, _)| id).collect();
    let parent = random.choice(&ids).copied().filter(|_| random.u8(..4) > 0);
    let index = random.usize(..=now.children(parent).len());
    match (random.u8(..12), random.choice(&ids).copied(), random.choice(now.conflicts())) {
        (0, Some(node), _) => tree.remove(node)?,
        (1, _, Some(conflict)) => tree.restore(&conflict)?,
        (2, _, Some(conflict)) => tree.dismiss(&conflict)?,
        (3..9, Some(node), _) => match tree.move_to(node, parent, index) {
            Ok(()) => assert_eq!(tree.current().children(parent)[index], node),
            Err(why) => assert!(matches!(why, Error::TooDeep | Error::OutOfRange { .. })),
        },
        _ => return tree.insert(parent, index),
    }
    let left: Vec<NodeId> = tree.current().iter().map(|(id, _)| id).collect();
    random.choice(left).map_or_else(|| tree.push(None), Ok)
}

/// Returns two synced replicas with the top-level nodes `a`, `b` and `c`.
fn pair() -> (Peer, Peer, [NodeId; 3]) {
    let [mut one, mut other] = [(); 2].map(|()| Peer::in_memory());
    let ids = ["a", "b", "c"].map(|name| add(&mut one, None, name));
    sync(&mut one, &mut other).unwrap();
    (one, other, ids)
}

fn add(peer: &mut Peer, parent: Option<NodeId>, name: &str) -> NodeId {
    let insert = |tree: &mut Edit<'_, Outline>| {
        let id = tree.push(parent)?;
        tree.at(id)?.push(name).map(|()| id)
    };
    peer.edit(insert).unwrap()
}

fn put(peer: &mut Peer, node: NodeId, parent: NodeId) {
    peer.edit(|tree| tree.move_to(node, Some(parent), 0)).unwrap();
}

/// Formats a tree as `a(b c) d`.
fn drawn(tree: &Outline) -> String {
    fn level(tree: &Outline, parent: Option<NodeId>) -> String {
        let node = |id: &NodeId| format!("{}({})", tree.get(*id).unwrap(), level(tree, Some(*id))).replace("()", "");
        tree.children(parent).iter().map(node).collect::<Vec<_>>().join(" ")
    }
    level(tree, None)
}

fn kinds(tree: &Outline) -> Vec<(Kind, NodeId)> {
    tree.conflicts().iter().map(|it| (it.kind, it.node)).collect()
}

#[test]
fn edit_sees_its_own_steps_and_refuses_cycles_and_missing_nodes() {
    let (mut peer, _, [a, b, c]) = pair();
    let edit = |tree: &mut Edit<'_, Outline>| {
        tree.move_to(b, Some(a), 0)?;
        assert_eq!([a, b].map(|parent| tree.move_to(a, Some(parent), 0)), [Err(Error::TooDeep), Err(Error::TooDeep)]);
        assert!(matches!(tree.insert(Some(a), 2), Err(Error::OutOfRange { .. })));
        assert!(matches!(tree.move_to(a, None, 2), Err(Error::OutOfRange { .. })));
        tree.remove(a)?;
        assert_eq!((tree.contains(b), tree.parent(b), tree.children(None)), (false, None, vec![c]));
        let refusals =
            [tree.at(b).err(), tree.remove(b).err(), tree.push(Some(b)).err(), tree.move_to(b, None, 0).err()];
        assert_eq!(refusals, [const { Some(Error::Stale) }; 4]);
        tree.clear()?;
        assert!(!tree.contains(c));
        tree.push(None)
    };
    let new = peer.edit(edit).unwrap();
    assert_eq!((peer.children(None), peer.len(), kinds(&peer)), (&[new][..], 1, vec![]));
    assert_eq!(new.to_string().parse(), Ok(new));
}

#[test]
fn move_that_lost_is_listed_and_can_be_restored_by_both_replicas() {
    let (mut one, mut other, [a, b, c]) = pair();
    put(&mut one, a, b);
    put(&mut other, a, c);
    sync(&mut one, &mut other).unwrap();
    assert_eq!(kinds(&one), [(Kind::LostMove, a)]);
    let lost = one.conflicts().remove(0);
    assert_ne!(one.parent(a), lost.parent);
    one.edit(|tree| tree.restore(&lost)).unwrap();
    other.edit(|tree| tree.restore(&lost)).unwrap();
    sync(&mut one, &mut other).unwrap();
    assert_eq!((one.parent(a), kinds(&one)), (lost.parent, vec![]));
    assert_eq!(one.edit(|tree| tree.dismiss(&lost)), Err(Error::Stale));
}

#[test]
fn latest_move_wins_and_latest_move_of_a_cycle_stays_without_effect() {
    let [mut one, mut other] = [1, 2].map(|actor| Replica::<Outline>::new(Minter::once(ActorId(actor))));
    let (delta, [a, b, c]) =
        one.try_edit(0, |tree| Ok::<_, EditError>([tree.push(None)?, tree.push(None)?, tree.push(None)?])).unwrap();
    other.apply(&delta).unwrap();
    let ours = one.edit_at(1, |tree| tree.move_to(a, Some(b), 0).and(tree.move_to(c, Some(a), 0))).unwrap();
    let theirs = other.edit_at(2, |tree| tree.move_to(b, Some(a), 0).and(tree.move_to(c, Some(b), 0))).unwrap();
    one.apply(&theirs).and(other.apply(&ours)).unwrap();
    assert_eq!([a, b, c].map(|id| one.parent(id)), [Some(b), None, Some(b)]);
    assert!(kinds(&one).contains(&(Kind::Cycle, b)) && kinds(&one).contains(&(Kind::LostMove, c)));

    let _ = one.edit(|tree| tree.move_to(a, None, 0)).unwrap();
    assert!(one.children(None) == [a, b] && kinds(&one).contains(&(Kind::Cycle, b)));

    let cycle = other.conflicts().into_iter().find(|it| it.kind == Kind::Cycle).unwrap();
    let _ = other.edit(|tree| tree.restore(&cycle)).unwrap();
    assert_eq!([a, b].map(|id| other.parent(id)), [None, Some(a)]);
}

#[test]
fn node_that_moves_out_of_a_removed_subtree_keeps_its_value_and_children() {
    let (mut one, mut other, [a, b, _]) = pair();
    let x = add(&mut one, Some(a), "x");
    add(&mut one, Some(x), "y");
    sync(&mut one, &mut other).unwrap();
    put(&mut one, x, b);
    other.edit(|tree| tree.remove(a)).unwrap();
    sync(&mut one, &mut other).unwrap();
    assert_eq!((drawn(&other).as_str(), kinds(&other)), ("b(x(y)) c", vec![]));
}

#[test]
fn writes_into_a_removed_node_are_listed_and_outlast_compaction_until_dismissed() {
    let (mut one, mut other, [a, b, c]) = pair();
    put(&mut one, c, b);
    sync(&mut one, &mut other).unwrap();
    one.edit(|tree| tree.remove(a)).unwrap();
    other.edit(|tree| tree.at(a)?.push("!")).unwrap();
    let x = add(&mut other, Some(a), "x");
    put(&mut other, b, a);
    sync(&mut one, &mut other).unwrap();
    one.compact(&[other.state().digest()]).and(one.edit(|tree| tree.purge())).unwrap();
    let conflicts = one.conflicts();
    let written = |kind| {
        let conflict = conflicts.iter().find(|it| it.kind == kind).unwrap();
        (conflict.node, conflict.value.to_string(), conflict.descendants.len())
    };
    assert_eq!((one.len(), conflicts.len()), (0, 3));
    assert_eq!(written(Kind::EditedInRemoved), (a, "a!".to_owned(), 0));
    assert_eq!(written(Kind::InsertedInRemoved), (x, "x".to_owned(), 0));
    assert_eq!(written(Kind::MovedInRemoved), (b, "b".to_owned(), 1));

    one.edit(|tree| conflicts.iter().try_for_each(|it| tree.dismiss(it))).unwrap();
    sync(&mut one, &mut other).unwrap();
    assert_eq!(kinds(&other), []);
    one.compact(&[other.state().digest()]).unwrap();
    sync(&mut one, &mut other).unwrap();
    assert!(**one.state() == Outline::default() && **other.state() == Outline::default());
}

#[test]
fn edit_that_is_concurrent_with_a_purge_is_restored_at_the_top_level() {
    let (mut one, mut other, [a, ..]) = pair();
    one.edit(|tree| tree.remove(a).and_then(|()| tree.purge())).unwrap();
    other.edit(|tree| tree.at(a)?.push("!")).unwrap();
    sync(&mut one, &mut other).unwrap();
    let conflict = one.conflicts().remove(0);
    one.edit(|tree| tree.restore(&conflict)).unwrap();
    assert_eq!((drawn(&one).as_str(), kinds(&one)), ("b c !", vec![]));
}

#[test]
fn undo_and_redo_retrace_every_edit_without_conflicts() {
    for seed in seeds::range(500) {
        let mut random = Rng::with_seed(seed);
        let mut peer = Peer::in_memory();
        let mut history = vec![json!([])];
        for _ in 0..15 {
            let purges = random.u8(..5) == 0;
            let edit = |tree: &mut Edit<'_, Outline>| {
                edit_shape(tree, &mut random)?;
                let node = edit_shape(tree, &mut random)?;
                tree.at(node)?.push("x")?;
                if purges { tree.purge() } else { Ok(()) }
            };
            peer.edit(edit).unwrap();
            history.push(json!(*peer));
        }
        for expected in history.iter().rev().skip(1) {
            peer.undo().unwrap();
            assert_eq!((&json!(*peer), kinds(&peer)), (expected, vec![]), "seed {seed}");
        }
        for expected in &history[1..] {
            peer.redo().unwrap();
            assert_eq!((&json!(*peer), kinds(&peer)), (expected, vec![]), "seed {seed}");
        }
    }
}

#[test]
fn undone_insertion_stays_if_another_replica_has_written_into_or_below_it() {
    let (mut one, mut other, [a, b, _]) = pair();
    other.edit(|tree| tree.at(a)?.push("!")).unwrap();
    add(&mut other, Some(b), "x");
    sync(&mut one, &mut other).unwrap();
    while one.undo().unwrap() {}
    assert_eq!((drawn(&one).as_str(), kinds(&one)), ("! (x)", vec![]));
}

#[test]
fn events_name_the_edited_node_or_carry_the_tree() {
    let (mut peer, _, [a, b, _]) = pair();
    let events = peer.subscribe();
    peer.edit(|tree| tree.at(a)?.push("!")).unwrap();
    let typed = events.try_recv().unwrap();
    assert!(typed.path == [PathSegment::Name(a.to_string())] && matches!(typed.kind, ChangeKind::Text { .. }));
    put(&mut peer, a, b);
    assert_eq!(drawn(&events.try_recv().unwrap().values::<Outline>().unwrap()[0]), "b(a!) c");
    assert!(events.try_recv().is_err());
}

#[test]
fn repeated_moves_do_not_grow_the_state() {
    let mut random = Rng::with_seed(1);
    let (mut one, mut other, ids) = pair();
    let mut size_after = |rounds: usize| {
        for _ in 0..rounds {
            for peer in [&mut one, &mut other] {
                let node = ids[random.usize(..3)];
                let parent = ids.get(random.usize(..4)).copied();
                let index = random.usize(..=peer.children(parent).len());
                // A move into the node's own subtree is refused.
                let _ = peer.edit(|tree| tree.move_to(node, parent, index));
            }
            sync(&mut one, &mut other).unwrap();
        }
        one.state().to_bytes().len()
    };
    assert!(size_after(400) < 800);
}

#[test]
fn positions_grow_slowly_when_each_move_halves_one_gap() {
    let (mut peer, ..) = pair();
    let before = peer.state().to_bytes().len();
    for step in 0..240 {
        let outer = peer.children(None)[step % 2 * 2];
        peer.edit(|tree| tree.move_to(outer, None, 1)).unwrap();
    }
    // Each of the three nodes gains about two bytes in 12 moves.
    let growth = peer.state().to_bytes().len() - before;
    assert!(growth < 3 * 3 * 240 / 12, "{growth}");
}

#[test]
fn deep_tree_is_read_without_recursion() {
    let mut replica = Replica::<Tree<EwFlag>>::new(Minter::once(ActorId(1)));
    let _ = replica.edit(|tree| (0..10_000).try_fold(None, |parent, _| tree.push(parent).map(Some))).unwrap();
    let loaded = State::<Tree<EwFlag>>::from_bytes(&replica.state().to_bytes()).unwrap();
    assert_eq!((loaded.len(), json!(*loaded).as_array().map(Vec::len)), (10_000, Some(10_000)));
    let root = replica.children(None)[0];
    let _ = replica.edit(|tree| tree.remove(root)).unwrap();
    assert!(replica.is_empty() && replica.conflicts().is_empty());
}
