//! Compares the [Merkle trees](crate::merkle_tree) of replicas with equal clocks. The coordinator asks the
//! other owners, and descends the [`HashTree`](crate::HashTree) where they differ. Each question follows its deltas, so the
//! receiver has the same clock even under steady writes. Keys that are written before the answer arrives are left out.
//!
//! A difference is repaired only after [`MISMATCHES_TO_REPAIR`] sightings,
//! because owners delete counter resets at different times. Checksums differ by the XOR of the
//! differing keys, so writes to other keys in between do not change the difference.
//!
//! The repair rewrites the values that only one side has, under new dots.

use std::collections::BTreeSet;

use crate::core::Action;
use crate::core::anti_entropy::AntiEntropy;
use crate::core::local::turn_state::TurnState;
use crate::error::StoreError;
use crate::id::{NodeId, PartitionId};
use crate::merkle_tree::{FANOUT, HashTree};
use crate::message::{Compared, Comparison, KeyState, Message};
use crate::operation::ByteString;
use crate::partition::{NO_TICKET, Partition};
use crate::vector_clock::Context;

/// The number of times that a difference must be seen before it is repaired.
const MISMATCHES_TO_REPAIR: u32 = 3;
/// The most tree nodes, leaves or keys that one step examines.
const ITEMS_PER_STEP: usize = 16;

