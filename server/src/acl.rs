//! Users, passwords and permissions, in the syntax of Redis ACLs. Each node has its own users, saved in `--aclfile`.
//!
//! A session holds its [`User`]. One atomic load shows whether the user is unrestricted; only other users' commands are
//! checked against their [`Rights`]. A script or transaction that executes on another node carries the rights as text,
//! because that node has different users.

mod access;
mod catalog;
mod commands;
mod file;
mod log;
mod patterns;
mod rights;
mod selector;
pub(crate) mod tokens;
mod user;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

pub(crate) use access::Access;
pub(crate) use access::{Denied, Required};
pub(crate) use catalog::{CATEGORIES, Catalog, CommandId};
pub(crate) use log::{AclLog, LogContext};
pub use rights::Rights;
pub(crate) use user::Definition;
pub use user::User;

use crate::config::ServeOptions;
use crate::error::Error;

/// The user of unauthenticated connections.
pub(crate) const DEFAULT: &str = "default";
/// The maximum number of users.
const MAX_USERS: usize = 65_536;

/// The users of a node.
pub struct Acl {
    users: RwLock<BTreeMap<String, Arc<User>>>,
    default: Arc<User>,
    /// The definition of `default` if the ACL file has none.
    default_fallback: Definition,
    /// Serializes changes.
    change_lock: Mutex<()>,
    file: Option<PathBuf>,
    /// The log of denied commands and logins.
    pub(crate) log: AclLog,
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
        let change_lock = Mutex::new(());
        let acl = Self { users, default, default_fallback: definition, change_lock, file, log: AclLog::default() };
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

    fn with<T>(&self, work: impl FnOnce(&mut BTreeMap<String, Arc<User>>) -> T) -> T {
        work(&mut self.users.write().unwrap_or_else(PoisonError::into_inner))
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

    /// Creates or changes a user. Changes nothing if a rule is invalid.
    pub(crate) fn set(&self, name: &str, rules: &[&[u8]]) -> Result<Arc<User>, String> {
        let _guard = self.change_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let known = self.user(name);
        let mut definition =
            known.as_ref().map_or_else(Definition::default, |user| Definition::clone(&user.definition()));
        definition.apply_all(rules)?;
        match known {
            Some(user) => {
                user.define(definition);
                Ok(user)
            }
            None if self.users().len() >= MAX_USERS => Err(format!("too many users: the limit is {MAX_USERS}")),
            None => {
                let user = Arc::new(User::new(name, definition));
                self.with(|users| users.insert(name.to_owned(), Arc::clone(&user)));
                Ok(user)
            }
        }
    }

    /// Removes a user and returns whether it existed. `default` is never removed.
    pub(crate) fn remove(&self, name: &str) -> bool {
        let _guard = self.change_lock.lock().unwrap_or_else(PoisonError::into_inner);
        name != DEFAULT && self.with(|users| users.remove(name)).inspect(|user| user.log_out()).is_some()
    }

    /// Replaces all users with those of a file. Returns the names of those that were removed or changed.
    fn replace(&self, mut loaded: BTreeMap<String, Definition>) -> Vec<String> {
        let _guard = self.change_lock.lock().unwrap_or_else(PoisonError::into_inner);
        loaded.entry(DEFAULT.to_owned()).or_insert_with(|| self.default_fallback.clone());
        let mut changed = Vec::new();
        self.with(|users| {
            for (name, user) in users.extract_if(.., |name, _| !loaded.contains_key(name)) {
                user.log_out();
                changed.push(name);
            }
            for (name, definition) in loaded {
                match users.get(&name) {
                    Some(user) if *user.definition() == definition => {}
                    Some(user) => {
                        user.define(definition);
                        changed.push(name);
                    }
                    None => drop(users.insert(name.clone(), Arc::new(User::new(&name, definition)))),
                }
            }
        });
        changed
    }

    /// Reloads the ACL file. Returns the names of the users that were removed or changed.
    pub(crate) fn load(&self, may_open: bool) -> Result<Vec<String>, String> {
        let path = self.file.as_ref().ok_or(NO_FILE)?;
        let loaded = file::read(path)?;
        if !may_open && !self.is_open() && loaded.get(DEFAULT).unwrap_or(&self.default_fallback).is_open() {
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

    /// Writes all users to the file.
    pub(crate) fn save(&self) -> Result<(), String> {
        let path = self.file.as_ref().ok_or(NO_FILE)?;
        let _guard = self.change_lock.lock().unwrap_or_else(PoisonError::into_inner);
        file::write(path, &self.users()).map_err(|why| {
            tracing::error!("cannot save the users to {}: {why}", path.display());
            "There was an error trying to save the ACLs. Please check the server logs for more information".to_owned()
        })
    }
}

const NO_FILE: &str = "This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER \
    command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis \
    configuration.";
