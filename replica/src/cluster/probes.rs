//! Finds out whether other nodes reach a member that this one has lost, so that a key keeps one coordinator.
//!
//! Until every peer has lost the member too, writes to its partitions wait. Its successor has received its last deltas by then. If a
//! probe gets through to the member and back instead, requests take the same way.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::Cluster;
use crate::cluster::interface::{ClusterAction, Gossip, Probe, ProbeBody};
use crate::cluster::liveness::LINK_UNREACHABLE_AFTER_MS;
use crate::failure_detection::HEARTBEAT_MS;
use crate::id::NodeId;
use crate::layout::detours::{Detour, Detours};

/// The longest wait for the answers of peers.
const WAIT_MS: u64 = 750;

/// The search for one unreachable member.
#[derive(Debug)]
struct Search {
    /// The peers that may reach it, or the one that does.
    peers: BTreeSet<NodeId>,
    detour: Detour,
    until_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Probes {
    /// The peers whose release answers probes.
    able_peers: BTreeSet<NodeId>,
    /// Those of them that are reachable neighbours.
    helpers: BTreeSet<NodeId>,
    unreachable: Vec<NodeId>,
    searches: BTreeMap<NodeId, Search>,
}

fn send(to: NodeId, body: ProbeBody) -> ClusterAction {
    ClusterAction::Send(to, Gossip::Probe(Probe(body)))
}

impl Cluster {
    /// Starts and ends searches, given the live nodes of the next view. Returns that view's detours.
    pub(super) fn update_detours(
        &mut self,
        alive: &BTreeSet<NodeId>,
        now_ms: u64,
        out: &mut Vec<ClusterAction>,
    ) -> Detours {
        let helpers =
            self.probes.able_peers.intersection(alive).copied().filter(|node| self.is_neighbour(*node)).collect();
        let probes = &mut self.probes;
        let was_isolated = std::mem::replace(&mut probes.helpers, helpers).is_empty();
        probes.unreachable =
            self.members.current().map(|(node, _)| *node).filter(|node| !alive.contains(node)).collect();
        let lacks = &probes.unreachable;
        for peer in alive.difference(&self.view.alive) {
            out.push(send(*peer, ProbeBody::Report { lacks: lacks.clone() }));
        }
        let mut has_new_search = false;
        for member in lacks.iter().filter(|member| was_isolated || self.view.alive.contains(member)) {
            let search = Search { peers: probes.helpers.clone(), detour: Detour::Unknown, until_ms: now_ms + WAIT_MS };
            probes.searches.insert(*member, search);
            has_new_search = true;
        }
        if has_new_search {
            out.extend(probes.helpers.iter().map(|peer| send(*peer, ProbeBody::Ask { lacks: lacks.clone() })));
        }
        probes.searches.retain(|member, search| {
            lacks.contains(member) && now_ms < search.until_ms && !search.peers.is_disjoint(alive)
        });
        probes.searches.iter().map(|(member, search)| (*member, search.detour.clone())).collect()
    }

    /// Asks the peers of all searches again, and one other in turn.
    pub(super) fn repeat_probes(&self, now_ms: u64, out: &mut Vec<ClusterAction>) {
        let Probes { helpers, unreachable, searches, .. } = &self.probes;
        if unreachable.is_empty() || helpers.is_empty() {
            return;
        }
        let in_turn = helpers.iter().nth((now_ms / HEARTBEAT_MS) as usize % helpers.len());
        for peer in searches.values().flat_map(|search| &search.peers).chain(in_turn).collect::<BTreeSet<_>>() {
            out.push(send(*peer, ProbeBody::Ask { lacks: unreachable.clone() }));
        }
    }

    pub(super) fn on_probe(&mut self, peer: NodeId, Probe(body): Probe, now_ms: u64, out: &mut Vec<ClusterAction>) {
        if !self.members.nodes.contains_key(&peer) {
            return;
        }
        let probes = &mut self.probes;
        probes.able_peers.insert(peer);
        if let ProbeBody::Ask { lacks } | ProbeBody::Report { lacks } = &body {
            for member in lacks {
                probes.searches.entry(*member).and_modify(|search| _ = search.peers.remove(&peer));
            }
        }
        match body {
            ProbeBody::Report { .. } => {}
            _ if !self.view.alive.contains(&peer) => {}
            ProbeBody::Ask { lacks } => {
                out.push(send(peer, ProbeBody::Report { lacks: probes.unreachable.clone() }));
                for member in self.view.alive.iter().filter(|member| **member != self.me && lacks.contains(member)) {
                    out.push(send(*member, ProbeBody::Passed { from: peer, lacks: lacks.clone(), is_answer: false }));
                }
            }
            ProbeBody::Answer { to, lacks } => {
                out.push(send(to, ProbeBody::Passed { from: peer, lacks, is_answer: true }))
            }
            ProbeBody::Passed { from, lacks, is_answer } => {
                if !is_answer {
                    out.push(send(peer, ProbeBody::Answer { to: from, lacks: probes.unreachable.clone() }));
                }
                // Another way would only reorder the requests.
                if probes.searches.get(&from).is_none_or(|it| it.detour == Detour::Unknown || it.peers.contains(&peer))
                {
                    let search = Search {
                        peers: [peer].into(),
                        detour: Detour::Through(peer, lacks),
                        until_ms: now_ms + LINK_UNREACHABLE_AFTER_MS,
                    };
                    probes.searches.insert(from, search);
                }
            }
        }
        self.publish(now_ms, out);
    }
}
