//! Moving in from Redis and Valkey: their dumps, their RDB files, and `import --follow`.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Output, Stdio};

use crate::support::{Client, Process, Redis, dotted, dotted_path, error_of, in_memory, stdout_of};

pub(crate) const SERVERS: [&str; 2] = ["redis-server", "valkey-server"];

/// Writes at random. Values come in every encoding, and the keys that end in 0 get large.
pub(crate) fn write(client: &mut Client, rng: &mut fastrand::Rng, commands: usize) {
    let all = "SET s? V; INCR n?; APPEND a? V; RPUSH l? V V; LPOP l?; RPOPLPUSH l1 l2; SADD e? V; SADD i? N; SPOP e?; HSET h? V V; \
               ZADD z? N.5 V; ZPOPMIN z?; XADD x? MAXLEN 900 * f V; XADD x? * g V h V; XTRIM x1 MAXLEN 0; XGROUP CREATE x? g 0; \
               XREADGROUP GROUP g c COUNT 2 STREAMS x? >; HSETEX t? PXAT 4102444800000 FIELDS 1 V V; HSET t? V V; \
               RENAME s1 s2; DEL h1; MOVE s? 3; SELECT 3; SELECT 0; SELECT 0";
    for _ in 0..commands {
        let command = rng.choice(all.split("; ").collect::<Vec<_>>()).expect("there are some");
        let number = |rng: &mut fastrand::Rng| (rng.i64(..) >> rng.u8(..64)).to_string();
        let word = |word: &str| match word {
            "V" if command.contains('?') && rng.u8(..3) == 0 => {
                (0..rng.usize(1..900)).map(|_| rng.choice(['a', 'b', 'c', 'd']).unwrap_or('a')).collect()
            }
            "V" | "N" => number(rng),
            "N.5" => format!("{}.5", rng.i16(..)),
            _ => word.replace('?', &rng.u8(..12).saturating_sub(8).to_string()),
        };
        client.call(&command.split(' ').map(word).collect::<Vec<_>>());
    }
}

/// Reads every key of databases 0 and 3.
fn contents(client: &mut Client) -> Vec<String> {
    let mut all = Vec::new();
    for database in [3, 0] {
        client.run(&format!("SELECT {database}"));
        for key in client.run("KEYS *").lines().filter(|key| *key != "foreign").map(str::to_owned).collect::<Vec<_>>() {
            let reads = match client.run(&format!("TYPE {key}")).as_str() {
                "string" => "GET K",
                "list" => "LRANGE K 0 -1",
                "set" => "SORT K ALPHA",
                "zset" => "ZRANGE K 0 -1 WITHSCORES",
                "stream" => "XRANGE K - +; XPENDING K g",
                _ => "HKEYS K",
            };
            let read = client.run_all(&format!("{reads}; EXPIRETIME K").replace(" K", &format!(" {key}")));
            if reads != "HKEYS K" {
                all.push(format!("{database} {key} {read}"));
                continue;
            }
            for field in client.run(&format!("HKEYS {key}")).lines() {
                let ttl = if key.starts_with('t') {
                    client.run(&format!("HEXPIRETIME {key} FIELDS 1 {field}")).parse().unwrap_or(-1)
                } else {
                    0_i64
                };
                all.push(format!("{database} {key} {field} {} {ttl}", client.run(&format!("HGET {key} {field}"))));
            }
        }
    }
    all.sort();
    all
}

pub(crate) fn assert_same(ours: &mut Client, theirs: &mut Client) {
    let (ours, theirs) = (contents(ours), contents(theirs));
    assert!(theirs.len() > 50);
    ours.iter().zip(&theirs).for_each(|(ours, theirs)| assert!(ours == theirs, "{ours:.200}\n{theirs:.200}"));
    assert_eq!(ours.len(), theirs.len());
}

