//! The application's [procedures](procedure), which read and write the [`keys`] of a partition on its coordinator.

pub(super) mod execute;
pub(super) mod keys;
mod map;
pub(crate) mod procedure;
pub(super) mod reach;
pub(crate) mod reduced;
pub(super) mod results;
pub(super) mod trial;
