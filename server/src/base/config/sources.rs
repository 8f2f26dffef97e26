//! Resolves each setting from the command line, the environment, the configuration file or its default, in that order.
//!
//! Flags are declared once, as the fields of [`ServeOptions`](crate::base::config::ServeOptions). A flag `--some-thing` is
//! also the variable `DOTTED_SOME_THING` and the file entry `some-thing = ..`. Settings found only in the file are
//! inserted before the other flags, so that clap can check requirements and conflicts across all sources.

use std::fmt::Write as _;
use std::path::Path;

use clap::builder::BoolishValueParser;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use toml::de::{DeInteger, DeTable, DeValue};

use crate::base::cold;
use crate::base::config::redis::{self, Meaning};
use crate::base::config::save;
use crate::base::error::Error;

/// The prefix of every environment variable.
pub(crate) const ENV_PREFIX: &str = "DOTTED_";
/// Flags that cannot be set in the configuration file.
const COMMAND_LINE_ONLY: [&str; 5] = ["config", "print-config", "stop-with-parent", "help", "version"];
/// Settings whose values are separated by commas. In TOML they may be arrays.
const LISTS: [&str; 6] = ["join", "sentinel-master", "sync-audience", "sync-origins", "sync-read", "sync-write"];
/// The greatest depth of `include` lines.
const MAX_INCLUDE_DEPTH: usize = 8;
/// The number of suggestions for an unknown name, and their minimum similarity to it.
const MAX_SUGGESTIONS: usize = 3;
const MIN_SIMILARITY: f64 = 0.75;

/// The source of a setting's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// The configuration file with this path, at this line.
    File(String, usize),
    /// The environment variable with this name.
    Environment(String),
    /// The command-line flag with this name.
    Flag(String),
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File(path, line) => write!(f, "{path}, line {line}"),
            Origin::Environment(name) | Origin::Flag(name) => f.write_str(name),
        }
    }
}

/// The effective value of a setting, and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InForce {
    /// The setting's name, as written in the file.
    pub name: String,
    /// The value, or `None` if it is unset and has no default that is known before the node starts.
    pub value: Option<String>,
    /// The source of the value.
    pub origin: Origin,
    /// True if the value must not be displayed.
    pub is_secret: bool,
}

/// One entry of a configuration file.
#[derive(Clone, Debug)]
struct Line {
    name: String,
    value: String,
    /// Always an [`Origin::File`].
    origin: Origin,
}

/// A parsed configuration file.
#[derive(Clone, Debug, Default)]
pub(crate) struct File {
    lines: Vec<Line>,
    ignored: Vec<(String, String)>,
    user_lines: Vec<(String, Origin)>,
}

fn settings(command: &Command) -> impl Iterator<Item = (&str, &Arg)> {
    let named = command.get_arguments().filter_map(|flag| flag.get_long().map(|name| (name, flag)));
    named.filter(|(name, _)| !COMMAND_LINE_ONLY.contains(name))
}

fn env_name(name: &str) -> String {
    format!("{ENV_PREFIX}{}", name.replace('-', "_").to_ascii_uppercase())
}

/// Adds an environment variable to each flag of the command. Switches also accept `=yes` and `=no`, so that they can
/// override the file.
#[must_use]
pub(crate) fn with_environment(command: Command) -> Command {
    command.mut_args(|flag| {
        let Some(name) = flag.get_long().map(str::to_owned).filter(|name| !matches!(name.as_str(), "help" | "version"))
        else {
            return flag;
        };
        let flag = match flag.get_action() {
            ArgAction::SetTrue => flag
                .action(ArgAction::Set)
                .num_args(0..=1)
                .require_equals(true)
                .value_name("yes|no")
                .value_parser(BoolishValueParser::new())
                .default_missing_value("true")
                .default_value("false")
                .hide_default_value(true)
                .hide_possible_values(true),
            _ => flag,
        };
        if COMMAND_LINE_ONLY.contains(&name.as_str()) && name != "config" {
            return flag;
        }
        flag.env(env_name(&name)).hide_env(true)
    })
}

