//! A full disk refuses the writes that add data, and no more.
#![expect(clippy::unwrap_used, reason = "what a test cannot do fails it")]

use std::ops::Range;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use crate::support::{Client, Process, dotted, dotted_path, error_of, free_address, stdout_of};

const VALUE_BYTES: usize = 100_000;
const ENGINES: [&str; 2] = ["fjall", "redb"];

/// A file system of 96 MiB, whose reserve is 12 MiB.
struct Mount(tempfile::TempDir);

impl Mount {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=96m", "tmpfs"]).arg(folder.path()).output();
        assert!(mounted.as_ref().is_ok_and(|output| output.status.success()), "cannot mount a tmpfs: {mounted:?}");
        Self(folder)
    }

    fn serve(&self, flags: &[&str]) -> Process {
        Process::serve(&self.0.path().join("data"), flags)
    }

    /// Takes all free space at once, as another program would. Returns the file.
    fn fill(&self, name: &str) -> PathBuf {
        let path = self.0.path().join(name);
        let file = std::fs::File::create(&path).unwrap();
        loop {
            let stats = rustix::fs::statvfs(&path).unwrap();
            let free = stats.f_bavail * stats.f_frsize;
            // The node may have taken some meanwhile.
            if free == 0 || rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, free).is_ok() {
                return path;
            }
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

fn value(n: u64) -> Vec<u8> {
    let mut bytes = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(n).fill(&mut bytes);
    bytes
}

fn set(client: &mut Client, n: u64) -> String {
    let reply = client.try_call_frame(&[b"SET".to_vec(), format!("key{n}").into_bytes(), value(n)]);
    reply.map_or_else(|why| why.to_string(), |reply| reply.text())
}

fn set_all(client: &mut Client, keys: Range<u64>) {
    keys.for_each(|n| assert_eq!(set(client, n), "OK"));
}

/// Returns the number of acknowledged keys, and the next reply.
fn set_until_refused(client: &mut Client) -> (u64, String) {
    (0..2_000).map(|n| (n, set(client, n))).find(|(_, reply)| reply != "OK").unwrap()
}

fn assert_stored(client: &mut Client, keys: impl Iterator<Item = u64>) {
    for n in keys {
        assert!(client.call_frame(&["GET", &format!("key{n}")]).bytes() == value(n), "key{n}");
    }
}

fn until_writable(client: &mut Client) {
    client.until("SET probe 1", |reply| reply == "OK");
}

#[test]
#[ignore = "needs the right to mount a tmpfs"]
fn node_that_fills_its_disk_refuses_writes_and_keeps_all_keys() {
    for engine in ENGINES {
        let mount = Mount::new();
        let mut node = mount.serve(&["--engine", engine]);
        let (count, refusal) = set_until_refused(&mut node.client());
        assert!(refusal.starts_with("OOM") && refusal.contains("disk is full"), "{engine}: {refusal}");
        node.until_logged("is nearly full");
        node.kill();
        let node = mount.serve(&["--engine", engine]);
        assert_stored(&mut node.client(), 0..count);
        assert_eq!(node.client().run("FLUSHALL"), "OK");
        until_writable(&mut node.client());
    }
}

#[test]
#[ignore = "needs the right to mount a tmpfs"]
fn reserve_allows_a_restart_and_deletions_that_bring_space_back() {
    for engine in ENGINES {
        let mount = Mount::new();
        // Each restart checkpoints, so that no later checkpoint frees the log's space.
        for keys in [0..100, 100..200] {
            let mut node = mount.serve(&["--engine", engine]);
            set_all(&mut node.client(), keys);
            node.terminate();
            assert!(node.wait().success());
        }
        mount.fill("other");
        let node = mount.serve(&["--engine", engine]);
        let mut client = node.client();
        // redb may first give back pages that it had free.
        if engine == "fjall" {
            assert!(set(&mut client, 0).starts_with("OOM"));
            client.until("DOT.STATUS", |status| status.contains("is full, and writes that add data are refused"));
        }
        for n in (0..200).step_by(2) {
            assert_eq!(client.run(&format!("DEL key{n}")), "1");
        }
        until_writable(&mut client);
        assert_stored(&mut client, (1..200).step_by(2));
    }
}

#[test]
#[ignore = "needs the right to mount a tmpfs"]
fn snapshots_and_saves_end_before_the_disk_is_full() {
    let mount = Mount::new();
    let node = mount.serve(&[]);
    let mut client = node.client();
    let mut reader = node.client();
    set_all(&mut client, 0..10);
    reader.run("DOT.SNAPSHOT OPEN");
    let mut count = 10;
    while !reader.run("DOT.SNAPSHOT SCAN 0").contains("ERR a disk is nearly full") {
        assert_eq!(set(&mut client, count), "OK");
        count += 1;
    }
    for n in count..500 {
        while set(&mut client, n).starts_with("OOM") {
            until_writable(&mut client);
        }
    }
    assert!(client.run("SAVE").starts_with("ERR"));
    until_writable(&mut client);
    assert_stored(&mut client, 0..500);
}

#[test]
#[ignore = "needs the right to mount a tmpfs"]
fn node_outlasts_the_loss_of_its_reserve() {
    let mount = Mount::new();
    let node = mount.serve(&[]);
    let mut client = node.client();
    let keys: Vec<String> = (0..2_000).map(|n| format!("{n:0400}")).collect();
    client.pipeline(&keys.iter().map(|key| vec!["SET", key, "1"]).collect::<Vec<_>>());
    let other = mount.fill("other");
    node.until_logged("is full");
    // The reserve cannot come back under a name that a folder has.
    let reserve = mount.0.path().join("data/reserve");
    while std::fs::create_dir(&reserve).is_err() {
        std::fs::remove_file(&reserve).unwrap();
    }
    // The node has no log left to free once it has reclaimed.
    client.until("DOT.STATUS", |status| {
        !status.contains("reclaim\nstate\nrunning") && !status.contains("reclaim\nstate\nwaiting\nrounds\n0")
    });
    mount.fill("rest");
    std::thread::scope(|scope| {
        let deleter = scope.spawn(|| client.pipeline(&keys.iter().map(|key| vec!["DEL", key]).collect::<Vec<_>>()));
        node.until_logged("waits for free space");
        assert!(node.client().info("disk_problems").contains("is full"));
        std::fs::remove_file(other).unwrap();
        assert!(deleter.join().unwrap().iter().all(|reply| reply == "1"));
    });
    until_writable(&mut client);
}

#[test]
#[ignore = "needs the right to mount a tmpfs"]
fn full_node_steps_aside_and_catches_up() {
    let data = tempfile::tempdir().unwrap();
    let mount = Mount::new();
    let a = Process::serve(&data.path().join("a"), &[]);
    let b = Process::serve(&data.path().join("b"), &["--join", &a.peer_address()]);
    let c = mount.serve(&["--name", "c", "--join", &a.peer_address()]);
    for node in [&a, &b, &c] {
        node.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 3);
    }
    let other = mount.fill("other");
    for node in [&a, &c] {
        node.until_logged("the disk of c is full, so other owners coordinate");
    }
    c.client().until("DOT.STATUS", |status| status.contains("health\nfair"));
    set_all(&mut a.client(), 0..200);
    assert!(error_of(&dotted(&["status", "--node", &a.address])).contains("the disk of c is full"));
    set_all(&mut c.client(), 200..220);
    assert_stored(&mut c.client(), 0..220);

    assert!(!c.log().contains("waits for free space"), "it has stored the writes of the others");
    std::fs::remove_file(other).unwrap();
    a.until_logged("the disk of c has recovered");
    crate::support::until_synced(&[&a, &b, &c]);
    drop((a, b));
    c.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n0").count() == 2);
    assert_stored(&mut c.client(), 0..220);
}

