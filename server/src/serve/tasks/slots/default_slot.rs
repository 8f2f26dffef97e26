//! The task that gathers and spreads all keys as the size of the cluster calls for it.

use std::sync::Arc;
use std::time::Duration;

use replica::{Answer, Operation, PartitionId, Request, View};
use tokio::time::Instant;

use crate::acl::User;
use crate::command::slot_moves::{Edit, Unmoved, change};
use crate::keyspace::slots::default_slot::Policy;
use crate::keyspace::slots::rules::{KeySet, ONLY_SLOT, Origin, Rules};
use crate::node::Node;
use crate::node::default_slot::DefaultMove;
use crate::node::slot_moves::roster;
use crate::os::ticks::Ticks;
use crate::resp::Reply;

/// Settings and the releases of peers change without a signal, so the task also looks this often.
const PERIOD: Duration = Duration::from_secs(1);
/// A spread of any keys begins once the layout has been at rest for this long. A further node may follow, or the new one may
/// be about to replace a member that is still up.
const REST_TIME: Duration = Duration::from_secs(10);

pub(super) async fn run(node: &Arc<Node>) {
    let mut changes = node.slot_moves.changes.subscribe();
    let mut unsettled_at = Instant::now();
    let mut last_failure = None;
    let mut ticks = Ticks::every(PERIOD);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = changes.changed() => {}
        }
        let view = node.view();
        let Some(due) = node.next_default_move() else {
            unsettled_at = Instant::now();
            continue;
        };
        // Keys that go to a partition while it is copied would be sent twice.
        if due == DefaultMove::Spread && is_copying(&view) {
            unsettled_at = Instant::now();
        }
        let roster = roster(&view);
        let is_driver = roster.has_majority() && roster.alive.first() == Some(&node.id);
        if !is_driver {
            continue;
        }
        let is_early_spread = due == DefaultMove::Spread && unsettled_at.elapsed() < REST_TIME;
        if is_early_spread && has_keys(node).await {
            continue;
        }
        let failure = perform(due, node).await.err();
        if let Some(why) = &failure {
            if failure != last_failure {
                tracing::warn!("keys will change their slots later: {why}");
            }
            tokio::time::sleep(PERIOD).await;
        }
        last_failure = failure;
    }
}

async fn has_keys(node: &Node) -> bool {
    let count = node.ask(Request::new(PartitionId::of_slot(ONLY_SLOT), "", Operation::Count)).await;
    !matches!(count, Answer::Count(0, _))
}

/// Returns whether a reachable node bootstraps a partition.
fn is_copying(view: &View) -> bool {
    PartitionId::all().any(|partition| view.replicas(partition).filling.iter().any(|node| view.alive.contains(node)))
}

async fn perform(due: DefaultMove, node: &Arc<Node>) -> Result<(), String> {
    // The cluster may change again while the proposal waits.
    let apply = |rules: &mut Rules| match node.due_default_move(rules) {
        Some(DefaultMove::Gather) if due == DefaultMove::Gather => rules.gather(&KeySet::All, Origin::Automatic),
        Some(DefaultMove::Spread) if due == DefaultMove::Spread => *rules = node.spread_rules(rules),
        _ => {}
    };
    let (description, max_bytes) = match due {
        DefaultMove::Gather => {
            ("GATHER ALL, as every node holds every key", Some(node.config.auto_slot_max_bytes.get()))
        }
        DefaultMove::Spread => ("SPREAD ALL, as there are more nodes than replicas", None),
    };
    let edit = Edit { apply: &apply, description: description.to_owned(), user: &User::internal(), max_bytes };
    match change(&edit, node).await {
        Ok(()) => Ok(()),
        Err(Unmoved::TooLarge) => {
            tracing::warn!(
                "the keys stay spread, so only those of one slot have one order: DOT.SLOTS DEFAULT gathers them"
            );
            node.set_slot_policy(Policy::Unset)
        }
        Err(unmoved) => match unmoved.into_reply() {
            Reply::Error(why) => Err(why),
            other => Err(format!("{other:?}")),
        },
    }
}
