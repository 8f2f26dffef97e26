//! Trees in typed documents, which a hub merges, compacts and shows without their type.

use crdt::hub::{Author, Device, Horizon, Hub, Part, Status, Typed};
use crdt::prelude::*;
use crdt::{Memory, TreeConflictKind};
use fastrand::Rng;
use serde::Serialize;
use serde_json::json;

use crate::hub::{Node, device_as};
use crate::tree::edit_shape;

#[derive(Clone, Debug, Default, PartialEq, Crdt, Serialize)]
struct Notebook {
    pages: Tree<Text>,
    open: LwwRegister<NodeId>,
    #[serde(skip)]
    unknown: Unknown,
}

fn device(number: u8) -> Device<Memory, Typed<Notebook>> {
    device_as(Memory::default(), number)
}

fn compact(node: &mut Node, author: &mut Author) {
    node.hub.compact(author, 1, Horizon::Now).unwrap();
    node.store(Part::Snapshot);
}

#[test]
fn devices_converge_on_a_tree_and_its_conflicts_and_the_hub_shows_it() {
    for seed in seeds::range(200) {
        let mut random = Rng::with_seed(seed);
        let mut node = Node::default();
        let mut author = Author::default();
        let mut devices = [1, 2, 3].map(device);
        for _ in 0..80 {
            let device = &mut devices[random.usize(..3)];
            match random.u8(..20) {
                0 if node.hub.is_typed() => compact(&mut node, &mut author),
                1 => {
                    node.hub = Hub::default();
                    node.load();
                }
                2 => device.edit(|book| book.pages().purge()).unwrap(),
                3..8 => drop(node.sync(device)),
                _ => {
                    let edit = |book: &mut Edit<'_, Notebook>| {
                        let page = edit_shape(&mut book.pages(), &mut random)?;
                        book.pages().at(page)?.push("x")?;
                        book.open().set(page)
                    };
                    device.edit(edit).unwrap();
                }
            }
        }
        (0..9).for_each(|at| drop(node.sync(&mut devices[at % 3])));
        for device in &devices {
            assert_eq!((device.status(), json!(**device)), (Status::Synced, json!(*devices[0])), "seed {seed}");
            assert_eq!(device.pages.conflicts().len(), devices[0].pages.conflicts().len(), "seed {seed}");
        }
        let shown = node.hub.json().to_value();
        assert_eq!(shown["open"], json!(devices[0].open), "seed {seed}");
        assert_eq!(shown.get("pages").unwrap_or(&json!([])), &json!(devices[0].pages), "seed {seed}");
    }
}

#[test]
fn rebase_keeps_the_ids_of_nodes_and_makes_no_conflict_of_a_removal() {
    let mut node = Node::default();
    let [mut online, mut offline] = [1, 2].map(device);
    let [draft, other] = [(); 2].map(|()| online.edit(|book| book.pages().push(None)).unwrap());
    online.edit(|book| book.pages().at(draft)?.push("old")).unwrap();
    node.sync(&mut online);
    node.sync(&mut offline);

    // The hub drops the anchor of this insertion, so the device must rebase.
    offline.edit(|book| book.pages().at(draft)?.insert(1, "new")).unwrap();
    let [kept, removed] = [(); 2].map(|()| offline.edit(|book| book.pages().push(Some(draft))).unwrap());
    offline.edit(|book| book.pages().at(removed)?.push("own")).unwrap();
    offline.edit(|book| book.pages().remove(removed)).unwrap();
    offline.edit(|book| book.pages().at(other)?.push("late")).unwrap();
    online.edit(|book| book.pages().at(draft)?.clear()).unwrap();
    online.edit(|book| book.pages().remove(other)).unwrap();
    node.sync(&mut online);
    compact(&mut node, &mut Author::default());
    let actor = offline.edit(|book| Ok(*book.actor())).unwrap();
    node.sync(&mut offline);
    node.sync(&mut online);

    let writers = crdt::DotStore::dots(&online.pages);
    assert!(writers.iter().all(|(writer, _)| *writer != actor), "the edits were not rebased");
    assert_eq!(online.pages.children(Some(draft)), [kept]);
    let conflicts: Vec<_> = online.pages.conflicts().iter().map(|it| (it.kind, it.node)).collect();
    assert_eq!(conflicts, [(TreeConflictKind::EditedInRemoved, other)]);
}

#[test]
fn device_that_moves_a_node_out_of_a_removed_one_gets_the_value_that_was_withheld() {
    for is_cut_off in [false, true] {
        let mut node = Node::default();
        let [mut remover, mut mover] = [1, 2].map(device);
        let folder = remover.edit(|book| book.pages().push(None)).unwrap();
        let page = remover.edit(|book| book.pages().push(Some(folder))).unwrap();
        node.sync(&mut remover);
        node.sync(&mut mover);
        remover.edit(|book| book.pages().at(page)?.push("text")).unwrap();
        remover.edit(|book| book.pages().remove(folder)).unwrap();
        node.sync(&mut remover);
        mover.edit(|book| book.pages().move_to(page, None, 0)).unwrap();
        if is_cut_off {
            mover.connect(b"k");
            let mut subscription = crdt::hub::Subscription::default();
            let opened = mover.poll().into_iter().flat_map(|it| node.receive(&mut subscription, &it));
            opened.for_each(|it| mover.receive(&it));
            mover.poll().iter().for_each(|it| drop(node.receive(&mut subscription, it)));
            assert_eq!(node.hub.json().to_value()["pages"][0]["value"], "text");
        }
        node.sync(&mut mover);
        assert_eq!(json!(mover.pages)[0]["value"], "text");
    }
}
