//! Changes the cluster's users, and puts them in force at this node.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use replica::{Decisions, Undecided};

use crate::acl::cluster_users::{self, ClusterUsers, Entry};
use crate::acl::{Catalog, ChangedUser, Required, User};
use crate::clients::Client;
use crate::clients::pubsub::Topic;
use crate::node::Node;

/// The reason why the cluster's users were not changed.
pub(crate) struct Unchanged(pub(crate) String);

impl From<Undecided> for Unchanged {
    fn from(why: Undecided) -> Self {
        Self(why.to_string())
    }
}

impl Node {
    /// Sets the entries that `edit` returns, given the current users. On return they are on this node's disk.
    pub(crate) fn change_cluster_users(
        self: &Arc<Self>,
        edit: impl FnOnce(&ClusterUsers) -> Result<Vec<(String, Entry)>, String>,
    ) -> Result<(), Unchanged> {
        self.decide_all(|decisions| {
            let mut users = ClusterUsers::of(decisions);
            let entries = edit(&users).map_err(Unchanged)?;
            if entries.is_empty() {
                return Ok(Vec::new());
            }
            for (name, entry) in entries {
                users.set(self.actor(), &name, &entry).map_err(Unchanged)?;
            }
            Ok(vec![(cluster_users::NAME.to_vec(), Some(users.encode().map_err(Unchanged)?))])
        })
    }

    pub(super) fn apply_users(&self, decisions: &Decisions) {
        // Parsing the rules of all users is slow, and most changes of the metadata concern something else.
        let revision = decisions.revision(cluster_users::NAME);
        if self.membership.users_revision.swap(revision, Ordering::Relaxed) == revision {
            return;
        }
        for ChangedUser { user, is_logged_out } in self.acl.apply_cluster_users(&ClusterUsers::of(decisions)) {
            let clients = if is_logged_out { self.clients_of(&user) } else { self.forbidden_clients(&user) };
            for client in clients {
                client.kill.notify_one();
            }
        }
    }

    fn clients_of(&self, user: &User) -> Vec<Arc<Client>> {
        self.clients.all().into_iter().filter(|client| client.belongs_to(user.name())).collect()
    }

    /// Returns the user's clients that subscribe to a channel that is now forbidden, or that may no longer monitor.
    pub(crate) fn forbidden_clients(&self, user: &User) -> Vec<Arc<Client>> {
        if user.is_unrestricted() {
            return Vec::new();
        }
        let mut clients = self.clients_of(user);
        let ids: HashSet<u64> = clients.iter().map(|client| client.id).collect();
        let rights = user.rights();
        let mut forbidden = HashSet::new();
        if rights.check(&Required { command: Some(Catalog::get().id_of("MONITOR")), ..Required::default() }).is_err() {
            forbidden.extend(self.monitors.ids());
        }
        for (id, topic, name) in self.pubsub.subscriptions_of(&ids) {
            let channels_are_patterns = topic == Topic::Pattern;
            if rights.check(&Required { channels: vec![&name], channels_are_patterns, ..Required::default() }).is_err()
            {
                forbidden.insert(id);
            }
        }
        clients.retain(|client| forbidden.contains(&client.id));
        clients
    }
}