/// No deletion helps against a limit on the size of files.
#[test]
#[ignore = "long: needs an optimized server"]
fn file_size_limit_stops_the_node_and_loses_no_acknowledged_write() {
    for engine in ENGINES {
        let data = tempfile::tempdir().unwrap();
        // fjall creates a larger, sparse file with its directory.
        drop(Process::serve(data.path(), &["--engine", engine]));
        let mut command = Command::new("sh");
        let script = "trap '' XFSZ; ulimit -f 32768; exec \"$@\"";
        command.args(["-c", script, "sh", dotted_path(), "serve", "--listen", "127.0.0.1:0", "--timeout-ms", "20000"]);
        command.args(["--engine", engine, "--data"]).arg(data.path());
        let mut node = Process::run(command).unwrap();
        let (count, _) = set_until_refused(&mut node.client());
        assert!(count > 100, "{engine}: {count}");
        assert_eq!(node.wait().code(), Some(74));
        node.until_logged(&format!("there is no space left for the records in {}", data.path().display()));

        let node = Process::serve(data.path(), &["--engine", engine]);
        assert!(!node.log().contains("damaged"));
        assert_stored(&mut node.client(), 0..count);
        set_all(&mut node.client(), 0..1);
    }
}

#[test]
#[ignore = "needs root, mkfs.ext4 and a loop device"]
fn node_that_is_not_root_restarts_and_reads_after_root_has_filled_ext4() {
    let scratch = tempfile::tempdir().unwrap();
    let mount = Mount(tempfile::tempdir().unwrap());
    let (image, folder) = (scratch.path().join("image"), mount.0.path().display());
    // Root's share of a quarter exceeds the reserve.
    let setup = format!(
        "truncate -s 200M {0} && mkfs.ext4 -q -m 25 {0} && mount -o loop {0} {folder} && chown 6379 {folder} && cp {1} {2} && chmod 755 {2}",
        image.display(),
        dotted_path(),
        scratch.path().display()
    );
    stdout_of(&Command::new("sh").args(["-c", &setup]).output().unwrap());
    let serve = |engine: &str| {
        let mut command = Command::new(scratch.path().join("dotted"));
        command.args([
            "serve",
            "--engine",
            engine,
            "--listen",
            &free_address(),
            "--data",
            &format!("{folder}/{engine}"),
        ]);
        command.uid(6379).gid(6379);
        Process::run(command).unwrap()
    };

    for engine in ENGINES {
        let mut node = serve(engine);
        set_all(&mut node.client(), 0..20);
        let filler = mount.0.path().join("logs");
        // It ends with an error, when root has taken its share too.
        Command::new("dd").args(["if=/dev/zero", "bs=64k", &format!("of={}", filler.display())]).output().unwrap();
        for (round, signal) in ["TERM", "KILL", "TERM"].into_iter().enumerate() {
            assert_eq!(node.client().run(&format!("DEL key{round}")), "1");
            node.signal(signal);
            node.wait();
            node = serve(engine);
            assert_stored(&mut node.client(), round as u64 + 1..20);
            assert_eq!(node.client().run(&format!("EXISTS key{round}")), "0");
        }
        std::fs::remove_file(filler).unwrap();
        until_writable(&mut node.client());
    }
}

#[test]
#[ignore = "needs the right to mount a ramfs"]
fn reserve_is_written_where_the_file_system_cannot_allocate() {
    let mount = Mount(tempfile::tempdir().unwrap());
    stdout_of(&Command::new("mount").args(["-t", "ramfs", "ramfs"]).arg(mount.0.path()).output().unwrap());
    let _node = mount.serve(&[]);
    let reserve = std::fs::read(mount.0.path().join("data/reserve")).unwrap();
    let pages: std::collections::BTreeSet<&[u8]> = reserve.chunks(4096).collect();
    assert!(
        pages.len() >= 512 && pages.len() == reserve.len() / 4096,
        "each page takes space, also with deduplication"
    );
}
