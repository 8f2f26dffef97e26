//! The sources of a node's settings. The first of these that has a value wins:
//!
//! 1. `CONFIG SET` at this node, until it restarts or the cluster's value changes.
//! 2. `DOT.CONFIG SET`, which is kept in the cluster metadata. Of two concurrent values, the later wins.
//! 3. The node's flags, environment and file.

pub(crate) mod change;
pub(crate) mod cluster_commands;
pub(crate) mod commands;
pub(crate) mod differences;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use replica::{Decisions, Undecided};

use crate::admin;
use crate::admin::settings::change::{Change, changeable_settings, follow_settings};
use crate::admin::settings::differences::declare_settings;
use crate::base::config::notify_flags::NOTIFY;
use crate::base::config::sources::Origin;
use crate::cluster::settings::{ClusterValue, cluster_values, metadata_name};
use crate::pipeline::Host;
use crate::pubsub::notify::{self, choose_notifications};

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
        self.0.lock()
    }
}

/// Remembers the values of the flags, before any other is applied.
pub(crate) fn keep_initial_settings(node: &Host) {
    admin::state(node).settings.lock().at_start = changeable_settings(node).into_iter().collect();
    follow_settings(node);
}

/// Executes `CONFIG SET`.
pub(crate) fn set_own_settings(node: &Arc<Host>, changes: Vec<Change<'_>>) {
    for change in changes {
        if let Change::Notifications(flags) = change {
            choose_notifications(node, flags);
            continue;
        }
        let mut layers = admin::state(node).settings.lock();
        layers.set_here.insert(change.describe().0.to_owned());
        change.apply(node);
    }
    follow_settings(node);
    node.with_cluster(|cluster, _, out| declare_settings(node, cluster, out));
}

/// Sets settings for the whole cluster, or unsets those without a value. On return that is on this node's disk.
pub(crate) fn set_cluster_settings(node: &Arc<Host>, values: &[(String, Option<String>)]) -> Result<(), Undecided> {
    let set_at_micros = node.clock.now().as_micros() as u64;
    let mut entries = Vec::new();
    for (setting, text) in values {
        let value = ClusterValue { set_at_micros, text: text.clone() };
        entries.push((metadata_name(setting), postcard::to_vec(&value).ok()));
        if setting == NOTIFY {
            // `CONFIG SET` of this setting is for all nodes too, and must end in the same way.
            entries.push((notify::CHOSEN.to_vec(), None));
        }
    }
    node.decide_all(|_| Ok(entries))
}

/// Applies the cluster's settings that have changed.
pub(crate) fn apply_settings(node: &Host, decisions: &Decisions) {
    let current = cluster_values(decisions);
    let mut layers = admin::state(node).settings.lock();
    let before = std::mem::replace(&mut layers.cluster, current.clone());
    if before == current {
        return;
    }
    for (name, value) in current.iter().filter(|(name, value)| before.get(*name) != Some(value)) {
        let text = value.text.as_ref().or(layers.at_start.get(name.as_str()));
        // A later release may have other settings.
        let Some(change) = text.and_then(|text| Change::of(name, text, node)) else { continue };
        match change {
            Ok(change) => {
                if value.text.is_some() {
                    tracing::info!("the cluster sets {name} to {:?}", change.describe().1);
                }
                change.apply(node);
                layers.set_here.remove(name);
            }
            Err(why) => tracing::warn!("this node cannot take the cluster's value of {name}: {why}"),
        }
    }
    drop(layers);
    follow_settings(node);
}

/// Returns where the current value of a setting comes from.
pub(crate) fn source_of_setting(node: &Host, name: &str) -> String {
    if name == NOTIFY && node.cluster(|cluster| cluster.decisions().of(notify::CHOSEN).next().is_some()) {
        return "CONFIG SET".to_owned();
    }
    let layers = admin::state(node).settings.lock();
    if layers.set_here.contains(name) {
        return "CONFIG SET".to_owned();
    }
    let of_cluster = layers.cluster.get(name).and_then(|value| value.text.as_ref());
    if of_cluster.is_some_and(|text| matches!(Change::of(name, text, node), Some(Ok(_)))) {
        return "cluster".to_owned();
    }
    let given = node.options.in_force.iter().find(|setting| setting.name == name);
    given.map_or(Origin::Default, |setting| setting.origin.clone()).to_string()
}
