//! A group is the unit of work on keys: a write, a command, a script, a transaction, or a batch of a pipeline.
//!
//! [`Group::plan`] chooses its way, and [`execute()`] runs it on its keys, either in place or on their coordinator:
//!
//! ```text
//! Group::send ─ in place ────────────────────────────────────────────► execute
//!             └ as a request ─► worker ─► replica core ─► coordinator.rs ─► execute ─► result.rs
//! ```

pub(crate) mod batch;
pub(crate) mod call;
pub(crate) mod coordinator;
pub(crate) mod cross_slot;
pub(crate) mod dump;
pub(crate) mod effects;
pub(crate) mod execute;
pub(crate) mod one_slot;
pub(crate) mod reach;
pub(crate) mod result;
pub(crate) mod stores;

use std::borrow::Cow;
use std::sync::Arc;

use replica::{Applied, ByteString, Exposure, Failure, Keys, Namespace, Operation, Read, Request, Write};

use crate::access::User;
use crate::base::resp::Reply;
use crate::base::telemetry::execution;
use crate::cluster::slots::needs::Need;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::direct::Reach;
use crate::pipeline::error::refusal_of;
use crate::pipeline::group::batch::wire::Header;
use crate::pipeline::group::call::{Call, encode_command};
use crate::pipeline::group::effects::publishing_on_commit;
use crate::pipeline::group::execute::execute;
use crate::pipeline::group::one_slot::{Fallback, OneSlotCall};
use crate::pipeline::group::result::Short;
use crate::pipeline::requests::{
    RequestOptions, call_across, call_on_stored, read_call, request, stored_names, values_only,
};
use crate::pipeline::session::Session;
use crate::pipeline::spec::Command;
use crate::pipeline::step::Step;
use crate::pipeline::{Host, events};

/// The commands of a group.
pub(crate) enum Work<'g> {
    /// One write that the replica core executes by itself, with the function that turns its result into the reply.
    Write(&'g [u8], Write, fn(Applied) -> Reply),
    /// One command, which may be a script. Its row is given if it has passed its checks on this node.
    Command(Option<&'g Command>, Arguments<'g>),
    /// The rest of a read-only handler. It runs only in place.
    Read(&'g dyn Fn(&mut Keys<'_, '_>) -> Result<Reply, Failure>),
    Transaction(Transaction<'g>),
    /// The commands of a [`batch`], in RESP.
    Batch(Header, &'g [u8]),
}

/// Commands that are executed only if the watched keys are unchanged.
pub(crate) struct Transaction<'g> {
    pub(crate) watched: Cow<'g, [(ByteString, u64)]>,
    pub(crate) commands: Cow<'g, [Vec<ByteString>]>,
    /// Their rows, if this node has queued them.
    pub(crate) resolved: &'g [&'g Command],
    /// The user, unless that is unrestricted.
    pub(crate) user: Option<&'g Arc<User>>,
}

/// Work, with the keys that it uses.
pub(crate) struct Group<'g> {
    pub(crate) work: Work<'g>,
    /// The keys that it names.
    pub(crate) keys: &'g [&'g [u8]],
    /// Their stored names, if they may be in other databases than the session's.
    pub(crate) names: Option<&'g [Vec<u8>]>,
    /// The keys that it uses without naming them, unless they are in the slot of the others.
    pub(crate) need: &'g Need,
    pub(crate) may_write: bool,
    /// Whether it has a script, which may use any key.
    pub(super) has_script: bool,
    /// Whether a cluster must have all its keys in one slot. Otherwise its handler splits it there.
    pub(super) is_atomic: bool,
    /// Runs instead if its keys cannot be gathered.
    pub(crate) fallback: Option<Fallback>,
}

/// The way of a group to its keys.
#[derive(Clone, Copy)]
struct Plan {
    /// Whether it may use the keys of several slots.
    leaves_slot: bool,
    /// Whether it may take the [direct route](crate::pipeline::direct).
    may_run_in_place: bool,
    /// Whether it may have to wait for a slot move, or cause one.
    may_gather: bool,
}

