//! `dotted import --follow`: acts as a replica of a running Redis. It copies the snapshot, and then follows the writes.

mod compare;
mod feed;
mod mirror;
mod verification;

use std::io::{BufRead, BufReader, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::base::error::Error;
use crate::base::os::signals::Signals;
use crate::tools::client::{Address, Argv, Client, argv_of, text};
use crate::tools::copy::{Outcome, Selection, ServerSink, copy_snapshot, display_key};
use crate::tools::follow::feed::{Feed, POLL_TIME};
use crate::tools::follow::mirror::{Mirror, offset_in};
use crate::tools::follow::verification::Verification;
use crate::tools::table::print;

/// The time without a write after which the source counts as stopped, and the interval between reports.
const QUIET_TIME: Duration = Duration::from_secs(2);
const REPORT_TIME: Duration = Duration::from_secs(1);
/// The most commands that are taken before they are applied.
const ROUND_COMMANDS: usize = 10_000;
/// The length of the mark after a snapshot of unknown size.
const MARK_BYTES: usize = 40;

/// Reads a line that is not empty. Redis sends empty ones while it prepares the snapshot.
fn read_line(stream: &mut impl BufRead) -> std::io::Result<String> {
    let mut line = String::new();
    while line.trim().is_empty() {
        stream.take(1_024).read_line(&mut line)?;
    }
    Ok(line.trim().to_owned())
}

/// Reads a command, and adds its length to the offset.
fn read_command(stream: &mut impl BufRead, offset: &mut u64) -> std::io::Result<Argv> {
    let mut size = |stream: &mut _, mark: char| {
        let line = read_line(stream)?;
        let size: Option<u64> = line.strip_prefix(mark).and_then(|size| size.parse().ok());
        let size = size.ok_or_else(|| std::io::Error::other("its replication stream is not RESP"))?;
        *offset += line.len() as u64 + 2 + if mark == '$' { size + 2 } else { 0 };
        Ok::<_, std::io::Error>(size)
    };
    let count = size(stream, '*')?;
    let word = |_| {
        let length = size(stream, '$')?;
        let mut word = Vec::new();
        stream.take(length).read_to_end(&mut word)?;
        stream.read_exact(&mut [0; 2]).map(|()| word)
    };
    (0..count).map(word).collect()
}

/// Returns a flag that SIGINT and SIGTERM set. A second signal ends the process.
fn interrupt_flag() -> Result<Arc<AtomicBool>, Error> {
    let (runtime, mut signals) = Signals::caught()?;
    let flag = Arc::<AtomicBool>::default();
    let own = Arc::clone(&flag);
    let wait = move || {
        runtime.block_on(signals.next());
        own.store(true, Ordering::Relaxed);
        runtime.block_on(signals.next());
        std::process::exit(1)
    };
    std::thread::Builder::new().spawn(wait).map_err(Error::Thread).map(|_| flag)
}

/// Connects as a replica and copies the snapshot. Returns the stream of the writes after it, and their first offset.
fn full_sync(address: &Address, mirror: &mut Mirror<'_>, to: &mut ServerSink) -> Result<(BufReader<Feed>, u64), Error> {
    let lost = |why| Error::Unreachable(address.to_string(), why);
    let unsupported = |why: String| {
        Error::Setting(address.to_string(), format!("--follow needs a Redis that accepts replicas: {why}"))
    };
    let mut replica = Client::connect(address)?;
    replica.call_line("REPLCONF capa eof capa psync2").map_err(|why| unsupported(why.to_string()))?;
    // Valkey sends an older format, or nothing, to a replica that does not name its version. Redis refuses the option.
    replica.refusal_of("REPLCONF version 9.0.0")?;
    let feed = Feed::start(replica.into_stream(&argv_of("PSYNC ? -1"), POLL_TIME)?).map_err(lost)?;
    let mut stream = BufReader::new(feed);
    let accepted = read_line(&mut stream).map_err(lost)?;
    let offset = accepted.strip_prefix("+FULLRESYNC ").and_then(|rest| rest.split(' ').nth(1)?.parse().ok());
    let offset: u64 = offset.ok_or_else(|| unsupported(accepted.escape_debug().to_string()))?;
    let has_mark = read_line(&mut stream).map_err(lost)?.starts_with("$EOF:");
    let mut keys = Vec::new();
    let mut on_key = |database: u32, key: Vec<u8>, is_copied: bool| keys.push((database, key, is_copied));
    mirror.outcome = copy_snapshot((&address.to_string(), &mut stream), mirror.selection, to, &mut on_key)?;
    mirror.current_database = mirror.outcome.stream_database;
    keys.into_iter().for_each(|(database, key, is_copied)| mirror.note_key(database, key, is_copied));
    stream.read_exact(&mut [0; MARK_BYTES][..if has_mark { MARK_BYTES } else { 0 }]).map_err(lost)?;
    Ok((stream, offset))
}

/// Copies and follows a Redis until the process is interrupted.
///
/// # Errors
/// A server is lost or refuses a command, or the process is interrupted while the target is behind.
pub(super) fn follow(address: &Address, selection: Selection<'_>, to: &mut ServerSink) -> Result<Outcome, Error> {
    let lost = |why| Error::Unreachable(address.to_string(), why);
    let mut mirror = Mirror::new(Client::connect(address)?, selection);
    let (mut stream, mut offset) = full_sync(address, &mut mirror, to)?;
    let should_stop = interrupt_flag()?;
    let mut written_at = Instant::now();
    let mut reported_at = Instant::now() - REPORT_TIME;
    let mut progress = Progress::default();
    let mut verification = Verification::default();
    loop {
        // All writes of the source so far must be applied before the target counts as up to date.
        let is_last = should_stop.load(Ordering::Relaxed);
        let is_report_due = is_last || reported_at.elapsed() >= REPORT_TIME;
        let info = is_report_due.then(|| mirror.from.call_line("INFO replication")).transpose()?;
        std::thread::sleep(POLL_TIME);
        for _ in 0..ROUND_COMMANDS {
            if stream.buffer().is_empty() && stream.get_ref().is_drained() {
                break;
            }
            let command = read_command(&mut stream, &mut offset).map_err(lost)?;
            // Redis announces each expiry as a removal, and may do so all the time.
            let is_removal = command.first().is_some_and(|name| matches!(&name[..], b"DEL" | b"UNLINK" | b"HDEL"));
            if mirror.take(command, offset, to)? && !is_removal {
                written_at = Instant::now();
                verification.restart();
            }
        }
        // Apply first: the offset that the source is told must cover only writes that the target has.
        mirror.apply(to)?;
        stream.get_ref().applied_offset.store(offset, Ordering::Relaxed);
        let Some(lag) = info.as_ref().and_then(offset_in).map(|source| source.saturating_sub(offset)) else { continue };
        let has_lost_primary = info.is_some_and(|info| text(&info).contains("master_link_status:down"));
        let is_idle = lag == 0 && written_at.elapsed() >= QUIET_TIME && !has_lost_primary;
        if is_idle && verification.is_due() {
            progress.show("the source is idle: comparing it with the target");
            verification.advance(&mut mirror, to)?;
            reported_at = Instant::now() - REPORT_TIME;
            continue;
        }
        let is_exact =
            verification.differences().is_empty() && !to.has_refused() && !mirror.outcome.losses.has_lost_data();
        let behind = format!("lag: {lag} bytes");
        progress.show(match lag {
            _ if has_lost_primary => "the source is a replica that has lost its primary, and may miss writes",
            1.. => behind.as_str(),
            0 if !is_idle => "lag: 0 bytes; stop the writers of the source before you switch",
            0 if !is_exact => "the source is idle, but not everything was copied exactly: press Ctrl-C for the list",
            0 => "safe to switch: the source is idle, and the target has all its writes; press Ctrl-C to end",
        });
        reported_at = Instant::now();
        if is_last {
            let losses = &mut mirror.outcome.losses;
            if lag > 0 {
                losses.add("writes not applied before the interrupt", format!("{lag} bytes"));
            }
            if has_lost_primary {
                losses.add("writes that the source has missed, as it lost its primary", address.to_string());
            }
            if verification.is_due() {
                progress.show("the source was not idle for long enough to be compared with the target");
            }
            for (_, key) in verification.differences() {
                losses.add("keys that differ between the source and the target", display_key(key));
            }
            return Ok(mirror.outcome);
        }
    }
}

/// The state that was printed last.
#[derive(Default)]
struct Progress(String);

impl Progress {
    fn show(&mut self, state: &str) {
        if self.0 != state {
            print(format_args!("{state}\n"));
            state.clone_into(&mut self.0);
        }
    }
}
