//! Starts the servers under test, and talks to them.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub(crate) struct Server(pub(crate) Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) fn redis(directory: &Path, promise: &str, port: u16) -> Server {
    std::fs::create_dir_all(directory).expect("a directory");
    let mut command = Command::new("redis-server");
    command.args(["--port", &port.to_string(), "--appendonly", "yes", "--appendfsync", promise, "--save", "", "--dir"]);
    let server = command.arg(directory).stdout(Stdio::null()).spawn().expect("redis-server is installed");
    wait_for(port, "\nloading:0");
    Server(server)
}

pub(crate) fn dotted(data: &Path, more: &[&str]) -> (Server, u16, String) {
    let mut command = Command::new(std::env::var_os("BARS_PROGRAM").unwrap_or(env!("CARGO_BIN_EXE_dotted").into()));
    command.args(["serve", "--listen", "127.0.0.1:0", "--data"]).arg(data).args(more).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary runs");
    let mut lines = BufReader::new(child.stderr.take().expect("piped")).lines();
    let ready = lines.by_ref().map_while(Result::ok).find_map(|line| {
        line.split_once("takes clients at 127.0.0.1:")
            .map(|(_, port)| port.split_whitespace().next().unwrap_or_default().to_owned())
    });
    std::thread::spawn(move || lines.for_each(drop));
    let port = ready.and_then(|port| port.parse().ok()).expect("the node starts");
    (Server(child), port, info_field(port, "peer_address"))
}

pub(crate) fn info_field(port: u16, name: &str) -> String {
    let info = info(port).expect("the node answers");
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).expect("INFO has it").trim().to_owned()
}

fn info(port: u16) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.write_all(b"INFO\r\nQUIT\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text).map(|_| text)
}

pub(crate) fn wait_for(port: u16, wanted: &str) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !info(port).is_ok_and(|text| text.contains(wanted)) {
        assert!(Instant::now() < deadline, "port {port} never reported {wanted:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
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

pub(crate) struct Client(BufReader<TcpStream>);

impl Client {
    pub(crate) fn new(port: u16) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
        stream.set_nodelay(true).expect("a socket option");
        Self(BufReader::new(stream))
    }

    fn send(&mut self, commands: &[Vec<String>]) {
        let mut out = String::new();
        for command in commands {
            out.push_str(&format!("*{}\r\n", command.len()));
            command.iter().for_each(|argument| out.push_str(&format!("${}\r\n{argument}\r\n", argument.len())));
        }
        self.0.get_mut().write_all(out.as_bytes()).expect("the node reads");
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("the node answers");
        line.trim_end().to_owned()
    }

    /// Reads one reply and flattens it into strings.
    fn read_reply(&mut self, texts: &mut Vec<String>) {
        let line = self.line();
        let count = line.get(1..).and_then(|count| count.parse::<i64>().ok());
        match line.as_bytes().first() {
            Some(b'$') if count.is_some_and(|count| count >= 0) => texts.push(self.line()),
            Some(b'*') => (0..count.unwrap_or(0)).for_each(|_| self.read_reply(texts)),
            Some(b'-') => panic!("{line}"),
            _ => texts.push(line),
        }
    }

    pub(crate) fn text(&mut self, command: &[String]) -> Vec<String> {
        self.send(&[command.to_vec()]);
        let mut texts = Vec::new();
        self.read_reply(&mut texts);
        texts
    }

    pub(crate) fn pipeline(&mut self, commands: &[Vec<String>]) {
        self.send(commands);
        for _ in commands {
            self.read_reply(&mut Vec::new());
        }
    }

    /// Calls a command whose arguments are separated by spaces.
    pub(crate) fn run(&mut self, command: &str) {
        self.call(&words(command));
    }

    pub(crate) fn call(&mut self, command: &[String]) {
        self.text(command);
    }
}
