//! The next step of a command: reply, ask the replicas, compute, or wait.

use std::sync::Arc;
use std::time::Duration;

use replica::{Answer, Failure, Operation, Request};

use crate::base::resp::{Elements, Reply};
use crate::pipeline::Host;
use crate::pipeline::group::result::Short;

/// The work on more cells or elements than this is done on another thread.
pub(crate) const LARGE_CELLS: usize = 32_768;

/// The next action of a command.
pub enum Step {
    /// Send this reply.
    Reply(Reply),
    /// Send this collection. Whatever looks at the reply of a step [expands](Step::expanded) this first.
    Elements(Elements),
    /// Send several replies, such as one per channel of `SUBSCRIBE`.
    Replies(Vec<Reply>),
    /// Send requests to the replicas, then continue with their answers, in request order.
    Ask(Vec<Request>, Finish),
    /// Send one write, and reply. Whatever looks at the requests of a step [expands](Step::expanded) this first.
    Short(Box<Request>, Short),
    /// Do a long computation on another thread, then continue without answers.
    Compute(Box<dyn FnOnce() + Send>, Finish),
    /// Wait for a future. The connection's next command waits too.
    Wait(Wait),
}

impl Step {
    /// Replaces a [`Step::Short`] with a [`Step::Ask`], and [`Step::Elements`] with a [`Step::Reply`].
    #[inline]
    #[must_use]
    pub fn expanded(self) -> Self {
        match self {
            Step::Short(request, short) => {
                let finish = short.into_finish(&request);
                Step::Ask(vec![*request], finish)
            }
            Step::Elements(elements) => Step::Reply(elements.into_reply()),
            other => other,
        }
    }

    /// Returns a step that sends one request and continues with its answer.
    pub(crate) fn ask_one(request: Request, finish: impl FnOnce(Answer, &Arc<Host>) -> Step + 'static) -> Self {
        let finish: Finish = Box::new(move |mut answers, node| match answers.pop() {
            Some(answer) => finish(answer, node),
            None => Step::Reply(Reply::error("ERR no answer from the replicas")),
        });
        Step::Ask(vec![request], finish)
    }

