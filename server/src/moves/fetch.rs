//! Brings the keys of a command to their partitions before it starts.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use replica::{ByteString, PartitionId};

use crate::moves::pool;
use crate::moves::transfer::{Failed, Mover};
use crate::pipeline::Host;

/// The keys that one command fetches at once.
const KEYS_AT_ONCE: usize = 48;

/// Fetches those of some keys that may be in transit. The caller has a pass.
pub(crate) async fn fetch(names: &[Vec<u8>], node: &Host) -> Result<(), Failed> {
    let mover = Mover::new(node, node);
    let missing: Vec<Vec<u8>> = names.iter().filter(|name| node.may_be_in_transit(name)).cloned().collect();
    for name in &missing {
        mover.catch_up(node.slots.partition_of_stored(name)).await?;
    }
    if (1..=KEYS_AT_ONCE).contains(&missing.len()) {
        pool::fetch(&missing, &mover).await;
    }
    for names in missing.chunks(KEYS_AT_ONCE) {
        let _claim = node.transit.arrivals.claim(names).await;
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
        node.transit.arrivals.add(mover.period, &mover.roster, names);
    }
    // Meanwhile the first ones may have been forgotten.
    if missing.len() > KEYS_AT_ONCE {
        node.transit.arrivals.add(mover.period, &mover.roster, names);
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
fn ways_of(names: &[Vec<u8>], node: &Host) -> BTreeMap<Way, Vec<ByteString>> {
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
