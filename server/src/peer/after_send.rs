//! Work that runs after the frames queued before it have left the process.
//!
//! A node stores a write only after sending it to the other owners. If the node is killed, its disk holds nothing that
//! they have not received, so they may retry what it did not answer. It cannot return with a second copy that no client
//! could have replaced or removed meanwhile. No lane is waited for, so a stalled peer delays nothing.

use std::sync::OnceLock;

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

type Work = Box<dyn FnOnce() + Send>;

/// Work that waits for the lanes' tasks to run: at most two pieces per worker.
#[derive(Default)]
pub(crate) struct AfterSend(OnceLock<UnboundedSender<Work>>);

impl AfterSend {
    /// Starts the queue on the thread that runs the lanes' tasks.
    pub(crate) fn start(&self) {
        self.0.get_or_init(|| {
            let (sender, mut queue) = unbounded_channel::<Work>();
            tokio::task::spawn_local(async move {
                let mut due = Vec::new();
                while queue.recv_many(&mut due, usize::MAX).await > 0 {
                    // Every frame queued earlier has woken its lane's task.
                    tokio::task::yield_now().await;
                    due.drain(..).for_each(|work| work());
                }
            });
            sender
        });
    }

    /// Queues work. It runs in order.
    pub(super) fn push(&self, work: impl FnOnce() + Send + 'static) {
        match self.0.get() {
            // The task ends only with the process.
            Some(queue) => drop(queue.send(Box::new(work))),
            None => work(),
        }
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
            store("stored");
            for expected in ["alone", "sent", "earlier", "stored"] {
                assert_eq!(order.recv().await, Some(expected));
            }
        };
        LocalSet::new().run_until(run).await;
    }
}
