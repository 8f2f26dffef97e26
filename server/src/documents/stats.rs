//! The counters of the devices that sync documents.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Every device repeats an upload whose check has failed, so not each failure is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The counters of a node's devices.
#[derive(Debug, Default)]
pub(crate) struct DeviceStats {
    /// The connections that were authorized and have not ended.
    pub(crate) connected: AtomicU64,
    /// The connections that were refused for their token, or for the lack of one.
    pub(crate) refused: AtomicU64,
    /// The connections, uploads and subscriptions that were refused or ended at a quota.
    pub(crate) over_quota: AtomicU64,
    /// The uploads that their bucket's function has refused.
    pub(crate) refused_uploads: AtomicU64,
    /// The uploads whose function was missing, has failed or has timed out.
    pub(crate) failed_checks: AtomicU64,
    failure_logged_at: Mutex<Option<Instant>>,
}

impl DeviceStats {
    pub(crate) fn note_failed_check(&self, key: &[u8], why: &str) {
        self.failed_checks.fetch_add(1, Relaxed);
        let mut logged_at = self.failure_logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            let key = String::from_utf8_lossy(key);
            tracing::warn!("devices cannot upload to {key:?}, because the bucket's CHECK has failed: {why:?}");
        }
    }
}
