//! The task that ends the [moves of release 0.3.0](two_phase).

use std::sync::Arc;

use tokio::time::sleep;

use crate::cluster::slots::protocol::{RULES, encode};
use crate::cluster::slots::transit::roster;
use crate::cluster::slots::two_phase::{self, Duty};
use crate::moves::leftovers::sweep;
use crate::moves::tasks::{PERIOD, decide_if};
use crate::pipeline::Host;
use crate::storage::identity::{self, DECISIONS};

pub(crate) async fn run(node: &Arc<Host>) {
    let mut changes = node.transit.changes.subscribe();
    // The last sweep, and the nodes that it had.
    let mut last_sweep = None;
    loop {
        changes.mark_unchanged();
        let roster = roster(&node.view());
        let duty = node.slots.known().two_phase.next_duty(&roster);
        let outcome = match duty {
            Some(Duty::Commit(committed)) => {
                decide_if(|state| state.version() < committed.version, RULES, &encode(&committed), node)
            }
            Some(Duty::Vote(vote)) => cast(&vote, node),
            Some(Duty::Sweep(ballot)) if last_sweep != Some((ballot, roster.clone())) => {
                sweep(ballot, node).await.and_then(|()| {
                    decide_if(|_| roster.alive == roster.members, two_phase::SWEPT, &encode(&ballot), node)?;
                    last_sweep = Some((ballot, roster));
                    Ok(())
                })
            }
            _ => changes.changed().await.map_err(|why| why.to_string()),
        };
        if let Err(why) = outcome {
            tracing::debug!("a move of keys from before the upgrade has not ended yet: {why}");
            sleep(PERIOD).await;
        }
    }
}

/// Casts a vote. It is on disk before any node, this one included, acts on it.
fn cast(vote: &two_phase::Vote, node: &Arc<Host>) -> Result<(), String> {
    let mut outcome = Ok(());
    node.with_cluster(|cluster, _, out| {
        outcome = cluster.declare(two_phase::VOTES, Some(&encode(vote)), out);
        node.disk.put_and_wait(DECISIONS, identity::encode(cluster.decisions()));
    });
    outcome.map_err(|why| why.to_string())
}
