//! Calls whose keys must be in one slot. If they are not, they are gathered first, and the call is sent then.

use std::sync::Arc;

use replica::{Answer, ByteString, Failure, Namespace, Operation, Write};

use crate::acl::User;
use crate::clients::Client;
use crate::command::requests::{RequestOptions, call_across, call_on_stored, with_script_timeout};
use crate::command::rounds::Caller;
use crate::command::slot_moves::gather;
use crate::command::slot_moves::watched::Watched;
use crate::keyspace::slots::Footprint;
use crate::node::Node;
use crate::node::budget::Budget;
use crate::node::cross_slot::Need;
use crate::node::slot_moves::Digests;
use crate::request::call::CrossSlot;
use crate::request::flow::{Finish, Step};
use crate::request::session::Session;
use crate::request::session_clock::Seen;
use crate::request::slot_call::{cross_slot_error, need_in};
use crate::resp::Reply;

/// A script reveals its undeclared keys one by one. After this many moves, its whole database is in one slot. After this many keys
/// in transit, it waits for the end of the move.
const MAX_ATTEMPTS: usize = 64;

/// What a call is, apart from its sender.
pub(crate) struct OneSlotCall {
    /// The stored names of the keys that it declares.
    pub(crate) names: Vec<Vec<u8>>,
    /// What else it is known to need.
    pub(crate) need: Need,
    pub(crate) watched: Digests,
    /// Encodes it, given the digests of its watched keys.
    pub(crate) encode: Box<dyn Fn(&Digests) -> ByteString>,
    pub(crate) may_write: bool,
    /// Whether it has a script, which may use keys that it has not declared.
    pub(crate) has_script: bool,
    /// Runs instead of the call if its declared keys cannot be gathered.
    pub(crate) fallback: Option<Fallback>,
}

/// Returns the step that replaces a call, unless there is none.
pub(crate) type Fallback = Box<dyn FnOnce(&Arc<Node>) -> Option<Step>>;

/// The sender of a call.
struct Sender {
    user: Arc<User>,
    options: RequestOptions,
    seen: Option<Seen>,
    /// The connection, and the number of commands that it has begun with this one. Without one, a call cannot wait.
    client: Option<(Arc<Client>, u64)>,
}

impl OneSlotCall {
    pub(crate) fn send(self, session: &Session, node: &Arc<Node>) -> Step {
        let client = session.has_connection().then(|| (Arc::clone(&session.client), session.client.commands()));
        let sender = Sender {
            user: Arc::clone(&session.user),
            options: RequestOptions::of(session),
            seen: session.seen.clone(),
            client,
        };
        match self.first_step(&sender.options, node) {
            Ok(step) => on_need(step, move |need, node| self.send_after(need, sender, node)),
            Err(need) => self.send_after(need, sender, node),
        }
    }

    /// Returns the call's first step, or what must be gathered before it.
    fn first_step(&self, options: &RequestOptions, node: &Arc<Node>) -> Result<Step, Need> {
        let is_gathered = |set| node.slots.known().rules().gathering(set).is_some();
        let is_in_one_slot = node.slots.are_stored_together(&self.names) && self.need.iter().all(is_gathered);
        let spans_slots = node.spans_slots();
        if !is_in_one_slot && !spans_slots {
            return Err(self.need.clone());
        }
        let call = (self.encode)(&self.watched);
        if spans_slots && (!is_in_one_slot || self.has_script) {
            return Ok(call_across(&self.names, call, self.may_write, options, node));
        }
        // Without keys, any coordinator will do.
        let first = self.names.first().map_or(&[][..], Vec::as_slice);
        Ok(call_on_stored(|| self.names.clone(), first, Write::Call(call), options, node))
    }

    /// Gathers `need` and the declared keys, and sends the call. `need` is empty if the call must only wait for a move.
    fn send_after(self, need: Need, sender: Sender, node: &Arc<Node>) -> Step {
        let all = self.with_declared(need.clone(), node);
        let cannot_wait = if sender.client.is_none() { Some("this command cannot wait") } else { None };
        if !all.is_empty()
            && let Some(objection) = node.objection_for(&sender.user, &all).or(cannot_wait)
        {
            let step = self.fallback.and_then(|fallback| fallback(node));
            return step.unwrap_or_else(|| cross_slot_error(&all, objection).into());
        }
        match &sender.client {
            // It must not be executed after commands that came later.
            Some((client, commands)) if client.commands() != *commands => {
                node.want(&sender.user, all);
                Reply::error("TRYAGAIN the keys of this pipelined script are moving to one slot; nothing was changed")
                    .into()
            }
            _ => {
                let node = Arc::clone(node);
                Step::Wait(Box::pin(
                    async move { self.run(need, &sender, &node).await.unwrap_or_else(|refused| refused) },
                ))
            }
        }
    }

