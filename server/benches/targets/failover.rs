//! Latency, errors and lost writes at a fixed rate while one of three nodes fails, beside Redis with Sentinel.
//!
//! A latency counts from the time at which its request was due. No client retries a request.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::resp_client::Client;
use crate::servers::{Server, connect, dotted, rank_among_owners, redis, wait_for, words};
use crate::{Filter, REDIS_PORT, verdict};

const KEYS: u32 = 100_000;
const VALUE_BYTES: usize = 1_000;
/// Every second request is a `SET` of a new key, and the others are `GET`s.
const REQUESTS_PER_S: u32 = 1_000;
const SECONDS: u32 = 12;
const CONNECTIONS: usize = 800;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);
const EVENT_AT: Duration = Duration::from_secs(2);
const FREEZE_TIME: Duration = Duration::from_secs(6);
/// Sentinel's `down-after-milliseconds`. Its default is 30,000.
const SENTINEL_TIMEOUT_MS: u32 = 1_000;
const SENTINEL_PORT: u16 = REDIS_PORT + 3;
/// The requests of one point of the chart.
const REQUESTS_PER_POINT: usize = 250;
/// The target of the p99.9 during a save or a join.
const TARGET_MS: u128 = 300;

struct Sample {
    number: u32,
    latency: Duration,
    is_ok: bool,
}

struct Outcome {
    samples: Vec<Sample>,
    lost_writes: usize,
}

impl Outcome {
    fn p999_ms(&self) -> u128 {
        let mut latencies: Vec<Duration> = self.samples.iter().map(|sample| sample.latency).collect();
        latencies.sort();
        latencies[latencies.len() * 999 / 1_000].as_millis()
    }

    fn print_points(&self, name: &str) {
        let line = |figure: &dyn Fn(&[Sample]) -> String| {
            self.samples.chunks(REQUESTS_PER_POINT).map(figure).collect::<Vec<_>>().join(" ")
        };
        let longest = |samples: &[Sample]| samples.iter().map(|it| it.latency).max().unwrap_or_default();
        println!("{name}-longest-ms\t{}", line(&|samples| longest(samples).as_millis().to_string()));
        println!("{name}-errors\t{}", line(&|samples| errors(samples).to_string()));
    }
}

fn errors(samples: &[Sample]) -> usize {
    samples.iter().filter(|sample| !sample.is_ok).count()
}

/// The servers to which clients send their requests.
enum Entry {
    /// The two nodes to which nothing happens.
    Nodes([u16; 2]),
    /// The primary, as a Sentinel named it after the last error of any connection.
    Primary(AtomicU16),
}

impl Entry {
    fn port(&self, connection: usize) -> u16 {
        match self {
            Entry::Nodes(ports) => ports[connection % 2],
            Entry::Primary(port) => port.load(Ordering::Relaxed),
        }
    }

    fn rediscover(&self) {
        if let Entry::Primary(port) = self {
            let address = connect(SENTINEL_PORT).run("SENTINEL GET-MASTER-ADDR-BY-NAME main");
            port.store(address.lines().last().and_then(|it| it.parse().ok()).expect("a port"), Ordering::Relaxed);
        }
    }
}

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    for (event, fail) in [("kill", kill as fn(&Server)), ("freeze", freeze)] {
        let name = format!("failover-{event}");
        if !chosen.has(&name) {
            continue;
        }
        let ours = on_dotted(&directory.join(event), |(server, ..)| fail(server));
        let peer = on_sentinel(&directory.join(event), fail);
        let our_ms = ours.p999_ms();
        let peer_ms = peer.p999_ms();
        println!("{name}-p99.9-ms\t{our_ms}\t{peer_ms}");
        println!("{name}-errors\t{}\t{}", errors(&ours.samples), errors(&peer.samples));
        println!("{name}-lost-writes\t{}\t{}", ours.lost_writes, peer.lost_writes);
        ours.print_points(&format!("{name}/dotted"));
        peer.print_points(&format!("{name}/redis"));
    }
    if chosen.has("failover-save") {
        let outcome = on_dotted(&directory.join("save"), |(_, port, _)| connect(*port).run("BGSAVE"));
        print_against_target("failover-save", &outcome);
    }
    if chosen.has("failover-join") {
        let outcome = on_dotted(&directory.join("join"), |(.., peer)| join(&directory.join("join/d"), peer));
        print_against_target("failover-join", &outcome);
    }
}

fn print_against_target(name: &str, outcome: &Outcome) {
    let ms = outcome.p999_ms();
    let failures = errors(&outcome.samples) + outcome.lost_writes;
    let is_met = ms <= TARGET_MS && failures == 0;
    println!("{name}-p99.9-ms\t{ms}, {failures} failures\ttarget <= {TARGET_MS}, 0\t{}", verdict(is_met));
}

fn signal(server: &Server, signal: Signal) {
    kill_process(Pid::from_child(&server.0), signal).expect("it runs");
}

fn kill(server: &Server) {
    signal(server, Signal::KILL);
}

fn freeze(server: &Server) {
    signal(server, Signal::STOP);
    sleep(FREEZE_TIME);
    signal(server, Signal::CONT);
}

/// A node with its client port and its peer address.
type Node = (Server, u16, String);

fn join(data: &Path, peer: &str) -> Node {
    dotted(data, &["--durability", "interval", "--join", peer])
}

