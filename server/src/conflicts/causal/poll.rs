//! `DOT.POLL`, which waits for a change that a causal context does not cover.

use std::sync::Arc;
use std::time::Duration;

use replica::{Answer, CellId, CellState, Namespace, Observed, Operation, PartitionId, Read, Request};
use tokio::time::Instant;

use crate::base::resp::{Reply, parse_integer};
use crate::cluster::slots::Footprint;
use crate::conflicts::causal::{Options, answer, cell_for_type, either_member, options, siblings_reply, unseal_member};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::connection::line::rerouted;
use crate::pipeline::error::refusal;
use crate::pipeline::limits::check_name;
use crate::pipeline::requests::request;
use crate::pipeline::session::Session;
use crate::pipeline::session::clock::Seen;
use crate::pipeline::step::Step;
use crate::types::blocking::{POLL_INTERVAL, pause};

/// Waits until the cell has a sibling that the context does not cover, or is removed, then replies as `DOT.GET` does.
/// Replies nil on timeout.
pub(crate) fn poll(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let cell = match options(arguments, 4, node).and_then(Options::only_cell) {
        Ok(cell) => cell,
        Err(refused) => return refused.into(),
    };
    let key = arguments.get(1).to_vec();
    let observed =
        match check_name(node, &key).and_then(|()| unseal_member(arguments, session.database, cell.clone(), node)) {
            Ok((_, observed)) => observed,
            Err(refused) => return refused.into(),
        };
    let ms = parse_integer(arguments.get(3)).filter(|ms| (0..=86_400_000).contains(ms));
    let Some(ms) = ms else {
        return Reply::error("ERR DOT.POLL takes a timeout of 0 (no limit) to 86400000 milliseconds").into();
    };
    let deadline = match session.has_connection() {
        true => (ms > 0).then(|| Instant::now() + Duration::from_millis(ms as u64)),
        // Without a connection the command does not block.
        false => Some(Instant::now()),
    };
    let probe = request(session, node, &key, Operation::Read(Read::Cells(either_member(&cell))));
    let poll = Poll {
        key,
        cell,
        observed,
        probe: probe.clone(),
        deadline,
        client: session.id,
        database: session.database,
        session_clock: session.seen.clone(),
    };
    let partition = probe.partition;
    Step::ask_one(probe, move |answer, node| match poll.reply_to(answer, partition, node) {
        Some(reply) => reply.into(),
        None => Step::Wait(Box::pin(poll.wait(Arc::clone(node)))),
    })
}

/// A `DOT.POLL` in progress.
struct Poll {
    key: Vec<u8>,
    cell: CellId,
    observed: Observed,
    /// The read that it repeats.
    probe: Request,
    deadline: Option<Instant>,
    client: u64,
    database: Namespace,
    session_clock: Option<Seen>,
}

impl Poll {
    /// Returns the reply, unless a read of this partition shows no change.
    fn reply_to(&self, read: Answer, partition: PartitionId, node: &Host) -> Option<Reply> {
        let Answer::Found(found) = read else { return Some(refusal(&read, node)) };
        // The context says nothing of the dots in another partition.
        let has_moved = partition != self.probe.partition;
        let context = &self.observed.context;
        let has_new_dot = |state: &CellState| (has_moved && !state.live.is_empty()) || !self.observed.is_current(state);
        let target = cell_for_type(self.cell.clone(), &found);
        if found.cell(&target).is_some_and(has_new_dot) {
            return Some(siblings_reply(&found, self.database, &self.key, &target, node));
        }
        if !context.is_empty() && found.cell(&target).is_none_or(|state| state.live.is_empty()) {
            return Some(answer(Reply::Null, Vec::new()));
        }
        None
    }

    /// Reads again after each write to the key, until there is a reply.
    async fn wait(self, node: Arc<Host>) -> Reply {
        let waiting = node.waiting_clients.enter(std::slice::from_ref(&self.probe.key), self.client, None);
        let footprint = Footprint::Keys(vec![self.probe.key.clone()]);
        loop {
            let pass = match node.pass(&footprint, None).await {
                Ok(pass) => pass,
                Err(refused) => return refused,
            };
            let read = rerouted(&self.probe, &node);
            let partition = read.partition;
            let answer = Seen::ask(self.session_clock.as_ref(), &node, read).await;
            if let Some(reply) = self.reply_to(answer, partition, &node) {
                return reply;
            }
            drop(pass);
            if let Some(reply) = pause(&waiting, self.deadline, POLL_INTERVAL, Reply::Null).await {
                return reply;
            }
        }
    }
}
