//! Replica cores in virtual time, joined by a queue of messages, with the server's command handlers in front of them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use clap::{Args as _, FromArgMatches as _};
use replica::{
    Action, Actor, Answer, ByteString, Change, ClusterId, Core, Event, Evictable, Incarnation, Member, Members,
    MemoryStore, Message, Namespace, NodeId, Now, PartitionId, PartitionSet, Request, RequestId, Settings, TICK_MS,
    Ticket, View,
};
use server::command::{self, Arguments};
use server::config::ServeOptions;
use server::dump::{Contents, Dump};
use server::gather::Step;
use server::node::Node;
use server::procedures::Commands;
use server::resp::Reply;
use server::session::Session;

pub const START_MS: u64 = 1_800_000_000_000;
pub const GRACE_MS: u64 = 4_000;

/// Views by whose they are, the size of the cluster and who is alive. Making one takes longer than a scenario.
type Zones = BTreeMap<NodeId, String>;
type Views = BTreeMap<(NodeId, usize, Vec<NodeId>, Zones), Arc<View>>;

thread_local! {
    /// Handlers take their settings from a node. Its own workers stay idle.
    static NODE: Arc<Node> = {
        let flags = ["dotted", "--in-memory", "--one-slot", "--workers", "1", "--listen", "127.0.0.1:0"];
        let matches = ServeOptions::augment_args(clap::Command::new("dotted")).get_matches_from(flags);
        Node::start(ServeOptions::from_arg_matches(&matches).unwrap()).unwrap().node
    };
    static NEXT_INCARNATION: Cell<u32> = const { Cell::new(1) };
    static VIEWS: RefCell<Views> = RefCell::default();
}

fn id(number: usize) -> NodeId {
    NodeId(uuid::Uuid::from_u128((number as u128 + 1) << 64 | 7))
}

fn view(me: NodeId, size: usize, alive: Vec<NodeId>, zones: Zones) -> Arc<View> {
    let with = |is_filled: &dyn Fn(NodeId) -> bool| {
        let (address, filled) =
            (([127, 0, 0, 1], 1).into(), |n| if is_filled(id(n)) { PartitionSet::all() } else { PartitionSet::none() });
        let member = |n| (id(n), Member::starting(format!("n{n}"), address, address, Incarnation(1), filled(n)));
        let members = Members { cluster: ClusterId(Some(id(0).0)), ..Members::new(3, (0..size).map(member).collect()) };
        View::new(me, members, alive.iter().copied().collect())
    };
    // A node that says that it holds the partition without owning it would count as a former owner.
    let make = || {
        let owners = with(&|_| true).replicas(NODE.with(|node| node.slots.partition_of(b"k"))).serving.clone();
        Arc::new(with(&|node| owners.contains(&node)).with_zones(zones.clone()))
    };
    VIEWS
        .with_borrow_mut(|views| Arc::clone(views.entry((me, size, alive.clone(), zones.clone())).or_insert_with(make)))
}

struct Replica {
    actor: Actor,
    core: Core,
    store: MemoryStore,
    skew_ms: u64,
}

/// Events that a node has made at once.
pub struct Batch {
    pub node: usize,
    pub wall_ms: u64,
    pub changes: Vec<Change>,
    /// Did it remove what had expired, without a command?
    pub is_sweep: bool,
}

/// What came of a command.
pub struct Outcome {
    pub reply: Vec<String>,
    /// The time at its coordinator.
    pub wall_ms: u64,
    pub batches: Vec<Batch>,
}

