//! Default nodes keep their identity between versions of an app.

use crdt::prelude::*;

use super::{Outline, Peer};

fn add(tree: &mut Edit<'_, Outline>, parent: Option<NodeId>, name: &str) -> Result<(), EditError> {
    let node = tree.push(parent)?;
    tree.at(node)?.push(name)
}

fn start(mut peer: Peer, folders: &str) -> Peer {
    peer.initialize(|tree| folders.split(' ').try_for_each(|name| add(tree, None, name))).unwrap();
    peer
}

fn named(tree: &Outline, name: &str) -> NodeId {
    tree.iter().find(|(_, text)| text.to_string() == name).unwrap().0
}

fn file(peer: &mut Peer, folder: &str, note: &str) {
    let folder = named(peer, folder);
    peer.edit(|tree| add(tree, Some(folder), note)).unwrap();
}

fn show(tree: &Outline, parent: Option<NodeId>) -> String {
    let one = |node: &NodeId| format!("{}({})", tree.get(*node).unwrap(), show(tree, Some(*node)));
    Vec::from_iter(tree.children(parent).iter().map(one)).join(" ").replace("()", "")
}

fn merged(a: &mut Peer, b: &mut Peer) -> String {
    sync(a, b).unwrap();
    assert_eq!((show(a, None), a.conflicts()), (show(b, None), vec![]));
    show(a, None)
}

#[test]
fn new_default_folder_changes_no_edit_of_the_others() {
    type Change = fn(&mut Edit<'_, Outline>, NodeId) -> Result<(), EditError>;
    let changes: [(Change, &str); 5] = [
        (|tree, old| add(tree, Some(old), "ad"), "New Soon(call) Old(ad)"),
        (|tree, old| tree.at(old)?.push("er"), "New Soon(call) Older"),
        (|tree, old| tree.move_to(old, None, 0), "Old New Soon(call)"),
        (|tree, old| tree.remove(old), "New Soon(call)"),
        (|tree, old| tree.remove(old).and(tree.purge()), "New Soon(call)"),
    ];
    for (change, expected) in changes {
        let [mut first, mut second] = ["New Old", "New Soon Old"].map(|folders| start(Peer::in_memory(), folders));
        let old = named(&first, "Old");
        first.edit(|tree| change(tree, old)).unwrap();
        file(&mut second, "Soon", "call");
        assert_eq!(merged(&mut first, &mut second), expected);
    }
}

#[test]
fn edits_on_new_defaults_go_to_the_nodes_that_0_4_has_stored() {
    for (folders, expected) in [("New Old", "New(call) Older(ad)"), ("New Old Spare", "New(call) Older(ad) Spare")] {
        let mut earlier = Peer::in_memory();
        earlier.merge(&crdt::State::load(include_bytes!("folders-of-0.4.bin")).unwrap()).unwrap();
        file(&mut earlier, "Old", "ad");
        let mut later = start(Peer::in_memory(), folders);
        file(&mut later, "New", "call");
        let old = named(&later, "Old");
        later.edit(|tree| tree.at(old)?.push("er")).unwrap();
        assert_eq!(merged(&mut earlier, &mut later), expected);
        assert_eq!(merged(&mut start(earlier, folders), &mut later), expected);
    }
}

#[test]
fn id_of_a_default_node_stays_valid_after_it_has_met_that_of_0_4() {
    for is_stored in [false, true] {
        let mut earlier = Peer::in_memory();
        earlier.merge(&crdt::State::load(include_bytes!("folders-of-0.4.bin")).unwrap()).unwrap();
        let mut later = Peer::in_memory();
        later.show_defaults(|tree| add(tree, None, "New").and(add(tree, None, "Old"))).unwrap();
        let [new, old] = ["New", "Old"].map(|name| named(&later, name));
        if is_stored {
            later.edit(|tree| tree.push(None).and_then(|node| tree.remove(node))).unwrap();
        }
        assert_eq!(merged(&mut earlier, &mut later), "New Old");
        later.edit(|tree| tree.purge().and(add(tree, Some(old), "ad"))).unwrap();
        later.edit(|tree| tree.move_to(old, Some(new), 0).and(tree.at(new)?.push("s"))).unwrap();
        assert_eq!(merged(&mut earlier, &mut later), "News(Old(ad))");
        assert_eq!((show(&earlier, Some(old)), earlier.get(old).unwrap().to_string()), ("ad".into(), "Old".into()));
        earlier.edit(|tree| tree.remove(old)).unwrap();
        assert_eq!((merged(&mut earlier, &mut later).as_str(), later.contains(old)), ("News", false));
    }
}

#[test]
fn undo_of_a_removal_that_was_purged_reverts_nothing_else() {
    let [mut a, mut b] = [(); 2].map(|()| start(Peer::in_memory(), "New Old"));
    file(&mut a, "New", "call");
    let old = named(&a, "Old");
    a.edit(|tree| tree.remove(old)).unwrap();
    sync(&mut a, &mut b).unwrap();
    b.edit(|tree| tree.purge()).unwrap();
    sync(&mut a, &mut b).unwrap();
    assert_eq!((a.undo(), show(&a, None).as_str()), (Ok(false), "New(call)"));
    assert_eq!((a.undo(), show(&a, None).as_str()), (Ok(true), "New"));
}
