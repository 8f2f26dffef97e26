//! Verification: compares the checksums of replicas with equal clocks, and drives the scrub. The coordinator asks the
//! other owners, and descends the [`HashTree`](crate::HashTree) where they differ. Each question follows its deltas, so the
//! receiver has the same clock even under steady writes. Keys that are written before the answer arrives are left out.
//!
//! A difference is repaired only after [`MISMATCHES_TO_REPAIR`] sightings,
//! because owners delete counter resets at different times. Checksums differ by the XOR of the
//! differing keys, so writes to other keys in between do not change the difference.
//!
//! The repair rewrites the values that only one side has, under new dots.

use std::collections::BTreeSet;

use crate::context::Context;
use crate::core::{Action, Core, TurnState};
use crate::error::StoreError;
use crate::hash_tree::{FANOUT, HashTree};
use crate::id::{NodeId, PARTITIONS, PartitionId};
use crate::message::{Compared, Comparison, KeyState, Message};
use crate::operation::ByteString;
use crate::partition::{Changed, NO_TICKET, Partition, ScrubReport, Watcher};

/// The number of times that a difference must be seen before it is repaired.
const MISMATCHES_TO_REPAIR: u32 = 3;
/// The most tree nodes, leaves or keys that one step examines.
const ITEMS_PER_STEP: usize = 16;

/// The progress of the scrub.
#[derive(Debug, Default)]
pub(super) struct ScrubProgress {
    /// The partition being read.
    next_partition: u16,
    /// The end of the pause after a complete scrub.
    paused_until_ms: Option<u64>,
    /// Partitions that could not be read, so that each is reported once.
    unreadable_partitions: BTreeSet<PartitionId>,
}

impl ScrubProgress {
    /// Returns the partition being read, or `None` between scrubs.
    pub(super) fn current_partition(&self) -> Option<u16> {
        self.paused_until_ms.is_none().then_some(self.next_partition)
    }
}

impl Core {
    /// Returns the number of keys that the scrub has yet to read. Their size is not known before its first pass.
    #[must_use]
    pub fn unscrubbed_keys(&self) -> u64 {
        let Some(current) = self.scrub.current_partition() else { return 0 };
        let unfinished = self.partitions.iter().filter(|local| local.id.number() >= current);
        unfinished.map(|local| local.live_keys().saturating_sub(local.scrubbed_keys())).sum()
    }

    /// Continues the scrub within the budget of one tick.
    pub(super) fn scrub(&mut self, turn: &mut TurnState<'_>, changed: Changed) {
        let now_ms = turn.now.mono_ms;
        let mut budget_bytes = (self.settings.scrub_bytes_per_s / 10).max(1) as usize;
        if self.scrub.paused_until_ms.is_some_and(|until_ms| now_ms < until_ms) {
            return self.scrub_unread(turn, changed, budget_bytes);
        }
        if self.scrub.paused_until_ms.is_some() {
            self.scrub = ScrubProgress::default();
        }
        while budget_bytes > 0 && self.scrub.next_partition < PARTITIONS {
            let partition =
                PartitionId::new(self.scrub.next_partition).filter(|partition| self.has_partition(*partition));
            let is_done = partition.is_none_or(|partition| self.scrub_one(turn, partition, &mut budget_bytes));
            self.scrub.next_partition += u16::from(is_done);
        }
        if self.scrub.next_partition == PARTITIONS {
            self.scrub.paused_until_ms = Some(now_ms.saturating_add(self.settings.scrub_every_ms));
            // Partitions may have been acquired behind the scrub.
            self.partitions.revisit_all(Watcher::Tick);
        }
    }

    /// Scrubs partitions acquired since the last scrub. Until then their size and checksums are unknown.
    fn scrub_unread(&mut self, turn: &mut TurnState<'_>, changed: Changed, mut budget_bytes: usize) {
        let is_unread = |local: &Partition| {
            let is_known = local.bytes().is_some() || self.scrub.unreadable_partitions.contains(&local.id);
            !is_known && local.is_whole() && self.is_replica(local.id)
        };
        let unread = changed.filter(|partition| self.partitions.get(*partition).is_some_and(is_unread));
        for partition in unread.collect::<Vec<_>>() {
            self.partitions.revisit(Watcher::Tick, partition);
            while budget_bytes > 0 {
                if self.scrub_one(turn, partition, &mut budget_bytes) {
                    let is_read = self.partitions.get(partition).is_none_or(|it| it.bytes().is_some());
                    if !is_read {
                        self.scrub.unreadable_partitions.insert(partition);
                    }
                    break;
                }
            }
        }
    }

