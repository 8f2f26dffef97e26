//! Runs map and reduce over a page of local keys.

use crate::operation::Failure;
use crate::partition::Partition;
use crate::partition::calls::keys::Keys;
use crate::partition::calls::procedure::{Mapped, Procedures};
use crate::partition::calls::reduced::Reduced;
use crate::partition::write::pending::{PendingWrite, WriteEnv};
use crate::record::{self, KeyHash};
use crate::store::Txn;

/// The size limit for the results of one page.
const MAX_RESULT_BYTES: usize = 8 * 1024 * 1024;

/// The number of keys loaded at a time. Each comes with its value.
const KEYS_PER_BATCH: u32 = 16;

impl Partition {
    /// Maps and reduces a page of keys from a hash on, and returns the results and the start of the next page. The page
    /// ends early if it takes too long.
    pub(crate) fn map_page(
        &mut self,
        txn: &mut Txn<'_>,
        (from, count): (KeyHash, u32),
        job: &[u8],
        procedures: &dyn Procedures,
        env: WriteEnv,
    ) -> Result<(Mapped, Option<KeyHash>), Failure> {
        let mut results = Reduced::default();
        let is_long = procedures.page_is_long();
        let mut next = Some(from);
        let mut left = count;
        while let Some(from) = next {
            let is_first_batch = left == count;
            if left == 0 || (!is_first_batch && is_long()) {
                break;
            }
            let (keys, following) = self.page(txn, from, left.min(KEYS_PER_BATCH), false, env.wall_ms)?;
            next = following;
            left = left.saturating_sub(KEYS_PER_BATCH);
            let mut last = None;
            for (key, kind) in keys {
                // Keys with the same hash prefix must be on one page.
                let hash = record::key_hash(&key.0).page();
                if last.replace(hash).is_some_and(|last| last != hash) && is_long() {
                    return Ok((results.into_values().collect(), Some(hash)));
                }
                let mut pending = PendingWrite::new(env);
                let mut handle = Keys::new(self, txn, &mut pending).into_read_only();
                let mapped = procedures.map(job, &key.0, kind, &mut handle);
                for (name, value) in handle.finish(mapped)? {
                    results.add(procedures, job, name, value)?;
                }
                if results.bytes() > MAX_RESULT_BYTES {
                    return Err(Failure::TooMuch { limit_bytes: MAX_RESULT_BYTES as u64 });
                }
            }
        }
        Ok((results.into_values().collect(), next))
    }
}
