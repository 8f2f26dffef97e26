//! The sources of a node's users. The first of these that says something of a user wins:
//!
//! 1. `ACL SETUSER` or `ACL DELUSER` at this node, until it restarts, loads its file, or the cluster changes that user.
//! 2. `DOT.ACL`, for the whole cluster.
//! 3. The ACL file, and `--requirepass`.

use std::collections::{BTreeMap, BTreeSet};

use crate::acl::DEFAULT;
use crate::acl::cluster_users::Entry;
use crate::acl::user::Definition;

/// The source of the definition of a user, or of its removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Command,
    Cluster,
    /// The ACL file, or the flags.
    Start,
}

#[derive(Default)]
pub(super) struct Layers {
    /// The users of the file and the flags.
    pub(super) own: BTreeMap<String, Definition>,
    /// The users that this node's commands have set, or removed.
    pub(super) overrides: BTreeMap<String, Option<Definition>>,
    /// The users that the cluster defines or has removed.
    pub(super) cluster: BTreeMap<String, Entry>,
    /// The revisions of the cluster's entries that have been applied.
    pub(super) revisions: BTreeMap<String, u64>,
}

impl Layers {
    pub(super) fn source(&self, name: &str) -> Source {
        if self.overrides.contains_key(name) {
            Source::Command
        } else if self.cluster.contains_key(name) {
            Source::Cluster
        } else {
            Source::Start
        }
    }

    /// Returns the definition that is in force.
    pub(super) fn definition(&self, name: &str) -> Option<Definition> {
        if let Some(definition) = self.overrides.get(name) {
            return definition.clone();
        }
        let own = self.own.get(name);
        if !self.cluster.contains_key(name) {
            return own.cloned();
        }
        let Some(Entry::Defined { definition, .. }) = self.cluster.get(name) else { return None };
        match own {
            // The cluster never opens a node that its own flags or file protect.
            Some(own) if name == DEFAULT && definition.is_open() && !own.is_open() => {
                Some(definition.intersection(own))
            }
            _ => Some(definition.clone()),
        }
    }

    /// Takes the cluster's new entry for a user. Returns whether it is for another user of that name than before: this node may
    /// have missed the removal between the two.
    pub(super) fn set_cluster_entry(&mut self, name: &str, entry: Entry) -> bool {
        self.overrides.remove(name);
        let created_at = |entry: Option<&Entry>| match entry {
            Some(Entry::Defined { created_at, .. }) => Some(*created_at),
            _ => None,
        };
        let is_other_user =
            created_at(self.cluster.get(name)).zip(created_at(Some(&entry))).is_some_and(|(a, b)| a != b);
        match entry {
            Entry::Unset => self.cluster.remove(name),
            // Only an entry that this release cannot read says so, and every node needs this user.
            Entry::Removed if name == DEFAULT => self
                .cluster
                .insert(name.to_owned(), Entry::Defined { created_at: 0, definition: Definition::default() }),
            entry => self.cluster.insert(name.to_owned(), entry),
        };
        is_other_user
    }

    /// Returns the users for `ACL SAVE`. A change of one of the cluster's is left out, so that the file cannot revive that.
    pub(super) fn users_of_file(&self) -> BTreeMap<String, Definition> {
        let mut users = self.own.clone();
        for (name, definition) in self.overrides.iter().filter(|(name, _)| !self.cluster.contains_key(*name)) {
            match definition {
                Some(definition) => users.insert(name.clone(), definition.clone()),
                None => users.remove(name),
            };
        }
        users
    }

    pub(super) fn names(&self) -> BTreeSet<String> {
        self.own.keys().chain(self.overrides.keys()).chain(self.cluster.keys()).cloned().collect()
    }
}
