//! Ordered trees whose nodes can be moved, written and removed.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::history::{Edit, History};
use crate::spec::register::expect_one_of;
use crate::spec::{Focus, Spec, Variety, expect, expect_having, shown};

/// The drawn node that stands for the last one, which is a leaf.
const LAST: u32 = u32::MAX;

/// A command of a tree. Its nodes exist, its index is in range, and no node moves into its own subtree. A parent of `None` is
/// the top level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum TreeCommand {
    /// Inserts a node with a new name and no value, under a parent and at an index.
    Insert(u32, Option<u32>, usize),
    /// Moves a node with its subtree under a parent, so that it has an index there.
    Move(u32, Option<u32>, usize),
    /// Removes a node with its subtree.
    Remove(u32),
    /// Writes the value of a node.
    Write(u32, u32),
}

/// A node of a [`Tree`], as it is read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeNode {
    /// The name that its insertion gave it.
    pub name: u32,
    /// The name of its parent.
    pub parent: Option<u32>,
    /// Its value, if one was written.
    pub value: Option<u32>,
}

/// A movable tree. It reads as its nodes depth first, each before its children.
///
/// - An edit that has seen all others has exactly its sequential effect.
/// - A node is in one place, under the parent of one of its latest moves, and has one of its latest values.
/// - A move that may close a cycle with concurrent moves may leave its node under an earlier parent, or at the top level.
/// - A node is missing only if it or an ancestor is removed. A concurrent move of a removed node may win or lose.
/// - Siblings keep the order in which an author saw them, until one of them moves.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tree;

impl TreeCommand {
    /// Returns the node that the command places, and its new parent.
    fn placement(&self) -> Option<(u32, Option<u32>)> {
        match *self {
            Self::Insert(node, parent, _) | Self::Move(node, parent, _) => Some((node, parent)),
            Self::Remove(_) | Self::Write(..) => None,
        }
    }
}

/// Returns the range of a node and its descendants.
fn subtree(nodes: &[TreeNode], name: u32) -> std::ops::Range<usize> {
    let start = nodes.iter().position(|node| node.name == name).unwrap_or(nodes.len());
    let mut names = BTreeSet::from([name]);
    let is_below = |node: &&TreeNode| node.parent.is_some_and(|it| names.contains(&it)) && names.insert(node.name);
    let below = nodes.iter().skip(start + 1).take_while(is_below).count();
    start..nodes.len().min(start + 1 + below)
}

/// Returns the tree after a command.
fn after(before: &[TreeNode], command: &TreeCommand) -> Vec<TreeNode> {
    let mut nodes = before.to_vec();
    let (mut placed, parent, index) = match *command {
        TreeCommand::Insert(name, parent, index) => (vec![TreeNode { name, parent, value: None }], parent, index),
        TreeCommand::Move(name, parent, index) => (nodes.drain(subtree(before, name)).collect(), parent, index),
        TreeCommand::Remove(name) => {
            nodes.drain(subtree(before, name));
            return nodes;
        }
        TreeCommand::Write(name, value) => {
            nodes.iter_mut().filter(|node| node.name == name).for_each(|node| node.value = Some(value));
            return nodes;
        }
    };
    placed.iter_mut().take(1).for_each(|root| root.parent = parent);
    let next_sibling = (0..nodes.len()).filter(|at| nodes[*at].parent == parent).nth(index);
    let at = next_sibling.unwrap_or_else(|| parent.map_or(nodes.len(), |parent| subtree(&nodes, parent).end));
    nodes.splice(at..at, placed);
    nodes
}

/// Checks that the nodes are those of a tree, depth first.
fn check_shape(nodes: &[TreeNode]) -> Result<(), String> {
    let mut names = BTreeSet::new();
    let mut path = Vec::new();
    for TreeNode { name, parent, .. } in nodes {
        if !names.insert(name) {
            return Err(format!("node {name} should be in one place"));
        }
        while path.pop_if(|last| Some(*last) != *parent).is_some() {}
        if path.last() != parent.as_ref() {
            return Err(format!("node {name} should follow its parent, on a path from the top level"));
        }
        path.push(*name);
    }
    Ok(())
}

