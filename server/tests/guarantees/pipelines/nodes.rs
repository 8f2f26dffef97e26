//! Three whole nodes on one thread, in virtual time. Only their sockets, their disks and the scheduling of their threads are not real.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use clap::{Args as _, FromArgMatches as _};
use fastrand::Rng;
use replica::{ClusterId, Incarnation, Member, Members, Message, NodeId, PartitionId, PartitionSet, View};
use server::ServeOptions;
use server::internals::peer::Lane;
use server::internals::{Frame, SimulatedNode, Thread, simulate_time};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio::time::Instant;

use crate::cluster::id;
use crate::network::plain;

pub fn simulate<T>(seed: u64, scenario: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    fastrand::seed(seed);
    LocalSet::new().block_on(&runtime, async {
        simulate_time();
        scenario.await
    })
}

pub async fn pass(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// One direction between two nodes. It keeps the order of its frames, and loses no gossip.
#[derive(Default)]
pub struct Link {
    pub delay_ms: u64,
    pub lost_percent: u8,
    /// Chooses further messages to lose, by their [`plain`] forms.
    pub loses: Option<fn(&Message) -> bool>,
    in_flight: VecDeque<(Instant, Frame)>,
}

struct Process {
    node: SimulatedNode,
    /// Each with the flag that stalls it.
    threads: Vec<(JoinHandle<()>, Rc<Cell<bool>>)>,
}

/// Node 0 coordinates the slot of gathered keys.
pub struct Nodes {
    ids: Vec<NodeId>,
    processes: [RefCell<Option<Process>>; 3],
    /// By sender and receiver.
    pub links: RefCell<[[Link; 3]; 3]>,
    /// Whether large frames stay in their senders' queues.
    pub is_congested: Cell<bool>,
}

fn spawn(mut thread: Thread) -> (JoinHandle<()>, Rc<Cell<bool>>) {
    let is_stalled = Rc::new(Cell::new(false));
    let flag = Rc::clone(&is_stalled);
    (
        spawn_local(poll_fn(move |context| if flag.get() { Poll::Pending } else { thread.as_mut().poll(context) })),
        is_stalled,
    )
}

impl Nodes {
    /// Starts the nodes, and waits until they have found each other.
    pub async fn start(flags: &str, mut rng: Rng) -> Rc<Self> {
        let member = |number: usize| {
            let address = ([127, 0, 0, 1], number as u16 + 1).into();
            (id(number), Member::starting(format!("n{number}"), address, address, Incarnation(1), PartitionSet::all()))
        };
        let members = Members { cluster: ClusterId(Some(id(0).0)), ..Members::new(3, (0..3).map(member).collect()) };
        let view = View::new(id(0), members.clone(), (0..3).map(id).collect());
        let ids = view.replicas(PartitionId::of_slot(0)).serving.clone();
        let start = |index: usize| {
            let words = ["dotted", "--in-memory"].into_iter().chain(flags.split(' '));
            let matches = ServeOptions::augment_args(clap::Command::new("dotted")).get_matches_from(words);
            let options = ServeOptions::from_arg_matches(&matches).unwrap();
            let (node, threads) = SimulatedNode::new(ids[index], members.clone(), options).unwrap();
            RefCell::new(Some(Process { node, threads: threads.into_iter().map(spawn).collect() }))
        };
        let processes = [0, 1, 2].map(start);
        let nodes = Rc::new(Self { ids, processes, links: RefCell::default(), is_congested: Cell::new(false) });
        let network = Rc::clone(&nodes);
        spawn_local(async move {
            loop {
                network.carry_frames(&mut rng);
                pass(1).await;
            }
        });
        pass(1_000).await;
        nodes
    }

    fn carry_frames(&self, rng: &mut Rng) {
        let now = Instant::now();
        let lanes = if self.is_congested.get() { &Lane::ALL[..1] } else { &Lane::ALL };
        for (from, links) in self.links.borrow_mut().iter_mut().enumerate() {
            if let Some(sender) = &mut *self.processes[from].borrow_mut() {
                for (to, frame) in lanes.iter().flat_map(|lane| sender.node.take_frames(*lane)) {
                    let link = &mut links[self.ids.iter().position(|id| *id == to).unwrap()];
                    let messages = || frame.messages().iter().flat_map(|message| plain(self.ids[from], message));
                    let is_lost = !frame.messages().is_empty() && rng.u8(..100) < link.lost_percent;
                    if !is_lost && !link.loses.is_some_and(|loses| messages().any(|message| loses(&message))) {
                        link.in_flight.push_back((now + Duration::from_millis(link.delay_ms), frame));
                    }
                }
            }
            for (link, receiver) in links.iter_mut().zip(&self.processes) {
                while let Some((_, frame)) = link.in_flight.pop_front_if(|(due, _)| *due <= now) {
                    if let Some(receiver) = &*receiver.borrow() {
                        receiver.node.receive(self.ids[from], frame);
                    }
                }
            }
        }
    }

    fn with<T>(&self, node: usize, work: impl FnOnce(&mut Process) -> T) -> T {
        work(self.processes[node].borrow_mut().as_mut().unwrap())
    }

    pub fn connect(&self, node: usize, worker: usize) -> Client {
        Client(BufReader::new(self.with(node, |process| process.node.connect(worker, 64 * 1024))))
    }

    pub fn stall(&self, node: usize, worker: usize) {
        self.with(node, |process| process.threads[worker].1.set(true));
    }

    /// Ends a node's process. Its peers get the frames that it has sent, and then see their connections close.
    pub async fn kill(&self, node: usize) {
        self.processes[node].take().unwrap().threads.iter().for_each(|(thread, _)| thread.abort());
        while self.links.borrow()[node].iter().any(|link| !link.in_flight.is_empty()) {
            pass(1).await;
        }
        for peer in (0..3).filter(|peer| *peer != node) {
            self.with(peer, |process| process.node.disconnect(self.ids[node]));
        }
    }

    pub async fn shut_down(&self, node: usize) {
        self.with(node, |process| process.node.shut_down()).await;
        pass(1).await;
        self.kill(node).await;
    }
}

pub struct Client(BufReader<DuplexStream>);

impl Client {
    /// Sends commands in one write. They are separated by semicolons.
    pub async fn send(&mut self, commands: &str) {
        self.0.write_all(format!("{}\r\n", commands.replace("; ", "\r\n")).as_bytes()).await.unwrap();
    }

    /// Returns the next reply. An error starts with `-`, and the elements of an array are separated by spaces.
    pub async fn receive(&mut self) -> String {
        let mut parts = Vec::new();
        let mut missing = 1;
        while missing > 0 {
            missing -= 1;
            let mut line = String::new();
            let read = tokio::time::timeout(Duration::from_secs(60), self.0.read_line(&mut line)).await;
            assert!(read.expect("each command is answered").unwrap() > 0, "the connection stays open");
            match line.trim_end().split_at(1) {
                ("$" | "*", "-1") => parts.push("nil".to_owned()),
                ("*", count) => missing += count.parse::<usize>().unwrap(),
                ("$", bytes) => {
                    let mut value = vec![0; bytes.parse::<usize>().unwrap() + 2];
                    self.0.read_exact(&mut value).await.unwrap();
                    parts.push(String::from_utf8(value).unwrap().trim_end().to_owned());
                }
                ("-", why) => parts.push(format!("-{}", why.split(' ').next().unwrap())),
                (_, text) => parts.push(text.to_owned()),
            }
        }
        parts.join(" ")
    }

    pub async fn receive_many(&mut self, count: usize) -> Vec<String> {
        let mut replies = Vec::new();
        for _ in 0..count {
            replies.push(self.receive().await);
        }
        replies
    }

    pub async fn run(&mut self, commands: &str) -> Vec<String> {
        self.send(commands).await;
        self.receive_many(commands.split("; ").count()).await
    }
}
