//! The task that counts the keys with conflicts, and reports their number to the peers and the log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use replica::{Answer, CellId, CellKind, KeyHash, Operation, PartitionId, Quorum, Read, Request};
use tokio::time::Instant;

use crate::base::os::ticks::Ticks;
use crate::base::tasks::Task;
use crate::cluster::peer::PeerFrame;
use crate::conflicts;
use crate::conflicts::counts::{Count, conflict_count};
use crate::pipeline::Host;
use crate::types::document;
use crate::types::key_pages::{conflicts_operation, decode_page};

const INTERVAL: Duration = Duration::from_secs(2);
/// Clients wait while a page is read.
const PAGE_KEYS: u32 = 16;
/// The task rests this many times as long as a count has taken, and less while the number changes.
const REST_FACTOR: u32 = 50;
const SHORT_REST_FACTOR: u32 = 4;
const MAX_REST: Duration = Duration::from_secs(30);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) async fn run(task: Task, node: &Arc<Host>) {
    tokio::join!(count(&task, node), report(node));
}

async fn count(task: &Task, node: &Arc<Host>) {
    let mut ticks = Ticks::every(INTERVAL);
    loop {
        task.start_round();
        let began = Instant::now();
        let before = conflicts::state(node).counts.of(node.id);
        let mut counts = BTreeMap::new();
        // A count fails while coordinators change. The last one stands until then.
        if let Some(found) = count_coordinated(node).await {
            counts = found;
            conflicts::state(node).counts.update(node.id, |own| *own = counts.values().copied().sum());
        }
        task.finish_round(None);
        let factor = if conflicts::state(node).counts.of(node.id) == before { REST_FACTOR } else { SHORT_REST_FACTOR };
        let rest_until = Instant::now() + (began.elapsed() * factor).min(MAX_REST);
        loop {
            ticks.tick().await;
            // A client's listing may have found a partition free of conflicts meanwhile.
            let candidates = conflicts::state(node).counts.candidates();
            if counts.extract_if(.., |partition, _| !candidates.contains(partition)).count() > 0 {
                conflicts::state(node).counts.update(node.id, |own| *own = counts.values().copied().sum());
            }
            if Instant::now() >= rest_until {
                break;
            }
        }
    }
}

async fn count_coordinated(node: &Host) -> Option<BTreeMap<PartitionId, Count>> {
    let view = node.view();
    let mut counts = BTreeMap::new();
    for partition in conflicts::state(node).counts.candidates() {
        if view.coordinator(partition) != Some(node.id) {
            continue;
        }
        let mut cursor = Some(KeyHash(0));
        while let Some(from) = cursor {
            let request = Request::new(partition, Vec::new(), conflicts_operation(from, PAGE_KEYS));
            let Answer::Found(found) = node.ask(Request { quorum: Quorum::of(1), ..request }).await else {
                return None;
            };
            let (keys, next) = decode_page(&found).ok()?;
            let count: &mut Count = counts.entry(partition).or_default();
            for (key, kind) in keys.into_iter().filter(|(key, _)| !node.slots.is_leftover(&key.0, partition)) {
                count.keys += 1;
                if kind == CellKind::Document && has_devices(key.0, partition, node).await? {
                    count.of_devices += 1;
                }
            }
            cursor = next;
        }
    }
    Some(counts)
}

async fn has_devices(stored_name: Vec<u8>, partition: PartitionId, node: &Host) -> Option<bool> {
    let note = CellId { kind: CellKind::Note, name: document::DEVICES.into() };
    let request = Request::new(partition, stored_name, Operation::Read(Read::Cells(vec![note])));
    let Answer::Found(found) = node.ask(Request { quorum: Quorum::of(1), ..request }).await else { return None };
    Some(found.of(CellKind::Note).next().is_some())
}

async fn report(node: &Host) {
    let mut ticks = Ticks::every(INTERVAL);
    let mut logged = 0;
    let mut next_warning = Instant::now();
    loop {
        ticks.tick().await;
        let own = conflicts::state(node).counts.of(node.id);
        for peer in node.view().alive.iter().filter(|peer| **peer != node.id) {
            node.peers.send(*peer, &PeerFrame::DeviceConflicts(own.of_devices));
            node.peers.send(*peer, &PeerFrame::Conflicts(own.keys));
        }
        let count = conflict_count(node);
        let total = count.keys.saturating_sub(count.of_devices);
        if total > logged && Instant::now() >= next_warning {
            tracing::warn!("keys with conflicts: {total}; `dotted conflicts` shows and resolves them");
            next_warning = Instant::now() + WARNING_INTERVAL;
            logged = total;
        } else if total == 0 && logged > 0 {
            tracing::info!("no key has conflicts any more");
            logged = 0;
        }
    }
}
