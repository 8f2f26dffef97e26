//! The indexes that each replica derives from its own cells. Those of TTLs are in [`expiry`](super::expiry).

pub(super) mod conflicts;
pub(super) mod feeds;
pub(super) mod ranks;
pub(super) mod watches;
