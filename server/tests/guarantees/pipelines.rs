//! The commands of a pipeline take effect in their order, whether they travel alone, in batches or not at all, while messages are
//! late or lost and nodes are killed or shut down. The nodes have their real connections, workers and failure detectors.

mod nodes;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;

use fastrand::Rng;
use replica::{Message, PartitionId};
use tokio::task::spawn_local;
use tokio::time::Instant;

use crate::network::Kind;
use nodes::{Client, Nodes, pass, simulate};

const SCRIPT: &str = "\"redis.call('set', KEYS[1], ARGV[1]) return redis.call('get', KEYS[1])\"";

/// A command, or a transaction, on the keys of one client.
enum Operation {
    Set(String, String),
    Get(String),
    GetBoth(String, String),
    Copy(String, String),
    Transaction(String, String),
    Script(String, String),
    Increment(String),
}

impl Operation {
    fn random(client: usize, value: String, rng: &mut Rng) -> Self {
        let mut keys = [format!("a{client}"), format!("b{client}")];
        rng.shuffle(&mut keys);
        let [key, other] = keys;
        match rng.u8(..16) {
            0..5 => Self::Set(key, value),
            5..11 => Self::Get(key),
            11 => Self::GetBoth(key, other),
            12 => Self::Copy(key, other),
            13 => Self::Transaction(key, value),
            14 => Self::Script(key, value),
            _ => Self::Increment(format!("n{client}")),
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Set(key, value) => format!("SET {key} {value}"),
            Self::Get(key) => format!("GET {key}"),
            Self::GetBoth(key, other) => format!("MGET {key} {other}"),
            Self::Copy(from, to) => format!("COPY {from} {to} REPLACE"),
            Self::Transaction(key, value) => format!("MULTI; SET {key} {value}; GET {key}; EXEC"),
            Self::Script(key, value) => format!("EVAL {SCRIPT} 1 {key} {value}"),
            Self::Increment(key) => format!("INCR {key}"),
        }
    }
}

/// The values that the keys of one client may have. A write that has failed may have taken effect.
struct Possible {
    values: BTreeMap<String, BTreeSet<String>>,
    count: RangeInclusive<u64>,
}

impl Possible {
    fn write(&mut self, key: &str, values: BTreeSet<String>, has_failed: bool) {
        let possible = self.values.entry(key.to_owned()).or_default();
        if !has_failed {
            possible.clear();
        }
        possible.extend(values);
    }

    /// Applies an operation, and returns whether it may have this reply.
    fn allows(&mut self, operation: &Operation, reply: &str) -> bool {
        let has_failed = reply.starts_with('-');
        let is_right = match operation {
            Operation::Get(key) => self.values[key].contains(reply),
            Operation::GetBoth(key, other) => reply
                .split_once(' ')
                .is_some_and(|(one, two)| self.values[key].contains(one) && self.values[other].contains(two)),
            Operation::Set(key, value) | Operation::Transaction(key, value) | Operation::Script(key, value) => {
                self.write(key, [value.clone()].into(), has_failed);
                reply == "OK" || reply.trim_start_matches("OK ") == value
            }
            Operation::Copy(from, to) => {
                self.write(to, self.values[from].clone(), has_failed);
                reply == "1"
            }
            Operation::Increment(_) => {
                self.count = self.count.start() + u64::from(!has_failed)..=self.count.end() + 1;
                reply.parse().is_ok_and(|count| self.count.contains(&count))
            }
        };
        is_right || ["-NOQUORUM", "-TRYAGAIN"].contains(&reply)
    }
}

/// Sends random pipelines until told to stop. Returns the number of acknowledged operations, or the history up to a wrong reply.
async fn send_pipelines(
    mut client: Client,
    name: usize,
    mut rng: Rng,
    is_over: Rc<Cell<bool>>,
) -> Result<usize, String> {
    assert_eq!(client.run(&format!("SET a{name} 0; SET b{name} 0")).await, ["OK", "OK"]);
    let values = ["a", "b"].map(|key| (format!("{key}{name}"), ["0".to_owned()].into())).into();
    let mut possible = Possible { values, count: 0..=0 };
    let mut history = Vec::new();
    let mut acknowledged = 0;
    while !is_over.get() {
        let length = [2, 2, 3, 4, 12][rng.usize(..5)];
        let operations: Vec<_> =
            (0..length).map(|at| Operation::random(name, format!("{}", history.len() + at + 1), &mut rng)).collect();
        let text = operations.iter().map(Operation::text).collect::<Vec<_>>().join("; ");
        client.send(&text).await;
        for operation in &operations {
            let reply = client.receive_many(operation.text().split("; ").count()).await.pop().unwrap();
            history.push(format!("{} -> {reply}", operation.text()));
            if !possible.allows(operation, &reply) {
                let last = history[history.len().saturating_sub(16)..].join("\n");
                return Err(format!("{last}\nin the pipeline {text}").replace(SCRIPT, "script"));
            }
            acknowledged += usize::from(!reply.starts_with('-'));
        }
        history.push(String::new());
        pass(rng.u64(..30)).await;
    }
    Ok(acknowledged)
}

