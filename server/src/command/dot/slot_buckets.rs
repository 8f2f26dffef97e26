//! Puts an empty bucket into one slot, or takes it out again, while a node runs a release that cannot move keys.
//!
//! Nodes learn of the change by gossip, at different times. So the bucket is first closed to writes. Each coordinator then
//! confirms that it knows this and has no key of the bucket. Only then does the slot change, and the bucket open.

use std::sync::Arc;
use std::time::Duration;

use replica::{Answer, Capabilities, Operation, PartitionId, Request};
use tokio::time::{Instant, sleep};

use crate::command::dot::buckets::store_metadata;
use crate::keyspace::slots::legacy::BucketSlot;
use crate::node::Node;
use crate::node::budget::Budget;
use crate::request::call::{self, Call};
use crate::request::error::refusal;
use crate::resp::Reply;

/// The time that the coordinators get to receive a change, and the pause before they are asked again.
const GOSSIP_TIME: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Sets whether the keys with a prefix are in one slot. If this node stops meanwhile, the bucket stays closed until the
/// command is repeated.
pub(super) async fn set(prefix: &[u8], is_one: bool, node: &Arc<Node>) -> Result<(), Reply> {
    let before = node.slots.bucket(prefix);
    if before == (BucketSlot { is_one_slot: is_one, is_closed: false }) {
        return Ok(());
    }
    let view = node.view();
    if let Some((absent, _)) = view.members.current().find(|(member, _)| !view.alive.contains(member)) {
        return Err(Reply::error(format!(
            "NOQUORUM {} is unreachable, and may have keys with this prefix; nothing was changed",
            view.name(*absent)
        )));
    }
    node.require(Capabilities::SLOT_BUCKETS, "has no ONESLOT")?;
    let closed = BucketSlot { is_closed: true, ..before };
    store_state(prefix, closed, node)?;
    let outcome = confirm(prefix, closed, node).await;
    let after = BucketSlot { is_one_slot: if outcome.is_ok() { is_one } else { before.is_one_slot }, is_closed: false };
    store_state(prefix, after, node)?;
    // A coordinator that has not received the change refuses writes, so a failure here does no harm.
    let _ = confirm(prefix, after, node).await;
    outcome
}

fn store_state(prefix: &[u8], bucket: BucketSlot, node: &Arc<Node>) -> Result<(), Reply> {
    let bits = [bucket.bits()];
    store_metadata((&BucketSlot::name(prefix), prefix), Some(&bits[..]).filter(|_| bits != [0]), node)
}

/// Waits until every coordinator knows this state of the bucket. If it is closed, none may have a key of it.
async fn confirm(prefix: &[u8], bucket: BucketSlot, node: &Node) -> Result<(), Reply> {
    let deadline = Instant::now() + GOSSIP_TIME;
    let call = Call::ConfirmBucket(prefix.into(), bucket.bits()).to_write();
    let mut partitions: Vec<PartitionId> = PartitionId::all().take(node.slots.partitions().into()).collect();
    loop {
        let requests = partitions.iter().map(|it| Request::new(*it, "", Operation::Write(call.clone()))).collect();
        let (answers, _) = Budget::of(node).ask_all(None, node, requests).await;
        let mut behind = Vec::new();
        for (partition, answer) in partitions.into_iter().zip(answers) {
            let Answer::Written(written) = answer else { return Err(refusal(&answer, node)) };
            match call::decode_reply(&written.said.0) {
                refused @ Reply::Error(_) => return Err(refused),
                Reply::Integer(1) => {}
                _ => behind.push(partition),
            }
        }
        if behind.is_empty() {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(Reply::error("TRYAGAIN not every node has heard of the bucket in time; nothing was changed"));
        }
        partitions = behind;
        sleep(RETRY_INTERVAL).await;
    }
}
