//! Starts the servers under test, and talks to them.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::resp_client::Client;

pub(crate) struct Server(pub(crate) Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) fn redis(directory: &Path, promise: &str, port: u16) -> Server {
    peer("redis-server", directory, promise, port)
}

/// Starts Redis or Valkey.
pub(crate) fn peer(program: &str, directory: &Path, promise: &str, port: u16) -> Server {
    std::fs::create_dir_all(directory).expect("a directory");
    let mut command = Command::new(program);
    command.args(["--port", &port.to_string(), "--appendonly", "yes", "--appendfsync", promise, "--save", "", "--dir"]);
    let server = command
        .arg(directory)
        .stdout(Stdio::null())
        .spawn()
        .unwrap_or_else(|why| panic!("cannot start {program}: {why}"));
    wait_for(port, "\nloading:0");
    Server(server)
}

/// Starts Kvrocks. By default it would keep its old logs for hours, for replicas.
pub(crate) fn kvrocks(directory: &Path, port: u16) -> Server {
    let mut command = Command::new("kvrocks");
    command.args(["--port", &port.to_string(), "--rocksdb.wal_ttl_seconds", "0", "--rocksdb.wal_size_limit_mb", "0"]);
    let server = Server(command.arg("--dir").arg(directory).stdout(Stdio::null()).spawn().expect("kvrocks starts"));
    wait_for(port, "\nloading:0");
    server
}

pub(crate) fn program() -> std::ffi::OsString {
    std::env::var_os("MEASURED_PROGRAM").unwrap_or(env!("CARGO_BIN_EXE_dotted").into())
}

pub(crate) fn dotted(data: &Path, more: &[&str]) -> (Server, u16, String) {
    let mut command = Command::new(program());
    command.args(["serve", "--listen", "127.0.0.1:0", "--data"]).arg(data).args(more).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary runs");
    let mut lines = BufReader::new(child.stderr.take().expect("piped")).lines();
    let ready = lines.by_ref().map_while(Result::ok).find_map(|line| {
        line.split_once("takes clients at 127.0.0.1:")
            .map(|(_, port)| port.split_whitespace().next().unwrap_or_default().to_owned())
    });
    std::thread::spawn(move || lines.for_each(drop));
    let port = ready.and_then(|port| port.parse().ok()).expect("the node starts");
    (Server(child), port, connect(port).info("peer_address"))
}

/// Connects a client that waits however long a command takes, and ends the benchmark at an error reply.
pub(crate) fn connect(port: u16) -> Client {
    Client::connect(&format!("127.0.0.1:{port}")).with_timeout(None).panicking_on_errors()
}

pub(crate) fn wait_for(port: u16, wanted: &str) {
    let deadline = Instant::now() + Duration::from_secs(30);
    let info = || Client::try_connect(("127.0.0.1", port)).and_then(|mut client| client.try_call_frame(&["INFO"]));
    while !info().is_ok_and(|reply| reply.text().contains(wanted)) {
        assert!(Instant::now() < deadline, "port {port} never reported {wanted:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns a node's position among the owners of the default slot, once all keys are in that. The coordinator's is 0.
pub(crate) fn rank_among_owners(port: u16) -> usize {
    let mut client = connect(port);
    let name = client.info("node");
    let explained = client.until("DOT.EXPLAIN key", |explained| explained.starts_with("slot\n0\n"));
    let mut owners = explained.lines().skip_while(|word| *word != "preference-list").skip(1);
    owners.position(|owner| owner == name).expect("it is an owner")
}

/// Returns the CPU time that the process has used.
pub(crate) fn cpu_seconds(process: u32) -> f64 {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).expect("/proc is readable");
    let fields: Vec<&str> = stat.rsplit(") ").next().unwrap_or_default().split(' ').collect();
    let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<f64>().ok()).expect("a number");
    (ticks(11) + ticks(12)) / TICKS_PER_SECOND
}

pub(crate) fn resident_mb(process: u32) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("/proc is readable");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("it is running");
    line.trim().trim_end_matches(" kB").parse::<f64>().expect("a number") / 1_024.0
}

pub(crate) fn words(command: &str) -> Vec<String> {
    command.split(' ').map(str::to_owned).collect()
}