/// Gives each link a new delay and a new rate of loss from time to time. A coordinator that is about to end loses nothing, because an
/// owner that lacks one of its writes would hide the later ones until it gives that one up.
async fn disturb(nodes: Rc<Nodes>, fault: Fault, mut rng: Rng) {
    // With a slow way to it, requests reach the coordinator after it has stepped aside.
    let slow_sender = rng.usize(..4);
    loop {
        for (from, links) in nodes.links.borrow_mut().iter_mut().enumerate() {
            for (to, link) in links.iter_mut().enumerate() {
                let delays_ms: &[u64] = match slow_sender {
                    1 | 2 if (from, to) == (slow_sender, 0) => &[60, 150],
                    1 | 2 => &[0, 0, 1, 5],
                    _ => &[0, 0, 1, 5, 30, 150],
                };
                link.delay_ms = *rng.choice(delays_ms).unwrap();
                let may_lose = from != 0 || fault == Fault::None;
                link.lost_percent = if may_lose { *rng.choice(&[0, 0, 10, 50]).unwrap() } else { 0 };
            }
        }
        pass(rng.u64(20..200)).await;
    }
}

/// The fate of the coordinator.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    None,
    Kill,
    Shutdown,
}

async fn run_random(seed: u64) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    let workers = rng.usize(1..=2);
    let flags = format!("--workers {workers} {}", if rng.u8(..3) == 0 { "--spread-keys" } else { "--one-slot" });
    let nodes = Nodes::start(&flags, rng.fork()).await;
    let is_over = Rc::new(Cell::new(false));
    let mut clients = Vec::new();
    for name in 0..24 {
        let client = nodes.connect(1 + name % 2, rng.usize(..workers));
        clients.push(spawn_local(send_pipelines(client, name, rng.fork(), Rc::clone(&is_over))));
    }
    pass(50).await;
    let fault = *rng.choice(&[Fault::None, Fault::Kill, Fault::Shutdown, Fault::Shutdown]).unwrap();
    let disturbance = spawn_local(disturb(Rc::clone(&nodes), fault, rng.fork()));
    pass(rng.u64(..300)).await;
    match fault {
        Fault::None => {}
        Fault::Kill => nodes.kill(0).await,
        Fault::Shutdown => nodes.shut_down(0).await,
    }
    pass(700).await;
    disturbance.abort();
    nodes.links.borrow_mut().iter_mut().flatten().for_each(|link| link.lost_percent = 0);
    is_over.set(true);
    let mut acknowledged = 0;
    for client in clients {
        acknowledged +=
            client.await.unwrap().map_err(|history| format!("seed {seed}, {flags}, {fault:?}:\n{history}"))?;
    }
    assert!(acknowledged > 24, "seed {seed} has tested nothing");
    Ok(())
}

