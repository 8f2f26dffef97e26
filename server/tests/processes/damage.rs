//! Nodes whose records are damaged while they are down: filled again by the others, or mended as far as checksums
//! allow.
#![expect(clippy::unwrap_used, reason = "what a test cannot do fails it")]

use std::collections::BTreeSet;
use std::fs;
use std::ops::{Bound, ControlFlow};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use server::internals::engine::{EngineKind, Sync, open};

use crate::support::{Process, dotted, error_of, stdout_of, three_nodes};

/// The file that holds the records that were written last.
pub(crate) fn records_file(data: &Path, engine: &str) -> PathBuf {
    records_file_in(&data.join(if engine == "redb" { "records.redb" } else { "records" }))
}

/// Changes a bit of each of these words, where it stands last in the log.
pub(crate) fn damage(file: &Path, words: &[&str]) -> Vec<u8> {
    let mut bytes = fs::read(file).unwrap();
    for word in words {
        let at = bytes.windows(word.len()).rposition(|window| window == word.as_bytes()).expect(word);
        bytes[at] ^= 0x10;
        // In place: its node may be running.
        fs::File::options().write(true).open(file).unwrap().write_all_at(&bytes[at..=at], at as u64).unwrap();
    }
    bytes
}

fn incarnation(node: &Process) -> u32 {
    node.client().info("incarnation").parse().unwrap()
}

/// What was set aside.
fn quarantined(data: &Path) -> Vec<PathBuf> {
    let found = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
    found.filter(|path| path.to_string_lossy().contains(".damaged-")).collect()
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn damaged_cluster_node_quarantines_its_records_and_bootstraps_from_peers() {
    let folder = tempfile::tempdir().unwrap();
    let [a, _b, mut c] = three_nodes(folder.path());
    let data = folder.path().join("c");
    let mut client = a.client();
    for n in 0..200 {
        client.until(&format!("DOT.WITH W 3 SET key{n} value-{n}-"), |reply| reply == "OK");
        client.until(&format!("SADD set{} m{n}", n % 7), |reply| reply == "1" || reply == "0");
    }
    let before = incarnation(&c);
    // What it knows of the others is on its nameplate within a moment.
    std::thread::sleep(Duration::from_secs(1));
    let mut lives = BTreeSet::from([before]);
    let flipped: [&dyn Fn() -> Option<Vec<u8>>; 3] = [
        &|| Some(damage(&records_file(&data, "fjall"), &["value-100-"])),
        &|| {
            // Both slots, at that.
            fs::write(data.join("records/ledger"), vec![7; 8192]).unwrap();
            None
        },
        &|| {
            fs::remove_dir_all(data.join("records")).unwrap();
            None
        },
    ];
    for (round, damage) in flipped.into_iter().enumerate() {
        c.kill();
        let damaged = damage();
        // Written meanwhile.
        client.until(&format!("SET meanwhile{round} v"), |reply| reply == "OK");
        c = Process::serve(&data, &["--name", "c"]);
        let log = c.log();
        assert!(log.contains("is damaged") || log.contains("are gone"), "{log}");
        assert!(log.contains("it bootstraps from the other nodes"), "{log}");
        c.until_logged("recovery is complete: all 1024 partitions are bootstrapped");
        assert!(lives.insert(incarnation(&c)), "an incarnation of its own");
        if let Some(damaged) = damaged {
            let kept = quarantined(&data);
            assert!(log.contains(&kept[0].display().to_string()), "{log}");
            assert_eq!(fs::read(records_file_in(&kept[0])).unwrap(), damaged, "as it was");
        }
        let mut own = c.client();
        for n in 0..200 {
            assert_eq!(own.run(&format!("DOT.WITH R 1 GET key{n}")), format!("value-{n}-"));
        }
        assert_eq!(own.run(&format!("DOT.WITH R 1 GET meanwhile{round}")), "v");
        assert_eq!((0..7).map(|n| own.run(&format!("SCARD set{n}")).parse::<u32>().unwrap()).sum::<u32>(), 200);
        assert_eq!(own.run(&format!("SET after{round} v")), "OK");
        client.until(&format!("GET after{round}"), |reply| reply == "v");
    }
    assert_eq!(*lives.first().unwrap(), before, "they only grow");
}

/// If each of three damaged nodes set its records aside and trusted the others, the cluster would come back empty.
#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn cluster_with_every_node_damaged_refuses_requests_instead_of_starting_empty() {
    let folder = tempfile::tempdir().unwrap();
    // They find each other again where they were.
    let port = crate::support::three_free_ports();
    let serve = |at: u16, more: &[&str]| {
        let (name, listen) = (["a", "b", "c"][usize::from(at)], format!("127.0.0.1:{}", port + at));
        let flags = [&["--name", name, "--listen", &listen], more].concat();
        Process::serve(&folder.path().join(name), &flags)
    };
    let first = serve(0, &[]);
    let join = first.peer_address();
    let mut nodes = [first, serve(1, &["--join", &join]), serve(2, &["--join", &join])];
    for node in &nodes {
        node.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 3);
    }
    let mut client = nodes[0].client();
    for n in 0..50 {
        client.until(&format!("DOT.WITH W 3 SET key{n} value-{n}-"), |reply| reply == "OK");
    }
    // What each knows of the others is on its nameplate within a moment.
    std::thread::sleep(Duration::from_secs(1));
    nodes.iter_mut().for_each(Process::kill);
    for name in ["a", "b", "c"] {
        damage(&records_file(&folder.path().join(name), "fjall"), &["value-10-"]);
    }
    let nodes = [0, 1, 2].map(|at| serve(at, &[]));
    for node in &nodes {
        assert!(node.log().contains("it bootstraps from the other nodes"), "{}", node.log());
        node.client()
            .until("INFO", |info| info.lines().any(|line| line.starts_with("alive:") && line.split(',').count() == 3));
    }
    std::thread::sleep(Duration::from_secs(4));
    for node in &nodes {
        assert!(!node.log().contains("recovery is complete"), "{}", node.log());
        let mut client = node.client();
        assert_eq!(client.info("partitions_serving"), "0");
        let said = client.run("SET new v");
        assert!(said.starts_with("NOQUORUM") || said.starts_with("TRYAGAIN"), "nothing is taken for empty: {said}");
    }
    // The way out: one is given its own records back, and brings what can be read there.
    let [mut first, second, _third] = nodes;
    first.kill();
    let data = folder.path().join("a");
    fs::remove_dir_all(data.join("records")).unwrap();
    fs::rename(&quarantined(&data)[0], data.join("records")).unwrap();
    let _first = serve(0, &["--when-damaged", "repair"]);
    let mut client = second.client();
    client.until("GET key7", |reply| reply == "value-7-");
    let is_left = |n: &i32| client.until(&format!("GET key{n}"), |reply| !reply.starts_with("NOQUORUM")) != "(nil)";
    assert_eq!((0..50).filter(is_left).count(), 49, "all but the one whose bit was changed");
}

