//! The quotas of each token subject. Connections and buffers count on each node, and stored data in the whole cluster.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};

use replica::NodeId;
use serde::Serialize;

use crate::clients::devices::{DeviceConnection, Pool, Pools, Subject, UsageNews};
use crate::cold;
use crate::keyspace::document;
use crate::node::Node;
use crate::os::file_limit;
use crate::peer::PeerFrame;
use crate::storage::uploads::Usage;

const DEFAULT_CONNECTIONS: u64 = 1_000;
const DEFAULT_STORED_BYTES: u64 = 1 << 30;
/// The default for buffers while `maxmemory-clients` is no limit.
const DEFAULT_BUFFER_BYTES: u64 = 128 << 20;
/// By default a subject takes at most one part in this many of the node's connections and storage.
const SHARE: u64 = 4;
/// Devices leave a tenth of `maxclients` to the backend, up to this many.
const BACKEND_CONNECTIONS: u64 = 256;
/// The least limit on a message, which leaves room for a version or digest.
const MIN_MESSAGE_BYTES: u64 = 1 << 20;
/// The number of subjects that are shown for each quota.
const HEAVIEST: usize = 5;

/// A subject's resource usage on this node.
#[derive(Serialize)]
pub(crate) struct UserReport {
    pub(crate) user: String,
    pub(crate) connections: u64,
    pub(crate) documents: u64,
    pub(crate) stored_bytes: u64,
    pub(crate) buffer_bytes: u64,
}

fn buffer_bytes(subject: &Subject) -> u64 {
    subject.pools.message_bytes() + subject.pools.bytes(Pool::Subscriptions)
}

/// Returns the names with the greatest weights.
fn heaviest(weights: &mut dyn Iterator<Item = (u64, &String)>) -> Vec<String> {
    let mut top = BTreeSet::new();
    for weighed in weights {
        top.insert(weighed);
        if top.len() > HEAVIEST {
            top.pop_first();
        }
    }
    top.into_iter().map(|(_, name)| name.clone()).collect()
}

impl Node {
    /// Returns the number of clients from which devices are refused.
    pub(crate) fn max_clients_for_devices(&self) -> u64 {
        let all = self.config.max_clients.get().min(file_limit::for_clients());
        all - BACKEND_CONNECTIONS.min(all / 10)
    }

    /// Returns the limit on a device's message, without its handle.
    pub(crate) fn max_device_message_bytes(&self) -> u64 {
        self.config.max_document_bytes.get().max(MIN_MESSAGE_BYTES)
    }

    /// Returns the quota for each [`Pool`] of a subject.
    pub(crate) fn buffer_quota(&self) -> u64 {
        let configured = match (self.config.sync_user_buffer_bytes.get(), self.config.clients_limit_bytes()) {
            (0, 0) => DEFAULT_BUFFER_BYTES,
            (0, all) => all / (2 * SHARE),
            (bytes, _) => bytes,
        };
        configured.max(2 * self.max_device_message_bytes())
    }

    /// Registers the connection of a device, or returns why its subject may not have another.
    pub(crate) fn admit_device(&self, subject: Option<&str>) -> Result<Arc<DeviceConnection>, String> {
        let quota = match self.config.sync_user_connections.get() {
            0 => DEFAULT_CONNECTIONS.min(self.max_clients_for_devices().div_ceil(SHARE)),
            connections => connections,
        };
        let max_requests = (self.buffer_quota() / self.max_device_message_bytes()) as usize;
        let Some(connection) = self.sync.connections.enter(subject, quota, max_requests) else {
            self.sync.devices.over_quota.fetch_add(1, Relaxed);
            return Err(format!("this user has reached the quota of {quota} connections (sync-user-connections)"));
        };
        if let Some(name) = subject
            && connection.subject.connections.load(Relaxed) == 1
        {
            self.send_usage_news(UsageNews::Ask(name.to_owned()));
        }
        Ok(connection)
    }

