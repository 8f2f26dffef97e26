//! The task that saves, shares and corrects the count of [what each subject has stored](crate::documents::uploads).

use std::sync::Arc;
use std::time::Duration;

use replica::{Answer, CellKind, Namespace, Operation, Read, Request};
use tokio::time::{Instant, sleep};

use crate::base::tasks::{Task, every};
use crate::cluster::peer::news::UsageNews;
use crate::cluster::slots::Footprint;
use crate::documents;
use crate::documents::quotas::{deletion_bytes, send_usage_news};
use crate::feeds::calls as feed_calls;
use crate::feeds::calls::FeedCall;
use crate::pipeline::Host;
use crate::types::document;

const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// All subjects' deleted documents are forgotten at this interval.
const SWEEP_INTERVAL: Duration = Duration::from_secs(6 * 3_600);
const PAGE_KEYS: usize = 100;
/// A recount rests this many times as long as it works, because a subject at its quota asks for one again and again.
const REST_FACTOR: u32 = 9;

pub(crate) async fn run(task: Task, node: &Arc<Host>) {
    tokio::join!(save(&task, node), recount_at_quota(node), sweep(node));
}

async fn save(task: &Task, node: &Arc<Host>) {
    let uploads = &documents::state(node).uploads;
    let mut ticks = every(SAVE_INTERVAL);
    loop {
        ticks.tick().await;
        task.start_round();
        let totals: Vec<_> = uploads.save().iter().map(|name| (name.clone(), uploads.total(name))).collect();
        if !totals.is_empty() {
            send_usage_news(node, UsageNews::Totals(totals));
        }
        task.finish_round(None);
    }
}

async fn recount_at_quota(node: &Host) {
    loop {
        sleep(SAVE_INTERVAL).await;
        let names = std::mem::take(&mut *documents::state(node).recounts.lock());
        for name in names {
            recount(&name, &Read::All, node).await;
        }
    }
}

async fn sweep(node: &Host) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        let names: Vec<String> = documents::state(node).uploads.with_totals(|totals| totals.keys().cloned().collect());
        for name in names {
            recount(&name, &Read::Summary, node).await;
        }
    }
}

/// Forgets a subject's shares of deleted documents. If it reads whole keys, it also cuts each share to its document's size.
async fn recount(name: &str, read: &Read, node: &Host) {
    let mut from = Vec::new();
    loop {
        let began = Instant::now();
        let keys = documents::state(node).uploads.keys(name, &from, PAGE_KEYS);
        let Some(last) = keys.last() else { return };
        from = [last, &[0][..]].concat();
        for key in &keys {
            let stored = Namespace::default().stored(key).into_owned();
            let Ok(_pass) = node.pass(&Footprint::Keys(vec![stored.clone()]), None).await else { continue };
            let partition = node.slots.partition_of_stored(&stored);
            let request = Request::new(partition, stored.clone(), Operation::Read(read.clone()));
            let answer = node.ask(request).await;
            let Answer::Found(found) = &answer else { continue };
            if found.counts.of(CellKind::Document) == 0 {
                let mut bytes = deletion_bytes(node, key);
                if bytes > 0
                    && feed_calls::send(FeedCall::HasEntry(stored.into()).to_request(partition), node).await
                        == Ok(false)
                {
                    bytes = 0;
                }
                documents::state(node).uploads.update(name, key, &|share| share.after_deletion(bytes));
            } else if *read == Read::All {
                let bytes =
                    answer.size_bytes() as u64 + document::overhead_bytes(key, found.of(CellKind::Note).count() as u64);
                documents::state(node).uploads.update(name, key, &|share| share.within(bytes));
            }
        }
        sleep(began.elapsed() * REST_FACTOR).await;
    }
}
