//! Plans the owners of each partition from the nodes' zones and capacities, with as few moves as possible.
//!
//! A plan is a pure function of the previous owners and the roles, so every node computes the same one.
//!
//! - Each partition has `N` distinct owners (all nodes, if there are fewer), in different zones if there are `N`.
//!   With fewer zones, none holds more replicas than it must, and none holds two before each holds one, as far as
//!   fair shares allow.
//! - A node's *fair share* of all replicas is its share of the capacity, as far as zones allow: the nodes of a small
//!   zone may have to hold more, and a node owns a partition at most once. No node owns more than its fair share,
//!   rounded up.
//! - Among these assignments, the plan moves the fewest replicas. It is a minimum-cost flow from partitions through
//!   zones to nodes, where a move costs 1. (Garage's layouts; Dynamo, section 6.2, strategy 3. The flow is computed
//!   by the primal-dual method.)
//! - The partition of slot 0 stays where it is if another can move in its place.
//! - Other ties are broken by hashes. In numeric order the same nodes would be grouped repeatedly, and two failures would
//!   take the majority from twice as many partitions.

mod flow;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::consistent_hashing::rendezvous_score;
use crate::digest::{hash_of, mix};
use crate::id::{NodeId, PARTITIONS, PartitionId};
use flow::Flow;

/// The maximum length of a zone name.
pub const MAX_ZONE_BYTES: usize = 64;
/// The zone of a node that was given none.
pub(crate) const DEFAULT_ZONE: &str = "default";
/// The maximum capacity of a node.
pub const MAX_CAPACITY: u32 = 1_000_000;

/// A node's zone and capacity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// Replicas of a partition go to different zones, if there are enough.
    pub zone: String,
    /// The node's weight relative to other nodes; at least 1.
    pub capacity: u32,
}

impl Default for Role {
    fn default() -> Self {
        Self { zone: DEFAULT_ZONE.to_owned(), capacity: 1 }
    }
}

/// The owners of each partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owners {
    /// Every node that owns any partition, once each and sorted: the table that `owner_indexes` points into.
    nodes: Vec<NodeId>,
    #[serde(rename = "each")]
    replica_count: u8,
    /// Indexes into `nodes`, `replica_count` per partition.
    #[serde(rename = "slots")]
    owner_indexes: Vec<u16>,
}

impl Owners {
    /// Builds the table from a function that returns the same number of owners for each partition.
    #[must_use]
    pub fn from_fn(mut of: impl FnMut(PartitionId) -> Vec<NodeId>) -> Self {
        let all: Vec<Vec<NodeId>> = PartitionId::all().map(&mut of).collect();
        let nodes: Vec<NodeId> = all.iter().flatten().copied().collect::<BTreeSet<_>>().into_iter().collect();
        let replica_count = all.iter().map(Vec::len).min().unwrap_or(0);
        let number = |node: &NodeId| nodes.binary_search(node).expect("every owner is listed") as u16;
        let owner_indexes = all.iter().flat_map(|owners| owners.iter().take(replica_count)).map(number).collect();
        Self { nodes, replica_count: replica_count as u8, owner_indexes }
    }

    /// Returns the owners of a partition in preference order. The order varies by partition, which spreads
    /// coordination.
    #[must_use]
    pub fn of(&self, partition: PartitionId) -> Vec<NodeId> {
        let replica_count = usize::from(self.replica_count);
        let at = usize::from(partition.number());
        let owner_indexes = self.owner_indexes.get(at * replica_count..(at + 1) * replica_count).unwrap_or_default();
        let mut owners: Vec<NodeId> =
            owner_indexes.iter().filter_map(|number| self.nodes.get(usize::from(*number)).copied()).collect();
        owners.sort_by_key(|node| std::cmp::Reverse((rendezvous_score(*node, partition), *node)));
        owners.dedup(); // a table from a peer may contain duplicates
        owners
    }

    /// Returns the number of partitions that each node owns.
    #[must_use]
    pub fn load(&self) -> BTreeMap<NodeId, u32> {
        let mut load: BTreeMap<NodeId, u32> = self.nodes.iter().map(|node| (*node, 0)).collect();
        for number in &self.owner_indexes {
            if let Some(count) = self.nodes.get(usize::from(*number)).and_then(|node| load.get_mut(node)) {
                *count += 1;
            }
        }
        load
    }
}

