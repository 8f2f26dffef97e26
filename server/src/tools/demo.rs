//! `dotted demo`: runs three durable nodes on this machine and prints how to use them.

mod page;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use clap::Args;

use crate::base::config::sources::ENV_PREFIX;
use crate::base::error::Error;
use crate::tools::client::info_field;
use crate::tools::table::print;

const NAMES: [&str; 3] = ["a", "b", "c"];
/// The nodes' zones with `--regions`, and the one-way delay between them.
const ZONES: [&str; 3] = ["europe", "america", "asia"];
const ZONE_DELAY_MS: u64 = 30;
/// The distance of the HTTP port from the client port.
const HTTP_PORT_OFFSET: u16 = 1_000;
/// The time allowed for the nodes to form a cluster.
const START_TIME: Duration = Duration::from_secs(30);
/// A node that exits with an error so many times in a row is not restarted.
const MAX_FAILURES: u32 = 5;

/// The flags of `dotted demo`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DemoOptions {
    /// The data directory. Each node uses a subdirectory.
    #[arg(long, default_value = "dotted-demo", value_name = "DIR")]
    pub data: PathBuf,
    /// The client port of node a; b and c use the next two. HTTP ports are 1000 higher, peer ports 10000, and the demo's page 20000.
    #[arg(long, default_value_t = 7001, value_parser = clap::value_parser!(u16).range(1..=55_532))]
    pub port: u16,
    /// Put each node in a zone of its own, 60 ms of round trip from the others, and coordinate requests locally.
    #[arg(long)]
    pub regions: bool,
}

/// A running node, and the thread that prints its log.
struct Node {
    process: Child,
    log: Option<JoinHandle<()>>,
}

impl Node {
    /// Returns its status if it has exited. All of its log has then been printed.
    fn exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.process.try_wait().ok()??;
        if let Some(log) = self.log.take() {
            let _ = log.join();
        }
        Some(status)
    }
}

/// Starts the nodes, prints their addresses, and restarts any that exits, until this process is stopped.
///
/// # Errors
/// [`Error::Demo`] if a node does not start, or fails again and again.
pub(crate) fn run(options: &DemoOptions) -> Result<(), Error> {
    for port in (options.port..).take(NAMES.len()) {
        if info(port).is_ok() {
            let advice = "stop it, or choose another --port and --data";
            return Err(Error::Demo(format!("port {port} is in use by a server, such as another demo: {advice}")));
        }
    }
    let mut nodes = (0..NAMES.len()).map(|index| start(options, index)).collect::<Result<Vec<_>, _>>()?;
    wait_until_ready(&mut nodes, options.port)?;
    let page_port =
        page::start(options.port).map_err(|why| Error::Demo(format!("its page cannot be served: {why}")))?;
    // The nodes keep running if standard output is closed.
    print(format_args!("{}\n", banner(options, page_port)));
    if matches!(env!("BUILD_OPT_LEVEL"), "0" | "1") {
        print("This build compiles quickly and runs several times slower. Use --release to measure speed.\n");
    }
    let _ = std::io::stdout().flush();
    keep_running(&mut nodes, options)
}

/// Restarts each node that exits.
fn keep_running(nodes: &mut [Node], options: &DemoOptions) -> Result<(), Error> {
    let mut failures = [0; NAMES.len()];
    loop {
        std::thread::sleep(Duration::from_millis(200));
        for (index, node) in nodes.iter_mut().enumerate() {
            let Some(status) = node.exit_status() else { continue };
            let (name, port) = (NAMES[index], options.port + index as u16);
            // A node that was killed has no exit code.
            let has_failed = status.code().is_some_and(|code| code != 0);
            failures[index] = if has_failed { failures[index] + 1 } else { 0 };
            if failures[index] == MAX_FAILURES {
                let why = format!("node {name} on port {port} keeps failing ({status}): see its message above");
                return Err(Error::Demo(why));
            }
            tracing::warn!("node {name} exited ({status}); restarting it");
            *node = start(options, index)?;
        }
    }
}

