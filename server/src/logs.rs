//! What the process says of itself on standard error: one line per event, for people or for machines.

use std::io::{IsTerminal as _, Stderr, StderrLock, Write as _, stderr};

use clap::ValueEnum;
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{LevelFilter, ParseError};
use tracing_subscriber::fmt::MakeWriter;

/// What the storage says below a warning is of use to those who work on it.
const QUIET: &str = "fjall=warn,lsm_tree=warn";

/// How an event is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Time, level, a sentence, and its fields as `name=value`.
    #[default]
    Text,
    /// An object per line: `timestamp`, `level`, `message`, and each field by its name.
    Json,
}

fn filter(level: &str) -> Result<EnvFilter, ParseError> {
    // What is said later in a filter counts: who asks for more of the storage gets it.
    EnvFilter::try_new(format!("{QUIET},{level}"))
}

/// Takes a level, or a filter.
pub(crate) fn check_level(level: &str) -> Result<String, String> {
    // Any other word would be taken for the name of a module, and nothing else be logged.
    let says_level = |part: &str| part.contains('=') || (!part.is_empty() && part.parse::<LevelFilter>().is_ok());
    match filter(level) {
        Ok(_) if level.split(',').all(says_level) => Ok(level.to_owned()),
        _ => Err("it takes error, warn, info, debug, trace, or a filter such as info,server=debug".to_owned()),
    }
}

/// What stands before an error in systemd's journal.
const ERROR: &str = "<3>";

/// Does systemd's journal read what is written to standard error?
fn is_journal() -> bool {
    rustix::fs::fstat(stderr()).is_ok_and(|stat| {
        std::env::var("JOURNAL_STREAM").is_ok_and(|stream| stream == format!("{}:{}", stat.st_dev, stat.st_ino))
    })
}

/// Says why the process ends.
pub fn say_last(why: &str) {
    eprintln!("{}dotted: {why}", if is_journal() { ERROR } else { "" });
}

/// Standard error. Where systemd's journal reads it, each line says first how grave it is, as `sd-daemon(3)` has it:
/// otherwise `journalctl -p err` finds nothing.
struct Output {
    stderr: Stderr,
    is_journal: bool,
}

impl<'o> MakeWriter<'o> for Output {
    type Writer = StderrLock<'o>;

    fn make_writer(&'o self) -> StderrLock<'o> {
        self.stderr.lock()
    }

    fn make_writer_for(&'o self, event: &Metadata<'_>) -> StderrLock<'o> {
        let mut writer = self.make_writer();
        if self.is_journal {
            let priority = match *event.level() {
                Level::ERROR => ERROR,
                Level::WARN => "<4>",
                Level::INFO => "<6>",
                Level::DEBUG | Level::TRACE => "<7>",
            };
            // The event itself fails to be written, too, if this does.
            let _ = writer.write_all(priority.as_bytes());
        }
        writer
    }
}

/// Logs from now on.
pub fn start(level: Option<&str>, format: LogFormat) {
    let from_environment =
        || std::env::var(EnvFilter::DEFAULT_ENV).ok().and_then(|level| filter(&check_level(&level).ok()?).ok());
    let filter = level.and_then(|level| filter(level).ok()).or_else(from_environment);
    let filter = filter.unwrap_or_else(|| EnvFilter::new(format!("{QUIET},info")));
    let logs = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(Output { stderr: stderr(), is_journal: is_journal() })
        .with_target(false);
    match format {
        LogFormat::Text => logs.with_ansi(stderr().is_terminal()).init(),
        LogFormat::Json => logs.json().flatten_event(true).with_current_span(false).with_span_list(false).init(),
    }
}

#[cfg(test)]
mod tests {
    /// The story: with Redis' word `warning` a node logged nothing at all.
    #[test]
    fn a_word_that_is_no_level_is_refused() {
        let are_taken =
            ["warn", "info,server=debug", "warning", "info,verbose", ""].map(|it| super::check_level(it).is_ok());
        assert_eq!(are_taken, [true, true, false, false, false]);
    }
}
