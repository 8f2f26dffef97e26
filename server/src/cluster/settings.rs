//! The settings that `DOT.CONFIG SET` keeps in the cluster metadata.

use std::collections::BTreeMap;

use replica::Decisions;
use serde::{Deserialize, Serialize};

/// The prefix of a setting's name in the cluster metadata.
const PREFIX: &str = "setting:";

/// The value of a setting in the cluster metadata. The time comes first, so that the greatest is the latest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ClusterValue {
    pub(crate) set_at_micros: u64,
    /// `None` after `DOT.CONFIG UNSET`.
    pub(crate) text: Option<String>,
}

pub(crate) fn metadata_name(setting: &str) -> Vec<u8> {
    format!("{PREFIX}{setting}").into_bytes()
}

fn latest_value<'d>(siblings: impl Iterator<Item = &'d [u8]>) -> Option<ClusterValue> {
    siblings.filter_map(|value| postcard::from_bytes(value).ok()).max()
}

/// Returns the value that `DOT.CONFIG SET` has given a setting.
pub(crate) fn cluster_value(decisions: &Decisions, setting: &str) -> Option<String> {
    latest_value(decisions.of(&metadata_name(setting)))?.text
}

pub(crate) fn cluster_values(decisions: &Decisions) -> BTreeMap<String, ClusterValue> {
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

#[cfg(test)]
mod tests {
    use replica::{Actor, Incarnation, NodeId};
    use uuid::Uuid;

    use super::*;

    #[test]
    fn later_of_two_concurrent_values_wins_and_a_write_that_has_seen_both_replaces_them() {
        let set = |decisions: &mut Decisions, node: u128, set_at_micros, text: Option<&str>| {
            let actor = Actor { node: NodeId(Uuid::from_u128(node)), incarnation: Incarnation(1) };
            let value = postcard::to_vec(&ClusterValue { set_at_micros, text: text.map(str::to_owned) }).unwrap();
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
