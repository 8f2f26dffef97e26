//! The same commands to this server and to a real redis-server, in one run: the same replies, in RESP2 and RESP3.
//!
//! The scripts in `conformance/` are a command per line, quoted as in redis-cli. Before it may stand: `~` the reply is
//! compared without regard to order, `?` only its kind is, `!` it differs, as docs/reference/redis-compatibility.md says, and is not
//! compared.

#![allow(clippy::unwrap_used, reason = "a test may stop at what should not be")]

mod acl;
mod blocking;
mod concurrent;
mod random;
mod routes;

use std::collections::BTreeMap;

use crate::support::{Client, Process, Redis, Value, in_memory, request};

/// What a line asks to be compared.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Compared {
    All,
    WithoutOrder,
    Kind,
    Nothing,
}

/// A command as redis-cli would read it.
fn words(line: &str) -> Vec<Vec<u8>> {
    let (mut words, mut bytes) = (Vec::new(), line.bytes().peekable());
    while let Some(first) = bytes.next_if(|byte| *byte == b' ').or_else(|| bytes.peek().copied()) {
        if first == b' ' {
            continue;
        }
        let mut word = Vec::new();
        if bytes.next_if_eq(&b'"').is_some() {
            while let Some(byte) = bytes.next().filter(|byte| *byte != b'"') {
                match byte {
                    b'\\' => match bytes.next().unwrap() {
                        b'n' => word.push(b'\n'),
                        b'r' => word.push(b'\r'),
                        b'x' => {
                            let hex = [bytes.next().unwrap(), bytes.next().unwrap()];
                            word.push(u8::from_str_radix(std::str::from_utf8(&hex).unwrap(), 16).unwrap());
                        }
                        other => word.push(other),
                    },
                    other => word.push(other),
                }
            }
        } else {
            while let Some(byte) = bytes.next_if(|byte| *byte != b' ') {
                word.push(byte);
            }
        }
        words.push(word);
    }
    words
}

/// The two servers are asked one after the other, and time that is left is rounded.
fn are_a_second_apart(ours: &Value, theirs: &Value) -> bool {
    let left = |value: &Value| match value {
        Value::Line(':', seconds) => seconds.parse::<u64>().ok(),
        _ => None,
    };
    left(ours).zip(left(theirs)).is_some_and(|(ours, theirs)| ours.abs_diff(theirs) == 1)
}

/// Puts everything that is nested in a reply in order. The pairs of a map stay together.
fn sorted(value: &Value) -> Value {
    match value {
        Value::Aggregate('%', items) => {
            let pairs: BTreeMap<_, _> = items.chunks(2).map(|pair| (sorted(&pair[0]), sorted(&pair[1]))).collect();
            Value::Aggregate('%', pairs.into_iter().flat_map(|(key, value)| [key, value]).collect())
        }
        Value::Aggregate(kind, items) => {
            let mut items: Vec<Value> = items.iter().map(sorted).collect();
            items.sort();
            Value::Aggregate(*kind, items)
        }
        other => other.clone(),
    }
}

fn compare(line: &str, compared: Compared, ours: &Value, theirs: &Value) -> Result<(), String> {
    let same = match compared {
        Compared::All => ours == theirs || (line.starts_with("TTL ") && are_a_second_apart(ours, theirs)),
        Compared::WithoutOrder => sorted(ours) == sorted(theirs),
        Compared::Kind => ours.kind() == theirs.kind(),
        Compared::Nothing => true,
    };
    if same { Ok(()) } else { Err(format!("{line}\n    here:  {ours}\n    redis: {theirs}")) }
}

fn run_script(script: &str, ours: &mut Client, theirs: &mut Client) -> Vec<String> {
    let lines = script.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let differences = lines.filter_map(|line| {
        let (compared, command) = match line.split_at(2) {
            ("~ ", rest) => (Compared::WithoutOrder, rest),
            ("? ", rest) => (Compared::Kind, rest),
            ("! ", rest) => (Compared::Nothing, rest),
            _ => (Compared::All, line),
        };
        let words = words(command);
        compare(line, compared, &ours.call_frame(&words), &theirs.call_frame(&words)).err()
    });
    differences.collect()
}

