//! The state of a client connection: its user, options, subscriptions and transaction.

pub(crate) mod clock;
mod portable;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use replica::{ByteString, Context, Dot, Locality, Namespace, PartitionId, QuorumKind, Receipt};
use tokio::time::Instant;

use crate::access::User;
use crate::base::resp::{Protocol, Reply};
use crate::base::telemetry::latency::Family;
use crate::cluster::peer::news::Topic;
use crate::cluster::quorums::Quorums;
use crate::pipeline::Host;
use crate::pipeline::clients::inbox::{CHANNEL, Delivery, Messages, Subscriber};
use crate::pipeline::clients::{Client, Login};
use crate::pipeline::direct::Direct;
use crate::pipeline::session::clock::Seen;
use crate::pipeline::step::Step;

pub(crate) use portable::PortableSession;

/// The state of one connection.
pub struct Session {
    /// The client id, unique within this process.
    pub id: u64,
    /// The state that other connections can see, as in `CLIENT LIST`.
    pub client: Arc<Client>,
    /// The start time of the current command.
    pub now: Instant,
    /// The user whose permissions apply.
    pub user: Arc<User>,
    /// Whether the client has authenticated, or does not need to.
    pub is_authenticated: bool,
    /// The protocol version: RESP2 until `HELLO` changes it.
    pub protocol: Protocol,
    /// The quorums that the client has chosen.
    pub quorums: Quorums,
    /// Collects the owners that scan partitions for the current command, if it asked for a receipt.
    pub coverage: Option<Coverage>,
    /// The subscribed channels and patterns.
    pub follows: BTreeMap<Topic, BTreeSet<Vec<u8>>>,
    /// The memory that the subscriptions' names take.
    pub follows_bytes: usize,
    /// The handle that delivers messages to this connection.
    pub subscriber: Subscriber,
    /// The causal clock, if `DOT.SESSION` is on.
    pub seen: Option<Seen>,
    /// The last write, for `WAIT` and `DOT.MODE`.
    pub last_write: LastWrite,
    /// The commands queued since `MULTI`.
    pub transaction: Option<Transaction>,
    /// The watched keys.
    pub watched: Rc<Watched>,
    /// The `DOT.MODE`.
    pub mode: Mode,
    /// Whether the client has sent `MONITOR`.
    pub monitors: bool,
    /// The `CLIENT TRACKING` options, if tracking is on.
    pub tracking: Option<Choice>,
    /// Whether the connection closes after the current reply.
    pub closing: bool,
    /// The latency group of the last command.
    pub family: Family,
    /// The `CLIENT REPLY` mode.
    pub replies: Replies,
    /// The selected database.
    pub(crate) database: Namespace,
    /// Whether its commands count as uses of their keys: `CLIENT NO-TOUCH` is off.
    pub(crate) touches_keys: bool,
    /// Whether the node itself uses it, to load or save its RDB file.
    pub(crate) is_for_rdb_file: bool,
    /// The options with which its reads show all that its `WATCH` has seen, if that was a decision.
    pub(crate) reads_after_watch: Option<(Option<QuorumKind>, Locality)>,
    /// Whether the current command's key was empty when the command had its turn behind the blocked clients.
    pub(crate) has_found_key_empty: bool,
    /// Whether it is that of a command inside a call.
    pub(crate) is_in_call: bool,
    /// Whether the current command must read its keys at once. In a transaction on several slots, later commands overtake a second round.
    pub(crate) reads_in_one_round: bool,
    pub(crate) pipelining: Pipelining,
    /// The current command's messages, which the connection sends once it and all earlier commands have ended.
    pub(crate) publication: Option<Publish>,
    /// Whether its subscriptions have changed, and the other nodes must know that before it does.
    pub(crate) has_new_subscriptions: bool,
    /// Its `DOT.SNAPSHOT`, whose type only `backup` knows.
    pub(crate) snapshot: Option<Rc<dyn std::any::Any>>,
    /// The number of the current command in the command statistics.
    pub(crate) stats_index: Option<u16>,
    /// The rest of the current command. The caller must run it when the command's step has its reply.
    pub(crate) continuation: Option<Continuation>,
    /// Executes its commands directly, where that is possible.
    pub(crate) direct: Option<Rc<Direct>>,
    /// How long the current command has waited and is expected to take, until that is deducted from its timeout.
    pub(crate) delay: Option<(Duration, Duration)>,
}

