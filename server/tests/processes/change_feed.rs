//! `DOT.CHANGES` and `GET /changes`.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::device_sync::{HTTP, until};
use crate::resp_client::{Client, Value};
use crate::support::{Http, Process, Redis, chained_nodes, dotted, in_memory, stdout_of, until_synced};

/// A reader of the keys with a prefix.
struct Consumer {
    prefix: &'static str,
    cursor: String,
}

impl Consumer {
    fn new(prefix: &'static str) -> Self {
        Self { prefix, cursor: "-".to_owned() }
    }

    fn words<'a>(&'a self, options: &[&'a str]) -> Vec<&'a str> {
        [&["DOT.CHANGES", self.prefix, &self.cursor], options].concat()
    }

    fn take(&mut self, reply: &Value) -> Result<Vec<(String, String)>, String> {
        (!reply.is_error()).then_some(()).ok_or_else(|| reply.text())?;
        self.cursor = reply.items()[0].text();
        Ok(reply.items()[1].items().iter().map(|pair| (pair.items()[0].text(), pair.items()[1].text())).collect())
    }

    fn page(&mut self, client: &mut Client, options: &[&str]) -> Result<Vec<(String, String)>, String> {
        let reply = client.call_frame(&self.words(options));
        self.take(&reply)
    }

    /// Reads to the end, and returns the keys without their prefix, the deleted ones with a minus.
    #[track_caller]
    fn read(&mut self, client: &mut Client) -> String {
        let mut all = BTreeMap::new();
        while let page @ [_, ..] = &self.page(client, &[]).unwrap()[..] {
            all.extend(page.iter().cloned());
        }
        let shown = |(key, state): (&String, &String)| {
            format!("{}{}", if state == "deleted" { "-" } else { "" }, &key[self.prefix.len()..])
        };
        all.iter().map(shown).collect::<Vec<_>>().join(" ")
    }

    fn error(&mut self, client: &mut Client) -> String {
        self.page(client, &[]).unwrap_err()
    }
}

#[test]
fn feed_lists_existing_keys_and_then_reports_every_kind_of_write_once() {
    let node = in_memory(&[]);
    let (mut client, mut consumer) = (node.client(), Consumer::new("n:"));
    assert!(consumer.error(&mut client).contains("NOFEED"));
    client.run_all("SET n:old 1; SET n:gone 1; SET other 1; DOT.BUCKET SET n: FEED 7d; DEL n:gone");
    assert!(client.run("DOT.BUCKET GET n:x").contains("FEED\n604800"));
    // A listing leaves out only the deletions of earlier milliseconds.
    std::thread::sleep(Duration::from_millis(5));
    assert_eq!(consumer.read(&mut client), "old");
    for (commands, changes) in [
        ("SET other 2; GET n:old; SET n:old 2 NX; DEL n:none; LPUSH n:old 1", ""),
        ("SET n:s 1; INCR n:s; SADD n:t a b; HSET n:h f 1; RPUSH n:l 1 2; ZADD n:z 1 m", "h l s t z"),
        ("XADD n:x 1 f v; JSON.SET n:j $ [1]; PFADD n:p a; DOT.SET n:d - v", "d j p x"),
        ("SREM n:t a; HDEL n:h f; LPOP n:l; EXPIRE n:s 100; JSON.ARRAPPEND n:j $ 2", "-h j l s t"),
        ("RENAME n:l n:m; COPY n:z n:y; MSET n:a 1 n:b 2 other 3; UNLINK n:p", "a b -l m -p y"),
        ("MULTI; SET n:a 2; DEL n:b; EXEC; EVAL redis.call('SET','n:e',1) 0; MOVE n:y 1", "a -b e -y"),
        ("CONFIG SET notify-keyspace-events KEA; SET n:a 3; SPOP n:t; XTRIM n:x MAXLEN 0", "a -t x"),
        ("SET n:brief 1 PX 60000; SELECT 1; SET n:elsewhere 1; SELECT 0", "brief"),
    ] {
        client.run_all(commands);
        assert_eq!(consumer.read(&mut client), changes, "{commands}");
    }
    client.run("PEXPIRE n:brief 300");
    let mut states = Vec::new();
    while states.last() != Some(&("n:brief".to_owned(), "deleted".to_owned())) {
        states.extend(consumer.page(&mut client, &["BLOCK", "0"]).unwrap());
    }
    assert_eq!(client.run("KEYS *").lines().count().to_string(), client.run("DBSIZE"));
    client.run("SELECT 1");
    assert!(consumer.error(&mut client).contains("another prefix or database"));
    assert_eq!(Consumer::new("n:").read(&mut client), "elsewhere y");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn count_is_exact_and_keys_that_keep_changing_starve_no_other() {
    let node = in_memory(&[]);
    let mut client = node.client();
    client.run("DOT.BUCKET SET n: FEED 1h");
    for prefix in ["n:{one}", "n:all"] {
        let mut consumer = Consumer::new(prefix);
        client
            .pipeline(&(0..90).map(|n| vec!["SET".to_owned(), format!("{prefix}{n}"), "v".into()]).collect::<Vec<_>>());
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..40 {
            let page = consumer.page(&mut client, &["COUNT", "7"]).unwrap();
            assert_eq!(page.len(), 7);
            page.iter().for_each(|(key, _)| _ = client.run(&format!("SET {key} again")));
            seen.extend(page);
        }
        assert_eq!(seen.len(), 90);
    }
    let mut one_partition = Consumer::new("n:{one}");
    one_partition.read(&mut client);
    assert!(one_partition.cursor.len() < 120, "{}", one_partition.cursor);
    for options in [&["COUNT", "0"][..], &["COUNT"], &["BLOCK", "-1"], &["LIMIT", "1"]] {
        assert!(one_partition.page(&mut client, options).unwrap_err().contains("ERR"));
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn cursor_that_cannot_continue_gets_an_error_that_says_why() {
    let node = in_memory(&[]);
    let (mut client, mut consumer) = (node.client(), Consumer::new("n:{t}"));
    client.run_all("DOT.BUCKET SET n: FEED 1s; SET n:{t}a 1; SET n:{t}b 1; SET n:{t}c 1");
    consumer.read(&mut client);
    let at = |cursor: &str| Consumer { prefix: "n:{t}", cursor: cursor.to_owned() };
    assert!(at(&consumer.cursor[..30]).error(&mut client).contains("BADCURSOR"));
    assert!(Consumer { prefix: "n:", ..at(&consumer.cursor) }.error(&mut client).contains("BADCURSOR"));

    // Only a cursor that lacks a trimmed deletion is too old, and a listing never is.
    let old = consumer.cursor.clone();
    client.run("DEL n:{t}a");
    let mut listing = Consumer::new("n:{t}");
    assert_eq!(listing.page(&mut client, &["COUNT", "1"]).unwrap().len(), 1);
    let _ = consumer.page(&mut client, &[]);
    until(|| at(&old).page(&mut node.client(), &[]).is_err_and(|why| why.contains("RESET")));
    assert_eq!((consumer.read(&mut client), listing.read(&mut client)), (String::new(), "c".to_owned()));

    for commands in ["FLUSHALL", "FLUSHDB", "DOT.BUCKET DEL n:; DOT.BUCKET SET n: FEED 1h"] {
        client.run_all(&format!("{commands}; SET n:{{t}}new 1"));
        assert!(consumer.error(&mut client).contains("RESET"), "{commands}");
        consumer = Consumer::new("n:{t}");
        assert_eq!(consumer.read(&mut client), "new");
    }
    client.run("DOT.BUCKET SET n: FEED 2h W 1");
    assert_eq!(consumer.read(&mut client), "");
    client.run("DOT.BUCKET UNSET n: FEED");
    assert!(consumer.error(&mut client).contains("NOFEED"));
    for bad in ["FEED", "FEED 0", "FEED soon", "FEED 1ms", "FEED 1s FEED 2s"] {
        assert!(client.run(&format!("DOT.BUCKET SET n: {bad}")).contains("ERR"), "{bad}");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn user_is_told_only_of_keys_that_it_may_read_and_no_client_sees_the_hidden_key() {
    let (data, node) = (tempfile::tempdir().unwrap(), in_memory(&[]));
    let (mut client, mut tracker) = (node.client(), node.client());
    let id = tracker.run("CLIENT ID");
    tracker.run("SUBSCRIBE __redis__:invalidate");
    client.run(&format!("CLIENT TRACKING ON BCAST REDIRECT {id}"));
    client.run_all("DOT.BUCKET SET n: FEED 1h; SET n:ann 1");
    assert_eq!(tracker.receive_text(), "message\n__redis__:invalidate\nn:ann");
    client.run_all("SET n:bob 1; SET n:log 1; ACL SETUSER ann on nopass +@read +@connection ~n:ann %W~n:log");
    stdout_of(&dotted(&["backup", "--node", &node.address, data.path().join("backup").to_str().unwrap()]));
    let restored = in_memory(&[]);
    stdout_of(&dotted(&["restore", "--node", &restored.address, data.path().join("backup").to_str().unwrap()]));
    assert_eq!(Consumer::new("n:").read(&mut restored.client()), "ann bob log");
    client.run("AUTH ann any");
    assert_eq!(Consumer::new("n:").read(&mut client), "ann");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn evicted_keys_are_reported_and_their_entries_stay_while_there_is_room() {
    let node = in_memory(&[]);
    let (mut client, mut consumer) = (node.client(), Consumer::new("n:"));
    client.run_all("DOT.BUCKET SET n: FEED 1h; SETRANGE n:a 2000000 1");
    consumer.read(&mut client);
    client.run("CONFIG SET maxmemory-policy allkeys-lru maxmemory 2mb");
    until(|| node.client().run_all("SET push 1; EXISTS n:a").ends_with("; 0"));
    assert_eq!(consumer.read(&mut client), "-a");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn cursor_survives_slot_moves_and_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Process::serve(data.path(), &["--durability", "always"]);
    let (mut client, mut consumers) = (node.client(), [Consumer::new("n:"), Consumer::new("n:{t}")]);
    client.run_all("DOT.BUCKET SET n: FEED 1h; MSET n:{t}a 1 n:{t}b 1");
    consumers.iter_mut().for_each(|consumer| _ = consumer.read(&mut client));
    assert_eq!(client.run_all("DEL n:{t}a; DOT.BUCKET SET n: FEED 1h ONESLOT; SET n:{t}c 1"), "1; OK; OK");
    node.kill();
    let node = Process::serve(data.path(), &[]);
    node.client().run("SET n:{t}d 1");
    let changes = consumers.map(|mut consumer| consumer.read(&mut node.client()).replace("{t}", ""));
    assert_eq!(changes, ["-a b c d", "-a b c d"]);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn blocked_reader_is_woken_by_a_write_at_a_node_that_shares_no_partition_with_its_own() {
    let data = tempfile::tempdir().unwrap();
    let [a, b] = chained_nodes(data.path(), ["a", "b"], |_| vec!["--replicas", "1"]);
    let (mut writer, mut reader) = (a.client(), b.client());
    writer.run("DOT.BUCKET SET n: FEED 1h");
    let mut consumer = Consumer { prefix: "n:", cursor: "$".to_owned() };
    assert_eq!(consumer.page(&mut reader, &["BLOCK", "1"]), Ok(Vec::new()));
    for key in (0..6).map(|n| format!("n:{n}")) {
        reader.send(&crate::resp_client::request(&consumer.words(&["BLOCK", "0"])));
        until(|| b.client().info("blocked_clients") == "1");
        writer.call(&["SET", &key, "v"]);
        assert_eq!(consumer.take(&reader.receive()), Ok(vec![(key, "changed".to_owned())]));
    }
    let id = reader.run("CLIENT ID");
    reader.send(&crate::resp_client::request(&consumer.words(&["BLOCK", "0"])));
    b.client().until(&format!("CLIENT UNBLOCK {id}"), |unblocked| unblocked == "1");
    assert_eq!(consumer.take(&reader.receive()), Ok(Vec::new()));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn cursor_continues_on_another_node_after_a_kill_and_a_feed_waits_for_every_member() {
    let data = tempfile::tempdir().unwrap();
    let [mut a, b, c] = chained_nodes(data.path(), ["a", "b", "c"], |_| vec!["--spread-keys", "--faults"]);
    let mut consumer = Consumer::new("n:");
    a.client().run_all("DOT.BUCKET SET n: FEED 1h; MSET n:1 v n:2 v");
    assert_eq!(consumer.read(&mut a.client()), "1 2");

    // The side without a majority takes writes, which the feed reports once it is back.
    b.client().run("DOT.FAULT CUT c");
    c.client().until("DEL n:1", |reply| !reply.contains("NOQUORUM"));
    c.client().until("DOT.WITH W 1 DEL n:1", |reply| !reply.contains("NOQUORUM"));
    assert!(consumer.error(&mut c.client()).contains("NOQUORUM"));
    b.client().until("SET n:3 v", |reply| reply == "OK");
    until(|| !b.client().call_frame(&consumer.words(&[])).is_error());
    assert_eq!(consumer.read(&mut b.client()), "3");
    b.client().run("DOT.FAULT HEAL");
    until_synced(&[&a, &b, &c]);
    a.kill();
    until(|| !c.client().call_frame(&Consumer::new("n:").words(&[])).is_error());
    assert_eq!(consumer.read(&mut c.client()), "-1");

    b.client().until("DOT.BUCKET SET late: FEED 1h", |reply| reply == "OK");
    b.client().until("DOT.CHANGES late: -", |reply| reply.contains("starts once a is back"));
    b.client().run("SET late:1 v");
    let a = Process::serve(&data.path().join("a"), &["--join", &b.peer_address()]);
    a.client().until("DOT.CHANGES late: -", |reply| reply.ends_with("late:1\nchanged"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn feed_starts_again_when_a_node_brings_keys_of_its_own() {
    let data = tempfile::tempdir().unwrap();
    let [a, mut b] = ["a", "b"].map(|name| Process::serve(&data.path().join(name), &[]));
    let mut consumer = Consumer::new("n:");
    a.client().run_all("DOT.BUCKET SET n: FEED 1h; SET n:a 1");
    consumer.read(&mut a.client());
    b.client().run("SET n:b 1");
    b.terminate();
    b.wait();
    let _b = Process::serve(&data.path().join("b"), &["--join", &a.peer_address(), "--bring-keys"]);
    until(|| a.client().call(&consumer.words(&[])).contains("RESET"));
    a.client().until("DOT.CHANGES n: -", |reply| reply.contains("n:a\nchanged") && reply.contains("n:b\nchanged"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn server_sent_events_list_follow_and_resume() {
    let node = in_memory(&HTTP);
    let (mut client, http) = (node.client(), Http::of(&node));
    assert_eq!([http.get("/changes?prefix=n:").status, http.get("/changes").status], [404, 400]);
    client.run_all("DOT.BUCKET SET n: FEED 1h; SET n:{t}a 1");
    let open = |headers: &str| {
        let stream = http.begin(format!("GET /changes?prefix=n:%7Bt%7D HTTP/1.0\r\n{headers}\r\n").as_bytes());
        let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
        move |field: &str| lines.find_map(|line| line.strip_prefix(field).map(str::to_owned)).unwrap()
    };
    let mut next = open("");
    let cursor = next("id: ");
    assert_eq!(next("data: "), r#"{"changes":[["n:{t}a","changed"]],"more":false}"#);
    client.call(&["SET", "n:{t}\nevent: x", "1"]);
    let added = r#"{"changes":[["n:{t}\nevent: x","changed"]],"more":false}"#;
    assert_eq!([next("data: "), open(&format!("Last-Event-ID: {cursor}\r\n"))("data: ")], [added; 2]);
    client.run("FLUSHALL");
    assert_eq!((next("event: "), next("data: ").contains("RESET")), ("problem".to_owned(), true));
    assert_eq!(http.get(&format!("/changes?prefix=n:%7Bt%7D&cursor={cursor}")).status, 410);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn idle_stream_is_sent_a_cursor_that_has_passed_deletions_outside_its_prefix() {
    let node = in_memory(&HTTP);
    let (mut client, http) = (node.client(), Http::of(&node));
    client.run("DOT.BUCKET SET n: FEED 1s");
    let stream = http.begin(b"GET /changes?prefix=n:%7Bt%7Da HTTP/1.0\r\n\r\n");
    let mut ids =
        BufReader::new(stream).lines().filter_map(|line| line.unwrap().strip_prefix("id: ").map(str::to_owned));
    let first = ids.next().unwrap();
    client.run_all("MULTI; SET n:{t}b 1; DEL n:{t}b; EXEC");
    let second = ids.next().unwrap();
    until(|| node.client().call(&["DOT.CHANGES", "n:{t}a", &first]).contains("RESET"));
    assert!(!client.call(&["DOT.CHANGES", "n:{t}a", &second]).contains("RESET"));
}

/// Returns the keys `m:*` with their sorted contents.
fn contents(mut client: Client) -> BTreeMap<String, Vec<String>> {
    let of_key = |key: &str| {
        let read = match &key[2..3] {
            "s" => "GET",
            "h" => "HGETALL",
            _ => "SMEMBERS",
        };
        let mut lines: Vec<String> = client.call(&[read, key]).lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let keys: Vec<String> =
        ["s", "h", "t"].iter().flat_map(|kind| (0..60).map(move |n| format!("m:{kind}{n}"))).collect();
    keys.iter().cloned().zip(keys.iter().map(String::as_str).map(of_key)).collect()
}

fn write_at_random(ports: &std::path::Path, is_over: &AtomicBool) {
    let mut rng = fastrand::Rng::with_seed(1);
    while !is_over.load(Ordering::Relaxed) {
        let ports = std::fs::read_to_string(ports).unwrap();
        let port = rng.choice(ports.split(' ').collect::<Vec<_>>()).unwrap();
        let (key, value, part) = (rng.u8(..60), rng.u32(..), rng.u8(..3));
        let command = match rng.u8(..9) {
            0 => format!("SET m:s{key} {value} PX 2000"),
            1 | 2 => format!("SET m:s{key} {value}"),
            3 | 4 => format!("HSET m:h{key} f{part} {value}"),
            5 => format!("HDEL m:h{key} f{part}"),
            6 => format!("SADD m:t{key} {value}"),
            7 => format!("SPOP m:t{key}"),
            _ => format!("DEL m:{}{key}", ["s", "h", "t"][usize::from(part)]),
        };
        let words: Vec<&str> = ["DOT.WITH", "TIMEOUT", "300"].into_iter().chain(command.split(' ')).collect();
        let _ = Client::try_connect(format!("127.0.0.1:{port}")).and_then(|mut client| client.try_call_frame(&words));
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
#[ignore = "scenarios: needs redis-py and redis-server"]
fn redis_py_mirrors_a_bucket_while_nodes_are_killed_cut_off_and_replaced() {
    let data = tempfile::tempdir().unwrap();
    let mut nodes = chained_nodes(data.path(), ["a", "b", "c", "d"], |_| vec!["--spread-keys", "--faults"]);
    let (redis, control) = (Redis::start_with_password("redis-server", data.path(), None), data.path().join("ports"));
    let announce = |nodes: &[Process], more: &str| {
        let ports: Vec<_> = nodes.iter().map(|node| node.address.rsplit(':').next().unwrap()).collect();
        std::fs::write(data.path().join("next"), ports.join(" ") + more).unwrap();
        std::fs::rename(data.path().join("next"), &control).unwrap();
    };
    nodes[0].client().run_all("SET m:s0 early; DOT.BUCKET SET m: FEED 1h");
    announce(&nodes, "");
    let mut mirror = Command::new("timeout");
    mirror.args(["300", "python3", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/mirror.py")]);
    mirror.arg(redis.url().rsplit(':').next().unwrap()).arg(&control);
    let mirror = mirror.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let (is_over, pause) = (AtomicBool::new(false), || std::thread::sleep(Duration::from_secs(3)));
    std::thread::scope(|scope| {
        scope.spawn(|| write_at_random(&control, &is_over));
        let faults = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let join = |seed: &Process, name: &str| {
                let flags = ["--name", name, "--workers", "1", "--faults", "--join", &seed.peer_address()];
                Process::serve(&data.path().join(name), &flags)
            };
            pause();
            nodes[0].kill();
            pause();
            nodes[0] = join(&nodes[1], "a");
            announce(&nodes, "");
            pause();
            nodes[0].client().run("DOT.FAULT CUT b");
            pause();
            nodes[0].client().run("DOT.FAULT HEAL");
            pause();
            nodes[2].kill();
            nodes[2] = join(&nodes[0], "e");
            announce(&nodes, "");
            nodes[0].client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n0").count() == 1);
            until(|| {
                dotted(&["replace", "c", "e", "--node", &nodes[0].address, "--yes", "--timeout", "120"])
                    .status
                    .success()
            });
            pause();
        }));
        is_over.store(true, Ordering::Relaxed);
        faults.unwrap();
    });
    // The last keys expire.
    pause();
    until_synced(&nodes.each_ref());
    announce(&nodes, " done");
    let printed = stdout_of(&mirror.wait_with_output().unwrap());
    let [reports, repeats, resets] = printed.split_whitespace().map(|it| it.parse().unwrap()).collect::<Vec<u32>>()[..]
    else {
        panic!("{printed}")
    };
    assert_eq!(contents(redis.client()), contents(nodes[1].client()));
    assert!(reports > 100 && repeats < reports / 4 && resets == 0, "{printed}");
    println!("reports, repeats, resets: {printed}");
}