/// The insertion and the moves of each node.
struct Placements<'h> {
    by_node: BTreeMap<u32, Vec<&'h Edit<Tree>>>,
    has_concurrent_moves: bool,
}

impl<'h> Placements<'h> {
    fn of(history: &History<'h, Tree>) -> Self {
        let mut by_node: BTreeMap<u32, Vec<_>> = BTreeMap::new();
        for edit in history.iter() {
            edit.command.placement().into_iter().for_each(|(node, _)| by_node.entry(node).or_default().push(edit));
        }
        let moves: Vec<_> = history.iter().filter(|edit| matches!(edit.command, TreeCommand::Move(..))).collect();
        Self { by_node, has_concurrent_moves: moves.windows(2).any(|pair| !pair[1].saw(pair[0])) }
    }

    fn all(&self, node: u32) -> impl Iterator<Item = &'h Edit<Tree>> + '_ {
        self.by_node.get(&node).into_iter().flatten().copied()
    }

    fn parents(&self, node: u32) -> impl Iterator<Item = Option<u32>> + '_ {
        self.all(node).filter_map(|edit| edit.command.placement()).map(|(_, parent)| parent)
    }

    fn latest_parents(&self, node: u32) -> BTreeSet<Option<u32>> {
        let latest = self.all(node).filter(|edit| !self.all(node).any(|later| later.saw(edit)));
        latest.filter_map(|edit| edit.command.placement()).map(|(_, parent)| parent).collect()
    }

    /// Returns whether some choice of moves leads from a latest parent of the node up to the node.
    fn may_close_cycle(&self, node: u32) -> bool {
        let mut pending: Vec<u32> = self.latest_parents(node).into_iter().flatten().collect();
        let mut reached = BTreeSet::new();
        while let Some(next) = pending.pop() {
            if reached.insert(next) {
                pending.extend(self.parents(next).flatten());
            }
        }
        self.has_concurrent_moves && reached.contains(&node)
    }

    fn allowed_parents(&self, node: u32) -> BTreeSet<Option<u32>> {
        if self.may_close_cycle(node) { self.parents(node).chain([None]).collect() } else { self.latest_parents(node) }
    }
}

/// Checks that a removal accounts for each missing node. Nodes that are missing only as each other's parents are a cycle.
fn check_missing(history: &History<'_, Tree>, placements: &Placements<'_>, nodes: &[TreeNode]) -> Result<(), String> {
    let is_missing = |name: &u32| nodes.iter().all(|node| node.name != *name);
    let is_removed = |name: &u32| history.iter().any(|edit| edit.command == TreeCommand::Remove(*name));
    let (mut gone, mut others): (BTreeSet<u32>, BTreeSet<u32>) =
        placements.by_node.keys().copied().filter(is_missing).partition(is_removed);
    while let Some(first) = others.first() {
        let follows_parent =
            |name: &u32| placements.allowed_parents(*name).iter().flatten().any(|it| gone.contains(it));
        let Some(name) = others.iter().copied().find(follows_parent) else {
            return Err(format!("should have node {first}, since neither it nor an ancestor is removed"));
        };
        others.remove(&name);
        gone.insert(name);
    }
    Ok(())
}

/// Checks the parent and the value of each node that is read, and that it is not removed.
fn check_nodes(history: &History<'_, Tree>, placements: &Placements<'_>, nodes: &[TreeNode]) -> Result<(), String> {
    if let Some(node) = nodes.iter().find(|node| !placements.by_node.contains_key(&node.name)) {
        return Err(format!("node {} was never inserted", node.name));
    }
    for node in nodes {
        let name = node.name;
        let mut removals = history.iter().filter(|edit| edit.command == TreeCommand::Remove(name));
        let parents = placements.allowed_parents(name);
        if removals.any(|removal| placements.all(name).all(|edit| removal.saw(edit))) {
            return Err(format!("node {name} should be removed"));
        }
        if !parents.contains(&node.parent) {
            return Err(format!("the parent of node {name} should be one of {}", shown(&parents)));
        }
        let written = |command: &TreeCommand| match *command {
            TreeCommand::Write(node, value) if node == name => Some(value),
            _ => None,
        };
        let latest = history.latest(|command| written(command).is_some());
        let values = latest.iter().map(|edit| written(&edit.command)).collect();
        expect_one_of(node.value, &values).map_err(|why| format!("node {name} {why}"))?;
    }
    Ok(())
}

