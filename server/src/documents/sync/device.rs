//! The state that the documents and collections of one connection share. It executes their requests within the quotas of the
//! token's subject.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use crdt::hub::{Problem, ProblemKind, Request};
use replica::ByteString;
use tokio::sync::mpsc::Sender;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::Instant;

use crate::access::tokens::Grant;
use crate::base::budget::Budget;
use crate::base::resp::Reply;
use crate::cluster::peer::PeerFrame;
use crate::cluster::peer::news::{Usage, UsageNews};
use crate::documents;
use crate::documents::commands::checks::Verdict;
use crate::documents::commands::{OVER_QUOTA, device_session};
use crate::documents::devices::{Buffer, DeviceConnection, Pool};
use crate::documents::quotas::{buffer_quota, deletion_bytes, limit_device_buffers, recount, storage_quota};
use crate::pipeline::arguments::Arguments;
use crate::pipeline::requests::rounds::Caller;
use crate::pipeline::{Host, dispatch};

/// The name that a device gives an open document.
pub(crate) type Handle = [u8; 2];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Pull,
    Push,
}

pub(super) struct Device {
    pub(crate) node: Arc<Host>,
    pub(crate) grant: Grant,
    pub(crate) connection: Arc<DeviceConnection>,
    pub(crate) outbox: Sender<(Bytes, Buffer)>,
    /// Bounds the requests in flight, and so the answers that wait to be sent.
    pub(crate) request_permits: Semaphore,
}

impl Drop for Device {
    fn drop(&mut self) {
        documents::state(&self.node).connections.leave(&self.connection);
    }
}

fn answer_in(reply: Reply) -> Vec<u8> {
    match reply {
        Reply::Bulk(answer) => answer.into(),
        Reply::Error(why) => ProblemKind::Unavailable.because(why).to_answer(),
        _ => ProblemKind::Unavailable.because("the coordinator has sent no answer").to_answer(),
    }
}

impl Device {
    /// Counts a message. That may evict this or another connection.
    pub(crate) fn buffer(&self, pool: Pool, bytes: usize) -> Buffer {
        let buffer = Buffer::new(&self.connection, pool, bytes);
        limit_device_buffers(&self.node, &self.connection.subject);
        buffer
    }

    /// Fails if the subject's open documents and collections take all their memory.
    pub(super) fn check_subscriptions(&self) -> Result<(), Problem> {
        let quota = buffer_quota(&self.node);
        if self.connection.subject.pools.bytes(Pool::Subscriptions) < quota {
            return Ok(());
        }
        Err(self.over_quota(&format!("{quota} bytes for open documents (sync-user-buffer-bytes)")))
    }

    fn over_quota(&self, quota: &str) -> Problem {
        documents::state(&self.node).devices.over_quota.fetch_add(1, Relaxed);
        ProblemKind::TooLarge.because(format!("this user has reached the quota of {quota}"))
    }

    /// Queues messages. They all count from now on, also while they wait for room in the queue.
    pub(crate) async fn send(&self, handle: Handle, messages: Vec<Vec<u8>>) {
        let frame = |message: Vec<u8>| {
            (Bytes::from([&handle, &message[..]].concat()), self.buffer(Pool::Downloads, message.len()))
        };
        let frames: Vec<_> = messages.into_iter().map(frame).collect();
        for frame in frames {
            // It fails only once the connection has ended.
            let _ = self.outbox.send(frame).await;
        }
    }

