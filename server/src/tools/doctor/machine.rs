//! Checks the disk and the file limit of a node that runs on this machine.

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use super::{Findings, NodeReport};

use crate::base::cold;

/// The free-space thresholds, as a fraction of the disk and in bytes.
const SPACE_WARN: (f64, u64) = (0.15, 4 << 30);
const SPACE_FAIL: (f64, u64) = (0.03, 512 << 20);
/// The number of test syncs, the size of each, and their total time limit.
const SYNCS: usize = 20;
const SYNC_BYTES: usize = 4_096;
const SYNCS_TIME: Duration = Duration::from_secs(5);
/// The sync latency that noticeably delays every write.
const SYNC_WARN: Duration = Duration::from_millis(10);
const SYNC_FAIL: Duration = Duration::from_millis(200);
/// The open-file thresholds. Each client, link and storage table uses one file descriptor.
const FILES_WARN: u64 = 10_000;
const FILES_FAIL: u64 = 512;

/// Checks the disk and limits. Returns false if the node is on another machine.
pub(super) fn check(report: &NodeReport, findings: &mut Findings) -> bool {
    let directory = report.setting("dir");
    let process = report.info("process_id");
    let is_local = crate::tools::client::is_local_address(&report.address);
    let limits = std::fs::read_to_string(format!("/proc/{process}/limits"));
    let Some(limits) = limits.ok().filter(|_| is_local) else { return false };
    check_files(&report.name, &limits, findings);
    if !directory.is_empty() {
        check_free_space(&report.name, Path::new(&directory), findings);
        check_syncs(&report.name, Path::new(&directory), findings);
    }
    true
}

fn check_files(name: &str, limits: &str, findings: &mut Findings) {
    // Max open files            1024                 1048576              files
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let limit = line.and_then(|line| line.split_whitespace().next()).and_then(|limit| limit.parse::<u64>().ok());
    let Some(limit) = limit else { return findings.ok(format!("{name} may open any number of files")) };
    let text = format!("{name} may open {limit} files, and each client uses one");
    match limit {
        ..FILES_FAIL => findings.fail(format!("{text}: raise the limit (ulimit -n, or LimitNOFILE= in systemd)")),
        FILES_FAIL..FILES_WARN => {
            findings.warn(format!("{text}: raise the limit if it has many clients (ulimit -n, LimitNOFILE=)"))
        }
        _ => findings.ok(text),
    }
}

fn check_free_space(name: &str, directory: &Path, findings: &mut Findings) {
    let stats = match rustix::fs::statvfs(directory) {
        Ok(stats) => stats,
        Err(why) => {
            return findings.warn(format!("cannot check the disk of {name} at {} ({why})", directory.display()));
        }
    };
    let [free, all] = [stats.f_bavail, stats.f_blocks].map(|blocks| blocks.saturating_mul(stats.f_frsize));
    let share = free as f64 / all.max(1) as f64;
    let gibibytes = free as f64 / f64::from(1 << 30);
    let text =
        format!("{name}: {} has {gibibytes:.1} GiB free, {:.0} % of its disk", directory.display(), share * 100.0);
    // A large disk that is nearly full still has plenty of space. The engine needs some for compaction.
    let is_below = |(least, bytes): (f64, u64)| share < least && free < bytes.saturating_mul(4) || free < bytes;
    if is_below(SPACE_FAIL) {
        findings.fail(format!(
            "{text}: a node refuses writes when its disk is full; free some space, or move its partitions (dotted leave {name})"
        ));
    } else if is_below(SPACE_WARN) {
        findings.warn(format!("{text}: free some space before the disk fills up"));
    } else {
        findings.ok(text);
    }
}

fn check_syncs(name: &str, directory: &Path, findings: &mut Findings) {
    let mut times = match time_syncs(directory) {
        Ok(times) => times,
        Err(why) => {
            return findings.warn(format!(
                "cannot measure sync latency in {} ({why}): run this as the system user of {name}",
                directory.display()
            ));
        }
    };
    cold::sort(&mut times);
    let median = times[times.len() / 2];
    let longest = times[times.len() - 1];
    let text = format!(
        "a synced write of {SYNC_BYTES} bytes in {} takes {:.2} ms (maximum {:.2} ms in {} samples)",
        directory.display(),
        median.as_secs_f64() * 1_000.0,
        longest.as_secs_f64() * 1_000.0,
        times.len()
    );
    if median >= SYNC_FAIL {
        findings.fail(format!("{text}: this delays writes on {name}; use a faster disk, or --durability interval"));
    } else if median >= SYNC_WARN {
        findings
            .warn(format!("{text}: this delays writes on {name} (a disk with a power-loss-protected cache is faster)"));
    } else {
        findings.ok(text);
    }
}

/// Times synced writes to a temporary file. Returns at least one sample.
fn time_syncs(directory: &Path) -> std::io::Result<Vec<Duration>> {
    let path = directory.join(format!("doctor-{}.tmp", std::process::id()));
    let mut file = std::fs::File::create_new(&path)?;
    let tried = (|| {
        let mut times = Vec::with_capacity(SYNCS);
        let began = Instant::now();
        while times.is_empty() || (times.len() < SYNCS && began.elapsed() < SYNCS_TIME) {
            let one = Instant::now();
            file.write_all(&[0; SYNC_BYTES])?;
            file.sync_data()?;
            times.push(one.elapsed());
        }
        Ok(times)
    })();
    let removed = std::fs::remove_file(&path);
    tried.and_then(|times| removed.map(|()| times))
}