fn start(options: &DemoOptions, index: usize) -> Result<Node, Error> {
    let name = NAMES[index];
    let failed = |why: std::io::Error| Error::Demo(format!("node {name} cannot be started: {why}"));
    let mut command = Command::new(std::env::current_exe().map_err(failed)?);
    let port = options.port + index as u16;
    command.arg("serve").args(["--listen", &format!("127.0.0.1:{port}"), "--name", name]);
    command.args(["--http", &format!("127.0.0.1:{}", port + HTTP_PORT_OFFSET)]);
    command.arg("--data").arg(options.data.join(name)).args(["--faults", "--stop-with-parent", "--workers", "1"]);
    if options.regions {
        command.args(["--zone", ZONES[index], "--locality", "zone", "--zone-delay-ms", &ZONE_DELAY_MS.to_string()]);
    }
    if index > 0 {
        command.args(["--join", &format!("127.0.0.1:{}", options.port + 10_000)]);
    }
    // A setting in the environment would apply to all three nodes.
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(ENV_PREFIX.as_bytes()) {
            command.env_remove(name);
        }
    }
    // The node stops when its standard input ends: it never outlives this process.
    let mut process = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(failed)?;
    let log = process.stderr.take().map(|log| std::thread::spawn(move || print_log(name, log)));
    Ok(Node { process, log })
}

/// Prints each line of a node's log after the node's name.
fn print_log(name: &str, log: ChildStderr) {
    for line in BufReader::new(log).split(b'\n').map_while(Result::ok) {
        // The terminal may have been closed. The node would block if its log were no longer read.
        let _ = writeln!(std::io::stderr().lock(), "{name} | {}", String::from_utf8_lossy(&line));
    }
}

/// Waits until the three nodes see each other and have bootstrapped. Members that the user added need not be running.
fn wait_until_ready(nodes: &mut [Node], first_port: u16) -> Result<(), Error> {
    let deadline = Instant::now() + START_TIME;
    loop {
        for ((name, node), port) in NAMES.iter().zip(&mut *nodes).zip(first_port..) {
            if let Some(status) = node.exit_status() {
                let why = format!("node {name} on port {port} did not start ({status}): see its message above");
                return Err(Error::Demo(why));
            }
        }
        if nodes.iter().zip(first_port..).all(|(node, port)| is_ready(node, port)) {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(Error::Demo(format!("the nodes did not form a cluster within {} s", START_TIME.as_secs())));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn is_ready(node: &Node, port: u16) -> bool {
    let Ok(info) = info(port) else { return false };
    let value = |name| info_field(&info, name).unwrap_or_default();
    // A demo that has started at the same moment may have got the port.
    if value("process_id") != node.process.id().to_string() {
        return false;
    }
    let all_alive = NAMES.iter().all(|name| value("alive").split(',').any(|alive| alive == *name));
    all_alive && value("partitions_serving") != "0" && value("partitions_filling") == "0"
}

fn info(port: u16) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    stream.write_all(b"INFO\r\nQUIT\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

fn banner(options: &DemoOptions, page_port: u16) -> String {
    let port = |index: u16| options.port + index;
    let describe = |name: &str, index: u16| {
        let zone = if options.regions { format!("   {:7}", ZONES[usize::from(index)]) } else { String::new() };
        let http_port = port(index) + HTTP_PORT_OFFSET;
        format!("  node {name}{zone}   redis-cli -p {}   http://127.0.0.1:{http_port}/", port(index))
    };
    let lines: Vec<String> = NAMES.iter().zip(0..).map(|(name, index)| describe(name, index)).collect();
    let [a, b, c] = [0, 1, 2].map(port);
    let steps = if options.regions {
        vec![
            (a, "INCR visits", "write in europe, without waiting for another zone"),
            (a, "DOT.FAULT CUT c", "cut asia off, or use the switch on a page"),
            (c, "INCR visits", "asia still takes writes"),
            (c, "DOT.STATUS", "show the lag to each zone"),
            (a, "DOT.FAULT HEAL", "reconnect asia"),
            (b, "GET visits", "both increments count"),
        ]
    } else {
        vec![
            (a, "DOT.FAULT CUT a", "cut node a off from b and c"),
            (a, "SET cart milk", "write on one side of the netsplit"),
            (b, "SET cart bread", "write on the other side"),
            (a, "SET lock ann NX", "the minority refuses a lock"),
            (b, "SET lock bob NX", "the majority grants it"),
            (b, "DOT.FAULT HEAL", "heal the netsplit"),
            (c, "DOT.SHOW cart", "show both siblings"),
            (c, "SUBSCRIBE __merges__", "watch merges as they happen"),
        ]
    };
    let steps: Vec<_> =
        steps.iter().map(|(port, command, effect)| format!("  redis-cli -p {port} {command:23}{effect}")).collect();
    format!(
        "Three nodes are up, with their data in {}:\n\n{}\n\nPlay a netsplit at http://127.0.0.1:{page_port}/, or in another terminal:\n\n{}\n\n\
         Ctrl-C stops the nodes. Run the same command to restart them with their data.",
        options.data.display(),
        lines.join("\n"),
        steps.join("\n")
    )
}