/// The last three nodes own the one partition, in their order.
pub struct Cluster {
    node: Arc<Node>,
    partition: PartitionId,
    replicas: Vec<Replica>,
    /// The nodes that are cut off from the rest.
    pub isolated: Vec<usize>,
    /// With several, the nodes are dealt out among them, and every command is local.
    pub zones: usize,
    /// The database that commands use: 0 or 1.
    pub database: u8,
    /// Do nodes evict only keys with a TTL?
    pub is_volatile: bool,
    /// The node that loses half of the deltas and the anti-entropy messages that are sent to it or by it.
    pub lossy: Option<usize>,
    /// The number of messages that were lost.
    pub lost: u64,
    rng: fastrand::Rng,
    /// Whether the event at hand is a request.
    is_request: bool,
    now_ms: u64,
    requests: u64,
    queue: VecDeque<(usize, Event)>,
    answer: Option<Answer>,
    /// The node that the last request went to in the end.
    coordinator: usize,
    batches: Vec<Batch>,
}

impl Cluster {
    pub fn new(skews_ms: &[u64], zones: usize) -> Self {
        let (node, size) = (NODE.with(Arc::clone), skews_ms.len());
        let (partition, all) = (node.slots.partition_of(b"k"), (0..size).map(id).collect::<Vec<_>>());
        let owners = view(id(0), size, all.clone(), Zones::new()).replicas(partition).serving.clone();
        let ids = all.iter().filter(|id| !owners.contains(id)).chain(&owners);
        // The node's caches outlive a cluster, and rely on dots that never repeat.
        let first_run = NEXT_INCARNATION.replace(NEXT_INCARNATION.get() + 8);
        let replica = |(id, skew_ms): (&NodeId, &u64)| {
            let (actor, store) = (Actor { node: *id, incarnation: Incarnation(first_run) }, MemoryStore::new());
            Replica { actor, core: core(actor, partition, &store, &node), store, skew_ms: *skew_ms }
        };
        let replicas = ids.zip(skews_ms).map(replica).collect();
        let (cut, queue, batches) = Default::default();
        let mut cluster = Self {
            node,
            partition,
            replicas,
            isolated: cut,
            zones,
            database: 0,
            is_volatile: false,
            lossy: None,
            lost: 0,
            rng: fastrand::Rng::with_seed(0),
            is_request: false,
            now_ms: 0,
            requests: 0,
            queue,
            answer: None,
            coordinator: 0,
            batches,
        };
        cluster.set_policy("allkeys-lru");
        cluster.split(&[]);
        cluster.advance(2 * TICK_MS);
        cluster
    }

    pub fn side(&self, node: usize) -> Vec<usize> {
        (0..self.replicas.len())
            .filter(|other| self.isolated.contains(other) == self.isolated.contains(&node))
            .collect()
    }

    /// The owners on the side of this node.
    pub fn owners(&self, node: usize) -> Vec<usize> {
        self.side(node).into_iter().filter(|other| other + 3 >= self.replicas.len()).collect()
    }

    fn view(&self, node: usize) -> Arc<View> {
        let alive = self.side(node).into_iter().map(|other| self.replicas[other].actor.node).collect();
        let zone = |(at, replica): (usize, &Replica)| (replica.actor.node, (at % self.zones).to_string());
        let zones = self.replicas.iter().enumerate().map(zone).filter(|_| self.zones > 1).collect();
        view(self.replicas[node].actor.node, self.replicas.len(), alive, zones)
    }

    /// Cuts these nodes off; none: heals.
    pub fn split(&mut self, cut: &[usize]) {
        self.isolated = cut.to_vec();
        (0..self.replicas.len()).for_each(|node| self.queue.push_back((node, Event::View(self.view(node)))));
        self.deliver();
    }

    pub fn restart(&mut self, node: usize) {
        let replica = &mut self.replicas[node];
        replica.actor.incarnation.0 += 1;
        replica.core = core(replica.actor, self.partition, &replica.store, &self.node);
        self.split(&self.isolated.clone());
    }

    pub fn set_policy(&mut self, policy: &str) {
        self.is_volatile = policy.starts_with("volatile");
        assert_eq!(self.run(0, &format!("CONFIG SET maxmemory-policy {policy}")).reply, ["OK"]);
    }