/// The move of one replica to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The partition.
    pub partition: PartitionId,
    /// The previous owner; `None` if the partition had too few owners.
    pub from: Option<NodeId>,
    /// The new owner.
    pub to: NodeId,
}

/// The result of planning: new owners, moves, load and warnings.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The owners afterwards.
    pub owners: Owners,
    /// The replicas that move.
    pub moves: Vec<Move>,
    /// Each node's fair share, and the number of partitions that it owns afterwards.
    pub load: BTreeMap<NodeId, (f64, u32)>,
    /// Warnings for the operator about unmet constraints and possible data loss.
    pub violations: Vec<String>,
}

/// Plans the owners of all partitions. O(partitions x nodes), times the few distinct lengths of chains of moves.
///
/// ```
/// use std::collections::BTreeMap;
/// use replica::{NodeId, Owners, PARTITIONS, Role, plan};
/// let node = |n: u128| NodeId(uuid::Uuid::from_u128(n));
/// let mut roles: BTreeMap<_, _> = (1..=3).map(|n| (node(n), Role::default())).collect();
/// let three = plan(&roles, 3, &Owners::default());
/// assert!(three.load.values().all(|(_, owned)| *owned == u32::from(PARTITIONS)));
///
/// roles.insert(node(4), Role { zone: "attic".into(), capacity: 2 });
/// let four = plan(&roles, 3, &three.owners);
/// assert_eq!(four.load[&node(4)], (1024.0, 1024));             // it cannot own more than every partition
/// assert_eq!(four.moves.len(), 1024);
/// assert_eq!(four.violations, ["2 zones for 3 replicas: a zone holds up to 2 replicas of a partition"]);
/// ```
#[must_use]
pub fn plan(roles: &BTreeMap<NodeId, Role>, replicas: u8, before: &Owners) -> Plan {
    let nodes: Vec<(NodeId, &Role)> = roles.iter().map(|(node, role)| (*node, role)).collect();
    let zones: Vec<&str> = roles.values().map(|role| role.zone.as_str()).collect::<BTreeSet<_>>().into_iter().collect();
    let copies = usize::from(replicas).min(nodes.len());
    let mut violations = Vec::new();
    if nodes.len() < usize::from(replicas) {
        violations.push(format!("{} nodes for {replicas} replicas: partitions have {copies} owners", nodes.len()));
    }
    if copies == 0 {
        return Plan { owners: Owners::default(), moves: Vec::new(), load: BTreeMap::new(), violations };
    }
    let zone_number = |role: &Role| zones.binary_search(&role.zone.as_str()).expect("every zone is listed");
    let zone_of: Vec<usize> = roles.values().map(zone_number).collect();
    let per_zone = min_per_zone(copies, zones.len(), &zone_of);
    let limits =
        Limits { replica_count: copies, zone_count: zones.len(), max_per_zone: per_zone, zone_index_by_node: zone_of };
    if per_zone > 1 && limits.zone_count > 1 {
        let shortage = format!("{} zones for {copies} replicas", limits.zone_count);
        violations.push(format!("{shortage}: a zone holds up to {per_zone} replicas of a partition"));
    }
    let fair = fair_shares(&nodes, &limits);
    let assigned = assign(&nodes, &limits, &fair, before);
    debug_assert!(assigned.iter().all(|owners| owners.len() == copies), "every partition gets all its owners");
    let owners = Owners::from_fn(|partition| {
        assigned[usize::from(partition.number())].iter().map(|number| nodes[*number].0).collect()
    });
    let moves = moves(before, &owners);
    let owned = owners.load();
    let load = nodes.iter().zip(&fair).map(|((node, _), fair)| (*node, (*fair, owned.get(node).copied().unwrap_or(0))));
    Plan { load: load.collect(), owners, moves, violations }
}

/// The limits within which each partition gets its owners.
struct Limits {
    replica_count: usize,
    zone_count: usize,
    /// The most copies in one zone.
    max_per_zone: usize,
    /// The index of each node's zone, by node index.
    zone_index_by_node: Vec<usize>,
}

/// The least number of replicas of a partition that one zone has to hold.
fn min_per_zone(copies: usize, zones: usize, zone_of: &[usize]) -> usize {
    let size = |zone: usize| zone_of.iter().filter(|of| **of == zone).count();
    let room = |most: usize| (0..zones).map(|zone| size(zone).min(most)).sum::<usize>();
    (1..copies).find(|most| room(*most) >= copies).unwrap_or(copies)
}