#[test]
#[ignore = "long: simulates whole nodes"]
fn random_pipelines_keep_their_order_through_lost_messages_kills_and_shutdowns() {
    let failures = crate::in_parallel(seeds::range(200), 2, |seed| simulate(seed, run_random(seed)).err());
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// The leaving coordinator relays the write, so its answer comes by another link than its delta.
#[test]
fn read_sees_its_write_while_the_coordinator_shuts_down() {
    for (delay_ms, head_start_ms) in [(60, 0), (60, 30), (150, 0), (150, 30), (150, 100)] {
        simulate(0, async {
            let nodes = Nodes::start("--workers 1 --one-slot", Rng::with_seed(0)).await;
            let mut client = nodes.connect(2, 0);
            assert_eq!(client.run("SET k old").await, ["OK"]);
            pass(100).await;
            nodes.links.borrow_mut()[2][0].delay_ms = delay_ms;
            nodes.links.borrow_mut()[1][2].loses = Some(has_changes);
            client.send("SET k new; GET k").await;
            pass(head_start_ms).await;
            let leaving = Rc::clone(&nodes);
            spawn_local(async move { leaving.shut_down(0).await });
            pass(delay_ms + 50).await;
            nodes.links.borrow_mut()[1][2].loses = None;
            assert_eq!(client.receive_many(2).await, ["OK", "new"], "{delay_ms} ms, {head_start_ms} ms");
        });
    }
}

#[test]
fn lost_write_is_not_retried_behind_a_read_that_has_missed_it() {
    simulate(0, async {
        let nodes = Nodes::start("--workers 1 --one-slot", Rng::with_seed(0)).await;
        let mut client = nodes.connect(2, 0);
        assert_eq!(client.run("SET k old").await, ["OK"]);
        pass(100).await;
        nodes.links.borrow_mut()[2][0].lost_percent = 100;
        client.send("SET k new").await;
        pass(3).await;
        nodes.links.borrow_mut()[2][0].lost_percent = 0;
        client.send("GET k").await;
        pass(10).await;
        nodes.kill(0).await;
        assert_ne!(client.receive_many(2).await, ["OK", "old"]);
    });
}

/// The increment fails, so the retry of the write waits for that of the read, which is slow and starts a third time.
#[test]
fn read_that_is_retried_twice_stays_ahead_of_a_later_write() {
    simulate(0, async {
        let nodes = Nodes::start("--workers 1 --one-slot", Rng::with_seed(0)).await;
        let mut client = nodes.connect(2, 0);
        assert_eq!(client.run("SET k old").await, ["OK"]);
        pass(100).await;
        assert_eq!(client.run("GET k").await, ["old"]);
        nodes.links.borrow_mut()[2][0].delay_ms = 100;
        nodes.links.borrow_mut()[2][1].delay_ms = 100;
        client.send("GET k; INCR n; GET k; SET k new").await;
        pass(150).await;
        nodes.kill(0).await;
        assert_ne!(client.receive_many(4).await[2], "new");
    });
}

fn has_changes(message: &Message) -> bool {
    Kind::of(std::slice::from_ref(message)) != Kind::Other
}

/// The number of commands whose replies fill a connection's output. They and the commands behind them arrive in one read.
const FILLERS: usize = 66;

/// Sends commands that start only when the client reads, under the confirmation that their connection gets now.
async fn send_behind_large_replies(client: &mut Client, commands: &str) {
    pass(100).await;
    client.send(&format!("GET k; {}{commands}", "COMMAND DOCS; ".repeat(FILLERS - 1))).await;
    pass(100).await;
}

#[test]
fn confirmation_from_before_a_slot_move_is_not_used_after_it() {
    simulate(0, async {
        let nodes = Nodes::start("--workers 1 --spread-keys", Rng::with_seed(0)).await;
        let mut operator = nodes.connect(0, 0);
        assert_eq!(operator.run("SET k v").await, ["OK"]);
        let mut reader = nodes.connect(2, 0);
        send_behind_large_replies(&mut reader, "GET k").await;
        // The reader's node sees the key leave its partition, and does not get it in the new one.
        let is_of_target = |message: &Message| message.partition() == PartitionId::of_slot(0) && has_changes(message);
        nodes.links.borrow_mut().iter_mut().for_each(|links| links[2].loses = Some(is_of_target));
        assert_eq!(operator.run("DOT.SLOTS GATHER PREFIX k").await, ["OK"]);
        pass(3_000).await;
        assert_eq!(reader.receive_many(FILLERS + 1).await[FILLERS], "v");
    });
}

#[test]
fn read_does_not_wait_for_the_confirmation_of_a_stalled_worker() {
    simulate(0, async {
        let nodes = Nodes::start("--workers 2 --spread-keys", Rng::with_seed(0)).await;
        let mut client = nodes.connect(1, 1);
        // The slot of this key is 12182, which belongs to the second worker.
        assert_eq!(client.run("SET foo v").await, ["OK"]);
        pass(100).await;
        nodes.stall(1, 0);
        let began = Instant::now();
        assert_eq!(client.run(&["GET foo"; 16].join("; ")).await, ["v"; 16]);
        assert!(began.elapsed().as_millis() < 100, "in virtual time");
    });
}

#[test]
fn read_of_the_own_copy_does_not_pass_a_write_that_waits_for_memory() {
    simulate(0, async {
        let nodes = Nodes::start("--workers 1 --one-slot", Rng::with_seed(0)).await;
        let mut client = nodes.connect(0, 0);
        assert_eq!(client.run("SET k old; SETRANGE large 999999 x").await, ["OK", "1000000"]);
        // The `ECHO` keeps the other two out of a batch.
        send_behind_large_replies(&mut client, "SET k new; ECHO -; GET k").await;
        nodes.is_congested.set(true);
        let mut copiers: Vec<_> = (0..24).map(|_| nodes.connect(0, 0)).collect();
        for (number, copier) in copiers.iter_mut().enumerate() {
            copier.send(&format!("COPY large {number}")).await;
        }
        pass(20).await;
        client.receive_many(FILLERS).await;
        pass(20).await;
        nodes.is_congested.set(false);
        assert_eq!(client.receive_many(3).await, ["OK", "-", "new"]);
    });
}
