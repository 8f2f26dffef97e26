//! The way from a command to its reply.
//!
//! Imports: `cluster` and earlier rooms. It calls later ones only through [`Rooms`].

pub(crate) mod arguments;
pub(crate) mod audit;
pub(crate) mod clients;
pub(crate) mod connection;
mod direct;
pub(crate) mod dispatch;
pub(crate) mod error;
pub(crate) mod events;
pub(crate) mod excerpt;
pub(crate) mod group;
pub(crate) mod limits;
mod memory;
pub(crate) mod metadata_edits;
pub(crate) mod options;
mod pass;
pub(crate) mod redaction;
pub(crate) mod requests;
pub(crate) mod rooms;
pub(crate) mod session;
pub(crate) mod spec;
pub(crate) mod step;
pub(crate) mod timing;
pub(crate) mod transactions;
pub(crate) mod values;
pub(crate) mod via;
pub(crate) mod worker;

use std::any::{Any, TypeId};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use replica::{Procedures, ReadBudget};

use crate::cluster::ClusterState;
use crate::pipeline::clients::Clients;
use crate::pipeline::clients::blocked::WaitingClients;
use crate::pipeline::clients::interests::Interests;
use crate::pipeline::clients::notifications::Notifications;
use crate::pipeline::clients::watches::AbsentWatches;
use crate::pipeline::memory::Memory;
use crate::pipeline::rooms::Rooms;
use crate::pipeline::transactions::splits::Splits;
use crate::pipeline::worker::active::ActiveWorkers;

/// The part of a node that commands run on. It dereferences to the states of the earlier rooms. A later room gets its own state
/// from it by naming its type, so only the rooms that may import that one can.
pub struct Host {
    pub(crate) cluster: ClusterState,
    pub(crate) rooms: Box<dyn Rooms>,
    /// The embedding application's procedures, which run at a key's coordinator.
    pub(crate) application: Arc<dyn Procedures>,
    pub(crate) memory: Memory,
    /// The memory held by reads that wait for other nodes.
    read_budget: ReadBudget,
    active_workers: ActiveWorkers,
    /// Connected clients.
    pub(crate) clients: Clients,
    pub(crate) next_client: AtomicU64,
    /// Blocked clients.
    pub(crate) waiting_clients: WaitingClients,
    absent_watches: AbsentWatches,
    pub(crate) interests: Interests,
    /// The enabled keyspace notifications.
    pub(crate) notifications: Arc<Notifications>,
    pub(crate) splits: Splits,
}

impl Deref for Host {
    type Target = ClusterState;

    fn deref(&self) -> &ClusterState {
        &self.cluster
    }
}

impl Host {
    pub(crate) fn new(cluster: ClusterState, rooms: Box<dyn Rooms>, application: Arc<dyn Procedures>) -> Self {
        Self {
            rooms,
            application,
            memory: Memory::new(cluster.workers(), cluster.options.is_in_memory()),
            read_budget: ReadBudget::default(),
            active_workers: ActiveWorkers::new(cluster.workers()),
            clients: Clients::default(),
            next_client: AtomicU64::new(1),
            waiting_clients: WaitingClients::default(),
            absent_watches: AbsentWatches::default(),
            interests: Interests::default(),
            notifications: Arc::new(Notifications::new(cluster.options.notify_keyspace_events)),
            splits: Splits::default(),
            cluster,
        }
    }

    /// Returns the state of a later room.
    pub(crate) fn room_state<S: Any>(&self) -> &S {
        self.rooms
            .state(TypeId::of::<S>())
            .and_then(<dyn Any>::downcast_ref)
            .expect("`serve` has the state of each room")
    }
}
