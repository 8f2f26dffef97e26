//! Manually driven nodes. Messages are delivered in order among the nodes that are up, until none are left.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use replica::{
    Action, Actor, Answer, BatchSeq, ClusterId, Contents, Core, Event, HedgeCount, Incarnation, JobResult, Member,
    Members, MemoryStore, Message, NoProcedures, NodeId, Now, Operation, PartitionId, PartitionSet, Procedures,
    ReadBudget, Request, RequestId, Settings, Store as _, TICK_MS, Turn, View, removed_prefix,
};

use crate::disk::Disk;

pub(crate) fn partition() -> PartitionId {
    PartitionId::of_slot(48)
}

pub(crate) fn request(key: &str, operation: Operation) -> Request {
    Request::new(partition(), key, operation)
}

struct Node {
    id: NodeId,
    core: Core,
    disk: Disk,
    last_written: BatchSeq,
    last_flushed: BatchSeq,
}

/// Decides whether a message is lost, given its sender and its receiver.
type Loses = dyn FnMut(usize, usize, &Message) -> bool;

pub(crate) struct Nodes {
    nodes: Vec<Node>,
    up: Vec<usize>,
    bootstrapped: Vec<usize>,
    /// New node to replaced node.
    replaces: BTreeMap<NodeId, NodeId>,
    zones: BTreeMap<NodeId, String>,
    procedures: Arc<dyn Procedures>,
    settings: Settings,
    /// Shared by all nodes.
    pub(crate) read_budget: ReadBudget,
    now_ms: u64,
    /// Each node's wall clock offset.
    clock_skew_ms: BTreeMap<usize, u64>,
    last_request_id: u64,
    holds_flushes: bool,
    /// The nodes that send and read bundles.
    bundle_readers: BTreeSet<NodeId>,
    incarnations: BTreeMap<NodeId, Incarnation>,
    answers: Vec<(RequestId, Answer)>,
    alarms: Vec<String>,
    sent_count: usize,
    pub(crate) removed_prefix_count: usize,
    loses: Box<Loses>,
}

impl Nodes {
    /// Creates `count` nodes, ordered by rank for the partition: owners first.
    pub(crate) fn new(count: u128, settings: Settings) -> Self {
        Self::with_procedures(count, settings, Arc::new(NoProcedures))
    }

    /// As `new`, with an application's procedures.
    pub(crate) fn with_procedures(count: u128, settings: Settings, procedures: Arc<dyn Procedures>) -> Self {
        Self::on_disks(&Disk::default(), count, settings, procedures)
    }

    /// As `new`, with cores that write batches instead of a log, and cache no records.
    pub(crate) fn with_batches(count: u128, settings: Settings) -> Self {
        Self::on_disks(&Disk::for_batches(), count, settings, Arc::new(NoProcedures))
    }

    fn on_disks(empty: &Disk, count: u128, settings: Settings, procedures: Arc<dyn Procedures>) -> Self {
        let all: Vec<NodeId> = (1..=count).map(|n| NodeId(uuid::Uuid::from_u128(n << 64 | 7))).collect();
        let mut order = view_of(all[0], &all, &all, &all, (&BTreeMap::new(), &BTreeMap::new()))
            .replicas(partition())
            .serving
            .clone();
        order.extend(all.iter().filter(|node| !order.contains(node)).copied().collect::<Vec<_>>());
        let read_budget = ReadBudget::default();
        let node = |id: &NodeId| {
            let mut disk = empty.clone();
            let core = disk.open(Actor { node: *id, incarnation: Incarnation(1) }, settings, &[partition()]);
            let core = core.with_procedures(Arc::clone(&procedures)).with_read_budget(read_budget.clone());
            Node { id: *id, core, disk, last_written: BatchSeq(0), last_flushed: BatchSeq(0) }
        };
        let nodes = order.iter().map(node).collect();
        let up = (0..order.len()).collect::<Vec<_>>();
        let mut nodes = Self {
            nodes,
            up: Vec::new(),
            bootstrapped: (0..3.min(order.len())).collect(),
            replaces: BTreeMap::new(),
            zones: BTreeMap::new(),
            procedures,
            settings,
            read_budget,
            now_ms: 0,
            clock_skew_ms: BTreeMap::new(),
            last_request_id: 0,
            holds_flushes: false,
            bundle_readers: order.iter().copied().collect(),
            incarnations: BTreeMap::new(),
            answers: Vec::new(),
            alarms: Vec::new(),
            sent_count: 0,
            removed_prefix_count: 0,
            loses: Box::new(|_, _, _| false),
        };
        nodes.up(&up);
        nodes.pass_time(20);
        nodes
    }

