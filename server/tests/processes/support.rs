//! Real processes and real connections for the suites.
#![expect(unreachable_pub, reason = "the suites are modules of one test program")]

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::types::OwnedFrame;

/// How long anything may take.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// A `dotted` process; it ends with this value.
pub struct Process {
    child: Child,
    /// Where clients connect.
    pub address: String,
    log: Arc<Mutex<String>>,
}

impl Process {
    /// `dotted serve` on free ports.
    pub fn serve(data: &Path, more: &[&str]) -> Self {
        Self::try_serve(data, more).unwrap_or_else(|output| panic!("the node did not start: {output}"))
    }

    /// The same; what it printed, if it did not start.
    pub fn try_serve(data: &Path, more: &[&str]) -> Result<Self, String> {
        Self::try_serve_with(data, more, &[])
    }

    /// The same, with these variables of the environment.
    pub fn try_serve_with(data: &Path, more: &[&str], environment: &[(&str, &str)]) -> Result<Self, String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dotted"));
        command.args(["serve", "--faults", "--data"]).arg(data).args(more).envs(environment.iter().copied());
        if !more.contains(&"--listen") {
            command.args(["--listen", "127.0.0.1:0"]);
        }
        Self::run(command)
    }

    /// A command that ends in `dotted serve`; what it printed, if that did not start.
    pub fn run(mut command: Command) -> Result<Self, String> {
        let mut child = command.env("RUST_LOG", "info").stderr(Stdio::piped()).spawn().expect("the binary runs");
        let mut lines = BufReader::new(child.stderr.take().expect("piped")).lines();
        let mut output = String::new();
        while let Some(Ok(line)) = lines.next() {
            if let Some((_, address)) = line.split_once("takes clients at ") {
                let address = address.split([' ', '"']).next().unwrap_or_default().to_owned();
                output.push_str(&line);
                output.push('\n');
                let log = Arc::new(Mutex::new(output));
                let later = Arc::clone(&log);
                // Whatever it says later must not fill the pipe.
                std::thread::spawn(move || {
                    for line in lines.map_while(Result::ok) {
                        let mut log = later.lock().expect("nobody panics with it");
                        log.push_str(&line);
                        log.push('\n');
                    }
                });
                return Ok(Self { child, address, log });
            }
            output.push_str(&line);
            output.push('\n');
        }
        let status = child.wait().expect("it has ended");
        Err(format!("{output}{status}"))
    }

    /// The most memory that it has had, in MiB.
    pub fn peak_mib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("it runs");
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("Linux reports it");
        peak.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") / 1024
    }

    /// What it has logged.
    pub fn log(&self) -> String {
        self.log.lock().expect("nobody panics with it").clone()
    }

    /// Waits until it has logged this.
    pub fn until_logged(&self, words: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.log().contains(words) {
            assert!(Instant::now() < deadline, "it never said {words}: {}", self.log());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub fn client(&self) -> Client {
        Client::connect(&self.address)
    }

    /// Waits until it hears four members, each of whom serves its three quarters.
    pub fn until_four_nodes_are_balanced(&self) {
        let of_all = |shown: &str, what: &str| shown.matches(what).count() == 4;
        self.client().until("DOT.LAYOUT SHOW", |it| of_all(it, "alive\n1") && of_all(it, "serving\n768\nfilling\n0\n"));
    }

    /// The peer address, as INFO has it.
    pub fn peer_address(&self) -> String {
        self.client().info("peer_address")
    }

    /// Asks it to end, as `kill` does.
    pub fn terminate(&self) {
        self.signal("TERM");
    }

    /// Sends it the signal of this name.
    pub fn signal(&self, name: &str) {
        let id = self.child.id().to_string();
        let sent = Command::new("kill").args(["-s", name, &id]).status().expect("there is kill");
        assert!(sent.success());
        if name == "STOP" {
            // It is sent at once, and carried out when each thread comes to it.
            let tasks = format!("/proc/{}/task", self.child.id());
            let stands = |task: std::io::Result<std::fs::DirEntry>| {
                let stat = std::fs::read_to_string(task.expect("a thread").path().join("stat")).unwrap_or_default();
                stat.rsplit(')').next().is_some_and(|state| state.trim_start().starts_with('T'))
            };
            while std::fs::read_dir(&tasks).is_ok_and(|mut all| !all.all(stands)) {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }

    /// Waits until it has ended.
    pub fn wait(&mut self) -> ExitStatus {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(status) = self.child.try_wait().expect("it is a child") {
                return status;
            }
            assert!(Instant::now() < deadline, "it does not end: {}", self.log());
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Kills it as `kill -9` does.
    pub fn kill(&mut self) {
        self.child.kill().expect("it runs");
        self.child.wait().expect("it ends");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A RESP2 connection; the frames are read by the `redis-protocol` crate, not by our own code.
pub struct Client {
    stream: TcpStream,
    unread: Vec<u8>,
}

impl Client {
    pub fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("the node listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout can be set");
        Self { stream, unread: Vec::new() }
    }

    /// Sends raw bytes.
    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("the node reads");
    }

    /// The same; says whether the node still took them.
    pub fn try_send(&mut self, bytes: &[u8]) -> bool {
        self.stream.write_all(bytes).is_ok()
    }

    /// The next reply as text, if the connection does not end before it.
    pub fn try_receive_text(&mut self) -> Option<String> {
        loop {
            if let Some((frame, used)) = decode(&self.unread).expect("the node speaks RESP") {
                self.unread.drain(..used);
                let mut lines = Vec::new();
                flatten(&frame, &mut lines);
                return Some(lines.join("\n"));
            }
            let mut chunk = [0; 64 * 1024];
            let read = self.stream.read(&mut chunk).ok().filter(|read| *read > 0)?;
            self.unread.extend_from_slice(&chunk[..read]);
        }
    }

    /// The next reply.
    pub fn receive(&mut self) -> OwnedFrame {
        loop {
            if let Some((frame, used)) = decode(&self.unread).expect("the node speaks RESP") {
                self.unread.drain(..used);
                return frame;
            }
            let mut chunk = [0; 64 * 1024];
            let read = self.stream.read(&mut chunk).expect("the node answers");
            assert!(read > 0, "the node closed the connection");
            self.unread.extend_from_slice(&chunk[..read]);
        }
    }

    /// Says that nothing more will be sent.
    pub fn shutdown_write(&mut self) {
        self.stream.shutdown(std::net::Shutdown::Write).expect("it is open");
    }

    /// The next reply, as text.
    pub fn receive_text(&mut self) -> String {
        let mut lines = Vec::new();
        flatten(&self.receive(), &mut lines);
        lines.join("\n")
    }

    /// Is the connection closed by the node?
    pub fn is_closed(&mut self) -> bool {
        matches!(self.stream.read(&mut [0; 1]), Ok(0) | Err(_))
    }

    pub fn call_frame<T: AsRef<[u8]>>(&mut self, arguments: &[T]) -> OwnedFrame {
        self.send(&request(arguments));
        self.receive()
    }

    /// Carries a command out; nested replies are shown as redis-cli does, a line each, nil as `(nil)`.
    pub fn call<T: AsRef<[u8]>>(&mut self, arguments: &[T]) -> String {
        let mut lines = Vec::new();
        flatten(&self.call_frame(arguments), &mut lines);
        lines.join("\n")
    }

    /// The same, its words separated by blanks.
    pub fn run(&mut self, command: &str) -> String {
        self.call(&command.split(' ').collect::<Vec<_>>())
    }

    /// Sends the commands as a transaction, and gives the reply of `EXEC`.
    pub fn transaction<T: AsRef<[u8]>>(&mut self, commands: &[Vec<T>]) -> String {
        assert_eq!(self.run("MULTI"), "OK");
        commands.iter().for_each(|command| assert_eq!(self.call(command), "QUEUED"));
        self.run("EXEC")
    }

    /// Runs commands that are separated by semicolons. Returns their replies so, each on one line.
    pub fn run_all(&mut self, commands: &str) -> String {
        commands.split("; ").map(|command| self.run(command).replace('\n', " ")).collect::<Vec<_>>().join("; ")
    }

    /// Returns a field of `INFO`.
    pub fn info(&mut self, name: &str) -> String {
        let text = self.call(&["INFO"]);
        let line = text.lines().find_map(|line| line.trim_end().strip_prefix(&format!("{name}:")).map(str::to_owned));
        line.unwrap_or_else(|| panic!("INFO has no {name}: {text}"))
    }

    /// Repeats a command until its reply is as wanted.
    pub fn until(&mut self, command: &str, wanted: impl Fn(&str) -> bool) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let reply = self.run(command);
            if wanted(&reply) {
                return reply;
            }
            assert!(Instant::now() < deadline, "{command} still says {reply}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

pub fn request<T: AsRef<[u8]>>(arguments: &[T]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in arguments.iter().map(AsRef::as_ref) {
        out.extend(format!("${}\r\n", argument.len()).as_bytes());
        out.extend_from_slice(argument);
        out.extend(b"\r\n");
    }
    out
}

fn flatten(frame: &OwnedFrame, lines: &mut Vec<String>) {
    match frame {
        OwnedFrame::SimpleString(bytes) | OwnedFrame::BulkString(bytes) => {
            lines.push(String::from_utf8_lossy(bytes).into_owned())
        }
        OwnedFrame::Error(text) => lines.push(text.clone()),
        OwnedFrame::Integer(number) => lines.push(number.to_string()),
        OwnedFrame::Null => lines.push("(nil)".to_owned()),
        OwnedFrame::Array(items) => items.iter().for_each(|item| flatten(item, lines)),
    }
}

/// Runs the program to its end.
pub fn dotted(arguments: &[&str]) -> Output {
    dotted_with(arguments, &[])
}

/// The same, with these variables of the environment.
pub fn dotted_with(arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dotted"));
    command.args(arguments).envs(environment.iter().copied()).output().expect("the binary runs")
}

/// What it printed; it has done what it was told.
pub fn stdout_of(output: &Output) -> String {
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Why it has not.
pub fn error_of(output: &Output) -> String {
    assert!(!output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Three nodes `a`, `b`, `c` that hold everything between them.
pub fn three_nodes(data: &Path) -> [Process; 3] {
    let a = Process::serve(&data.join("a"), &["--name", "a"]);
    let join = a.peer_address();
    let [b, c] = ["b", "c"].map(|name| Process::serve(&data.join(name), &["--name", name, "--join", &join]));
    for node in [&a, &b, &c] {
        node.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 3);
    }
    [a, b, c]
}

/// Waits until every node hears all the others, and none lacks an event.
pub fn until_synced(nodes: &[&Process]) {
    let deadline = Instant::now() + 3 * TIMEOUT;
    for node in nodes {
        loop {
            let status = dotted(&["status", "--node", &node.address]);
            let shown = String::from_utf8_lossy(&status.stdout);
            // The row of another member ends with what it lacks and what it has more.
            let others = shown.lines().filter(|row| row.starts_with("   ") && row.contains(" yes "));
            let in_step = others.filter(|row| row.split_whitespace().rev().take(2).all(|count| count == "0")).count();
            if status.status.success() && in_step == nodes.len() - 1 {
                break;
            }
            assert!(Instant::now() < deadline, "{shown}{}", String::from_utf8_lossy(&status.stderr));
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

/// A redis-server or valkey-server with the password `pass word`; it ends with this value.
pub struct Redis {
    child: Child,
    pub address: String,
}

impl Redis {
    pub fn start(program: &str, data: &Path) -> Self {
        let port = three_free_ports().to_string();
        let mut command = Command::new(program);
        command
            .args(["--bind", "127.0.0.1", "--port", &port, "--save", "", "--requirepass", "pass word", "--dir"])
            .arg(data);
        let child = command.stdout(Stdio::null()).spawn().unwrap_or_else(|why| panic!("cannot run {program}: {why}"));
        let server = Self { child, address: format!("127.0.0.1:{port}") };
        // Whoever else may be at that port for a moment does not answer so.
        let is_there = || -> std::io::Result<bool> {
            let mut stream = TcpStream::connect(&server.address)?;
            stream.set_read_timeout(Some(Duration::from_secs(1)))?;
            stream.write_all(b"PING\r\n")?;
            let mut answer = [0; 7];
            stream.read_exact(&mut answer)?;
            Ok(&answer == b"-NOAUTH")
        };
        let deadline = Instant::now() + TIMEOUT;
        while !is_there().unwrap_or(false) {
            assert!(Instant::now() < deadline, "{program} does not answer");
            std::thread::sleep(Duration::from_millis(20));
        }
        server
    }

    pub fn client(&self) -> Client {
        let mut client = Client::connect(&self.address);
        client.call(&["AUTH", "pass word"]);
        client
    }

    pub fn url(&self) -> String {
        format!("redis://:pass%20word@{}", self.address)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A node without a data directory.
pub fn in_memory(more: &[&str]) -> Process {
    Process::serve(Path::new("unused"), &[&["--in-memory"], more].concat())
}

/// The values of the siblings in a reply of `DOT.GET`, the winner first.
pub fn sibling_values(reply: &str) -> Vec<&str> {
    let lines: Vec<&str> = reply.lines().collect();
    lines.windows(2).filter(|pair| pair[0] == "value").map(|pair| pair[1]).collect()
}

/// Three consecutive free ports, whose peer ports are free as well. Each call gives others, and none that the system
/// gives to whoever asks for any (from 32,768 on).
pub fn three_free_ports() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let free = |port: u16| std::net::TcpListener::bind(("127.0.0.1", port)).is_ok();
    let first = 10_240 + (std::process::id() % 60) as u16 * 200;
    std::iter::repeat_with(|| first + NEXT.fetch_add(1, Ordering::Relaxed) % 40 * 5)
        .take(40)
        .find(|port| (*port..port + 3).all(|port| free(port) && free(port + 10_000)))
        .expect("three free ports")
}
