//! Copies the keys of a move to their new partitions, and removes what it leaves behind.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use replica::{
    Answer, ByteString, Context, KeyHash, Namespace, Operation, Part, PartitionId, Quorum, QuorumKind, Read, Request,
    Write,
};
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;

use crate::keyspace::slots::protocol::{Ballot, Progress, Proposal, encode};
use crate::keyspace::slots::rules::Change;
use crate::node::Node;
use crate::node::slot_moves::Digests;
use crate::request::call::{self, Call};
use crate::request::error::refusal;
use crate::request::slot_call::{Cell, Page, SlotCall};
use crate::resp::Reply;

/// The number of partitions that are searched at once, and of those whose keys are copied at once. Copies of a gather all
/// go to one worker, which also serves clients.
const SEARCHES_AT_ONCE: usize = 64;
const COPIES_AT_ONCE: usize = 4;
const REQUEST_TIMEOUT_MS: u32 = 30_000;

type Failed = String;

fn text_of(reply: Reply) -> Failed {
    if let Reply::Error(why) = reply { why.replace("; nothing was changed", "") } else { format!("{reply:?}") }
}

/// A partition, and the events that its coordinator must have before it answers.
#[derive(Clone)]
struct Target<'n> {
    node: &'n Node,
    partition: PartitionId,
    clock: Option<Box<Context>>,
    /// Whether writes must reach all owners.
    needs_all: bool,
}

impl<'n> Target<'n> {
    fn new(node: &'n Node, partition: PartitionId) -> Self {
        Self { node, partition, clock: None, needs_all: true }
    }

    /// Demands all events that any reachable replica has. Returns `None` if there are none.
    async fn whole(node: &'n Node, partition: PartitionId, needs_all: bool) -> Result<Option<Self>, Failed> {
        let answer = node.ask(Request::new(partition, "", Operation::Explain)).await;
        let Answer::Explained(reports) = answer else { return Err(text_of(refusal(&answer, node))) };
        let mut clock = Box::<Context>::default();
        for (replica, part, report) in reports {
            match report {
                Some(report) => clock.union(&report.clock),
                None if needs_all && part == Part::Owner => {
                    return Err(format!("{} has not answered", node.view().name(replica)));
                }
                None => {}
            }
        }
        Ok((!clock.is_empty()).then_some(Self { node, partition, clock: Some(clock), needs_all }))
    }

    async fn send(&self, operation: Operation) -> Result<Reply, Failed> {
        let nodes = match operation {
            Operation::Write(_) => self.needs_all.then(|| self.node.view().replicas(self.partition).owners()),
            _ => Some(1),
        };
        let quorum = Quorum { nodes, kind: QuorumKind::Strict, ..Quorum::default() };
        let request = Request::new(self.partition, "", operation);
        let request = Request { quorum, session: self.clock.clone(), timeout_ms: Some(REQUEST_TIMEOUT_MS), ..request };
        let reply = match self.node.ask(request).await {
            Answer::Found(found) if found.said.0.is_empty() => Reply::ok(),
            Answer::Found(found) => call::decode_reply(&found.said.0),
            Answer::Written(written) => call::decode_reply(&written.said.0),
            other => refusal(&other, self.node),
        };
        if reply.is_error() { Err(text_of(reply)) } else { Ok(reply) }
    }

    async fn call<T: DeserializeOwned>(&self, call: SlotCall) -> Result<T, Failed> {
        let is_write = matches!(call, SlotCall::Import(..) | SlotCall::Sweep(..));
        let call = Call::Slots(encode(&call).into()).encode();
        let operation = if is_write { Operation::Write(Write::Call(call)) } else { Operation::Read(Read::Call(call)) };
        let Reply::Bulk(result) = self.send(operation).await? else {
            return Err("a coordinator sent no result".into());
        };
        postcard::from_bytes(&result).map_err(|why| format!("cannot decode a coordinator's result: {why}"))
    }

