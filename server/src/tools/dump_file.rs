//! Imports AOF files, and RDB files with an unknown type, by loading them into a temporary redis-server. The original
//! files are not changed.

use std::fs::{File, Permissions};
use std::io::{ErrorKind, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::base::error::Error;
use crate::tools::client::{Address, Client};
use crate::tools::progress::bar;

/// The programs that read such files.
const SERVER_PROGRAMS: [&str; 2] = ["redis-server", "valkey-server"];
/// A watchdog script. Its input closes when this process exits; it then kills the server and removes its directory.
const WATCHDOG: &str = r#"trap '' INT HUP TERM; read -r _; kill -9 "$0"; rm -rf "$1""#;
/// Commands disabled in the server, because an untrusted AOF could contain them.
const DISABLED_COMMANDS: [&str; 5] = ["MODULE", "CONFIG", "DEBUG", "REPLICAOF", "SLAVEOF"];
/// The interval for polling whether loading has finished.
const POLL_TIME: Duration = Duration::from_millis(50);
/// The number of log lines quoted when loading fails.
const LOG_LINES: usize = 3;

/// A server that has loaded the files. It is killed on drop.
pub(super) struct TempServer {
    pub(super) address: Address,
    server: Child,
    /// The watchdog that cleans up if this process is killed.
    watchdog: Option<Child>,
    folder: TempDir,
}

impl TempServer {
    /// Returns whether the AOF ends inside a command or a transaction. The server loads the rest, and says so only in its log.
    pub(super) fn was_truncated(&self) -> Result<bool, Error> {
        let path = self.folder.path().join("log");
        let log = std::fs::read(&path).map_err(|why| Error::File(path, why))?;
        Ok(String::from_utf8_lossy(&log).contains("aof-load-truncated"))
    }
}

impl Drop for TempServer {
    fn drop(&mut self) {
        for process in self.watchdog.iter_mut().chain([&mut self.server]) {
            // It may have ended by itself.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Starts a server on a `dump.rdb`, an `appendonly.aof` or an `appendonlydir`, and waits until it has loaded.
///
/// # Errors
/// [`Error::File`]; [`Error::Setting`] if no server program is installed or it cannot load the files.
pub(super) fn load(path: &Path) -> Result<TempServer, Error> {
    let failed = |why| Error::File(path.to_owned(), why);
    let refused = |why: String| Error::Setting(path.display().to_string(), why);
    let folder = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir().map_err(failed)?;
    let files = stage_files(path, folder.path()).map_err(failed)?;
    let port = TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).map_err(failed)?.port();
    let password = uuid::Uuid::new_v4().simple();
    let address = format!("redis://:{password}@127.0.0.1:{port}").parse().map_err(refused)?;
    let start = |program| {
        let log = File::create(folder.path().join("log"))?;
        let mut command = Command::new(program);
        command.arg("-").current_dir(folder.path()).stdin(Stdio::piped()).stderr(log.try_clone()?).stdout(log).spawn()
    };
    let started =
        SERVER_PROGRAMS.into_iter().map(start).find(|it| !matches!(it, Err(why) if why.kind() == ErrorKind::NotFound));
    let missing =
        || refused("importing this file needs redis-server or valkey-server, and neither is installed".to_owned());
    let mut loaded =
        TempServer { address, server: started.ok_or_else(missing)?.map_err(failed)?, watchdog: None, folder };
    let mut watchdog = Command::new("sh");
    watchdog.args(["-c", WATCHDOG, &loaded.server.id().to_string()]).arg(loaded.folder.path());
    loaded.watchdog = watchdog.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok();
    let disabled = DISABLED_COMMANDS.map(|command| format!("rename-command {command} \"\"\n")).concat();
    // Use standard input, as other users could read the password on the command line.
    if let Some(mut settings) = loaded.server.stdin.take() {
        writeln!(settings, "bind 127.0.0.1\nport {port}\nrequirepass {password}\nsave \"\"\n{disabled}{files}")
            .map_err(failed)?;
    }
    let bar = bar(1, "loading the file, {elapsed}");
    while is_starting(&loaded.address) {
        if loaded.server.try_wait().map_err(failed)?.is_some() {
            let log = std::fs::read_to_string(loaded.folder.path().join("log")).unwrap_or_default();
            let last: Vec<&str> = log.lines().skip(log.lines().count().saturating_sub(LOG_LINES)).collect();
            return Err(refused(format!("redis-server cannot load it: {}", last.join(" / "))));
        }
        std::thread::sleep(POLL_TIME);
    }
    bar.finish_and_clear();
    Ok(loaded)
}

/// Returns whether the server is still starting or loading.
fn is_starting(address: &Address) -> bool {
    match Client::connect(address).and_then(|mut client| client.call_line("DBSIZE")) {
        Err(Error::Answer { why, .. }) => why.starts_with("LOADING "),
        reply => matches!(reply, Err(Error::Unreachable(..))),
    }
}

/// Places the files in the server's directory and returns its settings for them. An AOF is copied, because the server
/// repairs it and appends to it.
fn stage_files(path: &Path, folder: &Path) -> std::io::Result<String> {
    if path.extension().is_some_and(|ending| ending == "rdb") {
        std::os::unix::fs::symlink(path.canonicalize()?, folder.join("dump.rdb"))?;
        return Ok("appendonly no".to_owned());
    }
    if !path.is_dir() {
        copy(path, &folder.join("appendonly.aof"))?;
        return Ok("appendonly yes".to_owned());
    }
    let copies = folder.join("appendonlydir");
    std::fs::create_dir(&copies)?;
    let names = std::fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let names = names.collect::<std::io::Result<Vec<String>>>()?;
    let no_log =
        || std::io::Error::other("the directory has no .manifest file: give a dump.rdb, or a Redis appendonlydir");
    let log = names.iter().find_map(|name| name.strip_suffix(".manifest")).ok_or_else(no_log)?;
    check_parts(path, log, &names)?;
    for name in names.iter().filter(|name| name.starts_with(log)) {
        copy(&path.join(name), &copies.join(name))?;
    }
    // A server without multi-part AOF support rejects these settings instead of starting empty.
    Ok(format!("appendonly yes\nappenddirname appendonlydir\nappendfilename {log:?}"))
}

/// Refuses a multi-part AOF that is truncated in a way that the server would load without a warning.
fn check_parts(directory: &Path, log: &str, names: &[String]) -> std::io::Result<()> {
    let manifest = std::fs::read_to_string(directory.join(format!("{log}.manifest")))?;
    let number_of = |suffix: &str| suffix.strip_prefix('.')?.strip_suffix(".incr.aof")?.parse::<u64>().ok();
    // The manifest may escape the name of the log, but not these.
    let suffixes: Vec<&str> = names.iter().filter_map(|name| name.strip_prefix(log)).collect();
    let last_listed = suffixes.iter().filter(|suffix| manifest.contains(**suffix)).filter_map(|it| number_of(it)).max();
    for suffix in suffixes {
        let name = format!("{log}{suffix}");
        let is_empty = directory.join(&name).metadata()?.len() == 0;
        if is_empty && suffix.ends_with(".base.rdb") && manifest.contains(suffix) {
            return Err(std::io::Error::other(format!("the AOF is truncated: {name} is empty")));
        }
        // A rewrite can leave earlier parts behind, but no later one.
        if !is_empty && number_of(suffix) > last_listed {
            return Err(std::io::Error::other(format!(
                "the manifest is truncated or outdated: it does not list {name}"
            )));
        }
    }
    Ok(())
}

/// Copies a file without its permissions, so that the copy is writable.
fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    std::io::copy(&mut File::open(from)?, &mut File::create(to)?).map(drop)
}
