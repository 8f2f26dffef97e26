//! The task that delivers and discards the retractions of nodes that were cut off.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::strays::may_transfer;
use crate::command::slot_moves::search::{Searcher, for_each};
use crate::node::Node;

const PAUSE: Duration = Duration::from_millis(250);
/// The time that a node takes at most to learn the slot rules of the nodes that it reaches.
const GOSSIP_TIME: Duration = Duration::from_secs(3);

pub(super) async fn run(node: &Node) {
    let strays = &node.slot_moves.strays;
    let mut view = node.view();
    let mut viewed_since = Instant::now();
    loop {
        sleep(PAUSE).await;
        if !Arc::ptr_eq(&view, &node.view()) {
            view = node.view();
            viewed_since = Instant::now();
        }
        if strays.retracting().is_empty() || !may_transfer(node) || node.slots.is_moving() {
            continue;
        }
        let has_current_rules = viewed_since.elapsed() >= GOSSIP_TIME;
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
}
