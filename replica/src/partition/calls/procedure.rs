//! Procedures: application-defined commands that read and write on the coordinator, in one atomic batch. In Dynamo and
//! Riak, a read and a write are two requests linked by a context. Here the command travels to the data, like a
//! riak_core vnode command.

use std::fmt;

use crate::model::place::CellKind;
use crate::operation::{ByteString, Failure, Write, Written};
use crate::partition::calls::keys::Keys;

/// The output of a map function for one key: pairs of name and value.
pub type Mapped = Vec<(ByteString, ByteString)>;

/// See [`Procedures::hold_effects`].
pub(crate) type Effects = Box<dyn FnOnce() + Send>;

/// The application's implementation of [`Write::Call`](crate::Write::Call) and related requests.
///
/// A call sees only its coordinator's copy. Coordinators on both sides of a netsplit each execute their calls, and the
/// cells merge as usual.
///
/// ```
/// use replica::{CellId, CellKind, Failure, Keys, Procedures, Read, Write};
///
/// /// The first to call takes the seat; the others are told who has it.
/// #[derive(Debug)]
/// struct Seats;
///
/// impl Procedures for Seats {
///     fn call(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
///         let found = keys.read(b"seat", &Read::Cells(vec![CellId::value()]))?;
///         let taken = found.cell(&CellId::value()).and_then(|cell| crdt::reading::winner(&cell.live));
///         if let Some(by) = taken {
///             return Ok(by.into_owned());
///         }
///         keys.write(b"seat", &Write::Set(call.to_vec()))?;
///         Ok(call.to_vec())
///     }
/// }
/// ```
pub trait Procedures: fmt::Debug + Send + Sync {
    /// Executes a call and returns the reply for the caller. It must be deterministic for the same call and cells.
    /// Report errors as a [`Failure`]: a panic stops the node.
    ///
    /// # Errors
    /// A [`Failure`]; nothing is changed then.
    fn call(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure>;

    /// Executes a read-only [`Read::Call`](crate::Read::Call) on the coordinator, against the merged state of a read
    /// quorum.
    ///
    /// # Errors
    /// A [`Failure`].
    fn look(&self, call: &[u8], keys: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        let _ = (call, keys);
        Err(Failure::NotUnderstood)
    }

    /// Returns whether a read-only call depends on nothing but the keys of its partition. The owner that receives it may then
    /// execute it, once it has all of the coordinator's writes.
    fn may_look_on_any_owner(&self, call: &[u8]) -> bool {
        let _ = call;
        false
    }

    /// Returns whether a call touches only the key of its request. If so, it prevents no retry of a request on another key.
    fn has_one_key(&self, call: &[u8]) -> bool {
        let _ = call;
        false
    }

    /// Returns whether a call is idempotent. If so, it may be retried when the node that it was forwarded to fails
    /// ([`Settings::repeats_writes`](crate::Settings::repeats_writes)).
    fn may_be_repeated(&self, call: &[u8]) -> bool {
        let _ = call;
        false
    }

    /// Returns whether a call does no harm even if its first execution shows long after its second. It is then also retried when its
    /// coordinator is merely silent.
    fn is_harmless_twice(&self, call: &[u8]) -> bool {
        let _ = call;
        false
    }

    /// Returns whether an idempotent call also reads, so that its retry could show the writes of its first attempt.
    #[doc(hidden)]
    fn has_reads(&self, call: &[u8]) -> bool {
        let _ = call;
        false
    }

    /// Marks a call as a retry, before it executes. `follows_own_writes` says that this copy may have those writes.
    #[doc(hidden)]
    fn mark_retry(&self, call: &mut ByteString, follows_own_writes: bool) {
        let _ = (call, follows_own_writes);
    }

    /// Returns whether an idempotent write must not be retried all the same, because its key may be a lock.
    fn forbids_retry(&self, request: &crate::operation::Request) -> bool {
        let _ = request;
        false
    }

    /// Returns whether a call with a [strict](crate::QuorumKind::Strict) quorum is executed in a *term*. Of two such calls on a
    /// partition that are acknowledged, one has seen the other.
    fn needs_term(&self, call: &[u8]) -> bool {
        let _ = call;
        false
    }

    /// Returns whether a call with a [strict](crate::QuorumKind::Strict) quorum of the whole cluster is a *decision*. That is executed in a
    /// [term](Procedures::needs_term), and no copy shows it before a majority of the owners has it. So if it fails, it has no effect, or
    /// the effect that it had at one point in the order of all decisions. It may be executed several times, of which at most one counts.
    ///
    /// Every owner must have [`Capabilities::PROPOSALS`](crate::Capabilities::PROPOSALS). After a failure the core may ask for a new
    /// incarnation, with [`Action::Amnesia`](crate::Action::Amnesia).
    fn is_decision(&self, call: &[u8]) -> bool {
        let _ = call;
        false
    }

    /// Returns whether a call that merges may be executed as a decision is, so that it takes effect once if it is forwarded
    /// ([`RetryPolicy::Once`](crate::RetryPolicy::Once)). It then never becomes a job, and sends whole values in place of patches.
    /// `is_short` tells whether that is cheap for the key with a stored name.
    fn may_be_proposed(&self, call: &[u8], is_short: &dyn Fn(&[u8]) -> bool) -> bool {
        let _ = (call, is_short);
        false
    }

    /// Returns whether any call may be a decision. Two owners then agree ahead on which of them may decide without the other.
    fn has_decisions(&self) -> bool {
        false
    }

    /// Changes a decision that lacks a majority into a call with a sloppy quorum, which fails if it comes to write. Returns whether it did.
    #[doc(hidden)]
    fn forbid_writes(&self, call: &mut ByteString) -> bool {
        let _ = call;
        false
    }

    /// Runs `execute`, which executes decisions that may never count. Returns a function that performs their effects outside their keys.
    fn hold_effects(&self, execute: &mut dyn FnMut()) -> Option<Box<dyn FnOnce() + Send>> {
        execute();
        None
    }

    /// Returns whether a call is right whatever its keys hold. Only such a call runs on an owner whose copy has a part of
    /// a write, which it has only if too many writes have waited during a transfer, or after damage.
    fn is_blind(&self, call: &[u8]) -> bool {
        let _ = call;
        false
    }

    /// Returns whether the [`Locate`](crate::Locate) of a cross-partition call takes [stored names](crate::Namespace::stored),
    /// because a key's partition depends on its namespace.
    fn locates_stored_names(&self) -> bool {
        false
    }

    /// Returns whether a call may be rolled back for its length and run again as a [`Job`](crate::Job), on another thread.
    /// It must then have no effects outside its keys.
    fn may_become_job(&self, call: &[u8]) -> bool {
        let _ = call;
        false
    }

    /// Returns whether writes are being watched; called before each write. If so, notes are taken
    /// ([`Keys::take_notes`]), and every write except calls and partition clears goes through [`Procedures::write`].
    fn is_watched(&self) -> bool {
        false
    }

    /// Executes a write to one key while writes are watched: a client's write, or the removal of an expired key.
    ///
    /// # Errors
    /// As [`Keys::write`], which the implementation must call to execute the write.
    fn write(&self, key: &[u8], write: &Write, keys: &mut Keys<'_, '_>) -> Result<Written, Failure> {
        keys.write(key, write)
    }

    /// Returns a key's contribution to a [`Sweep`](crate::Sweep). It runs on the thread that serves the key's
    /// partition, and blocks that thread. It may read any key of the partition, but not write.
    ///
    /// # Errors
    /// A [`Failure`]; it ends the sweep.
    fn map(&self, job: &[u8], key: &[u8], kind: CellKind, keys: &mut Keys<'_, '_>) -> Result<Mapped, Failure> {
        let _ = (job, key, kind, keys);
        Err(Failure::NotUnderstood)
    }

    /// Starts a page of a map job or a series of decisions, and returns a function that tells before each further key or call whether
    /// that has taken too long. If so, other requests run before the rest. By default there is no limit.
    fn page_is_long(&self) -> Box<dyn Fn() -> bool> {
        Box::new(|| false)
    }

    /// Combines two values that were mapped to the same name. It must be associative and commutative, since the order
    /// is unspecified.
    ///
    /// # Errors
    /// As [`Procedures::map`].
    fn reduce(&self, job: &[u8], name: &[u8], one: ByteString, other: ByteString) -> Result<ByteString, Failure> {
        let _ = (job, name, one, other);
        Err(Failure::NotUnderstood)
    }
}

/// An implementation for applications without procedures: every call fails with [`Failure::NotUnderstood`].
#[derive(Clone, Copy, Debug, Default)]
pub struct NoProcedures;

impl Procedures for NoProcedures {
    fn call(&self, _: &[u8], _: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
        Err(Failure::NotUnderstood)
    }
}