/// The part of a command that needs the session again, given the reply so far.
pub(crate) type Continuation = Box<dyn FnOnce(Reply, &mut Session, &Arc<Host>) -> Step>;

/// The choices of a connection that each of its requests carries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scope {
    pub(crate) quorums: Quorums,
    pub(crate) database: Namespace,
    pub(crate) author: replica::Author,
}

/// The owners that scanned partitions for one command: a single receipt for all the partitions.
pub(crate) type Coverage = Rc<RefCell<Receipt>>;

/// The `CLIENT REPLY` mode: the commands of a connection that get a reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replies {
    /// Reply to every command.
    #[default]
    On,
    /// Send no replies.
    Off,
    /// Skip the reply to the next command.
    SkipNext,
    /// Skip the reply to the current command.
    SkipThis,
}

impl Replies {
    /// Advances the mode at the start of a command.
    pub(crate) fn begin(&mut self) {
        if *self == Replies::SkipNext {
            *self = Replies::SkipThis;
        }
    }

    /// Advances the mode after a command, which may have changed it. Returns whether to send the reply.
    pub(crate) fn end(&mut self) -> bool {
        let should_reply = *self == Replies::On;
        if *self == Replies::SkipThis {
            *self = Replies::On;
        }
        should_reply
    }
}

/// The events of a connection's last write. Commands in flight share it.
#[derive(Clone, Debug, Default)]
pub struct LastWrite(Rc<RefCell<(Vec<Events>, Option<LastEvent>)>>);

/// The last event of a write, and its partition.
pub(crate) type LastEvent = (PartitionId, Dot);

/// A key, and the events that a write made on it.
pub(crate) type Events = (Vec<u8>, Context);

impl LastWrite {
    /// Records an acknowledged write, unless it made no events.
    pub fn note(&self, events: impl IntoIterator<Item = Events>) {
        let mut events = events.into_iter().filter(|(_, own)| !own.is_empty()).peekable();
        if events.peek().is_some() {
            let (last, direct) = &mut *self.0.borrow_mut();
            *direct = None;
            last.clear();
            // Reuse a small allocation, but release a large one.
            last.shrink_to(4);
            last.extend(events);
        }
    }

    /// Records a write by its last event, unless it made none.
    #[inline]
    pub(crate) fn note_direct(&self, event: Option<LastEvent>) {
        if event.is_some() {
            let (last, direct) = &mut *self.0.borrow_mut();
            last.clear();
            *direct = event;
        }
    }

    /// Returns the events of the last write by key, unless only its last event is known.
    #[must_use]
    pub fn get(&self) -> Vec<Events> {
        self.0.borrow().0.clone()
    }

    /// Returns the last event of the last write, if only that is known.
    pub(crate) fn direct(&self) -> Option<LastEvent> {
        self.0.borrow().1
    }
}

/// The commands queued between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
pub struct Transaction {
    /// The commands, in order.
    pub commands: Vec<Vec<ByteString>>,
    /// The total size of the commands.
    pub bytes: usize,
    /// Whether a command was refused, in which case `EXEC` aborts.
    pub is_broken: bool,
    /// Whether a command changes a user, so that `EXEC` needs the lock on the cluster metadata.
    pub(crate) edits_metadata: bool,
}

/// The [stored names](Namespace::stored) of the keys that a connection watches, with their digests at the time of `WATCH`.
#[derive(Debug, Default)]
pub struct Watched {
    keys: RefCell<BTreeMap<ByteString, u64>>,
    bytes: Cell<usize>,
    has_failed: Cell<bool>,
}

impl Watched {
    /// Returns the keys whose digests have arrived.
    #[must_use]
    pub fn keys(&self) -> Vec<Vec<u8>> {
        self.keys.borrow().keys().map(|key| key.0.clone()).collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.keys.borrow().len()
    }

    /// Returns whether nothing is watched.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.borrow().is_empty() && !self.has_failed.get()
    }

    /// Records a key's digest, or `None` if the key could not be read.
    pub fn answer(&self, key: ByteString, digest: Option<u64>) {
        match digest {
            // The first `WATCH` of a key counts.
            Some(digest) => {
                let bytes = table_entry_bytes(&key.0);
                self.keys.borrow_mut().entry(key).or_insert_with(|| {
                    self.bytes.set(self.bytes.get() + bytes);
                    digest
                });
            }
            None => self.has_failed.set(true),
        }
    }

    /// Takes all keys and digests, once every answer has arrived. Returns `None` if a key could not be read.
    #[must_use]
    pub fn known(&self) -> Option<Vec<(ByteString, u64)>> {
        (!self.has_failed.get()).then(|| self.keys.take().into_iter().collect())
    }
}

