//! The registry of connected clients, for `CLIENT LIST`, `INFO` and `KILL`, and the limit on their total buffer size.

pub(crate) mod admission;
pub(crate) mod blocked;
pub(crate) mod inbox;
pub(crate) mod interests;
pub(crate) mod notifications;
pub(crate) mod watches;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use replica::Namespace;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::access::DEFAULT;
use crate::base::config::OutputLimits;
use crate::base::net::permit::ConnectionPermit;
use crate::pipeline::clients::inbox::{Messages, Subscriber};

/// The state of a connection that other threads can see.
#[derive(Debug)]
pub struct Client {
    /// The client id.
    pub id: u64,
    /// The remote address.
    pub address: String,
    /// The local address.
    pub local_address: String,
    /// The time at which it connected.
    pub since: Instant,
    /// Notified to close the connection.
    pub kill: Arc<Notify>,
    /// The queue for push messages.
    pub inbox: Subscriber,
    state: Mutex<ClientState>,
    is_closed: AtomicBool,
    /// Bytes in its buffers: commands not yet executed, and replies not yet written.
    buffered_bytes: AtomicU64,
    /// Exempts it from eviction.
    is_no_evict: AtomicBool,
    /// It is being evicted, so its buffers no longer count.
    is_evicted: AtomicBool,
    /// The number of commands queued since `MULTI`, or -1 outside a transaction.
    queued_commands: AtomicI64,
    /// Whether its command is blocked.
    is_blocked: AtomicBool,
    /// The seconds since it was last active. It is far below 0 while a command is in flight.
    idle_s: AtomicI64,
    /// The seconds for which its unread output has been above the soft limit.
    behind_s: AtomicU64,
}

/// Marks a client as blocked until dropped.
pub(crate) struct BlockedGuard(Arc<Client>);

impl Drop for BlockedGuard {
    fn drop(&mut self) {
        self.0.is_blocked.store(false, Ordering::Relaxed);
    }
}

/// The credentials with which a client was let in.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    pub(crate) at_micros: u64,
    /// Empty if it needed no password.
    pub(crate) password_hash: String,
}

#[derive(Clone, Debug, Default)]
struct ClientState {
    name: String,
    user: String,
    login: Option<Login>,
    /// While its own command changes users: whether that has revoked it.
    is_revoked_by_itself: Option<bool>,
    command: &'static str,
    /// The start time of the last command, if there was one.
    at: Option<Instant>,
    /// The current subcommand.
    sub: &'static str,
    protocol: i64,
    /// Subscriptions to channels, patterns and shard channels.
    subscriptions: [usize; 3],
    /// Extra flags for `CLIENT LIST`.
    role: &'static str,
    lib_info: [String; 2],
    /// With tracking on, the id of the client that receives its invalidations; 0 is itself.
    redirect: Option<u64>,
    database: Namespace,
    /// The file descriptor of its TCP socket; `None` for a Unix socket.
    socket: Option<i32>,
    /// The bytes of unread input, of room for more, of queued commands and of unsent replies.
    buffers: [usize; 4],
    watched: usize,
    commands: u64,
}

impl Client {
    /// Creates the state of a new connection.
    #[must_use]
    pub fn new(id: u64, address: String, local_address: String, inbox: Subscriber) -> Self {
        let user = DEFAULT.to_owned();
        let state = ClientState { user, command: "NULL", protocol: 2, socket: Some(-1), ..ClientState::default() };
        Self {
            id,
            address,
            local_address,
            since: Instant::now(),
            kill: Arc::clone(&inbox.kill),
            inbox,
            state: Mutex::new(state),
            is_closed: AtomicBool::new(false),
            buffered_bytes: AtomicU64::new(0),
            is_no_evict: AtomicBool::new(false),
            is_evicted: AtomicBool::new(false),
            queued_commands: AtomicI64::new(-1),
            is_blocked: AtomicBool::new(false),
            idle_s: AtomicI64::new(0),
            behind_s: AtomicU64::new(0),
        }
    }

    /// Returns the bytes that count towards `maxmemory-clients`.
    fn held_bytes(&self) -> u64 {
        match self.is_evicted.load(Ordering::Relaxed) {
            true => 0,
            false => self.buffered_bytes.load(Ordering::Relaxed) + self.inbox.queued_bytes(),
        }
    }