    /// Waits until the subject may start a request, and has room for its answer.
    pub(crate) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        let subject = &self.connection.subject;
        let permit = subject.request_permits.acquire().await.ok();
        subject.wait_for_downloads_below(buffer_quota(&self.node)).await;
        permit
    }

    /// Executes a pull or a push, and returns the answer.
    ///
    /// It runs in a task of its own. Otherwise a device could close the document, and the request would escape its quotas.
    pub(crate) async fn execute(self: &Rc<Self>, direction: Direction, key: &[u8], request: Vec<u8>) -> Vec<u8> {
        let device = Rc::clone(self);
        let key = key.to_vec();
        let (mut sender, answer) = oneshot::channel();
        tokio::task::spawn_local(async move {
            let _turn = tokio::select! {
                turn = device.turn() => turn,
                () = sender.closed() => return,
            };
            let answer = match &device.connection.subject.name {
                Some(name) if direction == Direction::Push => device.push_within_quota(name, &key, request).await,
                _ => answer_in(device.run(direction, &key, request, None).await),
            };
            // It counts before the next request gets its turn.
            let buffer = device.buffer(Pool::Downloads, answer.len());
            let _ = sender.send((answer, buffer));
        });
        answer.await.map(|(answer, _)| answer).unwrap_or_default()
    }

    async fn run(&self, direction: Direction, key: &[u8], request: Vec<u8>, room: Option<Usage>) -> Reply {
        let is_push = direction == Direction::Push;
        let mut argv = vec![if is_push { "DOT.PUSH" } else { "DOT.PULL" }.into(), key.into(), ByteString(request)];
        if let Some(room) = room {
            argv.extend([room.documents, room.bytes].map(|amount| ByteString::from(amount.to_string())));
        }
        if !is_push || self.node.buckets.checks_of(key).is_empty() {
            return self.run_command(&argv, is_push).await;
        }
        let keyword_at = argv.len();
        argv.extend(["CLAIMS".into(), self.grant.claims.as_bytes().into()]);
        let mut reply = self.run_command(&argv, is_push).await;
        if let Some(Verdict::MayCreate) = Verdict::of(&reply) {
            argv[keyword_at] = "CREATE".into();
            reply = self.run_command(&argv, is_push).await;
        }
        let stats = &documents::state(&self.node).devices;
        match Verdict::of(&reply) {
            Some(Verdict::Refused(answer)) => {
                stats.refused_uploads.fetch_add(1, Relaxed);
                Reply::bulk(answer)
            }
            Some(Verdict::Failed(why)) => {
                stats.note_failed_check(key, &why);
                // The cause may tell of the function's source and of other keys.
                Reply::error("the function that checks uploads has failed; the node's log has the cause")
            }
            _ => reply,
        }
    }

    async fn run_command(&self, argv: &[ByteString], is_push: bool) -> Reply {
        let node = &self.node;
        let began = Instant::now();
        let mut session = device_session(&argv[1].0, is_push, node);
        let (step, pass) = dispatch::begin_outside_moves(&Arguments::kept(argv), &mut session, node).await;
        let reply = step.run_to_reply(Caller { pass, ..Caller::default() }, Budget::of(node), node).await;
        node.stats.calls.record(session.stats_index, began.elapsed(), reply.is_error());
        reply
    }

    /// Returns what the subject may still store.
    fn room(&self, name: &str) -> Usage {
        let subject = &self.connection.subject;
        let view = self.node.view();
        let mut used = documents::state(&self.node).uploads.total(name).plus(*subject.reserved.lock());
        let elsewhere = subject.elsewhere.lock();
        // A node that is down cannot tell that the subject has made room.
        for peer in view.alive.iter().filter(|peer| **peer != self.node.id) {
            match elsewhere.get(peer) {
                Some(total) => used = used.plus(*total),
                // It was down when the subject connected.
                None => self.node.peers.send(*peer, &PeerFrame::Usage(UsageNews::Ask(name.to_owned()))),
            }
        }
        storage_quota(&self.node).minus(used)
    }

    async fn push_within_quota(&self, name: &str, key: &[u8], request: Vec<u8>) -> Vec<u8> {
        let node = &self.node;
        let creates = Request::from_bytes(&request).is_ok_and(|request| request.creates());
        let estimate = Usage { documents: creates.into(), bytes: request.len() as u64 };
        let reserve = |change: fn(Usage, Usage) -> Usage| {
            let mut reserved = self.connection.subject.reserved.lock();
            *reserved = change(*reserved, estimate);
        };
        let room = self.room(name);
        reserve(Usage::plus);
        let reply = self.run(Direction::Push, key, request, Some(room)).await;
        reserve(Usage::minus);
        match reply {
            Reply::Array(mut parts) => {
                let [_, Reply::Integer(before), Reply::Integer(after)] = parts[..] else {
                    return answer_in(Reply::Null);
                };
                documents::state(node).uploads.update(name, key, &|share| {
                    if after == 0 {
                        return share.after_deletion(deletion_bytes(node, key));
                    }
                    let documents = share.documents + u64::from(before == 0);
                    Usage { documents, bytes: share.bytes.saturating_add_signed(after - before) }.within(after as u64)
                });
                answer_in(parts.swap_remove(0))
            }
            Reply::Error(why) if why == OVER_QUOTA => {
                recount(node, name);
                let Usage { documents, bytes } = storage_quota(node);
                let quota = match creates && room.documents == 0 {
                    true => format!("{documents} documents (sync-user-documents)"),
                    false => format!("{bytes} stored bytes (sync-user-bytes)"),
                };
                self.over_quota(&quota).to_answer()
            }
            failure => {
                // Without a quorum it may still have been stored. A recount corrects that.
                if matches!(&failure, Reply::Error(why) if why.starts_with("NOQUORUM")) {
                    documents::state(node)
                        .uploads
                        .update(name, key, &|share| share.plus(estimate).within(node.config.max_document_bytes.get()));
                }
                answer_in(failure)
            }
        }
    }
}
