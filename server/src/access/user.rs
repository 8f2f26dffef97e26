//! An ACL user: its enabled flag, passwords and permissions.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use replica::Author;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use tokio::sync::watch;

use crate::access::rights::Rights;
use crate::access::selector::{SYNTAX, Selector};
use crate::access::{Access, DEFAULT, Required};

/// The maximum number of passwords, and of selectors, per user.
const MAX_PASSWORDS: usize = 128;
const MAX_SELECTORS: usize = 128;

/// The SHA-256 of a password in hex, as in ACL files.
pub(crate) fn hash(password: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(password))
}

/// Returns the number by which a key's history names a user.
pub(crate) fn author_of(name: &str) -> Author {
    NonZeroU64::new(xxhash_rust::xxh3::xxh3_64(name.as_bytes())).filter(|_| name != DEFAULT)
}

/// The settings of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Definition {
    is_enabled: bool,
    is_nopass: bool,
    password_hashes: Vec<String>,
    /// The `sanitize-payload` flag. It is only displayed, because `RESTORE` always validates.
    sanitize_flag: Option<&'static str>,
    pub(crate) rights: Rights,
}

impl Default for Definition {
    /// A new user: disabled, with no permissions.
    fn default() -> Self {
        let rights = Rights(vec![Selector::default()]);
        Self { is_enabled: false, is_nopass: false, password_hashes: Vec::new(), sanitize_flag: None, rights }
    }
}

impl Definition {
    /// An enabled user with no password and all permissions.
    pub(crate) fn unrestricted() -> Self {
        Self { is_enabled: true, is_nopass: true, rights: Rights::all(), ..Self::default() }
    }

    pub(super) fn set_password(&mut self, password: &[u8]) {
        self.is_nopass = false;
        self.password_hashes = vec![hash(password)];
    }

    /// Returns whether any client can log in as this user.
    pub(crate) fn is_open(&self) -> bool {
        self.is_enabled && self.is_nopass
    }

    /// Returns whether the user is `nopass`, which makes `AUTH <password>` an error.
    pub(crate) fn is_nopass(&self) -> bool {
        self.is_nopass
    }

    pub(super) fn with_passwords_of(&self, other: &Self) -> Self {
        Self { is_nopass: other.is_nopass, password_hashes: other.password_hashes.clone(), ..self.clone() }
    }

    pub(crate) fn accepts_password(&self, password: &[u8]) -> bool {
        self.accepts_hash(&hash(password))
    }

    pub(crate) fn accepts_hash(&self, given: &str) -> bool {
        // Compare with every password, so that the time reveals nothing.
        let known = self.password_hashes.iter().filter(|known| known.as_bytes().ct_eq(given.as_bytes()).into());
        let is_known = known.count() > 0;
        self.is_enabled && (self.is_nopass || is_known)
    }

    /// Returns a definition that accepts only the passwords, and allows only the commands, that both do.
    pub(crate) fn intersection(&self, other: &Self) -> Self {
        let mut password_hashes =
            if self.is_nopass { other.password_hashes.clone() } else { self.password_hashes.clone() };
        password_hashes.retain(|digest| other.is_nopass || other.password_hashes.contains(digest));
        Self {
            is_enabled: self.is_enabled && other.is_enabled,
            is_nopass: self.is_nopass && other.is_nopass,
            password_hashes,
            sanitize_flag: self.sanitize_flag,
            rights: self.rights.intersection(&other.rights),
        }
    }

    /// Parses the result of [`Definition::describe`].
    pub(crate) fn parse(rules: &[u8]) -> Result<Self, String> {
        let words: Vec<&[u8]> = rules.split(|byte| *byte == b' ').collect();
        let mut definition = Self::default();
        definition.apply_all(&words)?;
        Ok(definition)
    }

    /// Applies rules in order. A selector in parentheses may span several. The error names the invalid rule.
    pub(super) fn apply_all(&mut self, rules: &[&[u8]]) -> Result<(), String> {
        for rule in join_selectors(rules)? {
            let text = String::from_utf8_lossy(&rule);
            self.apply(&rule).map_err(|why| format!("Error in ACL SETUSER modifier '{text}': {why}"))?;
        }
        Ok(())
    }

    fn apply(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        match rule.to_ascii_lowercase().as_slice() {
            b"on" => self.is_enabled = true,
            b"off" => self.is_enabled = false,
            flag @ (b"nopass" | b"resetpass") => {
                self.is_nopass = flag == b"nopass";
                self.password_hashes.clear();
            }
            b"reset" => *self = Self { sanitize_flag: Some("sanitize-payload"), ..Self::default() },
            b"clearselectors" => self.rights.0.truncate(1),
            b"sanitize-payload" => self.sanitize_flag = Some("sanitize-payload"),
            b"skip-sanitize-payload" => self.sanitize_flag = Some("skip-sanitize-payload"),
            _ => return self.apply_prefixed(rule),
        }
        Ok(())
    }

