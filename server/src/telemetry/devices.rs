//! The counters of the devices that sync documents.

use std::sync::atomic::AtomicU64;

/// The counters of a node's devices.
#[derive(Debug, Default)]
pub(crate) struct DeviceStats {
    /// The connections that were authorized and have not ended.
    pub(crate) connected: AtomicU64,
    /// The connections that were refused for their token, or for the lack of one.
    pub(crate) refused: AtomicU64,
    /// The connections, uploads and subscriptions that were refused or ended at a quota.
    pub(crate) over_quota: AtomicU64,
}
