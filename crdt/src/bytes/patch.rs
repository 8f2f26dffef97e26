//! Patches: the answer to a digest, with a checksum of what both replicas hold.
//!
//! ```text
//! patch = length:varint, context  shared dots:varint  checksum:8  delta
//! ```

use causal::{CausalContext, DecodeError, Reader};
use xxhash_rust::xxh3::xxh3_64;

use crate::bytes::saved::{seal, unseal};
use crate::bytes::{StoreBytes, StoreWriter, put_counted, put_varint};
use crate::kernel::twins::held;
use crate::{Delta, Digest, Replica, State, SyncError};

const MAGIC: &[u8; 3] = b"dcp";
/// Added to the number of shared dots if the checksum leaves out the anchors of elements, which one side may have compacted.
/// An earlier release then finds another number than its own, and skips the comparison.
const WITHOUT_ANCHORS: u64 = 1 << 62;
/// In place of that number if the patch answers no digest. No state has so many dots.
const UNCOMPARED: u64 = WITHOUT_ANCHORS - 1;

/// The changes that the sender of a [`Digest`] lacks. Unlike a plain [diff](State::diff), it reveals an actor that was
/// used twice, carries [compactions](Replica::compact), and has a checksum.
///
/// ```
/// use causal::Minter;
/// use crdt::{AwSet, Patch, Replica, SyncError};
/// let [mut old, mut reinstalled] = [1, 1].map(|actor| Replica::<AwSet<u64, String>>::new(Minter::once(actor)));
/// let _ = (old.edit(|cart| cart.add("milk"))?, reinstalled.edit(|cart| cart.add("eggs"))?);
/// let bytes = old.state().patch(&reinstalled.state().digest()).to_bytes();
/// assert_eq!(reinstalled.apply_patch(&Patch::from_bytes(&bytes)?), Err(SyncError::ActorReused));
/// # Ok::<(), crdt::Error<u64>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Patch<S: StoreBytes> {
    pub(crate) delta: Delta<S>,
    /// The sender's context.
    context: CausalContext<S::Actor>,
    /// The number of dots that are live at both replicas, and the checksum of their places and payloads.
    shared: u64,
    checksum: u64,
}

impl<S: StoreBytes> State<S> {
    /// Returns what the sender of `digest` lacks. O(n).
    #[must_use]
    pub fn patch(&self, digest: &Digest<S>) -> Patch<S> {
        let ((seen, live), diff) = (digest.parts(), self.diff(digest));
        // A digest does not list tombstones, so name all that may have been compacted.
        let mut context = self.context().minus(&held(&**self)).intersection(seen);
        let is_named = diff.is_named() && context.is_empty();
        context.union(diff.context());
        let shared = live.intersection(self.context()).minus(&context);
        let delta = Delta::from_parts(diff.into_store(), context, is_named);
        let whole = self.checksum(&shared, false);
        let checksum = if self.dots() == *self.context() { whole } else { self.checksum(&shared, true) };
        let shared = shared.len() | if checksum == whole { 0 } else { WITHOUT_ANCHORS };
        Patch { delta, context: self.context().clone(), shared, checksum }
    }

    fn checksum(&self, dots: &CausalContext<S::Actor>, omits_anchors: bool) -> u64 {
        xxh3_64(&StoreWriter::record(|to| {
            to.omits_anchors = omits_anchors;
            self.part(dots).write(to);
        }))
    }
}

impl<S: StoreBytes> Patch<S> {
    /// Returns a patch without a checksum, from a sender with this context who knows what the receiver lacks.
    #[cfg(all(feature = "hub", any(unix, windows)))]
    pub(crate) fn uncompared(delta: Delta<S>, context: CausalContext<S::Actor>) -> Self {
        Self { delta, context, shared: UNCOMPARED, checksum: 0 }
    }

    /// Returns whether it is the sum of some changes, and answers no digest.
    #[cfg(feature = "hub")]
    pub(crate) fn is_sum(&self) -> bool {
        self.shared == UNCOMPARED
    }

    /// Compares the shared dots with a state's. If that has removed some since its digest, they cannot be compared.
    pub(crate) fn verify(&self, state: &State<S>) -> Result<(), SyncError<S::Actor>> {
        if self.shared == UNCOMPARED {
            return Ok(());
        }
        let shared = state.dots().intersection(&self.context).minus(self.delta.context());
        let (count, omits_anchors) = (self.shared & !WITHOUT_ANCHORS, self.shared & WITHOUT_ANCHORS > 0);
        if shared.len() == count && state.checksum(&shared, omits_anchors) != self.checksum {
            Err(SyncError::ActorReused)
        } else {
            Ok(())
        }
    }

    pub(crate) fn senders_context(&self) -> &CausalContext<S::Actor> {
        &self.context
    }

    /// Returns the sender's state, if this answers the digest of an empty one.
    #[cfg(feature = "hub")]
    pub(crate) fn into_state(self) -> Option<State<S>> {
        (self.shared == 0 && *self.delta.context() == self.context).then(|| {
            let mut state = State::<S>::new();
            state.take(&self.delta);
            state
        })
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        put_counted(&self.context.to_bytes(), out);
        put_varint(self.shared, out);
        out.extend(self.checksum.to_le_bytes());
        out.extend(self.delta.to_bytes());
    }

    pub(crate) fn read(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut from = Reader::new(bytes);
        let (context, shared) = (CausalContext::from_bytes(from.counted()?)?, from.varint()?);
        let checksum = u64::from_le_bytes(from.array()?);
        Ok(Self { delta: Delta::from_bytes(from.rest())?, context, shared, checksum })
    }

    /// Encodes the patch, compressed and with a checksum.
    ///
    /// # Panics
    /// If it exceeds 2 GiB.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write(&mut bytes);
        seal(MAGIC, &bytes)
    }

    /// Decodes a patch.
    ///
    /// # Errors
    /// [`DecodeError`] if it is damaged, truncated, or of another type.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        unseal(MAGIC, bytes, Self::read)
    }
}

impl<S: StoreBytes> Replica<S> {
    /// Merges the answer to this replica's digest. O(n).
    ///
    /// # Errors
    /// [`SyncError::ActorReused`], or the errors of [`Self::apply`]. Nothing is changed then.
    pub fn apply_patch(&mut self, patch: &Patch<S>) -> Result<(), SyncError<S::Actor>> {
        patch.verify(self.state())?;
        Ok(self.apply(&patch.delta)?)
    }
}
