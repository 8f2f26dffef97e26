//! The connected devices by the subjects of their tokens, and the memory that they hold.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::{Mutex, MutexGuard};
use replica::NodeId;
use tokio::sync::{Notify, Semaphore};

use crate::cluster::peer::news::Usage;

/// The use of a buffer. Each has its own quota, so that none can block another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pool {
    Uploads,
    Downloads,
    /// The state of open documents and collections.
    Subscriptions,
}

/// The bytes in each [`Pool`].
#[derive(Debug, Default)]
pub(crate) struct Pools([AtomicU64; 3]);

impl Pools {
    pub(crate) fn bytes(&self, pool: Pool) -> u64 {
        self.0[pool as usize].load(Relaxed)
    }

    /// Returns the bytes that `maxmemory-clients` limits.
    pub(crate) fn message_bytes(&self) -> u64 {
        self.bytes(Pool::Uploads) + self.bytes(Pool::Downloads)
    }
}

/// The state that the connections of one subject share.
#[derive(Debug)]
pub(crate) struct Subject {
    /// `None` for a device without a token, which shares nothing and may store any amount.
    pub(crate) name: Option<String>,
    pub(crate) pools: Pools,
    pub(crate) connections: AtomicU64,
    /// Bounds the requests in flight, whose answers have no known size yet.
    pub(crate) request_permits: Semaphore,
    download_sent: Notify,
    /// The subject's storage usage on the other nodes.
    pub(crate) elsewhere: Mutex<BTreeMap<NodeId, Usage>>,
    /// The storage reserved for the subject's pushes in flight.
    pub(crate) reserved: Mutex<Usage>,
}

impl Subject {
    pub(crate) async fn wait_for_downloads_below(&self, limit_bytes: u64) {
        loop {
            let sent = self.download_sent.notified();
            if self.pools.bytes(Pool::Downloads) < limit_bytes {
                return;
            }
            sent.await;
        }
    }
}

/// The state of a connection that other threads can see.
#[derive(Debug)]
pub(crate) struct DeviceConnection {
    id: u64,
    pub(crate) subject: Arc<Subject>,
    pools: Pools,
    node_pools: Arc<Pools>,
    is_evicted: AtomicBool,
    pub(crate) evicted: Notify,
}

/// Memory that counts for a connection until this is dropped.
#[derive(Debug)]
pub(crate) struct Buffer {
    connection: Arc<DeviceConnection>,
    pool: Pool,
    bytes: u64,
}

impl Buffer {
    pub(crate) fn new(connection: &Arc<DeviceConnection>, pool: Pool, bytes: usize) -> Self {
        let mut buffer = Self { connection: Arc::clone(connection), pool, bytes: 0 };
        buffer.grow(bytes);
        buffer
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes as usize
    }

    pub(crate) fn grow(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        for counter in self.counters() {
            counter.fetch_add(bytes as u64, Relaxed);
        }
    }

    fn counters(&self) -> [&AtomicU64; 3] {
        let connection = &self.connection;
        [&connection.pools, &connection.subject.pools, &connection.node_pools].map(|pools| &pools.0[self.pool as usize])
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        for counter in self.counters() {
            counter.fetch_sub(self.bytes, Relaxed);
        }
        if self.pool == Pool::Downloads {
            self.connection.subject.download_sent.notify_waiters();
        }
    }
}

#[derive(Debug, Default)]
struct Connected {
    connections: HashMap<u64, Arc<DeviceConnection>>,
    subjects: HashMap<String, Arc<Subject>>,
    last_id: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Devices {
    connected: Mutex<Connected>,
    pub(crate) pools: Arc<Pools>,
}

impl Devices {
    fn connected(&self) -> MutexGuard<'_, Connected> {
        self.connected.lock()
    }

    /// Registers a connection, unless its subject has `max_connections`.
    pub(crate) fn enter(
        &self,
        name: Option<&str>,
        max_connections: u64,
        max_requests: usize,
    ) -> Option<Arc<DeviceConnection>> {
        let connected = &mut *self.connected();
        let new = || {
            Arc::new(Subject {
                name: name.map(str::to_owned),
                pools: Pools::default(),
                connections: AtomicU64::new(0),
                request_permits: Semaphore::new(max_requests),
                download_sent: Notify::new(),
                elsewhere: Mutex::default(),
                reserved: Mutex::default(),
            })
        };
        let subject = match name {
            Some(name) => Arc::clone(connected.subjects.entry(name.to_owned()).or_insert_with(new)),
            None => new(),
        };
        if subject.connections.load(Relaxed) >= max_connections {
            return None;
        }
        subject.connections.fetch_add(1, Relaxed);
        connected.last_id += 1;
        let connection = Arc::new(DeviceConnection {
            id: connected.last_id,
            subject,
            pools: Pools::default(),
            node_pools: Arc::clone(&self.pools),
            is_evicted: AtomicBool::new(false),
            evicted: Notify::new(),
        });
        connected.connections.insert(connection.id, Arc::clone(&connection));
        Some(connection)
    }

    pub(crate) fn leave(&self, connection: &DeviceConnection) {
        let mut connected = self.connected();
        connected.connections.remove(&connection.id);
        if connection.subject.connections.fetch_sub(1, Relaxed) == 1
            && let Some(name) = &connection.subject.name
        {
            connected.subjects.remove(name);
        }
    }

    pub(crate) fn subject(&self, name: &str) -> Option<Arc<Subject>> {
        self.connected().subjects.get(name).cloned()
    }

    pub(crate) fn subjects(&self) -> Vec<Arc<Subject>> {
        self.connected().subjects.values().cloned().collect()
    }

    /// Evicts the largest connection of the largest subject, if the connections together exceed a limit. Returns whether it
    /// did. Those that are being evicted do not count.
    pub(crate) fn evict_if_over(&self, limit_bytes: u64, bytes_of: &dyn Fn(&Subject, &Pools) -> u64) -> bool {
        let connected = self.connected();
        let staying = || connected.connections.values().filter(|it| !it.is_evicted.load(Relaxed));
        let own_bytes = |it: &Arc<DeviceConnection>| bytes_of(&it.subject, &it.pools);
        if staying().map(own_bytes).sum::<u64>() <= limit_bytes {
            return false;
        }
        let Some(largest) = staying().max_by_key(|it| (bytes_of(&it.subject, &it.subject.pools), own_bytes(it))) else {
            return false;
        };
        largest.is_evicted.store(true, Relaxed);
        largest.evicted.notify_one();
        true
    }
}