fn records_file_in(aside: &Path) -> PathBuf {
    let files = fs::read_dir(aside).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|ending| ending == "log")).max().expect("a log")
}

/// A single node has nobody: whatever the damage hits, it starts with the rest, says what is lost, and works.
#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn damaged_single_node_keeps_readable_records_and_logs_the_losses() {
    for engine in ["fjall", "redb"] {
        for round in 0..6 {
            let data = tempfile::tempdir().unwrap();
            let mut node = Process::serve(data.path(), &["--engine", engine]);
            let mut client = node.client();
            assert_eq!(client.run("DOT.BUCKET SET counter TIMEOUT 777"), "OK");
            for n in 0..120 {
                assert_eq!(client.run(&format!("SET key{n} value-{n}-")), "OK");
                client.run(&format!("SADD {{t}}set {n}-member"));
                client.run(&format!("RPUSH {{t}}list element-{n}-"));
                client.run("INCR counter");
            }
            let before = incarnation(&node);
            node.kill();
            let words = [
                vec!["value-50-"],
                vec!["60-member", "element-61-"],
                vec!["value-119-", "counter"],
                vec!["N/identity"],
                vec!["value-1-", "value-2-", "value-3-", "element-119-"],
                vec!["key7", "N/members"],
            ];
            damage(&records_file(data.path(), engine), &words[round]);
            let refused = Process::try_serve(data.path(), &["--engine", engine, "--when-damaged", "refuse"]);
            assert!(refused.err().expect("refused").contains("is damaged"), "{engine} {round}");
            let node = Process::serve(data.path(), &["--engine", engine]);
            let log = node.log();
            assert!(log.contains("records could be read and are kept; lost: "), "{log}");
            assert!(!log.contains("lost: nothing"), "{log}");
            assert_eq!(quarantined(data.path()).len(), 1);
            assert!(incarnation(&node) > before);
            let mut client = node.client();
            assert_eq!(client.run("DOT.LOSS ACK"), "1");
            let left = (0..120).filter(|n| client.run(&format!("GET key{n}")) == format!("value-{n}-")).count();
            println!("{engine}, round {round}: {left} of 120 left\n{log}");
            assert!(left >= 60, "{engine}, round {round}: {left} left: {log}");
            let settings = client.run("DOT.BUCKET GET counter");
            assert!(settings.contains("777") || log.contains("the settings of buckets"), "{settings}: {log}");
            for n in 0..120 {
                assert_eq!(client.run(&format!("SET key{n} again-{n}")), "OK");
                assert_eq!(client.run(&format!("GET key{n}")), format!("again-{n}"));
            }
            for command in
                ["SMEMBERS {t}set", "LRANGE {t}list 0 -1", "SADD {t}set more", "RPUSH {t}list more", "INCR counter"]
            {
                let reply = client.run(command);
                assert!(!reply.starts_with("ERR"), "{command}: {reply}");
            }
        }
    }
}

