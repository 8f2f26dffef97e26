//! Hands keys from one partition to another exactly once. Any number of nodes may try at the same time, and fail at any step.
//!
//! 1. Read the stamp of the target's [ledger](super::ledger), which must have no receipt for the keys.
//! 2. Export a batch from the source.
//! 3. Deliver it, with a receipt. The target refuses if it may have got any of the keys since the stamp.
//! 4. Remove exactly the exported entries from the source. Whatever arrives there later is concurrent, and takes the same way.
//! 5. Drop the receipt.
//!
//! A node that finds a receipt takes the last two steps. (Model: `tests/tests/models/slot_moves.rs`.)

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use replica::{Answer, ByteString, CellId, Context, NodeId, Operation, PartitionId, QuorumKind, Request, View};
use serde::de::DeserializeOwned;

use crate::base::resp::Reply;
use crate::cluster::ClusterState;
use crate::cluster::slots::protocol::{Period, Roster};
use crate::cluster::slots::transit::roster;
use crate::moves::calls::{Piece, Probed, Remains, TransferCall};
use crate::moves::ledger::{Names, Receipt, Removals, Scope, Stamp};
use crate::pipeline::Host;
use crate::pipeline::error::refusal;
use crate::pipeline::group::call::{Agreement, decode_reply};

/// The most keys of a batch, and about its size. Its partition serves no client while it is stored.
const BATCH_KEYS: usize = 256;
const BATCH_BYTES: usize = 48 * 1024;
/// A single value can be large.
pub(super) const REQUEST_TIMEOUT_MS: u32 = 30_000;
const CATCH_UP_POLL_TIME: Duration = Duration::from_millis(20);

pub(crate) type Failed = String;

/// The way to the partitions. Simulations have their own.
pub trait Transport {
    /// Sends a request.
    fn ask(&self, request: Request) -> impl Future<Output = Answer>;

    /// Returns the sender's view.
    fn view(&self) -> Arc<View>;
}

impl Transport for &Host {
    fn ask(&self, request: Request) -> impl Future<Output = Answer> {
        ClusterState::ask(self, request)
    }

    fn view(&self) -> Arc<View> {
        ClusterState::view(self)
    }
}

/// Transfers keys under the slot rules that were in force when it was made.
pub struct Mover<'n, T> {
    pub(crate) node: &'n Host,
    transport: T,
    pub(crate) period: Period,
    /// The nodes that were reachable then.
    pub(crate) roster: Roster,
    /// The size of a batch.
    pub batch_bytes: usize,
}

pub(crate) fn text_of(reply: Reply) -> Failed {
    if let Reply::Error(why) = reply { why.replace("; nothing was changed", "") } else { format!("{reply:?}") }
}

/// Decodes the result of a call.
pub(crate) fn result_of<R: DeserializeOwned>(answer: Answer, node: &Host) -> Result<R, Failed> {
    let reply = match answer {
        Answer::Found(found) => decode_reply(&found.said.0),
        Answer::Written(written) => decode_reply(&written.said.0),
        other => refusal(&other, node),
    };
    let Reply::Bulk(result) = reply else { return Err(text_of(reply)) };
    postcard::from_bytes(&result).map_err(|why| format!("cannot decode a coordinator's result: {why}"))
}

pub(super) fn reachable_owners(partition: PartitionId, view: &View) -> usize {
    view.replicas(partition).serving.iter().filter(|owner| **owner == view.me || view.alive.contains(owner)).count()
}

impl<'n, T: Transport> Mover<'n, T> {
    /// Creates a mover.
    pub fn new(node: &'n Host, transport: T) -> Self {
        let roster = roster(&transport.view());
        Self { node, transport, period: node.slots.known().state.period(), roster, batch_bytes: BATCH_BYTES }
    }

    pub(crate) fn has_majority(&self) -> bool {
        roster(&self.transport.view()).has_majority()
    }

    fn request(&self, partition: PartitionId, call: &TransferCall) -> Result<Request, Failed> {
        let view = self.transport.view();
        let majority = view.replicas(partition).majority();
        let owners = majority.min(reachable_owners(partition, &view) as u8);

        if owners == 0 {
            return Err(format!("no owner of partition {partition} is reachable"));
        }
        let is_durable =
            matches!(call, TransferCall::Deliver { .. } | TransferCall::Decide(_) | TransferCall::Remove(_));
        if is_durable && !roster(&view).has_majority() {
            return Err("most nodes are unreachable".to_owned());
        }
        let mut request = Request::new(partition, "", call.to_operation(self.period));
        request.timeout_ms = Some(REQUEST_TIMEOUT_MS);
        request.quorum.owners = Some(owners);
        // A majority of the nodes need not have most owners of each partition. Stand-ins then take their place.
        if owners == majority {
            request.quorum.kind = QuorumKind::Strict;
        }
        // A step must not outlast the one before it in a crash. The votes of a term are on disk.
        if is_durable && owners == majority && !view.is_alone() {
            Agreement::Term.require(&mut request);
        } else if is_durable && !self.node.options.promises_no_disk() {
            request.quorum.on_disk = Some(owners);
        }
        Ok(request)
    }

