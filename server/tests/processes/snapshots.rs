//! A save or backup holds a state that the node has had, takes little memory, and loads in the server that it is for.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::device_sync::until;
use crate::support::{
    Client, Process, Redis, chained_nodes, dotted, error_of, in_memory, stdout_of, three_nodes, until_synced,
};

const ACCOUNTS: usize = 3_000;

fn backup(node: &Process, file: &Path, flags: &[&str]) -> std::process::Output {
    dotted(&[&["backup", &file.display().to_string(), "--node", &node.address], flags].concat())
}

fn words(command: &str) -> Vec<String> {
    command.split(' ').map(str::to_owned).collect()
}

/// Runs `work` while two clients move money between accounts, which are keys and the fields of a hash, and log each transfer.
fn with_bank(node: &Process, tag: &str, work: impl FnOnce()) {
    let open = |n| [format!("SET {tag}account:{n} 100"), format!("HSET {tag}accounts {n} 100")].map(|it| words(&it));
    node.client().pipeline(&(0..ACCOUNTS).flat_map(open).collect::<Vec<_>>());
    node.client().run(&format!("XGROUP CREATE {tag}log g 0 MKSTREAM"));
    let (is_done, transfers) = (AtomicBool::new(false), AtomicUsize::new(0));
    let transfer = |seed| {
        let (mut client, mut rng) = (node.client(), fastrand::Rng::with_seed(seed));
        while !is_done.load(Ordering::Relaxed) {
            let [from, to] = [(); 2].map(|()| rng.usize(..ACCOUNTS));
            let commands = format!(
                "DECR {tag}account:{from};HINCRBY {tag}accounts {to} 1;INCR {tag}count;XADD {tag}log * f v;XREADGROUP GROUP g c STREAMS {tag}log >"
            );
            client.transaction(&commands.split(';').map(words).collect::<Vec<_>>());
            transfers.fetch_add(1, Ordering::Relaxed);
        }
    };
    std::thread::scope(|scope| {
        let _clients = [1, 2].map(|seed| scope.spawn(move || transfer(seed)));
        until(|| transfers.load(Ordering::Relaxed) > 20);
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_done.store(true, Ordering::Relaxed);
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

fn assert_adds_up(mut copy: Client, tag: &str) {
    copy.until("DBSIZE", |reply| !reply.starts_with("LOADING"));
    let sum = |values: String| values.lines().map(|value| value.parse::<i64>().expect("a number")).sum::<i64>();
    let keys = (0..ACCOUNTS).map(|n| format!("{tag}account:{n}")).collect::<Vec<_>>().join(" ");
    let count = sum(copy.run(&format!("GET {tag}count")));
    assert_eq!(sum(copy.run(&format!("MGET {keys}"))), 100 * ACCOUNTS as i64 - count);
    assert_eq!(sum(copy.run(&format!("HVALS {tag}accounts"))), 100 * ACCOUNTS as i64 + count);
    assert!(copy.run_all(&format!("XLEN {tag}log; XPENDING {tag}log g")).starts_with(&format!("{count}; {count} ")));
}

#[test]
#[ignore = "needs redis-server"]
fn bank_that_one_node_saves_under_load_adds_up_with_every_engine() {
    for engine in ["fjall", "redb", "memory"] {
        let [data, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let node = Process::serve(data.path(), &["--engine", engine, "--workers", "2", "--durability", "none"]);
        let commands = copy.path().join("commands");
        with_bank(&node, "", || {
            stdout_of(&backup(&node, &copy.path().join("dump.rdb"), &["--format", "rdb"]));
            stdout_of(&backup(&node, &commands, &[]));
        });
        assert_adds_up(Redis::start("redis-server", copy.path()).client(), "");
        let restored = in_memory(&[]);
        stdout_of(&dotted(&["restore", &commands.display().to_string(), "--node", &restored.address]));
        assert_adds_up(restored.client(), "");
        until(|| node.client().info("open_snapshots") == "0");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn bank_in_one_slot_adds_up_in_the_save_of_a_cluster_with_a_node_down() {
    let data = tempfile::tempdir().unwrap();
    let mut nodes = chained_nodes(data.path(), ["a", "b", "c", "d"], |_| vec!["--spread-keys"]);
    nodes[3].kill();
    nodes[..3].iter().for_each(|node| drop(node.client().until("DOT.LAYOUT SHOW", |shown| shown.contains("alive\n0"))));
    with_bank(&nodes[0], "{bank}", || nodes[..3].iter().for_each(|node| assert_eq!(node.client().run("SAVE"), "OK")));
    for (name, node) in ["a", "b", "c"].iter().zip(&nodes) {
        assert_adds_up(Redis::start("redis-server", &data.path().join(name)).client(), "{bank}");
        until(|| node.client().info("open_snapshots") == "0");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn snapshot_outlasts_checkpoints_a_flush_a_move_and_the_ttls_of_its_keys() {
    for engine in ["fjall", "redb"] {
        let data = tempfile::tempdir().unwrap();
        let node = Process::serve(data.path(), &["--engine", engine, "--cache-bytes", "4mb", "--durability", "none"]);
        let [mut reader, mut writer] = [node.client(), node.client()];
        let fill = |client: &mut Client, value: &str| {
            (0..200).for_each(|n| drop(client.call(&["SET", &format!("k:{n}"), value])))
        };
        fill(&mut writer, &"old".repeat(20_000));
        writer.run_all("JSON.SET doc $ [1]; SET brief v PX 3000");
        assert!(reader.run("DOT.SNAPSHOT OPEN").starts_with("202\n0"));
        let mut read_all = || {
            let (mut all, mut cursor) = (String::new(), "0".to_owned());
            loop {
                let page = reader.run(&format!("DOT.SNAPSHOT SCAN {cursor}"));
                cursor = page.lines().next().unwrap().to_owned();
                all += &page;
                if cursor == "0" {
                    return all;
                }
            }
        };
        let before = read_all();
        writer.until("GET brief", |value| value == "(nil)");
        writer.run_all("JSON.ARRAPPEND doc $ 2; DOT.SLOTS GATHER ALL; FLUSHALL");
        // The first large value makes fjall want another cache.
        writer.call(&["SET", "large", &"v".repeat(1 << 20)]);
        fill(&mut writer, &"new".repeat(50_000));
        assert!(read_all() == before && before.matches("old").count() >= 200 * 20_000);
    }
}

#[test]
fn snapshots_are_few_show_only_readable_keys_and_end_with_their_connection() {
    let node = in_memory(&[]);
    node.client().run_all("MSET {t}own 1 {t}secret 2; ACL SETUSER ann on >pw ~{t}own +@all");
    let mut ann = node.client();
    ann.run("AUTH ann pw");
    assert!(ann.run("DOT.SNAPSHOT SCAN 0").contains("has opened none"));
    ann.run("DOT.SNAPSHOT OPEN");
    assert!(ann.run("DOT.SNAPSHOT SCAN 0 MATCH *own").contains("{t}own"));
    for command in ["SCAN 0", "EXPORT {t}secret string x"] {
        assert!(ann.run(&format!("DOT.SNAPSHOT {command}")).starts_with("NOPERM"), "{command}");
    }
    let mut others: Vec<Client> = (0..8).map(|_| node.client()).collect();
    assert_eq!(
        others
            .iter_mut()
            .map(|it| it.run("DOT.SNAPSHOT OPEN"))
            .filter(|reply| reply.contains("8 snapshots open"))
            .count(),
        1
    );
    others.truncate(5);
    until(|| node.client().info("open_snapshots") == "6");
    assert!(node.client().run_all("AUTH ann pw; DOT.SNAPSHOT OPEN").contains("6 snapshots open"));
    drop(others);
    until(|| node.client().info("open_snapshots") == "1");
}

#[test]
#[ignore = "long: needs an optimized server, and Linux"]
fn bgsave_has_no_later_write_and_a_large_key_takes_little_memory() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(data.path(), &["--cache-bytes", "8mb", "--durability", "none"]);
    let mut client = node.client();
    let entries = vec![words(&format!("XADD log * body {}", "v".repeat(10_000))); 20];
    (0..400).for_each(|_| drop(client.pipeline(&entries)));
    let before_mib = node.peak_mib();
    assert_eq!(client.run_pipeline(&["BGSAVE", "FLUSHALL"]), ["Background saving started", "OK"]);
    client.until("INFO persistence", |info| info.contains("rdb_saves:1"));
    assert!(std::fs::metadata(data.path().join("dump.rdb")).unwrap().len() > 80_000_000);
    assert!(node.peak_mib() < before_mib + 70, "{before_mib} MiB before, {} after", node.peak_mib());
}

#[test]
#[ignore = "scenarios: needs redis-server, redis-server-8 and valkey-server"]
fn every_length_at_which_an_encoding_changes_loads_in_the_named_server() {
    let node = in_memory(&[]);
    let mut client = node.client().panicking_on_errors();
    let mut reads = Vec::new();
    // The lengths of RDB strings, of listpack strings, and of listpack items with their header.
    for length in [1, 64, 126, 4_096, 16_378, 16_384, 2_097_146].into_iter().flat_map(|at| at - 1..=at + 1) {
        let text = "x".repeat(length);
        let key = |kind: &str| format!("{kind}{length}");
        client.call(&["XADD", &key("x"), "1-1", &text, "v", "f", &text]);
        client.call(&["XADD", &key("x"), "2-1", "f", "last"]);
        client.call(&["SET", &key("s"), &text]);
        client.call(&["RPUSH", &key("l"), &text, "last"]);
        client.call(&["HSET", &key("h"), "f", &text]);
        reads.extend(
            ["XRANGE x# - +", "XREVRANGE x# + -", "GET s#", "LRANGE l# 0 -1", "HGETALL h#"]
                .map(|it| it.replace('#', &length.to_string())),
        );
    }
    // The numbers of elements, of a listpack's items, and the differences between ids.
    for count in [63, 64, 127, 128, 16_383, 16_384, 32_763, 32_764, 32_767, 32_768] {
        client.run(&format!("RPUSH many{count}{}", " e".repeat(count.min(16_384))));
        client.run_all(&format!(
            "XADD wide{count} 1-1{}; XADD ids{count} 1-{count} f v; XADD ids{count} {}-0 f v",
            " f v".repeat(count),
            count + 1
        ));
        reads.extend(
            ["LLEN many#", "XREVRANGE wide# + -", "XRANGE ids# - +"].map(|it| it.replace('#', &count.to_string())),
        );
    }
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("dump.rdb");
    let unnamed = error_of(&backup(&node, &file, &["--format", "rdb"]));
    assert!(
        ["rdb-target", "x16378", "x2097146"].iter().all(|word| unnamed.contains(word)) && !unnamed.contains("x16379"),
        "{unnamed}"
    );
    std::fs::remove_file(&file).unwrap();

    let installed = format!("redis-{}", Redis::start("redis-server", data.path()).client().info("redis_version"));
    for (program, target) in
        [("redis-server", installed.as_str()), ("redis-server-8", "redis"), ("valkey-server", "valkey")]
    {
        stdout_of(&backup(&node, &file, &["--rdb-target", target]));
        let server = Redis::start(program, data.path());
        let mut loaded = server.client();
        loaded.until("DBSIZE", |reply| !reply.starts_with("LOADING"));
        reads.iter().for_each(|read| assert!(loaded.run(read) == client.run(read), "{target}: {read}"));
        // The current servers also have TTLs of fields.
        client.run_all("HSET session a 1 b 2; HPEXPIREAT session 4102444800000 FIELDS 1 a");
        reads.push("HPEXPIRETIME session FIELDS 2 a b".to_owned());
    }
    assert!(error_of(&backup(&node, &file, &["--rdb-target", "valkey-9"])).contains("a major and a minor version"));
    assert!(
        error_of(&backup(&node, &file, &["--rdb-target", "valkey-8.1"])).contains("without the TTLs of their fields")
    );
}

#[test]
#[ignore = "long: needs an optimized server"]
fn siblings_of_a_field_keep_their_own_ttls_through_a_move_and_a_backup() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    let [mut a, mut b, _] = nodes.each_ref().map(Process::client);
    crate::slot_moves::cut_off(&nodes[0], "a", &nodes[1]);
    a.run("HSET user code none");
    b.run("HSETEX user PXAT 4102444800000 FIELDS 1 code 1234");
    a.run("DOT.FAULT HEAL");
    let before = b.until("DOT.EXPORT user", |cells| cells.contains("field-ttl\ncode\n0\n4102444800000"));
    until_synced(&nodes.each_ref());
    assert_eq!(b.run("DOT.SLOTS GATHER ALL"), "OK");
    let (file, restored) = (data.path().join("backup"), in_memory(&[]));
    stdout_of(&backup(&nodes[1], &file, &[]));
    stdout_of(&dotted(&["restore", &file.display().to_string(), "--node", &restored.address]));
    assert_eq!(restored.client().run("DOT.EXPORT user"), before);
}
