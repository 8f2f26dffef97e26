//! A shorter form of a small [`Bundle`], in which the headers would outweigh the contents.
//!
//! It has variable-length numbers in the headers of its items, and leaves out the id of its sender.

use serde::{Deserialize, Serialize};

use crate::id::{Actor, Incarnation, NodeId, PartitionId};
use crate::message::Bundle;
use crate::pack::bundle::{HEADER_BYTES, next_item};

/// A larger bundle gains too little for a second copy.
const MAX_BYTES: usize = 512;

#[derive(Serialize, Deserialize)]
struct Head {
    timeout_ms: Option<u32>,
    /// `None` stands for the sender.
    actors: Vec<(Option<NodeId>, Incarnation)>,
}

/// The items follow the head, to the end.
#[derive(Serialize, Deserialize)]
struct CompactItem<'b> {
    kind: u8,
    partition: PartitionId,
    ticket: u64,
    #[serde(with = "serde_bytes")]
    body: &'b [u8],
}

impl Bundle {
    /// Appends its compact form to `out`. Returns `None` if it is too large for that.
    #[doc(hidden)]
    #[must_use]
    pub fn to_compact(&self, sender: NodeId, mut out: Vec<u8>) -> Option<Vec<u8>> {
        if self.items.len() > MAX_BYTES {
            return None;
        }
        let shorten = |actor: &Actor| (Some(actor.node).filter(|node| *node != sender), actor.incarnation);
        let head = Head { timeout_ms: self.timeout_ms, actors: self.actors.iter().map(shorten).collect() };
        postcard::to_extend(&head, &mut out).ok()?;
        let mut rest = &self.items[..];
        while !rest.is_empty() {
            let item;
            (item, rest) = next_item(rest)?;
            let item = CompactItem {
                kind: item.kind as u8,
                partition: item.partition,
                ticket: item.ticket.0,
                body: item.body,
            };
            postcard::to_extend(&item, &mut out).ok()?;
        }
        Some(out)
    }

    /// Restores a bundle from its compact form. Returns `None` if that is damaged.
    #[doc(hidden)]
    #[must_use]
    pub fn from_compact(bytes: &[u8], sender: NodeId) -> Option<Self> {
        // Each item grows, so a long form could take many times its size.
        if bytes.len() > 2 * MAX_BYTES {
            return None;
        }
        let (head, mut rest): (Head, _) = postcard::take_from_bytes(bytes).ok()?;
        let mut items = Vec::with_capacity(rest.len() + HEADER_BYTES);
        let mut partition = None;
        while !rest.is_empty() {
            let item: CompactItem<'_>;
            (item, rest) = postcard::take_from_bytes(rest).ok()?;
            partition.get_or_insert(item.partition);
            items.push(item.kind);
            items.extend_from_slice(&item.partition.number().to_le_bytes());
            items.extend_from_slice(&(item.body.len() as u32).to_le_bytes());
            items.extend_from_slice(&item.ticket.to_le_bytes());
            items.extend_from_slice(item.body);
        }
        let lengthen = |(node, incarnation): (Option<NodeId>, _)| Actor { node: node.unwrap_or(sender), incarnation };
        let actors = head.actors.into_iter().map(lengthen).collect();
        Some(Self { partition: partition?, timeout_ms: head.timeout_ms, actors, items })
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::id::Ticket;
    use crate::pack::ActorTable;
    use crate::pack::bundle::BundlePacker;

    #[test]
    fn compact_form_is_shorter_and_restores_the_bundle_and_damage_never_panics() {
        let [sender, other] = [1, 2].map(|id| NodeId(Uuid::from_u128(id)));
        let mut packer = BundlePacker::default();
        packer.add_clock_query(PartitionId::of_slot(7), Ticket(300), Some(b"key"));
        packer.add_clock_query(PartitionId::of_slot(9_000), Ticket(u64::MAX), None);
        let mut bundle = packer.take(&ActorTable::default()).unwrap();
        bundle.actors = [other, sender].map(|node| Actor { node, incarnation: Incarnation(5) }).into();

        let compact = bundle.to_compact(sender, Vec::new()).unwrap();
        assert!(compact.len() + 20 < postcard::to_vec(&bundle).unwrap().len());
        assert_eq!(Bundle::from_compact(&compact, sender), Some(bundle));
        for at in 0..compact.len() {
            for byte in 0..=u8::MAX {
                let damaged = [&compact[..at], &[byte], &compact[at + 1..]].concat();
                let messages = Bundle::from_compact(&damaged, sender).map(|bundle| bundle.to_messages(sender));
                assert!(messages.is_none_or(|messages| messages.len() <= compact.len()));
            }
        }
    }
}
