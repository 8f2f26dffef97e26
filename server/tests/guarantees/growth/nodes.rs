//! Cores behind the server's handlers, whose work is counted. No time passes during a command, so nothing runs in the background.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crdt::hub::{Device, Opening, Subscription, Task};
use replica::{
    Action, Actor, Answer, ByteString, Core, Event, Message, Now, PartitionId, Request, RequestId, Settings, TICK_MS,
    View,
};
use server::internals::Host;
use server::internals::Session;
use server::internals::Step;
use server::internals::resp::Reply;
use server::internals::{self, Arguments};
use server::internals::{Contents, Dump};

use super::meter::{Cost, Costs, Metered, count};
use crate::cluster::{self, NODE, START_MS, new_incarnation};
use crate::disk::Disk;

struct Replica {
    view: Arc<View>,
    core: Core,
    disk: Disk,
}

/// The owners of one partition, the coordinator first.
pub struct Nodes {
    node: Arc<Host>,
    partition: PartitionId,
    replicas: Vec<Replica>,
    in_flight: VecDeque<(usize, Event)>,
    answers: BTreeMap<RequestId, Answer>,
    requests: u64,
    now_ms: u64,
    /// The wall clock at the time 0.
    start_ms: u64,
    /// The node that gets no events.
    down: Option<usize>,
    /// The next requests of a device that is in sync with `k`, and has made one edit.
    pull: Vec<u8>,
    push: Vec<u8>,
}

impl Nodes {
    pub fn new(size: usize) -> Self {
        let node = NODE.with(Arc::clone);
        let partition = internals::partition_of(b"k", &node);
        let view_of = |me| cluster::view(me, size, (0..size).map(cluster::id).collect(), BTreeMap::new());
        let (replicas, in_flight, answers) = Default::default();
        let mut nodes = Self {
            node,
            partition,
            replicas,
            in_flight,
            answers,
            requests: 0,
            now_ms: 0,
            start_ms: START_MS,
            down: None,
            pull: Vec::new(),
            push: Vec::new(),
        };
        let incarnation = new_incarnation(1);
        for owner in &view_of(cluster::id(0)).replicas(partition).serving {
            let mut view = View::clone(&view_of(*owner));
            view.members.nodes.values_mut().for_each(|member| member.incarnation = incarnation);
            nodes.start(Arc::new(view), Actor { node: *owner, incarnation }, Disk::default());
        }
        nodes.node.assume_view(Arc::clone(&nodes.replicas[0].view));
        nodes.tick(30);
        nodes
    }

    pub fn tick(&mut self, times: usize) {
        for _ in 0..times {
            self.now_ms += TICK_MS;
            self.in_flight.extend((0..self.replicas.len()).map(|at| (at, Event::Tick)));
            self.settle();
        }
    }

    pub fn advance_wall_clock(&mut self, ms: u64) {
        self.start_ms += ms;
    }

    /// Stops a node of a cluster, and lets the others notice.
    pub fn stop(&mut self, at: usize) {
        self.down = Some(at);
        self.announce(None);
    }

    /// Starts the stopped node again.
    pub fn resume(&mut self) {
        let at = self.down.take().unwrap();
        let Replica { view, core, disk } = &mut self.replicas[at];
        disk.checkpoint(core);
        let actor = Actor { node: view.me, incarnation: new_incarnation(1) };
        *core = Self::open(actor, self.partition, disk, &self.node);
        internals::forget_documents(&self.node);
        self.announce(Some(actor));
    }

    fn announce(&mut self, restarted: Option<Actor>) {
        let up = (0..self.replicas.len()).filter(|at| Some(*at) != self.down);
        let alive: Vec<_> = up.map(|at| self.replicas[at].view.me).collect();
        for (at, replica) in self.replicas.iter_mut().enumerate() {
            let mut view = View::clone(&replica.view);
            if let Some(actor) = restarted {
                view.members.nodes.get_mut(&actor.node).unwrap().incarnation = actor.incarnation;
            }
            replica.view = Arc::new(view.with_alive(alive.iter().copied().collect()));
            self.in_flight.push_back((at, Event::View(Arc::clone(&replica.view))));
        }
        self.node.assume_view(Arc::clone(&self.replicas[self.first_up()].view));
        self.tick(30);
    }