impl<'g> Group<'g> {
    /// Returns a group that only reads these keys, and is not atomic.
    #[inline]
    pub(crate) fn new(work: Work<'g>, keys: &'g [&'g [u8]]) -> Self {
        Self {
            work,
            keys,
            names: None,
            need: const { &Need::new() },
            may_write: false,
            has_script: false,
            is_atomic: false,
            fallback: None,
        }
    }

    // These are inlined so that a plain write pays for none of the other cases.
    #[inline(always)]
    fn plan(&self, session: &Session, node: &Host) -> Plan {
        let are_together = match self.names {
            Some(names) => node.slots.are_stored_together(names),
            None => self.keys.len() < 2 || node.slots.are_together_in(session.database, self.keys.iter().copied()),
        };
        let is_in_one_slot = are_together && self.need.is_empty();
        let leaves_slot = !is_in_one_slot || (self.has_script && !node.slots.are_one());
        // During a move, a script may have to wait for keys and start again.
        let may_restart = self.has_script && node.slots.is_moving();
        // In place, the partition follows from the first key and the session's database.
        let is_elsewhere = |name: &Vec<u8>| Namespace::split(name).0 != session.database;
        let finds_partition = self.names.is_none_or(|names| !names.iter().any(is_elsewhere)) || node.slots.are_one();
        Plan {
            leaves_slot,
            may_run_in_place: !may_restart && (leaves_slot || finds_partition),
            may_gather: self.is_atomic && (leaves_slot || may_restart),
        }
    }

    /// Executes it in place if that is possible, and otherwise sends it to its coordinator.
    #[inline(always)]
    pub(crate) fn send(self, session: &Session, node: &Arc<Host>) -> Step {
        match self.run_in_place(session, node) {
            Some(reply) => reply.into(),
            None => self.send_request(session, node),
        }
    }

    /// Executes it under the locks of its keys' cores. With `None` nothing was changed, and it must be sent as a request.
    #[inline(always)]
    pub(super) fn run_in_place(&self, session: &Session, node: &Arc<Host>) -> Option<Reply> {
        let direct = session.direct_for(self.keys, node)?;
        let plan = self.plan(session, node);
        if !plan.may_run_in_place {
            return None;
        }
        let is_plain_write = matches!(self.work, Work::Write(..));
        let reach = if plan.leaves_slot {
            Reach::Across(session.database, self.keys)
        } else {
            let exposure = if is_plain_write { Exposure::Values } else { Exposure::Events };
            Reach::Partition(node.slots.partition_in(session.database, self.first_key()), exposure)
        };
        let mut reply = Reply::Null;
        let work = &self.work;
        let outcome = direct.execute(reach, self.may_write, session.now, &mut |keys| {
            keys.select(Some(session.database));
            keys.set_author(session.user.author);
            if is_plain_write {
                reply = execute(work, keys, node)?;
            } else {
                reply = publishing_on_commit(node, || execute(work, keys, node))?;
                node.count_large_write(keys);
            }
            events::notify(keys, node);
            Ok(())
        });
        if !is_plain_write && !matches!(outcome, Some(Ok(_))) {
            execution::roll_back();
        }
        match outcome? {
            Ok(last_event) => {
                session.last_write.note_direct(last_event);
                Some(reply)
            }
            Err(failure) => Some(refusal_of(&failure, node)),
        }
    }

    /// Returns the step that takes it to its coordinator.
    #[inline(always)]
    pub(super) fn send_request(self, session: &Session, node: &Arc<Host>) -> Step {
        match self.work {
            Work::Write(_, _, reply) => {
                Step::Short(self.into_request(session, node), Short::Write(reply, session.last_write.clone()))
            }
            _ => self.send_call(session, node),
        }
    }

    /// Returns the request of a write or a batch. Their replies expose no dots, and their keys are in one partition.
    #[inline(always)]
    fn into_request(self, session: &Session, node: &Host) -> Box<Request> {
        let key = self.first_key();
        let write = match self.work {
            Work::Write(_, write, _) => write,
            other => Write::Call(other.encode()),
        };
        Box::new(values_only(request(session, node, key, Operation::Write(write))))
    }

    #[inline(never)]
    fn send_call(self, session: &Session, node: &Arc<Host>) -> Step {
        let plan = self.plan(session, node);
        let key = self.first_key();
        let Self { work, keys, names, need, may_write, has_script, is_atomic, fallback } = self;
        let all_names = || names.map_or_else(|| stored_names(keys, session.database), <[_]>::to_vec);
        if plan.may_gather {
            let (call, user) = work.into_call();
            return OneSlotCall { call, user, names: all_names(), need: need.clone(), may_write, has_script, fallback }
                .send(session, node);
        }
        let options = RequestOptions::of(session);
        if plan.leaves_slot {
            return call_across(&all_names(), work.encode(), may_write, &options, node);
        }
        if !may_write && !is_atomic {
            return read_call(vec![request(session, node, key, Operation::Read(Read::Call(work.encode())))]);
        }
        // Without keys, any coordinator will do.
        let first_name = match names {
            Some(names) => names.first().map_or(&[][..], Vec::as_slice).into(),
            None => session.database.stored(key),
        };
        call_on_stored(all_names, &first_name, Write::Call(work.encode()), &options, node)
    }

    #[inline]
    fn first_key(&self) -> &'g [u8] {
        self.keys.first().copied().unwrap_or_default()
    }
}

impl Work<'_> {
    /// Encodes it for its coordinator.
    fn encode(self) -> ByteString {
        match self {
            Self::Command(_, arguments) if arguments.restricted_user().is_none() => encode_command(&arguments),
            Self::Batch(header, text) => header.encode(text),
            other => {
                let (call, user) = other.into_call();
                call.on_behalf_of(user.as_deref()).encode()
            }
        }
    }

    /// Returns a command or a transaction in its owned form, with its restricted user.
    fn into_call(self) -> (Call, Option<Arc<User>>) {
        match self {
            Self::Command(_, arguments) => (Call::Command(arguments.to_kept()), arguments.restricted_user().cloned()),
            Self::Transaction(Transaction { watched, commands, user, .. }) => {
                (Call::Transaction { watched: watched.into_owned(), commands: commands.into_owned() }, user.cloned())
            }
            Self::Write(..) | Self::Read(_) | Self::Batch(..) => unreachable!("it is no `Call`"),
        }
    }
}
