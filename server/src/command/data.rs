//! The Redis commands on keys, one module for each type.

pub(super) mod bits;
pub(crate) mod blocking;
pub(super) mod cells;
mod comparisons;
pub(super) mod conflicts;
pub(super) mod copies;
pub(super) mod expiry;
pub(super) mod field_expiry;
pub(super) mod geo;
pub(super) mod hashes;
pub(crate) mod hyperloglog;
pub(super) mod json;
pub(crate) mod key_pages;
pub(super) mod keys;
pub(super) mod lcs;
pub(super) mod lists;
mod operands;
pub(crate) mod renames;
mod scan;
pub(super) mod sets;
mod sizes;
pub(super) mod sorted;
pub(super) mod sorting;
pub(crate) mod stores;
pub(super) mod streams;
pub(super) mod strings;
