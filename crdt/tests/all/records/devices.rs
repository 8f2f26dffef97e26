//! Real replicas of a board, as peers or as the devices of a hub.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crdt::hub::{Author, Device, DeviceError, Status};
use crdt::prelude::*;
use crdt::{Memory, Options};

use crate::hub::Node;

pub(crate) type Change<'c> = &'c dyn Fn(&mut Edit<'_, Json>) -> Result<(), EditError>;
type Migration<'c> = &'c dyn Fn(&Json, &mut Edit<'_, Json>) -> Result<(), EditError>;

enum Replica {
    Peer(Box<Durable<Json, Memory>>),
    Device(Box<Device<Memory>>),
}

/// Evaluates an expression for either kind of replica.
macro_rules! either {
    ($replica:expr, $name:ident => $body:expr) => {
        match $replica {
            Replica::Peer($name) => $body,
            Replica::Device($name) => $body,
        }
    };
}

pub(crate) struct Devices {
    replicas: Vec<Replica>,
    storages: Vec<Memory>,
    node: Option<Node>,
    time_ms: Arc<AtomicU64>,
    random: fastrand::Rng,
}

impl Devices {
    /// The seed chooses the actors, and whether there is a hub.
    pub(crate) fn new(seed: u64, count: usize) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut node = Node::default();
        node.author = Author::resume(ActorId(random.u64(..)), &node.hub);
        let mut devices = Self {
            replicas: Vec::new(),
            storages: (0..count).map(|_| Memory::default()).collect(),
            node: if seed % 2 == 1 { Some(node) } else { None },
            time_ms: Arc::new(1_800_000_000_000.into()),
            random,
        };
        devices.replicas = (0..count).map(|who| devices.open(who)).collect();
        devices
    }

    fn open(&mut self, who: usize) -> Replica {
        let time_ms = Arc::clone(&self.time_ms);
        let clock = move || time_ms.fetch_add(1, Ordering::Relaxed);
        let mut random = self.random.fork();
        let storage = self.storages[who].clone();
        if self.node.is_some() {
            return Replica::Device(
                Device::open(storage, clock, move || Ok(random.u128(..).to_le_bytes())).unwrap().into(),
            );
        }
        Replica::Peer(
            Durable::<Json, _>::open_with(storage, Options::new(clock, move || Ok(ActorId(random.u64(..)))))
                .unwrap()
                .into(),
        )
    }

    pub(crate) fn restart(&mut self, who: usize) {
        self.replicas[who] = self.open(who);
    }

    pub(crate) fn json(&self, who: usize) -> &Json {
        either!(&self.replicas[who], it => it)
    }

    pub(crate) fn edit(&mut self, who: usize, change: Change<'_>) {
        either!(&mut self.replicas[who], it => it.edit(change).unwrap());
    }

    pub(crate) fn migrate(&mut self, who: usize, name: &str, change: Migration<'_>) -> bool {
        either!(&mut self.replicas[who], it => it.migrate_or_rerun(name, |old, root| change(old, root).map_err(DeviceError::from)).unwrap())
    }

    pub(crate) fn undo(&mut self, who: usize) -> bool {
        either!(&mut self.replicas[who], it => it.undo().unwrap())
    }

    pub(crate) fn redo(&mut self, who: usize) -> bool {
        either!(&mut self.replicas[who], it => it.redo().unwrap())
    }

    pub(super) fn sync_with_node(&mut self, who: usize) {
        let (Replica::Device(device), Some(node)) = (&mut self.replicas[who], &mut self.node) else {
            unreachable!("an odd seed has a node")
        };
        node.sync(device);
        assert_eq!(device.status(), Status::Synced);
    }

    pub(crate) fn sync(&mut self, pair: [usize; 2]) {
        let first = self.random.usize(..2);
        match (self.replicas.get_disjoint_mut([pair[first], pair[1 - first]]).unwrap(), &mut self.node) {
            ([Replica::Peer(one), Replica::Peer(other)], _) => sync(&mut **one, &mut **other).unwrap(),
            ([Replica::Device(one), Replica::Device(other)], Some(node)) => {
                node.sync(one);
                node.sync(other);
                node.sync(one);
                node.sync(other);
                assert_eq!([one.status(), other.status()], [Status::Synced, Status::Synced]);
            }
            _ => unreachable!("both are of one kind"),
        }
    }
}