    pub(crate) fn id(&self, at: usize) -> NodeId {
        self.nodes[at].id
    }

    /// Only these nodes are up, and their views show it.
    pub(crate) fn up(&mut self, up: &[usize]) {
        self.up = up.to_vec();
        up.iter().for_each(|at| self.set_view(*at, up));
    }

    /// Puts the nodes in zones, one letter each.
    pub(crate) fn in_zones(mut self, letters: &str) -> Self {
        self.zones = self.nodes.iter().zip(letters.chars()).map(|(node, zone)| (node.id, zone.to_string())).collect();
        self.up(&self.up.clone());
        self
    }

    /// Makes only these nodes use bundles with each other. By default all do, as in the server.
    pub(crate) fn with_bundles(mut self, readers: &[usize]) -> Self {
        self.bundle_readers = self.ids(readers).into_iter().collect();
        self
    }

    /// Makes the nodes claim no partition and cancel no write, as those of a driver without handovers.
    pub(crate) fn without_handovers(mut self) -> Self {
        self.nodes.iter_mut().for_each(|node| node.core.set_handovers(false));
        self
    }

    /// Handles an event as the coordinator on one side of a netsplit would, without asking the other owners first.
    pub(crate) fn handle_unclaimed(&mut self, at: usize, event: Event) -> Vec<(NodeId, Message)> {
        self.core(at).set_handovers(false);
        let sent = self.handle(at, event);
        self.core(at).set_handovers(true);
        sent
    }

    pub(crate) fn zone_lag(&self, at: usize) -> BTreeMap<String, replica::ZoneLag> {
        self.nodes[at].core.zone_lag(self.now_ms)
    }

    /// Changes one node's settings.
    pub(crate) fn set_settings(&mut self, at: usize, settings: Settings) {
        self.nodes[at].core.set(settings);
    }

    /// Sets one node's live peers.
    pub(crate) fn set_view(&mut self, at: usize, up: &[usize]) {
        self.process(at, Event::View(self.view(at, up)));
    }

    /// Returns the view of a node that reaches these.
    pub(crate) fn view(&self, at: usize, up: &[usize]) -> Arc<View> {
        let (all, alive) = (self.ids(&(0..self.nodes.len()).collect::<Vec<_>>()), self.ids(up));
        let view = view_of(
            self.nodes[at].id,
            &all,
            &self.ids(&self.bootstrapped),
            &alive,
            (&self.incarnations, &self.replaces),
        );
        Arc::new(view.with_zones(self.zones.clone()))
    }

    /// Only these hold the partition; other owners are bootstrapping, from the next [`Nodes::up`] on.
    pub(crate) fn set_bootstrapped(&mut self, filled: &[usize]) {
        self.bootstrapped = filled.to_vec();
    }

    /// `new` replaces `old`, from the next [`Nodes::up`] on.
    pub(crate) fn replace(&mut self, old: usize, new: usize) {
        self.replaces.insert(self.nodes[new].id, self.nodes[old].id);
    }

    /// Only these are up; no view changes.
    pub(crate) fn up_undetected(&mut self, up: &[usize]) {
        self.up = up.to_vec();
    }

    /// From now on, loses the messages that `loses` picks by their sender and receiver.
    pub(crate) fn lose(&mut self, loses: impl FnMut(usize, usize, &Message) -> bool + 'static) {
        self.loses = Box::new(loses);
    }

    /// The answers to clients during `work`.
    pub(crate) fn answers_to(&mut self, work: impl FnOnce(&mut Self)) -> Vec<(RequestId, Answer)> {
        self.answers.clear();
        work(self);
        std::mem::take(&mut self.answers)
    }

    /// Restarts a node and updates the views of live nodes.
    pub(crate) fn restart(&mut self, at: usize) {
        let last = self.incarnations.get(&self.nodes[at].id).map_or(1, |it| it.0);
        self.restart_as(at, Incarnation(last + 1));
    }

