//! Logging to standard error: one line per event, as text or JSON.

use std::io::{IsTerminal as _, Write, stderr};
use std::sync::OnceLock;

use clap::ValueEnum;
use parking_lot::Mutex;
use tracing::{Level, Metadata};
use tracing_subscriber::filter::{LevelFilter, ParseError};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Registry, reload};

/// The storage engines' messages below `warn` help only their developers. The audit trail does not follow the level.
const BASE_FILTER: &str = "fjall=warn,lsm_tree=warn,audit=info";
const DEFAULT_LEVEL: &str = "info";

/// The level of the logger that [`start`] has installed, and the handle that changes it.
struct Logger {
    level: Mutex<String>,
    filter: reload::Handle<EnvFilter, Registry>,
}

static LOGGER: OnceLock<Logger> = OnceLock::new();

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Time, level, message, and fields as `name=value`.
    #[default]
    // That is Valkey's name for its plain format.
    #[value(alias = "legacy")]
    Text,
    /// One JSON object per line: `timestamp`, `level`, `message` and the fields.
    Json,
}

fn filter(level: &str) -> Result<EnvFilter, ParseError> {
    // Later directives win, so a filter can still raise the storage engines' level.
    EnvFilter::try_new(format!("{BASE_FILTER},{level}"))
}

/// Validates a level or a filter.
pub(crate) fn check_level(level: &str) -> Result<String, String> {
    // Any other word would be read as a module name, which would silence all other logging.
    let is_directive = |part: &str| part.contains('=') || (!part.is_empty() && part.parse::<LevelFilter>().is_ok());
    match filter(level) {
        Ok(_) if level.split(',').all(is_directive) => Ok(level.to_owned()),
        _ => Err("expected error, warn, info, debug, trace, or a filter such as info,server=debug".to_owned()),
    }
}

/// The prefix of an error in systemd's journal.
const ERROR_PRIORITY: &str = "<3>";

/// Returns whether standard error goes to systemd's journal.
fn is_journal() -> bool {
    rustix::fs::fstat(stderr()).is_ok_and(|stat| {
        std::env::var("JOURNAL_STREAM").is_ok_and(|stream| stream == format!("{}:{}", stat.st_dev, stat.st_ino))
    })
}

/// Prints the reason that the process exits.
pub(crate) fn say_last(why: &str) {
    let line = Line { priority: if is_journal() { ERROR_PRIORITY } else { "" }, has_colours: false };
    line.print(&format!("dotted: {why}"));
}

/// Escapes the characters that end a line or control a terminal, so that a name, key or path cannot forge a line. The
/// escapes are those of JSON.
pub(crate) fn one_line(text: &str) -> String {
    escaped(text, false)
}

fn escaped(text: &str, keeps_colours: bool) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\x1b' if keeps_colours => line.push(character),
            '\n' => line.push_str("\\n"),
            _ if is_control(character) => line += &format!("\\u{:04x}", u32::from(character)),
            _ => line.push(character),
        }
    }
    line
}

/// Returns whether the character is a control character, or a line or paragraph separator.
pub(crate) fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}' | '\u{2029}')
}

/// Writes one event to standard error, as one line.
struct Line {
    /// The prefix by which systemd's journal knows the level (`sd-daemon(3)`); without it `journalctl -p err` finds
    /// nothing.
    priority: &'static str,
    has_colours: bool,
}

impl Line {
    fn print(&self, text: &str) {
        let line = format!("{}{}\n", self.priority, escaped(text, self.has_colours));
        // The terminal may have been closed. The node goes on without a log.
        let _ = stderr().write_all(line.as_bytes());
    }
}

impl Write for Line {
    /// The subscriber passes each event whole, with its line end.
    fn write(&mut self, event: &[u8]) -> std::io::Result<usize> {
        self.print(&String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event)));
        Ok(event.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Standard error, and whether it is a journal or a terminal.
struct Output {
    is_journal: bool,
    has_colours: bool,
}

impl MakeWriter<'_> for Output {
    type Writer = Line;

    fn make_writer(&self) -> Line {
        Line { priority: "", has_colours: self.has_colours }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Line {
        let priority = match *event.level() {
            _ if !self.is_journal => "",
            Level::ERROR => ERROR_PRIORITY,
            Level::WARN => "<4>",
            Level::INFO => "<6>",
            Level::DEBUG | Level::TRACE => "<7>",
        };
        Line { priority, ..self.make_writer() }
    }
}

/// Installs the global logger.
pub(crate) fn start(level: Option<&str>, format: LogFormat) {
    let given = level.filter(|level| filter(level).is_ok()).map(str::to_owned);
    let from_environment = || check_level(&std::env::var(EnvFilter::DEFAULT_ENV).ok()?).ok();
    let level = given.or_else(from_environment).unwrap_or_else(|| DEFAULT_LEVEL.to_owned());
    let (filter, handle) = reload::Layer::new(filter(&level).unwrap_or_default());
    LOGGER.get_or_init(|| Logger { level: Mutex::new(level), filter: handle });

    let has_colours = format == LogFormat::Text && stderr().is_terminal();
    let output = Output { is_journal: is_journal(), has_colours };
    let lines = tracing_subscriber::fmt::layer().with_writer(output).with_target(false);
    let filtered = Registry::default().with(filter);
    match format {
        LogFormat::Text => filtered.with(lines.with_ansi(has_colours)).init(),
        LogFormat::Json => {
            filtered.with(lines.json().flatten_event(true).with_current_span(false).with_span_list(false)).init();
        }
    }
}

/// Returns the current level, or `None` if an application has its own logger.
pub(crate) fn level() -> Option<String> {
    Some(LOGGER.get()?.level.lock().clone())
}

/// Changes the level to one that [`check_level`] has accepted.
pub(crate) fn set_level(level: &str) {
    let (Some(logger), Ok(filter)) = (LOGGER.get(), filter(level)) else { return };
    let mut current = logger.level.lock();
    if logger.filter.reload(filter).is_ok() {
        level.clone_into(&mut current);
    }
}

#[cfg(test)]
mod tests {
    /// Redis' level `warning` must not be taken for a module name, which would silence the log.
    #[test]
    fn unknown_log_level_is_rejected() {
        let accepted =
            ["warn", "info,server=debug", "warning", "info,verbose", ""].map(|it| super::check_level(it).is_ok());
        assert_eq!(accepted, [true, true, false, false, false]);
    }
}
