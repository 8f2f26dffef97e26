//! `dotted status`, `import`, `backup` and `restore`, as people run them, on real servers.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use crate::support::{Client, Process, Redis, dotted, dotted_path, error_of, request, stdout_of, three_nodes};

/// Keys of every type, some of more than a page.
fn fill(client: &mut Client) {
    client.call(&[&b"SET"[..], b"text \r\n\xff", b"a\0\r\nb"]);
    client.run("SET number 41");
    client.run("SET brief x PX 500000");
    client.run("INCR number");
    for n in 0..2_500 {
        client.run(&format!("RPUSH list {n}"));
        client.run(&format!("HSET hash f{n} {n}"));
        client.run(&format!("SADD set m{n}"));
        client.run(&format!("ZADD zset {}.5 m{n}", n / 2));
        client.run(&format!("XADD stream {}-{n} n {n} twice {n}", n / 2 + 1));
    }
    client.run("XGROUP CREATE stream readers 0");
    client.run("XREADGROUP GROUP readers ann COUNT 3 STREAMS stream >");
    client.run("XREADGROUP GROUP readers bob COUNT 2 STREAMS stream >");
    client.run("XACK stream readers 1-1");
    client.run("ZADD limits inf a -inf b");
    client.run("PFADD seen a b c");
}

