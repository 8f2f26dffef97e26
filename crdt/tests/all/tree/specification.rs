//! `Tree` against the specification of the crate `laws`, which must also reject trees with planted bugs.

use ::laws::spec::{self, TreeCommand, TreeNode};
use ::laws::{Check, Delivery};
use causal::Minter;
use crdt::prelude::*;
use crdt::{Delta, Replica, State};

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Named {
    name: LwwRegister<u32>,
    value: LwwRegister<u32>,
    unknown: Unknown,
}

const NO_BUG: u8 = 0;
/// A leaf is moved by removing it and inserting a copy.
const MOVE_COPIES: u8 = 1;
/// The nodes of a cycle are not read, as in a tree that only keeps the latest parent of each node.
const CYCLE_VANISHES: u8 = 2;

struct Subject<const BUG: u8>(Replica<Tree<Named>>);

fn execute(tree: &mut Edit<'_, Tree<Named>>, command: TreeCommand, bug: u8) -> Result<(), EditError> {
    let now = tree.current();
    let id = |name: u32| now.iter().find(|(_, node)| node.name.value() == Some(&name)).unwrap().0;
    // The command's index counts only the siblings that are read, and not the node that moves.
    let place = |moved: u32, parent: Option<u32>, index: usize| {
        let children = now.children(parent.map(id));
        let names = children.iter().map(|child| now.get(*child).unwrap().name.value());
        let others: Vec<_> = names.filter(|name| *name != Some(&moved)).collect();
        (0..others.len()).filter(|at| others[*at].is_some()).nth(index).unwrap_or(others.len())
    };
    match command {
        TreeCommand::Insert(name, parent, index) => {
            let node = tree.insert(parent.map(id), place(name, parent, index))?;
            tree.at(node)?.name().set(name)
        }
        TreeCommand::Move(name, parent, index) if bug == MOVE_COPIES && now.children(Some(id(name))).is_empty() => {
            tree.remove(id(name))?;
            execute(tree, TreeCommand::Insert(name, parent, index), bug)?;
            let value = now.get(id(name)).unwrap().value.value();
            value.map_or(Ok(()), |value| execute(tree, TreeCommand::Write(name, *value), bug))
        }
        TreeCommand::Move(name, parent, index) => tree.move_to(id(name), parent.map(id), place(name, parent, index)),
        TreeCommand::Remove(name) => tree.remove(id(name)),
        TreeCommand::Write(name, value) => tree.at(id(name))?.value().set(value),
        _ => unreachable!(),
    }
}

impl<const BUG: u8> ::laws::Replica for Subject<BUG> {
    type Spec = spec::Tree;
    type Update = Delta<Tree<Named>>;

    fn new(id: u8) -> Self {
        Self(Replica::new(Minter::once(ActorId(id.into()))))
    }

    fn edit(&mut self, command: &TreeCommand) -> Self::Update {
        self.0.edit(|tree| execute(tree, *command, BUG)).unwrap()
    }

    fn read(&self) -> Vec<TreeNode> {
        let tree = &self.0;
        let name = |id| *tree.get(id).unwrap().name.value().unwrap();
        let conflicts = if BUG == CYCLE_VANISHES { tree.conflicts() } else { Vec::new() };
        let is_in_cycle = |id| conflicts.iter().any(|it| it.node == id && it.kind == crdt::TreeConflictKind::Cycle);
        // A move that overtakes the insertion of its node shows the node without its fields.
        let is_hidden = |id| is_in_cycle(id) || tree.get(id).unwrap().name.value().is_none();
        let is_read = |id| !std::iter::successors(Some(id), |id| tree.parent(*id)).any(is_hidden);
        let row = |(id, node): (NodeId, &Named)| TreeNode {
            name: name(id),
            parent: tree.parent(id).map(name),
            value: node.value.value().copied(),
        };
        tree.iter().filter(|(id, _)| is_read(*id)).map(row).collect()
    }
}

fn check<const BUG: u8>(runs: u64) -> Check<Subject<BUG>> {
    let merge = |own: &mut Subject<BUG>, saved: &Vec<u8>| own.0.merge(&State::load(saved).unwrap()).unwrap();
    let check = ::laws::check::<Subject<BUG>>().sent_states(|own| own.0.state().save(), merge);
    check.updates(Delivery::AnyOrder, |own, delta| own.0.apply(delta).unwrap()).runs(runs)
}

#[test]
fn tree_meets_its_specification() {
    check::<NO_BUG>(seeds::count(1_000)).run();
}

#[test]
fn specification_rejects_a_move_that_copies_and_a_cycle_that_vanishes() {
    let copies = check::<MOVE_COPIES>(1_000).seed(1).try_run().unwrap_err().to_string();
    assert!(copies.contains("should"), "{copies}");
    let vanishes = check::<CYCLE_VANISHES>(1_000).seed(1).try_run().unwrap_err().to_string();
    assert!(vanishes.contains("should have node"), "{vanishes}");
}