    /// Marks the client as blocked until the guard is dropped.
    pub(crate) fn mark_blocked(self: &Arc<Self>) -> BlockedGuard {
        self.is_blocked.store(true, Ordering::Relaxed);
        BlockedGuard(Arc::clone(self))
    }

    /// Records the number of commands queued for `EXEC`; `None` outside a transaction.
    pub(crate) fn note_queued(&self, commands: Option<usize>) {
        self.queued_commands.store(commands.map_or(-1, |commands| commands as i64), Ordering::Relaxed);
    }

    /// Restarts the idle time. It does not run while a command is in flight.
    pub(crate) fn note_activity(&self, is_in_flight: bool) {
        self.idle_s.store(if is_in_flight { i64::MIN } else { 0 }, Ordering::Relaxed);
    }

    pub(crate) fn note_socket(&self, descriptor: Option<i32>) {
        self.with(|state| state.socket = descriptor);
    }

    /// Records the bytes of unread input, of room for more, of queued commands and of unsent replies.
    pub(crate) fn note_buffers(&self, buffers: [usize; 4]) {
        self.with(|state| state.buffers = buffers);
    }

    pub(crate) fn note_watched(&self, keys: usize) {
        self.with(|state| state.watched = keys);
    }

    pub(crate) fn note_database(&self, database: Namespace) {
        self.with(|state| state.database = database);
    }

    /// Returns whether the connection has closed.
    #[must_use]
    pub(crate) fn has_left(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Sets whether the client is exempt from eviction (`CLIENT NO-EVICT`).
    pub fn spare(&self, is_spared: bool) {
        self.is_no_evict.store(is_spared, Ordering::Relaxed);
    }

    fn with<T>(&self, work: impl FnOnce(&mut ClientState) -> T) -> T {
        work(&mut self.state.lock())
    }

    /// Records the start of a command.
    pub fn begin(&self, command: &'static str, at: Instant) {
        self.begin_many(1, command, at);
    }

    /// As [`Client::begin`], for several commands of which this is the last.
    #[inline]
    pub(crate) fn begin_many(&self, commands: usize, command: &'static str, at: Instant) {
        self.with(|state| {
            state.command = command;
            state.at = Some(at);
            state.sub = "";
            state.commands += commands as u64;
        });
    }

    /// Returns the number of commands that it has begun.
    pub(crate) fn commands(&self) -> u64 {
        self.with(|state| state.commands)
    }

    /// Records the current subcommand: a known name, never arbitrary client input.
    pub(crate) fn begin_sub(&self, sub: &'static str) {
        self.with(|state| state.sub = sub);
    }

    /// Sets the client library's name (`place` 0) or version (`place` 1).
    pub(crate) fn set_library(&self, place: usize, value: &str) {
        self.with(|state| value.clone_into(&mut state.lib_info[place]));
    }

    /// Returns whether the name of the client's library begins with this.
    pub(crate) fn has_library(&self, name: &str) -> bool {
        self.with(|state| state.lib_info[0].starts_with(name))
    }

    /// Returns the current or last command.
    #[must_use]
    pub fn command(&self) -> &'static str {
        self.with(|state| state.command)
    }

    /// Sets the client's name.
    pub fn rename(&self, name: &str) {
        self.with(|state| name.clone_into(&mut state.name));
    }

    /// Returns the client's name.
    #[must_use]
    pub fn name(&self) -> String {
        self.with(|state| state.name.clone())
    }

    /// Sets the client's user.
    pub(crate) fn belong_to(&self, user: &str) {
        self.with(|state| user.clone_into(&mut state.user));
    }

    pub(crate) fn set_login(&self, login: Option<Login>) {
        self.with(|state| state.login = login);
    }

    pub(crate) fn login(&self) -> Option<Login> {
        self.with(|state| state.login.clone())
    }

    /// Closes the connection, because its user may no longer have it.
    pub(crate) fn revoke(&self) {
        self.with(|state| match &mut state.is_revoked_by_itself {
            Some(is_revoked) => *is_revoked = true,
            None => self.kill.notify_one(),
        });
    }

