//! Hands a key to another partition exactly once, for `RENAME`, `RENAMENX` and `MOVE`.
//!
//! 1. The source's coordinator removes the key, and keeps its contents as a hidden *parcel* in the same write. So one client gets it.
//! 2. The destination's coordinator stores the contents, and a *receipt* in the same write. So a repeated delivery does nothing.
//!    If the destination must be absent and is not, the parcel is delivered to the source instead.
//! 3. The parcel is dropped.
//!
//! If the client's node fails in between, [`recover`] takes the last two steps.

mod calls;
mod put_back;
pub(crate) mod task;

use std::collections::BTreeMap;
use std::sync::Arc;

use replica::{Answer, ByteString, Operation, PartitionId, Quorum, QuorumKind, Read, Request, Write};

pub(crate) use self::calls::{HIDDEN_KEY, execute};
use self::calls::{Leftovers, Parcel, ParcelId, RenameCall};
use crate::base::budget::Budget;
use crate::base::resp::Reply;
use crate::cluster::slots::Footprint;
use crate::pipeline::Host;
use crate::pipeline::error::{refusal, refusal_of};
use crate::pipeline::group::call::{self, decode_reply};
use crate::pipeline::requests::rounds::Caller;
use crate::pipeline::requests::{RequestOptions, call_on_stored, found_in, request_at, try_ask, use_term};
use crate::pipeline::session::Session;
use crate::pipeline::step::Step;

/// The time for which a parcel may be delivered after it was seen. A receipt is kept for twice as long.
const DELIVERY_MS: u64 = 60_000;

/// A parcel on its way.
struct Delivery {
    parcel: Parcel,
    options: RequestOptions,
    until_ms: u64,
    /// A recovery runs in terms. A copy that has missed the end of a rename would otherwise repeat it.
    is_recovery: bool,
}

/// Renames the key with one stored name to another. The reply is 1, nil without the source, or 0 if the destination is in the way.
pub(crate) fn start([from, to]: [Vec<u8>; 2], absent_only: bool, session: &Session, node: &Host) -> Step {
    let options = RequestOptions::of(session);
    if let Some(refused) = refusal_of_destination(&to, &options, node) {
        return refused.into();
    }
    let reads = [&from, &to].map(|name| request_at(name, options.scope, Operation::Read(Read::Summary), node));
    let now_ms = node.clock.now_ms();
    let parcel = Parcel {
        id: ParcelId::new(now_ms),
        partition: reads[0].partition,
        from: from.into(),
        to: to.into(),
        absent_only,
    };
    let delivery = Delivery { parcel, options, until_ms: now_ms + DELIVERY_MS, is_recovery: false };
    if !absent_only {
        return delivery.take(node);
    }
    try_ask(reads.into(), move |answers, node| {
        match found_in(&answers).map(|found| found.kind.is_some()).collect::<Vec<_>>()[..] {
            [true, false] => delivery.take(node),
            [true, true] => Reply::Integer(0).into(),
            _ => Reply::Null.into(),
        }
    })
}

/// Refuses a rename before it takes the key, if the destination is known to lack its quorum.
fn refusal_of_destination(name: &[u8], options: &RequestOptions, node: &Host) -> Option<Reply> {
    let mut request = request_at(name, options.scope, Operation::Write(Write::Call(ByteString::default())), node);
    use_term(&mut request, &[name.to_vec()], node);
    let Quorum { nodes, owners, kind, locality, .. } = request.quorum;
    let view = node.view();
    let replicas = view.replicas_for(request.partition, locality);
    let needed =
        owners.unwrap_or(1).max(if kind == QuorumKind::Strict { nodes.unwrap_or(replicas.majority()) } else { 1 });
    let (answered, silent): (Vec<_>, Vec<_>) = replicas.serving.iter().partition(|owner| view.alive.contains(owner));
    (answered.len() < usize::from(needed))
        .then(|| refusal_of(&replica::Failure::NoQuorum { needed, answered, silent, may_take_effect: false }, node))
}

