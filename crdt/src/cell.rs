//! Cells: the entries that a server stores under their dots, and the rules by which they are read.

pub(crate) mod decimal;
pub(crate) mod entry;
pub mod rules;
pub(crate) mod tally;
