//! The server CPU that the commands of applications take, beside Redis and Valkey. Three nodes are compared with a primary and two replicas.

use std::path::Path;
use std::time::Duration;

use crate::resp_client::request;
use crate::servers::{Server, connect, cpu_seconds, dotted, peer, wait_for, words};
use crate::{Filter, REDIS_PORT};

const CONNECTIONS: usize = 4;
const PIPELINED_OPERATIONS: usize = 16;
/// The kernel counts CPU time in hundredths of a second.
const MEASURED_CPU_SECONDS: f64 = 1.0;

/// A name, how often to run the commands that fill it, those commands, and the commands of an operation. In them, `#` counts the runs, `?` is a
/// random number below the first count, `%` a random fraction, `@text` a value of 100 bytes, `@fields` ten fields with values,
/// and `@numbers` a hundred numbers.
type Workload = (&'static str, usize, &'static str, &'static str);

const WORKLOADS: [Workload; 15] = [
    ("page-cache", 30_000, "SET page:# @text EX 600", "GET page:?; GET page:?; GET page:?; SET page:? @text EX 600"),
    ("login", 4_000, "HSET login:# @fields", "HGETALL login:?; EXPIRE login:? 600"),
    ("short-lived-hash", 1, "PING", "HSET task:# @fields; DEL task:#"),
    ("rate-limit", 2_000, "PING", "MULTI; INCR hits:?; PEXPIRE hits:? 90000; EXEC"),
    (
        "lease",
        1,
        "PING",
        "SET lease:# me NX EX 20; EVAL return(redis.call('GET',KEYS[1])==ARGV[1])and(redis.call('DEL',KEYS[1])) 1 lease:# me",
    ),
    (
        "ranking",
        80_000,
        "ZADD ranking ? user#",
        "ZINCRBY ranking 3 user?; ZRANK ranking user?; ZRANGE ranking 0 9 REV WITHSCORES",
    ),
    ("recent-items", 100, "PING", "LPUSH recent:? @text; LTRIM recent:? 0 99; LRANGE recent:? 0 14"),
    ("work-queue", 1, "PING", "RPUSH {w}todo #; LMOVE {w}todo {w}doing LEFT RIGHT; LPOP {w}doing"),
    ("bulk-push", 1, "PING", "RPUSH batch:# @numbers"),
    (
        "event-stream",
        1,
        "XGROUP CREATE events all $ MKSTREAM",
        "XADD events MAXLEN ~ 5000 * e @text; XREADGROUP GROUP all me COUNT 1 STREAMS events >",
    ),
    ("common-friends", 300, "SADD {f}one #; SADD {f}other ?", "SINTER {f}one {f}other"),
    ("unique-visits", 30_000, "PFADD visits old#", "PFADD visits new#"),
    ("daily-flags", 10_000, "SETBIT flags #000 1", "SETBIT flags 1?00 1; GETBIT flags 1?00"),
    ("text-log", 4_000, "APPEND log @text", "APPEND log line"),
    (
        "shops-nearby",
        40_000,
        "GEOADD shops 2% 48% shop#",
        "GEOSEARCH shops FROMLONLAT 2% 48% BYRADIUS 900 m ASC COUNT 8",
    ),
];

/// Servers, with the ports that take commands.
struct System(Vec<Server>, Vec<u16>);

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    for (size, nodes) in [("one", 1), ("three", 3)] {
        let workloads: Vec<_> =
            WORKLOADS.iter().filter(|(name, ..)| chosen.has(&format!("app-{size}-{name}"))).collect();
        if workloads.is_empty() {
            continue;
        }
        let directory = directory.join(size);
        // Each workload gets new servers, or it would pay for the background work of the one before.
        let measure_all = |start: &dyn Fn() -> System| {
            let measure = |workload: &&Workload| {
                let microseconds = start().microseconds(workload);
                std::fs::remove_dir_all(&directory).expect("the data can be removed");
                microseconds
            };
            Vec::from_iter(workloads.iter().map(measure))
        };
        let ours = measure_all(&|| System::of_dotted(&directory, nodes));
        for program in ["redis-server", "valkey-server"] {
            let theirs = measure_all(&|| System::of_peer(program, &directory, nodes));
            let mut log_sum = 0.0;
            for (((name, ..), ours), theirs) in workloads.iter().zip(&ours).zip(theirs) {
                println!("app-{size}-{name}/{program}\t{ours:.1} us\t{theirs:.1} us\t{:.1}", ours / theirs);
                log_sum += (ours / theirs).ln();
            }
            println!("app-{size}-geometric-mean/{program}\t\t\t{:.1}", (log_sum / ours.len() as f64).exp());
        }
    }
}

