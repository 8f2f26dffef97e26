//! Local writes: each mints a dot, and replaces the entries that it has seen. Start at [`execute`].
//!
//! A key with one entry in each cell takes the shorter way in [`plain`](super::plain).

pub(super) mod cancellation;
mod clear;
pub(super) mod elision;
pub(super) mod eviction;
pub(super) mod execute;
pub(super) mod feed;
pub(in crate::partition) mod history;
pub(super) mod increment;
pub(super) mod notes;
pub(super) mod pending;
pub(super) mod remove_by_prefix;
mod remove_plain;
pub(super) mod target;
mod trim;