    /// Runs this client's change of users, and returns whether that has revoked it. The caller then closes it, after the reply.
    pub(crate) fn change_users<T>(&self, change: impl FnOnce() -> T) -> (T, bool) {
        self.with(|state| state.is_revoked_by_itself = Some(false));
        let outcome = change();
        (outcome, self.with(|state| state.is_revoked_by_itself.take()) == Some(true))
    }

    pub(crate) fn user_name(&self) -> String {
        self.with(|state| state.user.clone())
    }

    /// Returns the time since it connected.
    pub(crate) fn age(&self) -> Duration {
        self.since.elapsed()
    }

    /// Returns whether the client is logged in as this user.
    #[must_use]
    pub(crate) fn belongs_to(&self, user: &str) -> bool {
        self.with(|state| state.user == user)
    }

    /// Records the client that receives its invalidations (0 is itself), or `None` if tracking is off.
    pub(crate) fn track(&self, redirect: Option<u64>) {
        self.with(|state| state.redirect = redirect);
    }

    /// Records the protocol version, the subscription counts and the role flag (`O` for a monitor).
    pub fn describe(&self, protocol: i64, subscriptions: [usize; 3], role: &'static str) {
        self.with(|state| {
            state.protocol = protocol;
            state.subscriptions = subscriptions;
            state.role = role;
        });
    }

    /// Returns whether the client has this type in `CLIENT LIST` and `CLIENT KILL`. No client is a Redis replica.
    #[must_use]
    pub(crate) fn is_of(&self, kind: ClientType) -> bool {
        let is_subscriber = self.with(|state| state.subscriptions.iter().sum::<usize>() > 0);
        match kind {
            ClientType::Normal => !is_subscriber,
            ClientType::Pubsub => is_subscriber,
            ClientType::Replica => false,
        }
    }

    /// A line of CLIENT LIST.
    #[must_use]
    pub fn line(&self) -> String {
        let state = self.with(|state| state.clone());
        let ClientState { name, user, sub, protocol, subscriptions, redirect, database, watched, commands, .. } = state;
        let [library, version] = state.lib_info;
        let [unread, room, queued, unsent] = state.buffers;
        let (descriptor, unix) = state.socket.map_or((-1, "U"), |descriptor| (descriptor, ""));
        let [channels, patterns, shards] = subscriptions;
        let age = self.since.elapsed().as_secs();
        let idle = state.at.unwrap_or(self.since).elapsed().as_secs();
        let pubsub = if subscriptions.iter().sum::<usize>() > 0 { "P" } else { "" };
        let tracks = if redirect.is_some() { "t" } else { "" };
        let no_evict = if self.is_no_evict.load(Ordering::Relaxed) { "e" } else { "" };
        let multi = self.queued_commands.load(Ordering::Relaxed);
        let in_multi = if multi >= 0 { "x" } else { "" };
        let blocked = if self.is_blocked.load(Ordering::Relaxed) { "b" } else { "" };
        let flags = [state.role, pubsub, in_multi, blocked, tracks, unix, no_evict].concat();
        let flags = if flags.is_empty() { "N" } else { &flags };
        let omem = unsent as u64 + self.inbox.queued_bytes();
        let redirect = redirect.map_or(-1, |id| id as i64);
        let sub = if sub.is_empty() { String::new() } else { format!("|{}", sub.to_ascii_lowercase()) };
        format!(
            "id={} addr={} laddr={} fd={descriptor} name={name} age={age} idle={idle} flags={flags} db={database} sub={channels} \
             psub={patterns} ssub={shards} multi={multi} watch={watched} qbuf={unread} qbuf-free={room} argv-mem=0 \
             multi-mem={queued} rbs=0 rbp=0 obl=0 oll=0 omem={omem} tot-mem={} events=r cmd={}{sub} user={user} \
             redir={redirect} resp={protocol} lib-name={library} lib-ver={version} tot-cmds={commands}",
            self.id,
            self.address,
            self.local_address,
            self.buffered_bytes.load(Ordering::Relaxed),
            state.command.to_ascii_lowercase()
        )
    }
}

