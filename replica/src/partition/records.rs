//! Loads and stores the records of keys and cells. Every write and merge goes through [`cells`].

pub(super) mod actor_table_recovery;
pub(super) mod cells;
pub(super) mod cursor;
pub(super) mod large_value;
pub(super) mod meta;
pub(super) mod meter;
pub(super) mod open;
pub(super) mod overlap;
pub(crate) mod replay;
pub(super) mod walk;