impl AntiEntropy<'_> {
    /// Triggers a new comparison after damage was found, or may have occurred while the node was down. Notifies the
    /// coordinator, unless that is this node.
    pub(super) fn request_verification(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let Some(view) = self.local.view.clone() else { return };
        let Some(copy) = self.local.partitions.get_mut(partition) else { return };
        match (view.coordinator(partition), copy.tree().map(HashTree::root)) {
            (Some(to), Some(root)) if to != self.local.me.node => {
                let comparison = Comparison { clock: copy.clock().clone(), what: Compared::Root(root, NO_TICKET) };
                turn.out.push(Action::Send(to, Message::Verify(partition, Box::new(comparison))));
            }
            _ => view.replicas(partition).serving.iter().for_each(|node| copy.forget_comparison(*node)),
        }
    }

    /// Asks the other owners for their checksums, if this node is the coordinator and no owner lags.
    pub(in crate::core) fn verify(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let copy = self.local.partitions.get(partition);
        if copy.is_some_and(|copy| !copy.damage.unreadable_paths.is_empty() && copy.agrees_with_any()) {
            self.local.transact_or_warn(turn, partition, |p, txn| p.drop_damaged(txn));
        }
        if !self.may_verify(partition) {
            return;
        }
        let Some(view) = self.local.view.clone() else { return };
        let me = self.local.me.node;
        for node in view.replicas(partition).serving.iter().filter(|node| **node != me && view.alive.contains(node)) {
            let ticket = self.local.new_ticket();
            let Some(copy) = self.local.partitions.get_mut(partition) else { return };
            if let Some(root) =
                copy.start_verifying(*node, turn.now.mono_ms, self.local.settings.verify_every_ms, ticket)
            {
                self.send_comparison(turn, partition, *node, Compared::Root(root, ticket));
            }
        }
    }

    /// Returns whether this node is the coordinator, all members are reachable, only owners hold data, and their clocks
    /// differ from its own only by recent writes.
    fn may_verify(&self, partition: PartitionId) -> bool {
        let Some(view) = &self.local.view else { return false };
        let Some(copy) = self.local.partitions.get(partition) else { return false };
        let replicas = view.replicas(partition);
        let has_clock = |node: &NodeId| {
            *node == self.local.me.node
                || copy.peers.get(node).is_some_and(|peer| {
                    peer.clock == *copy.clock()
                        || (copy.clock().covers(&peer.clock) && peer.clock.covers(&copy.overdue_dots()))
                })
        };
        // An unreachable node may know of a removal that no other node has.
        let is_everyone_reachable = view.members.current().all(|(node, _)| view.alive.contains(node));
        if !is_everyone_reachable || view.coordinator(partition) != Some(self.local.me.node) {
            return false;
        }
        let has_fixed_owners = replicas.filling.is_empty() && replicas.former.is_empty();
        let has_hinted_writes = copy.stand_ins_with_data().next().is_some();
        if !has_fixed_owners || has_hinted_writes {
            return false;
        }
        let can_write = self.local.can_be_read_now(partition) && self.local.can_mint(partition);
        can_write && replicas.serving.iter().all(has_clock)
    }

    pub(in crate::core) fn on_verify(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        comparison: Comparison,
    ) {
        let is_coordinator =
            self.local.view.as_ref().is_some_and(|view| view.coordinator(partition) == Some(self.local.me.node));
        let Some(copy) = self.local.partitions.get_mut(partition) else { return };
        let is_comparable = match comparison.what.is_question() {
            true => *copy.clock() == comparison.clock,
            false => copy.clock().covers(&comparison.clock),
        };
        if !is_comparable || copy.tree().is_none() {
            return; // one side has changed; a later round compares again
        }
        let reply = match comparison.what {
            Compared::Root(root, _) if is_coordinator => {
                if copy.tree().is_some_and(|tree| tree.root() != root) {
                    copy.forget_comparison(from);
                }
                None
            }
            Compared::Root(root, ticket) => copy.compare_root(from, root).map(|tree| match tree.root() == root {
                true => Compared::Same(root, ticket),
                false => Compared::Nodes(tree.nodes(), ticket),
            }),
            Compared::Same(root, ticket) => {
                copy.record_match(from, comparison.clock, root, ticket);
                None
            }
            Compared::Nodes(node_digests, ticket) => {
                copy.record_mismatch(from, &node_digests, ticket);
                let suspected = copy.differing_tree_nodes(from, MISMATCHES_TO_REPAIR);
                // Descend only into differences that have persisted.
                match copy.tree() {
                    Some(tree) if !suspected.is_empty() => {
                        let differing = suspected.into_iter().take(ITEMS_PER_STEP);
                        let leaves = differing.map(|node| (node as u16, tree.leaves_of(node).to_vec()));
                        Some(Compared::Leaves(leaves.collect()))
                    }
                    _ => None,
                }
            }
            Compared::Leaves(nodes) => {
                let leaves = differing_leaves(copy, &nodes);
                let digests = self.local.transact_or_warn(turn, partition, |p, txn| {
                    leaves.into_iter().map(|leaf| Ok((leaf, digest_list(p.digests_of(txn, leaf.into())?)))).collect()
                });
                digests.map(Compared::Digests)
            }
            Compared::Digests(leaves) => return self.on_digests(turn, from, partition, &comparison.clock, leaves),
            Compared::Want(keys) => {
                let limit = self.local.settings.answer_bytes;
                let states =
                    self.local.transact_or_warn(turn, partition, |p, txn| read_whole_keys(p, txn, &keys, limit));
                states.map(Compared::States)
            }
            Compared::States(mut states) => {
                let Some(changed) = self.keys_changed_since(turn, partition, &comparison.clock) else { return };
                states.retain(|state| !changed.contains(&state.key.0));
                if !states.is_empty() {
                    self.repair_keys(turn, from, partition, states);
                }
                None
            }
        };
        if let Some(what) = reply {
            self.send_comparison(turn, partition, from, what);
        }
    }

    fn send_comparison(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, to: NodeId, what: Compared) {
        let Some(clock) = self.local.clock(partition).cloned() else { return };
        self.replication.bundles.send_before(partition, turn.out);
        turn.out.push(Action::Send(to, Message::Verify(partition, Box::new(Comparison { clock, what }))));
    }

    /// Returns the keys that have changed here since this clock, if the log can tell.
    fn keys_changed_since(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        clock: &Context,
    ) -> Option<BTreeSet<Vec<u8>>> {
        let touched =
            self.local.transact_or_warn(turn, partition, |copy, txn| copy.touched_by(txn, &copy.clock().minus(clock)));
        Some(touched??.into_keys().collect())
    }

    /// Handles another owner's key digests for differing leaves: requests the keys that differ, and repairs those that
    /// it lacks.
    fn on_digests(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        clock: &Context,
        mut leaves: Vec<(u16, Vec<(ByteString, u64)>)>,
    ) {
        let Some(copy) = self.local.partitions.get(partition) else { return };
        if !self.may_verify(partition) || copy.differing_tree_nodes(from, MISMATCHES_TO_REPAIR).is_empty() {
            return;
        }
        leaves.truncate(ITEMS_PER_STEP);
        let own = self.local.transact_or_warn(turn, partition, |p, txn| {
            leaves.iter().map(|(leaf, _)| p.digests_of(txn, (*leaf).into())).collect::<Result<Vec<_>, StoreError>>()
        });
        let (mut wanted, mut absent) = (Vec::new(), Vec::new());
        for (own, (_, theirs)) in own.into_iter().flatten().zip(&leaves) {
            wanted.extend(
                theirs.iter().filter(|(key, digest)| own.get(&key.0) != Some(digest)).map(|(key, _)| key.clone()),
            );
            let known: BTreeSet<&Vec<u8>> = theirs.iter().map(|(key, _)| &key.0).collect();
            absent.extend(own.into_keys().filter(|key| !known.contains(key)));
        }
        let Some(changed) = self.keys_changed_since(turn, partition, clock) else { return };
        wanted.retain(|key| !changed.contains(&key.0));
        absent.retain(|key| !changed.contains(key));
        wanted.truncate(ITEMS_PER_STEP);
        if !wanted.is_empty() {
            self.send_comparison(turn, partition, from, Compared::Want(wanted));
        } else if !absent.is_empty() {
            let empty_state = |key: Vec<u8>| KeyState {
                key: ByteString(key),
                residual: crate::Residual::default(),
                cells: Vec::new(),
                whole: true,
                events: Vec::new(),
            };
            let states = absent.into_iter().take(ITEMS_PER_STEP).map(empty_state).collect();
            self.repair_keys(turn, from, partition, states);
        }
    }

    /// Rewrites the values that only one of two replicas with equal clocks has.
    fn repair_keys(&mut self, turn: &mut TurnState<'_>, from: NodeId, partition: PartitionId, states: Vec<KeyState>) {
        let Some(copy) = self.local.partitions.get(partition) else { return };
        if !self.may_verify(partition) || copy.differing_tree_nodes(from, MISMATCHES_TO_REPAIR).is_empty() {
            return;
        }
        let repaired = self.local.transact_or_warn(turn, partition, |p, txn| {
            let mut changes = Vec::new();
            let mut joined = crate::partition::Merged::default();
            for state in &states {
                let (more, merged) = p.reconcile(txn, state)?;
                changes.extend(more);
                joined.add(merged);
            }
            Ok((changes, joined))
        });
        let Some((changes, joined)) = repaired else { return };
        let names: Vec<String> =
            states.iter().map(|state| format!("{:?}", String::from_utf8_lossy(&state.key.0))).collect();
        turn.out.push(Action::Alarm(format!(
            "partition {partition}: this node and {from} have the same clock but differ in keys {}; {} values were rewritten",
            names.join(", "),
            changes.len()
        )));
        turn.report_merges(from, joined);
        self.replication.send_unacknowledged(self.local, turn, partition, &changes);
    }
}

