//! Carries the `WATCH` of a transaction through the move that it needs. A key's digest is made of its dots, which a move changes.

use std::hash::{Hash as _, Hasher as _};

use crdt::{Content, reading};
use replica::{Answer, ByteString, CellKind, Operation, Read, Request};

use crate::base::resp::Reply;
use crate::cluster::slots::transit::Digests;
use crate::pipeline::Host;
use crate::pipeline::group::call::{Call, decode_reply};
use crate::types::stream::group;

/// The partition of each watched key before the move, and the hash of its contents if it was unchanged.
pub(crate) struct Watched(Vec<(replica::PartitionId, Option<u64>)>);

async fn ask(name: &ByteString, operation: Operation, node: &Host) -> Answer {
    node.ask(Request::new(node.slots.partition_of_stored(&name.0), name.0.clone(), operation)).await
}

async fn call(name: &ByteString, call: Call, node: &Host) -> Option<Reply> {
    let Answer::Written(written) = ask(name, Operation::Write(call.to_write()), node).await else { return None };
    Some(decode_reply(&written.said.0))
}

/// Hashes what a move keeps of a key, and any write changes.
async fn hash_contents(name: &ByteString, node: &Host) -> Option<u64> {
    let Answer::Found(found) = ask(name, Operation::Read(Read::All), node).await else { return None };
    let mut hasher = xxhash_rust::xxh3::Xxh3::new();
    for (id, cell) in found.cells.iter().filter(|(_, cell)| reading::is_present(&cell.live)) {
        let written = cell.live.iter().filter(|(_, entry)| !matches!(entry.content, Content::Reset { .. }));
        (id, written.map(|(_, entry)| entry.at.0).max()).hash(&mut hasher);
        if id.kind != CellKind::Note || group::marks_in(&id.name, cell).is_none() {
            reading::winner(&cell.live).hash(&mut hasher);
        }
        cell.live.iter().filter_map(|(dot, entry)| crdt::rules::Label::field_ttl(dot, entry)).max().hash(&mut hasher);
    }
    Some(hasher.finish())
}

impl Watched {
    /// Reads the keys before the move. The caller has a pass for them.
    pub(crate) async fn read(digests: &Digests, node: &Host) -> Self {
        let mut all = Vec::new();
        for (name, digest) in digests {
            let hash = hash_contents(name, node).await;
            let check = Call::Transaction { watched: vec![(name.clone(), *digest)], commands: Vec::new() };
            let is_unchanged = matches!(call(name, check, node).await, Some(Reply::Array(_)));
            all.push((node.slots.partition_of_stored(&name.0), hash.filter(|_| is_unchanged)));
        }
        Self(all)
    }

    /// Gives the keys that have moved and not changed their new digests. The caller has a pass for them.
    pub(crate) async fn renew(self, digests: &mut Digests, node: &Host) {
        for ((name, digest), (partition, hash)) in digests.iter_mut().zip(self.0) {
            if partition == node.slots.partition_of_stored(&name.0) {
                continue;
            }
            *digest = match call(name, Call::Watch(name.clone()), node).await {
                Some(Reply::Integer(renewed)) if hash.is_some() && hash == hash_contents(name, node).await => {
                    renewed as u64
                }
                _ => u64::MAX,
            };
        }
    }
}