    fn apply_prefixed(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        match rule.split_first() {
            Some((b'>', password)) => self.add_password(hash(password)),
            Some((b'#', digest)) => self.add_password(parse_digest(digest)?),
            Some((b'<', password)) => self.remove_password(&hash(password)),
            Some((b'!', digest)) => self.remove_password(&parse_digest(digest)?),
            Some((b'(', rest)) => {
                let rules = rest.strip_suffix(b")").ok_or(SYNTAX)?;
                // An inner `)` would end the selector when it is read back from a file.
                if rules.contains(&b')') {
                    return Err(SYNTAX);
                }
                if self.rights.0.len() > MAX_SELECTORS {
                    return Err("Too many selectors for one user");
                }
                let mut selector = Selector::default();
                let mut words = rules.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
                words.try_for_each(|rule| selector.apply(rule))?;
                self.rights.0.push(selector);
                Ok(())
            }
            _ => self.rights.0.first_mut().map_or(Err(SYNTAX), |root| root.apply(rule)),
        }
    }

    fn add_password(&mut self, digest: String) -> Result<(), &'static str> {
        self.is_nopass = false;
        if self.password_hashes.contains(&digest) {
            return Ok(());
        }
        if self.password_hashes.len() >= MAX_PASSWORDS {
            return Err("Too many passwords for one user");
        }
        self.password_hashes.push(digest);
        Ok(())
    }

    fn remove_password(&mut self, digest: &str) -> Result<(), &'static str> {
        let before = self.password_hashes.len();
        self.password_hashes.retain(|known| known != digest);
        let is_removed = self.password_hashes.len() < before;
        is_removed.then_some(()).ok_or("The password you are trying to remove from the user does not exist")
    }

    /// `on` or `off`, `nopass`, `sanitize-payload`.
    pub(crate) fn flags(&self) -> Vec<&'static str> {
        let on = if self.is_enabled { "on" } else { "off" };
        [on].into_iter().chain(self.is_nopass.then_some("nopass")).chain(self.sanitize_flag).collect()
    }

    /// The SHA-256 of each password.
    pub(crate) fn passwords(&self) -> &[String] {
        &self.password_hashes
    }

    /// Returns the fields of each selector, the root selector first.
    pub(crate) fn selectors(&self) -> impl Iterator<Item = [(&'static str, Vec<u8>); 3]> + '_ {
        self.rights.0.iter().map(Selector::parts)
    }

    /// Formats the definition as rules.
    pub(crate) fn describe(&self) -> Vec<u8> {
        let mut words: Vec<Vec<u8>> = self.flags().into_iter().map(|flag| flag.as_bytes().to_vec()).collect();
        words.extend(self.password_hashes.iter().map(|digest| format!("#{digest}").into_bytes()));
        words.push(self.rights.describe());
        words.join(&b' ')
    }
}

fn parse_digest(digest: &[u8]) -> Result<String, &'static str> {
    let is_valid = digest.len() == 64 && digest.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let why = "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters";
    if is_valid { Ok(String::from_utf8_lossy(digest).into_owned()) } else { Err(why) }
}

/// Joins the rules inside parentheses into one.
fn join_selectors(mut rules: &[&[u8]]) -> Result<Vec<Vec<u8>>, String> {
    let mut joined = Vec::new();
    while let Some(first) = rules.first() {
        let last = if first.starts_with(b"(") { rules.iter().position(|rule| rule.ends_with(b")")) } else { Some(0) };
        let Some(last) = last else {
            let first = String::from_utf8_lossy(first);
            return Err(format!("Unmatched parenthesis in acl selector starting at '{first}'."));
        };
        joined.push(rules[..=last].join(&b' '));
        rules = &rules[last + 1..];
    }
    Ok(joined)
}

/// An ACL user, shared by its sessions. Its permissions can change while they hold it.
#[derive(Debug)]
pub struct User {
    name: String,
    pub(crate) author: Author,
    is_unrestricted: AtomicBool,
    definition: RwLock<Arc<Definition>>,
    /// The number of times that the user was logged out everywhere. Receivers are also woken by a new definition.
    logouts: watch::Sender<u64>,
}

impl User {
    pub(crate) fn new(name: &str, definition: Definition) -> Self {
        let is_unrestricted = AtomicBool::new(definition.rights.is_all());
        Self {
            name: name.to_owned(),
            author: author_of(name),
            is_unrestricted,
            definition: RwLock::new(Arc::new(definition)),
            logouts: watch::Sender::new(0),
        }
    }

    /// Creates a stand-alone user from the rights that came with a forwarded command.
    pub(crate) fn with_rights(name: &str, rights: Rights) -> Arc<Self> {
        Arc::new(Self::new(name, Definition { rights, ..Definition::default() }))
    }

