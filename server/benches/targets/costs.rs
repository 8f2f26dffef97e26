//! Costs that should follow the work: queues with a long history, commands on large keys, disk after a flush,
//! and data beyond the memory budget.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::load::Load;
use crate::resp_client::Client;
use crate::servers::{Server, connect, cpu_seconds, dotted, redis, resident_mb, words};
use crate::{Filter, REDIS_PORT, verdict, wait_until_quiet};

const ELEMENTS: usize = 1_000_000;
/// The commands that fill a key: `#` stands for a number.
const SET: &str = "SADD big m#";
const LIST: &str = "RPUSH big m#";
const SORTED_SET: &str = "ZADD big # m#";
const KEYS: &str = "SET m# value";

/// A command that fills the server, and those to time after it.
const LARGE: [(&str, &[&str]); 8] = [
    (SET, &["SMEMBERS big", "RENAME big other", "DEL other"]),
    (LIST, &["LINSERT big AFTER m5 new", "LRANGE big 0 -1", "UNLINK big"]),
    (LIST, &["LTRIM big 0 999"]),
    (SORTED_SET, &["ZRANGEBYSCORE big 5 9", "ZREMRANGEBYSCORE big 1000 +inf"]),
    (SORTED_SET, &["ZREMRANGEBYRANK big 0 -1001"]),
    ("ZADD big 0 m#", &["ZREMRANGEBYLEX big - (m999"]),
    ("XADD big * field m#", &["XTRIM big MAXLEN 1000"]),
    (KEYS, &["KEYS *", "FLUSHALL ASYNC"]),
];

/// The commands of one job, for each kind of queue.
const QUEUES: [(&str, [&str; 2]); 3] = [
    ("zset", ["ZADD queue # job#", "ZPOPMIN queue"]),
    ("set", ["SADD queue job#", "SPOP queue"]),
    ("list", ["RPUSH queue job#", "LPOP queue"]),
];

/// Target for the longest wait of another client's `GET` during a command on a large key.
const LONGEST_WAIT: Duration = Duration::from_millis(50);

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    let start = |name: &str| {
        let directory = directory.join(name);
        let (ours, port, _) = dotted(&directory.join("dotted"), &["--durability", "interval"]);
        [(ours, port), (redis(&directory.join("redis"), "everysec", REDIS_PORT), REDIS_PORT)]
    };
    for (kind, job) in QUEUES.into_iter().filter(|(kind, _)| chosen.has(&format!("costs-queue-{kind}"))) {
        let [ours, theirs] = start(kind).map(|(server, port)| queue::<10>(&server, port, &job));
        let restarted = start(kind).map(|(server, port)| queue::<1>(&server, port, &job)[0]);
        for (when, [ours, theirs]) in
            [("first", [ours[0], theirs[0]]), ("last", [ours[9], theirs[9]]), ("restarted", restarted)]
        {
            println!("costs-queue-{kind}-{when}\t{ours:.1} us\t{theirs:.1} us\t{:.2}", ours / theirs);
        }
    }
    let name_of =
        |command: &str| format!("costs-large-{}", command.split(' ').next().unwrap_or_default().to_lowercase());
    for (fill, commands) in LARGE.into_iter().filter(|(_, all)| all.iter().any(|it| chosen.has(&name_of(it)))) {
        let servers = start(&name_of(commands[0]));
        servers.iter().for_each(|(_, port)| repeat(&mut connect(*port), &[fill], 0..ELEMENTS));
        for command in commands {
            let [(ours, waited), (theirs, _)] = [0, 1].map(|at| time_with_reader(servers[at].1, command));
            println!("{}\t{ours:.1?}\t{theirs:.1?}\t{:.1}", name_of(command), ours.div_duration_f64(theirs));
            let met = verdict(waited <= LONGEST_WAIT);
            println!("{}-longest-get\t{waited:.1?}\ttarget <= {LONGEST_WAIT:?}\t{met}", name_of(command));
        }
    }
    for length in [1_000, ELEMENTS].into_iter().filter(|_| chosen.has("costs-capped-stream")) {
        let add = format!("XADD capped MAXLEN {length} * field m#");
        let [ours, theirs] = start(&format!("capped-{length}")).map(|(server, port)| {
            repeat(&mut connect(port), &[&add], 0..length);
            wait_until_quiet(server.0.id());
            queue::<3>(&server, port, &[&add]).iter().sum::<f64>() / 3.0
        });
        println!("costs-capped-stream-{length}\t{ours:.1} us\t{theirs:.1} us\t{:.2}", ours / theirs);
    }
    if chosen.has("costs-conflicts") {
        let (_server, port, _) = dotted(&directory.join("conflicts"), &["--durability", "interval"]);
        list_conflicts(port);
    }
    if chosen.has("costs-disk-after-flushall") {
        disk_after_flush(&directory.join("flush"));
    }
    if chosen.has("costs-beyond-memory") {
        beyond_memory(start("beyond"), &directory.join("beyond/dotted"));
    }
}

