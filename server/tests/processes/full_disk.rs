//! A disk with no space left: the node ends, clearly, before it promises anything more, and comes back with all it has
//! promised.
#![expect(clippy::unwrap_used, reason = "what a test cannot do fails it")]

use std::path::Path;
use std::process::Command;

use crate::support::{Client, Process, Value, dotted_path};

const VALUE_BYTES: usize = 3 * 1024 * 1024;

/// What bounds the space.
#[derive(Clone, Copy, Debug)]
enum SpaceLimit {
    /// A file system of this size, where one can be mounted.
    FileSystem,
    /// A limit on the size of files, which is another error of the system.
    FileSize,
}

/// A mounted file system; it ends with this value.
struct Mount(tempfile::TempDir);

impl Mount {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", "size=48m", "tmpfs"]).arg(folder.path()).output();
        assert!(mounted.as_ref().is_ok_and(|output| output.status.success()), "cannot mount a tmpfs: {mounted:?}");
        Self(folder)
    }

    fn grow(&self) {
        let grown = Command::new("mount").args(["-o", "remount,size=400m"]).arg(self.0.path()).status();
        assert!(grown.unwrap().success());
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

fn value(n: u64) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(n);
    (0..VALUE_BYTES).map(|_| random.u8(..)).collect()
}

/// Writes a value, and returns whether that was acknowledged.
fn set(client: &mut Client, n: u64) -> bool {
    let reply = client.try_call_frame(&[b"SET".to_vec(), format!("key{n}").into_bytes(), value(n)]);
    reply.is_ok_and(|reply| reply.text() == "OK")
}

/// `dotted serve`, which may make no file greater than 16 MiB.
fn serve_bounded(data: &Path, engine: &str) -> Process {
    // fjall creates a larger, sparse file with its directory.
    drop(Process::serve(data, &["--engine", engine]));
    let mut command = Command::new("sh");
    let script = "trap '' XFSZ; ulimit -f 32768; exec \"$@\"";
    command.args(["-c", script, "sh", dotted_path(), "serve", "--listen", "127.0.0.1:0"]);
    command.args(["--engine", engine, "--data"]).arg(data);
    Process::run(command).unwrap_or_else(|output| panic!("the node did not start: {output}"))
}

fn check_full_disk(way: SpaceLimit, engine: &str) {
    let mount = matches!(way, SpaceLimit::FileSystem).then(Mount::new);
    let folder = tempfile::tempdir().unwrap();
    let data = mount.as_ref().map_or(folder.path(), |mount| mount.0.path()).join("data");
    let mut node = match way {
        SpaceLimit::FileSystem => Process::serve(&data, &["--engine", engine]),
        SpaceLimit::FileSize => serve_bounded(&data, engine),
    };
    if mount.is_some() {
        node.until_logged("is nearly full");
    }
    let mut client = node.client();
    let mut acknowledged = 0;
    while acknowledged < 100 && set(&mut client, acknowledged) {
        acknowledged += 1;
    }
    assert!((3..100).contains(&acknowledged), "{engine}, {way:?}: {acknowledged} were acknowledged");
    assert_eq!(node.wait().code(), Some(74), "{engine}, {way:?}: {}", node.log());
    node.until_logged("there is no space left for the records in ");
    let log = node.log();
    assert!(log.contains(&data.display().to_string()) && log.contains("make space and start it again"), "{log}");
    if let Some(mount) = &mount {
        mount.grow();
    }
    let node = Process::serve(&data, &["--engine", engine]);
    assert!(!node.log().contains("damaged"), "{}", node.log());
    let mut client = node.client();
    for n in 0..acknowledged {
        let request = [b"GET".to_vec(), format!("key{n}").into_bytes()];
        let Value::Bulk(kept) = client.call_frame(&request) else {
            panic!("{engine}, {way:?}: key{n} of {acknowledged} was acknowledged");
        };
        assert!(kept == value(n), "{engine}, {way:?}: key{n}");
    }
    assert!(set(&mut client, 1_000), "{}", node.log());
    println!("{engine}, {way:?}: {acknowledged} values of {VALUE_BYTES} bytes were acknowledged, and are there");
}

#[test]
#[ignore = "needs the right to mount a tmpfs"]
fn full_file_system_stops_the_node_and_loses_no_acknowledged_write() {
    check_full_disk(SpaceLimit::FileSystem, "fjall");
    check_full_disk(SpaceLimit::FileSystem, "redb");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn file_size_limit_stops_the_node_and_loses_no_acknowledged_write() {
    check_full_disk(SpaceLimit::FileSize, "fjall");
    check_full_disk(SpaceLimit::FileSize, "redb");
}