/// Validates the settings in the environment, so that an error can name the variable.
///
/// # Errors
/// [`Error::Setting`].
pub(crate) fn check_environment(command: &Command) -> Result<(), Error> {
    for (name, flag) in settings(command) {
        let variable = env_name(name);
        if let Some(value) = std::env::var_os(&variable) {
            let value = value.into_string();
            let checked =
                value.map_err(|_| "it is not valid UTF-8".to_owned()).and_then(|value| check(flag, name, &value));
            checked.map_err(|why| Error::Setting(format!("the variable {variable}"), why))?;
        }
    }
    Ok(())
}

/// Checks that the flag accepts the value.
fn check(flag: &Arg, name: &str, value: &str) -> Result<(), String> {
    // Parse the flag alone, so that no other flag can cause the error.
    let value_name =
        flag.get_value_names().and_then(|names| names.first()).map(ToString::to_string).unwrap_or_default();
    let arg =
        Arg::new("value").long(name.to_owned()).value_name(value_name).value_parser(flag.get_value_parser().clone());
    let arg = arg.ignore_case(flag.is_ignore_case_set()).value_delimiter(flag.get_value_delimiter());
    let alone = Command::new("dotted").disable_help_flag(true).arg(arg);
    let parsed = alone.try_get_matches_from(["dotted".to_owned(), format!("--{name}={value}")]);
    parsed.map(drop).map_err(|error| {
        let text = error.to_string();
        let message = text.lines().take_while(|line| !line.is_empty()).map(str::trim).collect::<Vec<_>>().join(" ");
        message.trim_start_matches("error: ").to_owned()
    })
}

impl File {
    /// Reads a configuration file, in TOML or in the format of `redis.conf`, and validates it against the command's flags.
    ///
    /// # Errors
    /// [`Error::File`] if it cannot be read; [`Error::Setting`], with the line, for an unknown name or an invalid
    /// value.
    pub(crate) fn read(path: &Path, command: &Command) -> Result<Self, Error> {
        let mut file = Self::default();
        file.include(path, command, MAX_INCLUDE_DEPTH)?;
        if redis::without_client_certificates(&file.ignored) {
            file.lines.retain(|line| line.name != "tls-ca");
        }
        Ok(file)
    }

    fn include(&mut self, path: &Path, command: &Command, depth: usize) -> Result<(), Error> {
        let text = crate::base::os::files::read_text(path).map_err(|why| Error::File(path.to_owned(), why))?;
        let shown = path.display().to_string();
        let invalid = |line: usize, why: String| Error::Setting(Origin::File(shown.clone(), line).to_string(), why);
        let settings = if is_toml(path, &text) {
            toml_settings(&std::io::read_to_string(&text[..]).map_err(|why| Error::File(path.to_owned(), why))?)
        } else {
            redis_settings(&text)
        };
        for (name, value, line) in settings.map_err(|(line, why)| invalid(line, why))? {
            match name.as_str() {
                "include" if depth == 0 => return Err(invalid(line, "the files include each other".to_owned())),
                "include" => self.include(Path::new(&value), command, depth - 1)?,
                // CONFIG REWRITE writes one for every user, also for `default`.
                "user" => self.user_lines.push((value, Origin::File(shown.clone(), line))),
                _ => {
                    self.set(name, value, Origin::File(shown.clone(), line), command).map_err(|it| invalid(line, it))?
                }
            }
        }
        Ok(())
    }

    /// Adds a setting. It replaces an earlier one of the same name, unless that is [cumulative](redis::CUMULATIVE).
    fn set(&mut self, name: String, value: String, origin: Origin, command: &Command) -> Result<(), String> {
        let Some((_, flag)) = settings(command).find(|(known, _)| *known == name) else {
            match redis::meaning(&name, &value).ok_or_else(|| unknown_setting(&name, command))? {
                Meaning::Flag(name, value) => self.set(name.to_owned(), value, origin, command)?,
                Meaning::Ignored => self.ignored.push((name, value)),
                Meaning::Refused(why) => return Err(redis::refusal(&name, why)),
            }
            return Ok(());
        };
        let earlier = self
            .lines
            .extract_if(.., |line| line.name == name)
            .last()
            .filter(|_| redis::CUMULATIVE.contains(&name.as_str()));
        let value = save::accumulate(earlier.as_ref().map(|line| line.value.as_str()), &value);
        if !(value.is_empty() && redis::UNSET_IF_EMPTY.contains(&name.as_str())) {
            check(flag, &name, &value)?;
            self.lines.push(Line { name, value, origin });
        }
        Ok(())
    }

