//! The two sources of a node's users. The cluster's entry for a user wins over the ACL file and `--requirepass`.
//!
//! A change of the file or the flag would then be ignored. So it is [applied](Layers::changes_for_cluster) to such an entry.

use std::collections::{BTreeMap, BTreeSet};

use crate::access::DEFAULT;
use crate::access::cluster_users::{Entry, State};
use crate::access::user::Definition;

pub(crate) type Definitions = BTreeMap<String, Definition>;

/// The reason why a node reads its own users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// A start or a SIGHUP. It applies what has changed, and never removes the need for a password.
    Changes,
    /// `ACL LOAD`. As in Redis, it also undoes `ACL SETUSER` and `DELUSER`.
    Command,
}

#[derive(Default)]
pub(crate) struct Layers {
    /// The users of the file and the flags.
    pub(crate) own: Definitions,
    pub(crate) cluster: BTreeMap<String, Entry>,
    /// The revisions of the cluster's entries that have been applied.
    pub(crate) revisions: BTreeMap<String, u64>,
}

impl Layers {
    /// Returns whether the cluster defines a user, or has removed it.
    pub(crate) fn is_of_cluster(&self, name: &str) -> bool {
        self.cluster.get(name).is_some_and(|entry| entry.state != State::Unset)
    }

    /// Returns the definition that is in force.
    pub(crate) fn definition(&self, name: &str) -> Option<Definition> {
        let own = self.own.get(name);
        match (self.cluster.get(name).map(|entry| &entry.state), own) {
            (None | Some(State::Unset), _) => own.cloned(),
            // Only an entry that this release cannot read says so, and every node needs this user.
            (Some(State::Removed), _) if name == DEFAULT => Some(Definition::default()),
            (Some(State::Removed), _) => None,
            // The cluster never opens a node that its own flags or file protect.
            (Some(State::Defined(definition)), Some(own))
                if name == DEFAULT && definition.is_open() && !own.is_open() =>
            {
                Some(definition.intersection(own))
            }
            (Some(State::Defined(definition)), _) => Some(definition.clone()),
        }
    }

    /// Returns the new states of the cluster's entries that hide a change of this node's own users since `before`.
    pub(crate) fn changes_for_cluster(&self, before: &Definitions, load: Load) -> Vec<(String, State)> {
        let mut changes = Vec::new();
        for (name, entry) in self.cluster.iter().filter(|(_, entry)| entry.state != State::Unset) {
            let own = self.own.get(name);
            let is_undone = load == Load::Command && !entry.stamp.is_lasting && !entry.stamp.is_saved;
            if before.get(name) == own && !is_undone {
                continue;
            }
            if load == Load::Changes && name == DEFAULT && own.is_some_and(Definition::is_open) {
                continue;
            }
            let state = match (own, before.get(name), entry.definition()) {
                (None, ..) => State::Removed,
                // A new password gives back no permission that a command has taken away.
                (Some(own), Some(before), Some(current)) if !is_undone && before.with_passwords_of(own) == *own => {
                    State::Defined(current.with_passwords_of(own))
                }
                (Some(own), ..) => State::Defined(own.clone()),
            };
            if state != entry.state {
                changes.push((name.clone(), state));
            }
        }
        changes
    }

    /// Returns the cluster's entries that `ACL LOAD` would undo.
    pub(crate) fn unsaved(&self) -> Vec<(String, State)> {
        let unsaved = self.cluster.iter().filter(|(_, entry)| !entry.stamp.is_lasting && !entry.stamp.is_saved);
        unsaved.map(|(name, entry)| (name.clone(), entry.state.clone())).collect()
    }

    /// Returns the users of this node whose passwords the cluster does not accept.
    pub(crate) fn with_hidden_passwords(&self) -> Vec<String> {
        let is_hidden = |name: &str, own: &Definition| {
            let in_force = self.definition(name).unwrap_or_default();
            own.passwords().iter().any(|hash| own.accepts_hash(hash) && !in_force.accepts_hash(hash))
        };
        self.own.iter().filter(|(name, own)| is_hidden(name, own)).map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn names(&self) -> BTreeSet<String> {
        self.own.keys().chain(self.cluster.keys().filter(|name| self.is_of_cluster(name))).cloned().collect()
    }
}