/// Estimates the memory that a name takes in a table.
pub(crate) fn table_entry_bytes(name: &[u8]) -> usize {
    name.len() + 64
}

/// The place of a command in its pipeline.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pipelining {
    /// Whether earlier commands are in flight.
    pub(crate) has_earlier: bool,
    /// Whether more input has arrived behind it.
    pub(crate) has_later: bool,
    /// For an `EXEC` in a cluster: whether other commands may be in flight beside it.
    pub(crate) is_concurrent: bool,
}

/// Publishes a command's messages, and completes its reply.
pub(crate) type Publish = Box<dyn FnOnce(Reply, &Arc<Host>) -> Reply>;

impl Session {
    pub(crate) fn new(node: &Arc<Host>, address: String, local_address: String) -> (Self, Messages) {
        let id = node.next_client.fetch_add(1, Ordering::Relaxed);
        let (subscriber, messages) = node.clients.new_inbox(id);
        let client = Arc::new(Client::new(id, address, local_address, subscriber));
        let mut session = Self { user: node.acl.default_user(), ..Self::with(client) };
        session.log_in_if_open(node);
        (session, messages)
    }

    fn log_in_if_open(&mut self, node: &Host) {
        self.is_authenticated = node.acl.is_open();
        let login = Login { at_micros: node.now_micros(), password_hash: String::new() };
        self.client.set_login(self.is_authenticated.then_some(login));
    }

    /// Creates a session without a client, for commands that execute on the coordinator.
    #[must_use]
    pub fn without_connection() -> Self {
        let client = Arc::new(Client::new(0, String::new(), String::new(), Subscriber::new(0).0));
        Self { protocol: Protocol::Resp3, ..Self::with(client) }
    }

    fn with(client: Arc<Client>) -> Self {
        Self {
            id: client.id,
            now: client.since,
            subscriber: client.inbox.clone(),
            client,
            user: User::internal(),
            is_authenticated: true,
            protocol: Protocol::Resp2,
            quorums: Quorums::default(),
            coverage: None,
            follows: BTreeMap::new(),
            follows_bytes: 0,
            seen: None,
            last_write: LastWrite::default(),
            transaction: None,
            watched: Rc::default(),
            mode: Mode::Off,
            monitors: false,
            tracking: None,
            closing: false,
            family: Family::NONE,
            replies: Replies::On,
            database: Namespace::default(),
            touches_keys: true,
            is_for_rdb_file: false,
            reads_after_watch: None,
            has_found_key_empty: false,
            is_in_call: false,
            reads_in_one_round: false,
            pipelining: Pipelining::default(),
            publication: None,
            has_new_subscriptions: false,
            snapshot: None,
            stats_index: None,
            continuation: None,
            direct: None,
            delay: None,
        }
    }

    #[inline]
    pub(crate) fn scope(&self) -> Scope {
        let mut quorums = self.quorums;
        if let Some((kind, locality)) = self.reads_after_watch {
            quorums.kind = kind.or(quorums.kind);
            quorums.locality = Some(locality);
        }
        Scope { quorums, database: self.database, author: self.user.author }
    }

    pub(crate) fn select(&mut self, database: Namespace) {
        self.database = database;
        self.client.note_database(database);
    }

    /// Deducts the time that the current command has waited from the timeout that its client has set.
    pub(crate) fn deduct_delay(&mut self, step: Step) -> Step {
        match self.delay.take() {
            Some((waited, expected)) => step.in_time_left(waited, expected),
            None => step,
        }
    }

    /// Stops watching keys, and returns those that were watched.
    pub(crate) fn unwatch(&mut self) -> Rc<Watched> {
        self.client.note_watched(0);
        self.reads_after_watch = None;
        std::mem::take(&mut self.watched)
    }

    /// Returns the memory held for the transaction, watched keys and subscriptions. Subscriptions count twice, because
    /// the node's pub/sub tables hold them too.
    pub(crate) fn held_bytes(&self) -> usize {
        self.transaction.as_ref().map_or(0, |it| it.bytes) + self.watched.bytes.get() + 2 * self.follows_bytes
    }

