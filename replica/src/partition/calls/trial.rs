//! Trials: calls that are executed and then undone, so that their changes can be proposed before any copy shows them.

use crdt::Hlc;

use crate::error::StoreError;
use crate::id::{Actor, Dot, RequestName};
use crate::message::Change;
use crate::message::claims::Limit as _;
use crate::message::term::PackedDelta;
use crate::operation::{Failure, Operation, Outcome, Request, Written};
use crate::pack::delta::DeltaPacker;
use crate::partition::calls::procedure::Procedures;
use crate::partition::calls::results::{Earlier, Results};
use crate::partition::causal_order::dependencies::with_previous_dot;
use crate::partition::expiry::field_index::DueFields;
use crate::partition::expiry::key_index::{ExpiredKeys, TtlTotals};
use crate::partition::write::pending::{PendingWrite, WriteEnv};
use crate::partition::{Merged, Partition};
use crate::quorum::{Locality, Receipt};
use crate::store::{BatchSeq, Txn};
use crate::vector_clock::Context;

/// A trial takes no further call once its records and replies have this size.
const MAX_BYTES: usize = 256 * 1024;

/// The results of the first calls, and their changes as one delta.
#[derive(Debug, Default)]
pub(crate) struct Trial {
    pub(crate) results: Vec<(Written, ReplyPlace)>,
    pub(crate) changes: Option<PackedDelta>,
}

/// Where the reply of a call is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyPlace {
    /// In its result, and in a note if a retry needs it.
    Result,
    /// Only in its result, so the owners must be sent it.
    OnlyResult,
    /// With the owners that were sent it by an earlier attempt.
    Owners,
}

/// A partition's part in [proposals](crate::Procedures::is_decision).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Proposed {
    /// Whether a trial is under way. Its events are not logged.
    pub(in crate::partition) is_trial: bool,
    /// The last counter that this actor has used in a proposal.
    pub(in crate::partition) reserved_counter: u64,
    /// For each locality, the author of the undecided proposal that this node has accepted. With it comes the partition's placement at
    /// that time, unless that was before a restart.
    undecided: [Option<(Actor, Option<u64>)>; 2],
    /// The batch of the last one that was applied here.
    pub(crate) commit_batch: BatchSeq,
}

impl Proposed {
    pub(crate) fn set_undecided(&mut self, locality: Locality, last_dot: Option<Dot>, placement: Option<u64>) {
        self.undecided[usize::from(locality == Locality::Zone)] = last_dot.map(|dot| (dot.actor, placement));
    }

    /// Returns whether a proposal is undecided that was accepted under another placement.
    pub(crate) fn has_undecided_before(&self, placement: u64) -> bool {
        self.undecided.iter().flatten().any(|(_, accepted_under)| *accepted_under != Some(placement))
    }
}

