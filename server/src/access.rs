//! Users, passwords and permissions, in the syntax of Redis ACLs. A node has the cluster's users and its own, in
//! layers.
//!
//! A session holds its [`User`]. One atomic load shows whether the user is unrestricted; only other users' commands are
//! checked against their [`Rights`]. A script or transaction that executes on another node carries the rights as text,
//! because that node may have different users.
//!
//! Imports: `base`.

mod catalog;
pub(crate) mod cluster_users;
mod commands;
mod file;
mod last_load;
mod layers;
mod log;
mod patterns;
mod required;
mod rights;
mod selector;
pub(crate) mod tasks;
pub(crate) mod tokens;
mod user;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) use catalog::{CATEGORIES, Catalog, CommandId};
pub(crate) use layers::Load;
pub(crate) use log::{AclLog, LogContext};
pub(crate) use required::Access;
pub(crate) use required::{Denied, Required};
pub(crate) use rights::Rights;
pub(crate) use user::User;
pub(crate) use user::{Definition, author_of, hash as hash_password};

use parking_lot::{Mutex, MutexGuard, RwLock};

use crate::access::cluster_users::{ClusterUsers, Entry, State};
use crate::access::last_load::LastLoad;
use crate::access::layers::{Definitions, Layers};
use crate::base::config::ServeOptions;
use crate::base::config::sources::Origin;
use crate::base::error::Error;

/// The user of unauthenticated connections.
pub(crate) const DEFAULT: &str = "default";

/// The users of a node.
pub(crate) struct Acl {
    /// The users that are in force.
    users: RwLock<BTreeMap<String, Arc<User>>>,
    default: Arc<User>,
    /// The definition of `default` if the ACL file has none.
    default_fallback: Definition,
    /// Its lock also serializes the changes of `users`.
    layers: Mutex<Layers>,
    file: Option<PathBuf>,
    /// `None` for an in-memory node.
    directory: Option<PathBuf>,
    /// Its lock also serializes the writes of the ACL file.
    last_load: Mutex<Option<LastLoad>>,
    /// The log of denied commands and logins.
    pub(crate) log: AclLog,
}

/// A user that the cluster has changed.
pub(crate) struct ChangedUser {
    pub(crate) user: Arc<User>,
    /// Whether it was removed, so that all its clients must go.
    pub(crate) is_logged_out: bool,
    /// The time, in microseconds, from which this node may have checked logins against an outdated definition.
    pub(crate) outdated_from: u64,
}

impl Acl {
    /// Loads the users. The command catalog must be installed.
    pub(crate) fn open(options: &ServeOptions) -> Result<Self, Error> {
        let mut definition = Definition::unrestricted();
        if let Some(password) = &options.requirepass {
            definition.set_password(password.as_bytes());
        }
        let default = Arc::new(User::new(DEFAULT, definition.clone()));
        let users = RwLock::new(BTreeMap::from([(DEFAULT.to_owned(), Arc::clone(&default))]));
        let file = options.aclfile.clone();
        let own = BTreeMap::from([(DEFAULT.to_owned(), definition.clone())]);
        let layers = Mutex::new(Layers { own, ..Layers::default() });
        let directory = (!options.is_in_memory()).then(|| options.data.clone());
        let last_load = directory.as_deref().and_then(LastLoad::read);
        let last_hash = last_load.as_ref().and_then(|last| last.requirepass_hash.clone());
        let acl = Self {
            users,
            default,
            default_fallback: definition,
            layers,
            file,
            directory,
            last_load: Mutex::new(last_load),
            log: AclLog::default(),
        };
        if let Some((loaded, path)) = users_in_files(options)? {
            acl.apply_file(loaded, path).map_err(|why| Error::Setting(path.display().to_string(), why))?;
            // An old flag may be outdated by `ACL SETUSER` and `ACL SAVE`, which must not keep the node from starting.
            if acl.hides_requirepass() && last_hash != acl.requirepass_hash() {
                let why = format!("{} gives the user default other passwords: remove one of the two", path.display());
                return Err(Error::Setting("--requirepass".to_owned(), why));
            }
        }
        Ok(acl)
    }

    fn requirepass_hash(&self) -> Option<String> {
        self.default_fallback.passwords().first().cloned()
    }

    /// Returns whether `--requirepass` is given, and is no password of the user `default`.
    fn hides_requirepass(&self) -> bool {
        self.requirepass_hash().is_some_and(|hash| !self.default.definition().accepts_hash(&hash))
    }

    /// Returns the hashes of the passwords that admit a node: `--requirepass` while it is valid, and those of the users who could give
    /// themselves every permission anyway.
    pub(crate) fn administrator_hashes(&self) -> Vec<String> {
        let mut hashes = Vec::new();
        if !self.hides_requirepass() {
            hashes.extend(self.requirepass_hash());
        }
        let set_user = Required { command: Catalog::get().find("acl|setuser"), ..Required::default() };
        for user in [self.default_user()].into_iter().chain(self.users()) {
            let definition = user.definition();
            for hash in definition.passwords() {
                if definition.rights.check(&set_user).is_ok() && definition.accepts_hash(hash) && !hashes.contains(hash)
                {
                    hashes.push(hash.clone());
                }
            }
        }
        hashes
    }

