//! Looks at the keys that a change of the rules would move, before it is proposed.

pub(crate) mod calls;

use std::cell::Cell;

use replica::{ByteString, KeyHash, Namespace, Operation, PartitionId, Read, Request};
use serde::de::DeserializeOwned;

use crate::cluster::slots::rules::Change;
use crate::moves::search::for_each;
use crate::moves::transfer::{Failed, REQUEST_TIMEOUT_MS, result_of};
use crate::pipeline::Host;
use crate::pipeline::group::cross_slot::{Page, SlotCall};

async fn read<R: DeserializeOwned>(partition: PartitionId, call: SlotCall, node: &Host) -> Result<R, Failed> {
    let request = Request::new(partition, "", Operation::Read(Read::Call(call.encode())));
    result_of(
        node.ask(Request { quorum: replica::Quorum::of(1), timeout_ms: Some(REQUEST_TIMEOUT_MS), ..request }).await,
        node,
    )
}

/// Returns whether any page of the keys that a change moves passes a test.
async fn any_page(
    change: &Change,
    node: &Host,
    test: impl AsyncFn(PartitionId, Vec<ByteString>) -> Result<bool, Failed>,
) -> Result<bool, Failed> {
    // A key that is in transit may still be in a former partition.
    let former = node.slots.known().former_rules().to_vec();
    let is_found = Cell::new(false);
    for from in former.into_iter().chain([change.from.clone()]) {
        let listed = Change { from, to: change.to.clone() };
        let search = async |partition| {
            let mut next = Some(KeyHash(0));
            while let Some(from) = next
                && !is_found.get()
            {
                let mut names: Vec<ByteString>;
                (names, next) = read(partition, SlotCall::List(listed.clone(), from), node).await?;
                names.retain(|name| {
                    change.moves(&name.0) && (listed.from == change.from || change.from.partition(&name.0) != partition)
                });
                if test(partition, names).await? {
                    is_found.set(true);
                }
            }
            Ok(())
        };
        for_each(listed.sources(), &search).await?;
    }
    Ok(is_found.get())
}

/// Returns whether the keys that a change moves are larger than this. It reads no more than that.
pub(super) async fn is_larger(change: &Change, max_bytes: u64, node: &Host) -> Result<bool, Failed> {
    let view = node.view();
    let has_all_keys = PartitionId::all().all(|partition| view.replicas(partition).serving.contains(&node.id));
    if has_all_keys && node.memory.stored_bytes() <= max_bytes {
        return Ok(false);
    }
    let bytes = Cell::new(0);
    let add = async |partition, mut names: Vec<ByteString>| {
        let mut after = None;
        while !names.is_empty() && bytes.get() <= max_bytes {
            let pages: Vec<Page> = read(partition, SlotCall::Export(names.clone(), after), node).await?;
            for (name, page) in names.iter().zip(&pages) {
                bytes.set(
                    bytes.get() + page.cells.iter().map(|cell| name.0.len() + cell.size_bytes()).sum::<usize>() as u64,
                );
            }
            let last = pages.last().ok_or("a coordinator exported no key")?;
            after = last.cells.last().filter(|_| last.has_more).map(|cell| (cell.kind, cell.name.clone()));
            names.drain(..names.len().min(pages.len() - usize::from(after.is_some())));
        }
        Ok(bytes.get() > max_bytes)
    };
    any_page(change, node, add).await
}

/// Returns whether a change moves a key that passes a test.
pub(super) async fn moves_any(change: &Change, test: &dyn Fn(&[u8]) -> bool, node: &Host) -> Result<bool, Failed> {
    any_page(change, node, async |_, names| Ok(names.iter().any(|name| test(Namespace::split(&name.0).1)))).await
}
