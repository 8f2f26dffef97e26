//! Documents and devices: the cost of an edit by the size and number of documents, bytes on the wire, and idle devices.

use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use crdt::Memory;
use crdt::hub::{Device, SUBPROTOCOL, Status};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{self, ClientRequestBuilder, Message, WebSocket};

use crate::servers::{connect, cpu_seconds, dotted, resident_mb};
use crate::{Filter, verdict};

const EDITS: u32 = 50_000;
const EDIT_RATIO: f64 = 3.0;
const KEYSTROKE_BYTES: usize = 100;
const IDLE_DEVICES: usize = 5_000;
const IDLE_KB: f64 = 50.0;
const LARGE_DOCUMENTS: usize = 20;
const IDLE_COLLECTIONS: usize = 300;

/// A device on a WebSocket, and the bytes of its frames in both directions.
struct Connected {
    device: Device<Memory>,
    socket: WebSocket<TcpStream>,
    bytes: [usize; 2],
}

fn socket_to(address: &str) -> WebSocket<TcpStream> {
    let request = ClientRequestBuilder::new(format!("ws://{address}/sync").parse().expect("a URL"))
        .with_sub_protocol(SUBPROTOCOL);
    let (stream, config) =
        (TcpStream::connect(address).expect("the node listens"), WebSocketConfig::default().read_buffer_size(4_096));
    stream.set_nodelay(true).expect("a socket");
    tungstenite::client::client_with_config(request, stream, Some(config)).expect("a handshake").0
}

impl Connected {
    fn new(address: &str, key: &str) -> Self {
        let socket = socket_to(address);
        let secret = || Ok(fastrand::u128(..).to_le_bytes());
        let mut device = Device::open(
            Memory::default(),
            || std::time::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64),
            secret,
        )
        .expect("empty storage");
        device.connect(key.as_bytes());
        let mut connected = Self { device, socket, bytes: [0; 2] };
        connected.until(|_| true);
        connected
    }

    /// Carries messages until the device is synced and its value is as wanted. Returns their bytes.
    fn until(&mut self, is_wanted: impl Fn(&crdt::Json) -> bool) -> [usize; 2] {
        loop {
            for message in self.device.poll() {
                self.bytes[0] += 8 + message.len();
                self.socket.send(Message::binary([&[1, 0], &message[..]].concat())).expect("the node reads");
            }
            if self.device.status() == Status::Synced && is_wanted(&self.device) {
                return std::mem::take(&mut self.bytes);
            }
            if let Some(message) = self.socket.read().expect("the node answers").into_data().get(2..) {
                self.bytes[1] += 4 + message.len();
                self.device.receive(message);
            }
        }
    }
}

/// Returns an object of records that has about this size as JSON.
fn records(bytes: usize) -> String {
    let record = |n: usize| {
        (
            format!("item{n}"),
            json!({"name": format!("{:032x}", fastrand::u128(..)), "price": n, "tags": ["a", "b"], "done": false}),
        )
    };
    (0..bytes / 100).map(record).collect::<Value>().to_string()
}

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    if chosen.has("documents-devices") {
        devices(&directory.join("devices"));
    }
    if chosen.has("documents-large") {
        large_documents(&directory.join("large"));
    }
    if chosen.has("documents-collections") {
        idle_collections(&directory.join("collections"));
    }
}

/// Returns the node's CPU time for each of so many calls, in microseconds.
fn cpu_us_each(process: u32, count: usize, call: impl FnMut(usize)) -> f64 {
    let before = cpu_seconds(process);
    (0..count).for_each(call);
    (cpu_seconds(process) - before) * 1e6 / count as f64
}

/// Edits one array of 1 MB of records, and then twenty in turn.
fn large_documents(directory: &Path) {
    let (node, port, _) = dotted(directory, &["--durability", "interval"]);
    let (process, mut redis) = (node.0.id(), connect(port));
    let task = |id: usize| json!({"id": id, "title": format!("{:032x}", fastrand::u128(..)), "due": id, "done": false, "tags": ["a"]});
    let before = resident_mb(process);
    let [one, all] = [1, LARGE_DOCUMENTS].map(|count| {
        for n in 0..count {
            let tasks = (0..10_000).map(task).collect::<Value>().to_string();
            redis.call(&["JSON.SET".to_owned(), format!("tasks:{count}:{n}"), "$".to_owned(), tasks]);
            redis.run(&format!("JSON.SET tasks:{count}:{n} $[0].done true"));
        }
        cpu_us_each(process, 10_000, |n| {
            redis.run(&format!("JSON.SET tasks:{count}:{} $[{}].due {n}", n % count, fastrand::usize(..500)));
        })
    });
    let each_mb = (resident_mb(process) - before) / (1 + LARGE_DOCUMENTS) as f64;
    println!("documents-large-memory\t{each_mb:.1} MB resident for each");
    println!("documents-large-edit-among-{LARGE_DOCUMENTS}-to-alone\t{all:.0} us\t{one:.0} us\t{:.2}", all / one);
}