fn commands(template: &str, run: usize, count: usize, rng: &mut fastrand::Rng) -> Vec<Vec<String>> {
    const FIELDS: &str = "id 1234 name some-name mail some-address role member plan free zone east lang en seen 1700000000 theme dark state active";
    let mut text = template.replace('#', &(run + 1).to_string()).replace('?', &rng.usize(1..=count).to_string());
    while text.contains('%') {
        text = text.replacen('%', &format!(".{:06}", rng.u32(..1_000_000)), 1);
    }
    if text.contains("@numbers") {
        text = text.replace("@numbers", &Vec::from_iter((0..100).map(|number| number.to_string())).join(" "));
    }
    text.replace("@text", &"t".repeat(100)).replace("@fields", FIELDS).split("; ").map(words).collect()
}

impl System {
    fn of_dotted(directory: &Path, nodes: u16) -> Self {
        let (first, port, address) = dotted(&directory.join("0"), &["--durability", "interval"]);
        let mut system = Self(vec![first], vec![port]);
        for number in 1..nodes {
            let (server, port, _) =
                dotted(&directory.join(number.to_string()), &["--durability", "interval", "--join", &address]);
            system.0.push(server);
            system.1.push(port);
        }
        connect(port).until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == usize::from(nodes));
        std::thread::sleep(Duration::from_secs(2));
        system
    }

    fn of_peer(program: &str, directory: &Path, nodes: u16) -> Self {
        let mut servers = Vec::new();
        for port in REDIS_PORT..REDIS_PORT + nodes {
            servers.push(peer(program, &directory.join(format!("{program}{port}")), "everysec", port));
            connect(port).run("CONFIG SET repl-diskless-sync-delay 0 auto-aof-rewrite-percentage 0");
            if port != REDIS_PORT {
                connect(port).run(&format!("REPLICAOF 127.0.0.1 {REDIS_PORT}"));
                wait_for(port, "master_link_status:up");
            }
        }
        Self(servers, vec![REDIS_PORT])
    }

    /// Returns the CPU time of all servers for one operation.
    fn microseconds(&self, &(_, count, fill, operation): &Workload) -> f64 {
        let rng = &mut fastrand::Rng::with_seed(1);
        let mut clients: Vec<_> = self.1.iter().cycle().take(CONNECTIONS).map(|port| connect(*port)).collect();
        for chunk in Vec::from_iter((0..count).flat_map(|run| commands(fill, run, count, rng))).chunks(200) {
            clients[0].pipeline(chunk);
        }
        let used_seconds = || self.0.iter().map(|server| cpu_seconds(server.0.id())).sum::<f64>();
        let mut runs = 0;
        let mut run_for = |seconds: f64| {
            let (runs_before, seconds_before) = (runs, used_seconds());
            while used_seconds() - seconds_before < seconds {
                let mut replies = 0;
                for client in &mut clients {
                    let batch: Vec<_> = (runs..runs + PIPELINED_OPERATIONS)
                        .flat_map(|run| commands(operation, run, count, rng))
                        .collect();
                    client.send(&Vec::from_iter(batch.iter().flat_map(|command| request(command))));
                    runs += PIPELINED_OPERATIONS;
                    replies = batch.len();
                }
                for client in &mut clients {
                    (0..replies).for_each(|_| assert!(!client.receive().is_error(), "{operation}"));
                }
            }
            (used_seconds() - seconds_before) * 1e6 / (runs - runs_before) as f64
        };
        run_for(MEASURED_CPU_SECONDS / 4.0);
        run_for(MEASURED_CPU_SECONDS)
    }
}
