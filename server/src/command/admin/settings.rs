//! `CONFIG`: reads and changes this node's settings.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use clap::ValueEnum as _;
use replica::Locality;

use crate::command::spec::{Command, NO_KEYS, on_connection, subcommands};
use crate::config::notify_flags::Flags;
use crate::config::redis::{Meaning, meaning, refusal};
use crate::config::units::boolean;
use crate::config::{AppendFsync, EvictionPolicy, SavePoints, Setting, save, zones};
use crate::glob;
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::flow::Step;
use crate::request::session::Session;
use crate::resp::Reply;
use crate::storage::disk::Durability;

/// The settings that can change and are not numbers.
const NOTIFY: &str = "notify-keyspace-events";
const POLICY: &str = "maxmemory-policy";
const LOCALITY: &str = "locality";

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

pub(crate) fn durability(node: &Node) -> &'static str {
    match (node.options.is_in_memory(), node.options.durability) {
        (true, _) => "in-memory",
        (false, Durability::Always) => "always",
        (false, Durability::Interval) => "interval",
        (false, Durability::None) => "none",
    }
}

fn config(arguments: &Arguments<'_>, _: &mut Session, node: &Arc<Node>) -> Step {
    let reply = match arguments.keyword(1).as_str() {
        "GET" => config_get(arguments, node),
        "SET" if arguments.len().is_multiple_of(2) => config_set(arguments, node),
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

fn config_get(arguments: &Arguments<'_>, node: &Node) -> Reply {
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
        ("durability", durability(node).to_owned()),
        (LOCALITY, zones::name_of(node.config.locality()).to_owned()),
        (POLICY, node.config.eviction().name()),
        (NOTIFY, node.notifications.flags().to_string()),
        ("port", node.options.listen.port().to_string()),
        ("dbfilename", node.snapshots.borrow().file_name.clone()),
        ("rdb-target", node.snapshots.borrow().target.map(|target| target.to_string()).unwrap_or_default()),
        ("save", node.snapshots.borrow().schedule.to_string()),
        ("zone", node.view().zone(node.id).to_owned()),
    ];
    values.extend(node.config.all().map(|setting| (setting.name, setting.to_string())));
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
    Reply::map(values.into_iter().map(|(name, value)| (Reply::copied(name.as_bytes()), Reply::bulk(value))))
}

/// Returns the absolute path of the data directory, or an empty string for an in-memory node.
pub(crate) fn directory(node: &Node) -> String {
    let path = std::path::absolute(&node.options.data).unwrap_or_else(|_| node.options.data.clone());
    if node.options.is_in_memory() { String::new() } else { path.display().to_string() }
}

/// A checked part of `CONFIG SET`.
enum Change<'n> {
    Number(&'n Setting, u64),
    Notifications(Flags),
    Policy(EvictionPolicy),
    Locality(Locality),
    Schedule(SavePoints),
    FileName(String),
    RdbTarget(Option<save::RdbTarget>),
    Ignored(String, String),
}

impl<'n> Change<'n> {
    /// Returns `None` if there is no such setting, and the reason if it cannot take this value.
    fn of(name: &str, value: &str, node: &'n Node) -> Option<Result<Self, String>> {
        let ignored = |is_met: bool, why: &str| {
            is_met.then(|| Self::Ignored(name.into(), value.into())).ok_or_else(|| refusal(name, why))
        };
        let fixed = || Err("can't set immutable config".to_owned());
        if let Some(setting) = node.config.all().find(|setting| setting.name == name) {
            return Some(setting.parse(value).map(|value| Self::Number(setting, value)));
        }
        Some(match name {
            LOCALITY => zones::locality_named(value)
                .map(Self::Locality)
                .ok_or("argument(s) must be one of the following: cluster, zone".to_owned()),
            NOTIFY => value.parse().map(Self::Notifications),
            POLICY => EvictionPolicy::from_str(value, true).map(Self::Policy).map_err(|_| {
                let names: Vec<String> = EvictionPolicy::value_variants().iter().map(|policy| policy.name()).collect();
                format!("argument(s) must be one of the following: {}", names.join(", "))
            }),
            "save" => {
                value.parse().and_then(|points: SavePoints| match points.is_empty() || !node.options.is_in_memory() {
                    true => Ok(Self::Schedule(points)),
                    false => Err(refusal(name, "this node was started without a data directory")),
                })
            }
            // A client must not be able to name another file of the data directory.
            "dbfilename" if !value.ends_with(".rdb") => Err(refusal(name, "the name must end in .rdb")),
            "dbfilename" => save::file_name(value).map(Self::FileName),
            "rdb-target" => (!value.is_empty()).then(|| value.parse()).transpose().map(Self::RdbTarget),
            "appendonly" => boolean(value).ok_or("argument must be 'yes' or 'no'".to_owned()).and_then(|is_wanted| {
                ignored(!is_wanted || !node.options.is_in_memory(), "this node was started without a data directory")
            }),
            "appendfsync" => AppendFsync::from_str(value, true).and_then(|wanted| {
                ignored(wanted <= AppendFsync::of(node.options.durability), "restart the node with --appendfsync")
            }),
            "requirepass" => Err(refusal(name, "use ACL SETUSER default, or restart the node with --requirepass")),
            _ if node.options.in_force.iter().any(|setting| setting.name == name) => fixed(),
            _ => match meaning(name, value)? {
                Meaning::Ignored if name != "tls-auth-clients" => ignored(true, ""),
                Meaning::Refused(why) => ignored(false, why),
                _ => fixed(),
            },
        })
    }
}

/// Applies all of the given settings, or none.
fn config_set(arguments: &Arguments<'_>, node: &Arc<Node>) -> Reply {
    let mut changes = Vec::new();
    for at in (2..arguments.len()).step_by(2) {
        let name = arguments.text(at).to_ascii_lowercase();
        changes.push(match Change::of(&name, &arguments.text(at + 1), node) {
            Some(Ok(change)) => change,
            Some(Err(why)) => {
                return Reply::error(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"));
            }
            None => {
                return Reply::error(format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'"));
            }
        });
    }
    for change in changes {
        match change {
            Change::Number(setting, value) => setting.set(value),
            Change::Notifications(flags) => node.choose_notifications(flags),
            Change::Schedule(points) => node.snapshots.send_modify(|state| state.schedule = points),
            Change::FileName(name) => node.snapshots.send_modify(|state| state.file_name = name),
            Change::RdbTarget(target) => node.snapshots.send_modify(|state| state.target = target),
            Change::Policy(policy) => node.config.set_eviction(policy),
            Change::Locality(locality) => node.config.set_locality(locality),
            Change::Ignored(name, value) => node.config.ignore([(name, value)]),
        }
    }
    node.resize_access_table();
    node.memory.is_eviction_stuck.store(false, Ordering::Relaxed);
    node.memory.eviction_needed.notify_one();
    Reply::ok()
}