    /// Returns the unrestricted user for the node's own requests.
    pub(crate) fn internal() -> Arc<Self> {
        static INTERNAL: OnceLock<Arc<User>> = OnceLock::new();
        Arc::clone(INTERNAL.get_or_init(|| Arc::new(Self::new(DEFAULT, Definition::unrestricted()))))
    }

    /// Returns the user's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether the user is unrestricted, in which case no other check is needed.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.is_unrestricted.load(Ordering::Relaxed)
    }

    pub(crate) fn definition(&self) -> Arc<Definition> {
        Arc::clone(&self.definition.read())
    }

    pub(super) fn define(&self, definition: Definition) {
        let mut current = self.definition.write();
        self.is_unrestricted.store(definition.rights.is_all(), Ordering::Relaxed);
        *current = Arc::new(definition);
        drop(current);
        self.logouts.send_modify(|_| {});
    }

    /// Revokes the user's streams and blocked commands.
    pub(crate) fn log_out(&self) {
        self.logouts.send_modify(|count| *count += 1);
    }

    /// Returns a future that ends once the user is logged out, or changed so that it fails a check.
    pub(crate) fn revocation<F: Fn(&Self) -> bool>(
        self: &Arc<Self>,
        is_allowed: F,
    ) -> impl Future<Output = ()> + use<F> {
        let user = Arc::clone(self);
        let mut changes = self.logouts.subscribe();
        let logouts = *changes.borrow();
        async move {
            while *changes.borrow_and_update() == logouts && is_allowed(&user) {
                // The sender is part of the user.
                let _ = changes.changed().await;
            }
        }
    }

    /// Returns whether the user has a command that writes, on every key with a prefix.
    pub(crate) fn may_write_prefix(&self, prefix: &[u8]) -> bool {
        self.is_unrestricted() || self.definition().rights.0.iter().any(|selector| selector.may_write_prefix(prefix))
    }

    /// Returns whether the user's key patterns grant this access to a key.
    pub(crate) fn may_access(&self, key: &[u8], access: Access) -> bool {
        self.is_unrestricted()
            || self.definition().rights.check(&Required { keys: vec![(key, access)], ..Required::default() }).is_ok()
    }

    /// Returns the user's permissions.
    pub(crate) fn rights(&self) -> Rights {
        self.definition().rights.clone()
    }

    /// A line of ACL LIST, and of the file.
    pub(crate) fn describe(&self) -> Vec<u8> {
        [b"user ", self.name.as_bytes(), b" ", &self.definition().describe()].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defined(rules: &str) -> Result<Definition, String> {
        let mut definition = Definition::default();
        definition.apply_all(&rules.split(' ').map(str::as_bytes).collect::<Vec<_>>()).map(|()| definition)
    }

    #[test]
    fn password_works_until_removed_and_only_while_the_user_is_enabled() {
        let mut user = defined("on >one >two").unwrap();
        assert!(user.accepts_password(b"one") && user.accepts_password(b"two"));
        assert!(!user.accepts_password(b"three") && !user.accepts_password(b""));
        user.apply(b"<one").unwrap();
        assert!(!user.accepts_password(b"one") && user.accepts_password(b"two"));
        user.apply(b"nopass").unwrap();
        assert!(user.accepts_password(b"anything") && user.is_open());
        user.apply(b">three").unwrap();
        assert!(!user.accepts_password(b"anything") && user.accepts_password(b"three"));
        user.apply(b"off").unwrap();
        assert!(!user.accepts_password(b"three"));
        let digest = hash(b"three");
        assert!(defined(&format!("on #{digest}")).unwrap().accepts_password(b"three"));
        assert!(!defined(&format!("on #{digest} !{digest}")).unwrap().accepts_password(b"three"));
    }

    #[test]
    fn user_round_trips_through_its_acl_list_line() {
        for rules in
            ["off", "on nopass ~* &* +@all", "on >x ~a:* %R~b &c* +@read -@dangerous +config|get (~x +get) (+del ~y)"]
        {
            let user = User::new("u", defined(rules).unwrap());
            let text = String::from_utf8(user.describe()).unwrap();
            let again = defined(text.strip_prefix("user u ").unwrap()).unwrap();
            assert_eq!(again, *user.definition(), "{text}");
        }
    }

    #[test]
    fn selector_with_unbalanced_parentheses_or_a_user_flag_is_rejected() {
        assert_eq!(defined("(+get ~x").unwrap_err(), "Unmatched parenthesis in acl selector starting at '(+get'.");
        assert!(defined("(nopass)").unwrap_err().contains("Syntax error"));
        assert!(defined("( +get ~x )").is_ok());
        for rules in [&[&b"(~a) +get)"[..]][..], &[b"(~a)b", b"+get)"], &[b"(~a))"]] {
            let why = Definition::default().apply_all(rules).expect_err("what is saved could not be read again");
            assert!(why.ends_with("Syntax error"), "{why}");
        }
    }
}
