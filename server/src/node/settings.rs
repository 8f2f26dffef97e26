//! The sources of a node's settings. The first of these that has a value wins:
//!
//! 1. `CONFIG SET` at this node, until it restarts or the cluster's value changes.
//! 2. `DOT.CONFIG SET`, which is kept in the cluster metadata. Of two concurrent values, the later wins.
//! 3. The node's flags, environment and file.

pub(crate) mod change;
mod differences;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use replica::{Decisions, Undecided};
use serde::{Deserialize, Serialize};

use crate::config::sources::Origin;
use crate::node::settings::change::{Change, NOTIFY};
use crate::node::{Node, notify};

/// The prefix of a setting's name in the cluster metadata.
const PREFIX: &str = "setting:";

/// The value of a setting in the cluster metadata. The time comes first, so that the greatest is the latest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct ClusterValue {
    set_at_micros: u64,
    /// `None` after `DOT.CONFIG UNSET`.
    text: Option<String>,
}

#[derive(Default)]
struct Layers {
    /// The values with which the node started.
    at_start: BTreeMap<&'static str, String>,
    cluster: BTreeMap<String, ClusterValue>,
    /// The settings that have their values from `CONFIG SET`.
    set_here: BTreeSet<String>,
}

/// The layers of a node's settings. Its lock is taken after that of the cluster.
#[derive(Default)]
pub(crate) struct Settings(Mutex<Layers>);

impl Settings {
    fn lock(&self) -> MutexGuard<'_, Layers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn metadata_name(setting: &str) -> Vec<u8> {
    format!("{PREFIX}{setting}").into_bytes()
}

fn latest_value<'d>(siblings: impl Iterator<Item = &'d [u8]>) -> Option<ClusterValue> {
    siblings.filter_map(|value| postcard::from_bytes(value).ok()).max()
}

/// Returns the value that `DOT.CONFIG SET` has given a setting.
pub(crate) fn cluster_value(decisions: &Decisions, setting: &str) -> Option<String> {
    latest_value(decisions.of(&metadata_name(setting)))?.text
}

fn cluster_values(decisions: &Decisions) -> BTreeMap<String, ClusterValue> {
    let mut values = BTreeMap::new();
    for (name, siblings) in decisions.iter() {
        if let Some(setting) = name.strip_prefix(PREFIX.as_bytes())
            && let Some(value) = latest_value(siblings)
        {
            values.insert(String::from_utf8_lossy(setting).into_owned(), value);
        }
    }
    values
}

impl Node {
    /// Remembers the values of the flags, before any other is applied.
    pub(crate) fn keep_initial_settings(&self) {
        self.settings.lock().at_start = self.changeable_settings().into_iter().collect();
        self.follow_settings();
    }

    /// Executes `CONFIG SET`.
    pub(crate) fn set_own_settings(self: &Arc<Self>, changes: Vec<Change<'_>>) {
        for change in changes {
            if let Change::Notifications(flags) = change {
                self.choose_notifications(flags);
                continue;
            }
            let mut layers = self.settings.lock();
            layers.set_here.insert(change.describe().0.to_owned());
            change.apply(self);
        }
        self.follow_settings();
        self.with_cluster(|cluster, _, out| self.declare_settings(cluster, out));
    }

    /// Sets settings for the whole cluster, or unsets those without a value. On return that is on this node's disk.
    pub(crate) fn set_cluster_settings(self: &Arc<Self>, values: &[(String, Option<String>)]) -> Result<(), Undecided> {
        let set_at_micros = self.clock.now().as_micros() as u64;
        let mut entries = Vec::new();
        for (setting, text) in values {
            let value = ClusterValue { set_at_micros, text: text.clone() };
            entries.push((metadata_name(setting), postcard::to_allocvec(&value).ok()));
            if setting == NOTIFY {
                // `CONFIG SET` of this setting is for all nodes too, and must end in the same way.
                entries.push((notify::CHOSEN.to_vec(), None));
            }
        }
        self.decide_all(|_| Ok(entries))
    }

    /// Applies the cluster's settings that have changed.
    pub(super) fn apply_settings(&self, decisions: &Decisions) {
        let current = cluster_values(decisions);
        let mut layers = self.settings.lock();
        let before = std::mem::replace(&mut layers.cluster, current.clone());
        if before == current {
            return;
        }
        for (name, value) in current.iter().filter(|(name, value)| before.get(*name) != Some(value)) {
            let text = value.text.as_ref().or(layers.at_start.get(name.as_str()));
            // A later release may have other settings.
            let Some(change) = text.and_then(|text| Change::of(name, text, self)) else { continue };
            match change {
                Ok(change) => {
                    if value.text.is_some() {
                        tracing::info!("the cluster sets {name} to {:?}", change.describe().1);
                    }
                    change.apply(self);
                    layers.set_here.remove(name);
                }
                Err(why) => tracing::warn!("this node cannot take the cluster's value of {name}: {why}"),
            }
        }
        drop(layers);
        self.follow_settings();
    }

    /// Returns where the current value of a setting comes from.
    pub(crate) fn source_of_setting(&self, name: &str) -> String {
        if name == NOTIFY && self.cluster(|cluster| cluster.decisions().of(notify::CHOSEN).next().is_some()) {
            return "CONFIG SET".to_owned();
        }
        let layers = self.settings.lock();
        if layers.set_here.contains(name) {
            return "CONFIG SET".to_owned();
        }
        let of_cluster = layers.cluster.get(name).and_then(|value| value.text.as_ref());
        if of_cluster.is_some_and(|text| matches!(Change::of(name, text, self), Some(Ok(_)))) {
            return "cluster".to_owned();
        }
        let given = self.options.in_force.iter().find(|setting| setting.name == name);
        given.map_or(Origin::Default, |setting| setting.origin.clone()).to_string()
    }
}

#[cfg(test)]
mod tests {
    use replica::{Actor, Incarnation, NodeId};
    use uuid::Uuid;

    use super::*;

    #[test]
    fn later_of_two_concurrent_values_wins_and_a_write_that_has_seen_both_replaces_them() {
        let set = |decisions: &mut Decisions, node: u128, set_at_micros, text: Option<&str>| {
            let actor = Actor { node: NodeId(Uuid::from_u128(node)), incarnation: Incarnation(1) };
            let value = postcard::to_allocvec(&ClusterValue { set_at_micros, text: text.map(str::to_owned) }).unwrap();
            decisions.decide(actor, &metadata_name("timeout"), Some(&value)).unwrap();
        };
        let (mut one, mut other) = (Decisions::default(), Decisions::default());
        set(&mut one, 1, 300, Some("1"));
        set(&mut other, 2, 200, Some("2"));
        other.merge(&one);
        assert_eq!(cluster_value(&other, "timeout").as_deref(), Some("1"));
        set(&mut other, 2, 100, Some("3"));
        one.merge(&other);
        assert_eq!(cluster_value(&one, "timeout").as_deref(), Some("3"), "its node's clock is behind");
        set(&mut one, 1, 400, Some("4"));
        set(&mut other, 2, 500, None);
        one.merge(&other);
        assert_eq!(cluster_value(&one, "timeout"), None);
    }
}