    /// Makes a node evict a key of the selected database.
    pub fn evict(&mut self, node: usize, key: &str) -> Batch {
        let (now, mut actions) = (Now { mono_ms: self.now_ms, wall_ms: self.wall_ms(node) }, Vec::new());
        let which = if self.is_volatile { Evictable::KeysWithTtl } else { Evictable::AnyKey };
        let key = Namespace::new(self.database).unwrap().stored(key.as_bytes());
        let Replica { core, store, .. } = &mut self.replicas[node];
        core.evict_from(which, now, (self.partition, &key), store, &mut actions);
        actions.into_iter().for_each(|action| self.act(node, action));
        let changes = self.batches.pop().map_or(Vec::new(), |batch| batch.changes);
        self.deliver();
        Batch { node, wall_ms: now.wall_ms, changes, is_sweep: false }
    }

    /// Lets time pass, and gives what the nodes have removed by themselves.
    pub fn advance(&mut self, ms: u64) -> Vec<Batch> {
        let end_ms = self.now_ms + ms;
        while (self.now_ms / TICK_MS + 1) * TICK_MS <= end_ms {
            self.now_ms = (self.now_ms / TICK_MS + 1) * TICK_MS;
            for node in 0..self.replicas.len() {
                self.queue.push_back((node, Event::Tick));
                self.deliver();
            }
        }
        self.now_ms = end_ms;
        std::mem::take(&mut self.batches)
    }

    fn wall_ms(&self, node: usize) -> u64 {
        START_MS + self.now_ms + self.replicas[node].skew_ms
    }

    fn deliver(&mut self) {
        while let Some((node, event)) = self.queue.pop_front() {
            let (now, mut actions) = (Now { mono_ms: self.now_ms, wall_ms: self.wall_ms(node) }, Vec::new());
            self.is_request =
                matches!(&event, Event::Client(..)) || matches!(&event, Event::Peer(_, it) if it.is_request());
            if self.is_request {
                self.coordinator = node;
            }
            let Replica { core, store, .. } = &mut self.replicas[node];
            core.handle(now, event, store, &mut actions);
            if core.due_ms().is_some_and(|due_ms| due_ms <= now.mono_ms) {
                self.queue.push_back((node, Event::Due));
            }
            actions.into_iter().for_each(|action| self.act(node, action));
        }
    }

    fn act(&mut self, node: usize, action: Action) {
        match action {
            Action::Write(batch) => {
                self.replicas[node].store.apply(&batch);
                self.queue.push_back((node, Event::Flushed(batch.seq)));
            }
            Action::Send(to, message) => {
                if let Message::Delta(.., changes)
                | Message::DeltaFor(.., changes)
                | Message::DeltaWritten(.., changes)
                | Message::Relay(.., changes) = &message
                    && self.batches.iter().all(|batch| batch.changes != *changes)
                {
                    let is_sweep =
                        matches!(message, Message::Delta(Ticket::NOBODY, ..)) && !(self.zones > 1 && self.is_request);
                    self.batches.push(Batch { node, wall_ms: self.wall_ms(node), changes: changes.clone(), is_sweep });
                }
                let to = self.side(node).into_iter().find(|other| self.replicas[*other].actor.node == to);
                let is_lossy = self.lossy.is_some_and(|lossy| to == Some(lossy) || node == lossy);
                if is_lossy && is_replication(&message) && self.rng.bool() {
                    self.lost += 1;
                    return;
                }
                self.queue.extend(to.map(|to| (to, Event::Peer(self.replicas[node].actor.node, message))));
            }
            Action::Answer(_, answer) => self.answer = Some(answer),
            Action::Alarm(what) => panic!("{what}"),
            _ => {}
        }
    }

    fn submit(&mut self, node: usize, request: Request) -> Answer {
        self.requests += 1;
        self.queue.push_back((node, Event::Client(RequestId(self.requests), request)));
        self.deliver();
        self.answer.take().expect("no message is late, so no request waits")
    }

    fn reply(&mut self, node: usize, words: &[ByteString]) -> Reply {
        let (mut session, select) =
            (Session::without_connection(), ["SELECT".into(), self.database.to_string().into()]);
        let _ = command::run(&Arguments::kept(&select), &mut session, &self.node);
        self.reply_on(node, words, |_| session)
    }