/// The `TYPE` filter of `CLIENT LIST` and `CLIENT KILL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientType {
    /// A client without subscriptions.
    Normal,
    /// A subscriber.
    Pubsub,
    /// A Redis master or replica.
    Replica,
}

impl ClientType {
    /// Parses a type name.
    #[must_use]
    pub(crate) fn parse(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "normal" => Some(Self::Normal),
            "pubsub" => Some(Self::Pubsub),
            "master" | "replica" | "slave" => Some(Self::Replica),
            _ => None,
        }
    }
}

/// All clients connected to this node.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    all: Mutex<BTreeMap<u64, Arc<Client>>>,
    buffered_bytes: AtomicU64,
    permits: Arc<AtomicU64>,
    output_limits: Mutex<OutputLimits>,
    /// The hard limit of the class `pubsub`, which every push queue checks.
    max_backlog_bytes: Arc<AtomicU64>,
}

impl Clients {
    /// Takes a slot for a new connection, unless `max` are in use. Counting at accept time keeps a burst of
    /// connections from passing the limit together.
    pub(crate) fn try_permit(&self, max: u64) -> Option<ConnectionPermit> {
        let before = self.permits.fetch_add(1, Ordering::Relaxed);
        let permit = ConnectionPermit(Arc::clone(&self.permits));
        (before < max).then_some(permit)
    }

    fn with<T>(&self, work: impl FnOnce(&mut BTreeMap<u64, Arc<Client>>) -> T) -> T {
        work(&mut self.all.lock())
    }

    /// Registers a client.
    pub(crate) fn enter(&self, client: &Arc<Client>) {
        self.with(|all| drop(all.insert(client.id, Arc::clone(client))));
    }

    /// Unregisters a client.
    pub(crate) fn leave(&self, id: u64) {
        if let Some(client) = self.with(|all| all.remove(&id)) {
            client.is_closed.store(true, Ordering::Relaxed);
            self.set_buffered(&client, 0);
        }
    }

