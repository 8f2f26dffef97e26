//! Runs a command on the general route from outside a worker's turn: for HTTP, for devices, and for commands with more
//! requests than one window.

use std::pin::Pin;
use std::sync::Arc;

use replica::{Answer, Failure, Operation, Request};
use tokio::sync::oneshot;

use crate::base::budget::Budget;
use crate::base::resp::Reply;
use crate::cluster::mailbox::{ToWorker, worker_of};
use crate::cluster::slots::transit::Pass;
use crate::pipeline::Host;
use crate::pipeline::session::clock::{AT_ONCE, Seen};
use crate::pipeline::spec::effects::is_blind;
use crate::pipeline::step::Step;

/// The maximum number of writes with replies of any size that one command has in flight. Their replies are never
/// dropped, so this bounds how far they exceed the budget.
const CALL_WINDOW: usize = 8;

/// Returns how many of these requests to send before awaiting their answers.
pub(crate) fn window(requests: &[Request]) -> usize {
    let may_reply_large = |request: &Request| matches!(&request.operation, Operation::Write(write) if !is_blind(write));
    if requests.len() > CALL_WINDOW && requests.iter().any(may_reply_large) { CALL_WINDOW } else { AT_ONCE }
}

impl Budget {
    /// Sends one round of a command's requests from outside a worker's turn, [some at a time](window). Gives the
    /// answers, and the budget for the next round.
    pub(crate) async fn ask_all(self, seen: Option<&Seen>, node: &Host, requests: Vec<Request>) -> (Vec<Answer>, Self) {
        let budget = Arc::new(self);
        let send = |mut request: Request| {
            seen.into_iter().for_each(|seen| seen.demand(&mut request));
            let (waits, answer) = oneshot::channel();
            let partition = request.partition;
            let message = ToWorker::AskWithin { request, waits, budget: Arc::clone(&budget) };
            node.send_to_worker(worker_of(partition, node.workers()), message);
            (partition, answer)
        };
        let window = window(&requests);
        let mut answers = Vec::with_capacity(requests.len());
        let mut requests = requests.into_iter();
        while requests.len() > 0 {
            let in_flight: Vec<_> = requests.by_ref().take(window).map(send).collect();
            for (partition, answer) in in_flight {
                // A worker ends only with the process.
                let answer = answer.await.unwrap_or(Answer::Failed(Failure::NotAnOwner));
                seen.into_iter().for_each(|seen| seen.learn(partition, &answer));
                answers.push(answer);
            }
        }
        (answers, budget.next_round())
    }
}

/// The client that waits for a command's reply.
#[derive(Default)]
pub(crate) struct Caller<'c> {
    /// Its causal clock, if it keeps one.
    pub(crate) seen: Option<&'c Seen>,
    /// Holds slot moves back until the command's requests are answered.
    pub(crate) pass: Option<Pass>,
    /// Ends when the client disconnects. Only a blocked command is abandoned then.
    pub(crate) disconnected: Option<Pin<&'c mut dyn Future<Output = ()>>>,
}

impl Step {
    /// Runs all steps of a command, and returns its reply.
    pub(crate) async fn run_to_reply(mut self, caller: Caller<'_>, mut budget: Budget, node: &Arc<Host>) -> Reply {
        let blocked = loop {
            self = match self {
                Step::Reply(reply) => return budget.finish(reply),
                Step::Replies(_) => return Reply::error("ERR this command needs a connection of its own"),
                Step::Wait(blocked) => break blocked,
                Step::Short(..) | Step::Elements(_) => self.expanded(),
                Step::Ask(requests, finish) => {
                    let answers;
                    (answers, budget) = budget.ask_all(caller.seen, node, requests).await;
                    finish(answers, node)
                }
                Step::Compute(work, finish) => {
                    // If it fails, the next step is an error.
                    let _ = tokio::task::spawn_blocking(work).await;
                    finish(Vec::new(), node)
                }
            };
        };
        // A command may block for ever, and must not hold up a slot move.
        drop(caller.pass);
        let Some(disconnected) = caller.disconnected else { return blocked.await };
        tokio::select! {
            reply = blocked => reply,
            () = disconnected => Reply::Null,
        }
    }
}
