//! Map and reduce over a page of keys, where they are.

use crate::coverage::Reduced;
use crate::operation::Failure;
use crate::partition::Partition;
use crate::partition::keys::Keys;
use crate::partition::procedure::{Mapped, Procedures};
use crate::partition::write::{Moment, Writing};
use crate::record::{self, KeyHash};
use crate::store::Txn;

/// What one page may come to.
const MAPPED_BYTES: usize = 8 * 1024 * 1024;

/// How many keys are read before the first of them is looked at: with each comes its value.
const READ_AT_ONCE: u32 = 16;

impl Partition {
    /// What a page of keys, from a hash on, comes to; and where the next one begins. It is shorter than asked for if it
    /// takes long.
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
                // Keys whose hashes begin alike stand on one page.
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
