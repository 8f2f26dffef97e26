//! Data, nodes and devices of earlier releases work with this one.
//!
//! `tests/released/617f1f0.tar.gz` is what [`write_all`] left when that commit's binary ran it. It is never written again:
//! each release adds an archive of its own (see [`keep_data`]).

mod later_releases;
mod programs;
mod release_0_2;
mod release_0_3;
mod upgrade;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use server::internals::engine::{EngineKind, open};

use crate::support::{Client, Process, dotted, dotted_path, in_memory, sibling_values, stdout_of, until_synced};

/// The commands that wrote the data.
const WRITES: &[&str] = &[
    "SET text hello",
    "SET expiring later PXAT 4102444800000",
    "SET removed x",
    "DEL removed",
    "INCRBY visits 40",
    "INCRBYFLOAT price 2.5",
    "SETBIT flags 70 1",
    "PFADD people ann bob",
    "HSET user name Ada old x",
    "HDEL user old",
    "HINCRBY user logins 3",
    "SADD tags a b c",
    "SREM tags b",
    "ZADD board 2 ann 1.5 bob",
    "ZINCRBY board 1 bob",
    "RPUSH queue b d",
    "LPUSH queue a",
    "LINSERT queue AFTER b c",
    "XADD log 1-1 n one",
    "XADD log 2-1 n two",
    "XGROUP CREATE log readers 0",
    "XREADGROUP GROUP readers ann COUNT 1 STREAMS log >",
    "DOT.SET cart - milk",
    "DOT.SET cart - bread",
    "DOT.BUCKET SET orders: W 1",
];
const LIBRARY: &str = "#!lua name=kept\nredis.register_function('seven', function() return 7 end)";

/// Commands with the replies that the data must give, reads first.
const EXPECTED_REPLIES: &[(&str, &str)] = &[
    ("MGET text expiring removed visits price", "hello\nlater\n(nil)\n40\n2.5"),
    ("EXPIRETIME expiring", "4102444800"),
    ("BITPOS flags 1", "70"),
    ("PFCOUNT people", "2"),
    ("HGETALL user", "logins\n3\nname\nAda"),
    ("SMEMBERS tags", "a\nc"),
    ("ZRANGE board 0 -1 WITHSCORES", "ann\n2\nbob\n2.5"),
    ("LRANGE queue 0 -1", "a\nb\nc\nd"),
    ("XPENDING log readers", "1\n1-1\n1-1\nann\n1"),
    ("FCALL seven 1 text", "7"),
    ("DOT.BUCKET GET orders:1", "prefix\norders:\nsettings\nW\n1\nsiblings\n1"),
    ("PFADD people ann", "0"),
    ("INCR visits", "41"),
    ("RPUSH queue e", "5"),
    ("XREADGROUP GROUP readers bob STREAMS log >", "log\n2-1\nn\ntwo"),
];

/// The longest name that the release took: a record's key has it twice or three times.
fn longest_name() -> String {
    "n".repeat(16 * 1024)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Release {
    V0_1,
    V0_2,
    V0_3,
    V0_4,
    V0_5,
    V0_6,
}

impl Release {
    fn commit(self) -> &'static str {
        match self {
            Self::V0_1 => "617f1f0",
            Self::V0_2 => "9bbccc8",
            Self::V0_3 => "f53710d",
            Self::V0_4 => "e7cbd601",
            Self::V0_5 => "e7b97625",
            Self::V0_6 => "24a699dd",
        }
    }

    /// A program of the release, which `cargo xtask` builds.
    fn program(self, name: &str) -> PathBuf {
        let folder = std::env::var_os("DOTTED_RELEASES").expect("DOTTED_RELEASES names the folder of the builds");
        Path::new(&folder).join(format!("{name}-{}", self.commit()))
    }
}

/// The binary of the first release.
fn released() -> PathBuf {
    Release::V0_1.program("dotted")
}

fn current() -> &'static Path {
    Path::new(dotted_path())
}

/// With `DOTTED_KEEP_DATA=FOLDER`, saves the data there as the release's archive.
fn keep_data(release: Release, data: &Path) {
    if let Some(folder) = std::env::var_os("DOTTED_KEEP_DATA") {
        let archive = Path::new(&folder).join(format!("{}.tar.gz", release.commit()));
        stdout_of(
            &Command::new("tar").arg("-czSf").arg(archive).arg("-C").arg(data).arg(".").output().expect("tar runs"),
        );
    }
}

