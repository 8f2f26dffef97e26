//! Map-reduce as a coverage query: visits every partition once, at one of its owners, page by page.
//!
//! The application's [`Procedures::map`] and [`Procedures::reduce`] run where the data is, and only each page's reduced
//! result is sent. Partial results are available as pages arrive. To stop, the caller asks for no more pages; there is
//! nothing to cancel remotely. (Dean, Ghemawat: *MapReduce*, OSDI 2004; Riak's MapReduce and coverage plans.)

use std::collections::{BTreeMap, VecDeque};

use crate::id::PartitionId;
use crate::operation::RequestId;
use crate::operation::{Answer, ByteString, Failure, Operation, Request};
use crate::partition::calls::procedure::Procedures;
use crate::quorum::Receipt;
use crate::record::KeyHash;

use crate::partition::calls::reduced::Reduced;

/// The maximum number of pages in flight, which limits the delay for other requests at one node.
const MAX_PAGES_IN_FLIGHT: usize = 8;
/// The number of keys per page.
const PAGE_KEYS: u32 = 256;
/// The total number of retries for pages that fail because owners change or nodes stop.
const MAX_RETRIES: u32 = 256;
/// The maximum size of the result.
const MAX_RESULT_BYTES: usize = 64 * 1024 * 1024;

/// A map-reduce query over partitions. It is a state machine: pass its requests to a core or node, and the answers
/// back.
///
/// ```
/// use replica::{Answer, ByteString, CellKind, Failure, Keys, Mapped, PartitionId, Procedures, Receipt, Sweep};
///
/// /// Counts keys by their first letter.
/// #[derive(Debug)]
/// struct Letters;
///
/// impl Procedures for Letters {
///     fn call(&self, _: &[u8], _: &mut Keys<'_, '_>) -> Result<Vec<u8>, Failure> {
///         Err(Failure::NotUnderstood)
///     }
///
///     fn map(&self, _: &[u8], key: &[u8], _: CellKind, _: &mut Keys<'_, '_>) -> Result<Mapped, Failure> {
///         Ok(vec![(key[..1].into(), vec![1].into())])
///     }
///
///     fn reduce(&self, _: &[u8], _: &[u8], one: ByteString, other: ByteString) -> Result<ByteString, Failure> {
///         Ok(vec![one.0[0].saturating_add(other.0[0])].into())
///     }
/// }
///
/// let mut sweep = Sweep::new("letters", [PartitionId::of_slot(0)]);
/// let (id, request) = sweep.next_request().expect("there is a partition");
/// assert!(sweep.next_request().is_none(), "and no more");
/// // A core's answer to `Event::Client(id, request)`:
/// let page = Answer::Mapped(vec![(b"a"[..].into(), vec![2].into())], None, Receipt::default());
/// sweep.answered(id, page, &Letters)?;
/// assert!(sweep.is_done());
/// assert_eq!(sweep.results().next().map(|(name, count)| (&name.0[..], count.0[0])), Some((&b"a"[..], 2)));
/// # Ok::<(), Failure>(())
/// ```
#[derive(Debug)]
pub struct Sweep {
    /// The application's map-reduce query, in its own encoding.
    encoded_job: ByteString,
    partition_count: usize,
    /// The number of partitions whose last page has been reduced.
    done_count: usize,
    /// The partition and starting key hash of each page that is ready to be requested.
    queued_pages: VecDeque<(PartitionId, KeyHash)>,
    pages_in_flight: BTreeMap<RequestId, (PartitionId, KeyHash)>,
    next_request_id: u64,
    retries_left: u32,
    /// The reduced value for each result name, over the pages received so far.
    results: Reduced,
    /// The nodes that have answered so far.
    receipt: Receipt,
}

impl Sweep {
    /// Creates a query that runs `job` over these partitions.
    pub fn new(job: impl Into<ByteString>, partitions: impl IntoIterator<Item = PartitionId>) -> Self {
        let queued_pages: VecDeque<_> = partitions.into_iter().map(|partition| (partition, KeyHash(0))).collect();
        Self {
            encoded_job: job.into(),
            partition_count: queued_pages.len(),
            done_count: 0,
            queued_pages,
            pages_in_flight: BTreeMap::new(),
            next_request_id: 0,
            retries_left: MAX_RETRIES,
            results: Reduced::default(),
            receipt: Receipt::default(),
        }
    }

    /// Returns the request for the next page, or `None` if enough are in flight or none is left.
    pub fn next_request(&mut self) -> Option<(RequestId, Request)> {
        if self.pages_in_flight.len() >= MAX_PAGES_IN_FLIGHT {
            return None;
        }
        let (partition, from) = self.queued_pages.pop_front()?;
        self.next_request_id += 1;
        let id = RequestId(self.next_request_id);
        self.pages_in_flight.insert(id, (partition, from));
        let operation = Operation::Map { job: self.encoded_job.clone(), from, count_keys: PAGE_KEYS };
        Some((id, Request::new(partition, Vec::new(), operation)))
    }

    /// Handles the answer to a page request.
    ///
    /// # Errors
    /// The [`Failure`] of the page or of reducing it, which ends the query. [`Failure::TooMuch`] if the result exceeds
    /// 64 MiB.
    pub fn answered(&mut self, id: RequestId, answer: Answer, procedures: &dyn Procedures) -> Result<(), Failure> {
        let Some((partition, from)) = self.pages_in_flight.remove(&id) else { return Ok(()) };
        let (page, next) = match answer {
            Answer::Mapped(page, next, receipt) => {
                self.receipt.add(&receipt);
                (page, next)
            }
            Answer::Failed(Failure::NotAnOwner | Failure::NoQuorum { .. }) if self.retries_left > 0 => {
                self.retries_left -= 1;
                self.queued_pages.push_back((partition, from));
                return Ok(());
            }
            Answer::Failed(why) => return Err(why),
            _ => return Err(Failure::NotUnderstood),
        };
        for (name, value) in page {
            self.results.add(procedures, &self.encoded_job.0, name, value)?;
        }
        if self.results.bytes() > MAX_RESULT_BYTES {
            return Err(Failure::TooMuch { limit_bytes: MAX_RESULT_BYTES as u64 });
        }
        match next {
            Some(next) if next <= from => return Err(Failure::NotUnderstood),
            // Finish a started partition first.
            Some(next) => self.queued_pages.push_front((partition, next)),
            None => self.done_count += 1,
        }
        debug_assert!(self.done_count <= self.partition_count, "each partition is completed once");
        Ok(())
    }

    /// Returns whether every partition is complete.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.done_count == self.partition_count
    }

    /// Returns the number of completed partitions and the total.
    #[must_use]
    pub fn progress(&self) -> (usize, usize) {
        (self.done_count, self.partition_count)
    }

    /// Returns the owners that have answered so far.
    #[must_use]
    pub fn receipt(&self) -> &Receipt {
        &self.receipt
    }

    /// Iterates over the results so far, by name.
    pub fn results(&self) -> impl Iterator<Item = (&ByteString, &ByteString)> {
        self.results.values().iter()
    }
}
