//! Replica cores in virtual time, joined by a queue of messages, with the server's command handlers in front of them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use clap::{Args as _, FromArgMatches as _};
use replica::{
    Action, Actor, Answer, Brief, ByteString, Change, ClusterId, Core, Event, Evictable, HistoryEntry, Incarnation,
    Member, Members, Message, Namespace, NodeId, Now, PartitionId, PartitionSet, Presence, Request, RequestId,
    Settings, TICK_MS, Ticket, View,
};
use server::ServeOptions;
use server::internals::Commands;
use server::internals::Host;
use server::internals::Session;
use server::internals::Step;
use server::internals::resp::Reply;
use server::internals::{self, Arguments};
use server::internals::{Contents, Dump};

use crate::disk::Disk;
use crate::network::{Kind, Link, Network, plain};
use crate::paths::Paths;

pub const START_MS: u64 = 1_800_000_000_000;
pub const GRACE_MS: u64 = 4_000;
/// Sizes of a page of catch-up: a cell or two, a few cells, and the default.
pub const PAGE_BYTES: [usize; 3] = [150, 600, 256 * 1024];
/// Longer than any timeout of a request.
const ANSWER_MS: u64 = 30_000;

/// Runs the commands in its arguments, each of which ends with `|`, and returns their replies.
const SCRIPT: &str = "
    local replies, words = {}, {}
    for _, word in ipairs(ARGV) do
        if word == '|' then
            replies[#replies + 1] = redis.pcall(unpack(words))
            words = {}
        else
            words[#words + 1] = word
        end
    end
    return replies";

/// The words that begin a transaction or a script of several commands, as in `MULTI GET x | GET y`.
pub const GROUPS: [&str; 3] = ["MULTI", "EVAL", "EVAL_RO"];

type Zones = BTreeMap<NodeId, String>;
/// Views by whose they are, the size of the cluster, who is alive and the zones.
type Views = BTreeMap<(NodeId, usize, Vec<NodeId>, Zones), Arc<View>>;

/// A view for each size of a cluster, from which the others derive. Making one takes longer than a scenario.
static PLACEMENTS: Mutex<BTreeMap<usize, View>> = Mutex::new(BTreeMap::new());

thread_local! {
    /// Handlers take their settings from a node. Its own workers stay idle.
    pub static NODE: Arc<Host> = {
        let flags = ["dotted", "--in-memory", "--one-slot", "--workers", "1", "--listen", "127.0.0.1:0"];
        let matches = ServeOptions::augment_args(clap::Command::new("dotted")).get_matches_from(flags);
        internals::host(&server::Node::start(ServeOptions::from_arg_matches(&matches).unwrap()).unwrap().node)
    };
    static NEXT_INCARNATION: Cell<u32> = const { Cell::new(1) };
    static VIEWS: RefCell<Views> = RefCell::default();
}

/// Returns the first of some unused incarnations. The node's caches outlive a cluster, and rely on dots that never repeat.
pub fn new_incarnation(count: u32) -> Incarnation {
    Incarnation(NEXT_INCARNATION.replace(NEXT_INCARNATION.get() + count))
}

pub fn id(number: usize) -> NodeId {
    NodeId(uuid::Uuid::from_u128((number as u128 + 1) << 64 | 7))
}

fn placement(size: usize) -> View {
    let with = |is_filled: &dyn Fn(NodeId) -> bool| {
        let (address, filled) =
            (([127, 0, 0, 1], 1).into(), |n| if is_filled(id(n)) { PartitionSet::all() } else { PartitionSet::none() });
        let member = |n| (id(n), Member::starting(format!("n{n}"), address, address, Incarnation(1), filled(n)));
        let members = Members { cluster: ClusterId(Some(id(0).0)), ..Members::new(3, (0..size).map(member).collect()) };
        View::new(id(0), members, (0..size).map(id).collect())
    };
    // A node that says that it holds the partition without owning it would count as a former owner.
    let make = || {
        let owners = with(&|_| true).replicas(NODE.with(|node| internals::partition_of(b"k", node))).serving.clone();
        with(&|node| owners.contains(&node))
    };
    PLACEMENTS.lock().unwrap().entry(size).or_insert_with(make).clone()
}

pub fn view(me: NodeId, size: usize, alive: Vec<NodeId>, zones: Zones) -> Arc<View> {
    let make = || {
        let mut view = placement(size);
        view.me = me;
        Arc::new(view.with_alive(alive.iter().copied().collect()).with_zones(zones.clone()))
    };
    VIEWS
        .with_borrow_mut(|views| Arc::clone(views.entry((me, size, alive.clone(), zones.clone())).or_insert_with(make)))
}

struct Replica {
    actor: Actor,
    core: Core,
    disk: Disk,
    skew_ms: u64,
    /// The partitions that it owns, and has yet to bootstrap.
    unfilled: Vec<PartitionId>,
}

/// Events that a node has made at once.
pub struct Batch {
    pub node: usize,
    pub wall_ms: u64,
    /// The time of the cluster, which has no skew.
    pub now_ms: u64,
    pub changes: Vec<Change>,
    /// The entries that it has added to the history. Their events are not among the changes.
    pub kept: Vec<HistoryEntry>,
    /// Did it remove what had expired, without a command?
    pub is_sweep: bool,
}

/// What came of a command.
pub struct Outcome {
    pub reply: Vec<String>,
    /// The times of the cluster at which it may have taken effect. There are several only if it had to wait.
    pub times_ms: Vec<u64>,
    /// The clock of its coordinator, less the time of the cluster.
    pub offset_ms: u64,
    pub batches: Vec<Batch>,
}

/// The last three nodes own the one partition, in their order.
pub struct Cluster {
    pub node: Arc<Host>,
    pub partition: PartitionId,
    /// Another partition with the same owners, for keys that move.
    pub spare: PartitionId,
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
    pub network: Network,
    /// Does a millisecond pass before each [`Event::Due`], so that requests and faults can come between them?
    pub is_due_work_slow: bool,
    settings: Settings,
    paths: Paths,
    /// The request that takes the short route.
    short_request: Option<RequestId>,
    /// Its result, unless it gets a whole answer.
    brief: Option<Brief>,
    rng: fastrand::Rng,
    /// Whether the event at hand is a request.
    is_request: bool,
    now_ms: u64,
    requests: u64,
    queue: VecDeque<(usize, Event)>,
    answers: BTreeMap<RequestId, Answer>,
    /// The times at which the current command's requests were handled or answered.
    times_ms: Vec<u64>,
    /// The link over which the latest page arrived.
    last_page: Option<Link>,
    /// The node that the last request went to in the end.
    coordinator: usize,
    batches: Vec<Batch>,
    /// The resets of counters so far. Nodes may remove them unasked, which must change no value.
    resets: replica::Context,
}

impl Cluster {
    /// The restarts of one node for which a cluster has incarnations of its own.
    pub const MAX_RESTARTS: usize = 7;

    pub fn new(skews_ms: &[u64], zones: usize) -> Self {
        Self::with(skews_ms, zones, Paths::ALL, Settings::default())
    }

    pub fn with(skews_ms: &[u64], zones: usize, paths: Paths, settings: Settings) -> Self {
        let settings = Settings { expiry_grace_ms: GRACE_MS, ..settings };
        let (node, size) = (NODE.with(Arc::clone), skews_ms.len());
        let (partition, all) = (internals::partition_of(b"k", &node), (0..size).map(id).collect::<Vec<_>>());
        let owners = view(id(0), size, all.clone(), Zones::new()).replicas(partition).serving.clone();
        let whole = view(id(0), size, all.clone(), Zones::new());
        let spare =
            PartitionId::all().find(|it| *it != partition && whole.replicas(*it) == whole.replicas(partition)).unwrap();
        let ids = all.iter().filter(|id| !owners.contains(id)).chain(&owners);
        let first_run = new_incarnation(Self::MAX_RESTARTS as u32 + 1);
        let replica = |(id, skew_ms): (&NodeId, &u64)| {
            let actor = Actor { node: *id, incarnation: first_run };
            let mut disk = if paths.log { Disk::default() } else { Disk::for_batches() };
            Replica {
                actor,
                core: core(actor, settings, &[partition, spare], &mut disk, &node),
                disk,
                skew_ms: *skew_ms,
                unfilled: Vec::new(),
            }
        };
        let replicas = ids.zip(skews_ms).map(replica).collect();
        let (cut, queue, batches) = Default::default();
        let mut cluster = Self {
            node,
            partition,
            spare,
            replicas,
            isolated: cut,
            zones,
            database: 0,
            is_volatile: false,
            lossy: None,
            lost: 0,
            network: Network::new(),
            is_due_work_slow: false,
            settings,
            paths,
            short_request: None,
            brief: None,
            rng: fastrand::Rng::with_seed(0),
            is_request: false,
            now_ms: 0,
            requests: 0,
            queue,
            answers: BTreeMap::new(),
            times_ms: Vec::new(),
            last_page: None,
            coordinator: 0,
            batches,
            resets: replica::Context::new(),
        };
        cluster.set_policy("allkeys-lru");
        cluster.split(&[]);
        cluster.advance(2 * TICK_MS);
        cluster
    }

    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn reaches(&self, node: usize, other: usize) -> bool {
        self.isolated.contains(&other) == self.isolated.contains(&node) && !self.network.is_cut(node, other)
    }

    /// The nodes that this node reaches, itself among them.
    pub fn side(&self, node: usize) -> Vec<usize> {
        (0..self.replicas.len()).filter(|other| self.reaches(node, *other)).collect()
    }

    /// The owners on the side of this node.
    pub fn owners(&self, node: usize) -> Vec<usize> {
        self.side(node).into_iter().filter(|other| other + 3 >= self.replicas.len()).collect()
    }

    pub fn view(&self, node: usize) -> Arc<View> {
        let alive = self.side(node).into_iter().map(|other| self.replicas[other].actor.node).collect();
        let zone = |(at, replica): (usize, &Replica)| (replica.actor.node, (at % self.zones).to_string());
        let zones = self.replicas.iter().enumerate().map(zone).filter(|_| self.zones > 1).collect();
        let view = view(self.replicas[node].actor.node, self.replicas.len(), alive, zones);
        let Some(filling) = self.replicas.iter().find(|replica| !replica.unfilled.is_empty()) else { return view };
        let mut members = view.members.clone();
        for partition in &filling.unfilled {
            members.nodes.get_mut(&filling.actor.node).unwrap().filled.set(*partition, Presence::Out);
        }
        Arc::new(view.followed_by(members, view.alive.clone()))
    }

    /// Cuts these nodes off; none: heals.
    pub fn split(&mut self, cut: &[usize]) {
        self.isolated = cut.to_vec();
        self.announce_links();
    }

    /// Tells all nodes who has missed a move.
    pub fn set_late(&mut self, nodes: &[usize]) {
        let late: Vec<_> = nodes.iter().map(|node| self.replicas[*node].actor.node).collect();
        self.replicas.iter_mut().for_each(|replica| replica.core.set_late_nodes(late.clone()));
    }

    /// Cuts the link between two nodes, which both go on reaching the others.
    pub fn cut_link(&mut self, one: usize, other: usize) {
        self.network.cut(one, other);
        self.announce_links();
    }

    /// Gives each node its view, and loses the messages on links that are down.
    fn announce_links(&mut self) {
        let sides: Vec<Vec<usize>> = (0..self.replicas.len()).map(|node| self.side(node)).collect();
        self.network.lose_in_flight(|link| !sides[link.from].contains(&link.to));
        for node in 0..self.replicas.len() {
            self.queue.push_back((node, Event::View(self.view(node))));
        }
        self.deliver();
    }

    /// Restarts a node, whose disk keeps everything.
    pub fn restart(&mut self, node: usize) {
        let replica = &mut self.replicas[node];
        replica.actor.incarnation.0 += 1;
        replica.core = core(replica.actor, self.settings, &[self.partition, self.spare], &mut replica.disk, &self.node);
        self.network.lose_in_flight(|link| link.to == node);
        self.announce_links();
    }

    /// Restarts an owner on an empty disk, so that it bootstraps as a new owner does.
    pub fn replace_disk(&mut self, node: usize) {
        self.replicas[node].disk = if self.paths.log { Disk::default() } else { Disk::for_batches() };
        self.replicas[node].unfilled = vec![self.partition, self.spare];
        self.restart(node);
    }

    pub fn is_bootstrapping(&self) -> bool {
        self.replicas.iter().any(|replica| !replica.unfilled.is_empty())
    }

    /// Do the owners have the same data, and every event that any node has?
    pub fn has_converged(&self) -> bool {
        let owners = &self.replicas[self.replicas.len() - 3..];
        let clocks = || self.replicas.iter().filter_map(|replica| replica.core.clock(self.partition));
        let has_all = |owner: &Replica| clocks().all(|it| owner.core.clock(self.partition).unwrap().has_all_of(it));
        let contents = |owner: &Replica| owner.core.contents(self.partition, &owner.disk.store).unwrap();
        owners.iter().all(has_all) && owners[1..].iter().all(|owner| contents(owner) == contents(&owners[0]))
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
        let Replica { core, disk, .. } = &mut self.replicas[node];
        core.evict_from(which, now, (self.partition, &key), &disk.store, &mut actions);
        self.end_turn(node, actions);
        let changes = self.batches.pop().map_or(Vec::new(), |batch| batch.changes);
        self.deliver();
        Batch { node, wall_ms: now.wall_ms, now_ms: now.mono_ms, changes, kept: Vec::new(), is_sweep: false }
    }

    /// Lets time pass, and gives what the nodes have removed by themselves.
    pub fn advance(&mut self, ms: u64) -> Vec<Batch> {
        let end_ms = self.now_ms + ms;
        while self.now_ms < end_ms {
            self.step(end_ms);
        }
        std::mem::take(&mut self.batches)
    }

    /// Lets time pass until a page has arrived, but at most `ms`.
    pub fn advance_to_next_page(&mut self, ms: u64) -> Option<Link> {
        let end_ms = self.now_ms + ms;
        self.last_page = None;
        while self.now_ms < end_ms && self.last_page.is_none() {
            self.step(end_ms);
        }
        self.batches.clear();
        self.last_page
    }

    /// Goes to the next time at which something happens, or to `end_ms` if that is earlier.
    fn step(&mut self, end_ms: u64) {
        let tick_ms = (self.now_ms / TICK_MS + 1) * TICK_MS;
        let due_ms = self.replicas.iter().filter_map(|replica| replica.core.due_ms());
        let next_ms = due_ms.chain(self.network.next_arrival_ms()).fold(tick_ms.min(end_ms), u64::min);
        self.now_ms = next_ms.max(self.now_ms + 1);
        for node in 0..self.replicas.len() {
            if self.now_ms == tick_ms {
                self.queue.push_back((node, Event::Tick));
            } else if self.is_due(node) {
                self.queue.push_back((node, Event::Due));
            }
            self.deliver();
        }
        while let Some((link, message)) = self.network.receive(self.now_ms) {
            self.arrive(link, message);
            self.deliver();
        }
    }

    fn is_due(&self, node: usize) -> bool {
        self.replicas[node].core.due_ms().is_some_and(|due_ms| due_ms <= self.now_ms)
    }

    fn arrive(&mut self, link: Link, message: Message) {
        if Kind::of(&plain(self.replicas[link.from].actor.node, &message)) == Kind::Page {
            self.last_page = Some(link);
        }
        self.queue.push_back((link.to, Event::Peer(self.replicas[link.from].actor.node, message)));
    }

    fn wall_ms(&self, node: usize) -> u64 {
        START_MS + self.now_ms + self.replicas[node].skew_ms
    }

    fn deliver(&mut self) {
        while let Some((node, event)) = self.queue.pop_front() {
            let (now, mut actions) = (Now { mono_ms: self.now_ms, wall_ms: self.wall_ms(node) }, Vec::new());
            self.is_request = match &event {
                Event::Client(..) => true,
                Event::Peer(from, Message::Bundle(bundle)) => bundle.to_messages(*from).iter().any(Message::is_request),
                Event::Peer(_, message) => message.is_request(),
                _ => false,
            };
            // An owner that reads its own copy asks for the coordinator's clock, and uses its time.
            let is_clock_query = matches!(&event, Event::Peer(from, Message::Bundle(bundle))
                if bundle.to_messages(*from).iter().any(|message| matches!(message, Message::Fetch(..))));
            if self.is_request || (is_clock_query && self.owners(node).first() == Some(&node)) {
                self.coordinator = node;
                self.times_ms.push(self.now_ms);
            }
            // A write that has waited for its claim runs with the last grant.
            self.is_request |= matches!(event, Event::Peer(_, Message::Handover(..)));
            let Replica { core, disk, .. } = &mut self.replicas[node];
            let mut turn = core.turn(now, &disk.store, &mut actions);
            if self.paths.bundles
                && let Event::View(view) = &event
            {
                turn.use_bundles(&view.members.nodes.keys().copied().collect());
            }
            match event {
                Event::Client(id, request) if self.short_request == Some(id) => turn.submit(id, Box::new(request)),
                event => turn.handle(event),
            }
            drop(turn);
            if self.is_due(node) && !self.is_due_work_slow {
                self.queue.push_back((node, Event::Due));
            }
            self.end_turn(node, actions);
        }
    }

    fn end_turn(&mut self, node: usize, mut actions: Vec<Action>) {
        let Replica { core, disk, .. } = &mut self.replicas[node];
        core.send_bundles(&mut actions);
        if let Some(batch) = disk.append(core) {
            self.queue.push_back((node, Event::Flushed(batch)));
        }
        for (_, brief) in core.take_briefs() {
            self.times_ms.push(self.now_ms);
            self.brief = Some(brief);
        }
        for action in actions {
            self.act(node, action);
        }
    }

    fn act(&mut self, node: usize, action: Action) {
        match action {
            Action::Write(batch) => {
                self.replicas[node].disk.store.apply(&batch);
                self.queue.push_back((node, Event::Flushed(batch.seq)));
            }
            Action::Send(to, message) => self.send(node, to, message),
            Action::Answer(id, answer) => {
                self.times_ms.push(self.now_ms);
                self.answers.insert(id, answer);
            }
            Action::Filled(partition, _) if self.replicas[node].unfilled.contains(&partition) => {
                self.replicas[node].unfilled.retain(|unfilled| *unfilled != partition);
                for other in 0..self.replicas.len() {
                    self.queue.push_back((other, Event::View(self.view(other))));
                }
            }
            Action::Alarm(what) => panic!("{what}"),
            _ => {}
        }
    }

    fn send(&mut self, node: usize, to: NodeId, message: Message) {
        let plain = plain(self.replicas[node].actor.node, &message);
        for plain in &plain {
            self.record_batch(node, plain);
        }
        let to = self.replicas.iter().position(|other| other.actor.node == to).filter(|to| self.reaches(node, *to));
        let is_lossy = self.lossy.is_some_and(|lossy| to == Some(lossy) || node == lossy);
        // With bundles, a node that has forwarded a write waits for its coordinator's acknowledgement.
        let is_awaited = self.paths.bundles && to == self.lossy && matches!(plain[..], [Message::DeltaHeld(..), ..]);
        if is_lossy && !is_awaited && !plain.is_empty() && plain.iter().all(is_replication) && self.rng.bool() {
            self.lost += 1;
            return;
        }
        let Some(link) = to.map(|to| Link { from: node, to }) else { return };
        if let Some(message) = self.network.send(self.now_ms, link, Kind::of(&plain), message) {
            self.arrive(link, message);
        }
    }

    /// Records the events of a delta when their author first sends them.
    fn record_batch(&mut self, node: usize, message: &Message) {
        if let Message::Delta(.., changes)
        | Message::DeltaFor(.., changes)
        | Message::DeltaWritten(.., changes)
        | Message::Relay(.., changes) = message
            && changes.iter().all(|change| change.dot.actor == self.replicas[node].actor)
            && let kept = changes.iter().filter_map(history_entry).collect()
            && let changes =
                Vec::from_iter(changes.iter().filter(|it| !is_retraction(it) && !is_of_history(it)).cloned())
            && !changes.is_empty()
            && self.batches.iter().all(|batch| batch.changes != changes)
        {
            let is_sweep =
                matches!(message, Message::Delta(Ticket::NOBODY, ..)) && !(self.zones > 1 && self.is_request);
            for change in changes.iter().filter(|change| is_reset(change)) {
                self.resets.insert(change.dot);
            }
            let removes_resets =
                |it: &Change| it.entry.is_none() && !it.seen.is_empty() && self.resets.covers(&it.seen);
            if is_sweep && changes.iter().all(removes_resets) {
                return;
            }
            let (wall_ms, now_ms) = (self.wall_ms(node), self.now_ms);
            self.batches.push(Batch { node, wall_ms, now_ms, changes, kept, is_sweep });
        }
    }

    /// Sends all requests at once, as the server does, and lets time pass until all are answered.
    fn submit(&mut self, node: usize, requests: Vec<Request>) -> Vec<Answer> {
        let count = requests.len();
        for request in requests {
            self.requests += 1;
            self.queue.push_back((node, Event::Client(RequestId(self.requests), request)));
            self.deliver();
        }
        let end_ms = self.now_ms + ANSWER_MS;
        while self.answers.len() < count && self.brief.is_none() {
            assert!(self.now_ms < end_ms, "a request is never answered");
            self.step(end_ms);
        }
        std::mem::take(&mut self.answers).into_values().collect()
    }

    /// Sends a request of a move, of which the specification hears nothing.
    pub fn ask(&mut self, node: usize, request: Request) -> Answer {
        let answer = self.submit(node, vec![request]).remove(0);
        let is_of_move = |change: &Change| change.place.key().is_some_and(|key| key.ends_with(b"\0moves"));
        self.batches.retain(|batch| batch.is_sweep && !batch.changes.iter().any(is_of_move));
        answer
    }

    /// Lets the coordinator execute a request just after it was cut off, and before any node has noticed that.
    pub fn ask_and_cut(&mut self, request: Request) -> Answer {
        let coordinator = self.replicas.len() - 3;
        self.isolated = vec![coordinator];
        let answer = self.ask(coordinator, Request { timeout_ms: Some(200), ..request });
        self.split(&[coordinator]);
        answer
    }

    fn submit_short(&mut self, node: usize, request: Request) -> Result<Brief, Box<Answer>> {
        self.short_request = Some(RequestId(self.requests + 1));
        let mut answers = self.submit(node, vec![request]);
        self.brief.take().ok_or_else(|| Box::new(answers.remove(0)))
    }

    /// Runs a command after others that reply at once, on one session.
    fn reply(&mut self, node: usize, before: &[Vec<ByteString>], words: &[ByteString]) -> Reply {
        let select = vec!["SELECT".into(), self.database.to_string().into()];
        self.reply_on(node, words, |node| {
            let mut session = Session::without_connection();
            for command in [&select].into_iter().chain(before) {
                let _ = internals::begin(&Arguments::kept(command), &mut session, node);
            }
            session
        })
    }

    /// Runs a command, or a transaction or script in the notation of [`GROUPS`]. `DOT.WITH` may precede them.
    fn reply_to_group(&mut self, node: usize, words: &[ByteString]) -> Reply {
        let is = |word: &ByteString, name: &str| word.0 == name.as_bytes();
        let Some(at) = words.iter().position(|word| GROUPS.iter().any(|name| is(word, name))) else {
            return self.reply(node, &[], words);
        };
        let (options, name, body) = (&words[..at], &words[at], &words[at + 1..]);
        if is(name, "MULTI") {
            let commands = body.split(|word| is(word, "|")).map(<[ByteString]>::to_vec);
            let queued: Vec<_> = [vec![name.clone()]].into_iter().chain(commands).collect();
            return self.reply(node, &queued, &[options, &["EXEC".into()]].concat());
        }
        let keys: Vec<ByteString> = body.iter().filter(|word| word.0.starts_with(b"{")).cloned().collect();
        let head = [name.clone(), SCRIPT.into(), keys.len().to_string().into()];
        self.reply(node, &[], &[options, &head, &keys, body, &["|".into()]].concat())
    }

    /// Sends a device's pull or push for the key `k`, and returns the answer or the error.
    pub fn for_device(&mut self, node: usize, is_push: bool, request: Vec<u8>) -> Result<Vec<u8>, String> {
        let words = [if is_push { "DOT.PUSH" } else { "DOT.PULL" }.into(), "k".into(), request.into()];
        match self.reply_on(node, &words, |node| internals::device_session(b"k", is_push, node)) {
            Reply::Bulk(answer) => Ok(answer.into()),
            other => Err(format!("{other:?}")),
        }
    }

    fn reply_on(&mut self, node: usize, words: &[ByteString], session: impl FnOnce(&Arc<Host>) -> Session) -> Reply {
        self.node.assume_view(self.view(node));
        let mut session = session(&self.node);
        session.quorums.locality = (self.zones > 1).then_some(replica::Locality::Zone);
        let arguments = Arguments::kept(words);
        let mut step = match internals::begin(&arguments, &mut session, &self.node) {
            Step::Short(request, short) if self.paths.short => {
                let partition = request.partition;
                return match self.submit_short(node, *request) {
                    Ok(brief) => short.reply_to_brief(partition, brief),
                    Err(answer) => short.reply_to_answer(partition, *answer, &self.node),
                };
            }
            step => step,
        };
        loop {
            step = match step.expanded() {
                Step::Reply(reply) => return reply,
                Step::Ask(requests, finish) => finish(self.submit(node, requests), &self.node),
                Step::Compute(work, finish) => {
                    work();
                    finish(Vec::new(), &self.node)
                }
                _ => panic!("a session without a connection does not wait"),
            };
        }
    }

    /// Runs a command at a node. `<context>` and `<conflict>` are those of a `DOT.GET` just before, `<other>` the database that is not selected,
    /// and `<dump>` a dump of the string `restored`.
    pub fn run(&mut self, node: usize, command: &str) -> Outcome {
        let words: Vec<&str> = command.split(' ').collect();
        let word = |word: &&str| match *word {
            "<context>" => match self.reply(node, &[], &["DOT.GET".into(), words[1].into()]) {
                Reply::Map(pairs) if pairs[0].1 != Reply::Null => flatten(pairs[0].1.clone()).concat().into(),
                _ => "-".into(),
            },
            "<conflict>" => {
                let shown = flatten(self.reply(node, &[], &["DOT.GET".into(), words[1].into()]));
                shown.windows(2).find(|two| two[0] == "id").map_or("none", |two| &two[1]).into()
            }
            "<other>" => (1 - self.database).to_string().into(),
            "<dump>" => Dump { contents: Contents::String("restored".into()), deadline_ms: None }.to_bytes().into(),
            word => word.trim_matches('"').into(),
        };
        let words: Vec<ByteString> = words.iter().map(word).collect();
        self.times_ms = vec![self.now_ms];
        let reply = flatten(self.reply_to_group(node, &words));
        let batches = std::mem::take(&mut self.batches);
        let mut times_ms = match batches.iter().find(|batch| !batch.is_sweep) {
            Some(written) => vec![written.now_ms],
            None => std::mem::take(&mut self.times_ms),
        };
        times_ms.dedup();
        Outcome { reply, times_ms, offset_ms: self.wall_ms(self.coordinator) - self.now_ms, batches }
    }
}

/// Is this a delta or a message of anti-entropy? With three owners in reach, no reply waits for a particular one.
fn is_replication(message: &Message) -> bool {
    use Message::{Clock, Delta, DeltaHeld, Missing, Pull};
    matches!(message, Delta(..) | DeltaHeld(..) | Clock(..) | Pull(..) | Missing(..))
}

fn is_retraction(change: &Change) -> bool {
    change.place.key().is_some_and(|key| key.ends_with(b"\xff\0removed"))
}

fn is_of_history(change: &Change) -> bool {
    change.place.key().is_some_and(|key| key.ends_with(b"\xff\0history"))
}

fn history_entry(change: &Change) -> Option<HistoryEntry> {
    let crdt::Content::Value { bytes, .. } = &change.entry.as_ref()?.content else { return None };
    is_of_history(change).then(|| HistoryEntry::decode(bytes).unwrap())
}

fn is_reset(change: &Change) -> bool {
    let has_no_label = |entry| crdt::rules::Label::all(&change.dot, entry).next().is_none();
    change
        .entry
        .as_ref()
        .is_some_and(|entry| matches!(entry.content, crdt::Content::Reset { .. }) && has_no_label(entry))
}

pub fn core(actor: Actor, settings: Settings, partitions: &[PartitionId], disk: &mut Disk, node: &Arc<Host>) -> Core {
    // Each node has another size of blocks. With the tiny ones, keys change their form all the time.
    let block_bytes = [60, 2_048, 120][(actor.node.0.as_u128() % 3) as usize].min(settings.block_bytes);
    let settings = Settings { block_bytes, shortens_deltas: true, ..settings };
    let mut core = disk.open(actor, settings, partitions).with_procedures(Arc::new(Commands::of(node)));
    internals::keep_history(&mut core, node);
    core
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
