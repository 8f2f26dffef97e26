//! Key patterns, each with the access that it grants, and channel patterns.

use crate::access::required::Access;
use crate::base::glob;

/// The maximum number of key patterns, or of channel patterns, in a selector.
const MAX_PATTERNS: usize = 4_096;

/// A set of names: all, or those that match a pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Patterns {
    is_all: bool,
    globs: Vec<(Vec<u8>, Access)>,
}

impl Patterns {
    pub(crate) fn all() -> Self {
        Self { is_all: true, globs: Vec::new() }
    }

    pub(crate) fn is_all(&self) -> bool {
        self.is_all
    }

    /// Grants access to a pattern. Fails with the error `redundant` if everything is allowed already.
    pub(crate) fn add(&mut self, pattern: &[u8], access: Access, redundant: &'static str) -> Result<(), &'static str> {
        if pattern == b"*" && access == Access::BOTH {
            *self = Self::all();
            return Ok(());
        }
        if self.is_all {
            return Err(redundant);
        }
        let is_full = self.globs.len() >= MAX_PATTERNS;
        match self.globs.iter_mut().find(|(known, _)| known == pattern) {
            Some((_, known)) => *known = known.union(access),
            None if is_full => return Err("Too many patterns for one user"),
            None => self.globs.push((pattern.to_vec(), access)),
        }
        Ok(())
    }

    /// Returns whether a pattern grants this access to the name.
    pub(super) fn allows(&self, name: &[u8], access: Access) -> bool {
        self.is_all
            || self.globs.iter().any(|(pattern, granted)| granted.covers(access) && glob::matches(pattern, name))
    }

    /// Returns whether this exact pattern is granted.
    pub(crate) fn contains(&self, pattern: &[u8]) -> bool {
        self.is_all || self.globs.iter().any(|(known, _)| known == pattern)
    }

    /// Returns whether this access is granted to every name.
    pub(super) fn allows_all(&self, access: Access) -> bool {
        self.is_all || self.globs.iter().any(|(pattern, granted)| granted.covers(access) && pattern == b"*")
    }

    /// Returns whether this access is granted to every name with a prefix.
    pub(super) fn allows_prefix(&self, prefix: &[u8], access: Access) -> bool {
        // A pattern that ends with a wildcard matches every extension of a name that it matches.
        let is_open_ended =
            |pattern: &[u8]| pattern.ends_with(b"*") && glob::matches(pattern, &[prefix, b"\0"].concat());
        self.is_all
            || self.globs.iter().any(|(pattern, granted)| {
                granted.covers(access) && glob::matches(pattern, prefix) && is_open_ended(pattern)
            })
    }

    /// Returns the patterns that both have, each with the access that both grant.
    pub(crate) fn intersection(&self, other: &Self) -> Self {
        if self.is_all || other.is_all {
            return if self.is_all { other.clone() } else { self.clone() };
        }
        let mut globs = Vec::new();
        for (pattern, granted) in &self.globs {
            let Some((_, also_granted)) = other.globs.iter().find(|(known, _)| known == pattern) else { continue };
            let access = granted.intersection(*also_granted);
            if access != Access::NONE {
                globs.push((pattern.clone(), access));
            }
        }
        Self { is_all: false, globs }
    }

    /// Formats the patterns as rules, each with its prefix.
    pub(crate) fn describe(&self, sign: &str) -> Vec<u8> {
        if self.is_all {
            return [sign.as_bytes(), b"*"].concat();
        }
        let shown = self.globs.iter().map(|(pattern, granted)| {
            let sign = match *granted {
                Access::READ => "%R~",
                Access::WRITE => "%W~",
                _ => sign,
            };
            [sign.as_bytes(), pattern].concat()
        });
        shown.collect::<Vec<_>>().join(&b' ')
    }
}
