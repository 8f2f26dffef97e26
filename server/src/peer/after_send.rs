//! What is done once the frames that were sent before it have left the process.
//!
//! A node stores a write only after it has told the other owners. One that is killed then has nothing on its disk of which
//! they have not heard, and they may repeat what it has not answered: it does not come back with a second copy, which nobody
//! could have replaced or removed meanwhile. No lane is waited for: one whose other end takes nothing holds up nothing.

use std::sync::OnceLock;

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

type Work = Box<dyn FnOnce() + Send>;

/// Work that waits for the lanes to have had their turn; no more than two pieces of each worker.
#[derive(Default)]
pub(crate) struct AfterSend(OnceLock<UnboundedSender<Work>>);

impl AfterSend {
    /// There are lanes from now on, whose tasks run on this thread.
    pub(crate) fn begin(&self) {
        self.0.get_or_init(|| {
            let (sender, mut queue) = unbounded_channel::<Work>();
            tokio::task::spawn_local(async move {
                let mut due = Vec::new();
                while queue.recv_many(&mut due, usize::MAX).await > 0 {
                    // Whatever was put into a lane before has woken its task.
                    tokio::task::yield_now().await;
                    due.drain(..).for_each(|work| work());
                }
            });
            sender
        });
    }

    /// Does the work then, in the order in which it was given.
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
    async fn work_is_done_in_its_order_and_behind_what_a_lane_was_given_before() {
        let ((done, mut order), (lane, mut frames)) = (unbounded_channel(), unbounded_channel());
        let after_send = AfterSend::default();
        let store = |what| {
            let done = done.clone();
            after_send.push(move || done.send(what).unwrap());
        };
        let run = async {
            store("alone");
            after_send.begin();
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
