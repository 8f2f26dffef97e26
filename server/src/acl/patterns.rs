//! Key patterns, each with the access that it grants, and channel patterns.

use crate::acl::access::Access;
use crate::glob;

/// The maximum number of key patterns, or of channel patterns, in a selector.
const PATTERNS: usize = 4_096;

/// A set of names: all, or those that match a pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Patterns {
    is_all: bool,
    like: Vec<(Vec<u8>, Access)>,
}

/// The reason a pattern is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoPattern {
    /// Everything is allowed already.
    Void,
    TooMany,
}

impl Patterns {
    pub(super) fn all() -> Self {
        Self { is_all: true, like: Vec::new() }
    }

    pub(super) fn is_all(&self) -> bool {
        self.is_all
    }

    pub(super) fn add(&mut self, pattern: &[u8], access: Access) -> Result<(), NoPattern> {
        if pattern == b"*" && access == Access::BOTH {
            *self = Self::all();
            return Ok(());
        }
        if self.is_all {
            return Err(NoPattern::Void);
        }
        let is_full = self.like.len() >= PATTERNS;
        match self.like.iter_mut().find(|(known, _)| known == pattern) {
            Some((_, known)) => *known = known.and(access),
            None if is_full => return Err(NoPattern::TooMany),
            None => self.like.push((pattern.to_vec(), access)),
        }
        Ok(())
    }

    /// Returns whether a pattern grants this access to the name.
    pub(super) fn match_name(&self, name: &[u8], access: Access) -> bool {
        self.is_all || self.like.iter().any(|(pattern, may)| may.covers(access) && glob::matches(pattern, name))
    }

    /// Returns whether this exact pattern is granted.
    pub(super) fn have(&self, pattern: &[u8]) -> bool {
        self.is_all || self.like.iter().any(|(known, _)| known == pattern)
    }

    /// Returns whether this access is granted to every name.
    pub(super) fn cover_all(&self, access: Access) -> bool {
        self.is_all || self.like.iter().any(|(pattern, may)| may.covers(access) && pattern == b"*")
    }

    /// Formats the patterns as rules, each with its prefix.
    pub(super) fn describe(&self, sign: &str) -> Vec<u8> {
        if self.is_all {
            return [sign.as_bytes(), b"*"].concat();
        }
        let shown = self.like.iter().map(|(pattern, may)| {
            let sign = match *may {
                Access::READ => "%R~",
                Access::WRITE => "%W~",
                _ => sign,
            };
            [sign.as_bytes(), pattern].concat()
        });
        shown.collect::<Vec<_>>().join(&b' ')
    }
}
