//! The operations that resolve conflicts, and the one that drops removed nodes.

use causal::{ActorBytes, CausalContext};

use crate::types::tree::Tree;
use crate::types::tree::conflicts::{TreeConflict, TreeConflictKind};
use crate::types::tree::id::NodeId;
use crate::types::tree::node::{Location, Removal, Veto};
use crate::{DotStore, Edit, Error};

impl<A: ActorBytes, S: DotStore<Actor = A>> Edit<'_, Tree<S>> {
    /// Makes the edit of a conflict show. O(n log n).
    ///
    /// A move is made again. If its destination now lies below the node, the last node that moved in between first takes the
    /// node's place. Removed ancestors come back with their subtrees, which may resolve other conflicts. If they were purged
    /// or compacted, the node goes to the top level.
    ///
    /// # Errors
    /// [`Error::Stale`] if [`Tree::conflicts`] no longer lists the conflict as it is; [`Error::Lease`] or [`Error::Exhausted`]
    /// if no dot can be minted.
    pub fn restore(&mut self, conflict: &TreeConflict<S>) -> Result<(), Error<A>> {
        self.resolve(conflict, |edit, tree| match (conflict.kind, &conflict.to) {
            (TreeConflictKind::LostMove | TreeConflictKind::Cycle, Some(to)) => {
                edit.repeat_move(tree, conflict.node, to)?;
                let moved = edit.current();
                edit.reveal(&moved, conflict.node)
            }
            _ => edit.reveal(tree, conflict.node),
        })
    }

    /// Gives up the edit of a conflict. The tree reads as before. O(n log n).
    ///
    /// # Errors
    /// Those of [`Self::restore`].
    pub fn dismiss(&mut self, conflict: &TreeConflict<S>) -> Result<(), Error<A>> {
        self.resolve(conflict, |edit, tree| match (conflict.kind, &conflict.to) {
            (TreeConflictKind::LostMove | TreeConflictKind::Cycle, Some(to)) => {
                edit.node(conflict.node).vetoes().mint(|_| Veto { tag: to.tag, is_dismissed: true }).map(drop)
            }
            _ => {
                let mut seen = written_dots(tree, conflict);
                let mut node = edit.node(conflict.node);
                let mut removals = node.removals();
                removals.live().filter(|(_, it)| it.is_dismissal).for_each(|(_, it)| seen.union(&it.seen));
                removals.discard(|_, it| it.is_dismissal);
                removals.mint(|_| Removal { is_dismissal: true, seen }).map(drop)
            }
        })
    }

    /// Drops the removed subtrees that have no conflicts, without waiting for other replicas. O(n log n).
    ///
    /// Use it where nothing compacts the tree: a cluster does not know its type, and so keeps its removed nodes. An edit that
    /// is concurrent with the purge keeps only what it wrote itself, so a node that it moved out has an empty value.
    ///
    /// # Errors
    /// [`Error::Stale`] if the edit uses a token and the object has changed; those of [`Self::clear`].
    pub fn purge(&mut self) -> Result<(), Error<A>> {
        self.session.check_indexes()?;
        let subtrees = self.current().disposable_subtrees();
        self.or_fail_all(|edit| {
            edit.veto_skipped()?;
            let mut ids = subtrees.iter().flat_map(|it| &it.nodes);
            ids.try_for_each(|id| edit.node(*id).clear())?;
            edit.redraft();
            Ok(())
        })
    }

    /// Checks that a conflict is current, and runs a step that gets the tree as it is now.
    fn resolve(
        &mut self,
        conflict: &TreeConflict<S>,
        step: impl FnOnce(&mut Self, &Tree<S>) -> Result<(), Error<A>>,
    ) -> Result<(), Error<A>> {
        self.session.check_indexes()?;
        // A value with a NaN is unequal to itself, so values are compared by their dots.
        let dots = |it: &TreeConflict<S>| -> Vec<_> {
            [&it.value].into_iter().chain(it.descendants.iter().map(|(_, value)| value)).map(S::dots).collect()
        };
        let is_it = |it: &TreeConflict<S>| {
            (it.kind, it.node, &it.to) == (conflict.kind, conflict.node, &conflict.to) && dots(it) == dots(conflict)
        };
        if !self.current().conflicts().iter().any(is_it) {
            return Err(Error::Stale);
        }
        self.or_fail_all(|edit| {
            edit.veto_skipped()?;
            let vetoed = edit.current();
            step(edit, &vetoed)?;
            edit.redraft();
            Ok(())
        })
    }

    fn repeat_move(&mut self, tree: &Tree<S>, id: NodeId, to: &Location) -> Result<(), Error<A>> {
        let index = tree.index();
        let from = index.location(id).ok_or(Error::Stale)?;
        let ancestors: Vec<NodeId> = to.parent.into_iter().flat_map(|parent| index.path(parent)).collect();
        let between = ancestors.iter().position(|it| *it == id).map_or(&[][..], |end| &ancestors[..end]);
        if let Some(latest) = between.iter().max_by_key(|it| index.location(**it).map(|it| it.since)) {
            self.write_move(*latest, index.location(*latest), from.parent, from.position.clone())?;
        }
        self.write_move(id, Some(from), to.parent, to.position.clone()).map(drop)
    }

    /// Takes back the removals of a node and its ancestors.
    fn reveal(&mut self, tree: &Tree<S>, id: NodeId) -> Result<(), Error<A>> {
        let index = tree.index();
        let ancestors = index.path(id).skip(1).take_while(|it| index.location(*it).is_some());
        let mut highest = id;
        for id in [id].into_iter().chain(ancestors) {
            self.node(id).removals().discard(|_, it| !it.is_dismissal);
            highest = id;
        }
        let from = index.location(highest);
        if from.is_some_and(|it| it.parent.is_none()) {
            return Ok(());
        }
        self.redraft();
        let last = self.shape().children(None).last().copied();
        let position = self.shape().position_between([last, None]);
        self.write_move(highest, from, None, position).map(drop)
    }
}

/// Returns the dots that a conflict in a removed subtree stands for.
fn written_dots<S: DotStore>(tree: &Tree<S>, conflict: &TreeConflict<S>) -> CausalContext<S::Actor> {
    if conflict.kind == TreeConflictKind::EditedInRemoved {
        return conflict.value.dots();
    }
    // Moves to other places are conflicts of their own, and so is the edit of a value that the removal knew.
    let is_edit = |it: &TreeConflict<S>| it.node == conflict.node && it.kind == TreeConflictKind::EditedInRemoved;
    let includes_values = !tree.conflicts().iter().any(is_edit);
    let mut dots = CausalContext::new();
    for id in conflict.descendants.iter().map(|(id, _)| *id).chain([conflict.node]) {
        let (Some(node), Some(location)) = (tree.nodes.get(&id), tree.index().location(id)) else { continue };
        for (dot, _) in node.placements.iter().filter(|(_, it)| it.to.is_same_place(location)) {
            dots.insert(dot.clone());
        }
        // A node at a fallback has no placement there, but it has a veto, which shows that the dismissal has seen it.
        dots.union(&DotStore::dots(&node.vetoes));
        if includes_values {
            dots.union(&node.value.dots());
        }
    }
    dots
}