/// Sends a call that names no key.
fn call_at(partition: PartitionId, call: &RenameCall, is_in_term: bool) -> Step {
    let mut request = Request::new(partition, "", Operation::Write(Write::Call(call.encode())));
    if is_in_term {
        call::Agreement::Term.require(&mut request);
    }
    Step::ask_one(request, |answer, node| match answer {
        Answer::Written(written) => decode_reply(&written.said.0).into(),
        other => refusal(&other, node).into(),
    })
}

impl Delivery {
    fn call_on(&self, name: &ByteString, call: &RenameCall, node: &Host) -> Step {
        match self.is_recovery {
            true => call_at(node.slots.partition_of_stored(&name.0), call, true),
            false => call_on_stored(|| vec![name.0.clone()], &name.0, Write::Call(call.encode()), &self.options, node),
        }
    }

    fn take(self, node: &Host) -> Step {
        let taken = match self.is_recovery {
            true => call_at(self.parcel.partition, &RenameCall::Load(self.parcel.id), true),
            false => self.call_on(&self.parcel.from, &RenameCall::Take(self.parcel.clone()), node),
        };
        taken.then(|reply, node| match reply {
            Reply::Bulk(dump) => self.deliver(dump, false, node),
            other => other.into(),
        })
    }

    fn deliver(self, dump: bytes::Bytes, goes_back: bool, node: &Host) -> Step {
        let call = RenameCall::Deliver {
            parcel: self.parcel.clone(),
            dump: dump.to_vec().into(),
            goes_back,
            until_ms: self.until_ms,
            is_recovery: self.is_recovery,
        };
        self.call_on(self.parcel.recipient(goes_back), &call, node).then(move |reply, node| match reply {
            Reply::Integer(0) => self.deliver(dump, true, node),
            // A parcel that is left has its receipt.
            Reply::Integer(_) => call_at(self.parcel.partition, &RenameCall::Drop(self.parcel.id), self.is_recovery)
                .map_reply(move |_| Reply::Integer((!goes_back).into())),
            Reply::Error(why) => Reply::error(format!(
                "{}; the key is kept, and the cluster will complete or undo the command",
                why.trim_end_matches("; nothing was changed")
            ))
            .into(),
            other => other.into(),
        })
    }
}

/// Completes some of a partition's abandoned renames, and removes old receipts. Returns whether anything may be left.
pub(crate) async fn recover(partition: PartitionId, node: &Arc<Host>) -> bool {
    let list = Request {
        quorum: Quorum::of(1),
        ..Request::new(partition, "", Operation::Read(Read::Call(RenameCall::List.encode())))
    };
    let Answer::Found(found) = node.ask(list).await else { return true };
    let Reply::Bulk(listed) = decode_reply(&found.said.0) else { return true };
    let Ok(Leftovers { parcels, receipts, has_any }) = postcard::from_bytes(&listed) else { return true };
    let run = async |step: Step| step.run_to_reply(Caller::default(), Budget::of(node), node).await;
    for parcel in parcels {
        let Ok(_pass) = node.pass(&Footprint::Keys(vec![parcel.from.0.clone(), parcel.to.0.clone()]), None).await
        else {
            continue;
        };
        let options = RequestOptions::of(&Session::without_connection());
        run(Delivery { parcel, options, until_ms: node.clock.now_ms() + DELIVERY_MS, is_recovery: true }.take(node))
            .await;
    }
    let mut by_source = BTreeMap::<PartitionId, Vec<ParcelId>>::new();
    for (id, source) in receipts {
        by_source.entry(source).or_default().push(id);
    }
    let is_done = async |(source, ids): (PartitionId, Vec<ParcelId>)| {
        let reply = run(call_at(source, &RenameCall::HasAny(ids.clone()), true)).await;
        if reply == Reply::Integer(0) { ids } else { Vec::new() }
    };
    let done = futures_util::future::join_all(by_source.into_iter().map(is_done)).await.concat();
    if !done.is_empty() {
        run(call_at(partition, &RenameCall::RemoveReceipts(done), false)).await;
    }
    has_any
}