    /// Stops queueing commands, and returns the queued ones.
    pub(crate) fn end_transaction(&mut self) -> Option<Transaction> {
        self.client.note_queued(None);
        self.transaction.take()
    }

    /// Restores the initial state, for `RESET`.
    pub(crate) fn reset(&mut self, node: &Host) {
        self.end_transaction();
        self.client.rename("");
        self.client.spare(false);
        self.select(Namespace::default());
        self.unwatch();
        let direct = self.direct.take();
        *self = Self { direct, ..Self::with(Arc::clone(&self.client)) };
        self.log_in_if_open(node);
        self.become_user(node.acl.default_user());
        self.publish_state();
    }

    /// Returns the user, unless that is unrestricted.
    pub(crate) fn restricted_user(&self) -> Option<&Arc<User>> {
        Some(&self.user).filter(|user| !user.is_unrestricted())
    }

    /// Switches the connection to this user.
    pub(crate) fn become_user(&mut self, user: Arc<User>) {
        self.client.belong_to(user.name());
        self.user = user;
    }

    /// Returns whether the session has state that affects its next commands.
    #[must_use]
    pub(crate) fn has_chosen(&self) -> bool {
        self.transaction.is_some()
            || !self.watched.is_empty()
            || self.quorums != Quorums::default()
            || self.seen.is_some()
            || self.database != Namespace::default()
            || self.mode != Mode::Off
    }

    /// Returns whether the session has a client connection. Without one, commands do not block.
    #[must_use]
    pub(crate) fn has_connection(&self) -> bool {
        self.id > 0
    }

    /// Returns the number of subscriptions of one kind.
    #[must_use]
    pub fn following(&self, topic: Topic) -> usize {
        self.follows.get(&topic).map_or(0, BTreeSet::len)
    }

    /// Publishes the protocol version and subscription counts for `CLIENT LIST`.
    pub(crate) fn publish_state(&self) {
        let subscriptions = [Topic::Channel, Topic::Pattern, Topic::Shard].map(|topic| self.following(topic));
        self.client.describe(self.protocol.version(), subscriptions, if self.monitors { "O" } else { "" });
    }

    /// Converts an out-of-band message into a reply in the connection's protocol.
    pub(crate) fn to_reply(&self, delivery: Delivery) -> Option<Reply> {
        match self.protocol {
            Protocol::Resp3 => Some(delivery.into_reply()),
            Protocol::Resp2 => delivery.into_resp2_reply(|| {
                self.follows.get(&Topic::Channel).is_some_and(|channels| channels.contains(CHANNEL))
            }),
        }
    }

    /// Returns whether this is a subscribed RESP2 connection, which accepts only a few commands.
    #[must_use]
    #[inline]
    pub(crate) fn only_subscribes(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.follows.values().any(|names| !names.is_empty())
    }
}

/// The `DOT.MODE` of a connection: how replies about strings expose siblings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Plain replies only.
    #[default]
    Off,
    /// A push frame precedes each reply.
    Push,
    /// An attribute precedes each reply that is not null.
    Attr,
    /// Reading a string that has siblings is an error.
    Strict,
}

impl Mode {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Off => "OFF",
            Self::Push => "PUSH",
            Self::Attr => "ATTR",
            Self::Strict => "STRICT",
        }
    }
}

/// The `CLIENT TRACKING` options of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    pub(crate) mode: TrackingMode,
    pub(crate) prefixes: Vec<Vec<u8>>,
    pub(crate) redirect: u64,
    pub(crate) own: OwnWrites,
    /// Whether `CLIENT CACHING` was sent for the next command.
    pub(crate) has_caching_flag: bool,
}

impl Choice {
    pub(crate) fn tracks_next(&self) -> bool {
        match self.mode {
            TrackingMode::Read => true,
            TrackingMode::OptIn => self.has_caching_flag,
            TrackingMode::OptOut => !self.has_caching_flag,
            TrackingMode::Broadcast => false,
        }
    }
}

/// The keys for which a connection gets invalidation messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TrackingMode {
    /// The keys that it reads.
    Read,
    /// The keys that it reads after `CACHING YES`.
    OptIn,
    /// The keys that it reads, except after `CACHING NO`.
    OptOut,
    /// All keys with its prefixes.
    Broadcast,
}

/// Whether a client is notified of its own writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnWrites {
    Notified,
    /// `NOLOOP`: not of the writes that this node executed.
    NoLoop,
}