fn serve(binary: &Path, data: &Path, more: &[&str]) -> Process {
    let mut command = Command::new(binary);
    command.args(["serve", "--faults", "--when-damaged", "refuse", "--data"]).arg(data).args(more);
    if !more.contains(&"--listen") {
        command.args(["--listen", &crate::support::free_address()]);
    }
    Process::run(command).unwrap_or_else(|output| panic!("the node did not start: {output}"))
}

fn cluster(binary: &Path, data: &Path) -> [Process; 3] {
    let a = serve(binary, &data.join("a"), &["--name", "a"]);
    let [b, c] = ["b", "c"].map(|name| serve(binary, &data.join(name), &["--name", name, "--join", &a.peer_address()]));
    until_synced(&[&a, &b, &c]);
    [a, b, c]
}

/// Opens the directories of [`cluster`] at new addresses.
fn reopened_cluster(data: &Path) -> [Process; 3] {
    let first = crate::support::three_free_ports();
    let seeds = [0, 1, 2].map(|at| format!("127.0.0.1:{}", first + at + 10_000)).join(",");
    let nodes = [("a", 0), ("b", 1), ("c", 2)].map(|(name, at)| {
        let listen = format!("127.0.0.1:{}", first + at);
        serve(current(), &data.join(name), &["--name", name, "--listen", &listen, "--join", &seeds])
    });
    until_synced(&nodes.each_ref());
    nodes
}

fn stop(node: &mut Process) {
    node.terminate();
    assert!(node.wait().success(), "{}", node.log());
}

fn write(client: &mut Client) {
    WRITES.iter().for_each(|command| assert!(!client.run(command).starts_with("ERR"), "{command}"));
    assert_eq!(client.call(&["FUNCTION", "LOAD", LIBRARY]), "kept");
    let name = longest_name();
    client.call(&["XADD", &name, "1-1", "f", "v"]);
    client.call(&["XGROUP", "CREATE", &name, &name, "0"]);
    client.call(&["XREADGROUP", "GROUP", &name, &name, "STREAMS", &name, ">"]);
}

fn check(client: &mut Client) {
    for (command, expected) in EXPECTED_REPLIES {
        // A backup of that release holds the time that was left, so an expiry time moves by a moment.
        let reply = client.run(command).replace("4102444801", "4102444800");
        assert_eq!(reply, *expected, "{command}");
    }
    assert_eq!(sibling_values(&client.run("DOT.GET cart")), ["bread", "milk"]);
    let name = longest_name();
    assert_eq!(client.call(&["XGROUP", "DELCONSUMER", &name, &name, &name]), "1");
}

/// More than fjall keeps in memory, so that its directory has a table beside the journal.
const FILLERS: usize = 120;

fn filler(n: usize) -> String {
    format!("{n:04}").repeat(64 * 1024)
}

/// Writes a directory of each engine, those of a cluster with a healed netsplit, and a backup.
fn write_all(binary: &Path, data: &Path) {
    for engine in ["fjall", "redb"] {
        let mut node = serve(binary, &data.join(engine), &["--engine", engine]);
        let mut client = node.client();
        write(&mut client);
        if engine == "fjall" {
            (0..FILLERS).for_each(|n| drop(client.call(&["SET", &format!("filler{n}"), &filler(n)])));
            let tables = data.join("fjall/records/keyspaces/1/tables");
            client.until("PING", |_| std::fs::read_dir(&tables).is_ok_and(|mut all| all.next().is_some()));
            client.run("SET last word");
        }
        stop(&mut node);
    }
    let mut nodes = cluster(binary, data);
    let [mut a, mut b, _] = nodes.each_ref().map(Process::client);
    write(&mut b);
    a.run("DOT.FAULT CUT a");
    for (client, side, alive) in [(&mut a, "left", 1), (&mut b, "right", 2)] {
        client.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == alive);
        client.run(&format!("DOT.WITH W 1 HSET split field {side}"));
        client.run("DOT.WITH W 1 HINCRBY split count 1");
    }
    b.run("DOT.FAULT HEAL");
    until_synced(&nodes.each_ref());
    stdout_of(
        &Command::new(binary)
            .args(["backup", "--node", &nodes[2].address])
            .arg(data.join("backup"))
            .output()
            .expect("it runs"),
    );
    nodes.iter_mut().for_each(stop);
}

fn check_engines(data: &Path) {
    let ours = current();
    for engine in ["fjall", "redb"] {
        let mut node = serve(ours, &data.join(engine), &["--engine", engine]);
        let mut client = node.client();
        check(&mut client);
        if engine == "fjall" {
            assert!((0..FILLERS).all(|n| client.run(&format!("GET filler{n}")) == filler(n)));
            assert_eq!(client.run("GET last"), "word");
        }
        stop(&mut node);
        assert_eq!(serve(ours, &data.join(engine), &["--engine", engine]).client().run("GET visits"), "41");
    }
}

