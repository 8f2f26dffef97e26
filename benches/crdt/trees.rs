//! The cost of a move in a large tree that has a subscriber, beside Loro.

use std::time::Instant;

use crdt::{Durable, NodeId, Text, Tree};

use crate::texts::medians;
use crate::{median, print};

const NODES: usize = 100_000;
const MOVES: usize = 1_000;
/// The moves before those that are timed. After them the large first edit has left the log and the undo history.
const WARM_UP: usize = 200;
const ROUNDS: usize = 3;

/// Returns the nanoseconds for each move of a leaf to the top level. Each inner node has ten children.
fn subscribed_moves() -> f64 {
    let mut replica = Durable::<Tree<Text>, _>::in_memory();
    let mut nodes = Vec::<NodeId>::new();
    let filled = replica.edit(|tree| {
        for index in 0..NODES {
            let node = tree.push((index / 10).checked_sub(1).map(|parent| nodes[parent]))?;
            tree.at(node)?.push("line")?;
            nodes.push(node);
        }
        Ok(())
    });
    filled.expect("every parent exists");
    let events = replica.subscribe();
    let mut move_all = |nodes: &[NodeId]| {
        for node in nodes {
            replica.edit(|tree| tree.move_to(*node, None, 0)).expect("the node exists");
            assert_eq!(events.try_iter().count(), 1);
        }
    };
    move_all(&nodes[NODES - MOVES - WARM_UP..NODES - MOVES]);
    let start = Instant::now();
    move_all(&nodes[NODES - MOVES..]);
    start.elapsed().as_nanos() as f64 / MOVES as f64
}

pub(crate) fn tree_move() {
    let ours = median((0..ROUNDS).map(|_| subscribed_moves()).collect());
    let [loro] = medians("tree-move", "loro", ROUNDS);
    print("tree-move", (ours, loro));
}
