//! The task that gathers the keys of a single node for a second one, and logs the members that get none.

use std::sync::Arc;
use std::time::Duration;

use crate::access::User;
use crate::base::os::ticks::Ticks;
use crate::base::resp::Reply;
use crate::cluster::slots::rules::{KeySet, Origin, Rules};
use crate::moves::change::{Edit, change};
use crate::pipeline::Host;

const PERIOD: Duration = Duration::from_secs(1);

pub(crate) async fn run(node: &Arc<Host>) {
    let mut changes = node.transit.changes.subscribe();
    let mut last_failure = None;
    let mut last_notice = None;
    let mut ticks = Ticks::every(PERIOD);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = changes.changed() => {}
        }
        let notice = node.members_without_keys();
        if notice != last_notice
            && let Some(text) = &notice
        {
            tracing::info!("{text}");
        }
        last_notice = notice;

        if !node.must_gather_for_joiner() {
            continue;
        }
        let failure = gather_all(node).await.err();
        if let Some(why) = &failure {
            if failure != last_failure {
                tracing::warn!("a joining node waits, because the keys cannot be gathered yet: {why}");
            }
            tokio::time::sleep(PERIOD).await;
        }
        last_failure = failure;
    }
}

async fn gather_all(node: &Arc<Host>) -> Result<(), String> {
    let apply = |rules: &mut Rules| {
        // An operator may choose spread keys while the proposal waits.
        if node.must_gather_for_joiner() {
            rules.gather(&KeySet::All, Origin::Automatic);
        }
    };
    let description = "GATHER ALL, as a second node joins".to_owned();
    let edit = Edit { apply: &apply, description, user: &User::internal(), max_bytes: None };
    change(&edit, node).await.map_err(|unmoved| match unmoved.into_reply() {
        Reply::Error(why) => why,
        other => format!("{other:?}"),
    })
}
