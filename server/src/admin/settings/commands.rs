//! `CONFIG`: reads and changes this node's settings.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::admin::settings::change::{Change, REDIS_LOG_LEVEL, changeable_settings};
use crate::admin::settings::set_own_settings;
use crate::base::config::storage::Durability;
use crate::base::glob;
use crate::base::os::logging;
use crate::base::resp::Reply;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::{Command, NO_KEYS, on_connection, subcommands};
use crate::pipeline::step::Step;
use crate::pipeline::{Host, audit};

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "CONFIG",
    -2,
    &["admin", "noscript"],
    NO_KEYS,
    "server",
    "Reads and changes this node's settings.",
    config,
)
.subcommands(subcommands::CONFIG)];

fn config(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let reply = match arguments.keyword(1).as_str() {
        "GET" => {
            let settings = matching_settings(arguments, node).into_iter();
            Reply::map(settings.map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))))
        }
        "SET" if arguments.len().is_multiple_of(2) => {
            config_set(arguments, session, node).unwrap_or_else(|refused| refused)
        }
        "SET" => subcommands::wrong_arity(arguments),
        "RESETSTAT" => {
            node.stats.reset();
            Reply::ok()
        }
        // `REWRITE` always fails: changed settings do not outlive the process.
        "REWRITE" if node.options.config.is_none() => Reply::error("ERR The server is running without a config file"),
        "REWRITE" => Reply::error("ERR the server never rewrites its configuration file: edit it by hand"),
        _ => subcommands::unknown(arguments),
    };
    reply.into()
}

/// Returns the settings that match the patterns of a `GET`, with their values.
pub(super) fn matching_settings(arguments: &Arguments<'_>, node: &Host) -> Vec<(String, String)> {
    let yes = |yes: bool| if yes { "yes" } else { "no" }.to_owned();
    let fsync = match node.options.durability {
        Durability::Always => "always",
        Durability::Interval => "everysec",
        Durability::None => "no",
    };
    let mut values = vec![
        ("appendfsync", fsync.to_owned()),
        ("appendonly", yes(!node.options.is_in_memory())),
        ("bind", node.options.listen.ip().to_string()),
        ("cluster-enabled", yes(node.config.announce_cluster.get() > 0)),
        ("databases", replica::Namespace::COUNT.to_string()),
        ("dir", directory(node)),
        ("durability", node.options.durability_name().to_owned()),
        ("port", node.options.listen.port().to_string()),
        ("zone", node.view().zone(node.id).to_owned()),
    ];
    values.extend(changeable_settings(node));
    values.extend(logging::level().map(|level| (REDIS_LOG_LEVEL, redis_log_level(&level).to_owned())));
    // Add the startup options that cannot be changed, and the settings without effect.
    let fixed = node.options.in_force.iter().filter(|setting| !setting.is_secret);
    let ignored = node.config.ignored();
    values.extend(fixed.map(|setting| (&*setting.name, setting.value.clone().unwrap_or_default())));
    values.extend(ignored.iter().map(|(name, value)| (name.as_str(), value.clone())));
    let mut seen = BTreeSet::new();
    values.retain(|(name, _)| seen.insert(*name));
    let wanted =
        |name: &str| arguments.skip(2).any(|pattern| glob::matches(&pattern.to_ascii_lowercase(), name.as_bytes()));
    values.retain(|(name, _)| wanted(name));
    values.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn redis_log_level(level: &str) -> &str {
    match level {
        "error" => "nothing",
        "warn" => "warning",
        "info" => "notice",
        other => other,
    }
}

/// Returns the absolute path of the data directory, or an empty string for an in-memory node.
pub(crate) fn directory(node: &Host) -> String {
    let path = std::path::absolute(&node.options.data).unwrap_or_else(|_| node.options.data.clone());
    if node.options.is_in_memory() { String::new() } else { path.display().to_string() }
}

/// Checks the names and values of a `SET`.
pub(super) fn parse_changes<'n>(arguments: &Arguments<'_>, node: &'n Host) -> Result<Vec<Change<'n>>, Reply> {
    let mut changes = Vec::new();
    for at in (2..arguments.len()).step_by(2) {
        let name = arguments.text(at).to_ascii_lowercase();
        let change = Change::of(&name, &arguments.text(at + 1), node);
        changes.push(match change.map(|change| change?.checked(node)) {
            Some(Ok(change)) => change,
            Some(Err(why)) => {
                return Err(Reply::error(format!(
                    "ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"
                )));
            }
            None => {
                return Err(Reply::error(format!(
                    "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
                )));
            }
        });
    }
    Ok(changes)
}

/// Applies all of the given settings, or none.
fn config_set(arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Result<Reply, Reply> {
    let changes = parse_changes(arguments, node)?;
    set_own_settings(node, changes);
    audit::record(arguments, session);
    Ok(Reply::ok())
}