    pub(crate) async fn call<R: DeserializeOwned>(
        &self,
        partition: PartitionId,
        call: TransferCall,
    ) -> Result<R, Failed> {
        result_of(self.transport.ask(self.request(partition, &call)?).await, self.node)
    }

    /// Returns the clock of each reachable replica of a partition.
    async fn clocks(&self, partition: PartitionId) -> Result<BTreeMap<NodeId, Context>, Failed> {
        if reachable_owners(partition, &self.transport.view()) == 0 {
            return Err(format!("no owner of partition {partition} is reachable"));
        }
        let answer = self.transport.ask(Request::new(partition, "", Operation::Explain)).await;
        let Answer::Explained(reports) = answer else { return Err(text_of(refusal(&answer, self.node))) };
        let view = self.transport.view();
        let mut clocks = BTreeMap::new();
        for (replica, part, report) in reports {
            match report {
                Some(report) => _ = clocks.insert(replica, report.clock),
                None if part == replica::Part::Owner && view.alive.contains(&replica) => {
                    return Err(format!("{} has not answered", view.name(replica)));
                }
                None => {}
            }
        }
        Ok(clocks)
    }

    /// Returns the events of a partition that any reachable replica has.
    pub(crate) async fn events(&self, partition: PartitionId) -> Result<Context, Failed> {
        let mut events = Context::new();
        self.clocks(partition).await?.values().for_each(|clock| events.union(clock));
        Ok(events)
    }

    /// Waits until this node has all keys that a partition has received in its absence, if it is an owner.
    pub(crate) async fn catch_up(&self, partition: PartitionId) -> Result<(), Failed> {
        let me = self.roster.me;
        let mut missed: Option<BTreeMap<NodeId, Context>> = None;
        while self.node.slots.known().behind.contains(&partition) {
            if !self.transport.view().replicas(partition).serving.contains(&me) {
                self.node.slots.note_caught_up(partition);
                break;
            }
            if !self.has_majority() {
                return Err("this node was cut off again before it had caught up with the move".to_owned());
            }
            let clocks = self.clocks(partition).await?;
            let missed = missed.get_or_insert_with(|| clocks.clone());
            // A replica that has failed since may have events that nobody else can send.
            missed.retain(|replica, _| clocks.contains_key(replica));
            let has_all = |own: &Context| missed.values().all(|clock| own.has_all_of(clock));
            if self.has_majority() && clocks.get(&me).is_some_and(has_all) {
                self.node.slots.note_caught_up(partition);
                break;
            }
            tokio::time::sleep(CATCH_UP_POLL_TIME).await;
        }
        Ok(())
    }

    /// Returns some strays after a name, once the coordinator has these events, and the name to go on from.
    pub(crate) async fn list(
        &self,
        partition: PartitionId,
        after: Option<ByteString>,
        events: &Context,
    ) -> Result<(Vec<ByteString>, Option<ByteString>), Failed> {
        let request =
            Request { session: Some(Box::new(events.clone())), ..self.request(partition, &TransferCall::List(after))? };
        result_of(self.transport.ask(request).await, self.node)
    }

    /// Returns those of some keys that a partition has. It first ends their transfers to that partition.
    pub(crate) async fn find(&self, partition: PartitionId, names: Vec<ByteString>) -> Result<Vec<ByteString>, Failed> {
        let scope = Scope { source: None, names: Names::of(&names) };
        let probed: Probed = self.call(partition, TransferCall::Probe(scope, names)).await?;
        if probed.has_receipt && self.has_majority() {
            self.settle(partition, scope).await?;
        }
        Ok(probed.found)
    }

    /// Moves keys. Without a majority of the nodes, it [borrows](super::loans) them.
    ///
    /// # Errors
    /// Why it has stopped. It can be repeated.
    pub async fn transfer(
        &self,
        source: PartitionId,
        target: PartitionId,
        mut names: &[ByteString],
    ) -> Result<(), Failed> {
        assert!(source != target, "a transfer has two partitions");
        let has_majority = self.has_majority();
        let mut after = None;
        while !names.is_empty() {
            // The next change of the rules waits for this node's commands, and so for their transfers.
            if self.node.slots.known().state.open_proposal().is_some() {
                return Err("the slot rules are changing".to_owned());
            }
            let batch = Batch { source, target, names: &names[..names.len().min(BATCH_KEYS)], after };
            let rest = if has_majority { self.move_batch(batch).await? } else { self.borrow_batch(batch).await? };
            names = &names[rest.finished_keys.min(names.len())..];
            after = rest.after;
        }
        Ok(())
    }

    async fn export(&self, batch: &Batch<'_>, is_loan: bool) -> Result<Option<Vec<Piece>>, Failed> {
        let call = TransferCall::Export {
            names: batch.names.to_vec(),
            after: batch.after.clone(),
            max_bytes: self.batch_bytes,
            is_loan,
        };
        self.call(batch.source, call).await
    }