/// Lets the event happen to the node that coordinates all keys, as it does to the primary of Redis.
fn on_dotted<T>(directory: &Path, event: impl FnOnce(&Node) -> T) -> Outcome {
    let a = dotted(&directory.join("a"), &["--durability", "interval"]);
    let [b, c] = ["b", "c"].map(|name| join(&directory.join(name), &a.2));
    let mut nodes = [a, b, c];
    connect(nodes[0].1).until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 3);
    nodes.sort_by_cached_key(|(_, port, _)| rank_among_owners(*port));
    let [coordinator, second, third] = &nodes;
    measure(&Entry::Nodes([second.1, third.1]), || event(coordinator))
}

fn on_sentinel(directory: &Path, fail: fn(&Server)) -> Outcome {
    let servers = [0, 1, 2].map(|n| redis(&directory.join(format!("redis-{n}")), "everysec", REDIS_PORT + n));
    for port in [REDIS_PORT + 1, REDIS_PORT + 2] {
        connect(port).run(&format!("REPLICAOF 127.0.0.1 {REDIS_PORT}"));
        wait_for(port, "master_link_status:up");
    }
    let ports = [0, 1, 2].map(|n| SENTINEL_PORT + n);
    let _sentinels = ports.map(|port| sentinel(directory, port));
    for port in ports {
        wait_for(port, "slaves=2,sentinels=3");
    }
    measure(&Entry::Primary(REDIS_PORT.into()), || fail(&servers[0]))
}

fn sentinel(directory: &Path, port: u16) -> Server {
    let file = directory.join(format!("sentinel-{port}.conf"));
    let lines = [
        format!("port {port}"),
        "bind 127.0.0.1".to_owned(),
        format!("sentinel monitor main 127.0.0.1 {REDIS_PORT} 2"),
        format!("sentinel down-after-milliseconds main {SENTINEL_TIMEOUT_MS}"),
        // An election without a winner is repeated after twice this time.
        format!("sentinel failover-timeout main {}", 2 * SENTINEL_TIMEOUT_MS),
    ];
    std::fs::write(&file, lines.join("\n")).expect("a file");
    Server(
        Command::new("redis-server")
            .arg(file)
            .arg("--sentinel")
            .stdout(Stdio::null())
            .spawn()
            .expect("it is installed"),
    )
}

fn set(key: &str) -> Vec<String> {
    let value = std::iter::repeat_with(fastrand::alphanumeric).take(VALUE_BYTES).collect();
    vec!["SET".to_owned(), key.to_owned(), value]
}

/// Fills the servers, and then sends the requests. The result of `event` lives until they are answered.
fn measure<T>(entry: &Entry, event: impl FnOnce() -> T) -> Outcome {
    let mut client = connect(entry.port(0));
    for from in (0..KEYS).step_by(200) {
        client.pipeline(&(from..from + 200).map(|n| set(&format!("old:{n}"))).collect::<Vec<_>>());
    }
    // The servers finish their work on those keys meanwhile.
    let start = Instant::now() + Duration::from_secs(12);
    let next = &AtomicU32::new(0);
    let (mut samples, _kept) = std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..CONNECTIONS).map(|n| scope.spawn(move || send_requests(entry, n, start, next))).collect();
        sleep((start + EVENT_AT).saturating_duration_since(Instant::now()));
        let kept = event();
        (threads.into_iter().flat_map(|thread| thread.join().expect("no client panics")).collect::<Vec<_>>(), kept)
    });
    samples.sort_by_key(|sample| sample.number);

    entry.rediscover();
    let mut client = connect(entry.port(0));
    let acknowledged = samples.iter().filter(|sample| sample.is_ok && is_write(sample.number));
    let lost_writes = acknowledged.filter(|sample| client.run(&format!("EXISTS new:{}", sample.number)) == "0").count();
    Outcome { samples, lost_writes }
}

fn is_write(number: u32) -> bool {
    number.is_multiple_of(2)
}

/// A frozen server accepts no connection once its backlog is full, so that has a timeout too.
fn open(port: u16) -> Option<Client> {
    let stream = TcpStream::connect_timeout(&([127, 0, 0, 1], port).into(), CLIENT_TIMEOUT).ok()?;
    stream.set_nodelay(true).ok()?;
    Some(Client::over(stream).with_timeout(Some(CLIENT_TIMEOUT)))
}

/// Takes the next request whenever this connection is free, and sends it when it is due.
fn send_requests(entry: &Entry, connection: usize, start: Instant, next: &AtomicU32) -> Vec<Sample> {
    let mut port = entry.port(connection);
    let mut client = open(port);
    let mut samples = Vec::new();
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= SECONDS * REQUESTS_PER_S {
            return samples;
        }
        let due = start + Duration::from_secs(1) * number / REQUESTS_PER_S;
        sleep(due.saturating_duration_since(Instant::now()));
        if client.is_none() || port != entry.port(connection) {
            port = entry.port(connection);
            client = open(port);
        }
        let request = if is_write(number) {
            set(&format!("new:{number}"))
        } else {
            words(&format!("GET old:{}", fastrand::u32(..KEYS)))
        };
        let is_ok =
            client.as_mut().is_some_and(|client| client.try_call_frame(&request).is_ok_and(|reply| !reply.is_error()));
        samples.push(Sample { number, latency: due.elapsed(), is_ok });
        if !is_ok {
            client = None;
            entry.rediscover();
        }
    }
}
