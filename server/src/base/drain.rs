//! The stages of a graceful shutdown, and the counts of the listeners and HTTP connections that it waits for.
//! `serve/shutdown.rs` advances the stages.
//!
//! ```text
//! serving --shutdown--> closing: the ports close, so that a disconnected client cannot reconnect
//!                          |  all are closed
//!                          v
//!                       draining: each connection closes once its commands are answered
//!                          |  all have closed, or --drain-ms has passed
//!                          v
//!                       leaving: peers are notified and turn to other nodes at once;
//!                          |     requests that they have already forwarded are answered
//!                          v
//!                       everything is synced, and the process exits
//! ```

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::watch;

/// The stage of a shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// No shutdown was requested.
    #[default]
    Serving,
    /// New connections are refused.
    Closing,
    /// Commands in flight are finishing.
    Draining,
    /// The other nodes are being notified.
    Leaving,
}

/// The shutdown state of a node.
#[derive(Debug)]
pub(crate) struct Drain {
    pub(crate) stage: watch::Sender<Stage>,
    /// Open client listeners.
    pub(crate) listeners: AtomicUsize,
    /// Open HTTP connections.
    pub(crate) http_connections: AtomicUsize,
}

impl Default for Drain {
    fn default() -> Self {
        Self {
            stage: watch::Sender::new(Stage::Serving),
            listeners: AtomicUsize::new(0),
            http_connections: AtomicUsize::new(0),
        }
    }
}

impl Drain {
    /// Returns whether the node is draining or leaving.
    #[must_use]
    pub(crate) fn has_begun(&self) -> bool {
        *self.stage.borrow() >= Stage::Draining
    }

    /// Returns whether the node has stopped announcing that it is alive.
    #[must_use]
    pub(crate) fn is_leaving(&self) -> bool {
        *self.stage.borrow() >= Stage::Leaving
    }

    /// Waits until the shutdown reaches this stage.
    pub(crate) fn reached(&self, stage: Stage) -> impl Future<Output = ()> + Send + use<> {
        let mut receiver = self.stage.subscribe();
        async move {
            // The other end lives as long as the node.
            let _ = receiver.wait_for(|now| *now >= stage).await;
        }
    }

    /// Counts an open client listener until the guard is dropped.
    pub(crate) fn listener_guard(&self) -> DrainGuard<'_> {
        DrainGuard::new(&self.listeners)
    }

    /// Counts an open HTTP connection until the guard is dropped.
    pub(crate) fn http_guard(&self) -> DrainGuard<'_> {
        DrainGuard::new(&self.http_connections)
    }
}

/// A guard for something that the shutdown waits for.
pub(crate) struct DrainGuard<'d>(&'d AtomicUsize);

impl<'d> DrainGuard<'d> {
    fn new(counter: &'d AtomicUsize) -> Self {
        counter.fetch_add(1, Ordering::Relaxed);
        Self(counter)
    }
}

impl Drop for DrainGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Release);
    }
}
