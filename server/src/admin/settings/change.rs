//! The settings that can change while the node runs: their values as text, and a checked change of one.

use std::sync::atomic::Ordering;

use clap::ValueEnum as _;
use replica::Locality;

use crate::backup;
use crate::base::config::notify_flags::{Flags, NOTIFY};
use crate::base::config::redis::{Meaning, meaning, refusal};
use crate::base::config::units::boolean;
use crate::base::config::{AppendFsync, EvictionPolicy, OutputLimits, SavePoints, Setting, output_limits, save, zones};
use crate::base::os::logging;
use crate::pipeline::Host;

pub(crate) const POLICY: &str = "maxmemory-policy";
pub(crate) const LOCALITY: &str = "locality";
pub(crate) const LOG_LEVEL: &str = "log-level";
/// Redis' name for it.
pub(crate) const REDIS_LOG_LEVEL: &str = "loglevel";

/// Refuses a quorum of more nodes than a key has owners.
pub(crate) fn check_quorum(nodes: u64, replicas: u8) -> Result<(), String> {
    if nodes > replicas.into() {
        return Err(format!(
            "a quorum of {nodes} can never be met by keys that have {replicas} owners (DOT.LAYOUT STAGE REPLICAS)"
        ));
    }
    Ok(())
}

/// A new value for a setting.
pub(crate) enum Change<'n> {
    Number(&'n Setting, u64),
    Notifications(Flags),
    Policy(EvictionPolicy),
    Locality(Locality),
    LogLevel(String),
    Schedule(SavePoints),
    OutputLimits(OutputLimits),
    FileName(String),
    RdbTarget(Option<save::RdbTarget>),
    /// A setting of Redis that has no effect here.
    Ignored(String, String),
}

impl<'n> Change<'n> {
    /// Returns `None` if there is no such setting, and the reason if it cannot take this value.
    pub(crate) fn of(name: &str, value: &str, node: &'n Host) -> Option<Result<Self, String>> {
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
            output_limits::NAME => {
                value.parse().map(|it: OutputLimits| Self::OutputLimits(it.or(node.clients.output_limits())))
            }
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
            LOG_LEVEL | REDIS_LOG_LEVEL if logging::level().is_none() => {
                Err(refusal(name, "the application that embeds this node has its own logger"))
            }
            LOG_LEVEL | REDIS_LOG_LEVEL => match meaning(REDIS_LOG_LEVEL, value)? {
                Meaning::Flag(_, level) => logging::check_level(&level).map(Self::LogLevel),
                _ => fixed(),
            },
            "requirepass" => Err(refusal(name, "use ACL SETUSER default resetpass >PASSWORD, which changes all nodes")),
            _ if node.options.in_force.iter().any(|setting| setting.name == name) => fixed(),
            _ => match meaning(name, value)? {
                Meaning::Ignored if name != "tls-auth-clients" => ignored(true, ""),
                Meaning::Refused(why) => ignored(false, why),
                _ => fixed(),
            },
        })
    }

    /// Refuses a value that does not fit the cluster as it is now.
    pub(crate) fn checked(self, node: &Host) -> Result<Self, String> {
        if let Self::Number(setting, nodes) = &self
            && matches!(setting.name, "read-quorum" | "write-quorum")
        {
            check_quorum(*nodes, node.view().members.replicas())?;
        }
        Ok(self)
    }

    /// Returns the setting's name and the value, as [`Host::changeable_settings`] would have them.
    pub(crate) fn describe(&self) -> (&str, String) {
        match self {
            Self::Number(setting, value) => (setting.name, setting.format(*value)),
            Self::Notifications(flags) => (NOTIFY, flags.to_string()),
            Self::Policy(policy) => (POLICY, policy.name()),
            Self::Locality(locality) => (LOCALITY, zones::name_of(*locality).to_owned()),
            Self::LogLevel(level) => (LOG_LEVEL, level.clone()),
            Self::OutputLimits(limits) => (output_limits::NAME, limits.to_string()),
            Self::Schedule(points) => ("save", points.to_string()),
            Self::FileName(name) => ("dbfilename", name.clone()),
            Self::RdbTarget(target) => ("rdb-target", target.map(|target| target.to_string()).unwrap_or_default()),
            Self::Ignored(name, value) => (name, value.clone()),
        }
    }

    pub(crate) fn apply(self, node: &Host) {
        match self {
            Self::Number(setting, value) => setting.set(value),
            // They follow the cluster metadata.
            Self::Notifications(_) => {}
            Self::Policy(policy) => node.config.set_eviction(policy),
            Self::Locality(locality) => node.config.set_locality(locality),
            Self::LogLevel(level) => logging::set_level(&level),
            Self::OutputLimits(limits) => node.clients.set_output_limits(limits),
            Self::Schedule(points) => backup::state(node).snapshots.send_modify(|state| state.schedule = points),
            Self::FileName(name) => backup::state(node).snapshots.send_modify(|state| state.file_name = name),
            Self::RdbTarget(target) => backup::state(node).snapshots.send_modify(|state| state.target = target),
            Self::Ignored(name, value) => node.config.ignore([(name, value)]),
        }
    }
}

/// Returns the name and the current value of each setting that can change.
pub(crate) fn changeable_settings(node: &Host) -> Vec<(&'static str, String)> {
    let snapshots = backup::state(node).snapshots.borrow().clone();
    let mut values = vec![
        (LOCALITY, zones::name_of(node.config.locality()).to_owned()),
        (POLICY, node.config.eviction().name()),
        (NOTIFY, node.notifications.flags().to_string()),
        (output_limits::NAME, node.clients.output_limits().to_string()),
        ("dbfilename", snapshots.file_name),
        ("rdb-target", snapshots.target.map(|target| target.to_string()).unwrap_or_default()),
        ("save", snapshots.schedule.to_string()),
    ];
    values.extend(logging::level().map(|level| (LOG_LEVEL, level)));
    values.extend(node.config.all().map(|setting| (setting.name, setting.to_string())));
    values
}

/// Describes a setting or a bucket whose quorum is larger than this number of replicas.
pub(crate) fn impossible_quorum(node: &Host, replicas: u8) -> Option<String> {
    for setting in [&node.config.read_quorum, &node.config.write_quorum] {
        if let Err(why) = check_quorum(setting.get(), replicas) {
            return Some(format!("{}: {why}", setting.name));
        }
    }
    for bucket in node.buckets.all().iter() {
        if let Err(why) = check_quorum(bucket.quorums.largest().into(), replicas) {
            return Some(format!("the bucket \"{}\": {why}", bucket.prefix.escape_ascii()));
        }
    }
    None
}

/// Updates what keeps a copy of a setting, or sleeps until one changes.
pub(crate) fn follow_settings(node: &Host) {
    node.resize_access_table();
    node.memory.is_eviction_stuck.store(false, Ordering::Relaxed);
    node.memory.eviction_needed.notify_one();
    node.disk.delays.set_threshold_ms(node.config.latency_monitor_threshold.get());
}
