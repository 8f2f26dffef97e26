//! The process's memory: its use and its limit.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, OnceLock};

/// The memory that is assumed if the system does not report any.
const ASSUMED_BYTES: u64 = 1 << 30;

/// The program's function that tells its allocator whether to return free memory to the system at once.
pub static SET_ALLOCATOR_FRUGAL: OnceLock<fn(bool)> = OnceLock::new();

/// The program's way to prepare its allocator for a worker's thread.
pub static ON_WORKER_START: OnceLock<fn()> = OnceLock::new();

/// Makes the process keep no free memory, which costs some speed, or ends that.
pub(crate) fn set_frugal(is_frugal: bool) {
    static IS_FRUGAL: AtomicBool = AtomicBool::new(false);
    if let Some(set) = SET_ALLOCATOR_FRUGAL.get().filter(|_| IS_FRUGAL.swap(is_frugal, Ordering::Relaxed) != is_frugal)
    {
        set(is_frugal);
        // A huge page stays resident while any part of it is used. Without the right to change this, it stays as it is.
        #[cfg(target_os = "linux")]
        let _ = rustix::thread::disable_transparent_huge_pages(is_frugal);
    }
}

/// Returns a size that a file of `/proc` gives in kibibytes, in bytes.
fn size_in(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim_end_matches("kB").trim().parse::<u64>().ok().map(|kibibytes| kibibytes * 1024)
}

/// Returns the memory of the machine, or the limit of the process's control group if that is lower.
pub(crate) fn available_bytes() -> u64 {
    static BYTES: LazyLock<u64> = LazyLock::new(|| {
        if cfg!(target_os = "macos") {
            // This crate has no unsafe code, so it cannot call `sysctl` itself.
            number_printed_by(Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"])).unwrap_or(ASSUMED_BYTES)
        } else {
            available_below(Path::new("/"))
        }
    });
    *BYTES
}

fn number_printed_by(command: &mut Command) -> Option<u64> {
    let output = command.output().ok()?;
    str::from_utf8(&output.stdout).ok()?.trim().parse().ok()
}

fn available_below(root: &Path) -> u64 {
    let read = |path: &Path| std::fs::read_to_string(root.join(path)).unwrap_or_default();
    let groups = read("proc/self/cgroup".as_ref());
    // A line is `0::/path` in version 2 of control groups, and `4:memory:/path` in version 1.
    let groups = groups.lines().filter_map(|line| match line.split_once(':')?.1.split_once(":/")? {
        ("", path) => Some(("sys/fs/cgroup", path, "memory.max")),
        ("memory", path) => Some(("sys/fs/cgroup/memory", path, "memory.limit_in_bytes")),
        _ => None,
    });
    let files = groups.flat_map(|(mount, path, name)| {
        Path::new(path).ancestors().map(move |group| Path::new(mount).join(group).join(name))
    });
    let limits = files.filter_map(|file| read(&file).trim().parse().ok());
    limits.fold(size_in(&read("proc/meminfo".as_ref()), "MemTotal:").unwrap_or(ASSUMED_BYTES), u64::min)
}

/// Returns the current and the peak resident size in bytes, or 0 if the system does not report them.
pub(crate) fn resident_bytes() -> (u64, u64) {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    (size_in(&status, "VmRSS:").unwrap_or(0), size_in(&status, "VmHWM:").unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "macos")]
    fn memory_of_a_mac_is_found() {
        assert!(available_bytes() > ASSUMED_BYTES);
    }

    #[test]
    fn printed_number_is_read_and_a_missing_program_gives_none() {
        assert_eq!(number_printed_by(Command::new("echo").arg("17179869184")), Some(16 << 30));
        assert_eq!(number_printed_by(&mut Command::new("/no/such/sysctl")), None);
    }

    #[test]
    fn available_memory_is_the_least_of_the_machine_and_the_enclosing_control_groups() {
        let root = tempfile::tempdir().unwrap();
        let available_with = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).and_then(|()| std::fs::write(path, text)).unwrap();
            available_below(root.path())
        };
        assert_eq!(available_with("proc/self/cgroup", "4:memory:/old\n0::/pod/node\n"), ASSUMED_BYTES);
        assert_eq!(available_with("proc/meminfo", "MemTotal:    8000 kB\n"), 8_192_000);
        assert_eq!(available_with("sys/fs/cgroup/pod/node/memory.max", "max\n"), 8_192_000);
        assert_eq!(available_with("sys/fs/cgroup/pod/memory.max", "5000000\n"), 5_000_000);
        assert_eq!(available_with("sys/fs/cgroup/memory/memory.limit_in_bytes", "4000000\n"), 4_000_000);
    }
}
