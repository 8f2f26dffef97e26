//! Users, passwords and permissions, in the syntax of Redis ACLs. A node has the cluster's users and its own, in
//! layers.
//!
//! A session holds its [`User`]. One atomic load shows whether the user is unrestricted; only other users' commands are
//! checked against their [`Rights`]. A script or transaction that executes on another node carries the rights as text,
//! because that node may have different users.

mod access;
mod catalog;
pub(crate) mod cluster_users;
mod commands;
mod file;
mod layers;
mod log;
mod patterns;
mod rights;
mod selector;
pub(crate) mod tokens;
mod user;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

pub(crate) use access::Access;
pub(crate) use access::{Denied, Required};
pub(crate) use catalog::{CATEGORIES, Catalog, CommandId};
pub(crate) use layers::Source;
pub(crate) use log::{AclLog, LogContext};
pub use rights::Rights;
pub(crate) use user::Definition;
pub use user::User;

use crate::acl::cluster_users::{ClusterUsers, Entry};
use crate::acl::layers::Layers;
use crate::config::ServeOptions;
use crate::error::Error;

/// The user of unauthenticated connections.
pub(crate) const DEFAULT: &str = "default";
/// The maximum number of users.
const MAX_USERS: usize = 65_536;

/// The users of a node.
pub struct Acl {
    /// The users that are in force.
    users: RwLock<BTreeMap<String, Arc<User>>>,
    default: Arc<User>,
    /// The definition of `default` if the ACL file has none.
    default_fallback: Definition,
    /// Its lock also serializes the changes of `users`.
    layers: Mutex<Layers>,
    file: Option<PathBuf>,
    save_lock: Mutex<()>,
    /// The log of denied commands and logins.
    pub(crate) log: AclLog,
}

