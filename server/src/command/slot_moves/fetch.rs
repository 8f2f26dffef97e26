//! Brings the keys of a command to their partitions before it starts.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use replica::{ByteString, PartitionId};
use tokio::time::{Instant, sleep, timeout};

use crate::command::slot_moves::pool;
use crate::command::slot_moves::transfer::{Failed, Mover};
use crate::keyspace::slots::Footprint;
use crate::node::Node;
use crate::node::slot_moves::Pass;
use crate::resp::Reply;

/// The keys that one command fetches at once.
const KEYS_AT_ONCE: usize = 48;
const RETRY_DELAY: Duration = Duration::from_millis(5);

impl Node {
    /// Waits until a command can use these keys in their partitions.
    ///
    /// # Errors
    /// The client's own timeout has passed, or the keys have been out of reach for `timeout-ms`.
    pub(crate) async fn pass(&self, footprint: &Footprint, timeout_ms: Option<u32>) -> Result<Pass, Reply> {
        let mut failing_since = None;
        loop {
            let pass = self.wait_while_held(footprint, timeout_ms).await?;
            if !self.slots.is_in_transit() {
                return Ok(pass);
            }
            let own_limit = timeout_ms.map(|ms| Duration::from_millis(ms.into()));
            let why = match timeout(own_limit.unwrap_or(Duration::MAX), Box::pin(fetch(footprint.names(), self))).await
            {
                Ok(Ok(())) => return Ok(pass),
                Ok(Err(why)) => why,
                Err(_) => return Err(refusal("have not arrived in time")),
            };
            drop(pass);
            let limit = own_limit.unwrap_or(Duration::from_millis(self.config.timeout_ms.get()));
            if self.slots.known().state.open_proposal().is_none()
                && failing_since.get_or_insert_with(Instant::now).elapsed() > limit
            {
                return Err(refusal(&format!("cannot be fetched: {why}")));
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

fn refusal(why: &str) -> Reply {
    Reply::error(format!(
        "TRYAGAIN the keys are moving to another slot (DOT.SLOTS STATUS), and {why}; nothing was changed"
    ))
}

/// Fetches those of some keys that may be in transit. The caller has a pass.
pub(crate) async fn fetch(names: &[Vec<u8>], node: &Node) -> Result<(), Failed> {
    let mover = Mover::new(node, node);
    let missing: Vec<Vec<u8>> = names.iter().filter(|name| node.may_be_in_transit(name)).cloned().collect();
    if (1..=KEYS_AT_ONCE).contains(&missing.len()) {
        pool::fetch(&missing, &mover).await;
    }
    for names in missing.chunks(KEYS_AT_ONCE) {
        let _claim = node.slot_moves.arrivals.claim(names).await;
        let ways = ways_of(names, node);
        // All searches come before any transfer: a key may be on its way from one former partition to another.
        let mut searches = Vec::new();
        for (way, names) in &ways {
            searches.push(mover.find(way.source, names.clone()));
        }
        let found = try_join_all(searches).await?;
        let mut transfers = Vec::new();
        for (way, names) in ways.keys().zip(&found) {
            transfers.push(mover.transfer(way.source, way.target, names));
        }
        try_join_all(transfers).await?;
        node.slot_moves.arrivals.add(mover.period, &mover.roster, names);
    }
    // Meanwhile the first ones may have been forgotten.
    if missing.len() > KEYS_AT_ONCE {
        node.slot_moves.arrivals.add(mover.period, &mover.roster, names);
    }
    Ok(())
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Way {
    source: PartitionId,
    target: PartitionId,
}

/// Groups the keys that may be in transit. None is left to the stand-ins: an owner that came into reach before the command has run
/// would answer that the key does not exist.
fn ways_of(names: &[Vec<u8>], node: &Node) -> BTreeMap<Way, Vec<ByteString>> {
    let mut ways = BTreeMap::<Way, Vec<ByteString>>::new();
    for name in names.iter().filter(|name| node.may_be_in_transit(name)) {
        let known = node.slots.known();
        let target = known.rules().partition(name);
        for source in known.former_homes(name) {
            let names = ways.entry(Way { source, target }).or_default();
            if !names.iter().any(|other| other.0 == *name) {
                names.push(name.clone().into());
            }
        }
    }
    ways
}
