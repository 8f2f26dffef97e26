//! Changes the cluster's users, and puts them in force at this node.

pub(crate) mod cluster_commands;
pub(crate) mod commands;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use replica::{Decisions, Undecided};
use xxhash_rust::xxh3::xxh3_64;

use crate::access::cluster_users::{self, ClusterUsers, Editor, Entry, State};
use crate::access::{Catalog, ChangedUser, DEFAULT, Load, Required, User};
use crate::cluster::membership::MetadataEntry;
use crate::cluster::peer::news::Topic;
use crate::pipeline::Host;
use crate::pipeline::clients::Client;
use crate::pubsub;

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

/// Returns the entry that records the passwords which a new state of `default` revokes.
fn revocation(node: &Host, state: &State, decisions: &Decisions) -> Option<MetadataEntry> {
    let State::Defined(next) = state else { return None };
    let mut revoked = node.acl.default_user().definition().passwords().to_vec();
    revoked.retain(|hash| !next.passwords().contains(hash));
    if revoked.is_empty() {
        return None;
    }
    revoked.extend(revoked_passwords(decisions));
    revoked.truncate(MAX_REVOKED_PASSWORDS);
    Some((REVOKED_PASSWORDS.to_vec(), postcard::to_vec(&revoked).ok()))
}

/// Sets the states that `edit` returns, given the current users. On return they are on this node's disk.
pub(crate) fn change_cluster_users(
    node: &Arc<Host>,
    editor: Editor,
    edit: impl FnOnce(&ClusterUsers) -> Result<Vec<(String, State)>, String>,
) -> Result<(), String> {
    let outcome = node.decide_all(|decisions| {
        let mut users = ClusterUsers::of(decisions);
        let states = edit(&users).map_err(Unchanged)?;
        if states.is_empty() {
            return Ok(Vec::new());
        }
        let in_files: HashSet<&[u8; 4]> = decisions.of(FILE_USERS).flat_map(|hashes| hashes.as_chunks().0).collect();
        let is_in_a_file = |name: &[u8]| in_files.contains(&short_hash(name));
        let mut entries = Vec::new();
        for (name, state) in states {
            if name == DEFAULT && editor != Editor::File {
                entries.extend(revocation(node, &state, decisions));
            }
            let entry = Entry::after(users.get(&name).as_ref(), state, node.now_micros(), editor);
            users.set(node.actor(), &name, &entry, &is_in_a_file).map_err(Unchanged)?;
        }
        entries.push((cluster_users::NAME.to_vec(), Some(users.encode())));
        Ok(entries)
    });
    outcome.map_err(|Unchanged(why)| why)
}

/// Applies what is new in the ACL file and `--requirepass`, also to users that the cluster defines.
pub(crate) fn apply_own_users(node: &Arc<Host>, load: Load) -> Result<(), String> {
    // The flag may have been changed long before this start.
    if let Some(hash) = node.acl.pending_requirepass()
        && node.cluster(|cluster| revoked_passwords(cluster.decisions()).contains(&hash))
    {
        return Err("a command has revoked that password: give the current one, or a new one".to_owned());
    }
    let changes = node.acl.changes_for_cluster(load);
    for (name, _) in &changes {
        tracing::info!(target: "audit", "audit: this node's ACL file or --requirepass changes the user {name:?} on all nodes");
    }
    if !changes.is_empty() {
        change_cluster_users(node, Editor::File, |_| Ok(changes))?;
    }
    node.acl.finish_load();
    declare_file_users(node);
    Ok(())
}

/// Reads the ACL file again, and disconnects the users that it changes. Connections of `default` stay, as in Redis.
pub(crate) fn load_acl_file(node: &Arc<Host>, load: Load) -> Result<(), String> {
    let before: Vec<_> = node.acl.users().into_iter().map(|user| (user.definition(), user)).collect();
    node.acl.read_file(load)?;
    let outcome = apply_own_users(node, load);
    for (definition, user) in before {
        let has_changed = node.acl.user(user.name()).is_none_or(|now| now.definition() != definition);
        let clients = match has_changed {
            false => continue,
            true if user.name() == DEFAULT => forbidden_clients(node, &user),
            true => clients_of(node, &user),
        };
        clients.iter().for_each(|client| client.revoke());
    }
    outcome
}

/// Tells the cluster whose removals it must not forget.
pub(crate) fn declare_file_users(node: &Arc<Host>) {
    let hashes: Vec<u8> = node.acl.own_names().iter().flat_map(|name| short_hash(name.as_bytes())).collect();
    let value = if hashes.is_empty() { None } else { Some(&hashes[..]) };
    node.with_cluster(|cluster, _, out| {
        if let Err(why) = cluster.declare(FILE_USERS, value, out) {
            tracing::warn!("remove users from the ACL file too, because the cluster may forget their removal: {why}");
        }
    });
}

pub(crate) fn apply_users(node: &Host, decisions: &Decisions) {
    // Parsing the rules of all users is slow, and most changes of the metadata concern something else.
    let revision = decisions.revision(cluster_users::NAME);
    if node.membership.users_revision.swap(revision, Ordering::Relaxed) == revision {
        return;
    }
    for ChangedUser { user, is_logged_out, outdated_from } in node.acl.apply_cluster_users(&ClusterUsers::of(decisions))
    {
        let mut clients = clients_of(node, &user);
        if !is_logged_out {
            // As in Redis a login outlasts its password, but only one from before the change.
            let definition = user.definition();
            clients.retain(|client| {
                client.login().is_some_and(|login| {
                    login.at_micros >= outdated_from && !definition.accepts_hash(&login.password_hash)
                })
            });
            clients.extend(forbidden_clients(node, &user));
        }
        clients.iter().for_each(|client| client.revoke());
    }
}

fn clients_of(node: &Host, user: &User) -> Vec<Arc<Client>> {
    node.clients.all().into_iter().filter(|client| client.belongs_to(user.name())).collect()
}

/// Returns the user's clients that subscribe to a channel that is now forbidden, or that may no longer monitor.
fn forbidden_clients(node: &Host, user: &User) -> Vec<Arc<Client>> {
    if user.is_unrestricted() {
        return Vec::new();
    }
    let mut clients = clients_of(node, user);
    let ids: HashSet<u64> = clients.iter().map(|client| client.id).collect();
    let rights = user.rights();
    let mut forbidden = HashSet::new();
    if rights.check(&Required { command: Some(Catalog::get().id_of("MONITOR")), ..Required::default() }).is_err() {
        forbidden.extend(pubsub::state(node).monitors.ids());
    }
    for (id, topic, name) in pubsub::state(node).channels.subscriptions_of(&ids) {
        let channels_are_patterns = topic == Topic::Pattern;
        if rights.check(&Required { channels: vec![&name], channels_are_patterns, ..Required::default() }).is_err() {
            forbidden.insert(id);
        }
    }
    clients.retain(|client| forbidden.contains(&client.id));
    clients
}