/// Lists ten conflicts among a million keys, beside a search that reads every key.
fn list_conflicts(port: u16) {
    let client = &mut connect(port);
    repeat(client, &["SET s# value", "HSET h# field value", "ZADD z# 1 member", "JSON.SET j# $ {}"], 0..ELEMENTS / 4);
    repeat(client, &["DOT.SET s# - other", "DOT.SET h# - other FIELD field"], 0..5);
    let [listing, search] =
        ["DOT.CONFLICTS 0 COUNT 100", "KEYS none*"].map(|command| time_with_reader(port, command).0);
    println!("costs-conflicts\t{listing:.1?}\t{search:.1?}\t{:.3}", listing.div_duration_f64(search));
}

/// Runs the commands once for each number, pipelined.
fn repeat(client: &mut Client, commands: &[&str], numbers: std::ops::Range<usize>) {
    for from in numbers.clone().step_by(100) {
        let of_number = |number: usize| commands.iter().map(move |it| words(&it.replace('#', &number.to_string())));
        client.pipeline(&(from..numbers.end.min(from + 100)).flat_map(of_number).collect::<Vec<_>>());
    }
}

/// Returns the microseconds of CPU per job for `N` runs of 100,000 jobs.
fn queue<const N: usize>(server: &Server, port: u16, job: &[&str]) -> [f64; N] {
    let mut client = connect(port);
    let tenth = ELEMENTS / 10;
    std::array::from_fn(|part| {
        let before = cpu_seconds(server.0.id());
        repeat(&mut client, job, part * tenth..(part + 1) * tenth);
        (cpu_seconds(server.0.id()) - before) * 1e6 / tenth as f64
    })
}

/// Returns the time that a command takes, and the longest that another client's `GET` took meanwhile.
fn time_with_reader(port: u16, command: &str) -> (Duration, Duration) {
    let timed = |client: &mut Client, command: &str| {
        let began = Instant::now();
        client.run(command);
        began.elapsed()
    };
    let (mut client, mut reader) = (connect(port), connect(port));
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reading = scope.spawn(|| {
            let mut longest = timed(&mut reader, "GET {big}");
            while !is_over.load(Ordering::Relaxed) {
                longest = longest.max(timed(&mut reader, "GET {big}"));
                std::thread::sleep(Duration::from_millis(1));
            }
            longest
        });
        let took = timed(&mut client, command);
        is_over.store(true, Ordering::Relaxed);
        (took, reading.join().expect("the reader is answered"))
    })
}

/// Writes 240 MB that do not compress, flushes them, and measures the data directory a minute later.
fn disk_after_flush(directory: &Path) {
    let (_node, port, _) = dotted(directory, &["--durability", "interval"]);
    let mut client = connect(port);
    let mut random = fastrand::Rng::with_seed(0);
    for key in 0..24_000 {
        let value: String = std::iter::repeat_with(|| random.alphanumeric()).take(10_000).collect();
        client.call(&["SET".to_owned(), key.to_string(), value]);
    }
    let before = used_megabytes(directory);
    client.run("FLUSHALL");
    std::thread::sleep(Duration::from_secs(60));
    println!("costs-disk-after-flushall\t{} MB of {before} MB\t\t", used_megabytes(directory));
}

/// Writes 1 GB that does not compress, ten times the cache, and reads its keys uniformly.
fn beyond_memory([(ours, port), (theirs, _)]: [(Server, u16); 2], data: &Path) {
    const KEYS: u32 = 1_000_000;
    connect(port).run("CONFIG SET cache-bytes 100000000");
    for port in [port, REDIS_PORT] {
        let mut client = connect(port);
        let mut random = fastrand::Rng::with_seed(0);
        let mut set = |key: u32| {
            let value = std::iter::repeat_with(|| random.alphanumeric()).take(1_000).collect();
            vec!["SET".to_owned(), format!("key:{key:012}"), value]
        };
        for from in (0..KEYS).step_by(100) {
            client.pipeline(&(from..from + 100).map(&mut set).collect::<Vec<_>>());
        }
    }
    [&ours, &theirs].iter().for_each(|server| wait_until_quiet(server.0.id()));
    // Otherwise the figure would depend on how much of the files the system happens to have cached.
    Command::new("find").arg(data).args(["-type", "f", "-exec", "cksum", "{}", "+"]).output().expect("find runs");
    let load = Load { keys: KEYS, ..Load::new("get", 16) };
    load.compare("costs-beyond-memory-get", (&[&ours], &[port]), (&[&theirs], &[REDIS_PORT]));
    let [ours, theirs] = [ours, theirs].map(|server| resident_mb(server.0.id()));
    println!("costs-beyond-memory-rss\t{ours:.0} MB\t{theirs:.0} MB\t{:.2}", ours / theirs);
}

fn used_megabytes(directory: &Path) -> u64 {
    let output = Command::new("du").arg("-sm").arg(directory).output().expect("du runs");
    let text = String::from_utf8_lossy(&output.stdout);
    text.split_whitespace().next().and_then(|megabytes| megabytes.parse().ok()).expect("du prints a size")
}
