//! Executes the plan of a transaction: all batches that wait for no other are sent at once.

use std::collections::BTreeMap;
use std::sync::Arc;

use replica::{Answer, Namespace, Operation, PartitionId, Request, Write};

use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::refusal;
use crate::pipeline::group::call::{self, Call};
use crate::pipeline::group::cross_slot::{cross_slot_error, need_in};
use crate::pipeline::requests::{
    Conditional, joined, pre_read_quorum, record_last_write, request_at, send_conditional,
};
use crate::pipeline::session::Session;
use crate::pipeline::step::{Finish, Step};
use crate::pipeline::transactions::cross_slot::{Item, Plan, Round, Work};

impl Plan {
    pub(crate) fn advance(mut self, node: &Arc<Host>) -> Step {
        loop {
            while let Some((position, step)) = self.steps.pop() {
                let step = step.expanded();
                let writes = step.asks_only(|operation| matches!(operation, Operation::Write(_)));
                match step {
                    Step::Reply(reply) => self.replies[position] = reply,
                    Step::Wait(_) | Step::Replies(_) => self.replies[position] = Reply::cross_slot(),
                    Step::Ask(requests, finish) if requests.is_empty() => {
                        self.steps.push((position, finish(Vec::new(), node)))
                    }
                    Step::Ask(requests, finish) if writes && self.storing.remove(&position) => {
                        debug_assert_eq!(requests.len(), 1, "a result is stored by one request");
                        self.rounds.insert(position, Round::new(requests, finish));
                    }
                    step => {
                        return step.map_next(move |next, node| {
                            self.steps.push((position, next));
                            self.advance(node)
                        });
                    }
                }
            }
            let has_ended = |part: &usize| self.parts[*part].work.is_none();
            let ready: Vec<usize> = (0..self.parts.len())
                .filter(|part| !has_ended(part) && self.parts[*part].after.iter().all(has_ended))
                .collect();
            if ready.is_empty() {
                return self.finish(node);
            }
            let mut batches = Vec::new();
            for work in ready.into_iter().filter_map(|part| self.parts[part].work.take()) {
                match work {
                    Work::Alone(position, step) => self.steps.push((position, step)),
                    Work::Batch(partition, items) => batches.push((partition, items)),
                }
            }
            if !batches.is_empty() {
                return self.send(batches, node);
            }
        }
    }

    fn finish(mut self, node: &Arc<Host>) -> Step {
        debug_assert!(self.parts.iter().all(|part| part.work.is_none()), "no parts wait for each other");
        for (position, command, words) in self.publishing {
            if let Step::Reply(reply) = crate::pipeline::dispatch::start(
                command,
                &Arguments::kept(&words),
                &mut Session::without_connection(),
                node,
            ) {
                self.replies[position] = reply;
            }
        }
        Reply::Array(self.replies).into()
    }

    /// Returns the request of an item, unless its command has failed before. Adds its keys to `names`.
    fn request_of(
        &mut self,
        item: &mut Item,
        partition: PartitionId,
        names: &mut Vec<Vec<u8>>,
        node: &Host,
    ) -> Option<Request> {
        match item {
            Item::Request { position, index } => {
                let request = self.rounds.get_mut(position)?.requests[*index].take()?;
                names.push(request.key.clone());
                Some(request)
            }
            Item::Commands(commands) => {
                names.extend_from_slice(&commands.names);
                let name = commands.names.first().or(names.first()).map_or(&b""[..], Vec::as_slice);
                let call = Call::Transaction { watched: Vec::new(), commands: std::mem::take(&mut commands.words) };
                let operation = Operation::Write(call.on_behalf_of(Some(&self.user)).to_write());
                Some(Request { partition, ..request_at(name, self.options.scope, operation, node) })
            }
        }
    }

    fn send(mut self, batches: Vec<(PartitionId, Vec<Item>)>, node: &Host) -> Step {
        let (mut requests, mut sent_items) = (Vec::new(), Vec::new());
        let mut names = BTreeMap::<PartitionId, Vec<Vec<u8>>>::new();
        for (partition, items) in batches {
            for mut item in items {
                if let Some(request) = self.request_of(&mut item, partition, names.entry(partition).or_default(), node)
                {
                    requests.push(request);
                    sent_items.push(item);
                }
            }
        }
        let first_names: Vec<Vec<u8>> = requests.iter().map(|request| request.key.clone()).collect();
        let (requests, joined) = joined::join(requests, node);
        let conditional = |request: Request| {
            let is_call = matches!(request.operation, Operation::Write(Write::Call(_)));
            let keys = if is_call { names.get(&request.partition).cloned().unwrap_or_default() } else { Vec::new() };
            let read_quorum = keys
                .first()
                .and_then(|name| pre_read_quorum(self.options.scope.quorums, node, Namespace::split(name).1));
            Conditional { request, keys, read_quorum }
        };
        let calls = requests.into_iter().map(conditional).collect();
        let finish: Finish = Box::new(move |answers, node| {
            let answers = joined::split(answers, joined, node);
            // The other batches have run, so the transaction cannot start again.
            for (name, need) in first_names.iter().zip(&answers).filter_map(|(name, it)| Some((name, need_in(it)?))) {
                node.want(&self.user, need.into_iter().chain(node.need_of(std::slice::from_ref(name))).collect());
            }
            for (item, answer) in sent_items.into_iter().zip(&answers) {
                self.take_answer(item, answer, node);
            }
            record_last_write(&self.options.last_write, first_names, &answers);
            self.advance(node)
        });
        send_conditional(calls, node, finish)
    }

    fn take_answer(&mut self, item: Item, answer: &Answer, node: &Arc<Host>) {
        match item {
            Item::Request { position, index } => {
                let Some(mut round) = self.rounds.remove(&position) else { return };
                round.answers.insert(index, answer.clone());
                if round.answers.len() < round.requests.len() {
                    self.rounds.insert(position, round);
                } else {
                    self.steps.push((position, (round.finish)(round.answers.into_values().collect(), node)));
                }
            }
            Item::Commands(commands) => {
                let reply = if let Answer::Written(written) = answer {
                    call::decode_reply(&written.said.0)
                } else if let Some(mut need) = need_in(answer)
                    && !need.is_empty()
                    && let Some(objection) = node.objection_for(&self.user, &need)
                {
                    // A script has used a key of another slot, and trying again would not help.
                    need.extend(node.need_of(&commands.names));
                    cross_slot_error(&need, objection)
                } else {
                    refusal(answer, node)
                };
                let replies = match reply {
                    Reply::Array(all) if all.len() == commands.positions.len() => all,
                    // The whole batch has failed.
                    other => vec![other; commands.positions.len()],
                };
                for (position, reply) in commands.positions.into_iter().zip(replies) {
                    if let Some(position) = position {
                        self.replies[position] = reply;
                    }
                }
            }
        }
    }
}
