//! Removes the history that no replica needs any more, once it has reached causal [`stability`].

pub(super) mod counters;
mod incarnations;
pub(super) mod residuals;
pub(super) mod stability;
