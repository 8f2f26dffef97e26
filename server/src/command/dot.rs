//! The `DOT.*` commands: siblings, quorums and cluster administration.

pub(crate) mod anti_entropy;
pub(super) mod buckets;
pub(super) mod causal;
pub(super) mod coverage;
pub(crate) mod devices;
mod explain;
pub(crate) mod export;
pub(super) mod faults;
pub(super) mod layout;
pub(super) mod loss;
pub(crate) mod modes;
mod slot_buckets;
pub(super) mod status;
pub(crate) mod with;
