//! The node's background tasks.

use std::sync::Arc;
use std::time::Duration;

use replica::{BEAT_MS, PartitionId, Presence, Settings};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use crate::error::Error;
use crate::net::tls::certificates::{DAY, warning};
use crate::node::Node;
use crate::storage::engine::EngineError;

/// Has the files read when a scrub is asked for, and as often and as slowly as a worker reads its records. (At the start
/// they have just been.)
pub(crate) fn scrub_files(node: Arc<Node>) -> Result<(), Error> {
    let Settings { scrub_every_ms, scrub_bytes_per_s, .. } = Settings::default();
    let mut pace = move |bytes| std::thread::sleep(Duration::from_secs_f64(bytes as f64 / scrub_bytes_per_s as f64));
    let reading = move || {
        loop {
            node.scrubs.rest(Duration::from_millis(scrub_every_ms));
            match node.disk.scrub(&mut pace) {
                // The engine has said so, and remembers it.
                Ok(()) | Err(EngineError::Damaged(_)) => {}
                Err(why) => tracing::error!("the scrub could not read the files of the records: {why}"),
            }
            *node.scrubs.reads_files() = false;
        }
    };
    std::thread::Builder::new().name("scrub".to_owned()).spawn(reading).map(drop).map_err(Error::Thread)
}

/// Takes what files are replaced by, and warns of what runs out, until the process ends.
pub(crate) async fn look_after_certificates(node: Arc<Node>) {
    if !node.certificates.has_files() {
        return;
    }
    let mut looks = interval(LOOK_TIME);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut said: Option<Instant> = None;
    loop {
        looks.tick().await;
        match node.certificates.renew() {
            Ok(false) => {}
            Ok(true) => {
                tracing::info!("the certificates were read again: who connects from now on is shown the new ones");
                said = None;
            }
            Err(why) => tracing::warn!("{why}; the node goes on with the certificates it has"),
        }
        if said.is_none_or(|said| said.elapsed() >= DAY) {
            said = Some(Instant::now());
            node.certificates.run_out().iter().filter_map(warning).for_each(|warning| tracing::warn!("{warning}"));
        }
    }
}

/// How often it is looked whether a file was replaced.
const LOOK_TIME: Duration = Duration::from_secs(5);

/// Says what has changed, as long as the node runs.
pub(crate) async fn announce(node: Arc<Node>) {
    let mut next = Instant::now();
    loop {
        node.holdings.has_changed.notified().await;
        sleep_until(next.max(Instant::now() + GATHER_TIME)).await;
        next = Instant::now() + PACE;
        let changed = node.holdings.take();
        node.with_cluster(|cluster, now, out| {
            let living = cluster.view().placement;
            let counts = |by: &Option<u64>| by.is_none_or(|placement| placement == living);
            for to in [Presence::Out, Presence::In] {
                let of = changed.iter().filter(|(_, (what, by))| *what == to && counts(by));
                let partitions: Vec<PartitionId> = of.map(|(partition, _)| *partition).collect();
                cluster.set_filled(&partitions, to, now, out);
            }
        });
    }
}

/// How long words are gathered at least.
const GATHER_TIME: Duration = Duration::from_millis(20);

/// How often they are said at most.
const PACE: Duration = Duration::from_millis(250);

pub(super) async fn beat(node: Arc<Node>) {
    let mut beats = tokio::time::interval(Duration::from_millis(BEAT_MS));
    beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        beats.tick().await;
        node.with_cluster(|cluster, now, out| {
            // Nobody is told that it is there once the others have been told that it goes.
            if !node.drain.is_leaving() {
                cluster.tick(now, out);
            }
        });
    }
}