/// One flipped bit in the actor table must not cost all keys of the partition.
#[test]
#[ignore = "long: needs an optimized server"]
fn single_node_keeps_its_keys_when_the_actor_table_is_lost() {
    let data = tempfile::tempdir().unwrap();
    for run in 0..3 {
        let mut node = Process::serve(data.path(), &["--one-slot"]);
        let mut client = node.client();
        (0..50).for_each(|n| assert_eq!(client.run(&format!("SET key{run}:{n} value-{n}")), "OK"));
        assert_eq!(client.run("INCR runs"), (run + 1).to_string());
        node.kill();
    }
    let records = open(EngineKind::Fjall, data.path()).unwrap();
    let mut names = Vec::new();
    let table = (Bound::Included(b"A".as_slice()), Bound::Excluded(b"B".as_slice()));
    records
        .scan(table, &mut |key, _| {
            names.push(key.to_vec());
            ControlFlow::Continue(())
        })
        .unwrap();
    assert_eq!(names.len(), 3);
    records.write(&mut names.iter().map(|name| (name.as_slice(), None)), Sync::Disk).unwrap();
    drop(records);
    let node = Process::serve(data.path(), &["--one-slot"]);
    let mut client = node.client();
    for (run, n) in (0..3).flat_map(|run| (0..50).map(move |n| (run, n))) {
        assert_eq!(client.run(&format!("GET key{run}:{n}")), format!("value-{n}"), "{}", node.log());
    }
    assert_eq!(client.run("INCR runs"), "4");
}

/// Each of two nodes holds half of the partitions, and nobody else does.
#[test]
#[ignore = "long: needs an optimized server"]
fn damaged_sole_replica_is_salvaged_instead_of_discarded() {
    let folder = tempfile::tempdir().unwrap();
    let [one, other] = ["one", "other"].map(|name| folder.path().join(name));
    let first = Process::serve(&one, &["--name", "one", "--replicas", "1", "--spread-keys"]);
    let mut second = Process::serve(&other, &["--name", "other", "--replicas", "1", "--join", &first.peer_address()]);
    for node in [&first, &second] {
        node.client().until("INFO", |info| {
            !info.contains("\r\npartitions_serving:0\r\n")
                && !info.contains("\r\npartitions_serving:1024\r\n")
                && info.contains("\r\npartitions_filling:0\r\n")
        });
    }
    let mut client = first.client();
    for n in 0..200 {
        client.until(&format!("SET key{n} value-{n}-"), |reply| reply == "OK");
    }
    // What the nameplate says of others is at most a second old.
    std::thread::sleep(std::time::Duration::from_millis(1_500));
    second.kill();
    let file = records_file(&other, "fjall");
    let bytes = fs::read(&file).unwrap();
    let mine = |n: &u32| bytes.windows(12).any(|window| window.starts_with(format!("value-{n}-").as_bytes()));
    let hit = (100..200).find(mine).expect("it has some");
    damage(&file, &[&format!("value-{hit}-")]);
    let second = Process::serve(&other, &["--name", "other"]);
    assert!(second.log().contains("records could be read and are kept"), "{}", second.log());
    for node in [&first, &second] {
        node.client().until(&format!("GET key{hit}"), |reply| reply.starts_with("DATALOSS"));
    }
    let mut client = second.client();
    client.run("DOT.LOSS ACK");
    let lost: Vec<u32> = (0..200)
        .filter(|n| client.until(&format!("GET key{n}"), |reply| !reply.starts_with("NOQUORUM")) == "(nil)")
        .collect();
    assert!(lost.contains(&hit) && lost.len() < 20, "{lost:?} of which {hit} was hit: {}", second.log());
}

