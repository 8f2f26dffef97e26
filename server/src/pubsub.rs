//! Pushes to clients: channels, keyspace notifications, invalidations and `MONITOR`.
//!
//! Imports: `pipeline` and earlier rooms.

pub(crate) mod channels;
pub(crate) mod commands;
pub(crate) mod monitors;
pub(crate) mod notify;
pub(crate) mod subscriptions;
pub(crate) mod tracking;

use crate::pipeline::Host;
use crate::pubsub::channels::PubSub;
use crate::pubsub::monitors::Monitors;
use crate::pubsub::tracking::Tracking;

#[derive(Default)]
pub(crate) struct State {
    pub(crate) channels: PubSub,
    /// The table for client-side caching.
    pub(crate) tracking: Tracking,
    pub(crate) monitors: Monitors,
}

pub(crate) fn state(node: &Host) -> &State {
    node.room_state()
}