    pub(crate) fn restart_as(&mut self, at: usize, incarnation: Incarnation) {
        self.incarnations.insert(self.nodes[at].id, incarnation);
        let sent = self.handle(at, Event::Reincarnate(incarnation));
        self.deliver(at, sent);
        self.up(&self.up.clone());
    }

    /// Restarts a node with an empty disk. Views still list it as holding the partition.
    pub(crate) fn wipe(&mut self, at: usize) {
        self.nodes[at].disk = Disk::default();
        self.reopen(at);
    }

    /// Restarts a node from its disk, so that it loses all that was only in memory.
    pub(crate) fn reopen(&mut self, at: usize) {
        let incarnation = self.incarnations.entry(self.nodes[at].id).or_insert(Incarnation(1));
        incarnation.0 += 1;
        let (actor, node) = (Actor { node: self.nodes[at].id, incarnation: *incarnation }, &mut self.nodes[at]);
        (node.last_written, node.last_flushed) = (BatchSeq(0), BatchSeq(0));
        node.core = node.disk.open(actor, self.settings, &[partition()]).with_procedures(Arc::clone(&self.procedures));
        self.up(&self.up.clone());
    }

    pub(crate) fn core(&mut self, at: usize) -> &mut Core {
        &mut self.nodes[at].core
    }

    fn ids(&self, indexes: &[usize]) -> Vec<NodeId> {
        indexes.iter().map(|at| self.nodes[*at].id).collect()
    }

    /// From now on batches are flushed by [`Nodes::flush`] only.
    pub(crate) fn hold_flushes(&mut self) {
        self.holds_flushes = true;
    }

    /// Flushes all of a node's written batches.
    pub(crate) fn flush(&mut self, at: usize) -> Vec<(RequestId, Answer)> {
        self.answers.clear();
        self.nodes[at].last_flushed = self.nodes[at].last_written;
        let sent = self.handle(at, Event::Flushed(self.nodes[at].last_written));
        self.deliver(at, sent);
        std::mem::take(&mut self.answers)
    }

    /// The last batch a node has written.
    pub(crate) fn last_batch(&self, at: usize) -> BatchSeq {
        self.nodes[at].last_written
    }

    /// Sends a client request, delivers all messages, and returns the answers.
    pub(crate) fn send(&mut self, at: usize, request: Request) -> Vec<(RequestId, Answer)> {
        self.answers.clear();
        self.last_request_id += 1;
        let sent = self.handle(at, Event::Client(RequestId(self.last_request_id), request));
        self.deliver(at, sent);
        std::mem::take(&mut self.answers)
    }

    /// A node's immediate local answer to a read, if any.
    pub(crate) fn read_alone(&self, at: usize, request: &Request) -> Option<Answer> {
        let (now, node) = (self.now(at), &self.nodes[at]);
        node.core.read_alone(now, request, &node.disk.store)
    }

    /// As [`Nodes::read_alone`], ahead of a job.
    pub(crate) fn read_ahead(&self, at: usize, request: &Request) -> Option<Answer> {
        self.nodes[at].core.read_ahead(self.now(at), request, &self.nodes[at].disk.store)
    }

    pub(crate) fn pass_time(&mut self, ticks: usize) {
        let up = self.up.clone();
        for at in (0..ticks).flat_map(|_| up.clone()) {
            self.now_ms += TICK_MS / self.up.len() as u64;
            let sent = self.handle(at, Event::Tick);
            self.deliver(at, sent);
        }
    }

    /// Sets a node's wall clock ahead by this much.
    pub(crate) fn set_clock_skew(&mut self, at: usize, ahead_ms: u64) {
        self.clock_skew_ms.insert(at, ahead_ms);
    }

    pub(crate) fn now(&self, at: usize) -> Now {
        let ahead_ms = self.clock_skew_ms.get(&at).copied().unwrap_or(0);
        Now { mono_ms: self.now_ms, wall_ms: 1_767_225_600_000 + self.now_ms + ahead_ms }
    }

    /// Advances time without ticking any node.
    pub(crate) fn sleep(&mut self, ms: u64) {
        self.now_ms += ms;
    }

