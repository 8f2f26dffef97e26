//! The `dotted` program, as a node and as a tool.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use super::ports::free_address;
use crate::resp_client::{Client, TIMEOUT};

/// The timeout of a node's requests, which outlasts a busy machine. A test that waits for a timeout passes `--timeout-ms`.
pub(crate) const LONG_TIMEOUT_MS: &str = "20000";
/// The lines of a node's log that a failed test shows.
const SHOWN_LOG_LINES: usize = 30;

/// The last address of each data directory. Without seeds, a member starts only there.
static ADDRESSES: Mutex<BTreeMap<PathBuf, String>> = Mutex::new(BTreeMap::new());

/// The program under test: the one that `TESTED_PROGRAM` names, or else that of this build.
pub(crate) fn dotted_path() -> &'static str {
    static PATH: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("TESTED_PROGRAM").ok());
    PATH.as_deref().unwrap_or(env!("CARGO_BIN_EXE_dotted"))
}

/// A `dotted` process; it ends with this value.
pub(crate) struct Process {
    child: Child,
    /// Where clients connect.
    pub(crate) address: String,
    log: Arc<Mutex<String>>,
}

impl Process {
    /// `dotted serve` on free ports. A restart without seeds keeps them.
    pub(crate) fn serve(data: &Path, more: &[&str]) -> Self {
        Self::try_serve(data, more).unwrap_or_else(|output| panic!("the node did not start: {output}"))
    }

    /// The same; what it printed, if it did not start.
    pub(crate) fn try_serve(data: &Path, more: &[&str]) -> Result<Self, String> {
        Self::try_serve_with(data, more, &[])
    }

    /// The same, with these variables of the environment.
    pub(crate) fn try_serve_with(data: &Path, more: &[&str], environment: &[(&str, &str)]) -> Result<Self, String> {
        let mut command = Command::new(dotted_path());
        command.env("DOTTED_TIMEOUT_MS", LONG_TIMEOUT_MS);
        command.args(["serve", "--faults", "--data"]).arg(data).args(more).envs(environment.iter().copied());
        if !more.contains(&"--listen") {
            let last = ADDRESSES.lock().expect("nobody panics with it").get(data).cloned();
            command.args(["--listen", &last.filter(|_| !more.contains(&"--join")).unwrap_or_else(free_address)]);
        }
        let node = Self::run(command)?;
        if !more.contains(&"--in-memory") {
            ADDRESSES.lock().expect("nobody panics with it").insert(data.to_owned(), node.address.clone());
        }
        Ok(node)
    }

    /// A command that ends in `dotted serve`; what it printed, if that did not start.
    pub(crate) fn run(mut command: Command) -> Result<Self, String> {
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
    pub(crate) fn peak_mib(&self) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("this test needs Linux");
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("Linux reports it");
        peak.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") / 1024
    }

    /// Sets its soft limit of open files; `None` is the hard limit.
    #[cfg(target_os = "linux")]
    pub(crate) fn limit_files(&self, files: Option<u64>) {
        use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
        let maximum = getrlimit(Resource::Nofile).maximum;
        prlimit(Some(Pid::from_child(&self.child)), Resource::Nofile, Rlimit { current: files.or(maximum), maximum })
            .expect("it runs");
    }

    /// What it has logged.
    pub(crate) fn log(&self) -> String {
        self.log.lock().expect("nobody panics with it").clone()
    }

    /// Waits until it has logged this.
    pub(crate) fn until_logged(&self, words: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.log().contains(words) {
            assert!(Instant::now() < deadline, "it never said {words}: {}", self.log());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub(crate) fn client(&self) -> Client {
        Client::connect(&self.address)
    }

    /// Waits until it hears four members, each of whom serves its three quarters.
    pub(crate) fn until_four_nodes_are_balanced(&self) {
        let of_all = |shown: &str, what: &str| shown.matches(what).count() == 4;
        self.client().until("DOT.LAYOUT SHOW", |it| of_all(it, "alive\n1") && of_all(it, "serving\n768\nfilling\n0\n"));
    }

    /// The peer address, as INFO has it.
    pub(crate) fn peer_address(&self) -> String {
        self.client().info("peer_address")
    }

    /// Asks it to end, as `kill` does.
    pub(crate) fn terminate(&self) {
        self.signal("TERM");
    }

    /// Sends it the signal of this name.
    pub(crate) fn signal(&self, name: &str) {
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
    pub(crate) fn wait(&mut self) -> ExitStatus {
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
    pub(crate) fn kill(&mut self) {
        self.child.kill().expect("it runs");
        self.child.wait().expect("it ends");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let state = match self.child.try_wait() {
            Ok(Some(status)) => status.to_string(),
            _ => "running".to_owned(),
        };
        let _ = self.child.kill();
        let _ = self.child.wait();
        // The harness shows this only if the test fails, which may be after the node has gone.
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        eprintln!("| the log of the node at {} ({state}) ends with:", self.address);
        for line in &lines[lines.len().saturating_sub(SHOWN_LOG_LINES)..] {
            eprintln!("|   {line:.300}");
        }
    }
}

/// A node without a data directory.
pub(crate) fn in_memory(more: &[&str]) -> Process {
    Process::serve(Path::new("unused"), &[&["--in-memory"], more].concat())
}

/// Runs the program to its end.
pub(crate) fn dotted(arguments: &[&str]) -> Output {
    dotted_with(arguments, &[])
}

/// The same, with these variables of the environment.
pub(crate) fn dotted_with(arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    let mut command = Command::new(dotted_path());
    command.args(arguments).envs(environment.iter().copied()).output().expect("the binary runs")
}

/// What it printed; it has done what it was told.
pub(crate) fn stdout_of(output: &Output) -> String {
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Why it has not.
pub(crate) fn error_of(output: &Output) -> String {
    assert!(!output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Compiles C source in a folder, and returns the path for `LD_PRELOAD`.
pub(crate) fn compile_library(source: &str, folder: &Path) -> String {
    std::fs::write(folder.join("preload.c"), source).expect("the folder is writable");
    let flags = ["-shared", "-fPIC", "-o", "preload.so", "preload.c", "-ldl"];
    stdout_of(&Command::new("cc").args(flags).current_dir(folder).output().expect("cc is installed"));
    folder.join("preload.so").display().to_string()
}