    /// Returns the file without these settings.
    #[must_use]
    pub(crate) fn without(mut self, names: &[String]) -> Self {
        self.lines.retain(|line| !names.contains(&line.name));
        self
    }

    /// Returns the file's Redis settings that have no effect, with their values.
    #[must_use]
    pub(crate) fn ignored(&self) -> &[(String, String)] {
        &self.ignored
    }

    /// Returns the file's `user` lines, without that word.
    #[must_use]
    pub(crate) fn user_lines(&self) -> &[(String, Origin)] {
        &self.user_lines
    }

    /// Returns the file's settings as flags, omitting defaults and those set on the command line or in the environment.
    #[must_use]
    pub(crate) fn as_flags(&self, command: &Command, explicit: &ArgMatches) -> Vec<String> {
        let applies = |line: &&Line| {
            let flag = settings(command).find(|(name, _)| *name == line.name).map(|(_, flag)| flag);
            flag.is_some_and(|flag| {
                let is_default =
                    flag.get_default_values().iter().any(|value| value.to_str() == Some(line.value.as_str()));
                !is_default && !is_explicit(explicit.value_source(flag.get_id().as_str()))
            })
        };
        self.lines.iter().filter(applies).map(|line| format!("--{}={}", line.name, line.value)).collect()
    }
}

/// The names, values and line numbers of a file's settings, or the line of a mistake with its description.
type Settings = Result<Vec<(String, String, usize)>, (usize, String)>;

/// Returns whether a file is TOML, by its name or else by its first setting.
fn is_toml(path: &Path, text: &[u8]) -> bool {
    let first = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).find(|it| !it.is_empty() && it[0] != b'#');
    let is_assignment = |line: &[u8]| {
        let name_end = line.iter().position(|byte| byte.is_ascii_whitespace() || *byte == b'=');
        line[0] == b'[' || name_end.is_some_and(|end| line[end..].trim_ascii_start().starts_with(b"="))
    };
    path.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("toml")) || first.is_some_and(is_assignment)
}

fn toml_settings(text: &str) -> Settings {
    let line_of = |at: usize| text.get(..at).unwrap_or_default().matches('\n').count() + 1;
    let table = DeTable::parse(text).map_err(|error| {
        (line_of(error.span().map_or(0, |span| span.start)), format!("invalid TOML: {}", error.message()))
    })?;
    let mut settings = Vec::new();
    for (name, value) in table.get_ref() {
        let line = line_of(name.span().start);
        let name = name.get_ref().as_ref();
        let value = match value.get_ref() {
            DeValue::String(text) => text.clone().into_owned(),
            DeValue::Integer(number) => to_decimal(number).map_err(|why| (line, format!("{name}: {why}")))?,
            DeValue::Boolean(yes) => yes.to_string(),
            DeValue::Array(items) if LISTS.contains(&name) => {
                let items: Option<Vec<&str>> = items.iter().map(|item| item.get_ref().as_str()).collect();
                items.ok_or((line, format!("{name} takes a string or an array of strings")))?.join(",")
            }
            DeValue::Table(_) => return Err((line, format!("there is no setting {name} that is a table"))),
            _ => return Err((line, format!("{name} takes a string, an integer or a boolean"))),
        };
        settings.push((name.to_owned(), value, line));
    }
    Ok(settings)
}

/// Reads the format of `redis.conf`.
fn redis_settings(text: &[u8]) -> Settings {
    let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).zip(1..);
    let setting = |(text, line): (&[u8], usize)| match redis::split_words(text).as_deref() {
        Ok([name, values @ ..]) if !values.is_empty() => Ok((name.to_ascii_lowercase(), values.join(" "), line)),
        Ok(_) => Err((line, "a setting needs a name and a value".to_owned())),
        Err(why) => Err((line, (*why).to_owned())),
    };
    lines.filter(|(text, _)| !text.is_empty() && text[0] != b'#').map(setting).collect()
}

fn is_explicit(source: Option<ValueSource>) -> bool {
    matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable))
}

/// Formats a TOML integer of any radix as a decimal.
fn to_decimal(number: &DeInteger<'_>) -> Result<String, String> {
    let value = i64::from_str_radix(number.as_str(), number.radix());
    value.map(|value| value.to_string()).map_err(|_| format!("{number} is too large"))
}