    fn layers(&self) -> MutexGuard<'_, Layers> {
        self.layers.lock()
    }

    /// Returns the user of unauthenticated connections.
    #[must_use]
    pub(crate) fn default_user(&self) -> Arc<User> {
        Arc::clone(&self.default)
    }

    /// Returns whether clients may send commands without authenticating.
    #[must_use]
    pub(crate) fn is_open(&self) -> bool {
        self.default.definition().is_open()
    }

    /// Returns the user if it is enabled and the password matches.
    #[must_use]
    pub(crate) fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<Arc<User>> {
        let user = self.user(std::str::from_utf8(name).ok()?)?;
        user.definition().accepts_password(password).then_some(user)
    }

    /// The user of this name.
    pub(crate) fn user(&self, name: &str) -> Option<Arc<User>> {
        self.users.read().get(name).cloned()
    }

    /// All users, by name.
    pub(crate) fn users(&self) -> Vec<Arc<User>> {
        self.users.read().values().cloned().collect()
    }

    /// Returns each user that is in force or that the cluster has removed, and whether the cluster is its source.
    pub(crate) fn sources(&self) -> Vec<(String, bool, Option<Definition>)> {
        let layers = self.layers();
        layers
            .names()
            .into_iter()
            .map(|name| (name.clone(), layers.is_of_cluster(&name), layers.definition(&name)))
            .collect()
    }

    /// Returns the names in this node's file.
    pub(crate) fn own_names(&self) -> Vec<String> {
        self.layers().own.keys().filter(|name| *name != DEFAULT).cloned().collect()
    }

    /// Puts the definition of a user in force.
    fn publish(&self, layers: &Layers, name: &str) {
        match (self.user(name), layers.definition(name)) {
            (Some(user), Some(definition)) if *user.definition() == definition => {}
            (Some(user), Some(definition)) => user.define(definition),
            (Some(user), None) => {
                self.users.write().remove(name);
                user.log_out();
            }
            (None, Some(definition)) => {
                let user = Arc::new(User::new(name, definition));
                self.users.write().insert(name.to_owned(), user);
            }
            (None, None) => {}
        }
    }

    /// Replaces this node's own users with those of a file.
    fn replace(&self, mut loaded: Definitions) {
        let mut layers = self.layers();
        loaded.entry(DEFAULT.to_owned()).or_insert_with(|| self.default_fallback.clone());
        let mut names = layers.names();
        names.extend(loaded.keys().cloned());
        layers.own = loaded;
        for name in names {
            self.publish(&layers, &name);
        }
    }

    /// Returns a user's definition after these rules. A user that the cluster does not know yet starts as this node's own, if it has one.
    pub(crate) fn edited(&self, name: &str, rules: &[&[u8]]) -> Result<Definition, String> {
        let layers = self.layers();
        let mut definition = layers.definition(name).unwrap_or_default();
        definition.apply_all(rules)?;
        if name == DEFAULT && definition.is_open() && !layers.own[DEFAULT].is_open() {
            return Err("this node's flags or ACL file protect the user default, and a command cannot undo that".into());
        }
        Ok(definition)
    }

    /// Puts the cluster's users in force, and returns those that have changed.
    pub(crate) fn apply_cluster_users(&self, users: &ClusterUsers) -> Vec<ChangedUser> {
        let mut layers = self.layers();
        let revisions = users.revisions();
        let applied = std::mem::replace(&mut layers.revisions, revisions.clone());
        let forgotten = applied.keys().filter(|name| !revisions.contains_key(*name));
        let written = revisions.keys().filter(|name| applied.get(*name) != revisions.get(*name));

        let mut changed = Vec::new();
        for name in forgotten.chain(written) {
            let known = self.user(name);
            let entry = users.get(name);
            let before = match &entry {
                Some(entry) => layers.cluster.insert(name.clone(), entry.clone()),
                None => layers.cluster.remove(name),
            };
            self.publish(&layers, name);
            let Some(user) = known else { continue };

            // This node may have missed the removal between two users of one name.
            let created_at = |entry: &Entry| entry.definition().map(|_| entry.stamp.created_at);
            let creations = before.as_ref().and_then(created_at).zip(entry.as_ref().and_then(created_at));
            let is_other_user = creations.is_some_and(|(one, other)| one != other);
            if is_other_user {
                user.log_out();
            }
            // If it has missed a change, the time of that is unknown.
            let last_change = before.map_or(0, |before| before.stamp.changed_at);
            let next = entry.filter(|entry| entry.stamp.follows == Some(last_change));
            let outdated_from = next.map_or(0, |entry| entry.stamp.changed_at);
            changed.push(ChangedUser {
                user,
                is_logged_out: is_other_user || self.user(name).is_none(),
                outdated_from,
            });
        }
        changed
    }

    /// Reads the ACL file again. [`Acl::changes_for_cluster`] then says where the cluster hides it.
    pub(crate) fn read_file(&self, load: Load) -> Result<(), String> {
        let path = self.file.as_ref().ok_or(NO_FILE)?;
        let loaded = file::read(path)?;
        let is_protected = !self.layers().own[DEFAULT].is_open();
        if load == Load::Changes && is_protected && loaded.get(DEFAULT).unwrap_or(&self.default_fallback).is_open() {
            return Err("the file would let clients in without a password: use ACL LOAD if that is intended".to_owned());
        }
        self.apply_file(loaded, path)
    }

    fn last_load(&self) -> MutexGuard<'_, Option<LastLoad>> {
        self.last_load.lock()
    }

    /// Returns the states that the cluster's entries need, so that they hide nothing that is new in this node's file or flag.
    pub(crate) fn changes_for_cluster(&self, load: Load) -> Vec<(String, State)> {
        // Nothing is new to a new node. Its file may be older than the cluster's users.
        let Some(last) = self.last_load().clone() else { return Vec::new() };
        self.layers().changes_for_cluster(&last.users, load)
    }

    /// Returns the cluster's entries that no file has.
    pub(crate) fn unsaved(&self) -> Vec<(String, State)> {
        self.layers().unsaved()
    }

    /// Returns the users whose passwords in this node's file or flag are not in force.
    pub(crate) fn with_hidden_passwords(&self) -> Vec<String> {
        self.layers().with_hidden_passwords()
    }

    /// Returns the hash of `--requirepass`, if that has changed since the last start and is not in force yet.
    pub(crate) fn pending_requirepass(&self) -> Option<String> {
        let has_changed = self.last_load().as_ref()?.requirepass_hash != self.requirepass_hash();
        if has_changed && self.hides_requirepass() { self.requirepass_hash() } else { None }
    }

    /// Returns whether the node had a password at its last start, and is open now although no ACL file says so.
    pub(crate) fn has_lost_its_password(&self) -> bool {
        let was_protected =
            self.last_load().as_ref().is_some_and(|last| last.users.get(DEFAULT).is_some_and(|it| !it.is_open()));
        let is_intended = |path| file::read(path).is_ok_and(|users| users.contains_key(DEFAULT));
        was_protected && self.is_open() && !self.file.as_deref().is_some_and(is_intended)
    }

    /// Records that this node's own users have been applied.
    pub(crate) fn finish_load(&self) {
        let mut last_load = self.last_load();
        let current = LastLoad { requirepass_hash: self.requirepass_hash(), users: self.layers().own.clone() };
        if last_load.as_ref() != Some(&current)
            && let Some(directory) = &self.directory
            && let Err(why) = current.write(directory)
        {
            tracing::warn!(
                "cannot record the users in {}, so the next start applies them again: {why}",
                directory.display()
            );
        }
        *last_load = Some(current);
    }

    /// Applies the users of the file, unless that would undo `--requirepass`. Warns if it leaves the node open.
    fn apply_file(&self, loaded: Definitions, path: &Path) -> Result<(), String> {
        if loaded.get(DEFAULT).unwrap_or(&self.default_fallback).is_open() {
            if !self.default_fallback.is_open() {
                let why = "its user default needs no password, but --requirepass sets one: remove one of the two";
                return Err(why.to_owned());
            }
            tracing::warn!(
                "{} leaves the user default without a password, so clients need not authenticate: add the line `user default off`, or `user default on >PASSWORD ~* &* +@all`",
                path.display()
            );
        }
        self.replace(loaded);
        Ok(())
    }

    /// Writes the users that are in force to the file.
    pub(crate) fn save(&self) -> Result<(), String> {
        let path = self.file.as_ref().ok_or(NO_FILE)?;
        // The lock of the layers is not held meanwhile, because the network thread takes it.
        let guard = self.last_load();
        let saved: Definitions = self.sources().into_iter().filter_map(|(name, _, it)| Some((name, it?))).collect();
        let users: Vec<Arc<User>> = saved.iter().map(|(name, it)| Arc::new(User::new(name, it.clone()))).collect();
        file::write(path, &users).map_err(|why| {
            tracing::error!("cannot save the users to {}: {why}", path.display());
            "There was an error trying to save the ACLs. Please check the server logs for more information".to_owned()
        })?;
        self.layers().own = saved;
        drop(guard);
        self.finish_load();
        Ok(())
    }
}

/// Returns the users of the ACL file or of the configuration file, with its path.
fn users_in_files(options: &ServeOptions) -> Result<Option<(Definitions, &Path)>, Error> {
    match (&options.aclfile, options.user_lines.first()) {
        (Some(_), Some((_, origin))) => {
            Err(Error::Setting(origin.to_string(), "aclfile is set too: keep all users in one of the two".to_owned()))
        }
        (Some(path), None) => Ok(Some((file::read(path).map_err(|why| Error::Acl(path.clone(), why))?, path))),
        (None, Some((_, Origin::File(path, _)))) => {
            Ok(Some((file::read_user_lines(&options.user_lines)?, Path::new(path))))
        }
        (None, _) => Ok(None),
    }
}

const NO_FILE: &str = "This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER \
    command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis \
    configuration.";
