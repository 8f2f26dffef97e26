//! Brings the removals of a node that was cut off to the keys that have moved meanwhile, and discards the others.

use std::collections::{BTreeMap, BTreeSet};

use replica::{ByteString, PartitionId, Retraction};

use crate::moves;
use crate::moves::calls::TransferCall;
use crate::moves::transfer::{Failed, Mover, Transport};

impl<T: Transport> Mover<'_, T> {
    /// Returns the retractions that follow a page of them.
    async fn next_retractions(&self, partition: PartitionId, page: &[Retraction]) -> Result<Vec<Retraction>, Failed> {
        self.call(partition, TransferCall::Retractions(page.last().map(Retraction::name).unwrap_or_default())).await
    }

    /// Transfers the strays that have retractions. Nothing else may be left of them.
    pub(super) async fn forward_retractions(&self, source: PartitionId) -> Result<(), Failed> {
        let mut page = self.next_retractions(source, &[]).await?;
        while !page.is_empty() {
            let mut by_target = BTreeMap::<PartitionId, BTreeSet<ByteString>>::new();
            for Retraction { key, .. } in &page {
                let known = self.node.slots.known();
                if moves::state(self.node).strays.is_stray(&key.0, source, &known) {
                    by_target.entry(known.rules().partition(&key.0)).or_default().insert(key.clone());
                }
            }
            for (target, names) in by_target {
                self.transfer(source, target, &Vec::from_iter(names)).await?;
            }
            page = self.next_retractions(source, &page).await?;
        }
        Ok(())
    }

    /// Removes the retractions of the keys that are at home in a partition, and first applies them to those that have been elsewhere. No key
    /// may be in transit.
    ///
    /// # Errors
    /// Why it has stopped. It can be repeated.
    pub async fn end_retractions(
        &self,
        partition: PartitionId,
        is_home: impl Fn(&[u8]) -> bool,
        has_moved: impl Fn(&[u8]) -> bool,
    ) -> Result<(), Failed> {
        let mut page = self.next_retractions(partition, &[]).await?;
        while !page.is_empty() {
            let mut ended: Vec<Retraction> =
                page.iter().filter(|retraction| is_home(&retraction.key.0)).cloned().collect();
            let names = ended.iter().map(Retraction::name).collect();
            ended.retain(|retraction| has_moved(&retraction.key.0));
            self.call::<()>(partition, TransferCall::EndRetractions(ended, names)).await?;
            page = self.next_retractions(partition, &page).await?;
        }
        Ok(())
    }
}
