//! The master and the replicas that this node names, at the addresses at which a client reaches them.

use std::net::{IpAddr, SocketAddr};

use replica::{Cluster, ClusterAction, Decisions, Locality, NodeId, View};

use crate::admin;
use crate::pipeline::Host;
use crate::pipeline::session::Session;

/// The name under which a node declares its port for TLS clients.
const TLS_PORT: &[u8] = b"node:tls-port";

pub(crate) fn declare_tls_port(node: &Host, cluster: &mut Cluster, out: &mut Vec<ClusterAction>) {
    let port = admin::state(node).tls_address.map(|address| address.port().to_be_bytes());
    if let Err(why) = cluster.declare(TLS_PORT, port.as_ref().map(|bytes| &bytes[..]), out) {
        tracing::warn!("other nodes cannot send Sentinel clients with TLS to this one: {why}");
    }
}

pub(crate) fn apply_tls_ports(node: &Host, decisions: &Decisions) {
    let decode = |(member, bytes): (NodeId, &[u8])| Some((member, u16::from_be_bytes(bytes.try_into().ok()?)));
    *admin::state(node).sentinel.tls_ports.lock() = decisions.declared(TLS_PORT).filter_map(decode).collect();
}

/// The way by which a client has reached this node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Entrance {
    /// It stands for the address of a node that listens on all.
    ip: Option<IpAddr>,
    has_tls: bool,
}

impl Entrance {
    pub(super) fn of(session: &Session, node: &Host) -> Self {
        let Ok(reached) = session.client.local_address.parse::<SocketAddr>() else { return Self::default() };
        let has_tls = admin::state(node).tls_address.is_some_and(|tls| tls.port() == reached.port());
        Self { ip: Some(reached.ip()), has_tls }
    }

    /// Returns the address of a member for such a client, if it has one.
    pub(super) fn address_of(self, member: NodeId, view: &View, node: &Host) -> Option<SocketAddr> {
        let state = admin::state(node);
        let mut address = view.members.nodes.get(&member)?.client_address;
        let is_own = member == node.id;
        if address.ip().is_unspecified() {
            address.set_ip(self.ip.filter(|_| is_own)?);
        }
        if self.has_tls && is_own {
            address.set_port(state.tls_address?.port());
        } else if self.has_tls {
            address.set_port(*state.sentinel.tls_ports.lock().get(&member)?);
        }
        Some(address)
    }
}

/// Returns the coordinator of the default slot, as far as clients should follow it.
///
/// Commands avoid a node that is silent for a moment. A change of the master makes clients reconnect, so it waits for the failure detector.
pub(super) fn master_in(view: &View, node: &Host) -> NodeId {
    let owners = &view.replicas_for(node.slots.partition_of(b""), node.config.locality()).serving;
    owners.iter().copied().find(|owner| is_usable(*owner, view)).unwrap_or(node.id)
}

fn is_usable(member: NodeId, view: &View) -> bool {
    view.alive.contains(&member) && !view.has_stepped_aside(member)
}

pub(super) struct Roles {
    pub(super) master: (NodeId, SocketAddr),
    pub(super) replicas: Vec<(NodeId, SocketAddr)>,
    pub(super) other_sentinels: Vec<(NodeId, SocketAddr)>,
}

impl Roles {
    pub(super) fn of(entrance: Entrance, node: &Host) -> Self {
        let view = node.view();
        let with_address = |member: NodeId| Some((member, entrance.address_of(member, &view, node)?));
        // This node stands in for a master that the client cannot reach.
        let master = with_address(master_in(&view, node))
            .or_else(|| with_address(node.id))
            .unwrap_or((node.id, node.options.listen));

        // With local requests each zone has a master of its own, and its clients should stay there.
        let is_local = node.config.locality() == Locality::Zone;
        let is_near = |member: &NodeId| !is_local || view.zone(*member) == view.zone(node.id);
        let near = view.members.current().map(|(member, _)| *member).filter(is_near);
        let reachable: Vec<_> = near.filter(|member| is_usable(*member, &view)).filter_map(with_address).collect();
        let without = |left_out: NodeId| reachable.iter().copied().filter(|(member, _)| *member != left_out).collect();
        Self { master, replicas: without(master.0), other_sentinels: without(node.id) }
    }
}
