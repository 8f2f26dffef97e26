//! The foundation of every type: dot stores, the state with its causal context, and edits.

pub(crate) mod by_field;
pub(crate) mod dot_map;
pub(crate) mod edit;
pub(crate) mod journal;
pub(crate) mod lattice;
pub(crate) mod member_name;
#[cfg(feature = "hub")]
pub(crate) mod rebase;
pub(crate) mod renaming;
pub(crate) mod repair;
#[cfg(feature = "hub")]
pub(crate) mod replay;
pub(crate) mod replica;
pub(crate) mod runs;
pub(crate) mod session;
pub(crate) mod stable;
pub(crate) mod state;
pub(crate) mod store;
pub(crate) mod twins;
pub(crate) mod undo;
