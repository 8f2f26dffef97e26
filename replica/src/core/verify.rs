//! Verification: compares the checksums of replicas with equal clocks, and drives the scrub. The coordinator asks the
//! other owners while the partition is idle, and descends the [`HashTree`](crate::HashTree) where they differ.
//!
//! A difference is repaired only after it was seen [`SUSPICIONS`] times, each time under a clock that all owners share,
//! because read repair can be ahead of the clock while an event is in flight. Checksums differ by the XOR of the
//! differing keys, so writes to other keys in between do not change the difference.

use std::collections::BTreeSet;

use crate::core::{Action, Core, Step};
use crate::error::StoreError;
use crate::hash_tree::{FANOUT, HashTree};
use crate::id::{NodeId, PARTITIONS, PartitionId};
use crate::message::{Compared, Comparison, KeyState, Message, Ticket};
use crate::operation::ByteString;
use crate::partition::{NO_QUESTION, Partition, Scrubbed};
use crate::quorum::AckLevel;

/// The number of times that a difference must be seen before it is repaired.
const SUSPICIONS: u32 = 3;
/// The most tree nodes, leaves or keys that one step examines.
const AT_ONCE: usize = 16;

/// The progress of the scrub.
#[derive(Debug, Default)]
pub(super) struct Scrubbing {
    /// The partition being read.
    at: u16,
    /// The end of the pause after a complete scrub.
    rests_until_ms: Option<u64>,
    /// Partitions that could not be read, so that each is reported once.
    given_up: BTreeSet<PartitionId>,
}

impl Scrubbing {
    /// Returns the partition being read, or `None` between scrubs.
    pub(super) fn at(&self) -> Option<u16> {
        self.rests_until_ms.is_none().then_some(self.at)
    }
}

impl Core {
    /// Continues the scrub within the budget of one tick.
    pub(super) fn scrub(&mut self, step: &mut Step<'_>) {
        let now_ms = step.now.mono_ms;
        let mut left = (self.settings.scrub_bytes_per_s / 10).max(1) as usize;
        if self.scrubbing.rests_until_ms.is_some_and(|until_ms| now_ms < until_ms) {
            return self.scrub_unread(step, left);
        }
        if self.scrubbing.rests_until_ms.is_some() {
            self.scrubbing = Scrubbing::default();
        }
        while left > 0 && self.scrubbing.at < PARTITIONS {
            let partition = PartitionId::new(self.scrubbing.at).filter(|partition| self.has(*partition));
            let is_done = partition.is_none_or(|partition| self.scrub_one(step, partition, &mut left));
            self.scrubbing.at += u16::from(is_done);
        }
        if self.scrubbing.at == PARTITIONS {
            self.scrubbing.rests_until_ms = Some(now_ms.saturating_add(self.settings.scrub_every_ms));
        }
    }

    /// Scrubs partitions acquired since the last scrub. Until then their size and checksums are unknown.
    fn scrub_unread(&mut self, step: &mut Step<'_>, mut left: usize) {
        let is_unread = |slot: &Partition| {
            let is_known = slot.bytes().is_some() || self.scrubbing.given_up.contains(&slot.id);
            !is_known && !slot.is_filling() && self.is_replica(slot.id)
        };
        let unread = self.partitions.iter().flatten().filter(|slot| is_unread(slot)).map(|slot| slot.id);
        for partition in unread.collect::<Vec<_>>() {
            while left > 0 {
                if self.scrub_one(step, partition, &mut left) {
                    let is_read =
                        self.partitions[usize::from(partition.number())].iter().all(|it| it.bytes().is_some());
                    if !is_read {
                        self.scrubbing.given_up.insert(partition);
                    }
                    break;
                }
            }
        }
    }

    /// Continues the scrub of one partition, and returns whether it is done.
    fn scrub_one(&mut self, step: &mut Step<'_>, partition: PartitionId, left: &mut usize) -> bool {
        if self.jobs.has(partition) {
            *left = 0;
            return false;
        }
        let most_cells = self.budget(step, partition).unwrap_or(u64::MAX);
        let Some(found) = self.quietly(step, partition, |p, txn| p.scrub(txn, *left, most_cells)) else {
            return true; // unreadable, and already reported
        };
        *left = if found.is_at_large_key { 0 } else { left.saturating_sub(found.bytes) };
        if found.is_at_large_key {
            self.start_job(
                partition,
                (),
                |(), p, txn| Ok(p.scrub_next_key(txn)?),
                move |core, step, (), found| match found {
                    Some(Ok(found)) => core.report_scrub(step, partition, &found),
                    // The job would fail again, so go on as after any unreadable partition.
                    Some(Err(why)) => {
                        step.out.push(Action::Alarm(format!("partition {partition}: {why:?}")));
                        core.scrubbing.given_up.insert(partition);
                        core.scrubbing.at += u16::from(core.scrubbing.at == partition.number());
                    }
                    None => {}
                },
            );
        }
        self.report_scrub(step, partition, &found);
        found.is_done
    }