fn unknown_setting(name: &str, command: &Command) -> String {
    if let Some(no_setting) = COMMAND_LINE_ONLY.iter().find(|known| **known == name) {
        return format!("{no_setting} is a command-line flag and cannot be set in the file");
    }
    let similarity = |known: &str| strsim::jaro_winkler(known, name);
    let mut known: Vec<&str> = settings(command).map(|(known, _)| known).collect();
    cold::sort_by(&mut known, &|a, b| similarity(b).total_cmp(&similarity(a)));
    let nearest: Vec<&str> =
        known.into_iter().take(MAX_SUGGESTIONS).filter(|known| similarity(known) > MIN_SIMILARITY).collect();
    let hint = match nearest.as_slice() {
        [] => "`dotted serve --print-config` lists all settings".to_owned(),
        nearest => format!("perhaps {}", nearest.join(", or ")),
    };
    format!("there is no setting {name}: {hint}")
}

/// Returns the effective settings in the order of the flags. `explicit` has the matches of the command line and
/// environment, without the file.
#[must_use]
pub(crate) fn in_force(command: &Command, matches: &ArgMatches, explicit: &ArgMatches, file: &File) -> Vec<InForce> {
    let shown = settings(command).map(|(name, flag)| {
        let id = flag.get_id().as_str();
        let value =
            matches.get_raw(id).map(|values| values.map(|it| it.to_string_lossy()).collect::<Vec<_>>().join(","));
        // Normalize spellings such as 1 and no to true and false.
        let switch = matches.try_get_one::<bool>(id).ok().flatten().map(bool::to_string);
        let origin = match (explicit.value_source(id), file.lines.iter().find(|line| line.name == name)) {
            (Some(ValueSource::CommandLine), _) => Origin::Flag(format!("--{name}")),
            (Some(ValueSource::EnvVariable), _) => Origin::Environment(env_name(name)),
            (_, Some(line)) => line.origin.clone(),
            _ => Origin::Default,
        };
        InForce { name: name.to_owned(), value: switch.or(value), origin, is_secret: flag.is_hide_env_values_set() }
    });
    shown.collect()
}

/// Formats the settings as a configuration file, with the source of each in a comment.
#[must_use]
pub(crate) fn show(settings: &[InForce]) -> String {
    let mut rows = Vec::new();
    for InForce { name, value, origin, is_secret } in settings {
        rows.push((
            match value {
                Some(_) if *is_secret => format!("# {name} is set, and not shown"),
                Some(value) => format!("{name} = {}", to_toml(value)),
                None => format!("# {name} is not set"),
            },
            if value.is_some() { format!("# {origin}") } else { String::new() },
        ));
    }
    let width = rows.iter().map(|(setting, _)| setting.chars().count()).max().unwrap_or(0);
    let mut text = String::new();
    for (setting, origin) in rows {
        // Writing into a string does not fail.
        let _ = writeln!(text, "{}", format!("{setting:<width$}  {origin}").trim_end());
    }
    text
}

/// Formats a value as TOML: integers and booleans bare, anything else as a string.
fn to_toml(value: &str) -> String {
    let is_number = value.parse::<i64>().is_ok_and(|number| number.to_string() == value);
    if is_number || value == "true" || value == "false" {
        return value.to_owned();
    }
    let mut text = String::from("\"");
    for letter in value.chars() {
        match letter {
            '"' | '\\' => text.extend(['\\', letter]),
            // Writing into a string does not fail.
            control if control.is_control() => drop(write!(text, "\\u{:04X}", control as u32)),
            other => text.push(other),
        }
    }
    text.push('"');
    text
}

#[cfg(test)]
mod tests {
    use super::to_toml;

    #[test]
    fn printed_values_round_trip_through_toml() {
        for value in
            ["", "a", "7", "-7", "007", "true", "yes", "a\"b\\c", "line\nbreak \u{7f}", "127.0.0.1:6379", "1e5"]
        {
            let text = format!("x = {}", to_toml(value));
            let table = toml::de::DeTable::parse(&text).unwrap();
            let read = match table.get_ref()["x"].get_ref() {
                toml::de::DeValue::String(text) => text.clone().into_owned(),
                toml::de::DeValue::Integer(number) => number.to_string(),
                toml::de::DeValue::Boolean(yes) => yes.to_string(),
                other => panic!("{other:?}"),
            };
            assert_eq!(read, value);
        }
    }
}
