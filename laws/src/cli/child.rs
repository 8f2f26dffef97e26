//! A child process that answers each line with one line. Threads serve its pipes, so that no exchange can block for ever.

use std::ffi::OsString;
use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::process::{self, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::subject::Fault;

/// The longest line from a program.
const LINE_BYTES: usize = 16 * 1024 * 1024;
/// The length of the kept end of its standard error.
const LOG_BYTES: usize = 2_048;
/// The time that a program gets to exit and to close its streams.
const EXIT_TIME: Duration = Duration::from_secs(1);

/// Returns text without control characters, which a terminal would obey.
fn printable(text: &str) -> String {
    text.chars()
        .map(|it| if it.is_control() && it != '\n' { it.escape_debug().to_string() } else { it.to_string() })
        .collect()
}

/// Returns the start of a line, for a message.
pub(super) fn excerpt(line: &str) -> String {
    printable(&line[..line.floor_char_boundary(200)]) + if line.len() > 200 { ".." } else { "" }
}

fn until(mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + EXIT_TIME;
    while !is_done() && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(1));
    }
}

#[derive(Debug)]
pub(super) struct Child {
    process: process::Child,
    /// `None` once it has been ended.
    requests: Option<Sender<String>>,
    lines: Receiver<Vec<u8>>,
    log: Arc<Mutex<Vec<u8>>>,
    logger: JoinHandle<()>,
}

fn lock(log: &Mutex<Vec<u8>>) -> MutexGuard<'_, Vec<u8>> {
    log.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Child {
    pub(super) fn start(command: &[OsString]) -> Result<Self, String> {
        let (program, arguments) = command.split_first().ok_or("no program was given")?;
        let started = Command::new(program)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut process = started.map_err(|why| format!("cannot start {}: {why}", program.display()))?;
        let pipes = process.stdin.take().zip(process.stdout.take()).zip(process.stderr.take());
        let ((mut input, output), mut errors) = pipes.ok_or("the program has no pipes")?;
        let ((requests, unsent), (received, lines), log) =
            (channel::<String>(), sync_channel(1), Arc::<Mutex<Vec<u8>>>::default());
        thread::spawn(move || unsent.iter().try_for_each(|request| input.write_all(request.as_bytes())));
        thread::spawn(move || {
            let (mut output, mut line) = (BufReader::new(output), Vec::new());
            while output.by_ref().take(LINE_BYTES as u64 + 1).read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
                if received.send(std::mem::take(&mut line)).is_err() {
                    break;
                }
            }
        });
        let (kept, mut piece) = (Arc::clone(&log), [0; 4_096]);
        let logger = thread::spawn(move || {
            while let Ok(read @ 1..) = errors.read(&mut piece) {
                let mut log = lock(&kept);
                log.extend(&piece[..read]);
                let excess = log.len().saturating_sub(LOG_BYTES);
                log.drain(..excess);
            }
        });
        Ok(Self { process, requests: Some(requests), lines, log, logger })
    }

    /// Sends a line, and returns the next one that is not blank.
    pub(super) fn ask(&mut self, request: &str, timeout: Duration) -> Result<String, Fault> {
        // If the program has closed its input, its output ends or stays silent.
        let _ = self.requests.as_ref().map(|requests| requests.send(format!("{request}\n")));
        let (began, request) = (Instant::now(), || excerpt(request));
        loop {
            let left = timeout.checked_sub(began.elapsed()).ok_or(RecvTimeoutError::Timeout);
            match left.and_then(|left| self.lines.recv_timeout(left)) {
                Ok(line) if line.len() > LINE_BYTES => {
                    return Err(self.give_up(format!("the program's answer to {} is longer than 16 MiB", request())));
                }
                Ok(line) if line.trim_ascii().is_empty() => {}
                Ok(line) => return Ok(String::from_utf8_lossy(&line).trim_start_matches('\u{feff}').trim().to_owned()),
                Err(RecvTimeoutError::Timeout) => {
                    self.end();
                    return Err(Fault::Hung(format!(
                        "the program has not answered {} within {timeout:?}; it hangs, or does not flush its output",
                        request()
                    )));
                }
                Err(RecvTimeoutError::Disconnected) => {
                    until(|| self.process.try_wait().is_ok_and(|status| status.is_some()));
                    let how = self
                        .process
                        .try_wait()
                        .ok()
                        .flatten()
                        .map_or("closed its output".to_owned(), |it| format!("ended ({it})"));
                    return Err(self.give_up(format!("the program {how} while it handled {}", request())));
                }
            }
        }
    }

    /// Ends a program that has broken the protocol.
    pub(super) fn give_up(&mut self, why: String) -> Fault {
        self.end();
        Fault::Broken(why)
    }

    fn end(&mut self) {
        if self.requests.take().is_some() {
            // It may have exited already.
            let _ = self.process.kill().and(self.process.wait());
            until(|| self.logger.is_finished());
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.requests.is_none()
    }

    pub(super) fn clear_log(&self) {
        lock(&self.log).clear();
    }

    pub(super) fn log(&self) -> String {
        printable(&String::from_utf8_lossy(&lock(&self.log)).replace('\r', ""))
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.end();
    }
}
