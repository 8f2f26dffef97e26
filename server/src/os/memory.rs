//! The process's memory: its use, and freeing it.

use std::sync::LazyLock;
use std::sync::mpsc::{Sender, channel};

/// Drops a value on another thread. Freeing a million allocations takes tens of milliseconds.
pub(crate) fn free_in_background(value: impl Send + 'static) {
    static QUEUE: LazyLock<Sender<Box<dyn Send>>> = LazyLock::new(|| {
        let (queue, values) = channel();
        // Without the thread, sending fails and drops the value.
        let _ = std::thread::Builder::new().name("free".to_owned()).spawn(|| values.into_iter().for_each(drop));
        queue
    });
    let _ = QUEUE.send(Box::new(value));
}

/// Returns the current and the peak resident size in bytes, or 0 if the system does not report them.
pub(crate) fn resident_bytes() -> (u64, u64) {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kibibytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|line| line.trim_end_matches("kB").trim().parse::<u64>().ok()).unwrap_or(0)
    };
    (kibibytes("VmRSS:") * 1024, kibibytes("VmHWM:") * 1024)
}
