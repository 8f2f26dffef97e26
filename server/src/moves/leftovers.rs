//! Removes the copies that a [move of release 0.3.0](crate::cluster::slots::two_phase) has left.

use std::collections::BTreeSet;

use replica::{KeyHash, Operation, Quorum, Request, Write};

use crate::cluster::slots::protocol::Ballot;
use crate::cluster::slots::two_phase::Outcome;
use crate::moves::search::for_each;
use crate::moves::transfer::{Failed, Mover, REQUEST_TIMEOUT_MS, reachable_owners, result_of};
use crate::pipeline::Host;
use crate::pipeline::group::cross_slot::SlotCall;

/// Removes them from all reachable owners.
pub(crate) async fn sweep(ballot: Ballot, node: &Host) -> Result<(), Failed> {
    let state = node.slots.known().two_phase.clone();
    let mut partitions = BTreeSet::new();
    for proposal in &state.proposals {
        let is_committed = state.outcome(proposal) == Outcome::Committed;
        partitions.extend(if is_committed { proposal.change.sources() } else { proposal.change.targets() });
    }
    let sweep_one = async |partition| {
        let events = Mover::new(node, node).events(partition).await?;
        let mut next = (!events.is_empty()).then_some(KeyHash(0));
        while let Some(from) = next {
            let request = Request {
                quorum: Quorum::strict(reachable_owners(partition, &node.view()).max(1) as u8),
                session: Some(Box::new(events.clone())),
                timeout_ms: Some(REQUEST_TIMEOUT_MS),
                ..Request::new(partition, "", Operation::Write(Write::Call(SlotCall::Sweep(ballot, from).encode())))
            };
            next = result_of(node.ask(request).await, node)?;
        }
        Ok(())
    };
    for_each(partitions, &sweep_one).await
}
