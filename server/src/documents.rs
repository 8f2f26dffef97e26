//! JSON documents: their commands, and the devices that sync them. `types::document` has their stored form.
//!
//! Imports: `pipeline` and earlier rooms, `http`, `types`, `scripts`, `moves`, `feeds`.

pub(crate) mod commands;
mod devices;
pub(crate) mod json;
pub(crate) mod key_fetch;
pub(crate) mod quotas;
pub(crate) mod rooms;
mod stats;
pub(crate) mod sync;
mod uploads;

use std::collections::HashSet;
use std::net::SocketAddr;

use parking_lot::Mutex;

use crate::access::tokens::Verifier;
use crate::documents::devices::Devices;
use crate::documents::rooms::Rooms;
use crate::documents::stats::DeviceStats;
use crate::documents::uploads::Uploads;
use crate::pipeline::Host;
use crate::storage::disk::Disk;

pub(crate) struct State {
    pub(crate) rooms: Rooms,
    pub(crate) tokens: Verifier,
    pub(crate) devices: DeviceStats,
    pub(crate) connections: Devices,
    pub(crate) uploads: Uploads,
    /// The subjects whose documents are to be measured again.
    recounts: Mutex<HashSet<String>>,
    /// The address of `--sync-listen`.
    pub(crate) address: Option<SocketAddr>,
}

impl State {
    pub(crate) fn new(tokens: Verifier, disk: Disk, address: Option<SocketAddr>) -> Self {
        Self {
            rooms: Rooms::default(),
            tokens,
            devices: DeviceStats::default(),
            connections: Devices::default(),
            uploads: Uploads::open(disk),
            recounts: Mutex::default(),
            address,
        }
    }
}

pub(crate) fn state(node: &Host) -> &State {
    node.room_state()
}