impl Partition {
    /// Executes calls in order, up to one that fails, and rolls the transaction back.
    ///
    /// # Errors
    /// The failure of the first call.
    pub(crate) fn try_calls<'c>(
        &mut self,
        txn: &mut Txn<'_>,
        calls: impl Iterator<Item = &'c Request>,
        procedures: &dyn Procedures,
        env: WriteEnv,
    ) -> Result<Trial, Failure> {
        let expiry_caches = self.set_expiry_caches_aside();
        let new_ttls = self.cleanup.new_ttls;
        self.proposed.is_trial = true;
        self.checksums.begin();
        self.caches.rank_indexes.get_mut().begin_trial();
        self.observe_all();
        let trial = self.execute_calls(txn, calls, procedures, env);
        self.proposed.is_trial = false;
        self.restore_expiry_caches(expiry_caches);
        self.cleanup.new_ttls = new_ttls;
        self.undo_trial(txn)?;
        self.mark_observed();
        trial
    }

    fn execute_calls<'c>(
        &mut self,
        txn: &mut Txn<'_>,
        calls: impl Iterator<Item = &'c Request>,
        procedures: &dyn Procedures,
        env: WriteEnv,
    ) -> Result<Trial, Failure> {
        let is_long = procedures.page_is_long();
        let before = Dot { actor: self.me, counter: self.minted() };
        let mut delta = Box::<DeltaPacker>::default();
        // Release 0.6.0 knows no proposals either.
        delta.takes_next_cells = true;
        let mut named = Results::default();
        let mut results = Vec::new();
        let mut reply_bytes = 0;
        for request in calls {
            let env = WriteEnv { author: request.author, ..env };
            let mut pending = PendingWrite::with_notes(env, procedures.is_watched());
            let end = delta.changes.len();
            let dots = delta.dots;
            pending.continue_delta(delta);
            let outcome = self.execute_once(txn, request, procedures, &mut pending, &mut named);
            delta = pending.delta.take().expect("a write keeps its packer");
            let (written, place) = match outcome {
                Ok(result) => result,
                Err(failure) if results.is_empty() => return Err(failure),
                // It comes first in the next trial, so that its failure follows from decided calls only.
                Err(_) => {
                    delta.truncate(end, dots);
                    break;
                }
            };
            reply_bytes += written.said.0.len();
            results.push((written, place));
            if reply_bytes + txn.put_bytes() > MAX_BYTES || is_long() {
                break;
            }
        }
        let last = delta.dots.map_or(before, |(first, counter)| Dot { counter, ..first });
        named.into_changes(last, env.timestamp).for_each(|change| delta.add_change(&change));
        Ok(Trial { results, changes: delta.into_packed() })
    }

    /// Executes a write, unless it has a name under which an attempt is committed.
    fn execute_once(
        &mut self,
        txn: &mut Txn<'_>,
        request: &Request,
        procedures: &dyn Procedures,
        pending: &mut PendingWrite,
        named: &mut Results,
    ) -> Result<(Written, ReplyPlace), Failure> {
        let Operation::Write(write) = &request.operation else { unreachable!("only writes are proposed") };
        if let Some(name) = &request.name {
            match named.find(self, txn, name)? {
                Earlier::Nothing => {}
                Earlier::Result(written, false) => return Ok((*written, ReplyPlace::Result)),
                Earlier::Result(written, true) => return Ok((*written, ReplyPlace::Owners)),
                Earlier::Forgotten => {
                    let (answered, silent) = Default::default();
                    return Err(Failure::NoQuorum { needed: 1, answered, silent, may_take_effect: true });
                }
            }
        }

        let first = Dot::new(self.me, self.minted() + 1);
        self.write_without_ending(txn, &request.key, write, procedures, pending)?;
        self.write_feed_entries(txn, pending)?;
        let dots = if self.minted() < first.counter { None } else { Some((first, self.minted())) };
        let outcome = Outcome {
            changed: pending.outcome.changed,
            number: pending.outcome.number,
            said: std::mem::take(&mut pending.outcome.said.0),
            counter_runs: std::mem::take(&mut pending.delta.as_mut().expect("a write keeps its packer").counter_runs),
        };
        let mut written = outcome.into_written(dots, Receipt::default());
        // One that has changed nothing needs its result too, or it could run again after a later write, or after its own retry.
        let needs_result = |name: &RequestName| dots.is_some() || name.is_retry || !name.is_alone;
        if let Some(name) = &request.name
            && needs_result(name)
            && named.add(name, &mut written)
        {
            return Ok((written, ReplyPlace::OnlyResult));
        }
        Ok((written, ReplyPlace::Result))
    }

    /// Unlike the rollback of a failed transaction, this keeps all that was known before. The actors that have got numbers keep them.
    fn undo_trial(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        txn.abort();
        self.meta.roll_back();
        self.checksums.roll_back();
        self.checksums.invalidate();
        self.removed.forget_after(self.minted());
        self.forget_feed_entries();
        if self.is_waiting_dirty {
            self.load_waiting(txn)?;
        }
        // The next trial would otherwise build each of these again.
        for (key, kind) in self.caches.rank_indexes.get_mut().undo_trial() {
            self.with_rank_index(txn, &key, kind, |_| ())?;
        }
        Ok(())
    }

    fn forget_feed_entries(&mut self) {
        if let Some(feeds) = &mut self.feeds {
            feeds.roll_back();
        }
    }

    /// Keeps this actor from minting the dots up to this one again.
    pub(crate) fn reserve_dots(&mut self, last: Dot) {
        debug_assert_eq!(last.actor, self.me, "they are the dots of a trial");
        self.proposed.reserved_counter = last.counter;
    }

    /// Returns whether this actor's next dots belong to a proposal, so that it cannot write.
    #[inline]
    pub(crate) fn has_reserved_dots(&self) -> bool {
        self.proposed.reserved_counter > 0 && self.proposed.reserved_counter > self.minted()
    }

    /// Applies the changes of a proposal that has been committed. Returns their last timestamp too.
    pub(crate) fn apply_committed(
        &mut self,
        txn: &mut Txn<'_>,
        dependencies: &Context,
        changes: &PackedDelta,
    ) -> Result<(Merged, Hlc), StoreError> {
        if self.applies_on_arrival() && !self.are_met(dependencies, &changes.first) {
            self.add_dependencies(&with_previous_dot(dependencies, &changes.first));
        }
        let is_valid =
            |copy: &Self, change: &Change| change.is_well_formed() && !copy.last_event().is_before_change(change);
        let applied = changes.read(|mut reader| self.apply_packed(txn, &mut reader, is_valid));
        // This node's own events look like a new write, but their entries in feeds are among the changes.
        self.forget_feed_entries();
        applied
    }

    /// Returns whether an undecided proposal may yet add events of this incarnation, or of an earlier one of its node.
    pub(crate) fn may_gain_events_of(&self, actor: &Actor) -> bool {
        self.proposed.undecided.iter().flatten().any(|(author, _)| author.node == actor.node && author <= actor)
    }
}

struct ExpiryCaches {
    due_fields: DueFields,
    expired_keys: ExpiredKeys,
    totals: Option<Box<TtlTotals>>,
}

impl Partition {
    /// Takes the caches that a trial would change. It fills others if it needs them.
    fn set_expiry_caches_aside(&mut self) -> ExpiryCaches {
        let due_fields = self.caches.due_fields.get_mut();
        let stand_in = due_fields.without_entries();
        ExpiryCaches {
            due_fields: std::mem::replace(due_fields, stand_in),
            expired_keys: self.caches.expired_keys.take(),
            totals: self.caches.ttl_counts_and_sums.take(),
        }
    }

    fn restore_expiry_caches(&mut self, caches: ExpiryCaches) {
        self.caches.due_fields.replace(caches.due_fields);
        self.caches.expired_keys.replace(caches.expired_keys);
        self.caches.ttl_counts_and_sums.replace(caches.totals);
    }
}
