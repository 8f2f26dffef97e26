//! Discovers the members of a cluster, their client addresses and their state in the layout.

use std::net::SocketAddr;

use redis_protocol::resp2::types::OwnedFrame;

use crate::base::cold;
use crate::base::error::Error;
use crate::tools::client::{Address, Client, ServerOptions, field, info_field, items_in, number_in, text};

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
    let entry_id = id_of(client)?;
    let entry = server.address()?;
    let mut members: Vec<Member> = nodes(&layout).iter().map(|node| member(node, &entry_id, &entry)).collect();
    cold::sort_by(&mut members, &|a, b| a.name.cmp(&b.name));
    Ok(members)
}

fn member(node: &OwnedFrame, entry_id: &str, entry: &Address) -> Member {
    let is_entry_node = field(node, "id") == entry_id;
    let address = match field(node, "address").parse::<SocketAddr>() {
        _ if is_entry_node => Some(entry.clone()),
        Ok(address) if !address.ip().is_unspecified() => {
            Some(entry.with_endpoint(&address.ip().to_string(), address.port()))
        }
        // The member listens on a wildcard address, so its host is unknown.
        _ => None,
    };
    Member { name: field(node, "node"), address, is_alive: is_alive(node), is_entry_node }
}

/// Returns the id of the client's node.
pub(super) fn id_of(client: &mut Client) -> Result<String, Error> {
    let info = text(&client.call_line("INFO server")?);
    Ok(info_field(&info, "run_id").unwrap_or_default().to_owned())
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
