//! `COMMAND`: describes the commands to clients.

use std::sync::Arc;

use crate::base::budget::Budget;
use crate::base::glob;
use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::categories::{self, find_qualified};
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::{all, find};
use crate::pipeline::spec::subcommands::{self, Subcommand};
use crate::pipeline::spec::{ALL, ANYWHERE, Command, IN_TURN, KeySpec, NO_KEYS, key_specs, on_connection, syntax};
use crate::pipeline::step::Step;

pub(crate) static COMMANDS: &[Command] =
    &[on_connection("COMMAND", -1, &["loading", "stale"], NO_KEYS, "server", "Describes the commands.", command)
        .with(Flags::DESCRIBES_NODE)
        .categories(&["connection", "slow"])
        .subcommands(subcommands::COMMAND)];

fn command(arguments: &Arguments<'_>, _: &mut Session, node: &Arc<Host>) -> Step {
    let named = || arguments.skip(2).map(find_qualified);
    let sub = arguments.text(1).to_ascii_uppercase();
    let reply = match sub.as_str() {
        "" => Reply::Array(visible().map(|command| entry(command, None)).collect()),
        "COUNT" => Reply::count(visible().count()),
        "LIST" => list_names(arguments).map_or_else(|refused| refused, Reply::array),
        "INFO" if arguments.len() == 2 => Reply::Array(visible().map(|command| entry(command, None)).collect()),
        "INFO" => {
            let known = |(command, sub): (&Command, _)| entry(command, sub);
            let entries = named().map(|named| named.map_or(Reply::Null, known));
            Budget::of(node).collect(entries, Reply::size_bytes).map_or_else(|refused| refused, Reply::Array)
        }
        "DOCS" if arguments.len() == 2 => Reply::Map(visible().map(|command| documentation(command, None)).collect()),
        "DOCS" => {
            let entries = named().flatten().map(|(command, sub)| documentation(command, sub));
            Budget::of(node).collect(entries, |(_, docs)| docs.size_bytes()).map_or_else(|refused| refused, Reply::Map)
        }
        "GETKEYS" | "GETKEYSANDFLAGS" => keys_of(&arguments.after(2), sub != "GETKEYS"),
        _ => subcommands::unknown(arguments),
    };
    reply.into()
}

/// `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]`
fn list_names(arguments: &Arguments<'_>) -> Result<Vec<String>, Reply> {
    let is_wanted: Box<dyn Fn(&Command) -> bool> = match arguments.len() {
        2 => Box::new(|_| true),
        5 if arguments.is(2, "FILTERBY") => {
            let by = arguments.keyword(3);
            let value = arguments.text(4).to_ascii_lowercase();
            match by.as_str() {
                // There are no modules.
                "MODULE" => Box::new(|_| false),
                "ACLCAT" => Box::new(move |command| {
                    categories::listed(command, None).into_iter().any(|of| of.trim_start_matches('@') == value)
                }),
                "PATTERN" => Box::new(move |command| {
                    glob::matches(value.as_bytes(), command.name.to_ascii_lowercase().as_bytes())
                }),
                _ => return Err(Reply::syntax_error()),
            }
        }
        _ => return Err(Reply::syntax_error()),
    };
    Ok(visible().filter(|command| is_wanted(command)).map(|command| command.name.to_ascii_lowercase()).collect())
}

/// Iterates over the commands that are not internal.
fn visible() -> impl Iterator<Item = &'static Command> {
    all().filter(|command| !command.has(Flags::HIDDEN))
}

/// Internal flags, which `COMMAND` does not report.
const INTERNAL_FLAGS: &[&str] = &["pubsub-mode", "no-queue", "no-auth", "hidden", IN_TURN, ANYWHERE, ALL];

/// The flag that tells clients to find the keys with `COMMAND GETKEYS`.
const MOVABLE: &str = "movablekeys";

/// `command` or `command|subcommand`.
pub(crate) fn name_of(command: &Command, sub: Option<&Subcommand>) -> String {
    let suffix = sub.map_or_else(String::new, |sub| format!("|{}", sub.name));
    format!("{}{suffix}", command.name).to_ascii_lowercase()
}

fn entry(command: &Command, sub: Option<&Subcommand>) -> Reply {
    let own = (command.arity, command.flags, command.keys);
    let (arity, flags, keys) = sub.map_or(own, |sub| (sub.arity, sub.flags, sub.keys));
    let (first, last, step) = keys.fixed();
    // Without this flag, cluster clients look for the first key at a fixed position.
    let movable = (sub.is_none() && !flags.contains(&MOVABLE) && command.has_movable_keys()).then_some(&MOVABLE);
    let flags = flags.iter().filter(|flag| !INTERNAL_FLAGS.contains(flag)).chain(movable);
    let children = if sub.is_none() { command.subcommands } else { &[] };
    let categories = categories::listed(command, sub).into_iter().map(|name| Reply::Simple(name.into()));
    Reply::Array(vec![
        Reply::bulk(name_of(command, sub)),
        Reply::Integer(arity),
        Reply::Set(flags.map(|flag| Reply::status(flag)).collect()),
        Reply::Integer(first),
        Reply::Integer(last),
        Reply::Integer(step),
        Reply::Set(categories.collect()),
        Reply::Array(Vec::new()),
        key_specs::describe(command, sub),
        Reply::Array(children.iter().map(|sub| entry(command, Some(sub))).collect()),
    ])
}

fn documentation(command: &Command, sub: Option<&Subcommand>) -> (Reply, Reply) {
    let (summary, syntax) = sub.map_or((command.summary, command.syntax), |sub| (sub.summary, sub.syntax));
    let pairs = [("summary", summary), ("since", "0.1.0"), ("group", command.group)];
    let mut pairs = Vec::from(pairs.map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))));
    // redis-cli 8 prints "(null)" for a command without this field, so an empty one is sent too.
    let arguments = syntax::parse(syntax).iter().map(syntax::Argument::to_reply).collect();
    pairs.push((Reply::bulk("arguments"), Reply::Array(arguments)));
    if sub.is_none() && !command.subcommands.is_empty() {
        let children = command.subcommands.iter().map(|sub| documentation(command, Some(sub)));
        pairs.push((Reply::copied(b"subcommands"), Reply::Map(children.collect())));
    }
    (Reply::bulk(name_of(command, sub)), Reply::Map(pairs))
}

fn keys_of(arguments: &Arguments<'_>, with_flags: bool) -> Reply {
    let Some(command) = find(arguments.get(0)) else {
        return Reply::error("ERR Invalid command specified");
    };
    if !command.accepts_count(arguments.len()) {
        return Reply::error("ERR Invalid number of arguments specified for command");
    }
    match command.keys_in(arguments) {
        Ok(keys) if keys.is_empty() && command.keys != KeySpec::Scripted => {
            Reply::error("ERR The command has no key arguments")
        }
        Ok(keys) if with_flags => {
            let flagged =
                |(at, key)| Reply::Array(vec![Reply::copied(key), key_specs::flags_at(command, arguments, at)]);
            Reply::Array(keys.into_iter().enumerate().map(flagged).collect())
        }
        Ok(keys) => Reply::Array(keys.into_iter().map(Reply::copied).collect()),
        Err(refused) => refused,
    }
}
