//! Runs programs from the root of the repository, with the tools of `target/tools` on the path.

use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

const LINES_PER_FAILURE: usize = 20;

/// The result of a chore.
pub(crate) type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// A path below the root of the repository.
pub(crate) fn in_root(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(path)
}

/// A command of words that are separated by spaces.
pub(crate) fn command(line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    let own = ["target/tools/python/bin", "target/tools/node_modules/.bin"].map(in_root);
    let system: Vec<PathBuf> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    // Last, as they also have a program named redis-server.
    let path = own.into_iter().chain(system).chain(["target/tools/valkey/bin", "target/tools/redis/bin"].map(in_root));
    command.envs(std::env::join_paths(path).map(|path| ("PATH", path)));
    // What `cargo run` sets for this program would make build scripts that read it run again.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
        {
            command.env_remove(name);
        }
    }
    command.args(words).env("NODE_PATH", in_root("target/tools/node_modules")).current_dir(in_root(""));
    command
}

/// Runs a command, and prints it with the time it took.
pub(crate) fn run(command: &mut Command) -> Outcome {
    run_with(command, Command::status)
}

/// As [`run`], for test programs. The error repeats the last lines of each failed test, which a long log would bury.
pub(crate) fn run_tests(command: &mut Command) -> Outcome {
    let (sender, lines) = mpsc::channel();
    let outcome = run_with(command.stdout(Stdio::piped()), |command| {
        let mut child = command.spawn()?;
        let stdout = BufReader::new(child.stdout.take().expect("the output is piped"));
        // Nothing joins this thread, because a server that a test has left behind keeps the pipe open.
        std::thread::spawn(move || {
            for line in stdout.split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line).into_owned();
                println!("{line}");
                _ = sender.send(line);
            }
        });
        child.wait()
    });
    let lines: Vec<String> = std::iter::from_fn(|| lines.recv_timeout(Duration::from_secs(1)).ok()).collect();
    outcome.map_err(|why| format!("{why}\n{}", ends_of_failures(&lines.join("\n"))).into())
}

fn ends_of_failures(output: &str) -> String {
    let mut shown = Vec::new();
    for failure in output.split("\n---- ").skip(1) {
        let mut lines = failure.lines().take_while(|line| *line != "failures:").filter(|line| !line.is_empty());
        shown.extend(lines.next());
        let rest: Vec<&str> = lines.filter(|line| !is_of_backtrace(line)).collect();
        shown.extend(&rest[rest.len().saturating_sub(LINES_PER_FAILURE)..]);
    }
    shown.join("\n")
}

/// A backtrace would take the place of the message before it.
fn is_of_backtrace(line: &str) -> bool {
    let is_frame = line.trim_start().split_once(": ").is_some_and(|(number, _)| number.parse::<u32>().is_ok());
    is_frame || line == "stack backtrace:" || line.contains("RUST_BACKTRACE")
}

fn run_with(command: &mut Command, wait: impl FnOnce(&mut Command) -> io::Result<ExitStatus>) -> Outcome {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let shown = words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");
    eprintln!("== {shown}");
    let began = Instant::now();
    let status = wait(command).map_err(|why| format!("cannot run `{shown}`: {why}"))?;
    eprintln!("== {} s", began.elapsed().as_secs());
    if status.success() { Ok(()) } else { Err(format!("`{shown}` failed: {status}").into()) }
}

/// Does the command run and succeed?
pub(crate) fn succeeds(line: &str) -> bool {
    command(line).stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

#[test]
fn error_of_a_test_program_repeats_its_failures() {
    let script = "printf 'output\\n---- a stdout ----\\n\\nthe cause\\nstack backtrace:\\n  0: main\\nfailures:\\n a\\n'; exit 1";
    let error = run_tests(command("sh -c").arg(script)).expect_err("it fails").to_string();
    assert!(error.ends_with("\na stdout ----\nthe cause"), "{error}");
}
