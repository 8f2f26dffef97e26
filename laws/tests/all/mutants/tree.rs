//! An operation-based movable tree, which executes its log in the order of Lamport times and skips a move that closes a cycle.

use std::collections::BTreeMap;

use laws::spec::{self, TreeCommand, TreeNode};
use laws::{Delivery, Error, Replica};

use super::has;

pub(super) const BUGS: &[&str] = &[ONE_LEVEL, THREE_LEVELS, MOVE_WRITES, LATE_REMOVAL];
const ONE_LEVEL: &str = "only a cycle of two nodes is prevented";
const THREE_LEVELS: &str = "only a cycle of up to four nodes is prevented";
const MOVE_WRITES: &str = "a move also writes the value that its author read";
const LATE_REMOVAL: &str = "an operation that is older than a removal is put after it in the log";

type Time = (u32, u8);

#[derive(Clone, Copy)]
struct Operation {
    time: Time,
    command: TreeCommand,
    /// The placement of the left sibling.
    after: Option<Time>,
    value: Option<u32>,
}

#[derive(Default)]
struct Node {
    placed: Time,
    parent: Option<u32>,
    value: Option<u32>,
    is_removed: bool,
}

#[derive(Default)]
struct Tree {
    last: Time,
    log: Vec<Operation>,
    nodes: BTreeMap<u32, Node>,
    /// All placements with their nodes, in the order that siblings have.
    places: Vec<(Time, u32)>,
}

impl Replica for Tree {
    type Spec = spec::Tree;
    type Update = Operation;

    fn new(id: u8) -> Self {
        Self { last: (0, id), ..Self::default() }
    }

    fn edit(&mut self, command: &TreeCommand) -> Operation {
        let mut operation =
            Operation { time: (self.last.0 + 1, self.last.1), command: *command, after: None, value: None };
        if let TreeCommand::Insert(name, parent, index) | TreeCommand::Move(name, parent, index) = *command {
            let mut siblings = self.children().remove(&parent).unwrap_or_default();
            siblings.retain(|it| *it != name);
            operation.after = index.checked_sub(1).map(|left| self.nodes[&siblings[left]].placed);
            operation.value = self.nodes.get(&name).and_then(|node| node.value);
        }
        self.apply(&operation);
        operation
    }

    fn read(&self) -> Vec<TreeNode> {
        let (mut children, mut nodes) = (self.children(), Vec::new());
        let mut pending: Vec<u32> = children.remove(&None).into_iter().flatten().rev().collect();
        while let Some(name) = pending.pop() {
            let Node { parent, value, .. } = self.nodes[&name];
            nodes.push(TreeNode { name, parent, value });
            pending.extend(children.remove(&Some(name)).into_iter().flatten().rev());
        }
        nodes
    }
}

impl Tree {
    fn children(&self) -> BTreeMap<Option<u32>, Vec<u32>> {
        let mut children: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (time, name) in &self.places {
            let node = &self.nodes[name];
            if node.placed == *time && !node.is_removed {
                children.entry(node.parent).or_default().push(*name);
            }
        }
        children
    }

    fn closes_cycle(&self, name: u32, parent: Option<u32>) -> bool {
        let levels = match () {
            () if has(ONE_LEVEL) => 1,
            () if has(THREE_LEVELS) => 3,
            () => self.nodes.len(),
        };
        std::iter::successors(parent, |it| self.nodes.get(it)?.parent).take(levels + 1).any(|it| it == name)
    }

    fn execute(&mut self, operation: Operation) {
        match operation.command {
            TreeCommand::Insert(name, parent, _) | TreeCommand::Move(name, parent, _) => {
                let left = self.places.iter().position(|(time, _)| Some(*time) == operation.after);
                self.places.insert(left.map_or(0, |left| left + 1), (operation.time, name));
                let is_skipped = self.closes_cycle(name, parent);
                let node = self.nodes.entry(name).or_default();
                if !is_skipped {
                    (node.placed, node.parent) = (operation.time, parent);
                }
                if has(MOVE_WRITES) {
                    node.value = operation.value;
                }
            }
            TreeCommand::Remove(name) => self.nodes.entry(name).or_default().is_removed = true,
            TreeCommand::Write(name, value) => self.nodes.entry(name).or_default().value = Some(value),
            _ => unreachable!(),
        }
    }

    fn apply(&mut self, operation: &Operation) {
        self.last.0 = self.last.0.max(operation.time.0);
        let stays_before = |old: &Operation| {
            old.time < operation.time || (has(LATE_REMOVAL) && matches!(old.command, TreeCommand::Remove(_)))
        };
        let at = self.log.iter().rposition(stays_before).map_or(0, |before| before + 1);
        self.log.insert(at, *operation);
        if at + 1 == self.log.len() {
            return self.execute(*operation);
        }
        (self.nodes, self.places) = Default::default();
        for operation in self.log.clone() {
            self.execute(operation);
        }
    }
}

pub(super) fn run(seed: u64) -> Result<(), Error> {
    laws::check::<Tree>().updates(Delivery::Causal, Tree::apply).seed(seed).try_run()
}
