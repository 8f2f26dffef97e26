//! What a connection has said of itself, and chosen.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use replica::{ByteString, Context, Receipt};

use crate::acl::User;
use crate::clients::Client;
use crate::clients::pubsub::{self, Delivery, Messages, Subscriber, Topic};
use crate::clients::tracking::Own;
use crate::keyspace::quorums::Quorums;
use crate::node::Node;
use crate::request::session_clock::Seen;
use crate::resp::{Protocol, Reply};
use crate::telemetry::latency::Family;

/// The state of one connection.
pub struct Session {
    /// Its number, unique in this run of the node.
    pub id: u64,
    /// What others may know of it.
    pub client: Arc<Client>,
    /// When its command has begun.
    pub now: Instant,
    /// Whose it is: what it may do.
    pub user: Arc<User>,
    /// Has it said who it is, where that is asked for?
    pub is_authenticated: bool,
    /// RESP2 until HELLO says otherwise.
    pub protocol: Protocol,
    /// How many must take part in its requests, as far as it has chosen.
    pub quorums: Quorums,
    /// Where its command notes who has looked through partitions for it, if a receipt is asked for.
    pub coverage: Option<Coverage>,
    /// Its channels and patterns.
    pub follows: BTreeMap<Topic, BTreeSet<Vec<u8>>>,
    /// What their names take.
    pub follows_bytes: usize,
    /// Where its messages go.
    pub subscriber: Subscriber,
    /// What it has seen, if it keeps to it.
    pub seen: Option<Seen>,
    /// What it has written last.
    pub last_write: LastWrite,
    /// The commands it has gathered since MULTI.
    pub transaction: Option<Transaction>,
    /// The keys it watches.
    pub watched: Rc<Watched>,
    /// What it is shown of concurrency beside plain replies.
    pub mode: Mode,
    /// Is it shown every command?
    pub monitors: bool,
    /// Is it told what of its reads is void?
    pub tracking: Option<Choice>,
    /// It has said goodbye.
    pub closing: bool,
    /// What kind of command was its last.
    pub family: Family,
    /// Which of its commands are answered.
    pub replies: Replies,
}

/// The owners that have looked through partitions for one command: one receipt, however many partitions there were.
pub type Coverage = Rc<RefCell<Receipt>>;

/// Which commands of a connection are answered (CLIENT REPLY).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replies {
    /// All.
    #[default]
    On,
    /// None.
    Off,
    /// All but the next.
    SkipNext,
    /// All but the one that is carried out.
    SkipThis,
}

impl Replies {
    /// A command begins: perhaps the one that is not answered.
    pub(crate) fn begin(&mut self) {
        if *self == Replies::SkipNext {
            *self = Replies::SkipThis;
        }
    }

    /// It was carried out, and has perhaps changed this: is it answered?
    pub(crate) fn end(&mut self) -> bool {
        let is_heard = *self == Replies::On;
        if *self == Replies::SkipThis {
            *self = Replies::On;
        }
        is_heard
    }
}

/// The keys and events of a connection's last write: shared with whatever still waits for its answer.
#[derive(Clone, Debug, Default)]
pub struct LastWrite(Rc<RefCell<Vec<Events>>>);

/// A key, and events on it.
pub type Events = (Vec<u8>, Context);

impl LastWrite {
    /// A write has been answered.
    pub fn note(&self, events: impl IntoIterator<Item = Events>) {
        let mut events = events.into_iter().filter(|(_, own)| !own.is_empty()).peekable();
        if events.peek().is_some() {
            let mut last = self.0.borrow_mut();
            last.clear();
            // Room for a few keys is used again; that for a million is not kept.
            last.shrink_to(4);
            last.extend(events);
        }
    }

    /// The last one, by keys.
    #[must_use]
    pub fn get(&self) -> Vec<Events> {
        self.0.borrow().clone()
    }
}

/// The commands of a transaction, until EXEC.
#[derive(Debug, Default)]
pub struct Transaction {
    /// In their order.
    pub commands: Vec<Vec<ByteString>>,
    /// How large they are together.
    pub bytes: usize,
    /// One of them was refused: EXEC will refuse them all.
    pub is_broken: bool,
}

/// Keys that a connection watches, with what they were then.
#[derive(Debug, Default)]
pub struct Watched {
    keys: RefCell<BTreeMap<ByteString, u64>>,
    bytes: Cell<usize>,
    failed: Cell<bool>,
}

impl Watched {
    /// The keys, as far as they are known.
    #[must_use]
    pub fn keys(&self) -> Vec<Vec<u8>> {
        self.keys.borrow().keys().map(|key| key.0.clone()).collect()
    }

    /// Is nothing watched?
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.borrow().is_empty() && !self.failed.get()
    }

    /// What it is; nothing if it could not be told.
    pub fn answer(&self, key: ByteString, digest: Option<u64>) {
        match digest {
            // What it was first is what counts.
            Some(digest) => {
                let bytes = kept_bytes(&key.0);
                self.keys.borrow_mut().entry(key).or_insert_with(|| {
                    self.bytes.set(self.bytes.get() + bytes);
                    digest
                });
            }
            None => self.failed.set(true),
        }
    }

    /// Everything that is watched, once all answers have come; nothing if some key could not be read.
    #[must_use]
    pub fn known(&self) -> Option<Vec<(ByteString, u64)>> {
        (!self.failed.get()).then(|| self.keys.take().into_iter().collect())
    }
}