/// What they are, in an order.
fn read_all(client: &mut Client) -> Vec<String> {
    let sorted = |reply: String| {
        let mut lines: Vec<&str> = reply.lines().collect();
        lines.sort_unstable();
        lines.join("\n")
    };
    let mut all = vec![client.call(&[&b"GET"[..], b"text \r\n\xff"])];
    for command in [
        "GET number",
        "GET brief",
        "LRANGE list 0 -1",
        "ZRANGE zset 0 -1 WITHSCORES",
        "XRANGE stream - +",
        "XPENDING stream readers",
    ] {
        all.push(client.run(command));
    }
    all.push(client.run("ZRANGE limits 0 -1 WITHSCORES"));
    all.extend([client.run("HGETALL hash"), client.run("SMEMBERS set")].map(sorted));
    let ttl: i64 = client.run("PTTL brief").parse().expect("a number");
    assert!((400_000..=500_000).contains(&ttl), "{ttl}");
    all
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn restore_reproduces_a_backup_and_refuses_a_damaged_one() {
    let data = tempfile::tempdir().unwrap();
    let (old, new) = (Process::serve(&data.path().join("old"), &[]), Process::serve(&data.path().join("new"), &[]));
    let (mut old_client, mut new_client) = (old.client(), new.client());
    fill(&mut old_client);
    old_client.run("DOT.SET cart - milk");
    old_client.run("DOT.SET cart - bread");
    old_client.run("DOT.SET cart - eggs");
    let file = data.path().join("backup");
    let path = file.to_str().unwrap();
    assert_eq!(stdout_of(&dotted(&["backup", path, "--node", &old.address])), "11 keys saved\n");
    assert_eq!(stdout_of(&dotted(&["restore", path, "--node", &new.address])), "11 keys restored\n");
    assert_eq!(read_all(&mut new_client), read_all(&mut old_client));
    assert_eq!(new_client.run("PFCOUNT seen"), "3");
    let siblings = new_client.run("DOT.GET cart");
    assert!(["milk", "bread", "eggs"].iter().all(|value| siblings.contains(value)), "{siblings}");
    // The restored siblings keep their order, so that a plain read shows the newest.
    assert_eq!(new_client.run("GET cart"), "eggs");
    assert_eq!(new_client.run("INCR number"), "43");

    let why = error_of(&dotted(&["restore", path, "--node", &new.address]));
    assert!(why.contains("has 11 keys: restore into an empty one"), "{why}");
    assert_eq!(
        stdout_of(&dotted(&["restore", path, "--node", &new.address, "--replace"])),
        "11 keys restored; 11 existing keys were overwritten\n"
    );
    assert_eq!(read_all(&mut new_client), read_all(&mut old_client));

    // Anything but the whole is refused before the first command is sent.
    let whole = std::fs::read(&file).unwrap();
    let empty = Process::serve(&data.path().join("empty"), &["--in-memory"]);
    let mut damaged = whole.clone();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    for wrong in
        [&whole[..whole.len() - 5], &whole[..whole.len() / 2], &damaged, b"", b"PING\r\n", &[&whole[..], b"x"].concat()]
    {
        std::fs::write(&file, wrong).unwrap();
        let why = error_of(&dotted(&["restore", path, "--node", &empty.address]));
        assert!(why.contains("is not a valid backup"), "{why}");
    }
    assert_eq!(empty.client().run("DBSIZE"), "0");
}

/// Large elements must be split into commands that a server accepts, since `--replace` has deleted the old list.
/// Functions and buckets must not be dropped silently.
#[test]
#[ignore = "long: needs an optimized server"]
fn backup_restores_large_elements_functions_and_buckets() {
    let data = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| Process::serve(&data.path().join(name), &["--in-memory"]));
    let (mut from, mut to) = (old.client(), new.client());
    let long = |n: usize| format!("{n:03}").repeat(350_000);
    (0..100).for_each(|n| drop(from.call(&["RPUSH", "jobs", &long(n)])));
    (0..10).for_each(|n| drop(from.call(&["HSET", "pages", &n.to_string(), &long(n)])));
    from.call(&["FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', function() return 7 end)"]);
    assert_eq!(from.run("DOT.BUCKET SET orders: W 1 STRICT MONOTONIC TIMEOUT 900"), "OK");
    let file = data.path().join("backup");
    std::fs::File::create(&file).unwrap().set_permissions(Permissions::from_mode(0o644)).unwrap();
    stdout_of(&dotted(&["backup", file.to_str().unwrap(), "--node", &old.address]));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(stdout_of(&dotted(&["restore", file.to_str().unwrap(), "--node", &new.address])), "2 keys restored\n");
    for command in ["LLEN jobs", "LINDEX jobs 57", "HLEN pages", "HGET pages 9", "FCALL f 0", "DOT.BUCKET LIST"] {
        assert!(to.run(command) == from.run(command), "{command}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn a_running_redis_is_imported_into_a_cluster() {
    let data = tempfile::tempdir().unwrap();
    let redis = Redis::start("redis-server", data.path());
    let (mut from, address) = (redis.client(), &redis.address);
    fill(&mut from);
    let three = three_nodes(data.path());
    let url = redis.url();
    let to = ["--node", &three[0].address];
    assert_eq!(stdout_of(&dotted(&[&["import", &url, "--accept-losses"], &to[..]].concat())), "10 keys imported\n");
    assert_eq!(read_all(&mut three[1].client()), read_all(&mut from));
    assert_eq!(three[2].client().run("DBSIZE"), "10");

    three[0].client().run("SET number 7");
    let again = stdout_of(&dotted(&[&["import", &url, "--matching", "n*"], &to[..]].concat()));
    assert_eq!(again, "0 keys imported; 1 already existed and were skipped (--replace overwrites them)\n");
    assert_eq!(three[0].client().run("GET number"), "7");
    stdout_of(&dotted(&[&["import", &url, "--matching", "n*", "--replace"], &to[..]].concat()));
    assert_eq!(three[0].client().run("GET number"), "42");

    // Of what an earlier import has left unfinished there is only a part.
    (0..3_000).for_each(|n| drop(from.call(&["HSET", "huge", &n.to_string(), "v"])));
    three[0].client().run("HSET huge 1 v");
    three[0].client().run("SADD dotted-import:unfinished huge");
    stdout_of(&dotted(&[&["import", &url, "--matching", "huge"], &to[..]].concat()));
    assert_eq!(three[0].client().run("HLEN huge"), "3000");
    assert_eq!(three[0].client().run("EXISTS dotted-import:unfinished"), "0");

    // What cannot be here is named, and keeps nothing else from coming.
    assert_eq!(three[0].client().run("CONFIG SET max-value-bytes 19999"), "OK");
    let long = "m".repeat(20_000);
    from.call(&["SADD", "long", &long]);
    from.call(&["SET", &format!("long{long}"), "v"]);
    (0..50).for_each(|n| drop(from.call(&["SET", &format!("long{n}"), "v"])));
    let partly = error_of(&dotted(&[&["import", &url, "--matching", "long*"], &to[..]].concat()));
    assert!(
        partly.contains("2 keys were rejected, entirely or in part; all others were copied. The first is 'long"),
        "{partly}"
    );
    assert!(partly.contains("is over the limit of "), "{partly}");
    assert_eq!(three[0].client().run("EXISTS long0 long49 long"), "2");

    // A partly refused key must not count as present in the next import.
    (0..1_500).for_each(|n| drop(from.call(&["SADD", "wide", &n.to_string()])));
    from.call(&["SADD", "wide", &long]);
    for _ in 0..2 {
        error_of(&dotted(&[&["import", &url, "--matching", "wide"], &to[..]].concat()));
    }

    let wrong = error_of(&dotted(&[&["import", &format!("redis://:no@{address}")], &to[..]].concat()));
    assert!(wrong.contains("replied to AUTH with: WRONGPASS"), "{wrong}");
    let nobody = error_of(&dotted(&["import", "127.0.0.1:1"]));
    assert!(nobody.contains("no server responds at 127.0.0.1:1"), "{nobody}");
}

#[test]
#[ignore = "needs redis-server"]
fn rdb_and_aof_files_are_imported_and_left_unchanged() {
    let data = tempfile::tempdir().unwrap();
    let redis = Redis::start("redis-server", data.path());
    let mut from = redis.client();
    // Otherwise Redis postpones writes to its log while the disk is busy, and they are lost when it is killed.
    from.run("CONFIG SET appendfsync always");
    from.run("CONFIG SET appendonly yes");
    from.until("INFO persistence", |info| info.contains("aof_rewrite_in_progress:0"));
    for command in ["SET k v EX 1000", "RPUSH q a b", "SELECT 3", "SET other w", "SAVE"] {
        from.run(command);
    }
    drop(redis);
    let old_log = [request(&["SET", "k", "v", "EX", "1000"]), request(&["RPUSH", "q", "a", "b"])].concat();
    std::fs::write(data.path().join("old.aof"), &old_log).unwrap();
    std::fs::write(data.path().join("broken.rdb"), "REDIS0010 and no more").unwrap();
    let node = Process::serve(&data.path().join("node"), &["--in-memory"]);
    let import = |name: &str, more: &[&str]| {
        dotted(&[&["import", data.path().join(name).to_str().unwrap(), "--node", &node.address], more].concat())
    };
    let mut client = node.client();
    for (name, keys) in [("dump.rdb", 3), ("appendonlydir", 3), ("old.aof", 2)] {
        assert_eq!(stdout_of(&import(name, &[])), format!("{keys} keys imported\n"), "{name}");
        assert_eq!(client.run("LRANGE q 0 -1"), "a\nb");
        assert!(client.run("TTL k").parse::<i64>().unwrap() > 900);
        client.run("FLUSHALL");
    }
    // A folder with a manifest is no host, whatever its name.
    std::os::unix::fs::symlink("appendonlydir", data.path().join(&node.address)).unwrap();
    let mut beside = std::process::Command::new(dotted_path());
    beside.current_dir(data.path()).args(["import", &node.address, "--node", &node.address]);
    assert_eq!(stdout_of(&beside.output().unwrap()), "3 keys imported\n");
    client.run("FLUSHALL");
    assert_eq!(std::fs::read(data.path().join("old.aof")).unwrap(), old_log);
    assert!(error_of(&import("dump.rdb", &["--database", "3"])).contains("database 0 (use --database 0)"));
    assert_eq!(client.run("KEYS *"), "other");
    assert!(error_of(&import("broken.rdb", &[])).contains("it is truncated"));
    std::fs::write(data.path().join("later.rdb"), "REDIS0042\x63\x01k and no more").unwrap();
    let why = error_of(&import("later.rdb", &[]));
    assert!(why.contains("type 99 in the key 'k'") && why.contains("redis-server cannot load it"), "{why}");
    assert!(error_of(&import("absent.rdb", &[])).contains("cannot be read"));
    assert!(error_of(&import(".", &[])).contains("no .manifest"));

    for name in ["appendonly.aof.manifest", "appendonly.aof.1.base.rdb"] {
        let path = data.path().join("appendonlydir").join(name);
        let whole = std::fs::read(&path).unwrap();
        let first_line = whole.split_inclusive(|byte| *byte == b'\n').next().unwrap();
        std::fs::write(&path, if name.ends_with("manifest") { first_line } else { b"" }).unwrap();
        assert!(error_of(&import("appendonlydir", &[])).contains("is truncated"), "{name}");
        std::fs::write(&path, whole).unwrap();
    }
    let transaction = [request(&["MULTI"]), request(&["SET", "lost", "v"]), request(&["EXEC"])].concat();
    for len in (1..transaction.len()).step_by(3).chain([transaction.len() - request(&["EXEC"]).len()]) {
        std::fs::write(data.path().join("cut.aof"), [&old_log, &transaction[..len]].concat()).unwrap();
        let why = error_of(&import("cut.aof", &[]));
        assert!(why.contains("the AOF is truncated") || why.contains("cannot load it"), "{len}: {why}");
    }
    client.run("FLUSHALL");
    assert_eq!(stdout_of(&import("cut.aof", &["--accept-losses"])), "2 keys imported\n");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn status_shows_members_and_fails_when_one_does_not_answer() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, mut c] = three_nodes(data.path());
    a.client().run("SET k v");
    let shown = stdout_of(&dotted(&["status", "--node", &b.address]));
    assert!(shown.starts_with("node b, dotted ") && shown.contains("the cluster has 1 keys"), "{shown}");
    let rows: Vec<Vec<&str>> = shown.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[2][..2], ["a", "yes"], "{shown}");
    assert_eq!(rows[3][..3], ["*", "b", "yes"], "{shown}");
    c.kill();
    a.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 2);
    let why = error_of(&dotted(&["status", "--node", &a.address]));
    assert!(why.contains("1 of 3 members are unreachable: c"), "{why}");
}
