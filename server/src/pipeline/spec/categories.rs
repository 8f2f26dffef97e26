//! The ACL categories of commands. They follow from flags and group, unless a row overrides them.

use crate::pipeline::spec::Command;
use crate::pipeline::spec::registry::find;
use crate::pipeline::spec::subcommands::Subcommand;

/// Returns a command's categories. One with subcommands is only `slow`, because theirs apply.
pub(crate) fn categories(command: &Command) -> Vec<&'static str> {
    if let Some(listed) = command.categories {
        return listed.to_vec();
    }
    if !command.subcommands.is_empty() {
        return vec!["slow"];
    }
    derive(of_group(command.group), command.flags)
}

/// Returns a subcommand's categories.
pub(crate) fn categories_of_sub(command: &Command, sub: &Subcommand) -> Vec<&'static str> {
    let group = if command.name == "COMMAND" { Some("connection") } else { of_group(command.group) };
    derive(group, sub.flags)
}

fn of_group(group: &str) -> Option<&'static str> {
    Some(match group {
        "generic" => "keyspace",
        "string" => "string",
        "list" => "list",
        "set" => "set",
        "sorted-set" => "sortedset",
        "hash" => "hash",
        "stream" => "stream",
        "bitmap" => "bitmap",
        "hyperloglog" => "hyperloglog",
        "geo" => "geo",
        "connection" => "connection",
        "transactions" => "transaction",
        "scripting" => "scripting",
        "dot" => "dot",
        "json" => "json",
        _ => return None,
    })
}

fn derive(group: Option<&'static str>, flags: &[&str]) -> Vec<&'static str> {
    let has = |flag: &str| flags.contains(&flag);
    let mut categories: Vec<&str> = group.into_iter().collect();
    for (flag, implied) in [
        ("readonly", &["read"][..]),
        ("write", &["write"]),
        ("admin", &["admin", "dangerous"]),
        ("pubsub", &["pubsub"]),
        ("blocking", &["blocking"]),
    ] {
        categories.extend(implied.iter().filter(|_| has(flag)));
    }
    categories.push(if has("fast") { "fast" } else { "slow" });
    categories
}

/// The categories of `command` or `command|subcommand`, in the order of ACL CAT, for COMMAND INFO.
pub(crate) fn listed(command: &Command, sub: Option<&Subcommand>) -> Vec<String> {
    let of = sub.map_or_else(|| categories(command), |sub| categories_of_sub(command, sub));
    crate::access::CATEGORIES.iter().filter(|name| of.contains(name)).map(|name| format!("@{name}")).collect()
}

/// Finds `command` or `command|subcommand`.
pub(crate) fn find_qualified(name: &[u8]) -> Option<(&'static Command, Option<&'static Subcommand>)> {
    let Some(at) = name.iter().position(|byte| *byte == b'|') else { return Some((find(name)?, None)) };
    let command = find(&name[..at])?;
    let sub = command.subcommands.iter().find(|sub| sub.name.as_bytes().eq_ignore_ascii_case(&name[at + 1..]))?;
    Some((command, Some(sub)))
}