/// A user that the cluster has changed.
pub(crate) struct ChangedUser {
    pub(crate) user: Arc<User>,
    /// Whether it was removed, so that all its clients must go.
    pub(crate) is_logged_out: bool,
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
        let acl = Self {
            users,
            default,
            default_fallback: definition,
            layers,
            file,
            save_lock: Mutex::new(()),
            log: AclLog::default(),
        };
        if let Some(path) = &acl.file {
            let loaded = file::read(path).map_err(|why| Error::Acl(path.clone(), why))?;
            acl.apply_file(loaded, path).map_err(|why| Error::Setting(path.display().to_string(), why))?;
            if let Some(password) = &options.requirepass
                && acl.authenticate(DEFAULT.as_bytes(), password.as_bytes()).is_none()
            {
                tracing::warn!("--requirepass is not a valid password: {} defines the user default", path.display());
            }
        }
        Ok(acl)
    }

    fn layers(&self) -> MutexGuard<'_, Layers> {
        self.layers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the user of unauthenticated connections.
    #[must_use]
    pub fn default_user(&self) -> Arc<User> {
        Arc::clone(&self.default)
    }

    /// Returns whether clients may send commands without authenticating.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.default.definition().is_open()
    }

    /// Returns the user if it is enabled and the password matches.
    #[must_use]
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<Arc<User>> {
        let user = self.user(std::str::from_utf8(name).ok()?)?;
        user.definition().accepts_password(password).then_some(user)
    }

    /// The user of this name.
    pub(crate) fn user(&self, name: &str) -> Option<Arc<User>> {
        self.users.read().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    /// All users, by name.
    pub(crate) fn users(&self) -> Vec<Arc<User>> {
        self.users.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Returns each user that is in force or that the cluster has removed, with its source.
    pub(crate) fn sources(&self) -> Vec<(String, Source, Option<Definition>)> {
        let layers = self.layers();
        layers.names().into_iter().map(|name| (name.clone(), layers.source(&name), layers.definition(&name))).collect()
    }

    /// Puts the definition of a user in force. Returns whether an existing user was changed or removed.
    fn publish(&self, layers: &Layers, name: &str) -> bool {
        match (self.user(name), layers.definition(name)) {
            (Some(user), Some(definition)) if *user.definition() == definition => false,
            (Some(user), Some(definition)) => {
                user.define(definition);
                true
            }
            (Some(user), None) => {
                self.users.write().unwrap_or_else(PoisonError::into_inner).remove(name);
                user.log_out();
                true
            }
            (None, Some(definition)) => {
                let user = Arc::new(User::new(name, definition));
                self.users.write().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned(), user);
                false
            }
            (None, None) => false,
        }
    }

    /// Creates or changes a user at this node. Changes nothing if a rule is invalid.
    pub(crate) fn set(&self, name: &str, rules: &[&[u8]]) -> Result<Arc<User>, String> {
        let mut layers = self.layers();
        let mut definition = layers.definition(name).unwrap_or_default();
        definition.apply_all(rules)?;
        if self.user(name).is_none() && self.users.read().unwrap_or_else(PoisonError::into_inner).len() >= MAX_USERS {
            return Err(format!("too many users: the limit is {MAX_USERS}"));
        }
        layers.overrides.insert(name.to_owned(), Some(definition));
        self.publish(&layers, name);
        Ok(self.user(name).expect("it has a definition"))
    }

    /// Removes a user at this node, and returns whether it existed. `default` is never removed.
    pub(crate) fn remove(&self, name: &str) -> bool {
        let mut layers = self.layers();
        if name == DEFAULT || layers.definition(name).is_none() {
            return false;
        }
        if layers.own.contains_key(name) || layers.cluster.contains_key(name) {
            layers.overrides.insert(name.to_owned(), None);
        } else {
            layers.overrides.remove(name);
        }
        self.publish(&layers, name)
    }

    /// Replaces this node's own users with those of a file. Returns the names of the users that were removed or changed.
    fn replace(&self, mut loaded: BTreeMap<String, Definition>) -> Vec<String> {
        let mut layers = self.layers();
        loaded.entry(DEFAULT.to_owned()).or_insert_with(|| self.default_fallback.clone());
        let mut names = layers.names();
        names.extend(loaded.keys().cloned());
        layers.own = loaded;
        layers.overrides.clear();
        names.into_iter().filter(|name| self.publish(&layers, name)).collect()
    }

    /// Returns the cluster's entry for a user after these rules. A user that the cluster does not know yet starts as this
    /// node's own, if it has one.
    pub(crate) fn edit_entry(
        &self,
        known: Option<Entry>,
        name: &str,
        rules: &[&[u8]],
        now: u64,
    ) -> Result<Entry, String> {
        let (created_at, mut definition) = match known {
            Some(Entry::Defined { created_at, definition }) => (created_at, definition),
            Some(Entry::Removed) => (now, Definition::default()),
            Some(Entry::Unset) | None => (now, self.layers().definition(name).unwrap_or_default()),
        };
        definition.apply_all(rules)?;
        if name == DEFAULT && definition.is_open() && !self.layers().own[DEFAULT].is_open() {
            return Err(
                "this node's flags or ACL file protect the user default, and the cluster cannot undo that".into()
            );
        }
        Ok(Entry::Defined { created_at, definition })
    }

    /// Puts the cluster's users in force, and returns those that have changed.
    pub(crate) fn apply_cluster_users(&self, users: &ClusterUsers) -> Vec<ChangedUser> {
        let mut layers = self.layers();
        let mut changed = Vec::new();
        for (name, revision) in users.revisions() {
            if layers.revisions.insert(name.clone(), revision) == Some(revision) {
                continue;
            }
            let known = self.user(&name);
            let is_other_user = layers.set_cluster_entry(&name, users.get(&name).unwrap_or(Entry::Unset));
            self.publish(&layers, &name);
            let Some(user) = known else { continue };
            if is_other_user {
                user.log_out();
            }
            changed.push(ChangedUser { user, is_logged_out: is_other_user || self.user(&name).is_none() });
        }
        changed
    }

    /// Reloads the ACL file. Returns the names of the users that were removed or changed.
    pub(crate) fn load(&self, may_open: bool) -> Result<Vec<String>, String> {
        let path = self.file.as_ref().ok_or(NO_FILE)?;
        let loaded = file::read(path)?;
        let is_protected = !self.layers().users_of_file()[DEFAULT].is_open();
        if !may_open && is_protected && loaded.get(DEFAULT).unwrap_or(&self.default_fallback).is_open() {
            return Err("the file would let clients in without a password: use ACL LOAD if that is intended".to_owned());
        }
        self.apply_file(loaded, path)
    }

    /// Applies the users of the file, unless that would undo `--requirepass`. Warns if it leaves the node open.
    fn apply_file(&self, loaded: BTreeMap<String, Definition>, path: &Path) -> Result<Vec<String>, String> {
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
        Ok(self.replace(loaded))
    }

    /// Writes this node's own users to the file.
    pub(crate) fn save(&self) -> Result<(), String> {
        let path = self.file.as_ref().ok_or(NO_FILE)?;
        // The lock of the layers is not held meanwhile, because the network thread takes it.
        let _guard = self.save_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let saved = self.layers().users_of_file();
        let users: Vec<Arc<User>> = saved.iter().map(|(name, it)| Arc::new(User::new(name, it.clone()))).collect();
        file::write(path, &users).map_err(|why| {
            tracing::error!("cannot save the users to {}: {why}", path.display());
            "There was an error trying to save the ACLs. Please check the server logs for more information".to_owned()
        })?;
        self.layers().own = saved;
        Ok(())
    }
}

const NO_FILE: &str = "This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER \
    command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis \
    configuration.";
