//! The task that delivers and discards the retractions of nodes that were cut off, and keeps expired keys until that is done.

use std::time::Duration;

use replica::NodeId;
use tokio::time::{Instant, sleep};

use crate::cluster::slots::transit::roster;
use crate::moves;
use crate::moves::search::{Searcher, for_each};
use crate::moves::tasks::strays::may_transfer;
use crate::pipeline::Host;

const PAUSE: Duration = Duration::from_millis(250);
/// The time that a node takes at most to learn the slot rules of the nodes that it reaches.
const GOSSIP_TIME: Duration = Duration::from_secs(3);

pub(crate) async fn run(node: &Host) {
    let strays = &moves::state(node).strays;
    let mut last_roster = None;
    let mut unchanged_since = Instant::now();
    let mut views = node.membership.views.subscribe();
    let mut rules = node.transit.changes.subscribe();
    loop {
        views.mark_unchanged();
        rules.mark_unchanged();
        let roster = roster(&node.view());
        // This node cannot know what it has missed. Of two nodes, neither moves keys alone.
        if roster.members.len() > 2 && (last_roster.is_none() || !roster.has_majority()) {
            strays.late_nodes().insert(node.id);
        }
        let is_unsearched = |member: &NodeId| {
            roster.members.contains(member) && node.slots.known().state.has_unsearched(&[*member].into())
        };
        let absent: Vec<_> = roster.members.difference(&roster.alive).copied().filter(is_unsearched).collect();
        strays.late_nodes().extend(absent);
        if last_roster.replace(roster.clone()).as_ref() != Some(&roster) {
            unchanged_since = Instant::now();
        }
        let has_current_rules = unchanged_since.elapsed() >= GOSSIP_TIME;
        if !node.slots.is_moving() {
            if !strays.retracting().is_empty() && may_transfer(node) {
                settle_all(has_current_rules, node).await;
            }
            if has_current_rules && roster.has_majority() {
                strays.late_nodes().retain(is_unsearched);
            }
        }
        sleep(PAUSE).await;
        let is_settled = has_current_rules && !node.slots.is_moving() && strays.late_nodes().is_empty();
        if is_settled && strays.retracting().is_empty() {
            tokio::select! {
                _ = views.changed() => {}
                _ = rules.changed() => {}
                () = strays.has_retracting.notified() => {}
            }
        }
    }
}

async fn settle_all(has_current_rules: bool, node: &Host) {
    let strays = &moves::state(node).strays;
    let view = node.view();
    let own: Vec<_> =
        strays.retracting().extract_if(.., |partition| view.coordinator(*partition) == Some(node.id)).collect();
    let searcher = Searcher::new(node);
    let settle = async |partition| {
        if searcher.settle_retractions(partition, has_current_rules).await.is_err() || !has_current_rules {
            strays.retracting().insert(partition);
        }
        Ok(())
    };
    // It never fails as a whole.
    let _ = for_each(own, &settle).await;
}
