//! Changes the cluster's users, and puts them in force at this node.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use replica::{Decisions, Undecided};
use xxhash_rust::xxh3::xxh3_64;

use crate::acl::cluster_users::{self, ClusterUsers, Editor, Entry, State};
use crate::acl::{Catalog, ChangedUser, DEFAULT, Load, Required, User};
use crate::clients::Client;
use crate::clients::pubsub::Topic;
use crate::node::Node;
use crate::node::membership::MetadataEntry;

/// The name under which each node declares the users of its ACL file, as four bytes of a hash of each name.
const FILE_USERS: &[u8] = b"node:users";

/// The name of the hashes of the last passwords that commands have taken from the user `default`.
const REVOKED_PASSWORDS: &[u8] = b"revoked-passwords";
const MAX_REVOKED_PASSWORDS: usize = 16;

/// The reason why the cluster's users were not changed.
struct Unchanged(String);

impl From<Undecided> for Unchanged {
    fn from(why: Undecided) -> Self {
        Self(why.to_string())
    }
}

fn short_hash(name: &[u8]) -> [u8; 4] {
    (xxh3_64(name) as u32).to_le_bytes()
}

fn revoked_passwords(decisions: &Decisions) -> Vec<String> {
    decisions
        .of(REVOKED_PASSWORDS)
        .filter_map(|hashes| postcard::from_bytes::<Vec<String>>(hashes).ok())
        .flatten()
        .collect()
}

impl Node {
    /// Returns the entry that records the passwords which a new state of `default` revokes.
    fn revocation(&self, state: &State, decisions: &Decisions) -> Option<MetadataEntry> {
        let State::Defined(next) = state else { return None };
        let mut revoked = self.acl.default_user().definition().passwords().to_vec();
        revoked.retain(|hash| !next.passwords().contains(hash));
        if revoked.is_empty() {
            return None;
        }
        revoked.extend(revoked_passwords(decisions));
        revoked.truncate(MAX_REVOKED_PASSWORDS);
        Some((REVOKED_PASSWORDS.to_vec(), postcard::to_allocvec(&revoked).ok()))
    }

    /// Sets the states that `edit` returns, given the current users. On return they are on this node's disk.
    pub(crate) fn change_cluster_users(
        self: &Arc<Self>,
        editor: Editor,
        edit: impl FnOnce(&ClusterUsers) -> Result<Vec<(String, State)>, String>,
    ) -> Result<(), String> {
        let outcome = self.decide_all(|decisions| {
            let mut users = ClusterUsers::of(decisions);
            let states = edit(&users).map_err(Unchanged)?;
            if states.is_empty() {
                return Ok(Vec::new());
            }
            let in_files: HashSet<&[u8; 4]> =
                decisions.of(FILE_USERS).flat_map(|hashes| hashes.as_chunks().0).collect();
            let is_in_a_file = |name: &[u8]| in_files.contains(&short_hash(name));
            let mut entries = Vec::new();
            for (name, state) in states {
                if name == DEFAULT && editor != Editor::File {
                    entries.extend(self.revocation(&state, decisions));
                }
                let entry = Entry::after(users.get(&name).as_ref(), state, self.now_micros(), editor);
                users.set(self.actor(), &name, &entry, &is_in_a_file).map_err(Unchanged)?;
            }
            entries.push((cluster_users::NAME.to_vec(), Some(users.encode())));
            Ok(entries)
        });
        outcome.map_err(|Unchanged(why)| why)
    }

    /// Returns the time of logins and of changes of users.
    pub(crate) fn now_micros(&self) -> u64 {
        self.clock.now().as_micros() as u64
    }

    /// Applies what is new in the ACL file and `--requirepass`, also to users that the cluster defines.
    pub(crate) fn apply_own_users(self: &Arc<Self>, load: Load) -> Result<(), String> {
        // The flag may have been changed long before this start.
        if let Some(hash) = self.acl.pending_requirepass()
            && self.cluster(|cluster| revoked_passwords(cluster.decisions()).contains(&hash))
        {
            return Err("a command has revoked that password: give the current one, or a new one".to_owned());
        }
        let changes = self.acl.changes_for_cluster(load);
        for (name, _) in &changes {
            tracing::info!(target: "audit", "audit: this node's ACL file or --requirepass changes the user {name:?} on all nodes");
        }
        if !changes.is_empty() {
            self.change_cluster_users(Editor::File, |_| Ok(changes))?;
        }
        self.acl.finish_load();
        self.declare_file_users();
        Ok(())
    }

    /// Reads the ACL file again, and disconnects the users that it changes. Connections of `default` stay, as in Redis.
    pub(crate) fn load_acl_file(self: &Arc<Self>, load: Load) -> Result<(), String> {
        let before: Vec<_> = self.acl.users().into_iter().map(|user| (user.definition(), user)).collect();
        self.acl.read_file(load)?;
        let outcome = self.apply_own_users(load);
        for (definition, user) in before {
            let has_changed = self.acl.user(user.name()).is_none_or(|now| now.definition() != definition);
            let clients = match has_changed {
                false => continue,
                true if user.name() == DEFAULT => self.forbidden_clients(&user),
                true => self.clients_of(&user),
            };
            clients.iter().for_each(|client| client.revoke());
        }
        outcome
    }

    /// Tells the cluster whose removals it must not forget.
    pub(crate) fn declare_file_users(self: &Arc<Self>) {
        let hashes: Vec<u8> = self.acl.own_names().iter().flat_map(|name| short_hash(name.as_bytes())).collect();
        let value = if hashes.is_empty() { None } else { Some(&hashes[..]) };
        self.with_cluster(|cluster, _, out| {
            if let Err(why) = cluster.declare(FILE_USERS, value, out) {
                tracing::warn!(
                    "remove users from the ACL file too, because the cluster may forget their removal: {why}"
                );
            }
        });
    }

    pub(super) fn apply_users(&self, decisions: &Decisions) {
        // Parsing the rules of all users is slow, and most changes of the metadata concern something else.
        let revision = decisions.revision(cluster_users::NAME);
        if self.membership.users_revision.swap(revision, Ordering::Relaxed) == revision {
            return;
        }
        for ChangedUser { user, is_logged_out, outdated_from } in
            self.acl.apply_cluster_users(&ClusterUsers::of(decisions))
        {
            let mut clients = self.clients_of(&user);
            if !is_logged_out {
                // As in Redis a login outlasts its password, but only one from before the change.
                let definition = user.definition();
                clients.retain(|client| {
                    client.login().is_some_and(|login| {
                        login.at_micros >= outdated_from && !definition.accepts_hash(&login.password_hash)
                    })
                });
                clients.extend(self.forbidden_clients(&user));
            }
            clients.iter().for_each(|client| client.revoke());
        }
    }

    fn clients_of(&self, user: &User) -> Vec<Arc<Client>> {
        self.clients.all().into_iter().filter(|client| client.belongs_to(user.name())).collect()
    }

    /// Returns the user's clients that subscribe to a channel that is now forbidden, or that may no longer monitor.
    fn forbidden_clients(&self, user: &User) -> Vec<Arc<Client>> {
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
