//! The next step of a command, for programs that drive commands themselves. The server uses a type of its own.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use replica::{Answer, Brief, Request};

use crate::command::dispatch;
use crate::node::Node;
use crate::node::budget::Budget;
use crate::request::arguments::Arguments;
use crate::request::flow;
use crate::request::session::Session;
use crate::resp::Reply;
use crate::runtime::worker::WorkerRef;
use crate::runtime::worker::gather::{Gather, InFlight};

/// Starts a client's command, or queues it inside a transaction.
pub fn run(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    dispatch::begin(arguments, session, node).into_public()
}

/// As [`run`], but a command of the short route gets its result from `submit`. It is for tests, and not part of the API.
pub fn run_short(
    arguments: &Arguments<'_>,
    session: &mut Session,
    node: &Arc<Node>,
    submit: &mut dyn FnMut(Box<Request>) -> Result<Brief, Box<Answer>>,
) -> Step {
    let (request, short) = match dispatch::begin(arguments, session, node) {
        flow::Step::Short(request, short) => (request, short),
        other => return other.into_public(),
    };
    let partition = request.partition;
    match submit(request) {
        Ok(brief) => short.reply_to_brief(partition, brief).into(),
        Err(answer) => short.reply_to_answer(partition, *answer, node).into(),
    }
}

impl Gather {
    /// Executes a command's first step. The reply goes to its slot in the outbox.
    pub fn start(step: Step, in_flight: InFlight, node: &Arc<Node>, worker: &WorkerRef) {
        in_flight.run(step.into_inner(), Budget::of(node), node, worker);
    }
}

/// The next action of a command.
pub enum Step {
    /// Send this reply.
    Reply(Reply),
    /// Send several replies, such as one per channel of `SUBSCRIBE`.
    Replies(Vec<Reply>),
    /// Send requests to the replicas, then continue with their answers, in request order.
    Ask(Vec<Request>, Finish),
    /// Wait for a future. The connection's next command waits too.
    Wait(Wait),
}

impl Step {
    /// Returns a step that sends one request and continues with its answer.
    pub fn ask_one(request: Request, finish: impl FnOnce(Answer, &Arc<Node>) -> Step + 'static) -> Self {
        flow::Step::ask_one(request, |answer, node| finish(answer, node).into_inner()).into_public()
    }

    /// Returns a step that sends several requests at once and builds one reply from their answers.
    pub fn ask_all(requests: Vec<Request>, finish: impl FnOnce(Vec<Answer>, &Arc<Node>) -> Reply + 'static) -> Self {
        flow::Step::ask_all(requests, finish).into_public()
    }

    /// Applies `change` to the step's final reply. Multiple replies are left unchanged.
    #[must_use]
    pub fn map_reply(self, change: impl FnOnce(Reply) -> Reply + 'static) -> Self {
        self.into_inner().map_reply(change).into_public()
    }

    /// Runs `what` just before the step's final reply is sent.
    #[must_use]
    pub fn at_the_end(self, what: impl FnOnce() + 'static) -> Self {
        self.into_inner().at_the_end(what).into_public()
    }

    /// Subtracts the time that a command has `waited` from the client's own timeout, if it set one. Replies `BUSY`
    /// without sending the requests if the `expected` duration no longer fits.
    #[must_use]
    pub fn in_time_left(self, waited: Duration, expected: Duration) -> Self {
        self.into_inner().in_time_left(waited, expected).into_public()
    }

    /// Continues with `next` once the step has its single reply.
    #[must_use]
    pub fn then(self, next: impl FnOnce(Reply, &Arc<Node>) -> Step + 'static) -> Self {
        self.into_inner().then(|reply, node| next(reply, node).into_inner()).into_public()
    }

    fn into_inner(self) -> flow::Step {
        match self {
            Step::Reply(reply) => flow::Step::Reply(reply),
            Step::Replies(replies) => flow::Step::Replies(replies),
            Step::Ask(requests, finish) => {
                flow::Step::Ask(requests, Box::new(|answers, node| finish(answers, node).into_inner()))
            }
            Step::Wait(future) => flow::Step::Wait(future),
        }
    }
}

impl flow::Step {
    /// Converts it to the public type, in which a long computation is done in place.
    fn into_public(self) -> Step {
        let (requests, work, finish) = match self {
            Self::Reply(reply) => return Step::Reply(reply),
            Self::Replies(replies) => return Step::Replies(replies),
            Self::Wait(future) => return Step::Wait(future),
            Self::Short(..) | Self::Elements(_) => return self.expanded().into_public(),
            Self::Ask(requests, finish) => (requests, None, finish),
            Self::Compute(work, finish) => (Vec::new(), Some(work), finish),
        };
        let finish: Finish = Box::new(|answers, node| {
            work.into_iter().for_each(|work| work());
            finish(answers, node).into_public()
        });
        Step::Ask(requests, finish)
    }
}

impl From<Reply> for Step {
    fn from(reply: Reply) -> Self {
        Step::Reply(reply)
    }
}

/// The future that a blocked command waits for. It is dropped when the client disconnects.
pub type Wait = Pin<Box<dyn Future<Output = Reply>>>;

/// The continuation that receives the answers to a step's requests.
pub type Finish = Box<dyn FnOnce(Vec<Answer>, &Arc<Node>) -> Step>;
