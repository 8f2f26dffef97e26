//! The master and the replicas that this node names, at the addresses at which a client reaches them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use replica::{Cluster, ClusterAction, Decisions, Locality, NodeId, View};

use crate::admin;
use crate::pipeline::Host;
use crate::pipeline::clients::Client;

/// A port for clients that a node may have beside the one in the member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Port {
    Tls,
    Sentinel,
}

impl Port {
    const ALL: [Self; 2] = [Self::Tls, Self::Sentinel];

    /// Returns the name under which a node declares it.
    fn name(self) -> &'static [u8] {
        match self {
            Self::Tls => b"node:tls-port",
            Self::Sentinel => b"node:sentinel-port",
        }
    }

    fn at(self, node: &Host) -> Option<u16> {
        let state = admin::state(node);
        let address = if self == Self::Tls { state.tls_address } else { state.sentinel_address };
        address.map(|address| address.port())
    }
}

pub(crate) fn declare_ports(node: &Host, cluster: &mut Cluster, out: &mut Vec<ClusterAction>) {
    for port in Port::ALL {
        let number = port.at(node).map(u16::to_be_bytes);
        if let Err(why) = cluster.declare(port.name(), number.as_ref().map(|bytes| &bytes[..]), out) {
            tracing::warn!("other nodes cannot send Sentinel clients to all ports of this one: {why}");
        }
    }
}

pub(crate) fn apply_ports(node: &Host, decisions: &Decisions) {
    let mut ports = BTreeMap::new();
    for port in Port::ALL {
        for (member, bytes) in decisions.declared(port.name()) {
            ports.extend(bytes.try_into().ok().map(|bytes| ((member, port), u16::from_be_bytes(bytes))));
        }
    }
    *admin::state(node).sentinel.ports.lock() = ports;
}

/// The way by which a client has reached this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::admin) struct Entrance {
    /// It stands for the address of a node that listens on all.
    ip: Option<IpAddr>,
    port: Option<Port>,
}

impl Entrance {
    pub(in crate::admin) fn of(client: &Client, node: &Host) -> Self {
        let Ok(reached) = client.local_address.parse::<SocketAddr>() else { return Self::default() };
        Self { ip: Some(reached.ip()), port: Port::ALL.into_iter().find(|port| port.at(node) == Some(reached.port())) }
    }

    /// Returns whether the node presents itself as a sentinel there.
    pub(in crate::admin) fn is_sentinel(self) -> bool {
        self.port == Some(Port::Sentinel)
    }

    /// Returns the address at which such a client sends its commands to a member, if that has one.
    pub(super) fn address_of(self, member: NodeId, view: &View, node: &Host) -> Option<SocketAddr> {
        // Sentinel's port takes TLS if the node has a port for that.
        let has_tls = self.port.is_some() && Port::Tls.at(node).is_some();
        Self { port: has_tls.then_some(Port::Tls), ..self }.same_at(member, view, node)
    }

    /// Returns the address of the same port at a member, if that has one.
    fn same_at(self, member: NodeId, view: &View, node: &Host) -> Option<SocketAddr> {
        let mut address = view.members.nodes.get(&member)?.client_address;
        let is_own = member == node.id;
        if address.ip().is_unspecified() {
            address.set_ip(self.ip.filter(|_| is_own)?);
        }
        match self.port {
            Some(port) if is_own => address.set_port(port.at(node)?),
            Some(port) => address.set_port(*admin::state(node).sentinel.ports.lock().get(&(member, port))?),
            None => {}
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
        let usable: Vec<_> = near.filter(|member| is_usable(*member, &view)).collect();
        let without = |left_out: NodeId| usable.iter().copied().filter(move |member| *member != left_out);
        let as_sentinel = |member: NodeId| Some((member, entrance.same_at(member, &view, node)?));
        Self {
            master,
            replicas: without(master.0).filter_map(with_address).collect(),
            other_sentinels: without(node.id).filter_map(as_sentinel).collect(),
        }
    }
}
