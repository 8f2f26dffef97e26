//! The task that completes abandoned [renames] between slots.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use replica::PartitionId;

use crate::base::tasks::{Task, every};
use crate::pipeline::Host;
use crate::types::{self, renames};

const INTERVAL: Duration = Duration::from_secs(5);
/// The rounds that look at the partitions after a change of the cluster. Another node's parcels may arrive meanwhile.
const ROUNDS_AFTER_CHANGE: u32 = 3;
/// One in this many rounds looks in any case.
const ROUNDS_PER_SEARCH: u32 = 24;

pub(crate) async fn run(task: Task, node: &Arc<Host>) {
    let mut ticks = every(INTERVAL);
    let (mut last_view, mut quiet_rounds) = (Weak::new(), 0_u32);
    ticks.tick().await;
    loop {
        ticks.tick().await;
        task.start_round();
        let view = node.view();
        let is_new_view = !std::mem::replace(&mut last_view, Arc::downgrade(&view)).ptr_eq(&last_view);
        quiet_rounds = if types::state(node).has_renamed.swap(false, Relaxed) || is_new_view {
            0
        } else {
            quiet_rounds.wrapping_add(1)
        };
        let is_due = quiet_rounds < ROUNDS_AFTER_CHANGE || quiet_rounds.is_multiple_of(ROUNDS_PER_SEARCH);
        if is_due && view.members.nodes.len() > 1 {
            for partition in PartitionId::all().filter(|partition| view.coordinator(*partition) == Some(node.id)) {
                if renames::recover(partition, node).await {
                    quiet_rounds = 0;
                }
            }
        }
        task.finish_round(None);
    }
}