    /// Returns a step that continues with the result of `work`, which is done at once unless it `is_long`.
    pub(crate) fn compute<T: Send + 'static>(
        is_long: bool,
        node: &Arc<Host>,
        work: impl FnOnce() -> T + Send + 'static,
        next: impl FnOnce(T, &Arc<Host>) -> Step + 'static,
    ) -> Self {
        if !is_long {
            return next(work(), node);
        }
        let (done, result) = std::sync::mpsc::channel();
        let finish: Finish = Box::new(move |_, node| {
            result.try_recv().map_or_else(|_| Reply::error("ERR the command failed").into(), |it| next(it, node))
        });
        Step::Compute(Box::new(move || drop(done.send(work()))), finish)
    }

    /// Returns a step that replies with the result of `work`.
    pub(crate) fn compute_reply(
        is_long: bool,
        node: &Arc<Host>,
        work: impl FnOnce() -> Reply + Send + 'static,
    ) -> Self {
        Self::compute(is_long, node, work, |reply, _| reply.into())
    }

    /// Applies `change` to the step that follows this one, if any does.
    pub(crate) fn map_next(self, change: impl FnOnce(Step, &Arc<Host>) -> Step + 'static) -> Self {
        let changed = |finish: Finish| -> Finish { Box::new(|answers, node| change(finish(answers, node), node)) };
        match self.expanded() {
            Step::Ask(requests, finish) => Step::Ask(requests, changed(finish)),
            Step::Compute(work, finish) => Step::Compute(work, changed(finish)),
            last => last,
        }
    }

    /// Applies `change` to the step's final reply. Multiple replies are left unchanged.
    pub(crate) fn map_reply(self, change: impl FnOnce(Reply) -> Reply + 'static) -> Self {
        match self {
            Step::Reply(reply) => Step::Reply(change(reply)),
            Step::Elements(elements) => Step::Reply(change(elements.into_reply())),
            Step::Wait(future) => Step::Wait(Box::pin(async move { change(future.await) })),
            other => other.map_next(|next, _| next.map_reply(change)),
        }
    }

    /// Runs `what` just before the step's final reply is sent.
    pub(crate) fn at_the_end(self, what: impl FnOnce() + 'static) -> Self {
        match self {
            Step::Ask(..) | Step::Short(..) | Step::Compute(..) => self.map_next(|next, _| next.at_the_end(what)),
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

    /// Subtracts the time that a command has `waited` from the client's own timeout, if it set one. Replies `BUSY`
    /// without sending the requests if the `expected` duration no longer fits.
    pub(crate) fn in_time_left(self, waited: Duration, expected: Duration) -> Self {
        let (mut requests, finish) = match self {
            Step::Short(ref request, _) if request.timeout_ms.is_some() => {
                return self.expanded().in_time_left(waited, expected);
            }
            Step::Ask(requests, finish) => (requests, finish),
            other => return other,
        };
        let ms = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let (waited_ms, expected_ms) = (ms(waited), ms(expected));
        for timeout_ms in requests.iter_mut().filter_map(|request| request.timeout_ms.as_mut()) {
            // Always admit some commands, or the estimate could never fall again.
            let expected_ms = expected_ms.min(*timeout_ms / 2);
            if *timeout_ms <= waited_ms.saturating_add(expected_ms) {
                let refused = Reply::error(format!(
                    "BUSY this node is overloaded: the command waited {waited_ms} of its {timeout_ms} ms (TIMEOUT), and may need {expected_ms} ms more; nothing was changed"
                ));
                let failure = Failure::NoQuorum { needed: 1, answered: vec![], silent: vec![], may_take_effect: false };
                let answers = vec![Answer::Failed(failure); requests.len()];
                // Still run the continuation: other clients may be waiting for it.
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

    /// Returns whether the step sends at least one request, and all satisfy `predicate`.
    pub(crate) fn asks_only(&self, predicate: impl Fn(&Operation) -> bool) -> bool {
        matches!(self, Step::Ask(all, _) if !all.is_empty() && all.iter().all(|request| predicate(&request.operation)))
    }

    /// Returns whether the step may send a request that is not a write.
    #[inline]
    pub(crate) fn may_read(&self) -> bool {
        match self {
            Step::Reply(_) | Step::Elements(_) | Step::Replies(_) | Step::Short(..) => false,
            _ => !self.asks_only(|operation| matches!(operation, Operation::Write(_))),
        }
    }

    /// Continues with `next` once the step has its single reply.
    pub(crate) fn then(self, next: impl FnOnce(Reply, &Arc<Host>) -> Step + 'static) -> Self {
        match self {
            Step::Reply(reply) => Step::Ask(Vec::new(), Box::new(move |_, node| next(reply, node))),
            Step::Elements(_) => self.expanded().then(next),
            // A step that waits or has several replies is never part of another command.
            other => other.map_next(|step, _| step.then(next)),
        }
    }

    /// Returns a step that sends several requests at once and builds one reply from their answers.
    pub(crate) fn ask_all(
        requests: Vec<Request>,
        finish: impl FnOnce(Vec<Answer>, &Arc<Host>) -> Reply + 'static,
    ) -> Self {
        Step::Ask(requests, Box::new(|answers, node| Step::Reply(finish(answers, node))))
    }
}

impl From<Reply> for Step {
    fn from(reply: Reply) -> Self {
        Step::Reply(reply)
    }
}

/// The future that a blocked command waits for. It is dropped when the client disconnects.
pub(crate) type Wait = std::pin::Pin<Box<dyn Future<Output = Reply>>>;

/// The continuation that receives the answers to a step's requests.
pub(crate) type Finish = Box<dyn FnOnce(Vec<Answer>, &Arc<Host>) -> Step>;
