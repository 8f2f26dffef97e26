//! Discovers the members of a cluster, their client addresses and their state in the layout.

use redis_protocol::resp2::types::OwnedFrame;

use crate::base::cold;
use crate::base::error::Error;
use crate::tools::client::{Address, Client, ServerOptions, field, items_in, number_in, text};

/// A member.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) name: String,
    /// The client address, if it is known.
    pub(super) address: Option<Address>,
    pub(super) is_alive: bool,
    pub(super) is_entry_node: bool,
}

/// Returns the members in one node's view, sorted by name.
pub(super) fn members(client: &mut Client, server: &ServerOptions) -> Result<Vec<Member>, Error> {
    let layout = layout_of(client)?;
    let lines = text(&client.call_line("CLUSTER NODES")?);
    let entry = server.address()?;
    let mut members: Vec<Member> = nodes(&layout).iter().map(|node| member(node, &lines, &entry)).collect();
    cold::sort_by(&mut members, &|a, b| a.name.cmp(&b.name));
    Ok(members)
}

fn member(node: &OwnedFrame, lines: &str, entry: &Address) -> Member {
    let id = field(node, "id");
    // CLUSTER NODES: id host:port@peer-port flags ..
    let line = lines.lines().find(|line| !id.is_empty() && line.starts_with(&id)).unwrap_or_default();
    let mut words = line.split(' ').skip(1);
    let address = words.next().unwrap_or_default();
    let flags = words.next().unwrap_or_default();
    let host_port = address.rsplit_once('@').map_or(address, |(host_port, _)| host_port);
    let is_entry_node = flags.split(',').any(|flag| flag == "myself");
    let address = match host_port.rsplit_once(':') {
        _ if is_entry_node => Some(entry.clone()),
        // The member listens on a wildcard address, so its host is unknown.
        Some(("", _)) | None => None,
        Some((host, port)) => port.parse().ok().map(|port| entry.with_endpoint(host, port)),
    };
    Member { name: field(node, "node"), address, is_alive: is_alive(node), is_entry_node }
}

/// Returns the layout in the view of the client's node.
pub(super) fn layout_of(client: &mut Client) -> Result<OwnedFrame, Error> {
    client.call_line("DOT.LAYOUT SHOW")
}

/// Returns the nodes of a layout or a plan.
pub(super) fn nodes(layout: &OwnedFrame) -> &[OwnedFrame] {
    items_in(layout, "nodes")
}

pub(super) fn is_alive(node: &OwnedFrame) -> bool {
    number_in(node, "alive") == 1
}

/// Returns the names of a layout's unreachable nodes.
pub(super) fn unreachable_nodes(layout: &OwnedFrame) -> Vec<String> {
    nodes(layout).iter().filter(|node| !is_alive(node)).map(|node| field(node, "node")).collect()
}

/// Adds up a count over the nodes of a layout.
pub(super) fn total(layout: &OwnedFrame, name: &str) -> i64 {
    nodes(layout).iter().map(|node| number_in(node, name)).sum()
}
