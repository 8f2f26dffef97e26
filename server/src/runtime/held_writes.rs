//! The writes of a pipeline that wait for earlier reads of their keys. A read that meets differing replicas reads again, and must not see them.
//!
//! A pipeline has an order only within a partition. So commands on other partitions go on, and all held writes share one round trip.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use replica::PartitionId;

use crate::node::Node;
use crate::node::budget::Budget;
use crate::request::flow::Step;
use crate::runtime::worker::WorkerRef;
use crate::runtime::worker::in_flight::InFlight;

pub(super) struct HeldWrite {
    pub(super) partition: PartitionId,
    pub(super) step: Step,
    pub(super) in_flight: InFlight,
    pub(super) node: Arc<Node>,
    pub(super) worker: WorkerRef,
}

/// The held writes of one connection: at most one for each partition.
#[derive(Default)]
pub(super) struct HeldWrites {
    writes: RefCell<Vec<HeldWrite>>,
    /// Whether the next command waits until they have started.
    pub(super) blocks_next: Cell<bool>,
}

impl HeldWrites {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.writes.borrow().len()
    }

    pub(super) fn has(&self, partition: PartitionId) -> bool {
        self.writes.borrow().iter().any(|write| write.partition == partition)
    }

    pub(super) fn add(&self, write: HeldWrite) {
        debug_assert!(!self.has(write.partition), "no command passes a held write of its partition");
        self.writes.borrow_mut().push(write);
    }

    /// Starts them in a task, because the worker is in use and the connection may have ended.
    pub(super) fn release(&self) {
        let writes = self.writes.take();
        let Some(first) = writes.first() else { return };
        let (worker, outbox) = (first.worker.clone(), Rc::clone(&first.in_flight.outbox));
        self.blocks_next.set(true);
        tokio::task::spawn_local(async move {
            for HeldWrite { step, in_flight, node, .. } in writes {
                in_flight.run(step, Budget::of(&node), &node, &worker);
            }
            worker.send_shorts();
            outbox.held_writes.blocks_next.set(false);
            outbox.wake();
            // The connection's next commands leave in the same messages.
            tokio::task::yield_now().await;
            worker.end_turn();
        });
    }
}