    /// Continues the scrub of one partition, and returns whether it is done.
    fn scrub_one(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, budget_bytes: &mut usize) -> bool {
        if self.jobs.is_busy(partition) {
            *budget_bytes = 0;
            return false;
        }
        let max_cells = self.record_budget(turn, partition).unwrap_or(u64::MAX);
        let Some(found) = self.transact_or_warn(turn, partition, |p, txn| p.scrub(txn, *budget_bytes, max_cells))
        else {
            return true; // unreadable, and already reported
        };
        *budget_bytes = if found.is_at_large_key { 0 } else { budget_bytes.saturating_sub(found.scanned_bytes) };
        if found.is_at_large_key {
            self.start_job(
                partition,
                (),
                |(), p, txn| Ok(p.scrub_next_key(txn)?),
                move |core, turn, (), found| match found {
                    Some(Ok(found)) => core.report_scrub(turn, partition, &found),
                    // The job would fail again, so go on as after any unreadable partition.
                    Some(Err(why)) => {
                        turn.out.push(Action::Alarm(format!("partition {partition}: {why:?}")));
                        core.scrub.unreadable_partitions.insert(partition);
                        core.scrub.next_partition += u16::from(core.scrub.next_partition == partition.number());
                    }
                    None => {}
                },
            );
        }
        self.report_scrub(turn, partition, &found);
        found.is_done
    }

    fn report_scrub(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, found: &ScrubReport) {
        if found.is_first_pass || !found.damage.is_empty() {
            self.request_verification(turn, partition);
        }
        turn.out.extend(found.damage.iter().map(|damage| Action::Alarm(format!("partition {partition}: {damage}"))));
    }

    /// Begins a scrub now, if none is under way.
    pub(super) fn start_scrub(&mut self) {
        if self.scrub.paused_until_ms.is_some() {
            self.scrub = ScrubProgress::default();
        }
    }

    /// Triggers a new comparison after damage was found, or may have occurred while the node was down. Notifies the
    /// coordinator, unless that is this node.
    fn request_verification(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let Some(view) = self.view.clone() else { return };
        let Some(local) = self.partitions.get_mut(partition) else { return };
        match (view.coordinator(partition), local.tree().map(HashTree::root)) {
            (Some(to), Some(root)) if to != self.me.node => {
                let comparison = Comparison { clock: local.clock().clone(), what: Compared::Root(root, NO_TICKET) };
                turn.out.push(Action::Send(to, Message::Verify(partition, Box::new(comparison))));
            }
            _ => view.replicas(partition).serving.iter().for_each(|node| local.forget_comparison(*node)),
        }
    }

    /// Asks the other owners for their checksums, if this node is the coordinator and no owner lags.
    pub(super) fn verify(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let local = self.partitions.get(partition);
        if local.is_some_and(|local| !local.damage.unreadable_paths.is_empty() && local.agrees_with_any()) {
            self.transact_or_warn(turn, partition, |p, txn| p.drop_damaged(txn));
        }
        if !self.may_verify(partition) {
            return;
        }
        let Some(view) = self.view.clone() else { return };
        let me = self.me.node;
        for node in view.replicas(partition).serving.iter().filter(|node| **node != me && view.alive.contains(node)) {
            let ticket = self.new_ticket();
            let Some(local) = self.partitions.get_mut(partition) else { return };
            if let Some(root) = local.start_verifying(*node, turn.now.mono_ms, self.settings.verify_every_ms, ticket) {
                self.send_comparison(turn, partition, *node, Compared::Root(root, ticket));
            }
        }
    }

    /// Returns whether this node is the coordinator, all members are reachable, only owners hold data, and their clocks
    /// differ from its own only by recent writes.
    fn may_verify(&self, partition: PartitionId) -> bool {
        let Some(view) = &self.view else { return false };
        let Some(local) = self.partitions.get(partition) else { return false };
        let replicas = view.replicas(partition);
        let has_clock = |node: &NodeId| {
            *node == self.me.node
                || local.peers.get(node).is_some_and(|peer| {
                    peer.clock == *local.clock()
                        || (local.clock().covers(&peer.clock) && peer.clock.covers(&local.overdue_dots()))
                })
        };
        // An unreachable node may know of a removal that no other node has.
        view.members.current().all(|(node, _)| view.alive.contains(node))
            && view.coordinator(partition) == Some(self.me.node)
            && replicas.filling.is_empty()
            && replicas.former.is_empty()
            && replicas.serving.iter().all(has_clock)
            && local.stand_ins_with_data().next().is_none()
            && self.can_be_read_now(partition)
            && !self.needs_incarnation
    }

