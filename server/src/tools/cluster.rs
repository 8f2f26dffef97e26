//! Discovers the members of a cluster and their client addresses.

use redis_protocol::resp2::types::OwnedFrame;

use crate::error::Error;
use crate::tools::client::{Address, Client, ServerOptions, argv, items, named, number, text};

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
    let layout = client.call(&argv([&b"DOT.LAYOUT"[..], b"SHOW"]))?;
    let lines = text(&client.call(&argv([&b"CLUSTER"[..], b"NODES"]))?);
    let entry = server.address()?;
    let mut members: Vec<Member> = nodes(&layout).iter().map(|node| member(node, &lines, &entry)).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(members)
}

fn member(node: &OwnedFrame, lines: &str, entry: &Address) -> Member {
    let id = field(node, "id");
    // CLUSTER NODES: id host:port@peer-port flags ..
    let line = lines.lines().find(|line| !id.is_empty() && line.starts_with(&id)).unwrap_or_default();
    let mut words = line.split(' ').skip(1);
    let (address, flags) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let host_port = address.rsplit_once('@').map_or(address, |(place, _)| place);
    let is_entry_node = flags.split(',').any(|flag| flag == "myself");
    let address = match host_port.rsplit_once(':') {
        _ if is_entry_node => Some(entry.clone()),
        // The member listens on a wildcard address, so its host is unknown.
        Some(("", _)) | None => None,
        Some((host, port)) => port.parse().ok().map(|port| entry.with_endpoint(host, port)),
    };
    let is_alive = named(node, "alive").is_some_and(|alive| number(alive) == 1);
    Member { name: field(node, "node"), address, is_alive, is_entry_node }
}

/// The nodes in an answer of DOT.LAYOUT.
pub(super) fn nodes(layout: &OwnedFrame) -> &[OwnedFrame] {
    named(layout, "nodes").map_or(&[], items)
}

/// Returns a named field of a reply as text.
pub(super) fn field(of: &OwnedFrame, name: &str) -> String {
    named(of, name).map(text).unwrap_or_default()
}
