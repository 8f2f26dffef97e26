//! The nodes that events list keep a view of the shape.

use std::collections::BTreeMap;

use crdt::prelude::*;

use super::{Outline, Peer, edit_shape};

type Shape = BTreeMap<Option<NodeId>, Vec<NodeId>>;

fn shape_of(tree: &Outline) -> Shape {
    let mut shape = Shape::new();
    for (node, _) in tree.iter() {
        shape.entry(tree.parent(node)).or_default().push(node);
    }
    shape
}

#[test]
fn listed_nodes_turn_the_shape_of_one_event_into_that_of_the_next() {
    for seed in seeds::range(200) {
        let mut random = fastrand::Rng::with_seed(seed);
        let [mut a, mut b] = [(); 2].map(|()| Peer::in_memory());
        let events = a.subscribe();
        for _ in 0..60 {
            match random.u8(..8) {
                0 => sync(&mut a, &mut b).unwrap(),
                1 => _ = a.undo().unwrap(),
                2..5 => _ = a.edit(|tree| edit_shape(tree, &mut random)).unwrap(),
                _ => _ = b.edit(|tree| edit_shape(tree, &mut random)).unwrap(),
            }
        }
        let mut shape = Shape::new();
        for event in events.try_iter().filter(|event| event.path.is_empty()) {
            let expected = shape_of(&event.values::<Outline>().unwrap()[0]);
            let Some(changes) = event.nodes() else {
                assert!(!event.is_local, "seed {seed}");
                shape = expected;
                continue;
            };
            for children in shape.values_mut() {
                children.retain(|node| changes.iter().all(|change| change.node != *node));
            }
            for change in changes {
                if let Some(index) = change.index {
                    shape.entry(change.parent).or_default().insert(index, change.node);
                }
            }
            shape.retain(|_, children| !children.is_empty());
            assert_eq!(shape, expected, "seed {seed}");
        }
        assert_eq!(shape, shape_of(&a), "seed {seed}");
    }
}