    fn set_buffered(&self, client: &Client, bytes: u64) {
        let before = client.buffered_bytes.swap(bytes, Ordering::Relaxed);
        self.buffered_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Records a client's buffer size. If the total exceeds the limit (0 is none), evicts the largest client. Returns
    /// whether it did.
    pub(crate) fn note_buffered(&self, client: &Client, bytes: u64, limit_bytes: u64) -> bool {
        self.set_buffered(client, bytes);
        self.buffered_bytes() > limit_bytes && self.evict_if_over(limit_bytes)
    }

    /// Evicts the largest client if all buffers, including pub/sub backlogs, exceed the limit. Also runs every second.
    pub(crate) fn evict_if_over(&self, limit_bytes: u64) -> bool {
        if limit_bytes == 0 {
            return false;
        }
        let each = self.all().into_iter().map(|client| (client.held_bytes(), client)).collect::<Vec<_>>();
        let all_bytes = each.iter().map(|(bytes, _)| bytes).sum::<u64>();
        let victims = each.iter().filter(|(bytes, client)| *bytes > 0 && !client.is_no_evict.load(Ordering::Relaxed));
        let victim = victims.max_by_key(|(bytes, _)| *bytes).filter(|_| all_bytes > limit_bytes);
        let Some((own_bytes, largest)) = victim else { return false };
        tracing::warn!(
            "evicting client {} at {}: it holds {own_bytes} of the {all_bytes} bytes in client buffers (maxmemory-clients)",
            largest.id,
            largest.address,
        );
        // Stop counting it at once, so that no other client is evicted for its memory.
        self.set_buffered(largest, 0);
        largest.is_evicted.store(true, Ordering::Relaxed);
        largest.kill.notify_one();
        true
    }

    /// Disconnects the clients that have been idle for more than this many seconds, except subscribers and monitors; with 0,
    /// none. Call it once a second.
    pub(crate) fn close_idle(&self, limit_s: u64) {
        for client in if limit_s > 0 { self.all() } else { Vec::new() } {
            let is_idle =
                u64::try_from(client.idle_s.fetch_add(1, Ordering::Relaxed)).is_ok_and(|idle_s| idle_s >= limit_s);
            if is_idle && client.with(|state| state.subscriptions == [0; 3] && state.role.is_empty()) {
                client.kill.notify_one();
            }
        }
    }

    pub(crate) fn output_limits(&self) -> OutputLimits {
        *self.output_limits.lock()
    }

    pub(crate) fn set_output_limits(&self, limits: OutputLimits) {
        *self.output_limits.lock() = limits;
        self.max_backlog_bytes.store(limits.pubsub().hard_bytes, Ordering::Relaxed);
    }

    /// Creates the push queue of a client.
    pub(crate) fn new_inbox(&self, id: u64) -> (Subscriber, Messages) {
        Subscriber::with_limit(id, Arc::clone(&self.max_backlog_bytes))
    }

    /// Disconnects the clients whose unread output is over their limit. Call it once a second.
    pub(crate) fn close_slow_readers(&self) {
        let limits = self.output_limits();
        for client in self.all() {
            let limit = if client.is_of(ClientType::Pubsub) { limits.pubsub() } else { limits.normal() };
            let bytes = client.with(|state| state.buffers[3] as u64) + client.inbox.queued_bytes();
            let is_over = |limit_bytes: u64| limit_bytes > 0 && bytes > limit_bytes;
            if !is_over(limit.soft_bytes) {
                client.behind_s.store(0, Ordering::Relaxed);
            }
            let has_lagged =
                is_over(limit.soft_bytes) && client.behind_s.fetch_add(1, Ordering::Relaxed) >= limit.soft_s;
            if has_lagged || is_over(limit.hard_bytes) {
                client.inbox.overflow();
            }
        }
    }

    /// Returns the total size of client buffers.
    #[must_use]
    pub(crate) fn buffered_bytes(&self) -> u64 {
        self.buffered_bytes.load(Ordering::Relaxed)
    }

    /// Returns the client with this id.
    #[must_use]
    pub(crate) fn find(&self, id: u64) -> Option<Arc<Client>> {
        self.with(|all| all.get(&id).cloned())
    }

    /// Returns all clients, oldest first.
    #[must_use]
    pub(crate) fn all(&self) -> Vec<Arc<Client>> {
        self.with(|all| all.values().cloned().collect())
    }

    /// Returns the number of clients.
    #[must_use]
    pub(crate) fn count(&self) -> usize {
        self.with(|all| all.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::peer::news::Topic;
    use crate::pubsub::channels::PubSub;

    /// Evicting a client with empty buffers frees nothing, even if the largest is exempt.
    #[test]
    fn eviction_picks_the_largest_client_but_skips_no_evict_and_empty_ones() {
        let clients = Clients::default();
        let enter = |id| {
            let client = Arc::new(Client::new(id, String::new(), String::new(), Subscriber::new(id).0));
            clients.enter(&client);
            client
        };
        let [spared, idle, busy] = [1, 2, 3].map(enter);
        spared.spare(true);
        assert!(!clients.note_buffered(&spared, 100, 50));
        assert!(!clients.note_buffered(&idle, 0, 50));
        assert!(clients.note_buffered(&busy, 10, 50));
        assert_eq!(clients.buffered_bytes(), 100, "who goes is not blamed twice");
        clients.leave(spared.id);
        let next = enter(4);
        assert!(!clients.note_buffered(&next, 1_000, 0), "there is no limit");
        assert!(!clients.note_buffered(&next, 50, 50) && clients.note_buffered(&next, 51, 50));
    }

    /// The backlog of a subscriber that does not read counts against `maxmemory-clients`.
    #[test]
    fn pubsub_backlog_counts_towards_maxmemory_clients() {
        let clients = Clients::default();
        let pubsub = PubSub::default();
        let subscribers = [1, 2].map(|id| {
            let (inbox, messages) = Subscriber::new(id);
            pubsub.subscribe(Topic::Channel, b"news", &inbox);
            let client = Arc::new(Client::new(id, String::new(), String::new(), inbox));
            clients.enter(&client);
            (client, messages)
        });
        pubsub.publish(Topic::Channel, b"news", &[0; 1_000]);
        assert!(!clients.evict_if_over(10_000) && !clients.evict_if_over(0));
        assert!(clients.evict_if_over(1_500), "one of them goes");
        assert!(!clients.evict_if_over(1_500), "which will do");
        drop(subscribers);
    }
}