/// Shares in proportion to capacity. The excess over a node's or a zone's limit goes to the others.
fn fair_shares(nodes: &[(NodeId, &Role)], limits: &Limits) -> Vec<f64> {
    let Limits { replica_count: copies, zone_count: zones, max_per_zone: per_zone, zone_index_by_node: ref zone_of } =
        *limits;
    let all = f64::from(PARTITIONS);
    let capacity: Vec<f64> = nodes.iter().map(|(_, role)| f64::from(role.capacity.max(1))).collect();
    // The shares at a fill level: proportional to capacity, capped first per node and then per zone.
    let at_level = |level: f64| -> Vec<f64> {
        let filled = |zone: usize, level: f64| -> f64 {
            (0..nodes.len()).filter(|n| zone_of[*n] == zone).map(|n| (capacity[n] * level).min(all)).sum()
        };
        let most = all * per_zone as f64;
        let capped =
            |zone| if filled(zone, level) <= most { level } else { bisect(level, |it| filled(zone, it) <= most) };
        let levels: Vec<f64> = (0..zones).map(capped).collect();
        (0..nodes.len()).map(|n| (capacity[n] * levels[zone_of[n]]).min(all)).collect()
    };
    let wanted = all * copies as f64;
    let level = bisect(wanted, |level| at_level(level).iter().sum::<f64>() <= wanted);
    at_level(level)
}

/// The greatest number up to `most` that satisfies the predicate, to floating-point precision.
fn bisect(most: f64, is_small_enough: impl Fn(f64) -> bool) -> f64 {
    let mut low = 0.0;
    let mut high = most;
    for _ in 0..100 {
        let middle = f64::midpoint(low, high);
        if is_small_enough(middle) { low = middle } else { high = middle }
    }
    if is_small_enough(high) { high } else { low }
}

/// The partition of slot 0, in which a server gathers keys. It may have all of them, so it is the last to move.
pub(crate) fn gathered() -> PartitionId {
    PartitionId::of_slot(0)
}

/// The cost of a second replica in one zone. It exceeds that of all moves, so every zone is used before any is shared.
const SHARED_ZONE_COST: i32 = 16_384;

/// By partition, the numbers of its owners.
fn assign(nodes: &[(NodeId, &Role)], limits: &Limits, fair: &[f64], before: &Owners) -> Vec<Vec<usize>> {
    let Limits { replica_count: copies, zone_count: zones, max_per_zone: per_zone, zone_index_by_node: ref zone_of } =
        *limits;
    let partitions = usize::from(PARTITIONS);
    let source = 0;
    let sink = 1;
    let partition_at = |partition: usize| 2 + partition;
    let zone_at = |partition: usize, zone: usize| 2 + partitions + partition * zones + zone;
    let node_at = |node: usize| 2 + partitions + partitions * zones + node;
    let mut flow = Flow::new(2 + partitions + partitions * zones + nodes.len());
    for (node, share) in fair.iter().enumerate() {
        flow.add_arc(node_at(node), sink, (share - 1e-6).ceil() as u32, 0);
    }
    let seed = nodes.iter().fold(0, |seed, (node, _)| mix(seed ^ hash_of(node.0.as_bytes())));
    let all = Vec::from_iter(PartitionId::all());
    let mut used = vec![0; partitions * nodes.len()];
    for at in shuffled(partitions, seed) {
        let seed = mix(!seed ^ at as u64);
        flow.add_arc(source, partition_at(at), copies as u32, 0);
        for zone in shuffled(zones, seed) {
            flow.add_arc(partition_at(at), zone_at(at, zone), 1, 0);
            if per_zone > 1 {
                flow.add_arc(partition_at(at), zone_at(at, zone), per_zone as u32 - 1, SHARED_ZONE_COST);
            }
        }
        let kept = before.of(all[at]);
        for number in shuffled(nodes.len(), !seed) {
            let move_cost = if all[at] == gathered() { 2 } else { 1 };
            let cost = if kept.contains(&nodes[number].0) { 0 } else { move_cost };
            used[at * nodes.len() + number] = flow.add_arc(zone_at(at, zone_of[number]), node_at(number), 1, cost);
        }
    }
    flow.run(source, sink);
    debug_assert!(flow.is_cheapest(), "the plan has the fewest moves");
    let owners = used.chunks(nodes.len()).map(|arcs| {
        let owned = arcs.iter().enumerate().filter(|(_, arc)| flow.flow_through(**arc) > 0);
        owned.map(|(number, _)| number).collect()
    });
    owners.collect()
}

