//! Cells: the entries that a server stores under their dots, and the rules for reading them.

pub(crate) mod decimal;
pub(crate) mod entry;
pub mod rules;
pub(crate) mod tally;