/// Checks that siblings have the order that each author left them in, if the author had seen all their moves.
fn check_order(history: &History<'_, Tree>, placements: &Placements<'_>, nodes: &[TreeNode]) -> Result<(), String> {
    let settled = nodes.iter().enumerate().filter(|(_, node)| !placements.may_close_cycle(node.name));
    let place_of: BTreeMap<u32, usize> = settled.map(|(at, node)| (node.name, at)).collect();
    for edit in history.iter() {
        let is_known = |name| placements.all(name).all(|it| edit.saw(it) || std::ptr::eq(it, edit));
        let mut last_child = BTreeMap::new();
        for node in after(&edit.before, &edit.command).iter().filter(|node| is_known(node.name)) {
            let Some(at) = place_of.get(&node.name).filter(|at| nodes[**at].parent == node.parent) else { continue };
            if let Some(before) = last_child.insert(node.parent, at).filter(|before| *before > at) {
                return Err(format!(
                    "node {} should come before node {}, as it did for the author of an edit",
                    nodes[*before].name, node.name
                ));
            }
        }
    }
    Ok(())
}

impl Spec for Tree {
    type Command = TreeCommand;
    type Value = Vec<TreeNode>;

    const NAME: &'static str = "tree";

    /// A drawn node is an index into the nodes that the replica reads.
    fn generate(&self, random: &mut Rng) -> TreeCommand {
        let node = random.u32(..6);
        let parent = (random.u8(..4) > 0).then(|| random.u32(..6));
        let index = random.usize(..4);
        match random.u8(..10) {
            0..3 => TreeCommand::Insert(0, parent.filter(|_| random.bool()), index),
            3..8 => TreeCommand::Move(node, parent, index),
            8 => TreeCommand::Remove(node),
            _ => TreeCommand::Write(node, 0),
        }
    }

    fn generate_varied(&self, random: &mut Rng, variety: Variety) -> TreeCommand {
        match (variety, self.generate(random)) {
            // Moves of the first nodes under each other conflict, and close cycles.
            (Variety::Few, TreeCommand::Move(node, parent, index)) => {
                TreeCommand::Move(node % 2, parent.map(|parent| parent % 2), index)
            }
            (Variety::Many, TreeCommand::Move(..)) => {
                let (node, parent, index) = (random.u32(..32), Some(random.u32(..32)), random.usize(..16));
                if random.bool() {
                    TreeCommand::Insert(0, parent, index)
                } else {
                    TreeCommand::Move(node, parent, index)
                }
            }
            (Variety::Many, TreeCommand::Remove(_)) => TreeCommand::Remove(random.u32(..32)),
            (Variety::Many, TreeCommand::Write(..)) => TreeCommand::Write(random.u32(..32), 0),
            // The first node and the top level get all the children.
            (Variety::Hundreds, TreeCommand::Insert(_, parent, _)) => {
                TreeCommand::Insert(0, parent.and(Some(0)), random.usize(..300))
            }
            (Variety::Hundreds, TreeCommand::Move(_, parent, _)) => {
                TreeCommand::Move(random.u32(..300), parent.and(Some(0)), random.usize(..300))
            }
            (_, usual) => usual,
        }
    }

