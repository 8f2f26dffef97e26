//! The commands of docs/operations/usual-day.md, and the recipe for two servers, run as their pages show them.
#![expect(clippy::unwrap_used, reason = "what a test cannot do fails it")]

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use client::Options;

use crate::device_sync::{TIMEOUT, open, until};
use crate::how_to::block;
use crate::support::{Client, LONG_TIMEOUT_MS, Process, dotted_path, stdout_of};

const OPERATIONS: &str = include_str!("../../../docs/operations/usual-day.md");

/// Returns the first commands after these words.
fn step(words: &str) -> &'static str {
    let (_, rest) = OPERATIONS.split_once(words).expect("the page has the step");
    rest.split("```").nth(1).and_then(|block| block.strip_prefix("sh\n")).expect("the step has commands")
}

/// The machines `db-1` and so on. Each has a loopback address of its own, so that the pages' ports are free.
struct Machines {
    folder: tempfile::TempDir,
    addresses: Vec<String>,
}

impl Machines {
    fn new(test: u8, count: u8) -> Self {
        let network = format!("127.{}.{}", 1 + std::process::id() % 250, test);
        Self {
            folder: tempfile::tempdir().unwrap(),
            addresses: (1..=count).map(|host| format!("{network}.{host}")).collect(),
        }
    }

    /// Replaces the names of machines, where they stand for addresses.
    fn resolved(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (at, address) in self.addresses.iter().enumerate() {
            for pattern in ["HOST:", "-h HOST", "\"HOST\""] {
                text = text
                    .replace(&pattern.replace("HOST", &format!("db-{}", at + 1)), &pattern.replace("HOST", address));
            }
        }
        text
    }

    fn shell(&self, commands: &str, folder: &Path) -> Command {
        let binaries = Path::new(dotted_path()).parent().unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("{}{}", step("# The usual day"), self.resolved(commands))]).current_dir(folder);
        shell.env("PATH", format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap()));
        shell.env("DOTTED_TIMEOUT_MS", LONG_TIMEOUT_MS);
        shell
    }

    fn run(&self, commands: &str) -> Output {
        self.shell(commands, self.folder.path()).output().unwrap()
    }

    /// Starts a node. Its directory belongs to its address, so at a new one it is empty.
    fn start(&self, at: usize, command: &str) -> Process {
        let address = &self.addresses[at];
        let command = command
            .replace("--name \"$(hostname)\"", &format!("--name db-{}", at + 1))
            .replace("$(hostname)", address)
            .replace("0.0.0.0", address);
        let folder = self.folder.path().join(address);
        std::fs::create_dir_all(&folder).unwrap();
        Process::run(self.shell(&format!("exec {command}"), &folder)).unwrap()
    }

    fn start_all(&self, command: &str) -> Vec<Process> {
        let nodes = std::thread::scope(|scope| {
            let starting: Vec<_> =
                (0..self.addresses.len()).map(|at| scope.spawn(move || self.start(at, command))).collect();
            starting.into_iter().map(|node| node.join().unwrap()).collect()
        });
        self.until_healthy();
        nodes
    }

    fn until_healthy(&self) {
        for address in &self.addresses {
            let is_healthy = || {
                let status = self.run(&format!("dotted status --node {address}:6379"));
                status.status.success()
                    && String::from_utf8_lossy(&status.stdout).matches(" yes ").count() == self.addresses.len()
            };
            until(is_healthy);
        }
    }
}

fn client_of(node: &Process, login: &str) -> Client {
    let mut client = node.client();
    assert_eq!(client.run(&format!("AUTH {login}")), "OK");
    client
}

#[test]
#[ignore = "needs redis-cli"]
fn deploy_connect_change_a_setting_add_a_user_replace_a_node_and_restore() {
    let mut machines = Machines::new(1, 3);
    let mut nodes = machines.start_all(step("**Deploy.**"));
    for words in ["**Connect.**", "**Change a setting,**", "**Add a [user]"] {
        let printed = stdout_of(&machines.run(step(words)));
        assert!(printed.ends_with("OK\n"), "{printed}");
    }

    nodes.pop();
    client_of(&nodes[0], "SECRET").until("DOT.LAYOUT SHOW", |shown| shown.contains("alive\n0"));
    machines.addresses[2].push('0');
    nodes.push(machines.start(2, step("**Deploy.**")));
    client_of(&nodes[0], "SECRET").until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 3);
    stdout_of(&machines.run(step("**Replace a node**")));
    machines.until_healthy();
    assert_eq!(client_of(&nodes[2], "SECRET").run("CONFIG GET close-on-noquorum"), "close-on-noquorum\n1");

    let (backup, restore) = step("**[Back up, and restore]").split_once('\n').unwrap();
    let mut shop = client_of(&nodes[2], "shop PASSWORD");
    stdout_of(&machines.run(backup));
    assert!(shop.run("FLUSHALL").starts_with("NOPERM"));
    assert_eq!(shop.run("DEL cart:1"), "1");
    stdout_of(&machines.run(restore));
    assert_eq!(shop.run("GET cart:1"), "milk");
}

