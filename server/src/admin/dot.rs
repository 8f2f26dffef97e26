//! The `DOT.*` commands: siblings, quorums and cluster administration.

pub(crate) mod anti_entropy;
pub(crate) mod buckets;
pub(crate) mod faults;
pub(crate) mod layout;
pub(crate) mod loss;
pub(crate) mod status;
pub(crate) mod with;
