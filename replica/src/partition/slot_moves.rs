//! Moves of keys between partitions, and the removals and TTLs that have to follow them.

pub(super) mod moved_cells;
mod references;
pub(super) mod removed_entries;
pub(super) mod retraction;
