//! The task that starts, trims and removes [change feeds](crate::feeds::definitions).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use replica::{Context, KeyHash, PartitionId, Request};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::base::resp::Reply;
use crate::base::tasks::Task;
use crate::cluster::slots::transit::roster;
use crate::feeds;
use crate::feeds::calls::{FeedCall, repairing, send};
use crate::feeds::definitions::{self, Feed, Feeds, Ids};
use crate::feeds::watching::{edit_started_feeds, set_feed_id};
use crate::moves::change::hand_over;
use crate::pipeline::Host;

const PARTITIONS_AT_ONCE: usize = 32;
const RETRY_TIME: Duration = Duration::from_millis(500);
/// The time that the commands in flight get to end.
const DRAIN_TIME: Duration = Duration::from_secs(30);
/// A feed is trimmed four times within its retention, within these bounds, and soon after a start.
const TRIM_INTERVAL_S: (u64, u64) = (1, 3_600);
const FIRST_TRIM_S: u64 = 60;

/// The next step that this node must take.
enum Duty {
    /// Declare that it writes the entries of exactly these feeds, some of which may not have started.
    Declare(Ids, bool),
    /// Give a feed a new id, with which it starts again.
    NameFeed(Vec<u8>),
    Start(Feed),
    RemoveEnded(Ids),
}

fn next_duty(feeds: &Feeds, node: &Host) -> Option<Duty> {
    let (ids, roster) = (feeds.ids(), roster(&node.view()));
    let declared = feeds.declared_by(node.id);
    if declared != ids {
        // It has keys or writes from outside the feed, unless it has just joined without any.
        let join = &node.membership.join;
        let has_missed = |feed: &&Feed| feeds.has_started(feed) && feed.id.is_some_and(|id| !declared.contains(&id));
        if (!join.is_first || join.brought_keys_in_one_slot.is_some())
            && let Some(feed) = feeds.all.iter().find(has_missed)
        {
            return Some(Duty::NameFeed(feed.prefix.clone()));
        }
        let is_starting = ids.difference(&declared).any(|id| !feeds.started.contains(id));
        return Some(Duty::Declare(ids, is_starting));
    }
    (roster.alive.first() == Some(&node.id)).then_some(())?;
    let by_member: Vec<Ids> = roster.members.iter().map(|member| feeds.declared_by(*member)).collect();
    for feed in &feeds.all {
        match feed.id {
            None => return Some(Duty::NameFeed(feed.prefix.clone())),
            Some(id) if !feeds.has_started(feed) && by_member.iter().all(|ids| ids.contains(&id)) => {
                return Some(Duty::Start(feed.clone()));
            }
            Some(_) => {}
        }
    }
    let ended = feeds.started.iter().copied().filter(|id| by_member.iter().all(|ids| !ids.contains(id)));
    Some(ended.collect::<Ids>()).filter(|ended| !ended.is_empty()).map(Duty::RemoveEnded)
}

pub(crate) async fn run(task: Task, node: &Arc<Host>) {
    tokio::join!(take_part(&task, node), trim(node));
}

async fn take_part(task: &Task, node: &Arc<Host>) {
    let mut known = feeds::state(node).known.subscribe();
    loop {
        let feeds = known.borrow_and_update().clone();
        let Some(duty) = next_duty(&feeds, node) else {
            // The sender lives as long as the node.
            let _ = known.changed().await;
            continue;
        };
        task.start_round();
        let error = perform(duty, node).await.err();
        task.finish_round(error.clone());
        if error.is_some() {
            sleep(RETRY_TIME).await;
        }
    }
}

async fn in_all_partitions(work: impl AsyncFn(PartitionId) -> Result<(), Reply>) -> Result<(), String> {
    let done =
        stream::iter(PartitionId::all()).map(Ok).try_for_each_concurrent(PARTITIONS_AT_ONCE, |it| work(it)).await;
    done.map_err(|reply| if let Reply::Error(why) = reply { why } else { format!("{reply:?}") })
}