    fn with_declared(&self, mut need: Need, node: &Node) -> Need {
        if !need.is_empty() || !node.slots.are_stored_together(&self.names) {
            need.extend(node.need_of(&self.names));
        }
        need
    }

    async fn run(mut self, mut need: Need, sender: &Sender, node: &Arc<Node>) -> Result<Reply, Reply> {
        let Sender { options, seen, .. } = sender;
        let database = self.names.first().map_or(options.scope.database, |name| Namespace::split(name).0);
        let timeout_ms = options.scope.quorums.timeout_ms;
        for attempt in 0..2 * MAX_ATTEMPTS {
            let mut watched = None;
            let all = self.with_declared(std::mem::take(&mut need), node);
            if !all.is_empty() {
                let pass = node.pass(&Footprint::Keys(self.names.clone()), timeout_ms).await?;
                watched = Some(Watched::read(&self.watched, node).await);
                drop(pass);
                let gathering = gather(&all, &sender.user, database, node);
                let limit =
                    timeout_ms.map_or(std::time::Duration::MAX, |ms| std::time::Duration::from_millis(ms.into()));
                let too_late = |_| Reply::error("TRYAGAIN the keys are moving to one slot; nothing was changed");
                if let Err(refused) = tokio::time::timeout(limit, gathering).await.map_err(too_late).flatten() {
                    return self.run_fallback(refused, sender, node).await;
                }
                if node.slots.are_stored_together(&self.names) {
                    self.fallback = None;
                } else if self.fallback.is_some() {
                    return self.run_fallback(Reply::cross_slot(), sender, node).await;
                }
            }
            let footprint = if attempt >= MAX_ATTEMPTS || !self.need.is_empty() {
                Footprint::AllAtHome
            } else {
                Footprint::AnyKey(self.names.clone())
            };
            let _pass = node.pass(&footprint, timeout_ms).await?;
            if let Some(watched) = watched {
                watched.renew(&mut self.watched, node).await;
            }
            let step = match self.first_step(options, node) {
                Ok(step) if self.has_script => with_script_timeout(step, node),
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
    async fn run_fallback(self, refused: Reply, sender: &Sender, node: &Arc<Node>) -> Result<Reply, Reply> {
        let Some(fallback) = self.fallback else { return Err(refused) };
        let footprint = if self.need.is_empty() { Footprint::AnyKey(self.names) } else { Footprint::AllAtHome };
        let _pass = node.pass(&footprint, sender.options.scope.quorums.timeout_ms).await?;
        let step = with_script_timeout(fallback(node).ok_or(refused)?, node);
        let caller = Caller { seen: sender.seen.as_ref(), ..Caller::default() };
        Ok(step.run_to_reply(caller, Budget::of(node), node).await)
    }
}

/// Continues with `retry` if the step's call was not executed because of the slots of its keys.
fn on_need(step: Step, retry: impl FnOnce(Need, &Arc<Node>) -> Step + 'static) -> Step {
    let (requests, finish) = match step.expanded() {
        Step::Ask(requests, finish) => (requests, finish),
        last => return last,
    };
    // A single node refuses a cross-slot call once another has joined.
    let is_cross_slot = requests.iter().any(|request| CrossSlot::matches(&request.operation));
    let is_call = requests.iter().any(|request| matches!(request.operation, Operation::Write(_)));
    let checking: Finish = Box::new(move |answers, node| {
        let has_joined = is_cross_slot && answers == [Answer::Failed(Failure::NotAnOwner)];
        match answers.iter().find_map(need_in).or(has_joined.then(Need::new)) {
            Some(need) => retry(need, node),
            None if is_call => finish(answers, node),
            None => on_need(finish(answers, node), retry),
        }
    });
    Step::Ask(requests, checking)
}
