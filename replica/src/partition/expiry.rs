//! TTLs of keys and of hash fields. Reads [`hide`] what has expired, and the indexes tell a sweep what to remove.

pub(super) mod field_index;
mod field_ttl;
pub(super) mod hide;
pub(super) mod key_index;
pub(super) mod key_ttl;
