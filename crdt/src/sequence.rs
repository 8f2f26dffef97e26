//! Sequences and text, and the rope that indexes them.

pub(crate) mod rope;
pub(crate) mod seq;
pub(crate) mod text;
