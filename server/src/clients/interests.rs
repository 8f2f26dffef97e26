//! The subscriptions and blocked pops of all nodes' clients. Each node sends the others the changes of its own table.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, MutexGuard, PoisonError};

use replica::{CellKind, NodeId};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::clients::pubsub::Topic;
use crate::glob;

/// Something that clients wait for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Interest {
    /// A blocked pop: the key's stored name, the type, and the client's place in line.
    Pop(Vec<u8>, CellKind, u64),
    /// A channel or pattern.
    Subscription(Topic, Vec<u8>),
}

/// A message between nodes about their tables.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum InterestNews {
    /// New numbers of clients, from the first version to the second. Without a first version, they begin the table anew.
    Changes(Option<u64>, u64, Vec<(Interest, u32)>),
    /// Asks for the whole table, after a lost message.
    Resend,
    /// Asks for a [`InterestNews::Pong`] with this number, which shows that the earlier changes have arrived.
    Ping(u64),
    /// Answers a ping.
    Pong(u64),
    /// A key has elements that are left to the receiver's blocked clients.
    Wake(Vec<u8>),
}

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
    pub(crate) last_place: AtomicU64,
    pub(crate) changed: Notify,
}

impl Interests {
    pub(crate) fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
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
