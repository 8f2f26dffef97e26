//! Executes the commands of an HTTP request in order, on a session of their own.

use std::sync::Arc;
use std::time::Duration;

use replica::ByteString;
use tokio::sync::mpsc::{Sender, channel};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::base::budget::Budget;
use crate::base::resp::{Protocol, Reply};
use crate::base::telemetry::execution;
use crate::cluster::slots::transit::Pass;
use crate::http::login::Login;
use crate::http::problem::{Problem, refused};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::dispatch::{self, authorize};
use crate::pipeline::excerpt::excerpt;
use crate::pipeline::requests::rounds::Caller;
use crate::pipeline::session::Session;
use crate::pipeline::step::Step;
use crate::pipeline::timing::Timing;
use crate::pubsub;

/// The capacity of the request queue.
const QUEUE_CALLS: usize = 1_024;

/// A command: its name and its arguments.
pub(crate) type Argv = Vec<ByteString>;

/// Builds a command from its name and arguments.
pub(crate) fn argv<T: AsRef<[u8]>>(words: impl IntoIterator<Item = T>) -> Argv {
    words.into_iter().map(|word| ByteString::from(word.as_ref())).collect()
}

tokio::task_local! {
    /// The user of the request that this task serves.
    pub(super) static LOGIN: Login;
}

struct Call {
    login: Login,
    commands: Vec<Argv>,
    replies: oneshot::Sender<Vec<Reply>>,
}

/// A handle through which any task can submit commands.
#[derive(Clone)]
pub(crate) struct Commands(Sender<Call>);

impl Commands {
    /// Starts executing submitted commands on this thread.
    pub(crate) fn start(node: &Arc<Host>) -> Self {
        let (calls, mut queue) = channel::<Call>(QUEUE_CALLS);
        let node = Arc::clone(node);
        tokio::task::spawn_local(async move {
            while let Some(Call { login, commands, mut replies }) = queue.recv().await {
                let node = Arc::clone(&node);
                tokio::task::spawn_local(async move {
                    let results = execute(login, commands, &node, &mut replies).await;
                    // The client may have disconnected.
                    let _ = replies.send(results);
                });
            }
        });
        Self(calls)
    }

    /// Executes the commands in order on one session of the request's user, stopping at the first error.
    pub(super) async fn run_all(&self, commands: Vec<Argv>) -> Vec<Reply> {
        let Ok(login) = LOGIN.try_with(Login::clone) else {
            return vec![Reply::error("NOAUTH Authentication required.")];
        };
        let (replies, receiver) = oneshot::channel();
        // The other end is dropped only with the process.
        let _ = self.0.send(Call { login, commands, replies }).await;
        receiver.await.unwrap_or_default()
    }

    /// Returns the request's user if it may run this command. Guards routes that reveal as much as the command does.
    pub(crate) fn check(&self, command: &Argv) -> Result<Login, Problem> {
        let login = LOGIN.try_with(Login::clone).map_err(|_| refused("NOAUTH Authentication required."))?;
        match authorize::check_for_http(&login.user, command) {
            Err(Reply::Error(why)) => Err(refused(&why)),
            _ => Ok(login),
        }
    }

    /// Executes one command.
    pub(crate) async fn run(&self, command: Argv) -> Reply {
        self.run_all(vec![command]).await.pop().unwrap_or_else(|| Reply::error("ERR no reply"))
    }
}

async fn execute(
    login: Login,
    commands: Vec<Argv>,
    node: &Arc<Host>,
    caller: &mut oneshot::Sender<Vec<Reply>>,
) -> Vec<Reply> {
    if !login.is_current(&node.acl) {
        return vec![Reply::error("NOAUTH Authentication required.")];
    }
    let (mut session, _messages) = Session::new(node, login.address.clone(), String::new());
    // The HTTP guard has already authenticated the user.
    session.is_authenticated = true;
    session.become_user(Arc::clone(&login.user));
    session.protocol = Protocol::Resp3;
    let mut replies = Vec::with_capacity(commands.len());
    for command in commands {
        let began = Instant::now();
        let (step, pass) = dispatch::begin_outside_moves(&Arguments::kept(&command), &mut session, node).await;
        // Time spent blocked does not count as latency.
        let is_blocking = matches!(step, Step::Wait(_));
        let excerpt = excerpt(&Arguments::kept(&command));
        let step = authorize::unblock_on(login.revocation(command), step, session.id, node);
        let mut reply = run_steps(step, pass, node, caller).await;
        if let Some(rest) = session.continuation.take() {
            reply = run_steps(rest(reply, &mut session, node), None, node, caller).await;
        }
        let took = if is_blocking { Duration::ZERO } else { began.elapsed() };
        let report = *execution::take().unwrap_or_default();
        let timing = Timing { took: took.max(report.executed), handled: Duration::ZERO };
        timing.record(report, &excerpt, std::slice::from_ref(&reply), &session.client, node);
        node.stats.calls.record(session.stats_index, took, reply.is_error());
        replies.push(reply);
        if !is_blocking {
            node.latencies.note(session.family, began.elapsed());
        }
        if let Some(Reply::Error(text)) = replies.last() {
            node.stats.count_error(text);
            break;
        }
    }
    pubsub::state(node).channels.forget(session.id);
    pubsub::state(node).monitors.forget(session.id);
    if session.has_chosen()
        && let Some(last) = replies.last_mut().filter(|last| !last.is_error())
    {
        *last = Reply::error("ERR this command sets connection state, which does not persist between HTTP requests");
    }
    replies
}

/// Runs a command to completion even if the client disconnects. Only a blocked command is abandoned.
async fn run_steps(
    step: Step,
    pass: Option<Pass>,
    node: &Arc<Host>,
    caller: &mut oneshot::Sender<Vec<Reply>>,
) -> Reply {
    let disconnected = std::pin::pin!(caller.closed());
    let caller = Caller { seen: None, pass, disconnected: Some(disconnected) };
    step.run_to_reply(caller, Budget::of(node), node).await
}