/// Checks that commands, scripts, a device and `/ready` work at a node. Each adds one to its own count.
fn check_serving(node: &Process, document: &client::Document) {
    let mut client = client_of(node, "SECRET");
    let replies = client.run_pipeline(&[
        "INCR commands",
        "EVAL return(redis.call('INCR',KEYS[1])) 1 scripts",
        "SET lock 1 NX",
        "DEL lock",
    ]);
    assert!(
        replies[..2].iter().all(|reply| reply.parse::<u64>().is_ok()) && replies[2..] == ["OK", "1"],
        "{replies:?}"
    );
    document.edit(|count| count.add(1)).unwrap();
    // It is offline until it has found a node that is up.
    until(|| document.wait_synced(TIMEOUT).is_ok());
    let mut http = crate::support::tcp_stream(node.address.replace(":6379", ":8001")).unwrap();
    let login = "Authorization: Basic ZGVmYXVsdDpTRUNSRVQ=";
    write!(http, "GET /ready HTTP/1.1\r\nHost: db\r\n{login}\r\nConnection: close\r\n\r\n").unwrap();
    let response = std::io::read_to_string(http).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

#[test]
#[ignore = "needs redis-cli"]
fn either_of_two_servers_dies_or_restarts_alone_and_everything_goes_on() {
    let machines = Machines::new(2, 2);
    let keys = machines.folder.path().join("keys");
    std::fs::write(&keys, "k".repeat(32)).unwrap();
    let command = format!("{} --sync-keys {}", block("Run on two servers", "sh").trim_end(), keys.display());
    let token =
        stdout_of(&machines.run(&format!("dotted token --sync-keys {} --write count --user ann", keys.display())));
    let mut nodes = machines.start_all(&command);
    for step in block("Run on two servers", "console").lines().filter_map(|line| line.strip_prefix("$ ")) {
        assert_eq!(stdout_of(&machines.run(step)), "OK\n");
    }
    client_of(&nodes[1], "SECRET").until("DOT.BUCKET GET count", |bucket| bucket.to_lowercase().contains("sloppy"));
    let urls = machines.addresses.iter().map(|address| format!("ws://{address}:8001/sync"));
    let token = token.trim().to_owned();
    let options = Options::new(urls).token(move || Ok(token.clone()));
    let (_device, document) = open(&machines.folder.path().join("device"), options, "count");

    for (dead, survivor) in [(0, 1), (1, 0)] {
        check_serving(&nodes[dead], &document);
        nodes[dead].kill();
        check_serving(&nodes[survivor], &document);
        nodes[survivor].kill();
        nodes[survivor] = machines.start(survivor, &command);
        check_serving(&nodes[survivor], &document);
        nodes[dead] = machines.start(dead, &command);
        machines.until_healthy();
    }
    for node in &nodes {
        assert_eq!(
            client_of(node, "SECRET").run_pipeline(&["GET commands", "GET scripts", "JSON.GET count"]),
            ["6"; 3]
        );
    }
}

#[test]
#[ignore = "needs redis-py"]
fn sentinel_and_multi_database_clients_go_on_when_either_of_two_servers_is_killed() {
    let machines = Machines::new(3, 2);
    let command = block("Run on two servers", "sh");
    let mut nodes = machines.start_all(command);
    let program = machines.resolved(block("Reach a cluster from an application", "python"));
    std::fs::write(machines.folder.path().join("count.py"), program).unwrap();

    for dead in [0, 1] {
        let mut shell = machines.shell("exec python3 count.py", machines.folder.path());
        let mut python = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut input = python.stdin.take().unwrap();
        let mut lines = BufReader::new(python.stdout.take().unwrap()).lines();
        let mut count = || {
            writeln!(input).unwrap();
            lines.next().expect("the program has no error").unwrap()
        };
        assert_eq!(count(), format!("{} {}", 4 * dead + 1, 4 * dead + 2));
        nodes[dead].kill();
        // An increment that is forwarded before that has an unknown outcome, and gets an error.
        nodes[1 - dead].until_logged("lost the link to");
        assert_eq!(count(), format!("{} {}", 4 * dead + 3, 4 * dead + 4));
        drop(input);
        assert!(python.wait().unwrap().success());
        nodes[dead] = machines.start(dead, command);
        machines.until_healthy();
    }
}