    /// Evicts connections while a subject's uploads exceed its quota, or the messages of all devices `maxmemory-clients`.
    pub(crate) fn limit_device_buffers(&self, subject: &Subject) {
        let devices = &self.sync.connections;
        // A whole message is held twice for a moment: in the socket's buffer, and for its document.
        let quota = self.buffer_quota() + MIN_MESSAGE_BYTES;
        let own_uploads =
            |of: &Subject, pools: &Pools| if std::ptr::eq(of, subject) { pools.bytes(Pool::Uploads) } else { 0 };
        while subject.pools.bytes(Pool::Uploads) > quota && devices.evict_if_over(quota, &own_uploads) {
            self.sync.devices.over_quota.fetch_add(1, Relaxed);
        }
        // One subject within its quotas always fits.
        let limit = match self.config.clients_limit_bytes() {
            0 => u64::MAX,
            bytes => bytes.max(3 * quota),
        };
        while devices.pools.message_bytes() > limit && devices.evict_if_over(limit, &|_, pools| pools.message_bytes()) {
            self.sync.devices.over_quota.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn storage_quota(&self) -> Usage {
        let bytes = match self.config.sync_user_bytes.get() {
            0 => DEFAULT_STORED_BYTES.min(self.data_limit().unwrap_or(u64::MAX) / SHARE),
            bytes => bytes,
        };
        Usage { documents: self.config.sync_user_documents.get(), bytes }
    }

    /// Estimates what the deletion of a key leaves in change feeds. It counts as stored until it is trimmed.
    pub(crate) fn deletion_bytes(&self, key: &[u8]) -> u64 {
        self.feeds.known.borrow().covering(key).count() as u64 * document::overhead_bytes(key, 0)
    }

    /// Has every node measure a subject's documents again. A node does not see the backend delete or shrink them.
    pub(crate) fn recount(&self, name: &str) {
        if self.sync.recounts.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned()) {
            self.send_usage_news(UsageNews::Recount(name.to_owned()));
        }
    }

    pub(crate) fn send_usage_news(&self, news: UsageNews) {
        let frame = PeerFrame::Usage(news);
        for peer in self.view().alive.iter().filter(|peer| **peer != self.id) {
            self.peers.send(*peer, &frame);
        }
    }

    pub(crate) fn handle_usage_news(&self, from: NodeId, news: UsageNews) {
        let answer = |name: String| {
            let total = self.sync.uploads.total(&name);
            self.peers.send(from, &PeerFrame::Usage(UsageNews::Totals(vec![(name, total)])));
        };
        match news {
            UsageNews::Ask(name) => answer(name),
            UsageNews::Recount(name) => {
                if self.options.sync.sync_keys.is_some() {
                    self.sync.recounts.lock().unwrap_or_else(PoisonError::into_inner).insert(name.clone());
                }
                // An earlier total may have been lost.
                answer(name);
            }
            UsageNews::Totals(totals) => {
                for (name, total) in totals {
                    if let Some(subject) = self.sync.connections.subject(&name) {
                        subject.elsewhere.lock().unwrap_or_else(PoisonError::into_inner).insert(from, total);
                    }
                }
            }
        }
    }

    /// Returns the subjects that use the most of any quota on this node, by their stored bytes.
    pub(crate) fn heaviest_users(&self) -> Vec<UserReport> {
        let subjects = self.sync.connections.subjects();
        let connected = || subjects.iter().filter_map(|subject| Some((subject, subject.name.as_ref()?)));
        let mut names = heaviest(&mut connected().map(|(subject, name)| (subject.connections.load(Relaxed), name)));
        names.extend(heaviest(&mut connected().map(|(subject, name)| (buffer_bytes(subject), name))));
        self.sync.uploads.with_totals(|totals| {
            names.extend(heaviest(&mut totals.iter().map(|(name, total)| (total.bytes, name))));
            names.extend(heaviest(&mut totals.iter().map(|(name, total)| (total.documents, name))));
        });
        cold::sort(&mut names);
        names.dedup();
        let mut reports: Vec<UserReport> = names.into_iter().map(|name| self.user_report(name)).collect();
        cold::sort_by(&mut reports, &|one, other| other.stored_bytes.cmp(&one.stored_bytes));
        reports
    }

    fn user_report(&self, user: String) -> UserReport {
        let stored = self.sync.uploads.total(&user);
        let subject = self.sync.connections.subject(&user);
        UserReport {
            user,
            connections: subject.as_ref().map_or(0, |subject| subject.connections.load(Relaxed)),
            documents: stored.documents,
            stored_bytes: stored.bytes,
            buffer_bytes: subject.as_deref().map_or(0, buffer_bytes),
        }
    }
}
