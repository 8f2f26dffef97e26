//! Work that runs after the frames queued before it have left the process.
//!
//! A node stores a write only after sending it to the other owners. If the node is killed, its disk holds nothing that
//! they have not received, so they may retry what it did not answer. It cannot return with a second copy that no client
//! could have replaced or removed meanwhile. No lane is waited for, so a stalled peer delays nothing.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

type Work = Box<dyn FnOnce() + Send>;

/// Work that waits for the lanes' tasks to run.
#[derive(Default)]
pub(crate) struct AfterSend {
    queue: OnceLock<UnboundedSender<Work>>,
    /// The number of pieces of work that have not ended.
    waiting: Arc<AtomicUsize>,
}

impl AfterSend {
    /// Starts the queue on the thread that runs the lanes' tasks.
    pub(crate) fn start(&self) {
        self.queue.get_or_init(|| {
            let (sender, mut queue) = unbounded_channel::<Work>();
            let waiting = Arc::clone(&self.waiting);
            tokio::task::spawn_local(async move {
                let mut due = Vec::new();
                while queue.recv_many(&mut due, usize::MAX).await > 0 {
                    // Every frame queued earlier has woken its lane's task.
                    tokio::task::yield_now().await;
                    for work in due.drain(..) {
                        work();
                        waiting.fetch_sub(1, Ordering::Release);
                    }
                }
            });
            sender
        });
    }

    /// Makes later work wait for the lanes' tasks, because one of them has a frame to write.
    pub(super) fn note_queued_frame(&self) {
        self.enqueue(|| {});
    }

    /// Runs work in order: at once, unless a frame or other work waits.
    pub(crate) fn push(&self, work: impl FnOnce() + Send + 'static) {
        if self.waiting.load(Ordering::Acquire) == 0 { work() } else { self.enqueue(work) }
    }

    fn enqueue(&self, work: impl FnOnce() + Send + 'static) {
        let Some(queue) = self.queue.get() else { return work() };
        self.waiting.fetch_add(1, Ordering::Relaxed);
        // The task ends only with the process.
        drop(queue.send(Box::new(work)));
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::unbounded_channel;
    use tokio::task::{LocalSet, spawn_local};

    use super::AfterSend;

    #[tokio::test]
    async fn work_runs_in_order_after_frames_queued_earlier_are_sent() {
        let ((done, mut order), (lane, mut frames)) = (unbounded_channel(), unbounded_channel());
        let after_send = AfterSend::default();
        let store = |what| {
            let done = done.clone();
            after_send.push(move || done.send(what).unwrap());
        };
        let run = async {
            store("alone");
            after_send.start();
            let sent = done.clone();
            spawn_local(async move { sent.send(frames.recv().await.unwrap()).unwrap() });
            store("earlier");
            lane.send("sent").unwrap();
            after_send.note_queued_frame();
            store("stored");
            for expected in ["alone", "earlier", "sent", "stored"] {
                assert_eq!(order.recv().await, Some(expected));
            }
        };
        LocalSet::new().run_until(run).await;
    }
}
