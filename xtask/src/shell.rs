//! Runs programs from the root of the repository, with the tools of `target/tools` on the path.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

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
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let shown = words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");
    eprintln!("== {shown}");
    let began = Instant::now();
    let status = command.status().map_err(|why| format!("cannot run `{shown}`: {why}"))?;
    eprintln!("== {} s", began.elapsed().as_secs());
    if status.success() { Ok(()) } else { Err(format!("`{shown}` failed: {status}").into()) }
}

/// Does the command run and succeed?
pub(crate) fn succeeds(line: &str) -> bool {
    command(line).stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}
