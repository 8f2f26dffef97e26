//! The foundation of every type: dot stores, the state with its causal context, and edits.

pub(crate) mod edit;
pub(crate) mod lattice;
pub(crate) mod replica;
pub(crate) mod session;
pub(crate) mod state;
pub(crate) mod store;