    /// Visits the pages of all keys that a change takes from the partition, while `visit` returns true.
    async fn export(
        &self,
        change: &Change,
        copies: &Semaphore,
        mut visit: impl AsyncFnMut(Vec<(ByteString, Page)>) -> Result<bool, Failed>,
    ) -> Result<(), Failed> {
        let mut next = Some(KeyHash(0));
        while let Some(from) = next {
            let mut names: Vec<ByteString>;
            (names, next) = self.call(SlotCall::List(change.clone(), from)).await?;
            // The last cell of a key that has more, and the expiry time in its first page. It may expire meanwhile.
            let mut unfinished: Option<(_, Option<u64>)> = None;
            while !names.is_empty() {
                let _permit = copies.acquire().await;
                let (after, expires_ms) = unfinished.take().unzip();
                let mut pages: Vec<Page> = self.call(SlotCall::Export(names.clone(), after)).await?;
                let first = pages.first_mut().ok_or("a coordinator exported no key")?;
                first.expires_ms = expires_ms.unwrap_or(first.expires_ms);
                unfinished = pages
                    .last()
                    .filter(|last| last.has_more)
                    .and_then(|last| last.cells.last().map(|cell| ((cell.kind, cell.name.clone()), last.expires_ms)));
                let named: Vec<_> = names.iter().cloned().zip(pages).collect();
                names.drain(..named.len() - usize::from(unfinished.is_some()));
                if !visit(named).await? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

async fn for_each<F: Future<Output = Result<(), Failed>>>(
    partitions: BTreeSet<PartitionId>,
    work: impl FnMut(PartitionId) -> F,
) -> Result<(), Failed> {
    stream::iter(partitions).map(Ok).try_for_each_concurrent(SEARCHES_AT_ONCE, work).await
}

fn size_bytes(pages: &[(ByteString, Page)]) -> u64 {
    pages
        .iter()
        .map(|(name, page)| name.0.len() + page.cells.iter().map(Cell::size_bytes).sum::<usize>())
        .sum::<usize>() as u64
}

/// Returns whether the keys that a change moves are larger than this. It reads no more than that.
pub(super) async fn is_larger(change: &Change, max_bytes: u64, node: &Node) -> Result<bool, Failed> {
    let (bytes, copies) = (AtomicU64::new(0), Semaphore::new(COPIES_AT_ONCE));
    let fits = || bytes.load(Ordering::Relaxed) <= max_bytes;
    let add = async |pages: Vec<(ByteString, Page)>| {
        bytes.fetch_add(size_bytes(&pages), Ordering::Relaxed);
        Ok(fits())
    };
    let measure = async |partition| match fits() {
        true => Target::new(node, partition).export(change, &copies, &add).await,
        false => Ok(()),
    };
    for_each(change.sources(), &measure).await.map(|()| !fits())
}

/// Returns whether a change moves a key that passes a test.
pub(super) async fn moves_any(change: &Change, test: &dyn Fn(&[u8]) -> bool, node: &Node) -> Result<bool, Failed> {
    let is_found = AtomicBool::new(false);
    let search = async |partition| {
        let mut next = Some(KeyHash(0));
        while let Some(from) = next
            && !is_found.load(Ordering::Relaxed)
        {
            let names: Vec<ByteString>;
            (names, next) = Target::new(node, partition).call(SlotCall::List(change.clone(), from)).await?;
            is_found.fetch_or(names.iter().any(|name| test(Namespace::split(&name.0).1)), Ordering::Relaxed);
        }
        Ok(())
    };
    for_each(change.sources(), &search).await?;
    Ok(is_found.into_inner())
}

/// Has the coordinators fetch the writes that this node holds for them.
pub(crate) async fn hand_over(clocks: Vec<(PartitionId, Context)>, node: &Node) -> Result<(), Failed> {
    let demand = async |(partition, clock)| {
        let target = Target { clock: Some(Box::new(clock)), ..Target::new(node, partition) };
        target.send(Operation::Read(Read::Summary)).await.map(drop)
    };
    stream::iter(clocks).map(Ok).try_for_each_concurrent(SEARCHES_AT_ONCE, &demand).await
}

/// Copies the closed keys of a move to all owners of their new partitions.
pub(crate) async fn copy(proposal: &Proposal, progress: &Mutex<Progress>, node: &Node) -> Result<(), Failed> {
    let (ballot, change) = (proposal.ballot, &proposal.change);
    let count = |add: &dyn Fn(&mut Progress)| progress.lock().into_iter().for_each(|mut progress| add(&mut progress));
    // A copy of an earlier move would bring back a key that has been deleted since.
    sweep(ballot, change.targets(), true, node).await?;
    let copies = Semaphore::new(COPIES_AT_ONCE);
    let import = async |pages: Vec<(ByteString, Page)>| {
        let (keys, bytes) = (pages.iter().filter(|(_, page)| !page.has_more).count() as u64, size_bytes(&pages));
        let mut by_partition = std::collections::BTreeMap::<_, Vec<_>>::new();
        pages.into_iter().for_each(|page| by_partition.entry(change.to.partition(&page.0.0)).or_default().push(page));
        let send = async |(partition, pages)| Target::new(node, partition).call(SlotCall::Import(ballot, pages)).await;
        stream::iter(by_partition).map(Ok).try_for_each_concurrent(SEARCHES_AT_ONCE, &send).await?;
        count(&|progress| (progress.keys, progress.bytes) = (progress.keys + keys, progress.bytes + bytes));
        Ok(true)
    };
    let copy_from = async |partition| {
        if let Some(source) = Target::whole(node, partition, true).await? {
            source.export(change, &copies, &import).await?;
        }
        count(&|progress| progress.partitions += 1);
        Ok(())
    };
    for_each(change.sources(), &copy_from).await
}

/// Gives the moving keys that are unchanged since `WATCH` the digests of their copies.
pub(crate) async fn renew_digests(change: &Change, watched: &mut Digests, node: &Node) -> Result<(), Failed> {
    let call = async |partition, call: Call| Target::new(node, partition).send(Operation::Write(call.to_write())).await;
    for (name, digest) in watched.iter_mut().filter(|(name, _)| change.moves(&name.0)) {
        let check = Call::Transaction { watched: vec![(name.clone(), *digest)], commands: Vec::new() };
        let is_unchanged = call(change.from.partition(&name.0), check).await? != Reply::NullArray;
        *digest = match call(change.to.partition(&name.0), Call::Watch(name.clone())).await? {
            Reply::Integer(renewed) if is_unchanged => renewed as u64,
            _ => u64::MAX,
        };
    }
    Ok(())
}

/// Removes the keys that the last moves have left in these partitions. Without `needs_all`, a majority of owners will do.
pub(crate) async fn sweep(
    ballot: Ballot,
    partitions: BTreeSet<PartitionId>,
    needs_all: bool,
    node: &Node,
) -> Result<(), Failed> {
    let removals = Semaphore::new(COPIES_AT_ONCE * 4);
    let sweep_one = async |partition| {
        let Some(target) = Target::whole(node, partition, needs_all).await? else { return Ok(()) };
        let mut next = Some(KeyHash(0));
        while let Some(from) = next {
            let _permit = removals.acquire().await;
            next = target.call(SlotCall::Sweep(ballot, from)).await?;
        }
        Ok(())
    };
    for_each(partitions, &sweep_one).await
}