/// Edits one user's document beside the idle collections of others. No key has a hash tag, and every partition has some.
fn idle_collections(directory: &Path) {
    let (node, port, _) = dotted(directory, &["--durability", "interval", "--http", "127.0.0.1:0"]);
    let (process, mut redis) = (node.0.id(), connect(port));
    let address = redis.info("http_address");
    redis.run("DOT.BUCKET SET user: FEED 7d");
    (0..5_000).for_each(|n| _ = redis.run(&format!("JSON.SET user:{}:{n} $ 1", n % IDLE_COLLECTIONS)));
    let follow = |user: usize| {
        let mut socket = socket_to(&address);
        let request = json!({"prefix": format!("user:{user}:")}).to_string();
        socket.send(Message::binary([&[1, 0, 11], request.as_bytes()].concat())).expect("the node reads");
        socket.read().expect("the node answers");
        socket
    };
    // The pause lets the node finish all that an edit causes.
    let mut edit = |n: usize| {
        redis.run(&format!("JSON.SET user:writer:{n} $ 1"));
        std::thread::sleep(Duration::from_millis(10));
    };
    let alone = cpu_us_each(process, 500, &mut edit);
    let (first, before) = (follow(0), resident_mb(process));
    let beside_one = cpu_us_each(process, 500, &mut edit);
    let others: Vec<_> = (1..IDLE_COLLECTIONS).map(follow).collect();
    let each_kb = (resident_mb(process) - before) * 1_000.0 / others.len() as f64;
    let beside_all = cpu_us_each(process, 500, &mut edit);
    println!("documents-collections-memory\t{each_kb:.0} KB for each");
    println!(
        "documents-collections-edit-beside-0-1-{IDLE_COLLECTIONS}\t{alone:.0} us\t{beside_one:.0} us\t{beside_all:.0} us"
    );
    drop((first, others));
}

fn devices(directory: &Path) {
    let (node, port, _) = dotted(directory, &["--durability", "interval", "--http", "127.0.0.1:0"]);
    let mut redis = connect(port);
    let address = &redis.info("http_address");

    let before = resident_mb(node.0.id());
    let idle: Vec<Connected> = (0..IDLE_DEVICES)
        .map(|n| {
            redis.call(&["JSON.SET".to_owned(), format!("idle:{n}"), "$".to_owned(), records(200)]);
            Connected::new(address, &format!("idle:{n}"))
        })
        .collect();
    std::thread::sleep(Duration::from_secs(2));
    let each_kb = (resident_mb(node.0.id()) - before) * 1_000.0 / IDLE_DEVICES as f64;
    println!("documents-idle-device\t{each_kb:.1} KB\ttarget {IDLE_KB} KB\t{}", verdict(each_kb <= IDLE_KB));
    drop(idle);

    let [small, large] = [1_000, 1_000_000].map(|bytes| {
        let (key, before) = (format!("doc:{bytes}"), resident_mb(node.0.id()));
        redis.call(&["JSON.SET".to_owned(), key.clone(), "$".to_owned(), records(bytes)]);
        let stored = redis.run(&format!("MEMORY USAGE {key}"));
        println!("documents-size-{bytes}\t{stored} bytes stored, {:.0} MB resident", resident_mb(node.0.id()) - before);
        let began = Instant::now();
        for n in 0..EDITS {
            redis.run(&format!("JSON.SET {key} $.item{}.price {n}", fastrand::usize(..bytes / 100)));
        }
        began.elapsed() / EDITS
    });
    let ratio = large.as_secs_f64() / small.as_secs_f64();
    println!("documents-edit-1MB-to-1KB\t{large:.1?}\t{small:.1?}\t{ratio:.2} {}", verdict(ratio <= EDIT_RATIO));

    let [mut writer, mut reader] = [(); 2].map(|()| Connected::new(address, "doc:1000000"));
    let mut type_one = |at: usize| {
        writer.device.edit(|doc| doc.key("note").text().insert(at, "x")).expect("an edit");
        writer.until(|_| true)
    };
    let has_typed = |count: usize| {
        move |doc: &crdt::Json| doc.key("note").and_then(crdt::Json::text).is_some_and(|it| it.len() == count)
    };
    (0..200).for_each(|at| _ = type_one(at));
    reader.until(has_typed(200));
    let (up, down) = (type_one(200)[0], reader.until(has_typed(201))[1]);
    println!(
        "documents-keystroke\t{up} bytes up, {down} down\ttarget {KEYSTROKE_BYTES}\t{}",
        verdict(up.max(down) <= KEYSTROKE_BYTES)
    );
    let mut away = reader.device;
    (201..301).for_each(|at| _ = type_one(at));
    away.connect(b"doc:1000000");
    let mut back = Connected::new(address, "none");
    back.device = away;
    println!("documents-catch-up-100-keystrokes\t{} bytes", back.until(has_typed(301)).iter().sum::<usize>());
}