    /// The alarms raised so far.
    pub(crate) fn alarms(&self) -> Vec<String> {
        self.alarms.clone()
    }

    /// How many messages were sent.
    pub(crate) fn sent_count(&self) -> usize {
        self.sent_count
    }

    pub(crate) fn process(&mut self, at: usize, event: Event) {
        let sent = self.handle(at, event);
        self.deliver(at, sent);
    }

    /// Overwrites or deletes a table's records for the key, bypassing `Core`. Returns their count.
    pub(crate) fn tamper(&mut self, at: usize, table: u8, key: &[u8], to: Option<&[u8]>) -> usize {
        let mut paths = Vec::new();
        let now = self.now(at);
        let node = &mut self.nodes[at];
        // The records must be in the store, and not in the core's cache. The end of a turn evicts them.
        node.disk.checkpoint(&mut node.core);
        node.core.set_table_limit(0);
        for _ in 0..100 {
            drop(node.core.turn(now, &node.disk.store, &mut Vec::new()));
        }
        let found = node.disk.store.scan(&[table], &[table], &mut |path, _| {
            if path.windows(key.len()).any(|window| window == key) {
                paths.push(path.to_vec());
            }
            std::ops::ControlFlow::Continue(())
        });
        found.expect("it reads");
        let edits: BTreeMap<_, _> = paths.into_iter().map(|path| (path, to.map(<[u8]>::to_vec))).collect();
        let count = edits.len();
        node.disk.store.apply(&replica::Batch { seq: node.last_written, edits });
        count
    }

    /// Returns and resets the node's counts of reads and hedged reads.
    pub(crate) fn take_hedges(&mut self, at: usize) -> HedgeCount {
        self.nodes[at].core.take_hedges()
    }

    pub(crate) fn contents(&self, at: usize) -> Contents {
        let node = &self.nodes[at];
        node.core.contents(partition(), &node.disk.store).expect("it reads")
    }

    /// How many events a node has in its log.
    pub(crate) fn log_len(&mut self, at: usize) -> usize {
        let node = &mut self.nodes[at];
        node.disk.checkpoint(&mut node.core);
        let mut events = 0;
        let counted = self.nodes[at].disk.store.scan(b"L", b"L", &mut |_, _| {
            events += 1;
            std::ops::ControlFlow::Continue(())
        });
        counted.map(|()| events).expect("it reads")
    }

    /// Gives all nodes stores that can remove a prefix. No key may have been written yet.
    pub(crate) fn with_prefix_removal(mut self) -> Self {
        for node in &mut self.nodes {
            let mut edits = BTreeMap::new();
            let scanned = node.disk.store.scan(b"", b"", &mut |key, value| {
                edits.insert(key.to_vec(), Some(value.to_vec()));
                std::ops::ControlFlow::Continue(())
            });
            scanned.expect("it reads");
            node.disk.store = MemoryStore::with_prefix_removal();
            node.disk.store.apply(&replica::Batch { seq: node.last_written, edits });
        }
        self
    }

    /// Runs the job that a node has started, without finishing it.
    pub(crate) fn run_job(&mut self, at: usize) -> Option<JobResult> {
        let node = &mut self.nodes[at];
        node.core.take_job().map(|job| job.run(&node.disk.store))
    }

    /// Finishes a job and handles the events that waited. Returns whether its result was committed.
    pub(crate) fn finish_job(&mut self, at: usize, result: JobResult) -> bool {
        let (now, node, mut out) = (self.now(at), &mut self.nodes[at], Vec::new());
        let outcome = node.core.finish_job(now, result, &node.disk.store, &mut out);
        node.core.send_bundles(&mut out);
        let sent = self.perform(at, out);
        self.deliver(at, sent);
        outcome.waiting.into_iter().for_each(|event| self.process(at, event));
        outcome.is_committed
    }

    /// Returns the messages it sends.
    pub(crate) fn handle(&mut self, at: usize, event: Event) -> Vec<(NodeId, Message)> {
        self.turn(at, |turn| turn.handle(event))
    }