/// The numbers below `count` in an order that the seed decides (Fisher and Yates).
fn shuffled(count: usize, seed: u64) -> Vec<usize> {
    let mut order = Vec::from_iter(0..count);
    (1..count).for_each(|at| order.swap(at, (mix(seed ^ at as u64) % (at as u64 + 1)) as usize));
    order
}

/// The moves that turn one assignment into another.
fn moves(before: &Owners, after: &Owners) -> Vec<Move> {
    let of = |partition| {
        let old = before.of(partition);
        let new = after.of(partition);
        let mut left = old.iter().copied().filter(|node| !new.contains(node));
        let added = new.iter().copied().filter(|node| !old.contains(node));
        added.map(|to| Move { partition, from: left.next(), to }).collect::<Vec<_>>()
    };
    PartitionId::all().flat_map(of).collect()
}

#[cfg(test)]
mod tests {
    use super::flow::Flow;
    use super::{Owners, Plan, Role, plan};
    use crate::id::{NodeId, PARTITIONS, PartitionId};
    use std::collections::{BTreeMap, BTreeSet};
    use uuid::Uuid;

    type Roles = BTreeMap<NodeId, Role>;

    fn node(n: usize) -> NodeId {
        NodeId(Uuid::from_u128((n as u128 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)))
    }

    fn role(zone: usize, capacity: u32) -> Role {
        Role { zone: format!("z{zone}"), capacity }
    }

    fn roles(nodes: usize, zones: usize, capacity: impl Fn(usize) -> u32) -> Roles {
        (0..nodes).map(|n| (node(n), role(n % zones, capacity(n)))).collect()
    }

    /// Checks the number of owners, their spread over the available zones, and that no node exceeds its fair share.
    fn check(planned: &Plan, roles: &Roles, replicas: usize) {
        let zones: BTreeSet<&str> = roles.values().map(|role| role.zone.as_str()).collect();
        for partition in PartitionId::all() {
            let owners = planned.owners.of(partition);
            assert_eq!(owners.iter().collect::<BTreeSet<_>>().len(), replicas.min(roles.len()), "{owners:?}");
            let in_zones: BTreeSet<&str> = owners.iter().map(|node| roles[node].zone.as_str()).collect();
            assert_eq!(in_zones.len(), zones.len().min(replicas));
        }
        for (node, (fair, owned)) in &planned.load {
            assert!(f64::from(*owned) <= fair.ceil() + 1e-6, "{node} owns {owned}, fair is {fair}");
        }
        let fair: f64 = planned.load.values().map(|(fair, _)| fair).sum();
        assert!((fair - f64::from(PARTITIONS) * replicas.min(roles.len()) as f64).abs() < 1e-3, "{fair}");
    }

    /// A lower bound on moves: no assignment can keep more replicas in place than the node and zone limits allow.
    /// The bound may be unreachable; `assign` itself proves that the plan is the cheapest.
    fn min_moves(planned: &Plan, roles: &Roles, replicas: usize, before: &Owners) -> usize {
        let zones: Vec<&str> =
            roles.values().map(|role| role.zone.as_str()).collect::<BTreeSet<_>>().into_iter().collect();
        let per_zone = replicas.div_ceil(zones.len()) as u32;
        let partitions = usize::from(PARTITIONS);
        let nodes = roles.len();
        let mut flow = Flow::new(2 + partitions * zones.len() + nodes);
        let mut kept = Vec::new();
        for (number, (node, role)) in roles.iter().enumerate() {
            let at = 2 + partitions * zones.len() + number;
            flow.add_arc(at, 1, (planned.load[node].0 - 1e-6).ceil() as u32, 0);
            let zone = zones.iter().position(|zone| *zone == role.zone).unwrap();
            for partition in PartitionId::all().filter(|partition| before.of(*partition).contains(node)) {
                kept.push(flow.add_arc(2 + usize::from(partition.number()) * zones.len() + zone, at, 1, 0));
            }
        }
        for place in 0..partitions * zones.len() {
            flow.add_arc(0, 2 + place, per_zone, 0);
        }
        flow.run(0, 1);
        assert!(flow.is_cheapest());
        partitions * replicas.min(nodes) - kept.iter().map(|arc| flow.flow_through(*arc) as usize).sum::<usize>()
    }