async fn perform(duty: Duty, node: &Arc<Host>) -> Result<(), String> {
    let mut outcome = Ok(());
    match duty {
        Duty::Declare(ids, is_starting) => {
            if is_starting {
                let drained = timeout(DRAIN_TIME, node.drain_commands()).await;
                hand_over(drained.map_err(|_| "the commands in flight have not ended")?, node).await?;
            }
            // After a restart it must write the entries from its first write on.
            node.save_decisions();
            let ids = definitions::encode(&ids);
            node.with_cluster(|cluster, _, out| outcome = cluster.declare(definitions::DECLARED, ids.as_deref(), out));
        }
        Duty::NameFeed(prefix) => outcome = set_feed_id(node, &prefix, true),
        Duty::Start(feed) => {
            in_all_partitions(async |partition| add_keys(&feed, partition, node).await).await?;
            outcome = edit_started_feeds(node, |started| started.extend(feed.id));
            node.save_decisions();
        }
        Duty::RemoveEnded(ended) => {
            in_all_partitions(async |partition| {
                while send(FeedCall::RemoveEnded.to_request(partition), node).await? {}
                Ok(())
            })
            .await?;
            outcome = edit_started_feeds(node, |started| started.retain(|id| !ended.contains(id)));
        }
    }
    outcome.map_err(|why| why.to_string())
}

/// Adds the existing keys of a partition to a feed. Every owner first gets the writes that were made without entries.
async fn add_keys(feed: &Feed, partition: PartitionId, node: &Host) -> Result<(), Reply> {
    let quorum = repairing(Some(node.view().replicas(partition).owners()));
    let clock: Context = send(Request { quorum, ..FeedCall::Clock.to_request(partition) }, node).await?;
    let mut next = (!clock.is_empty()).then_some(KeyHash(0));
    while let Some(from) = next {
        let request = FeedCall::AddKeys { feed: feed.prefix.clone().into(), from }.to_request(partition);
        next = send(Request { session: Some(Box::new(clock.clone())), ..request }, node).await?;
    }
    Ok(())
}

/// Trims the feeds in the partitions that this node coordinates.
async fn trim(node: &Host) {
    let interval_s = |feed: &Feed| (feed.retention_s / 4).clamp(TRIM_INTERVAL_S.0, TRIM_INTERVAL_S.1);
    let in_seconds = |seconds| Instant::now() + Duration::from_secs(seconds);
    let mut known = feeds::state(node).known.subscribe();
    // For each feed: the time of its next trim, and the dots that have been checked in each partition.
    let mut trims: HashMap<Option<u64>, (Instant, HashMap<PartitionId, Context>)> = HashMap::new();
    loop {
        let feeds = known.borrow_and_update().clone();
        trims.retain(|id, _| feeds.all.iter().any(|feed| feed.id == *id));
        for feed in feeds.all.iter().filter(|feed| feeds.has_started(feed)) {
            let (due, checked) = trims.entry(feed.id).or_insert_with(|| (in_seconds(FIRST_TRIM_S), HashMap::new()));
            if *due <= Instant::now() {
                let view = node.view();
                for partition in PartitionId::all().filter(|it| view.coordinator(*it) == Some(node.id)) {
                    // A partition that fails is trimmed the next time.
                    let _ = trim_partition(feed, partition, checked.entry(partition).or_default(), node).await;
                }
                *due = in_seconds(interval_s(feed));
            }
            *due = in_seconds(interval_s(feed)).min(*due);
        }
        let next = trims.values().map(|(due, _)| *due).min().unwrap_or_else(|| in_seconds(TRIM_INTERVAL_S.1));
        let _ = timeout_at(next, known.changed()).await;
    }
}

async fn trim_partition(feed: &Feed, partition: PartitionId, checked: &mut Context, node: &Host) -> Result<(), Reply> {
    let mut has_more = true;
    while has_more {
        let call = FeedCall::Trim {
            feed: feed.prefix.clone().into(),
            retention_s: feed.retention_s,
            checked: checked.clone(),
        };
        (*checked, has_more) = send(call.to_request(partition), node).await?;
    }
    Ok(())
}