    fn first_up(&self) -> usize {
        usize::from(self.down == Some(0))
    }

    /// Returns the size of the keys, and the number of intervals in the clock.
    pub fn stored(&self) -> (u64, u64) {
        let core = &self.replicas[self.first_up()].core;
        (core.usage().bytes, core.clock(self.partition).unwrap().stretches().count() as u64)
    }

    fn open(actor: Actor, partition: PartitionId, disk: &mut Disk, node: &Arc<Host>) -> Core {
        // The small and the large key must have the same form, which would otherwise count as growth.
        let settings = Settings { expiry_grace_ms: cluster::GRACE_MS, block_bytes: 40, ..Settings::default() };
        let mut core = cluster::core(actor, settings, &[partition], disk, node);
        core.set_connection_mask(u64::MAX);
        core.set_table_limit(usize::MAX);
        core
    }

    fn start(&mut self, view: Arc<View>, actor: Actor, mut disk: Disk) {
        let core = Self::open(actor, self.partition, &mut disk, &self.node);
        self.in_flight.push_back((self.replicas.len(), Event::View(Arc::clone(&view))));
        self.replicas.push(Replica { view, core, disk });
    }

    /// Restarts a single node from a checkpoint.
    pub fn restart(&mut self) {
        let Replica { view, mut core, mut disk } = self.replicas.pop().unwrap();
        disk.checkpoint(&mut core);
        let actor = Actor { node: view.me, incarnation: new_incarnation(1) };
        self.start(view, actor, disk);
        self.settle();
    }

    fn handle(&mut self, at: usize, event: Event) {
        if self.down == Some(at) {
            return;
        }
        let Replica { view, core, disk } = &mut self.replicas[at];
        let (me, visited, store) = (view.me, core.visited_records(), Metered(&disk.store));
        let mut actions = Vec::new();
        let mut turn =
            core.turn(Now { mono_ms: self.now_ms, wall_ms: self.start_ms + self.now_ms }, &store, &mut actions);
        if let Event::View(view) = &event {
            turn.use_bundles(&view.members.nodes.keys().copied().collect());
        }
        turn.handle(event);
        drop(turn);
        core.send_bundles(&mut actions);
        count(Cost::Records, (core.visited_records() - visited) as usize);
        let (batch, logged) = (core.pending_wal().0, core.take_wal(Vec::new()).len());
        count(Cost::Logged, logged);
        if core.due_ms().is_some_and(|ms| ms <= self.now_ms) {
            self.in_flight.push_back((at, Event::Due));
        }
        for action in actions {
            match action {
                Action::Send(to, message) => {
                    count(Cost::Sent, postcard::to_vec::<Message>(&message).unwrap().len());
                    let to = self.replicas.iter().position(|other| other.view.me == to).unwrap();
                    self.in_flight.push_back((to, Event::Peer(me, message)));
                }
                Action::Answer(id, answer) => drop(self.answers.insert(id, answer)),
                Action::Alarm(what) => panic!("{what}"),
                _ => {}
            }
        }
        if logged > 0 {
            self.handle(at, Event::Flushed(batch));
        }
    }

    fn settle(&mut self) {
        while let Some((at, event)) = self.in_flight.pop_front() {
            self.handle(at, event);
        }
    }

    fn submit(&mut self, at: usize, request: Request) -> RequestId {
        self.requests += 1;
        self.handle(at, Event::Client(RequestId(self.requests), request));
        RequestId(self.requests)
    }

    /// Sends requests through a node, and delivers messages until all are answered. The coordinator gets the other write before each hop.
    fn ask(&mut self, through: usize, requests: Vec<Request>, other_write: Option<&Request>) -> Vec<Answer> {
        let write = |nodes: &mut Self| other_write.map(|write| nodes.submit(0, write.clone()));
        write(self);
        let ids: Vec<_> = requests.into_iter().map(|request| self.submit(through, request)).collect();
        for _ in 0..20 {
            if ids.iter().all(|id| self.answers.contains_key(id)) {
                break;
            }
            write(self);
            count(Cost::Hops, 1);
            let mut hop = Vec::from(std::mem::take(&mut self.in_flight));
            // A fetch overtakes the deltas, so that its receiver is behind.
            hop.sort_by_key(|(_, event)| !matches!(event, Event::Peer(_, Message::Fetch(..))));
            hop.into_iter().for_each(|(at, event)| self.handle(at, event));
        }
        ids.iter().map(|id| self.answers.remove(id).expect("each request is answered")).collect()
    }