    fn generate_focused(&self, random: &mut Rng, focus: Focus) -> TreeCommand {
        // The first and the last child are where an implementation often has a special case.
        let index = [0, random.usize(..300), random.usize(..300)][random.usize(..3)];
        let node = [LAST, 1, random.u32(..300), random.u32(..300)][random.usize(..4)];
        // The first node is the first that was inserted, and stays at the top level.
        let usual_parent = if focus == Focus::Breadth { 0 } else { LAST };
        match self.generate(random) {
            TreeCommand::Insert(..) => TreeCommand::Insert(0, Some(usual_parent), index),
            TreeCommand::Move(..) if focus == Focus::Breadth && random.u8(..4) > 0 => {
                TreeCommand::Move(node, Some(usual_parent), index)
            }
            TreeCommand::Move(_, parent, _) => TreeCommand::Move(node, parent.and(Some(random.u32(..300))), index),
            TreeCommand::Remove(_) => TreeCommand::Remove(node),
            TreeCommand::Write(..) => TreeCommand::Write(node, 0),
        }
    }

    fn fit(&self, command: &TreeCommand, before: &Vec<TreeNode>, number: usize) -> Option<TreeCommand> {
        let pick = |nodes: &[TreeNode], drawn: u32| {
            let node = if drawn == LAST { nodes.last()? } else { &nodes[(drawn as usize).checked_rem(nodes.len())?] };
            Some(node.name)
        };
        let destination = |nodes: &[TreeNode], parent: Option<u32>, index: usize| {
            let parent = parent.and_then(|drawn| pick(nodes, drawn));
            (parent, index % (nodes.iter().filter(|node| node.parent == parent).count() + 1))
        };
        let unique = u32::try_from(number).ok()?;
        match *command {
            TreeCommand::Insert(_, parent, index) => {
                let (parent, index) = destination(before, parent, index);
                Some(TreeCommand::Insert(unique, parent, index))
            }
            TreeCommand::Move(node, parent, index) => {
                let node = pick(before, node)?;
                let (parent, index) = destination(&after(before, &TreeCommand::Remove(node)), parent, index);
                // A tree may ignore a move that changes nothing, and then a concurrent move wins over it.
                Some(TreeCommand::Move(node, parent, index)).filter(|command| after(before, command) != *before)
            }
            TreeCommand::Remove(node) => pick(before, node).map(TreeCommand::Remove),
            TreeCommand::Write(node, _) => Some(TreeCommand::Write(pick(before, node)?, unique)),
        }
    }

    fn shrink(&self, command: &TreeCommand) -> Vec<TreeCommand> {
        let simpler = match *command {
            TreeCommand::Insert(_, parent, index) => {
                vec![TreeCommand::Insert(0, None, index), TreeCommand::Insert(0, parent, 0)]
            }
            TreeCommand::Move(node, parent, index) => {
                vec![TreeCommand::Move(0, parent, index), TreeCommand::Move(node, parent, 0)]
            }
            TreeCommand::Remove(_) => vec![TreeCommand::Remove(0)],
            TreeCommand::Write(..) => vec![TreeCommand::Write(0, 0)],
        };
        simpler.into_iter().filter(|it| it != command).collect()
    }

    fn check(&self, history: &History<'_, Self>, value: &Vec<TreeNode>) -> Result<(), String> {
        check_shape(value)?;
        if let [last] = history.latest(|_| true)[..] {
            expect(value, &after(&last.before, &last.command))?;
        }
        let placements = Placements::of(history);
        check_missing(history, &placements, value)?;
        check_nodes(history, &placements, value)?;
        check_order(history, &placements, value)
    }

    fn check_edit(&self, command: &TreeCommand, _: &Vec<TreeNode>, after: &Vec<TreeNode>) -> Result<(), String> {
        let node = |name| after.iter().find(|node| node.name == name);
        match *command {
            TreeCommand::Insert(name, parent, _) | TreeCommand::Move(name, parent, _) => {
                let has = node(name).is_some_and(|node| node.parent == parent);
                expect_having(has, true, format_args!("node {name} with the parent {}", shown(&parent)))
            }
            TreeCommand::Remove(name) => expect_having(node(name).is_some(), false, format_args!("node {name}")),
            TreeCommand::Write(name, value) => {
                let has = node(name).is_some_and(|node| node.value == Some(value));
                expect_having(has, true, format_args!("node {name} with the value {value}"))
            }
        }
    }
}
