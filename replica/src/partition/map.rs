//! Runs map and reduce over a page of local keys.

use crate::operation::Failure;
use crate::partition::Partition;
use crate::partition::keys::Keys;
use crate::partition::procedure::{Mapped, Procedures};
use crate::partition::reduced::Reduced;
use crate::partition::write::{Moment, Writing};
use crate::record::{self, KeyHash};
use crate::store::Txn;

/// The size limit for the results of one page.
const MAPPED_BYTES: usize = 8 * 1024 * 1024;

/// The number of keys loaded at a time. Each comes with its value.
const READ_AT_ONCE: u32 = 16;

impl Partition {
    /// Maps and reduces a page of keys from a hash on, and returns the results and the start of the next page. The page
    /// ends early if it takes too long.
    pub(crate) fn map_page(
        &mut self,
        txn: &mut Txn<'_>,
        (from, count): (KeyHash, u32),
        job: &[u8],
        procedures: &dyn Procedures,
        moment: Moment,
    ) -> Result<(Mapped, Option<KeyHash>), Failure> {
        let (mut results, is_long) = (Reduced::default(), procedures.page_is_long());
        let (mut next, mut left) = (Some(from), count);
        while let Some(from) = next.filter(|_| left > 0 && (left == count || !is_long())) {
            let (keys, following) = self.page(txn, from, left.min(READ_AT_ONCE), false, moment.wall_ms)?;
            (next, left) = (following, left.saturating_sub(READ_AT_ONCE));
            let mut last = None;
            for (key, kind) in keys {
                // Keys with the same hash prefix must be on one page.
                let hash = record::key_hash(&key.0).page();
                if last.replace(hash).is_some_and(|last| last != hash) && is_long() {
                    return Ok((results.into_values().collect(), Some(hash)));
                }
                let mut writing = Writing::new(moment);
                let mut seen = Keys::new(self, txn, &mut writing).into_looking();
                let mapped = procedures.map(job, &key.0, kind, &mut seen);
                for (name, value) in seen.verdict(mapped)? {
                    results.add(procedures, job, name, value)?;
                }
                if results.bytes() > MAPPED_BYTES {
                    return Err(Failure::TooMuch { limit_bytes: MAPPED_BYTES as u64 });
                }
            }
        }
        Ok((results.into_values().collect(), next))
    }
}
