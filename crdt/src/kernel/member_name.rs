//! [`MemberName`], the name of a JSON member in an address.

use std::cmp::Ordering;
use std::ops::Deref;
use std::sync::Arc;

/// A name that its clones share. The address of every place inside a member has its name, which may be very long.
#[derive(Clone, Debug, Eq)]
pub(crate) struct MemberName(Arc<str>);

impl From<&str> for MemberName {
    fn from(name: &str) -> Self {
        Self(name.into())
    }
}

impl Deref for MemberName {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl Ord for MemberName {
    fn cmp(&self, other: &Self) -> Ordering {
        // A search among the addresses inside one member would otherwise read its name at each step.
        if Arc::ptr_eq(&self.0, &other.0) { Ordering::Equal } else { self.0.cmp(&other.0) }
    }
}

impl PartialOrd for MemberName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for MemberName {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}
