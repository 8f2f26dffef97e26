//! The task that serves one open document of a device: it pushes what arrives, and pulls when the key changes.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use crdt::hub::{ProblemKind, Subscription, Task};
use replica::ByteString;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;

use crate::acl::tokens::Grant;
use crate::command::dispatch;
use crate::command::dot::devices::device_session;
use crate::command::rounds::Caller;
use crate::node::Node;
use crate::node::budget::Budget;
use crate::node::rooms::RoomMembership;
use crate::request::arguments::Arguments;
use crate::resp::Reply;

/// The name that a device gives an open document.
pub(super) type Handle = [u8; 2];
/// A message, and its share of the connection's memory for received ones.
type Received = (Bytes, OwnedSemaphorePermit);

/// The state that the documents of a connection share.
pub(super) struct Device {
    pub(super) node: Arc<Node>,
    pub(super) grant: Grant,
    pub(super) outbox: Sender<Bytes>,
    /// Bounds the requests in flight, and so the answers that wait to be sent.
    pub(super) request_permits: Semaphore,
}

impl Device {
    pub(super) async fn send(&self, handle: Handle, message: &[u8]) {
        // The receiver is dropped only with all tasks of the connection.
        let _ = self.outbox.send([&handle, message].concat().into()).await;
    }

    /// Executes `DOT.PULL` or `DOT.PUSH`, and returns the answer.
    async fn execute(&self, command: &str, key: &[u8], request: Vec<u8>) -> Vec<u8> {
        let node = &self.node;
        let began = Instant::now();
        let argv = [command.into(), key.into(), ByteString(request)];
        let mut session = device_session(key, command == "DOT.PUSH", node);
        let (step, pass) = dispatch::begin_outside_moves(&Arguments::kept(&argv), &mut session, node).await;
        let reply = step.run_to_reply(Caller { pass, ..Caller::default() }, Budget::of(node), node).await;
        node.stats.calls.record(session.stats_index, began.elapsed(), !matches!(reply, Reply::Bulk(_)));
        match reply {
            Reply::Bulk(answer) => answer.into(),
            Reply::Error(why) => ProblemKind::Unavailable.because(why).to_answer(),
            _ => ProblemKind::Unavailable.because("the coordinator has sent no answer").to_answer(),
        }
    }
}

/// An open document. Its task ends on drop.
pub(super) struct OpenDocument {
    inbox: Sender<Received>,
    task: JoinHandle<()>,
}

impl OpenDocument {
    pub(super) fn start(device: Rc<Device>, handle: Handle, key: Vec<u8>, subscription: Subscription) -> Self {
        let (inbox, incoming) = channel(4);
        let room = RoomMembership::enter(&device.node, &key, &device.grant.user);
        let document = Document { device, handle, key, subscription, room };
        Self { inbox, task: tokio::task::spawn_local(document.serve(incoming)) }
    }

    pub(super) async fn deliver(&self, message: Bytes, permit: OwnedSemaphorePermit) {
        // The task runs until this is dropped.
        let _ = self.inbox.send((message, permit)).await;
    }
}

impl Drop for OpenDocument {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Document {
    device: Rc<Device>,
    handle: Handle,
    key: Vec<u8>,
    subscription: Subscription,
    room: RoomMembership,
}

impl Document {
    async fn serve(mut self, mut incoming: Receiver<Received>) {
        let mut must_pull = true;
        loop {
            if self.room.take_staleness() || must_pull {
                let pull = self.subscription.pull();
                self.request("DOT.PULL", pull).await;
                if let Some(claim) = self.subscription.claim() {
                    let _permit = self.device.request_permits.acquire().await;
                    Box::pin(self.device.execute("DOT.PUSH", &self.key, claim)).await;
                }
            }
            for other in self.room.take_presences() {
                self.device.send(self.handle, &Subscription::presence(other.id, &other.user, &other.state.0)).await;
            }
            must_pull = tokio::select! {
                Some((message, _permit)) = incoming.recv() => self.receive(&message).await,
                () = self.room.changed() => false,
            };
        }
    }

    /// Acts on a message, and returns whether a pull must follow.
    async fn receive(&mut self, message: &[u8]) -> bool {
        let problem = match self.subscription.receive(message) {
            Ok(Task::Push(_)) if !self.device.grant.may_write(&self.key) => {
                ProblemKind::Forbidden.because("the token does not allow writing this key")
            }
            Ok(Task::Push(push)) => {
                self.request("DOT.PUSH", push).await;
                return true;
            }
            Ok(Task::Presence(state)) => {
                self.room.set_presence(state);
                return false;
            }
            Ok(task) => return task == Task::Pull,
            Err(problem) => problem,
        };
        self.device.send(self.handle, &problem.to_message()).await;
        false
    }

    async fn request(&mut self, command: &str, request: Vec<u8>) {
        let _permit = self.device.request_permits.acquire().await;
        // The box keeps the task of an idle document small.
        let answer = Box::pin(self.device.execute(command, &self.key, request)).await;
        for message in self.subscription.answered(&answer) {
            self.device.send(self.handle, &message).await;
        }
    }
}
