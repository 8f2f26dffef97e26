//! What a bucket with `HISTORY` costs: a `SET`, a flush as other clients feel it, and an undo.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::Filter;
use crate::load::Load;
use crate::servers::{Server, connect, dotted, program};

const FLAGS: [&str; 2] = ["--durability", "interval"];
const WRITES: u32 = 1_000_000;
/// Among so many keys, nearly every write has its own.
const ANY_KEY: u32 = u32::MAX / 2;

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    for pipeline in [16, 1] {
        let name = format!("history-p{pipeline}-set");
        if chosen.has(&name) {
            let (with, port) = node_with_history(&directory.join(&name));
            let (without, plain_port, _) = dotted(&directory.join(format!("{name}-plain")), &FLAGS);
            let load = Load::new("set", pipeline);
            // Then the measured writes replace values.
            Load { command: "get", ..load }.fill([port, plain_port]);
            load.compare(&name, (&[&with], &[port]), (&[&without], &[plain_port]));
        }
    }
    for keys in [1_000, 100_000, ANY_KEY] {
        let name = format!("history-undo-{}-keys", keys.min(WRITES));
        if chosen.has(&name) {
            undo_writes(&name, &directory.join(&name), keys);
        }
    }
    if chosen.has("history-flush") {
        flush(&directory.join("flush"));
    }
}

fn node_with_history(directory: &Path) -> (Server, u16) {
    let (node, port, _) = dotted(directory, &FLAGS);
    connect(port).run("DOT.BUCKET SET key: HISTORY 7d");
    (node, port)
}

/// Sets random keys among so many, and returns the time that it took.
fn write(port: u16, keys: u32) -> Duration {
    let began = Instant::now();
    Load { keys, requests: WRITES, ..Load::new("set", 16) }.run(port);
    began.elapsed()
}

/// Takes back the writes from a time on, and returns the time that it took.
fn undo(port: u16, since: &str) -> Duration {
    let began = Instant::now();
    let mut command = Command::new(program());
    command.args(["undo", "--yes", "--since", since, "--node", &format!("127.0.0.1:{port}")]);
    assert!(command.stdout(Stdio::null()).status().expect("the binary runs").success());
    began.elapsed()
}

fn undo_writes(name: &str, directory: &Path, keys: u32) {
    let (_node, port) = node_with_history(directory);
    let (made, undone) = (write(port, keys), undo(port, "1h"));
    assert_eq!(connect(port).run("DBSIZE"), "0");
    println!("{name}\t{undone:.1?}\t{made:.1?} to write\t{:.2}", undone.div_duration_f64(made));
}

fn flush(directory: &Path) {
    let (_node, port) = node_with_history(directory);
    write(port, ANY_KEY);
    let began = Instant::now();
    let flush = std::thread::spawn(move || connect(port).run("FLUSHDB"));
    let (mut client, mut longest) = (connect(port), Duration::ZERO);
    while !flush.is_finished() {
        let asked = Instant::now();
        client.run("SET other 1");
        longest = longest.max(asked.elapsed());
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(flush.join().expect("the flush succeeds"), "OK");
    println!("history-flush\t{:.1?}, another client waits {longest:.1?} at most\t\t", began.elapsed());
}