fn digest_list(digests: std::collections::BTreeMap<Vec<u8>, u64>) -> Vec<(ByteString, u64)> {
    digests.into_iter().map(|(key, digest)| (ByteString(key), digest)).collect()
}

fn differing_leaves(copy: &Partition, nodes: &[(u16, Vec<u64>)]) -> Vec<u16> {
    let Some(tree) = copy.tree() else { return Vec::new() };
    let differing = nodes.iter().flat_map(|(node, digests)| {
        let own = tree.leaves_of(usize::from(*node));
        let leaves = (0..own.len()).filter(|leaf| digests.get(*leaf) != own.get(*leaf));
        leaves.map(move |leaf| node * FANOUT as u16 + leaf as u16)
    });
    differing.take(ITEMS_PER_STEP).collect()
}

fn read_whole_keys(
    copy: &Partition,
    txn: &crate::store::Txn<'_>,
    keys: &[ByteString],
    limit_bytes: usize,
) -> Result<Vec<KeyState>, StoreError> {
    let mut states = Vec::new();
    let mut bytes = 0;
    for key in keys.iter().take(ITEMS_PER_STEP) {
        let state = copy.whole_key(txn, &key.0)?;
        bytes +=
            state.cells.iter().map(|(id, cell)| 64 + id.name.len() + crate::pack::key::size_of(cell)).sum::<usize>();
        if bytes > limit_bytes && !states.is_empty() {
            break;
        }
        states.push(state);
    }
    Ok(states)
}