/// Checkpoints a node's log, as happens after many writes, and damages some pages of it.
fn damage_table(data: &Path) {
    let records = data.join("records");
    open(EngineKind::Fjall, data).unwrap().flush().unwrap();
    let tables = fs::read_dir(records.join("keyspaces")).unwrap().map(|entry| entry.unwrap().path().join("tables"));
    let tables = tables.filter_map(|tables| fs::read_dir(tables).ok()).flatten().map(|entry| entry.unwrap().path());
    let table = tables.max_by_key(|path| fs::metadata(path).unwrap().len()).expect("a table");
    let mut bytes = fs::read(&table).unwrap();
    // What is read at the start, the node's own records and where each page is, is at its ends.
    let pages = bytes.len() / 5..bytes.len() / 2;
    bytes[pages].iter_mut().step_by(1_500).for_each(|byte| *byte ^= 0x10);
    fs::write(&table, bytes).unwrap();
}

#[test]
#[ignore = "long: needs an optimized server"]
fn damage_found_at_runtime_is_read_from_peers_and_repaired_at_restart() {
    let folder = tempfile::tempdir().unwrap();
    let [a, _b, mut c] = three_nodes(folder.path());
    let data = folder.path().join("c");
    let mut client = a.client();
    let value = |n: u64| {
        let mut random = fastrand::Rng::with_seed(n);
        (0..1_000).map(|_| random.alphanumeric()).collect::<String>()
    };
    for n in 0..200 {
        client.until(&format!("DOT.WITH W 3 SET key{n} {}", value(n)), |reply| reply == "OK");
    }
    // What it knows of the others is on its nameplate within a moment.
    std::thread::sleep(Duration::from_secs(1));
    c.kill();
    damage_table(&data);
    c = Process::serve(&data, &["--name", "c"]);
    assert!(!c.log().contains("set aside"), "nobody has looked yet: {}", c.log());
    let mut own = c.client();
    for n in 0..200 {
        own.until(&format!("GET key{n}"), |reply| reply == value(n));
    }
    assert_eq!(own.info("damage_met"), "1");
    let advice = crate::support::dotted(&["doctor", "--node", &a.address]).stdout;
    assert!(String::from_utf8_lossy(&advice).contains("FAIL  c found damaged records"));
    c.terminate();
    c.wait();
    c = Process::serve(&data, &["--name", "c"]);
    c.until_logged("recovery is complete: all 1024 partitions are bootstrapped");
    let mut own = c.client();
    assert_eq!(own.info("damage_met"), "0");
    for n in 0..200 {
        assert_eq!(own.run(&format!("DOT.WITH R 1 GET key{n}")), value(n));
    }
}

/// A scrub must read the files, not only what the engines hold in memory.
#[test]
#[ignore = "long: needs an optimized server"]
fn scrub_finds_file_damage_while_the_data_is_cached() {
    for engine in ["fjall", "redb"] {
        let folder = tempfile::tempdir().unwrap();
        let node = Process::serve(folder.path(), &["--engine", engine]);
        for n in 0..20 {
            assert_eq!(node.client().run(&format!("SET key{n} value-{n}-")), "OK");
        }
        let scrub = || dotted(&["scrub", "--wait", "--node", &node.address]);
        stdout_of(&scrub());
        damage(&records_file(folder.path(), engine), &["value-7-"]);
        assert!(error_of(&scrub()).contains("damaged records were found"), "{engine}");
        assert_eq!(node.client().run("GET key7"), "value-7-", "{engine}: it can still be saved");
    }
}

/// If the write-ahead log ends inside its last value, the node must name the lost key.
#[test]
#[ignore = "long: needs an optimized server"]
fn key_lost_to_a_truncated_wal_is_named_in_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Process::serve(folder.path(), &[]);
    assert_eq!(node.client().run("SET cart milk-and-bread"), "OK");
    node.kill();
    let journal = records_file(folder.path(), "fjall");
    let bytes = fs::read(&journal).unwrap();
    fs::write(&journal, &bytes[..bytes.windows(5).position(|word| word == b"-and-").unwrap()]).unwrap();
    Process::serve(folder.path(), &[]).until_logged("keys that lost data: cart");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn a_scrub_notices_a_file_that_was_removed_under_a_running_node() {
    for engine in ["fjall", "redb"] {
        let folder = tempfile::tempdir().unwrap();
        let node = Process::serve(folder.path(), &["--engine", engine]);
        assert_eq!(node.client().run("SET cart milk"), "OK");
        fs::remove_file(records_file(folder.path(), engine)).unwrap();
        let said = error_of(&dotted(&["scrub", "--wait", "--node", &node.address]));
        assert!(said.contains("damaged records were found"), "{engine}: {said}");
    }
}