    #[test]
    fn plans_respect_zones_and_fair_shares_and_replanning_moves_nothing() {
        let start = |nodes, zones| roles(nodes, zones, |n| [1, 2, 4][n % 3]);
        for (nodes, zones, replicas) in [(1, 1, 3), (2, 1, 3), (3, 3, 3), (5, 2, 3), (7, 7, 3), (12, 4, 3), (24, 3, 5)]
        {
            let before_roles = start(nodes, zones);
            let first = plan(&before_roles, replicas, &Owners::default());
            check(&first, &before_roles, replicas.into());
            assert_eq!(plan(&before_roles, replicas, &first.owners).moves, []);
            let mut joined = before_roles.clone();
            joined.insert(node(nodes), role(nodes % zones, 2));
            let mut left = before_roles.clone();
            left.remove(&node(0));
            let mut heavier = before_roles.clone();
            heavier.insert(node(0), role(0, 7));
            let mut moved = before_roles.clone();
            moved.insert(node(0), role(zones - 1, 1));
            for (what, after) in [("join", joined), ("leave", left), ("reweigh", heavier), ("another zone", moved)] {
                if after.is_empty() {
                    continue;
                }
                let planned = plan(&after, replicas, &first.owners);
                check(&planned, &after, replicas.into());
                let least = min_moves(&planned, &after, replicas.into(), &first.owners);
                let moves = planned.moves.len();
                assert!(moves >= least, "{what} at {nodes} nodes: {moves} moves, {least} are needed");
            }
        }
    }

    /// Every zone gets a replica before any gets two. Otherwise losing two of three zones loses partitions.
    #[test]
    fn every_zone_gets_one_replica_before_any_zone_gets_two() {
        for (nodes, zones, replicas) in [(12, 3, 4), (12, 2, 3), (15, 5, 7)] {
            let roles = roles(nodes, zones, |_| 1);
            check(&plan(&roles, replicas, &Owners::default()), &roles, replicas.into());
        }
    }

    #[test]
    fn plan_for_a_joining_node_moves_replicas_only_to_that_node() {
        let twelve = roles(12, 3, |_| 1);
        let before = plan(&twelve, 3, &Owners::default()).owners;
        let mut thirteen = twelve;
        thirteen.insert(node(12), role(0, 1));
        let planned = plan(&thirteen, 3, &before);
        let least = min_moves(&planned, &thirteen, 3, &before);
        assert_eq!(planned.moves.len(), least);
        assert!(planned.moves.iter().all(|it| it.to == node(12) && it.from.is_some()));
    }

    #[test]
    fn oversized_node_gets_one_replica_of_each_partition_and_the_others_share_the_rest() {
        let mut roles = roles(4, 4, |_| 1);
        roles.insert(node(3), role(3, 9));
        let planned = plan(&roles, 3, &Owners::default());
        assert_eq!(planned.load[&node(3)].0, 1024.0);
        for n in 0..3 {
            let (fair, owned) = planned.load[&node(n)];
            assert!((fair - 2048.0 / 3.0).abs() < 1e-6 && owned.abs_diff(683) < 3, "{fair} {owned}");
        }
        assert!(planned.violations.is_empty());
    }

    #[test]
    fn plan_warns_about_too_few_nodes_or_zones() {
        let planned = plan(&roles(2, 1, |_| 1), 3, &Owners::default());
        assert_eq!(planned.violations, ["2 nodes for 3 replicas: partitions have 2 owners"]);
        let planned = plan(&roles(4, 2, |_| 1), 3, &Owners::default());
        assert_eq!(planned.violations, ["2 zones for 3 replicas: a zone holds up to 2 replicas of a partition"]);
        assert_eq!(plan(&Roles::new(), 3, &Owners::default()).violations.len(), 1);
    }

    /// Nodes that join one by one must share partitions evenly with all others.
    #[test]
    fn every_pair_of_nodes_shares_about_the_same_number_of_partitions() {
        let grown = (1..=9).fold(Owners::default(), |before, nodes| plan(&roles(nodes, 1, |_| 1), 3, &before).owners);
        for owners in [grown, plan(&roles(9, 1, |_| 1), 3, &Owners::default()).owners] {
            for (one, other) in (0..9).flat_map(|one| (0..one).map(move |other| (node(one), node(other)))) {
                let all = PartitionId::all().map(|it| owners.of(it));
                let shared = all.filter(|it| it.contains(&one) && it.contains(&other)).count();
                assert!((55..=115).contains(&shared), "{shared}, where a twelfth is 85");
            }
        }
    }
}
