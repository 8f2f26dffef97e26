//! The threads of a node. They end with the process, unless an application [stops](Threads::stop) an embedded node.

use std::thread::{Builder, JoinHandle};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::base::error::Error;

#[derive(Debug, Default)]
pub(crate) struct Threads {
    is_stopped: watch::Sender<bool>,
    running: Mutex<Vec<JoinHandle<()>>>,
}

impl Threads {
    /// Starts a thread. It must end soon after [`Self::stopped`] does.
    pub(crate) fn spawn(&self, thread: Builder, body: impl FnOnce() + Send + 'static) -> Result<(), Error> {
        let handle = thread.spawn(body).map_err(Error::Thread)?;
        self.running.lock().push(handle);
        Ok(())
    }

    pub(crate) fn is_stopped(&self) -> bool {
        *self.is_stopped.borrow()
    }

    /// Returns a future that ends when the threads are to end.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut receiver = self.is_stopped.subscribe();
        async move {
            // An error means that the node is gone.
            let _ = receiver.wait_for(|is_stopped| *is_stopped).await;
        }
    }

    /// Tells the threads to end.
    pub(crate) fn stop(&self) {
        self.is_stopped.send_replace(true);
    }

    /// Waits until they have.
    pub(crate) fn join(&self) {
        let running = std::mem::take(&mut *self.running.lock());
        for thread in running {
            // A panic has been printed.
            let _ = thread.join();
        }
    }
}