    /// Starts a command. `<dump>` is the dump of a string, and a no-break space is a space within a word.
    fn begin(&self, command: &str) -> Step {
        let word = |word: &str| match word {
            "<dump>" => Dump { contents: Contents::String("v".into()), deadline_ms: None }.to_bytes().into(),
            "<pull>" => self.pull.clone().into(),
            "<push>" => self.push.clone().into(),
            word => word.replace('\u{a0}', " ").into(),
        };
        let words: Vec<ByteString> = command.split(' ').map(word).collect();
        let mut session = Session::without_connection();
        // It refuses to run without a connection.
        session.id = command.starts_with("DOT.XREAD").into();
        internals::begin(&Arguments::kept(&words), &mut session, &self.node).expanded()
    }

    fn reply(&mut self, through: usize, command: &str, other_write: Option<&Request>) -> Reply {
        match self.reply_or_error(through, command, other_write) {
            Reply::Error(why) => panic!("{command:.80}: {why}"),
            reply => reply,
        }
    }

    /// As [`Self::run`], for a command that may fail.
    pub fn attempt(&mut self, command: &str) -> Reply {
        self.reply_or_error(self.first_up(), command, None)
    }

    /// `<history>` and `<no history>` stand for changes of a bucket, which these cores cannot decide.
    fn reply_or_error(&mut self, through: usize, command: &str, other_write: Option<&Request>) -> Reply {
        if let "<history>" | "<no history>" = command {
            internals::keep_writes_of(Vec::from_iter((command == "<history>").then(|| b"k".to_vec())), &self.node);
            return Reply::ok();
        }
        let mut step = self.begin(command);
        let reply = loop {
            step = match step.expanded() {
                Step::Reply(reply) => break reply,
                Step::Ask(requests, finish) => finish(self.ask(through, requests, other_write), &self.node),
                Step::Compute(work, finish) => {
                    work();
                    finish(Vec::new(), &self.node)
                }
                _ => panic!("{command} waits"),
            }
        };
        self.settle();
        self.answers.clear();
        reply
    }

    pub fn sync_device(&mut self) {
        let secret = u128::from(self.requests).to_le_bytes();
        let mut device = Device::open(crdt::Memory::default(), || START_MS, move || Ok(secret)).unwrap();
        let mut subscription = Subscription::default();
        device.connect(b"k");
        self.push.clear();
        for round in 0..4 {
            if round == 3 {
                device.edit(|doc| doc.key("edits").add(1)).unwrap();
            }
            for message in device.poll() {
                if let Some(Opening::Open(_, opened)) = Opening::of(&message).unwrap() {
                    subscription = opened;
                } else if let Task::Push(push) = subscription.receive(&message).unwrap() {
                    self.push = push;
                }
            }
            self.pull = subscription.pull();
            let Reply::Bulk(answer) = self.run("DOT.PULL k <pull>") else { panic!("a pull has no answer") };
            subscription.answered(&answer).into_iter().for_each(|message| device.receive(&message));
        }
        assert!(!self.push.is_empty());
    }

    pub fn run(&mut self, command: &str) -> Reply {
        self.reply(self.first_up(), command, None)
    }

    /// Returns the costs of a command on all nodes, with those of the other client's writes meanwhile.
    pub fn measure(&mut self, through: usize, command: &str, other_write: Option<&str>) -> Costs {
        let other_write = other_write.map(|command| match self.begin(command) {
            Step::Ask(mut requests, _) => requests.remove(0),
            _ => panic!("{command} is no request"),
        });
        Costs::take();
        self.reply(through, command, other_write.as_ref());
        Costs::take()
    }
}
