//! Change feeds and collections: instructions of a write, the cost of a read, idle consumers, and a new device.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use client::{Client as Device, Options};

use crate::resp_client::{Client, request};
use crate::servers::{Server, connect, cpu_seconds, dotted, program, wait_for, words};
use crate::{Filter, verdict};

const DOCUMENTS: usize = 5_000;
const WRITE_RATIO: f64 = 2.0;
const CALLGRIND_PORT: u16 = 27_381;

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    if chosen.has("feed-instructions") {
        let [none, outside, inside] = [None, Some("other:"), Some("key:")].map(|feed| {
            let directory = directory.join(feed.unwrap_or("none"));
            (instructions(&directory.join("long"), feed, 60_000) - instructions(&directory.join("short"), feed, 20_000))
                / 40_000
        });
        println!("feed-instructions-set-outside\t{outside}\t{none}\t{:.3}", outside as f64 / none as f64);
        let ratio = inside as f64 / none as f64;
        println!(
            "feed-instructions-set-inside\t{inside}, {ratio:.2}\ttarget <= {WRITE_RATIO}\t{}",
            verdict(ratio <= WRITE_RATIO)
        );
    }
    if chosen.has("feed-read") {
        reads(&directory.join("reads"));
    }
    if chosen.has("feed-collection") {
        collection(&directory.join("collection"));
    }
}

/// Runs a command for each number, in pipelines of 16.
fn repeat(client: &mut Client, numbers: std::ops::Range<usize>, command: impl Fn(usize) -> String) {
    for from in numbers.clone().step_by(16) {
        client.pipeline(&(from..numbers.end.min(from + 16)).map(|n| words(&command(n))).collect::<Vec<_>>());
    }
}

/// Counts the instructions of a node with one worker that executes so many `SET`s on 10,000 keys.
fn instructions(directory: &Path, feed: Option<&str>, commands: usize) -> u64 {
    std::fs::create_dir_all(directory).expect("a directory");
    let profile = directory.join("profile");
    let mut command = Command::new("valgrind");
    command.args(["--tool=callgrind", &format!("--callgrind-out-file={}", profile.display())]).arg(program());
    command.args([
        "serve",
        "--workers",
        "1",
        "--durability",
        "interval",
        "--port",
        &CALLGRIND_PORT.to_string(),
        "--data",
    ]);
    let mut server =
        Server(command.arg(directory.join("data")).stderr(Stdio::null()).spawn().expect("valgrind is installed"));
    wait_for(CALLGRIND_PORT, "\nloading:0");
    let mut client = connect(CALLGRIND_PORT);
    feed.into_iter().for_each(|prefix| _ = client.run(&format!("DOT.BUCKET SET {prefix} FEED 7d")));
    repeat(&mut client, 0..commands, |n| format!("SET key:{:012} abc", n * 7_919 % 10_000));
    client.send(&request(&["SHUTDOWN"]));
    server.0.wait().expect("it exits");
    let profile = std::fs::read_to_string(profile).expect("callgrind writes a profile");
    profile.lines().find_map(|line| line.strip_prefix("summary: ")?.parse().ok()).expect("a summary")
}

/// Reads ten changes from a small and a large bucket on three nodes with spread keys, and then waits for more.
fn reads(directory: &Path) {
    let (first, port, peer) = dotted(&directory.join("0"), &["--durability", "interval", "--spread-keys"]);
    let others = ["1", "2"].map(|name| dotted(&directory.join(name), &["--durability", "interval", "--join", &peer]).0);
    let mut client = connect(port);
    client.until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 3);
    let cpu = || others.iter().chain([&first]).map(|server| cpu_seconds(server.0.id())).sum::<f64>();
    let mut cursor = String::new();
    for (name, tag) in [("one-partition", "{t}"), ("all-partitions", "")] {
        let [small, large] = [2_000, 200_000].map(|keys| {
            let prefix = format!("{name}{keys}:{tag}");
            client.run(&format!("DOT.BUCKET SET {prefix} FEED 7d"));
            repeat(&mut client, 0..keys, |n| format!("SET {prefix}{n} v"));
            cursor = client.call_frame(&["DOT.CHANGES", &prefix, "$"]).items()[0].text();
            let mut times: Vec<Duration> = (0..21)
                .map(|round| {
                    repeat(&mut client, 0..10, |n| format!("SET {prefix}{} w", n * 97 + round));
                    let began = Instant::now();
                    let reply = client.call_frame(&["DOT.CHANGES", &prefix, &cursor]);
                    assert_eq!(reply.items()[1].items().len(), 10);
                    cursor = reply.items()[0].text();
                    began.elapsed()
                })
                .collect();
            times.sort();
            times[10]
        });
        println!("feed-read-{name}-200000-vs-2000\t{large:.1?}\t{small:.1?}\t{:.2}", large.div_duration_f64(small));
        println!("feed-read-{name}-cursor\t{} B\t\t", cursor.len());
    }
    std::thread::sleep(Duration::from_secs(20));
    let mut block = || {
        cursor =
            client.call_frame(&["DOT.CHANGES", "all-partitions200000:", &cursor, "BLOCK", "1000"]).items()[0].text()
    };
    let began = cpu();
    std::thread::sleep(Duration::from_secs(20));
    let alone = cpu() - began;
    block();
    let began = cpu();
    (0..20).for_each(|_| block());
    println!("feed-read-idle-cpu-in-20-s\t{:.2} s\t{alone:.2} s without a consumer\t", cpu() - began);
}

/// A new device gets a collection, and reconnects after ten edits.
fn collection(directory: &Path) {
    let (_node, port, _) = dotted(&directory.join("node"), &["--durability", "interval", "--http", "127.0.0.1:0"]);
    let mut client = connect(port);
    client.run("DOT.BUCKET SET notes: FEED 7d");
    repeat(&mut client, 0..DOCUMENTS, |n| format!(r#"JSON.SET notes:{{ann}}:{n} $ {{"title":"note{n}"}}"#));
    let url = format!("ws://{}/sync", client.info("http_address"));
    for name in ["new-device", "reconnection"] {
        client.run("CONFIG RESETSTAT");
        let began = Instant::now();
        let device = Device::open(directory.join("device"), Options::new([&url])).expect("a directory");
        let notes = device.collection("notes:{ann}:").expect("it opens");
        notes.wait_synced(Duration::from_secs(600)).expect("it syncs");
        assert_eq!(notes.keys().len(), DOCUMENTS);
        let took = began.elapsed();
        std::thread::sleep(Duration::from_secs(5));
        let stats = client.run("INFO commandstats");
        let pulls = stats.split("cmdstat_dot.pull:calls=").nth(1).and_then(|rest| rest.split(',').next());
        println!("feed-collection-{name}\t{took:.1?}, pulls: {}\t\t", pulls.unwrap_or("0"));
        drop((device, notes));
        repeat(&mut client, 0..10, |n| format!("JSON.SET notes:{{ann}}:{n} $.title 1"));
    }
}
