//! Calls whose keys must be in one slot. If they are not, they are gathered first, and the call is sent then.

use std::sync::Arc;

use replica::{Answer, Failure, Operation, Write};

use crate::access::User;
use crate::base::resp::Reply;
use crate::cluster::slots::needs::Need;
use crate::pipeline::Host;
use crate::pipeline::clients::Client;
use crate::pipeline::group::call::{Call, CrossSlot};
use crate::pipeline::group::cross_slot::{cross_slot_error, need_in};
use crate::pipeline::requests::{RequestOptions, call_across, call_on_stored};
use crate::pipeline::session::Session;
use crate::pipeline::session::clock::Seen;
use crate::pipeline::step::{Finish, Step};

/// A group that may have to wait, and so owns its commands.
pub(crate) struct OneSlotCall {
    pub(crate) call: Call,
    /// Its user, unless that is unrestricted.
    pub(crate) user: Option<Arc<User>>,
    /// The stored names of the keys that it declares.
    pub(crate) names: Vec<Vec<u8>>,
    /// What else it is known to need.
    pub(crate) need: Need,
    pub(crate) may_write: bool,
    /// Whether it has a script, which may use keys that it has not declared.
    pub(crate) has_script: bool,
    /// Runs instead of the call if its declared keys cannot be gathered.
    pub(crate) fallback: Option<Fallback>,
}

/// Returns the step that replaces a call, unless there is none.
pub(crate) type Fallback = Box<dyn FnOnce(&Arc<Host>) -> Option<Step>>;

/// The sender of a call.
pub(crate) struct Sender {
    pub(crate) user: Arc<User>,
    pub(crate) options: RequestOptions,
    pub(crate) seen: Option<Seen>,
    /// The connection, and the number of commands that it has begun with this one. Without one, a call cannot wait.
    client: Option<(Arc<Client>, u64)>,
}

impl OneSlotCall {
    pub(crate) fn send(self, session: &Session, node: &Arc<Host>) -> Step {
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
    pub(crate) fn first_step(&self, options: &RequestOptions, node: &Arc<Host>) -> Result<Step, Need> {
        let is_gathered = |set| node.slots.known().rules().gathering(set).is_some();
        let is_in_one_slot = node.slots.are_stored_together(&self.names) && self.need.iter().all(is_gathered);
        let spans_slots = node.spans_slots();
        if !is_in_one_slot && !spans_slots {
            return Err(self.need.clone());
        }
        let call = self.call.clone().on_behalf_of(self.user.as_deref()).encode();
        if spans_slots && (!is_in_one_slot || self.has_script) {
            return Ok(call_across(&self.names, call, self.may_write, options, node));
        }
        // Without keys, any coordinator will do.
        let first = self.names.first().map_or(&[][..], Vec::as_slice);
        Ok(call_on_stored(|| self.names.clone(), first, Write::Call(call), options, node))
    }

    /// Gathers `need` and the declared keys, and sends the call. `need` is empty if the call must only wait for a move.
    fn send_after(self, need: Need, sender: Sender, node: &Arc<Host>) -> Step {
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
            _ => Step::Wait(node.rooms.gather_and_send(self, need, sender, Arc::clone(node))),
        }
    }

    pub(crate) fn with_declared(&self, mut need: Need, node: &Host) -> Need {
        if !need.is_empty() || !node.slots.are_stored_together(&self.names) {
            need.extend(node.need_of(&self.names));
        }
        need
    }
}

/// Continues with `retry` if the step's call was not executed because of the slots of its keys.
pub(crate) fn on_need(step: Step, retry: impl FnOnce(Need, &Arc<Host>) -> Step + 'static) -> Step {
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
