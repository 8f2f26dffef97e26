//! The registry, which finds a command by its name. `serve` fills it with the commands of all rooms.

use std::collections::HashMap;
use std::sync::OnceLock;

use crate::base::resp::Reply;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::options;
use crate::pipeline::spec::{Command, subcommands};

/// A fixed hash seed is safe here: clients cannot insert names.
type Table = HashMap<Name, &'static Command, foldhash::fast::FixedState>;

/// A name of up to 23 bytes in upper case, after a byte 1, as the high and low part of a big-endian number.
type Name = (u128, u64);

/// Packs a name. Returns `None` if it is longer than any command's.
#[inline]
fn name_of(name: &[u8]) -> Option<Name> {
    if name.len() < 8 {
        return Some((0, name.iter().fold(1, |low, byte| low << 8 | u64::from(byte.to_ascii_uppercase()))));
    }
    let (high, low) = name.split_last_chunk::<8>().filter(|(high, _)| high.len() < 16)?;
    let high = high.iter().fold(1, |high, byte| high << 8 | u128::from(byte.to_ascii_uppercase()));
    Some((high, u64::from_be_bytes(low.map(|byte| byte.to_ascii_uppercase()))))
}

struct Registry {
    commands: Vec<&'static Command>,
    by_name: Table,
}

static REGISTRY: OnceLock<Registry> = OnceLock::new();

/// Fills the registry. Only the first call has an effect.
pub(crate) fn fill(commands: Vec<&'static Command>) {
    let mut next = 0;
    let numbered = |command: &Command| -> &'static Command {
        let number = next;
        next += 1 + command.subcommands.len() as u16;
        Box::leak(Box::new(Command { stats_index: number, ..*command }))
    };
    let commands: Vec<_> = commands.into_iter().map(numbered).collect();
    let by_name: Table = commands.iter().filter_map(|it| Some((name_of(it.name.as_bytes())?, *it))).collect();
    assert_eq!(by_name.len(), commands.len(), "command names are distinct, and short enough to pack");
    REGISTRY.get_or_init(|| Registry { commands, by_name });
}

fn registry() -> &'static Registry {
    #[cfg(test)]
    crate::serve::table::install();
    REGISTRY.get().expect("every public entry point installs the commands")
}

/// All commands, in the order of the table.
pub(crate) fn all() -> impl Iterator<Item = &'static Command> {
    registry().commands.iter().copied()
}

/// Finds a command by name, ignoring case.
pub(crate) fn find(name: &[u8]) -> Option<&'static Command> {
    registry().by_name.get(&name_of(name)?).copied()
}

/// Finds the command that a `DOT.WITH` wraps.
pub(crate) fn inner_of(arguments: &Arguments<'_>) -> Option<&'static Command> {
    find(options::inner(arguments)?.get(0))
}

/// Finds the command, and checks its subcommand and number of arguments.
pub(crate) fn resolve(arguments: &Arguments<'_>) -> Result<&'static Command, Reply> {
    let command = find(arguments.get(0)).ok_or_else(|| unknown(arguments))?;
    if !command.accepts_count(arguments.len()) {
        return Err(Reply::wrong_number_of_arguments(&command.name.to_ascii_lowercase()));
    }
    // `DOT.*` commands reply with their own usage text.
    if !command.subcommands.is_empty() && !command.name.starts_with("DOT.") {
        subcommands::check(command, arguments)?;
    }
    Ok(command)
}

#[cold]
fn unknown(arguments: &Arguments<'_>) -> Reply {
    if arguments.is(0, "SYNC") || arguments.is(0, "PSYNC") {
        return Reply::error(format!(
            "ERR unknown command '{}': nodes do not replicate as Redis does. In place of redis-cli --rdb, use dotted backup dump.rdb",
            arguments.text(0)
        ));
    }
    let shown = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(128)]).into_owned();
    let rest: String = arguments.skip(1).take(20).map(|argument| format!("'{}' ", shown(argument))).collect();
    Reply::error(format!("ERR unknown command '{}', with args beginning with: {}", shown(arguments.get(0)), rest))
}