#[test]
#[ignore = "needs redis-server and valkey-server"]
fn dumps_and_rdb_files_are_imported_exactly_and_a_damaged_file_is_refused() {
    for program in SERVERS {
        let data = tempfile::tempdir().expect("a directory");
        let (redis, imported, restored) = (Redis::start(program, data.path()), in_memory(&[]), in_memory(&[]));
        let (mut source, mut target) = (redis.client(), restored.client());
        write(&mut source, &mut fastrand::Rng::with_seed(1), 6_000);
        source.run_all("SELECT 0; EXPIRE l0 9999; PEXPIREAT l0 4102444800000; SAVE");
        for database in ["SELECT 0", "SELECT 3"] {
            assert_eq!(source.run(database), target.run(database));
            for key in source.run("KEYS *").lines() {
                let dump = source.call_frame(&["DUMP", key]);
                let at_ms = source.run(&format!("PEXPIRETIME {key}")).replace("-1", "0");
                assert_eq!(
                    target.call(&[&b"RESTORE"[..], key.as_bytes(), at_ms.as_bytes(), dump.bytes(), b"ABSTTL"]),
                    "OK",
                    "{key}"
                );
            }
        }
        assert_same(&mut target, &mut source);
        let (file, damaged) = (data.path().join("dump.rdb"), data.path().join("damaged.rdb"));
        let mut bytes = std::fs::read(&file).expect("it was saved");
        *bytes.last_mut().expect("it has a checksum") ^= 1;
        std::fs::write(&damaged, bytes).expect("it is written");
        let import =
            |file: &std::path::Path| dotted(&["import", &file.display().to_string(), "--node", &imported.address]);
        assert!(error_of(&import(&damaged)).contains("checksum") && imported.client().run("DBSIZE") == "0");
        stdout_of(&import(&file));
        assert_same(&mut imported.client(), &mut source);
    }
}

#[test]
#[ignore = "needs redis-server and valkey-server"]
fn import_follow_applies_writes_during_and_after_the_copy_and_keeps_other_keys() {
    for program in SERVERS {
        let data = tempfile::tempdir().expect("a directory");
        let (redis, node, rng) = (Redis::start(program, data.path()), in_memory(&[]), &mut fastrand::Rng::with_seed(2));
        let mut source = redis.client();
        source.run_all("CONFIG SET repl-diskless-sync-delay 2 timeout 1; SET flushed 1");
        node.client().run_all("SET foreign mine; CONFIG SET timeout 1");
        let (import, mut lines) = follow(&redis, &node);
        write(&mut source, rng, 3_000);
        assert!(lines.any(|line| line.starts_with("safe to switch")));
        let mut source = redis.client();
        source.run_all("CONFIG SET timeout 0; FLUSHALL");
        (0..20).for_each(|_| (write(&mut source, rng, 400), assert_eq!(source.run("WAIT 1 0"), "1")).0);
        source.run_all("SELECT 0; SET foreign theirs; CONFIG SET maxmemory 1; DEL l0");
        assert!(lines.any(|line| line.starts_with("the source is idle, but")));
        node.client().run("CONFIG SET timeout 0");
        source.run("CONFIG SET maxmemory 0");
        assert_same(&mut node.client(), &mut source);
        assert_eq!(node.client().run("GET foreign"), "mine");
        assert!(error_of(&interrupt(import)).contains("overwrites them): foreign"));
    }
}

fn follow(source: &Redis, node: &Process) -> (Child, impl Iterator<Item = String> + use<>) {
    let mut import = Command::new(dotted_path());
    import.args(["import", "--follow", &source.url(), "--node", &node.address]);
    let mut import = import.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    let lines = BufReader::new(import.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
    (import, lines)
}

/// Interrupts an import, and returns its output.
fn interrupt(import: Child) -> Output {
    stdout_of(&Command::new("kill").args(["-INT", &import.id().to_string()]).output().expect("kill runs"));
    import.wait_with_output().expect("it ends")
}

/// A replica passes on its primary's stream, which does not select the database again.
#[test]
#[ignore = "needs redis-server and valkey-server"]
fn import_follow_of_a_replica_keeps_the_database_and_verifies_before_cutover() {
    let data = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let [primary, replica] = data.each_ref().map(|data| Redis::start("redis-server", data.path()));
    let (mut writer, node) = (primary.client(), in_memory(&[]));
    writer.run("CONFIG SET repl-diskless-sync-delay 0");
    replica.client().call(&["CONFIG", "SET", "masterauth", "pass word", "repl-diskless-sync-delay", "0"]);
    replica.client().run(&format!("REPLICAOF {}", primary.address.replace(':', " ")));
    replica.client().until("INFO replication", |info| info.contains("master_link_status:up"));
    assert_eq!(writer.run_all("SELECT 3; SET before 1; PFADD seen a; WAIT 1 0"), "OK; OK; 1; 1");
    // Keys go on expiring for longer than the test waits.
    writer.call(&["EVAL", "for n = 1, 400 do redis.call('set', 'ttl' .. n, 1, 'px', n * 250) end", "0"]);
    let (import, mut lines) = follow(&replica, &node);
    let mut target = node.client();
    assert!(lines.any(|line| line.starts_with("safe to switch")));
    assert_eq!(writer.run("EXISTS ttl400"), "1");
    writer.run("SET after 2");
    target.run("SELECT 3");
    target.until("MGET before after", |values| values == "1\n2");

    target.run("SET before changed");
    writer.run("SET last 3");
    assert!(lines.any(|line| line.starts_with("the source is idle, but")));
    assert!(error_of(&interrupt(import)).contains("keys that differ between the source and the target"));
}