/// Starts a node and a redis-server. The directory is that of the latter.
fn start_both() -> (Process, tempfile::TempDir, Redis) {
    let data = tempfile::tempdir().unwrap();
    let redis = Redis::start_with_password("redis-server", data.path(), None);
    (in_memory(&[]), data, redis)
}

/// Connects with this version of RESP.
fn connect(address: &str, protocol: u8) -> Client {
    let mut client = Client::connect(address);
    client.call_frame(&["HELLO", protocol.to_string().as_str()]);
    client
}

/// Connects to both servers, and empties them.
fn flushed_clients(dotted: &Process, redis: &Redis, protocol: u8) -> [Client; 2] {
    [&dotted.address, &redis.address].map(|address| {
        let mut client = connect(address, protocol);
        client.call_frame(&["FLUSHALL"]);
        client
    })
}

fn check_script(program: &str, script: &str) {
    let data = tempfile::tempdir().unwrap();
    let (dotted, redis) = (in_memory(&[]), Redis::start_with_password(program, data.path(), None));
    for protocol in [2, 3] {
        let [mut ours, mut theirs] = flushed_clients(&dotted, &redis, protocol);
        let differences = run_script(script, &mut ours, &mut theirs);
        assert!(differences.is_empty(), "RESP{protocol}, {} differ:\n{}", differences.len(), differences.join("\n"));
    }
}

macro_rules! scripts {
    ($($name:ident)*) => {
        $(
            #[test]
            #[ignore = "needs redis-server"]
            fn $name() {
                check_script("redis-server", include_str!(concat!("conformance/", stringify!($name), ".txt")));
            }
        )*
    };
}

scripts! { scripting functions strings keys hashes sets geo sorted_sets lists streams groups bits transactions connection acl tracking }

#[test]
#[ignore = "needs redis-server-8"]
fn commands_of_redis_8() {
    check_script("redis-server-8", include_str!("conformance/redis_8.txt"));
}

#[test]
#[ignore = "needs redis-server-8"]
fn handshakes_of_clients() {
    check_script("redis-server-8", include_str!("conformance/handshakes.txt"));
}

/// What a subscriber hears until this marker comes by.
fn messages_until(subscriber: &mut Client, marker: &str) -> Vec<Value> {
    let mut heard = Vec::new();
    loop {
        let message = subscriber.receive();
        if message.to_string().contains(marker) {
            return heard;
        }
        heard.push(message);
    }
}

/// Each command of the script makes the same events, in the same order, here and in Redis. `~`: in some order; `!`: not
/// compared.
#[test]
#[ignore = "needs redis-server"]
fn keyspace_notifications_match_redis() {
    let (dotted, _data, redis) = start_both();
    for protocol in [2, 3] {
        let mut sides = [&dotted.address, &redis.address].map(|address| {
            let (mut speaker, mut subscriber) = (connect(address, protocol), connect(address, protocol));
            speaker.call_frame(&words("FLUSHALL"));
            speaker.call_frame(&words("CONFIG SET notify-keyspace-events KEAnm"));
            subscriber.call_frame(&words("PSUBSCRIBE __key*__:* marker"));
            subscriber.receive();
            (speaker, connect(address, protocol), subscriber)
        });
        let script = include_str!("conformance/notifications.txt");
        let lines = script.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let differences = lines.enumerate().filter_map(|(number, line)| {
            let (command, is_compared, in_order) = match line.split_at(2) {
                ("! ", rest) => (rest, false, true),
                ("~ ", rest) => (rest, true, false),
                _ => (line, true, true),
            };
            let [ours, theirs] = sides.each_mut().map(|(speaker, marking, subscriber)| {
                let marker = format!("marker{number}.");
                let reply = speaker.call_frame(&words(command));
                // Perhaps within a transaction: the marker comes by another connection.
                marking.call_frame(&words(&format!("PUBLISH marker {marker}")));
                let mut events = messages_until(subscriber, &marker);
                if !in_order {
                    events.sort();
                }
                (if is_compared { events } else { Vec::new() }, reply)
            });
            let shown = |(events, reply): &(Vec<Value>, Value)| {
                let events: Vec<_> = events.iter().map(ToString::to_string).collect();
                format!("{reply}  {}", events.join(" "))
            };
            (ours.0 != theirs.0)
                .then(|| format!("{command}\n    here:  {}\n    redis: {}", shown(&ours), shown(&theirs)))
        });
        let differences: Vec<_> = differences.collect();
        assert!(differences.is_empty(), "RESP{protocol}, {} differ:\n{}", differences.len(), differences.join("\n"));
    }
}