    /// Runs a turn, and returns the messages it sends.
    pub(crate) fn turn(&mut self, at: usize, work: impl FnOnce(&mut Turn<'_>)) -> Vec<(NodeId, Message)> {
        let (now, node, mut out) = (self.now(at), &mut self.nodes[at], Vec::new());
        let mut turn = node.core.turn(now, &node.disk.store, &mut out);
        if self.bundle_readers.contains(&node.id) {
            turn.use_bundles(&self.bundle_readers);
        } else {
            turn.use_bundles(&BTreeSet::new());
        }
        work(&mut turn);
        drop(turn);
        node.core.send_bundles(&mut out);
        self.perform(at, out)
    }

    fn perform(&mut self, at: usize, actions: Vec<Action>) -> Vec<(NodeId, Message)> {
        let (mut flushed, mut sent) = (Vec::new(), Vec::new());
        let node = &mut self.nodes[at];
        self.removed_prefix_count += node.core.take_changes().iter().filter(|change| change.is_prefix).count();
        if let Some(batch) = node.disk.append(&mut node.core) {
            node.last_written = batch;
            if !self.holds_flushes {
                flushed.push(batch);
            }
        }
        let mut wants_incarnation = false;
        for action in actions {
            match action {
                Action::Write(batch) => {
                    self.removed_prefix_count += batch.edits.keys().filter_map(|key| removed_prefix(key)).count();
                    self.nodes[at].disk.store.apply(&batch);
                    self.nodes[at].last_written = batch.seq;
                    flushed.extend((!self.holds_flushes).then_some(batch.seq));
                }
                Action::Send(to, message) => {
                    self.sent_count += 1;
                    sent.push((to, message));
                }
                Action::Answer(id, answer) => self.answers.push((id, answer)),
                Action::Alarm(text) => self.alarms.push(text),
                Action::Amnesia(None) => wants_incarnation = true,
                _ => {}
            }
        }
        sent.extend(flushed.into_iter().flat_map(|seq| self.handle(at, Event::Flushed(seq))));
        if wants_incarnation {
            let incarnation = self.incarnations.entry(self.nodes[at].id).or_insert(Incarnation(1));
            incarnation.0 += 1;
            let event = Event::Reincarnate(*incarnation);
            sent.extend(self.handle(at, event));
        }
        sent
    }

    /// Delivers a node's messages and all that they cause.
    pub(crate) fn deliver(&mut self, from: usize, sent: Vec<(NodeId, Message)>) {
        let from = self.nodes[from].id;
        let mut queue: VecDeque<_> = sent.into_iter().map(|(to, message)| (from, to, message)).collect();
        while let Some((from, to, message)) = queue.pop_front() {
            let index_of = |id: NodeId| self.nodes.iter().position(|node| node.id == id);
            if let (Some(sender), Some(at)) = (index_of(from), index_of(to))
                && self.up.contains(&at)
                && !(self.loses)(sender, at, &message)
            {
                let replies = self.handle(at, Event::Peer(from, message));
                queue.extend(replies.into_iter().map(|(next, message)| (to, next, message)));
            }
        }
    }
}

/// Returns the messages that a message stands for, so that a test can inspect or edit them.
pub(crate) fn unbundled(from: NodeId, message: &Message) -> Vec<Message> {
    match message {
        Message::Bundle(bundle) => bundle.to_messages(from),
        message => vec![message.clone()],
    }
}

/// A view in which some nodes hold the partition and some are alive.
fn view_of(
    me: NodeId,
    all: &[NodeId],
    bootstrapped: &[NodeId],
    alive: &[NodeId],
    (incarnations, replaced): (&BTreeMap<NodeId, Incarnation>, &BTreeMap<NodeId, NodeId>),
) -> View {
    let address = ([127, 0, 0, 1], 1).into();
    let member = |id: &NodeId| {
        let holds = if bootstrapped.contains(id) { PartitionSet::all() } else { PartitionSet::none() };
        let current = incarnations.get(id).copied().unwrap_or(Incarnation(1));
        let replaces = replaced.get(id).copied().into_iter().collect();
        (*id, Member { replaces, ..Member::starting("n".to_owned(), address, address, current, holds) })
    };
    let nodes: BTreeMap<NodeId, Member> = all.iter().map(member).collect();
    let members = Members { cluster: ClusterId(Some(all[0].0)), ..Members::new(3, nodes) };
    View::new(me, members, alive.iter().copied().collect::<BTreeSet<_>>())
}