    pub(super) fn on_verify(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        comparison: Comparison,
    ) {
        let is_coordinator = self.view.as_ref().is_some_and(|view| view.coordinator(partition) == Some(self.me.node));
        let Some(local) = self.partitions.get_mut(partition) else { return };
        let is_comparable = match comparison.what.is_question() {
            true => *local.clock() == comparison.clock,
            false => local.clock().covers(&comparison.clock),
        };
        if !is_comparable || local.tree().is_none() {
            return; // one side has changed; a later round compares again
        }
        let reply = match comparison.what {
            Compared::Root(root, _) if is_coordinator => {
                if local.tree().is_some_and(|tree| tree.root() != root) {
                    local.forget_comparison(from);
                }
                None
            }
            Compared::Root(root, ticket) => local.compare_root(from, root).map(|tree| match tree.root() == root {
                true => Compared::Same(root, ticket),
                false => Compared::Nodes(tree.nodes(), ticket),
            }),
            Compared::Same(root, ticket) => {
                local.record_match(from, comparison.clock, root, ticket);
                None
            }
            Compared::Nodes(node_digests, ticket) => {
                local.record_mismatch(from, &node_digests, ticket);
                let suspected = local.differing_tree_nodes(from, MISMATCHES_TO_REPAIR);
                // Descend only into differences that have persisted.
                local.tree().filter(|_| !suspected.is_empty()).map(|tree| {
                    let differing = suspected.into_iter().take(ITEMS_PER_STEP);
                    Compared::Leaves(differing.map(|node| (node as u16, tree.leaves_of(node).to_vec())).collect())
                })
            }
            Compared::Leaves(nodes) => {
                let leaves = differing_leaves(local, &nodes);
                let digests = self.transact_or_warn(turn, partition, |p, txn| {
                    leaves.into_iter().map(|leaf| Ok((leaf, digest_list(p.digests_of(txn, leaf.into())?)))).collect()
                });
                digests.map(Compared::Digests)
            }
            Compared::Digests(leaves) => return self.on_digests(turn, from, partition, &comparison.clock, leaves),
            Compared::Want(keys) => {
                let limit = self.settings.answer_bytes;
                let states = self.transact_or_warn(turn, partition, |p, txn| read_whole_keys(p, txn, &keys, limit));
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
        let Some(clock) = self.clock(partition).cloned() else { return };
        self.bundles.send_before(partition, turn.out);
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
            self.transact_or_warn(turn, partition, |local, txn| local.touched_by(txn, &local.clock().minus(clock)));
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
        let Some(local) = self.partitions.get(partition) else { return };
        if !self.may_verify(partition) || local.differing_tree_nodes(from, MISMATCHES_TO_REPAIR).is_empty() {
            return;
        }
        leaves.truncate(ITEMS_PER_STEP);
        let own = self.transact_or_warn(turn, partition, |p, txn| {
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
        let Some(local) = self.partitions.get(partition) else { return };
        if !self.may_verify(partition) || local.differing_tree_nodes(from, MISMATCHES_TO_REPAIR).is_empty() {
            return;
        }
        let repaired = self.transact_or_warn(turn, partition, |p, txn| {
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
        self.report_merges(turn, from, joined);
        self.send_unacknowledged(turn, partition, &changes);
    }
}

fn digest_list(digests: std::collections::BTreeMap<Vec<u8>, u64>) -> Vec<(ByteString, u64)> {
    digests.into_iter().map(|(key, digest)| (ByteString(key), digest)).collect()
}

fn differing_leaves(local: &Partition, nodes: &[(u16, Vec<u64>)]) -> Vec<u16> {
    let Some(tree) = local.tree() else { return Vec::new() };
    let differing = nodes.iter().flat_map(|(node, digests)| {
        let own = tree.leaves_of(usize::from(*node));
        let leaves = (0..own.len()).filter(|leaf| digests.get(*leaf) != own.get(*leaf));
        leaves.map(move |leaf| node * FANOUT as u16 + leaf as u16)
    });
    differing.take(ITEMS_PER_STEP).collect()
}

fn read_whole_keys(
    local: &Partition,
    txn: &crate::store::Txn<'_>,
    keys: &[ByteString],
    limit_bytes: usize,
) -> Result<Vec<KeyState>, StoreError> {
    let mut states = Vec::new();
    let mut bytes = 0;
    for key in keys.iter().take(ITEMS_PER_STEP) {
        let state = local.whole_key(txn, &key.0)?;
        bytes +=
            state.cells.iter().map(|(id, cell)| 64 + id.name.len() + crate::pack::key::size_of(cell)).sum::<usize>();
        if bytes > limit_bytes && !states.is_empty() {
            break;
        }
        states.push(state);
    }
    Ok(states)
}
