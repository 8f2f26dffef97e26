//! The reads of a call that use the partition's [index of conflicts](crate::partition::indexes::conflicts).

use crate::operation::{Failure, Read};
use crate::partition::calls::keys::Keys;
use crate::partition::indexes::conflicts::FindConflict;
use crate::partition::inspect::Page;
use crate::record::KeyHash;

impl Keys<'_, '_> {
    /// Returns a page of the keys in which `find` finds a conflict. The call must use stored names.
    ///
    /// # Errors
    /// That of `find`, or as [`Keys::read`].
    #[doc(hidden)]
    pub fn page_of_conflicts(&self, from: KeyHash, count_keys: u32, find: &FindConflict<'_>) -> Result<Page, Failure> {
        let partition = self.partitions.current();
        let (hashes, next) = partition.conflict_candidates(self.txn, from, count_keys, self.now_ms())?;
        let held_bytes = self.charged_bytes();
        let mut page = Vec::new();
        for hash in hashes {
            for key in partition.check_candidate(self.txn, hash, self.events() == 0, self.now_ms(), find)? {
                if let Some(kind) = self.read(&key, &Read::Summary)?.kind {
                    page.push((key.into(), kind));
                }
            }
            self.set_charged_bytes(held_bytes)?;
        }
        Ok((page, next))
    }

    /// Makes writes that cannot give a key its first conflict, so that no listing has to read it.
    ///
    /// # Errors
    /// That of `write`.
    #[doc(hidden)]
    pub fn without_new_conflicts(
        &mut self,
        key: &[u8],
        write: impl FnOnce(&mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let stored = self.locate(key)?;
        let was_candidate = self.partitions.current().caches.conflicts.borrow().contains(&stored);
        write(self)?;
        if !was_candidate {
            self.partitions.current().caches.conflicts.borrow_mut().remove(&stored);
        }
        Ok(())
    }
}