    fn report_scrub(&mut self, step: &mut Step<'_>, partition: PartitionId, found: &Scrubbed) {
        if found.is_first || !found.damage.is_empty() {
            self.doubt(step, partition);
        }
        step.out.extend(found.damage.iter().map(|damage| Action::Alarm(format!("partition {partition}: {damage}"))));
    }

    /// Begins a scrub now, if none is under way.
    pub(super) fn scrub_now(&mut self) {
        if self.scrubbing.rests_until_ms.is_some() {
            self.scrubbing = Scrubbing::default();
        }
    }

    /// Triggers a new comparison after damage was found, or may have occurred while the node was down. Notifies the
    /// coordinator, unless that is this node.
    fn doubt(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let Some(view) = self.view.clone() else { return };
        let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        match (view.coordinator(partition), slot.tree().map(HashTree::root)) {
            (Some(to), Some(root)) if to != self.me.node => {
                let comparison = Comparison { clock: slot.clock().clone(), what: Compared::Root(root, NO_QUESTION) };
                step.out.push(Action::Send(to, Message::Verify(partition, Box::new(comparison))));
            }
            _ => view.replicas(partition).serving.iter().for_each(|node| slot.is_in_doubt(*node)),
        }
    }

    /// Asks the other owners for their checksums, if this node is the coordinator and all clocks are equal.
    pub(super) fn verify(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let slot = self.partitions[usize::from(partition.number())].as_ref();
        if slot.is_some_and(|slot| !slot.unreadable.is_empty() && slot.agrees_with_any()) {
            self.quietly(step, partition, |p, txn| p.drop_unreadable(txn));
        }
        if !self.may_verify(partition) {
            return;
        }
        let Some(view) = self.view.clone() else { return };
        let me = self.me.node;
        for node in view.replicas(partition).serving.iter().filter(|node| **node != me && view.alive.contains(node)) {
            let ticket = self.ticket();
            let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() else { return };
            if let Some(root) = slot.should_verify(*node, step.now.mono_ms, self.settings.verify_every_ms, ticket) {
                let comparison = Comparison { clock: slot.clock().clone(), what: Compared::Root(root, ticket) };
                step.out.push(Action::Send(*node, Message::Verify(partition, Box::new(comparison))));
            }
        }
    }

    /// Returns whether this node is the coordinator, all members are reachable, only owners hold data, and their clocks
    /// are equal.
    fn may_verify(&self, partition: PartitionId) -> bool {
        let Some(view) = &self.view else { return false };
        let Some(slot) = self.partitions[usize::from(partition.number())].as_ref() else { return false };
        let replicas = view.replicas(partition);
        let has_clock = |node: &NodeId| {
            *node == self.me.node || slot.peers.get(node).is_some_and(|peer| peer.clock == *slot.clock())
        };
        // An unreachable node may know of a removal that no other node has.
        view.members.current().all(|(node, _)| view.alive.contains(node))
            && view.coordinator(partition) == Some(self.me.node)
            && replicas.filling.is_empty()
            && replicas.former.is_empty()
            && replicas.serving.iter().all(has_clock)
            && slot.stand_ins_with_data().next().is_none()
            && self.can_be_read(partition)
            && !self.amnesia
    }

    pub(super) fn on_verify(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        partition: PartitionId,
        comparison: Comparison,
    ) {
        let asks = self.view.as_ref().is_some_and(|view| view.coordinator(partition) == Some(self.me.node));
        let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        if *slot.clock() != comparison.clock || slot.tree().is_none() {
            return; // one side has changed; a later round compares again
        }
        let reply = match comparison.what {
            Compared::Root(root, _) if asks => {
                if slot.tree().is_some_and(|tree| tree.root() != root) {
                    slot.is_in_doubt(from);
                }
                None
            }
            Compared::Root(root, ticket) => slot.agrees(from, root).map(|tree| match tree.root() == root {
                true => Compared::Same(root, ticket),
                false => Compared::Nodes(tree.nodes(), ticket),
            }),
            Compared::Same(root, ticket) => {
                slot.is_verified(from, root, ticket);
                None
            }
            Compared::Nodes(sums, ticket) => {
                slot.suspect(from, &sums, ticket);
                let suspected = slot.suspected(from, SUSPICIONS);
                // A difference is followed only when it has been there for a while.
                slot.tree().filter(|_| !suspected.is_empty()).map(|tree| {
                    let differing = suspected.into_iter().take(AT_ONCE);
                    Compared::Leaves(differing.map(|node| (node as u16, tree.leaves_of(node).to_vec())).collect())
                })
            }
            Compared::Leaves(nodes) => {
                let leaves = differing_leaves(slot, &nodes);
                let digests = self.quietly(step, partition, |p, txn| {
                    leaves.into_iter().map(|leaf| Ok((leaf, list(p.digests_of(txn, leaf.into())?)))).collect()
                });
                digests.map(Compared::Digests)
            }
            Compared::Digests(leaves) => return self.on_digests(step, from, partition, leaves),
            Compared::Want(keys) => {
                let limit = self.settings.answer_bytes;
                let states = self.quietly(step, partition, |p, txn| whole_keys(p, txn, &keys, limit));
                states.map(Compared::States)
            }
            Compared::States(states) => return self.heal(step, from, partition, states),
        };
        if let Some(what) = reply {
            let Some(slot) = self.partitions[usize::from(partition.number())].as_mut() else { return };
            let comparison = Comparison { clock: slot.clock().clone(), what };
            step.out.push(Action::Send(from, Message::Verify(partition, Box::new(comparison))));
        }
    }

