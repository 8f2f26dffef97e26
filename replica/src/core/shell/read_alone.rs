//! Reads on a partition's only owner. They need no other node, so they are answered outside a turn.

use crate::core::{Core, Now};
use crate::operation::{Answer, Exposure, Found, Operation, Read, Request};
use crate::quorum::Receipt;
use crate::store::{Store, Txn};

impl Core {
    /// Answers a read at once if this node is the only owner and there is nothing to wait for. Otherwise returns
    /// `None`, and the caller submits the request as an [`Event::Client`](crate::Event::Client).
    #[must_use]
    pub fn read_alone(&self, now: Now, request: &Request, store: &dyn Store) -> Option<Answer> {
        if self.local.jobs.is_busy(request.partition) { None } else { self.read_ahead(now, request, store) }
    }

    /// As [`Core::read_alone`], but ahead of a [job](crate::Job) on the partition and the requests that wait for it. Its
    /// client must have no other request in flight.
    #[must_use]
    pub fn read_ahead(&self, now: Now, request: &Request, store: &dyn Store) -> Option<Answer> {
        let Operation::Read(read) = &request.operation else { return None };
        let partition = request.partition;
        let replicas = self.local.view.as_ref()?.replicas(partition);
        let is_alone = replicas.serving == [self.local.me.node] && replicas.owners_with_lost() == 1;
        let may_be_read =
            is_alone && self.local.can_be_read_now(partition) && self.local.unflushed_batch_of(partition).is_none();
        let is_procedure_call = matches!(read, Read::Call(_));
        let may_wait = request.session.is_some() || request.quorum.need(1).max_count() > 1;
        if !may_be_read || is_procedure_call || may_wait {
            return None;
        }
        let copy = self.local.partitions.get(partition)?;
        if request.tells == Exposure::Events {
            copy.mark_observed();
        }
        let mut txn = Txn::new(store, &self.local.table);
        txn.set_budget(self.local.settings.job_records);
        let found = copy.read(&txn, &request.key, read, now.wall_ms);
        if txn.is_over_budget() {
            return None;
        }
        // A job takes effect as of its start, when the key may not have expired yet.
        if self.local.jobs.is_busy(partition) {
            let before_expiry = copy.read(&txn, &request.key, read, 0);
            if before_expiry != found {
                return None;
            }
        }
        let receipt = Receipt::read_by(self.local.me.node);
        Some(match found {
            Ok(found) => Answer::Found(Found { receipt, ..found }),
            Err(failure) => Answer::Failed(failure),
        })
    }
}
