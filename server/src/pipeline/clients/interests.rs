//! The subscriptions and blocked pops of all nodes' clients. Each node sends the others the changes of its own table.

mod sharing;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::{Mutex, MutexGuard};
use replica::{CellKind, NodeId};
use tokio::sync::Notify;

use crate::base::glob;
use crate::cluster::peer::news::{Interest, Topic};

#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) version: u64,
    pub(crate) clients: BTreeMap<Interest, u32>,
    /// When a peer has last confirmed it.
    pub(crate) updated_ms: u64,
}

impl Table {
    pub(crate) fn apply(&mut self, changes: impl IntoIterator<Item = (Interest, u32)>) {
        for (interest, clients) in changes {
            if clients == 0 {
                self.clients.remove(&interest)
            } else {
                self.clients.insert(interest, clients)
            };
        }
    }

    /// Iterates over the places of the clients that wait to pop from a key.
    pub(crate) fn places(&self, name: &[u8], kind: CellKind) -> impl DoubleEndedIterator<Item = u64> {
        let [first, last] = [0, u64::MAX].map(|place| Interest::Pop(name.to_vec(), kind, place));
        self.clients
            .range(first..=last)
            .filter_map(|(interest, _)| if let Interest::Pop(.., place) = interest { Some(*place) } else { None })
    }

    /// Iterates over the names of a topic, with their numbers of subscribers.
    pub(crate) fn subscriptions(&self, topic: Topic) -> impl Iterator<Item = (&Vec<u8>, usize)> {
        self.clients.range(Interest::Subscription(topic, Vec::new())..).map_while(move |(interest, clients)| {
            match interest {
                Interest::Subscription(of, name) if *of == topic => Some((name, *clients as usize)),
                _ => None,
            }
        })
    }

    /// Returns the number of subscribers that receive a message.
    pub(crate) fn receivers(&self, topic: Topic, channel: &[u8]) -> usize {
        let direct =
            self.clients.get(&Interest::Subscription(topic, channel.to_vec())).map_or(0, |clients| *clients as usize);
        let patterns = self
            .subscriptions(Topic::Pattern)
            .filter(|(pattern, _)| topic == Topic::Channel && glob::matches(pattern, channel));
        direct + patterns.map(|(_, clients)| clients).sum::<usize>()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Tables {
    pub(crate) own: Table,
    pub(crate) peers: BTreeMap<NodeId, Table>,
    /// The last ping that each peer has answered.
    pub(crate) pongs: BTreeMap<NodeId, u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Interests {
    tables: Mutex<Tables>,
    has_pops: AtomicBool,
    /// The last place that any blocked client is known to have.
    last_place: AtomicU64,
    pub(crate) changed: Notify,
}

impl Interests {
    pub(crate) fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock()
    }

    pub(crate) fn edit<T>(&self, edit: impl FnOnce(&mut Tables) -> T) -> T {
        let mut tables = self.tables();
        let result = edit(&mut tables);
        let has_pops = |table: &Table| matches!(table.clients.first_key_value(), Some((Interest::Pop(..), _)));
        self.has_pops.store(has_pops(&tables.own) || tables.peers.values().any(has_pops), Relaxed);
        self.changed.notify_waiters();
        result
    }

    /// Returns whether a client of any node is blocked in a pop.
    #[inline]
    pub(crate) fn has_pops(&self) -> bool {
        self.has_pops.load(Relaxed)
    }
}