    /// Sends a device's pull or push for the key `k`, and returns the answer or the error.
    pub fn for_device(&mut self, node: usize, is_push: bool, request: Vec<u8>) -> Result<Vec<u8>, String> {
        let words = [if is_push { "DOT.PUSH" } else { "DOT.PULL" }.into(), "k".into(), request.into()];
        match self.reply_on(node, &words, |node| command::device_session(b"k", is_push, node)) {
            Reply::Bulk(answer) => Ok(answer.into()),
            other => Err(format!("{other:?}")),
        }
    }

    fn reply_on(&mut self, node: usize, words: &[ByteString], session: impl FnOnce(&Node) -> Session) -> Reply {
        self.node.assume_view(self.view(node));
        let mut session = session(&self.node);
        session.quorums.locality = (self.zones > 1).then_some(replica::Locality::Zone);
        let mut step = command::run(&Arguments::kept(words), &mut session, &self.node);
        loop {
            step = match step {
                Step::Reply(reply) => return reply,
                Step::Ask(requests, finish) => {
                    finish(requests.into_iter().map(|request| self.submit(node, request)).collect(), &self.node)
                }
                _ => panic!("a session without a connection does not wait"),
            };
        }
    }

    /// Runs a command at a node. `<context>` is that of a `DOT.GET` just before, `<other>` the database that is not selected,
    /// and `<dump>` a dump of the string `restored`.
    pub fn run(&mut self, node: usize, command: &str) -> Outcome {
        let words: Vec<&str> = command.split(' ').collect();
        let word = |word: &&str| match *word {
            "<context>" => match self.reply(node, &["DOT.GET".into(), words[1].into()]) {
                Reply::Map(pairs) if pairs[0].1 != Reply::Null => flatten(pairs[0].1.clone()).concat().into(),
                _ => "-".into(),
            },
            "<other>" => (1 - self.database).to_string().into(),
            "<dump>" => Dump { contents: Contents::String("restored".into()), deadline_ms: None }.to_bytes().into(),
            word => word.trim_matches('"').into(),
        };
        let words: Vec<ByteString> = words.iter().map(word).collect();
        let reply = flatten(self.reply(node, &words));
        Outcome { reply, wall_ms: self.wall_ms(self.coordinator), batches: std::mem::take(&mut self.batches) }
    }
}

/// Is this a delta or a message of anti-entropy? With three owners in reach, no reply waits for a particular one.
fn is_replication(message: &Message) -> bool {
    use Message::{Clock, Delta, DeltaHeld, Missing, Pull};
    matches!(message, Delta(..) | DeltaHeld(..) | Clock(..) | Pull(..) | Missing(..))
}

fn core(actor: Actor, partition: PartitionId, store: &MemoryStore, node: &Arc<Node>) -> Core {
    let settings = Settings { expiry_grace_ms: GRACE_MS, ..Settings::default() };
    Core::new(actor, settings, [partition].into_iter(), store).unwrap().with_procedures(Arc::new(Commands::of(node)))
}

/// A reply without its nesting. Of an error only the code is kept.
fn flatten(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Array(all) | Reply::Set(all) => all.into_iter().flat_map(flatten).collect(),
        Reply::Map(all) | Reply::Pairs(all) | Reply::Keyed(all) => {
            all.into_iter().flat_map(<[Reply; 2]>::from).flat_map(flatten).collect()
        }
        Reply::Simple(text) => vec![text.into_owned()],
        Reply::Error(text) => vec![format!("-{}", text.split(' ').next().unwrap())],
        Reply::Integer(number) => vec![number.to_string()],
        Reply::Double(number) => vec![number.to_string()],
        Reply::Bulk(bytes) => vec![String::from_utf8_lossy(&bytes).into_owned()],
        Reply::Null | Reply::NullArray => vec!["nil".to_owned()],
        other => panic!("{other:?}"),
    }
}