fn check_all(data: &Path) {
    check_engines(data);
    let nodes = reopened_cluster(data);
    check(&mut nodes[0].client());
    for mut client in nodes.each_ref().map(Process::client) {
        assert_eq!(sibling_values(&client.run("DOT.GET split FIELD field")), ["right", "left"]);
        assert_eq!(client.run("HGET split count"), "2");
    }
    let restored = in_memory(&[]);
    stdout_of(&dotted(&["restore", data.join("backup").to_str().expect("a path"), "--node", &restored.address]));
    check(&mut restored.client());
}

/// Extracts the released data, or only the files that match these patterns.
fn extract(release: Release, data: &Path, patterns: &[&str]) {
    let archive = format!("{}/tests/released/{}.tar.gz", env!("CARGO_MANIFEST_DIR"), release.commit());
    let mut tar = Command::new("tar");
    stdout_of(&tar.args(["-xzf", &archive, "-C"]).arg(data).args(patterns).output().expect("tar runs"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn data_directories_and_backup_of_0_1_open_without_loss() {
    let data = tempfile::tempdir().unwrap();
    extract(Release::V0_1, data.path(), &[]);
    check_all(data.path());
}

/// A migration writes to the engine, then to the ledger, and only then removes fjall's journal.
#[test]
#[ignore = "scenarios: needs an optimized server"]
fn storage_migration_interrupted_between_steps_is_completed() {
    for has_reached_the_ledger in [false, true] {
        let data = tempfile::tempdir().unwrap();
        extract(Release::V0_1, data.path(), &[]);
        for (name, kind, records) in
            [("fjall", EngineKind::Fjall, "records"), ("redb", EngineKind::Redb, "records.redb")]
        {
            let folder = data.path().join(name).join(records);
            let files = || std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path());
            let has_extension = |file: &Path, extension: &str| file.extension().is_some_and(|it| it == extension);
            let is_undone =
                |file: &PathBuf| has_extension(file, "jnl") || (file.ends_with("ledger") && !has_reached_the_ledger);
            let before: Vec<_> = files().filter(is_undone).map(|file| (std::fs::read(&file).unwrap(), file)).collect();
            drop(open(kind, &data.path().join(name)).unwrap());
            let is_later = |file: &PathBuf| has_extension(file, "log") || has_extension(file, "jnl");
            files().filter(is_later).for_each(|file| std::fs::remove_file(file).unwrap());
            before.into_iter().for_each(|(bytes, file)| std::fs::write(file, bytes).unwrap());
        }
        check_engines(data.path());
    }
}

#[test]
#[ignore = "releases: many starts"]
fn storage_migration_killed_at_any_time_loses_nothing() {
    for delay_ms in (0..40).map(|step| step * step / 4 + step) {
        let data = tempfile::tempdir().unwrap();
        extract(Release::V0_1, data.path(), &["./fjall", "./redb"]);
        for engine in ["fjall", "redb"] {
            let mut command = Command::new(dotted_path());
            command
                .args(["serve", "--listen", "127.0.0.1:0", "--engine", engine, "--data"])
                .arg(data.path().join(engine));
            let mut child = command.stderr(Stdio::null()).spawn().unwrap();
            std::thread::sleep(Duration::from_millis(delay_ms));
            child.kill().and_then(|()| child.wait()).unwrap();
        }
        check_engines(data.path());
    }
}

/// It cannot read the log, and must not serve the checkpoint without it.
#[test]
#[ignore = "releases: needs their builds"]
fn migrated_directory_is_refused_and_left_intact_by_0_1() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Process::serve(data.path(), &[]);
    node.client().run("SET cart milk");
    stop(&mut node);
    let mut command = Command::new(released());
    command.args(["serve", "--listen", "127.0.0.1:0", "--data"]).arg(data.path());
    assert!(Process::run(command).is_err());
    assert_eq!(Process::serve(data.path(), &["--when-damaged", "refuse"]).client().run("GET cart"), "milk");
}

#[test]
#[ignore = "releases: needs their builds"]
fn data_freshly_written_by_0_1_opens_without_loss() {
    let data = tempfile::tempdir().unwrap();
    write_all(&released(), data.path());
    keep_data(Release::V0_1, data.path());
    check_all(data.path());
}
