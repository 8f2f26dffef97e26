//! Fetches the keys of concurrent commands in one round, as a group commit does with writes.
//!
//! A fetch takes six calls, and three of them go to the source. In a spread that is one partition for all keys, so a round makes those
//! three once. Each key takes the steps of a [transfer](super::transfer) in their order. A round does only the usual case, and leaves
//! the rest to each command's own fetch: large keys, open receipts, several former slots, and netsplits.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use replica::{ByteString, PartitionId};
use tokio::time::timeout;

use crate::moves::calls::{Piece, Probed, TransferCall};
use crate::moves::ledger::{Names, Removals, Scope, Stamp};
use crate::moves::transfer::{Failed, Mover, reachable_owners};
use crate::pipeline::Host;

const ROUND_KEYS: usize = 256;
const ROUND_BYTES: usize = 256 * 1024;
/// A round may wait for the partition of another command's key. So a command waits only this long for its turn, and for its round.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// The keys that go to one partition, and the state of its ledger before they were exported.
struct Delivery {
    target: PartitionId,
    stamp: Stamp,
    pieces: Vec<Piece>,
}

/// Tries to fetch these keys together with those of other commands. The caller has a pass, and fetches what is left.
pub(crate) async fn fetch(names: &[Vec<u8>], mover: &Mover<'_, &Host>) {
    let node = mover.node;
    let arrivals = &node.transit.arrivals;
    arrivals.add_to_pool(names);
    let Ok(_turn) = timeout(MAX_WAIT, arrivals.round.lock()).await else { return };
    // The round before may have taken them along.
    if !names.iter().any(|name| node.may_be_in_transit(name)) {
        return;
    }
    let mut pooled = names.to_vec();
    pooled.extend(arrivals.take_pool());
    pooled.truncate(ROUND_KEYS);
    let rounds = by_source(pooled, node).into_iter().map(|(source, names)| mover.fetch_round(source, names));
    // Each command meets a failure again in its own fetch, which reports it.
    let _ = timeout(MAX_WAIT, join_all(rounds)).await;
}

/// Groups the keys that have one former partition, and a majority of the owners of both.
fn by_source(mut names: Vec<Vec<u8>>, node: &Host) -> BTreeMap<PartitionId, Vec<ByteString>> {
    let view = node.view();
    let has_majority = |partition| reachable_owners(partition, &view) >= view.replicas(partition).majority().into();
    crate::base::cold::sort(&mut names);
    names.dedup();
    let mut by_source = BTreeMap::<PartitionId, Vec<ByteString>>::new();
    for name in names.into_iter().filter(|name| node.may_be_in_transit(name)) {
        let known = node.slots.known();
        if let [source] = Vec::from_iter(known.former_homes(&name))[..]
            && has_majority(source)
            && has_majority(known.rules().partition(&name))
        {
            by_source.entry(source).or_default().push(name.into());
        }
    }
    by_source
}

impl Mover<'_, &Host> {
    async fn fetch_round(&self, source: PartitionId, names: Vec<ByteString>) -> Result<(), Failed> {
        if !self.has_majority() || self.node.slots.known().state.open_proposal().is_some() {
            return Ok(());
        }
        let found = self.find(source, names.clone()).await?;
        self.note_arrived(names.into_iter().filter(|name| !found.contains(name)));

        let mut by_target = BTreeMap::<PartitionId, Vec<ByteString>>::new();
        for name in found {
            by_target.entry(self.node.slots.partition_of_stored(&name.0)).or_default().push(name);
        }
        let probes = by_target.iter().map(|(target, names)| {
            let scope = Scope { source: Some(source), names: Names::of(names) };
            self.call::<Probed>(*target, TransferCall::Probe(scope, Vec::new()))
        });
        let probed = try_join_all(probes).await?;
        let mut deliveries = Vec::new();
        let mut delivery_of = BTreeMap::new();
        for ((target, names), Probed { stamp, has_receipt, .. }) in by_target.into_iter().zip(probed) {
            if !has_receipt {
                delivery_of.extend(names.into_iter().map(|name| (name, deliveries.len())));
                deliveries.push(Delivery { target, stamp, pieces: Vec::new() });
            }
        }
        if deliveries.is_empty() {
            return Ok(());
        }

        let names = delivery_of.keys().cloned().collect();
        let export = TransferCall::Export { names, after: None, max_bytes: ROUND_BYTES, is_loan: false };
        let pieces: Option<Vec<Piece>> = self.call(source, export).await?;
        for piece in pieces.into_iter().flatten().filter(|piece| !piece.removal.is_partial && !piece.is_empty()) {
            if let Some(index) = delivery_of.get(&piece.removal.name) {
                deliveries[*index].pieces.push(piece);
            }
        }
        deliveries.retain(|delivery| !delivery.pieces.is_empty());
        let delivered = deliveries.into_iter().map(async |Delivery { target, stamp, pieces }| {
            let receipt = self.deliver(source, target, stamp, pieces).await;
            Some((target, receipt.ok()??))
        });
        let receipts: Vec<_> = join_all(delivered).await.into_iter().flatten().collect();
        if receipts.is_empty() {
            return Ok(());
        }

        let removals: Removals = receipts.iter().flat_map(|(_, receipt)| receipt.removals.clone()).collect();
        self.call::<()>(source, TransferCall::Remove(removals.clone())).await?;
        let drops =
            receipts.iter().map(|(target, receipt)| self.call::<()>(*target, TransferCall::DropReceipt(receipt.id)));
        try_join_all(drops).await?;
        self.note_arrived(removals.into_iter().map(|removal| removal.name));
        Ok(())
    }

    fn note_arrived(&self, names: impl Iterator<Item = ByteString>) {
        self.node.transit.arrivals.add(self.period, &self.roster, &names.map(|name| name.0).collect::<Vec<_>>());
    }
}
