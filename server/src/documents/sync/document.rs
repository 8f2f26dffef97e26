//! The task that serves one open document of a device: it pushes what arrives, and pulls when the key changes.

use std::rc::Rc;

use bytes::Bytes;
use crdt::hub::{ProblemKind, Subscription, Task};
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::JoinHandle;

use crate::documents::devices::{Buffer, Pool};
use crate::documents::quotas::buffer_quota;
use crate::documents::rooms::sharing::RoomMembership;
use crate::documents::sync::device::{Device, Direction, Handle};

/// The memory of an open document's task and room, and what each byte of a message that it keeps takes once it is decoded.
const SUBSCRIPTION_BYTES: usize = 4 * 1024;
const DECODED_FACTOR: usize = 4;

/// A message, and its share of the memory for received ones: the connection's and the subject's.
pub(crate) type Received = (Bytes, OwnedSemaphorePermit, Buffer);

/// An open document. Its task ends on drop.
pub(crate) struct OpenDocument {
    inbox: Sender<Received>,
    task: JoinHandle<()>,
}

impl OpenDocument {
    pub(crate) fn start(
        device: Rc<Device>,
        handle: Handle,
        key: Vec<u8>,
        subscription: Subscription,
        opening_bytes: usize,
    ) -> Self {
        let memory = device.buffer(Pool::Subscriptions, SUBSCRIPTION_BYTES + DECODED_FACTOR * opening_bytes);
        let (inbox, incoming) = channel(4);
        let room = RoomMembership::enter(&device.node, &key, &device.grant.user);
        let document = Document { device, handle, key, subscription, room, memory };
        Self { inbox, task: tokio::task::spawn_local(document.serve(incoming)) }
    }

    pub(crate) async fn deliver(&self, message: Received) {
        // The task runs until this is dropped.
        let _ = self.inbox.send(message).await;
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
    memory: Buffer,
}

impl Document {
    async fn serve(mut self, mut incoming: Receiver<Received>) {
        // The first pull answers the message that opened the document.
        let mut must_pull = true;
        loop {
            // The flag is cleared before the pull, so that a change during the pull causes another.
            let is_stale = self.room.take_staleness();
            if is_stale || must_pull {
                self.pull().await;
            }
            self.send_presences().await;
            // A message keeps its share of the memory until it has been handled.
            must_pull = tokio::select! {
                Some((message, _permit, _buffer)) = incoming.recv() => self.receive(&message).await,
                () = self.room.changed() => false,
            };
        }
    }

    /// Sends the device all that it lacks.
    async fn pull(&mut self) {
        let pull = self.subscription.pull();
        self.request(Direction::Pull, pull).await;
        if let Some(claim) = self.subscription.claim() {
            // The device has not asked for this push, so it gets no answer.
            let _permit = self.device.request_permits.acquire().await;
            self.device.execute(Direction::Push, &self.key, claim).await;
        }
    }

    async fn send_presences(&mut self) {
        let others = self.room.take_presences().into_iter();
        let messages = others.map(|other| Subscription::presence(other.id, &other.user, &other.state.0)).collect();
        self.device.send(self.handle, messages).await;
    }

    /// Acts on a message, and returns whether a pull must follow.
    async fn receive(&mut self, message: &[u8]) -> bool {
        let problem = match self.subscription.receive(message) {
            Ok(Task::Push(_)) if !self.device.grant.may_write(&self.key) => {
                ProblemKind::Forbidden.because("the token does not allow writing this key")
            }
            Ok(Task::Push(push)) => {
                self.request(Direction::Push, push).await;
                // Only a pull confirms the edits.
                return true;
            }
            Ok(Task::Presence(state)) => {
                self.room.set_presence(state);
                return false;
            }
            Ok(Task::None) => {
                self.count_proof(message.len());
                return false;
            }
            Ok(task) => return task == Task::Pull,
            Err(problem) => problem,
        };
        self.device.send(self.handle, vec![problem.to_message()]).await;
        false
    }

    /// Counts the memory of a proof that the subscription keeps.
    fn count_proof(&mut self, message_bytes: usize) {
        self.memory.grow(DECODED_FACTOR * message_bytes);
        // It is too late to refuse the proof, so a subject far over its quota loses the connection.
        let used_bytes = self.device.connection.subject.pools.bytes(Pool::Subscriptions);
        if used_bytes > 2 * buffer_quota(&self.device.node) {
            self.device.connection.evicted.notify_one();
        }
    }

    /// Runs a request on the key's coordinator, and sends the device what follows from the answer.
    async fn request(&mut self, direction: Direction, request: Vec<u8>) {
        // The permit is held until the messages are queued, so that it also bounds the answers that wait.
        let _permit = self.device.request_permits.acquire().await;
        let answer = self.device.execute(direction, &self.key, request).await;
        let messages = self.subscription.answered(&answer);
        // Sending may wait for a slow device, and the messages are copies.
        drop(answer);
        self.device.send(self.handle, messages).await;
    }
}
