//! The quotas of each token subject. Connections and buffers count on each node, and stored data in the whole cluster.

pub(crate) mod task;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use replica::NodeId;
use serde::Serialize;

use crate::base::cold;
use crate::base::os::file_limit;
use crate::cluster::peer::PeerFrame;
use crate::cluster::peer::news::{Usage, UsageNews};
use crate::documents::devices::{DeviceConnection, Pool, Pools, Subject};
use crate::pipeline::Host;
use crate::types::document;
use crate::{documents, feeds};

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

/// Returns the number of clients from which devices are refused.
pub(crate) fn max_clients_for_devices(node: &Host) -> u64 {
    let all = node.config.max_clients.get().min(file_limit::for_clients());
    all - BACKEND_CONNECTIONS.min(all / 10)
}

/// Returns the limit on a device's message, without its handle.
pub(crate) fn max_device_message_bytes(node: &Host) -> u64 {
    node.config.max_document_bytes.get().max(MIN_MESSAGE_BYTES)
}

/// Returns the quota for each [`Pool`] of a subject.
pub(crate) fn buffer_quota(node: &Host) -> u64 {
    let configured = match (node.config.sync_user_buffer_bytes.get(), node.config.clients_limit_bytes()) {
        (0, 0) => DEFAULT_BUFFER_BYTES,
        (0, all) => all / (2 * SHARE),
        (bytes, _) => bytes,
    };
    configured.max(2 * max_device_message_bytes(node))
}

/// Registers the connection of a device, or returns why its subject may not have another.
pub(crate) fn admit_device(node: &Host, subject: Option<&str>) -> Result<Arc<DeviceConnection>, String> {
    let quota = match node.config.sync_user_connections.get() {
        0 => DEFAULT_CONNECTIONS.min(max_clients_for_devices(node).div_ceil(SHARE)),
        connections => connections,
    };
    let max_requests = (buffer_quota(node) / max_device_message_bytes(node)) as usize;
    let Some(connection) = documents::state(node).connections.enter(subject, quota, max_requests) else {
        documents::state(node).devices.over_quota.fetch_add(1, Relaxed);
        return Err(format!("this user has reached the quota of {quota} connections (sync-user-connections)"));
    };
    if let Some(name) = subject
        && connection.subject.connections.load(Relaxed) == 1
    {
        send_usage_news(node, UsageNews::Ask(name.to_owned()));
    }
    Ok(connection)
}

/// Evicts connections while a subject's uploads exceed its quota, or the messages of all devices `maxmemory-clients`.
pub(crate) fn limit_device_buffers(node: &Host, subject: &Subject) {
    let devices = &documents::state(node).connections;
    // A whole message is held twice for a moment: in the socket's buffer, and for its document.
    let quota = buffer_quota(node) + MIN_MESSAGE_BYTES;
    let own_uploads =
        |of: &Subject, pools: &Pools| if std::ptr::eq(of, subject) { pools.bytes(Pool::Uploads) } else { 0 };
    while subject.pools.bytes(Pool::Uploads) > quota && devices.evict_if_over(quota, &own_uploads) {
        documents::state(node).devices.over_quota.fetch_add(1, Relaxed);
    }
    // One subject within its quotas always fits.
    let limit = match node.config.clients_limit_bytes() {
        0 => u64::MAX,
        bytes => bytes.max(3 * quota),
    };
    while devices.pools.message_bytes() > limit && devices.evict_if_over(limit, &|_, pools| pools.message_bytes()) {
        documents::state(node).devices.over_quota.fetch_add(1, Relaxed);
    }
}

pub(crate) fn storage_quota(node: &Host) -> Usage {
    let bytes = match node.config.sync_user_bytes.get() {
        0 => DEFAULT_STORED_BYTES.min(node.data_limit().unwrap_or(u64::MAX) / SHARE),
        bytes => bytes,
    };
    Usage { documents: node.config.sync_user_documents.get(), bytes }
}

/// Estimates what the deletion of a key leaves in change feeds. It counts as stored until it is trimmed.
pub(crate) fn deletion_bytes(node: &Host, key: &[u8]) -> u64 {
    feeds::state(node).known.borrow().covering(key).count() as u64 * document::overhead_bytes(key, 0)
}

/// Has every node measure a subject's documents again. A node does not see the backend delete or shrink them.
pub(crate) fn recount(node: &Host, name: &str) {
    if documents::state(node).recounts.lock().insert(name.to_owned()) {
        send_usage_news(node, UsageNews::Recount(name.to_owned()));
    }
}

pub(crate) fn send_usage_news(node: &Host, news: UsageNews) {
    let frame = PeerFrame::Usage(news);
    for peer in node.view().alive.iter().filter(|peer| **peer != node.id) {
        node.peers.send(*peer, &frame);
    }
}

pub(crate) fn handle_usage_news(node: &Host, from: NodeId, news: UsageNews) {
    let answer = |name: String| {
        let total = documents::state(node).uploads.total(&name);
        node.peers.send(from, &PeerFrame::Usage(UsageNews::Totals(vec![(name, total)])));
    };
    match news {
        UsageNews::Ask(name) => answer(name),
        UsageNews::Recount(name) => {
            if node.options.sync.sync_keys.is_some() {
                documents::state(node).recounts.lock().insert(name.clone());
            }
            // An earlier total may have been lost.
            answer(name);
        }
        UsageNews::Totals(totals) => {
            for (name, total) in totals {
                if let Some(subject) = documents::state(node).connections.subject(&name) {
                    subject.elsewhere.lock().insert(from, total);
                }
            }
        }
    }
}

/// Returns the subjects that use the most of any quota on this node, by their stored bytes.
pub(crate) fn heaviest_users(node: &Host) -> Vec<UserReport> {
    let subjects = documents::state(node).connections.subjects();
    let connected = || subjects.iter().filter_map(|subject| Some((subject, subject.name.as_ref()?)));
    let mut names = heaviest(&mut connected().map(|(subject, name)| (subject.connections.load(Relaxed), name)));
    names.extend(heaviest(&mut connected().map(|(subject, name)| (buffer_bytes(subject), name))));
    documents::state(node).uploads.with_totals(|totals| {
        names.extend(heaviest(&mut totals.iter().map(|(name, total)| (total.bytes, name))));
        names.extend(heaviest(&mut totals.iter().map(|(name, total)| (total.documents, name))));
    });
    cold::sort(&mut names);
    names.dedup();
    let mut reports: Vec<UserReport> = names.into_iter().map(|name| user_report(node, name)).collect();
    cold::sort_by(&mut reports, &|one, other| other.stored_bytes.cmp(&one.stored_bytes));
    reports
}

fn user_report(node: &Host, user: String) -> UserReport {
    let stored = documents::state(node).uploads.total(&user);
    let subject = documents::state(node).connections.subject(&user);
    UserReport {
        user,
        connections: subject.as_ref().map_or(0, |subject| subject.connections.load(Relaxed)),
        documents: stored.documents,
        stored_bytes: stored.bytes,
        buffer_bytes: subject.as_deref().map_or(0, buffer_bytes),
    }
}