    async fn borrow_batch(&self, batch: Batch<'_>) -> Result<Rest, Failed> {
        let pieces = self.export(&batch, true).await?.unwrap_or_default();
        let rest = Rest::after(&pieces);
        self.call::<()>(batch.target, TransferCall::Borrow(batch.source, pieces)).await?;
        Ok(rest)
    }

    async fn move_batch(&self, batch: Batch<'_>) -> Result<Rest, Failed> {
        let Batch { source, target, .. } = batch;
        let again = Rest { finished_keys: 0, after: batch.after.clone() };
        let scope = Scope { source: Some(source), names: Names::of(batch.names) };
        let Probed { stamp, has_receipt, .. } = self.call(target, TransferCall::Probe(scope, Vec::new())).await?;
        if has_receipt {
            self.settle(target, scope).await?;
            return Ok(again);
        }
        let Some(mut pieces) = self.export(&batch, false).await? else {
            self.settle(source, Scope { source: None, ..scope }).await?;
            return Ok(again);
        };
        let rest = Rest::after(&pieces);
        pieces.retain(|piece| !piece.is_empty());
        if pieces.is_empty() {
            return Ok(rest);
        }
        let Some(receipt) = self.deliver(source, target, stamp, pieces).await? else { return Ok(again) };
        self.finish(target, receipt).await?;
        Ok(rest)
    }

    /// Stores pieces at their target, and returns the receipt. Returns `None` if the target may have got any since the stamp.
    pub(crate) async fn deliver(
        &self,
        source: PartitionId,
        target: PartitionId,
        stamp: Stamp,
        pieces: Vec<Piece>,
    ) -> Result<Option<Receipt>, Failed> {
        let removals: Removals = pieces.iter().map(|piece| piece.removal.clone()).collect();
        let bytes: usize = pieces.iter().map(|piece| piece.removal.name.0.len() + piece.page.size_bytes()).sum();
        let id = uuid::Uuid::new_v4().as_u64_pair().1;
        if !self.call::<bool>(target, TransferCall::Deliver { id, source, stamp, pieces }).await? {
            return Ok(None);
        }
        self.node.transit.progress(self.period.rules, |progress| {
            progress.keys += removals.iter().filter(|removal| !removal.is_partial).count() as u64;
            progress.bytes += bytes as u64;
        });
        Ok(Some(Receipt { id, source, removals, dots: Context::new() }))
    }

    async fn finish(&self, target: PartitionId, receipt: Receipt) -> Result<(), Failed> {
        self.call::<()>(receipt.source, TransferCall::Remove(receipt.removals)).await?;
        self.call(target, TransferCall::DropReceipt(receipt.id)).await
    }

    /// Finishes the transfers of a scope to a partition, and undoes the void ones.
    pub(crate) async fn settle(&self, partition: PartitionId, scope: Scope) -> Result<(), Failed> {
        let (void, valid): (Vec<u64>, Vec<Receipt>) = self.call(partition, TransferCall::Decide(scope)).await?;
        for id in void {
            self.call::<()>(partition, TransferCall::Undo(id)).await?;
        }
        for receipt in valid {
            self.finish(partition, receipt).await?;
        }
        Ok(())
    }

    /// Removes the second copies that failed deliveries and netsplits have left in a partition. Unless a move is under way, it also
    /// finishes abandoned transfers. `is_home` tells whether a key belongs there.
    ///
    /// # Errors
    /// Why it has stopped. It can be repeated.
    pub async fn repair(&self, partition: PartitionId, is_home: impl Fn(&[u8]) -> bool) -> Result<(), Failed> {
        loop {
            let is_idle = !self.node.slots.is_moving();
            let remains: Remains = self.call(partition, TransferCall::Inspect).await?;
            if remains.has_void_receipt || (remains.has_receipt && is_idle) {
                self.settle(partition, Scope::ALL).await?;
            }
            if remains.loans.is_empty() {
                return if remains.has_gains && is_idle {
                    self.call(partition, TransferCall::DropGains).await
                } else {
                    Ok(())
                };
            }
            let mut by_source = BTreeMap::<PartitionId, BTreeSet<ByteString>>::new();
            for loan in remains.loans.iter().filter(|loan| loan.source != partition && is_home(&loan.name.0)) {
                by_source.entry(loan.source).or_default().insert(loan.name.clone());
            }
            for (source, names) in by_source {
                self.transfer(source, partition, &Vec::from_iter(names)).await?;
            }
            // This needs a majority, so the coordinator has what the others have delivered.
            self.settle(partition, Scope::ALL).await?;
            self.call::<()>(partition, TransferCall::EndLoans(remains.loans)).await?;
        }
    }
}

struct Batch<'b> {
    source: PartitionId,
    target: PartitionId,
    names: &'b [ByteString],
    /// The last cell of the first key that has been moved.
    after: Option<CellId>,
}

/// The place at which a transfer goes on.
struct Rest {
    finished_keys: usize,
    after: Option<CellId>,
}

impl Rest {
    fn after(pieces: &[Piece]) -> Self {
        let after = pieces.last().and_then(|last| last.page.next.clone());
        let is_partial = pieces.last().is_some_and(|last| last.removal.is_partial);
        Self { finished_keys: pieces.len() - usize::from(is_partial), after }
    }
}
