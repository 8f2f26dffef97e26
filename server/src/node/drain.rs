//! How a node ends: nobody new is let in, what is under way is answered, and the others hear of it at once.
//!
//! ```text
//! serving --asked to end--> closing: the ports are closed, so that whoever is let go finds no door to come back by
//!                              |  all are
//!                              v
//!                           draining: each connection ends once what it has sent is answered
//!                              |  all have, or the limit
//!                              v
//!                           leaving: the others are told that nobody is heard here any more, upon which they look for
//!                              |     another node at once; what they have passed on before is answered
//!                              v
//!                           everything is on disk, and the process ends
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::watch;

use crate::node::Node;

/// How far the end has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// It has not been asked for.
    #[default]
    Serving,
    /// Nobody new is let in.
    Closing,
    /// What is under way is answered.
    Draining,
    /// The others are told.
    Leaving,
}

/// The end of a node, for whoever must know of it.
#[derive(Debug)]
pub struct Drain {
    pub(crate) stage: watch::Sender<Stage>,
    /// Ports at which clients are let in.
    pub(crate) doors: AtomicUsize,
    /// Connections over HTTP.
    pub(crate) pages: AtomicUsize,
}

impl Default for Drain {
    fn default() -> Self {
        Self { stage: watch::Sender::new(Stage::Serving), doors: AtomicUsize::new(0), pages: AtomicUsize::new(0) }
    }
}

impl Drain {
    /// Has the node been asked to end?
    #[must_use]
    pub fn has_begun(&self) -> bool {
        *self.stage.borrow() >= Stage::Draining
    }

    /// Is nobody to be told any more that the node is there?
    #[must_use]
    pub(crate) fn is_leaving(&self) -> bool {
        *self.stage.borrow() >= Stage::Leaving
    }

    /// Returns when the end has come so far.
    pub fn reached(&self, stage: Stage) -> impl Future<Output = ()> + Send + use<> {
        let mut follows = self.stage.subscribe();
        async move {
            // The other end lives as long as the node.
            let _ = follows.wait_for(|now| *now >= stage).await;
        }
    }

    /// A port at which clients are let in, as long as this is kept.
    pub(crate) fn door(node: &Arc<Node>) -> Counted {
        Counted::new(node, |drain| &drain.doors)
    }

    /// A connection over HTTP, as long as this is kept.
    pub(crate) fn page(node: &Arc<Node>) -> Counted {
        Counted::new(node, |drain| &drain.pages)
    }
}

/// Something that the end waits for.
pub(crate) struct Counted {
    node: Arc<Node>,
    among: fn(&Drain) -> &AtomicUsize,
}

impl Counted {
    fn new(node: &Arc<Node>, among: fn(&Drain) -> &AtomicUsize) -> Self {
        among(&node.drain).fetch_add(1, Ordering::Relaxed);
        Self { node: Arc::clone(node), among }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        (self.among)(&self.node.drain).fetch_sub(1, Ordering::Release);
    }
}
