//! The next step of a command: reply, ask the replicas, or wait.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use replica::{Answer, Failure, Operation, Request};

use crate::node::Node;
use crate::resp::Reply;

/// What a command does next.
pub enum Step {
    /// It is done.
    Reply(Reply),
    /// It is done, with several replies (one per channel of SUBSCRIBE).
    Replies(Vec<Reply>),
    /// It asks the replicas, and goes on with their answers, in the order of the requests.
    Ask(Vec<Request>, Finish),
    /// It waits for something else, and the connection's next command waits for it.
    Wait(Wait),
}

impl Step {
    /// One request, and what to do with its answer.
    pub fn ask_one(request: Request, finish: impl FnOnce(Answer, &Arc<Node>) -> Step + 'static) -> Self {
        Step::Ask(
            vec![request],
            Box::new(move |mut answers, node| match answers.pop() {
                Some(answer) => finish(answer, node),
                None => Step::Reply(Reply::error("ERR no answer")),
            }),
        )
    }

    /// The same step, with another reply made of its own.
    #[must_use]
    pub fn map_reply(self, change: impl FnOnce(Reply) -> Reply + 'static) -> Self {
        match self {
            Step::Reply(reply) => Step::Reply(change(reply)),
            Step::Ask(requests, finish) => {
                Step::Ask(requests, Box::new(|answers, node| finish(answers, node).map_reply(change)))
            }
            Step::Wait(future) => Step::Wait(Box::pin(async move { change(future.await) })),
            replies @ Step::Replies(_) => replies,
        }
    }

    /// The same step; behind it, when its reply is about to leave, this is done.
    #[must_use]
    pub fn at_the_end(self, what: impl FnOnce() + 'static) -> Self {
        match self {
            Step::Ask(requests, finish) => {
                Step::Ask(requests, Box::new(|answers, node| finish(answers, node).at_the_end(what)))
            }
            Step::Wait(future) => Step::Wait(Box::pin(async move {
                let reply = future.await;
                what();
                reply
            })),
            done => {
                what();
                done
            }
        }
    }

    /// The same step of a command that has waited for so long before it could begin. If its client has set it a time, that
    /// counts; and what would not be answered in time is not asked.
    #[must_use]
    pub fn in_time_left(self, waited: Duration, expected: Duration) -> Self {
        let Step::Ask(mut requests, finish) = self else { return self };
        let ms = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let (waited_ms, expected_ms) = (ms(waited), ms(expected));
        for timeout_ms in requests.iter_mut().filter_map(|request| request.timeout_ms.as_mut()) {
            // Some always begin: or it would never be known that they do not take as long any more.
            let expected_ms = expected_ms.min(*timeout_ms / 2);
            if *timeout_ms <= waited_ms.saturating_add(expected_ms) {
                let refused = Reply::error(format!(
                    "BUSY too much waits at this node: {waited_ms} of {timeout_ms} ms (TIMEOUT) have gone, and this may take {expected_ms}; nothing was changed"
                ));
                let failure = Failure::NoQuorum { needed: 1, answered: vec![], silent: vec![], may_take_effect: false };
                let answers = vec![Answer::Failed(failure); requests.len()];
                // Others may wait for what the command learns.
                let end: Finish = Box::new(move |_, node| {
                    drop(finish(answers, node));
                    refused.into()
                });
                return Step::Ask(Vec::new(), end);
            }
            *timeout_ms -= waited_ms;
        }
        Step::Ask(requests, finish)
    }

    /// Does it ask for something, and for nothing but this?
    pub(crate) fn asks_only(&self, is_so: impl Fn(&Operation) -> bool) -> bool {
        matches!(self, Step::Ask(all, _) if !all.is_empty() && all.iter().all(|request| is_so(&request.operation)))
    }

    /// Goes on from the step's one reply.
    #[must_use]
    pub fn then(self, next: impl FnOnce(Reply, &Arc<Node>) -> Step + 'static) -> Self {
        match self {
            Step::Reply(reply) => Step::Ask(Vec::new(), Box::new(move |_, node| next(reply, node))),
            Step::Ask(requests, finish) => {
                Step::Ask(requests, Box::new(|answers, node| finish(answers, node).then(next)))
            }
            // Nothing that waits, or has several replies, is part of another command.
            other => other,
        }
    }

    /// Several requests at once, and the reply their answers make together.
    pub fn ask_all(requests: Vec<Request>, finish: impl FnOnce(Vec<Answer>, &Arc<Node>) -> Reply + 'static) -> Self {
        Step::Ask(requests, Box::new(|answers, node| Step::Reply(finish(answers, node))))
    }
}

impl From<Reply> for Step {
    fn from(reply: Reply) -> Self {
        Step::Reply(reply)
    }
}

/// What a command waits for; dropped when its client has gone.
pub type Wait = Pin<Box<dyn Future<Output = Reply>>>;

/// What a command does with the answers.
pub type Finish = Box<dyn FnOnce(Vec<Answer>, &Arc<Node>) -> Step>;
