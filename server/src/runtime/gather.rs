//! A command that waits for answers: it asks once or several times, and then has its reply.

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use replica::{Answer, Failure, Operation, PartitionId, Request, Write};
use smallvec::SmallVec;

use crate::clients::Client;
use crate::clients::admission::Turn;
use crate::node::Node;
use crate::node::budget::{self, Budget};
use crate::request::session_clock::Seen;
use crate::resp::{Protocol, Reply};
use crate::runtime::connection::{Outbox, SlotId};
use crate::runtime::worker::WorkerRef;
use crate::telemetry::latency::Family;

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

/// What a command waits for; dropped when its client has gone.
pub type Wait = Pin<Box<dyn Future<Output = Reply>>>;

/// What a command does with the answers.
pub type Finish = Box<dyn FnOnce(Vec<Answer>, &Arc<Node>) -> Step>;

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
    fn asks_only(&self, is_so: impl Fn(&Operation) -> bool) -> bool {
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

/// A command that has begun: what it was, and where its reply goes.
pub struct Begun {
    /// The connection's replies.
    pub outbox: Rc<Outbox>,
    /// The reply's place among them.
    pub slot: SlotId,
    /// How it is written.
    pub protocol: Protocol,
    /// When it began.
    pub at: Instant,
    /// When its present step did.
    pub now: Instant,
    /// What kind of command it is.
    pub family: Family,
    /// The command's name and first argument, as far as the slow log shows them.
    pub what: SmallVec<[u8; 48]>,
    /// Who asked.
    pub client: Arc<Client>,
    /// What it has seen, if it keeps to it.
    pub seen: Option<Seen>,
    /// Does its client want the reply?
    pub is_heard: bool,
    /// Others wait for theirs while too many are under way.
    pub turn: Turn,
}

impl Begun {
    fn end(&self, replies: &[Reply], node: &Node) {
        self.note(replies, node);
        let is_heard = self.is_heard && !self.client.has_left();
        self.outbox.fill(self.slot, self.protocol, if is_heard { replies } else { &[] });
    }

    /// Notes how long it took, and whether it failed.
    fn note(&self, replies: &[Reply], node: &Node) {
        let took = self.at.elapsed();
        node.latencies.note(self.family, took);
        if node.config.slow_micros.get() <= took.as_micros() as u64 {
            let words: Vec<Vec<u8>> = self.what.splitn(2, |byte| *byte == b' ').map(<[u8]>::to_vec).collect();
            node.slow_log.note(took, &words, &self.client.address, self.client.name());
        }
        if let [Reply::Error(text)] = replies {
            node.stats.error(text);
        }
    }
}

/// The answers of one command, as they come in.
pub struct Gather {
    /// The number of its connection.
    pub client: u64,
    begun: Cell<Option<Begun>>,
    /// What its client has seen, and where each answer is about.
    seen: Option<(Seen, Vec<PartitionId>)>,
    node: Arc<Node>,
    answers: RefCell<Vec<Option<Answer>>>,
    missing: Cell<usize>,
    finish: Cell<Option<Finish>>,
    pub(crate) budget: Budget,
}

/// Carries out a command that asks for much.
async fn by_and_by(mut step: Step, mut budget: Budget, seen: Option<Seen>, node: &Arc<Node>) -> Reply {
    loop {
        step = match step {
            Step::Reply(reply) => return budget.finish(reply),
            Step::Replies(replies) => return Reply::Array(replies),
            Step::Wait(future) => return future.await,
            Step::Ask(requests, finish) => {
                let answers;
                (answers, budget) = budget.ask_all(seen.as_ref(), node, requests).await;
                finish(answers, node)
            }
        };
    }
}

impl Gather {
    /// Carries a step out; its reply goes where the command began.
    pub fn start(step: Step, begun: Begun, node: &Arc<Node>, worker: &WorkerRef) {
        Self::go_on(step, begun, Budget::of(node), node, worker);
    }

    /// Executes a step of a command with what is left of its budget.
    fn go_on(step: Step, begun: Begun, budget: Budget, node: &Arc<Node>, worker: &WorkerRef) {
        match step {
            Step::Reply(reply) => begun.end(&[budget.finish(reply)], node),
            // What channels a client follows it is told, whatever it wants answered.
            Step::Replies(replies) => {
                let is_told = replies.iter().all(|reply| matches!(reply, Reply::Push(_)));
                Begun { is_heard: begun.is_heard || is_told, ..begun }.end(&replies, node);
            }
            // How long it waits says nothing of how long it takes.
            Step::Wait(future) => {
                let (is_heard, node, client) = (begun.is_heard, Arc::clone(node), Arc::clone(&begun.client));
                let reply = async move {
                    let waits = client.begin_to_wait();
                    let reply = future.await;
                    drop(waits);
                    if let Reply::Error(text) = &reply {
                        node.stats.error(text);
                    }
                    is_heard.then_some(reply)
                };
                begun.outbox.wait(begun.slot, begun.protocol, reply);
            }
            Step::Ask(requests, finish) if requests.is_empty() => {
                Self::go_on(finish(Vec::new(), node), begun, budget, node, worker);
            }
            // What follows on the connection waits for it. Begun is begun, should the client go meanwhile.
            Step::Ask(requests, finish) if requests.len() > budget::window(&requests) => {
                let (outbox, slot, protocol) = (Rc::clone(&begun.outbox), begun.slot, begun.protocol);
                let node = Arc::clone(node);
                let all = tokio::task::spawn_local(async move {
                    let reply = by_and_by(Step::Ask(requests, finish), budget, begun.seen.clone(), &node).await;
                    begun.note(std::slice::from_ref(&reply), &node);
                    begun.is_heard.then_some(reply)
                });
                outbox.wait(slot, protocol, async move { all.await.ok().flatten() });
            }
            Step::Ask(mut requests, finish) => {
                if let Some(seen) = &begun.seen {
                    requests.iter_mut().for_each(|request| seen.demand(request));
                }
                // Most reads of a node that is alone: nothing is kept for an answer that is there already.
                if let [request] = requests.as_slice()
                    && let Some(answer) = worker.read_alone(request, begun.now)
                {
                    let next = finish(vec![budget.admit(answer)], node);
                    return Self::go_on(next, begun, budget, node, worker);
                }
                let seen = begun.seen.clone().map(|seen| {
                    let partitions = requests.iter().map(|request| request.partition);
                    (seen, partitions.collect())
                });
                let gather = Rc::new(Self {
                    client: begun.client.id,
                    seen,
                    begun: Cell::new(Some(begun)),
                    node: Arc::clone(node),
                    answers: RefCell::new(requests.iter().map(|_| None).collect()),
                    missing: Cell::new(requests.len()),
                    finish: Cell::new(Some(finish)),
                    budget,
                });
                for (place, request) in requests.into_iter().enumerate() {
                    worker.ask(request, &gather, place);
                }
            }
        }
    }

    /// One answer has come.
    pub fn accept(self: Rc<Self>, place: usize, answer: Answer, worker: &WorkerRef) {
        if let Some((seen, partitions)) = &self.seen {
            seen.learn(partitions[place], &answer);
        }
        let before = self.answers.borrow_mut().get_mut(place).and_then(|slot| slot.replace(answer));
        debug_assert!(before.is_none(), "each request is answered once");
        self.missing.set(self.missing.get() - 1);
        if self.missing.get() == 0
            && let (Some(finish), Some(mut begun)) = (self.finish.take(), self.begun.take())
        {
            begun.now = Instant::now();
            begun.turn.crowd().note(begun.now.duration_since(begun.at));
            let answers = self.answers.take().into_iter().flatten().collect();
            let (next, budget) = (finish(answers, &self.node), self.budget.next_round());
            let walks = next.asks_only(|operation| matches!(operation, Operation::Scan { .. }));
            if walks && begun.client.has_left() {
                // Nobody reads what it would come to.
            } else if walks || next.asks_only(|operation| matches!(operation, Operation::Write(Write::Clear))) {
                // A node that is alone answers each round at once: others would wait until the last is over.
                let (node, worker) = (Arc::clone(&self.node), worker.clone());
                tokio::task::spawn_local(async move {
                    tokio::task::yield_now().await;
                    Self::go_on(next, begun, budget, &node, &worker);
                    worker.end_turn();
                });
            } else {
                Self::go_on(next, begun, budget, &self.node, worker);
            }
        }
    }
}
