//! Namespaces: separate sets of keys within the same partitions, such as the databases of Redis.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

/// The start of a stored key that names its namespace. The number follows, and then the key.
const MARKER: &[u8] = b"\xff\x00dotns\xfe";

/// One of the [`Namespace::COUNT`] sets of keys. Keys of the default namespace are stored as they are.
///
/// ```
/// use replica::Namespace;
///
/// let second = Namespace::new(1).expect("there are sixteen");
/// assert_eq!(Namespace::split(&second.stored(b"cart")), (second, &b"cart"[..]));
/// assert_eq!(Namespace::default().stored(b"cart"), &b"cart"[..]);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub struct Namespace(u8);

impl Namespace {
    /// The number of namespaces.
    pub const COUNT: usize = 16;

    /// Returns the namespace with this number, if there is one.
    #[must_use]
    pub fn new(number: u8) -> Option<Self> {
        (usize::from(number) < Self::COUNT).then_some(Self(number))
    }

    /// Iterates over all namespaces.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..Self::COUNT as u8).map(Self)
    }

    /// Returns its number.
    #[must_use]
    pub fn index(self) -> usize {
        self.0.into()
    }

    /// Returns the name under which a key of this namespace is stored, and which a [`Request`](crate::Request) carries.
    #[must_use]
    #[inline]
    pub fn stored(self, key: &[u8]) -> Cow<'_, [u8]> {
        if self.0 == 0 && !key.starts_with(MARKER) { key.into() } else { [MARKER, &[self.0], key].concat().into() }
    }

    /// Returns the namespace and the key of a [stored name](Namespace::stored).
    #[must_use]
    #[inline]
    pub fn split(stored: &[u8]) -> (Self, &[u8]) {
        let marked = stored.strip_prefix(MARKER).and_then(<[u8]>::split_first);
        marked.and_then(|(number, key)| Some((Self::new(*number)?, key))).unwrap_or((Self(0), stored))
    }
}

impl std::fmt::Display for Namespace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl TryFrom<u8> for Namespace {
    type Error = &'static str;

    fn try_from(number: u8) -> Result<Self, Self::Error> {
        Self::new(number).ok_or("there is no such namespace")
    }
}

impl From<Namespace> for u8 {
    fn from(namespace: Namespace) -> Self {
        namespace.0
    }
}

/// The number of keys in each namespace but the default one. It is empty while they have none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeysByNamespace(pub(crate) Vec<u64>);

impl KeysByNamespace {
    /// Records that a key was present or not, and is now.
    #[inline]
    pub(crate) fn update(&mut self, namespace: Namespace, (was, is): (bool, bool)) {
        let Some(at) = namespace.index().checked_sub(1).filter(|_| was != is) else { return };
        self.0.resize(self.0.len().max(at + 1), 0);
        self.0[at] = (self.0[at] + u64::from(is)).saturating_sub(u64::from(was));
        while self.0.pop_if(|keys| *keys == 0).is_some() {}
    }

    /// Returns the keys of a namespace, given those of all.
    pub(crate) fn of(&self, namespace: Namespace, all: u64) -> u64 {
        match namespace.index().checked_sub(1) {
            Some(at) => self.0.get(at).copied().unwrap_or(0),
            None => all.saturating_sub(self.0.iter().sum()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_that_looks_like_a_namespace_prefix_decodes_to_its_own_namespace_and_name() {
        let forged = Namespace(3).stored(b"k").into_owned();
        for namespace in Namespace::all() {
            for key in [&b""[..], b"k", MARKER, &forged] {
                assert_eq!(Namespace::split(&namespace.stored(key)), (namespace, key));
            }
        }
    }
}