    /// Handles another owner's key digests for differing leaves: requests the keys that differ, and repairs those that
    /// it lacks.
    fn on_digests(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        partition: PartitionId,
        mut leaves: Vec<(u16, Vec<(ByteString, u64)>)>,
    ) {
        let Some(slot) = self.partitions[usize::from(partition.number())].as_ref() else { return };
        if !self.may_verify(partition) || slot.suspected(from, SUSPICIONS).is_empty() {
            return;
        }
        leaves.truncate(AT_ONCE);
        let own = self.quietly(step, partition, |p, txn| {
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
        wanted.truncate(AT_ONCE);
        if !wanted.is_empty() {
            let Some(slot) = self.partitions[usize::from(partition.number())].as_ref() else { return };
            let comparison = Comparison { clock: slot.clock().clone(), what: Compared::Want(wanted) };
            step.out.push(Action::Send(from, Message::Verify(partition, Box::new(comparison))));
        } else if !absent.is_empty() {
            let nothing = |key: Vec<u8>| KeyState {
                key: ByteString(key),
                residual: crate::Residual::default(),
                cells: Vec::new(),
                whole: true,
                events: Vec::new(),
            };
            let states = absent.into_iter().take(AT_ONCE).map(nothing).collect();
            self.heal(step, from, partition, states);
        }
    }

    /// Rewrites the values that only one of two replicas with equal clocks has.
    fn heal(&mut self, step: &mut Step<'_>, from: NodeId, partition: PartitionId, states: Vec<KeyState>) {
        let Some(slot) = self.partitions[usize::from(partition.number())].as_ref() else { return };
        if !self.may_verify(partition) || slot.suspected(from, SUSPICIONS).is_empty() {
            return;
        }
        let healed = self.quietly(step, partition, |p, txn| {
            let mut changes = Vec::new();
            let mut joined = crate::partition::Joined::default();
            for state in &states {
                let (more, merged) = p.heal(txn, state)?;
                changes.extend(more);
                joined.add(merged);
            }
            Ok((changes, joined))
        });
        let Some((changes, joined)) = healed else { return };
        let names: Vec<String> =
            states.iter().map(|state| format!("{:?}", String::from_utf8_lossy(&state.key.0))).collect();
        step.out.push(Action::Alarm(format!(
            "partition {partition}: this node and {from} have the same clock but differ in keys {}; {} values were rewritten",
            names.join(", "),
            changes.len()
        )));
        self.report(step, from, joined);
        let others: Vec<NodeId> = self.view.iter().flat_map(|view| view.replicas(partition).all()).collect();
        for node in others.into_iter().filter(|node| *node != self.me.node && !changes.is_empty()) {
            let delta = Message::Delta(Ticket::NOBODY, partition, AckLevel::Memory, changes.clone());
            step.out.push(Action::Send(node, delta));
        }
    }
}

fn list(digests: std::collections::BTreeMap<Vec<u8>, u64>) -> Vec<(ByteString, u64)> {
    digests.into_iter().map(|(key, digest)| (ByteString(key), digest)).collect()
}

fn differing_leaves(slot: &Partition, nodes: &[(u16, Vec<u64>)]) -> Vec<u16> {
    let Some(tree) = slot.tree() else { return Vec::new() };
    let differing = nodes.iter().flat_map(|(node, sums)| {
        let own = tree.leaves_of(usize::from(*node));
        let leaves = (0..own.len()).filter(|leaf| sums.get(*leaf) != own.get(*leaf));
        leaves.map(move |leaf| node * FANOUT as u16 + leaf as u16)
    });
    differing.take(AT_ONCE).collect()
}

fn whole_keys(
    slot: &Partition,
    txn: &crate::store::Txn<'_>,
    keys: &[ByteString],
    limit_bytes: usize,
) -> Result<Vec<KeyState>, StoreError> {
    let (mut states, mut bytes) = (Vec::new(), 0);
    for key in keys.iter().take(AT_ONCE) {
        let state = slot.whole_key(txn, &key.0)?;
        bytes +=
            state.cells.iter().map(|(id, cell)| 64 + id.name.len() + crate::pack::key::size_of(cell)).sum::<usize>();
        if bytes > limit_bytes && !states.is_empty() {
            break;
        }
        states.push(state);
    }
    Ok(states)
}