/// What a monitor sees of each command, without time and address; and what it is told of its own.
#[test]
#[ignore = "needs redis-server"]
fn monitor_output_matches_redis() {
    let (dotted, _data, redis) = start_both();
    for protocol in [2, 3] {
        let [ours, theirs] = [&dotted.address, &redis.address].map(|address| {
            let (mut speaker, mut monitor) = (connect(address, protocol), connect(address, protocol));
            let mut seen = vec![monitor.call_frame(&words("MONITOR")).to_string()];
            let script = include_str!("conformance/monitored.txt");
            for line in script.lines() {
                speaker.call_frame(&words(line));
            }
            loop {
                let line = monitor.receive().to_string();
                let (before, words) = line.split_once("] ").expect("a line of MONITOR");
                let (_, from) = before.split_once(" [").expect("where it comes from");
                let from = if from.contains("lua") { from } else { "0 client" };
                seen.push(format!("{from} {words}"));
                if words == r#""PING" "over""# {
                    break;
                }
            }
            // Once more is nothing more; what has to do with keys it may not send; PING is answered, and seen.
            monitor.send(&request(&["MONITOR"]));
            seen.push(monitor.call_frame(&words("GET k")).to_string());
            seen.push(monitor.call_frame(&words("SET k v")).to_string());
            seen.push(monitor.call_frame(&words("RESET")).to_string().replace("+", ""));
            seen
        });
        // Its RESET is shown to it before it is carried out here, and not at all there.
        let ours: Vec<_> = ours.into_iter().filter(|line| !line.ends_with(r#"] "RESET""#)).collect();
        assert_eq!(ours, theirs, "RESP{protocol}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_on_large_keys_match_redis() {
    let (dotted, _data, redis) = start_both();
    for seed in seeds::range(random::LARGE_SEEDS) {
        let protocol = 2 + (seed % 2) as u8;
        let [mut ours, mut theirs] = flushed_clients(&dotted, &redis, protocol);
        for (number, line) in random::on_large_keys(seed).into_iter().enumerate() {
            let words = words(&line);
            let same = compare(&line, Compared::All, &ours.call_frame(&words), &theirs.call_frame(&words));
            same.unwrap_or_else(|difference| panic!("seed {seed}, command {number}: {difference}"));
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_match_redis() {
    let (dotted, _data, redis) = start_both();
    for seed in seeds::range(random::SEEDS) {
        let protocol = 2 + (seed % 2) as u8;
        let [mut ours, mut theirs] = flushed_clients(&dotted, &redis, protocol);
        let mut said = Vec::new();
        // With tiny blocks, keys change their form all the time.
        assert_eq!(ours.run(&format!("CONFIG SET block-bytes {}", [2_048, 60, 100][seed as usize % 3])), "OK");
        for (line, without_order) in random::commands(seed) {
            let words = words(&line);
            let compared = if without_order { Compared::WithoutOrder } else { Compared::All };
            said.push(line.clone());
            if let Err(difference) = compare(&line, compared, &ours.call_frame(&words), &theirs.call_frame(&words)) {
                panic!(
                    "seed {seed}, RESP{protocol}: {difference}\nafter\n{}",
                    said[said.len().saturating_sub(30)..].join("\n")
                );
            }
        }
    }
}

#[test]
#[ignore = "needs valkey-server"]
fn random_newer_commands_match_valkey() {
    let data = tempfile::tempdir().unwrap();
    let dotted = in_memory(&["--workers", "3"]);
    let valkey = Redis::start_with_password("valkey-server", data.path(), None);
    let [mut ours, mut theirs] = flushed_clients(&dotted, &valkey, 2);
    let (mut rng, mut said) = (fastrand::Rng::with_seed(0), Vec::new());
    for _ in 0..30_000 {
        let line = random::fill(random::NEWER_COMMANDS, &mut rng);
        let same = compare(&line, Compared::All, &ours.call_frame(&words(&line)), &theirs.call_frame(&words(&line)));
        same.unwrap_or_else(|difference| {
            panic!("{difference}\nafter\n{}", said[said.len().saturating_sub(30)..].join("\n"))
        });
        said.push(line);
    }
}
