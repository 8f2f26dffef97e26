//! Gathers the keys of a call in one slot, and sends it then.

use std::sync::Arc;

use replica::Namespace;

use crate::base::budget::Budget;
use crate::base::resp::Reply;
use crate::cluster::slots::Footprint;
use crate::cluster::slots::needs::Need;
use crate::moves::change::gather;
use crate::moves::watched::Watched;
use crate::pipeline::Host;
use crate::pipeline::group::call::Call;
use crate::pipeline::group::one_slot::{OneSlotCall, Sender, on_need};
use crate::pipeline::requests::rounds::Caller;

/// A script reveals its undeclared keys one by one. After this many moves, its whole database is in one slot. After this many keys
/// in transit, it waits for the end of the move.
pub(crate) const MAX_ATTEMPTS: usize = 64;

/// Gathers `need` and the declared keys of a call, and sends it. `need` is empty if the call must only wait for a move.
pub(crate) async fn send(
    mut call: OneSlotCall,
    mut need: Need,
    sender: &Sender,
    node: &Arc<Host>,
) -> Result<Reply, Reply> {
    let Sender { options, seen, .. } = sender;
    let database = call.names.first().map_or(options.scope.database, |name| Namespace::split(name).0);
    let timeout_ms = options.scope.quorums.timeout_ms;
    for attempt in 0..2 * MAX_ATTEMPTS {
        let mut watched = None;
        let all = call.with_declared(std::mem::take(&mut need), node);
        if !all.is_empty() {
            let pass = node.pass(&Footprint::Keys(call.names.clone()), timeout_ms).await?;
            if let Call::Transaction { watched: digests, .. } = &call.call {
                watched = Some(Watched::read(digests, node).await);
            }
            drop(pass);
            let gathering = gather(&all, &sender.user, database, node);
            let limit = timeout_ms.map_or(std::time::Duration::MAX, |ms| std::time::Duration::from_millis(ms.into()));
            let too_late = |_| Reply::error("TRYAGAIN the keys are moving to one slot; nothing was changed");
            if let Err(refused) = tokio::time::timeout(limit, gathering).await.map_err(too_late).flatten() {
                return run_fallback(call, refused, sender, node).await;
            }
            if node.slots.are_stored_together(&call.names) {
                call.fallback = None;
            } else if call.fallback.is_some() {
                return run_fallback(call, Reply::cross_slot(), sender, node).await;
            }
        }
        let footprint = if attempt >= MAX_ATTEMPTS || !call.need.is_empty() {
            Footprint::AllAtHome
        } else {
            Footprint::AnyKey(call.names.clone())
        };
        let _pass = node.pass(&footprint, timeout_ms).await?;
        if let (Some(watched), Call::Transaction { watched: digests, .. }) = (watched, &mut call.call) {
            watched.renew(digests, node).await;
        }
        let step = match call.first_step(options, node) {
            Ok(step) => step,
            Err(still) => {
                need = still;
                continue;
            }
        };
        let (sender, unmet) = std::sync::mpsc::channel();
        let step = on_need(step, move |need, _| {
            // The receiver outlives the step.
            let _ = sender.send(need);
            Reply::Null.into()
        });
        let caller = Caller { seen: seen.as_ref(), ..Caller::default() };
        let reply = step.run_to_reply(caller, Budget::of(node), node).await;
        match unmet.try_recv() {
            Ok(unmet) => need = unmet,
            Err(_) => return Ok(reply),
        }
        // The coordinator may be ahead of this node, or behind it.
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    Err(Reply::error("TRYAGAIN the slots of the keys keep changing; nothing was changed"))
}

/// Runs the fallback after a gather was refused. Without one, the refusal is the reply.
async fn run_fallback(call: OneSlotCall, refused: Reply, sender: &Sender, node: &Arc<Host>) -> Result<Reply, Reply> {
    let Some(fallback) = call.fallback else { return Err(refused) };
    let footprint = if call.need.is_empty() { Footprint::AnyKey(call.names) } else { Footprint::AllAtHome };
    let _pass = node.pass(&footprint, sender.options.scope.quorums.timeout_ms).await?;
    let step = fallback(node).ok_or(refused)?;
    let caller = Caller { seen: sender.seen.as_ref(), ..Caller::default() };
    Ok(step.run_to_reply(caller, Budget::of(node), node).await)
}
