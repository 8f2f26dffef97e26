//! Tells coordinators of the keys that were read from this node's copy. They choose the keys to evict, by the use that they know of.

use replica::{Namespace, NodeId};

use crate::cluster::peer::PeerFrame;
use crate::pipeline::Host;
use crate::pipeline::memory::access_hash;

/// The most keys in one frame.
const MAX_KEYS: usize = 1_024;

/// The hashes of the keys that a worker has read and not reported yet, by coordinator.
#[derive(Default)]
pub(crate) struct UsedKeys(Vec<(NodeId, Vec<u64>)>);

impl UsedKeys {
    pub(crate) fn add(&mut self, database: Namespace, keys: &[&[u8]], node: &Host) {
        let view = node.view();
        for key in keys {
            let Some(coordinator) = view.coordinator(node.slots.partition_in(database, key)) else { continue };
            if coordinator == node.id {
                continue;
            }
            let index = self.0.iter().position(|(to, _)| *to == coordinator).unwrap_or(self.0.len());
            if index == self.0.len() {
                self.0.push((coordinator, Vec::new()));
            }
            self.0[index].1.push(access_hash(key));
            if self.0[index].1.len() == MAX_KEYS {
                self.send_to(coordinator, node);
            }
        }
    }

    /// Reports to one coordinator, ahead of the other messages for it.
    #[inline]
    pub(crate) fn send_to(&mut self, coordinator: NodeId, node: &Host) {
        if let Some(index) = self.0.iter().position(|(to, _)| *to == coordinator) {
            let (_, hashes) = self.0.swap_remove(index);
            node.peers.send(coordinator, &PeerFrame::UsedKeys(hashes));
        }
    }

    pub(crate) fn send_all(&mut self, node: &Host) {
        for (coordinator, hashes) in self.0.drain(..) {
            node.peers.send(coordinator, &PeerFrame::UsedKeys(hashes));
        }
    }
}
