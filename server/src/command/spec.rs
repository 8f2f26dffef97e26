//! The description of a command, and the registry that finds it by name.

pub(super) mod access;
pub(crate) mod categories;
pub(crate) mod subcommands;