/// About what it takes to keep a name in a table.
pub(crate) fn kept_bytes(name: &[u8]) -> usize {
    name.len() + 64
}

impl Session {
    pub(crate) fn new(node: &Arc<Node>, address: String, local_address: String) -> (Self, Messages) {
        let id = node.next_client.fetch_add(1, Ordering::Relaxed);
        let (subscriber, messages) = Subscriber::new(id);
        let client = Arc::new(Client::new(id, address, local_address, subscriber.clone()));
        let (user, is_authenticated) = (node.acl.default_user(), node.acl.is_open());
        (Self { user, is_authenticated, ..Self::with(client, subscriber) }, messages)
    }

    /// For commands that are carried out where their keys are: nobody listens.
    #[must_use]
    pub fn without_connection() -> Self {
        let subscriber = Subscriber::new(0).0;
        let client = Arc::new(Client::new(0, String::new(), String::new(), subscriber.clone()));
        Self { protocol: Protocol::Resp3, ..Self::with(client, subscriber) }
    }

    fn with(client: Arc<Client>, subscriber: Subscriber) -> Self {
        Self {
            id: client.id,
            now: client.since,
            client,
            user: User::anybody(),
            is_authenticated: true,
            protocol: Protocol::Resp2,
            quorums: Quorums::default(),
            coverage: None,
            follows: BTreeMap::new(),
            follows_bytes: 0,
            subscriber,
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
        }
    }

    /// What the node keeps for it: its transaction, what it watches, and what it follows, here and where that is published.
    pub(crate) fn held_bytes(&self) -> usize {
        self.transaction.as_ref().map_or(0, |it| it.bytes) + self.watched.bytes.get() + 2 * self.follows_bytes
    }

    /// It gathers no more commands; gives back those that it has.
    pub(crate) fn end_transaction(&mut self) -> Option<Transaction> {
        self.client.note_gathered(None);
        self.transaction.take()
    }

    /// As it was when it was new.
    pub(crate) fn reset(&mut self, node: &Node) {
        self.end_transaction();
        self.client.rename("");
        self.client.spare(false);
        let fresh = Self::with(Arc::clone(&self.client), self.subscriber.clone());
        *self = Self { is_authenticated: node.acl.is_open(), ..fresh };
        self.become_user(node.acl.default_user());
        self.describe();
    }

    /// It belongs to this user from now on.
    pub(crate) fn become_user(&mut self, user: Arc<User>) {
        self.client.belong_to(user.name());
        self.user = user;
    }

    /// Has it been told something that counts for its next commands?
    #[must_use]
    pub fn has_chosen(&self) -> bool {
        self.transaction.is_some()
            || !self.watched.is_empty()
            || self.quorums != Quorums::default()
            || self.seen.is_some()
            || self.mode != Mode::Off
    }

    /// Is there a connection, which can wait?
    #[must_use]
    pub fn has_connection(&self) -> bool {
        self.id > 0
    }

    /// How many topics of a kind it follows.
    #[must_use]
    pub fn following(&self, topic: Topic) -> usize {
        self.follows.get(&topic).map_or(0, BTreeSet::len)
    }

    /// Lets others know what it speaks and follows.
    pub(crate) fn describe(&self) {
        let following = [Topic::Channel, Topic::Pattern, Topic::Shard].map(|topic| self.following(topic));
        self.client.describe(self.protocol.version(), following, if self.monitors { "O" } else { "" });
    }

    /// What it is told beside replies, as it speaks.
    pub(crate) fn show(&self, delivery: Delivery) -> Option<Reply> {
        match self.protocol {
            Protocol::Resp3 => Some(delivery.into_reply()),
            Protocol::Resp2 => delivery.into_plain_reply(|| {
                self.follows.get(&Topic::Channel).is_some_and(|channels| channels.contains(pubsub::CHANNEL))
            }),
        }
    }

    /// In RESP2 a subscriber's connection takes hardly any other command.
    #[must_use]
    pub fn only_subscribes(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.follows.values().any(|names| !names.is_empty())
    }
}

/// What a connection is shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Replies alone.
    #[default]
    Off,
    /// A push frame before each reply.
    Push,
    /// An attribute before each reply that is there.
    Attr,
    /// No reply where there are siblings.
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

/// What a connection has chosen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    pub(crate) which: Which,
    pub(crate) prefixes: Vec<Vec<u8>>,
    pub(crate) redirect: u64,
    pub(crate) own: Own,
    /// It has said of the next command whether its keys are kept.
    pub(crate) caching: bool,
}

impl Choice {
    pub(crate) fn takes_next(&self) -> bool {
        match self.which {
            Which::Read => true,
            Which::OptIn => self.caching,
            Which::OptOut => !self.caching,
            Which::Broadcast => false,
        }
    }
}

/// Of which keys it is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Which {
    /// Of those it reads.
    Read,
    /// Of those it reads behind CACHING YES.
    OptIn,
    /// Of those it reads, but not behind CACHING NO.
    OptOut,
    /// Of all that begin so.
    Broadcast,
}
