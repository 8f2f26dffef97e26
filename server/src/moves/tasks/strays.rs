//! The task that brings home the keys that turn up outside their partition, and repairs what failed transfers have left.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use replica::PartitionId;
use tokio::time::{Instant, sleep};

use crate::base::os::ticks::{Timer, next_multiple};
use crate::cluster::slots::transit::roster;
use crate::moves;
use crate::moves::search::{Searcher, for_each};
use crate::pipeline::Host;

/// The pause between rounds.
const PAUSE: Duration = Duration::from_millis(100);
/// The time without a delivery after which no key is in transit.
const QUIET_TIME: Duration = Duration::from_secs(2);

pub(crate) async fn run(node: &Host) {
    let strays = &moves::state(node).strays;
    // Strays may have arrived just before the last stop, or under a release that left them where they were.
    if node.slots.version() > 0 {
        strays.suspect_all();
    }
    // The partitions that must be looked at again when the move has ended.
    let mut postponed = BTreeMap::<PartitionId, bool>::new();
    let mut timer = Timer::new();
    loop {
        let quiet_at = next_multiple(QUIET_TIME / 2, Instant::now() + QUIET_TIME);
        let is_quiet = tokio::select! {
            () = strays.has_suspects.notified() => false,
            () = timer.sleep_until(quiet_at) => true,
        };
        let is_moving = node.slots.is_moving();
        if !is_moving {
            if is_quiet && postponed.is_empty() {
                node.memory.end_transit();
            }
            std::mem::take(&mut postponed)
                .into_iter()
                .for_each(|(partition, has_strays)| strays.suspect(partition, has_strays));
        }
        if node.slots.version() > 0 && may_transfer(node) {
            let view = node.view();
            // The others stay suspects, in case this node becomes their coordinator.
            let own: Vec<_> = strays
                .suspects()
                .extract_if(.., |partition, _| view.coordinator(*partition) == Some(node.id))
                .collect();
            for (partition, has_strays) in own.iter().filter(|_| is_moving) {
                *postponed.entry(*partition).or_default() |= has_strays;
            }
            for (partition, has_strays) in inspect(own, is_moving && node.slots.is_in_transit(), node).await {
                strays.suspect(partition, has_strays);
            }
        }
        if !is_quiet {
            sleep(PAUSE).await;
        }
    }
}

pub(super) fn may_transfer(node: &Host) -> bool {
    let has_leftovers = node.slots.known().two_phase.unswept().is_some();
    !has_leftovers && !node.is_yet_to_join() && roster(&node.view()).has_majority()
}

/// Repairs partitions, and searches those that may have strays, unless a move does that. Returns the ones that have failed.
async fn inspect(partitions: Vec<(PartitionId, bool)>, is_in_transit: bool, node: &Host) -> Vec<(PartitionId, bool)> {
    let searcher = Searcher::new(node);
    let failed = RefCell::new(Vec::new());
    let inspect_one = async |(partition, has_strays)| {
        let mut outcome = searcher.repair(partition).await;
        if outcome.is_ok() && has_strays && !is_in_transit {
            outcome = searcher.search(partition).await;
        }
        if let Err(why) = outcome {
            tracing::debug!("partition {partition} will be searched again for keys of other slots: {why}");
            failed.borrow_mut().push((partition, has_strays));
        }
        Ok(())
    };
    // It never fails as a whole.
    let _ = for_each(partitions, &inspect_one).await;
    failed.into_inner()
}
