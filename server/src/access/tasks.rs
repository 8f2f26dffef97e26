//! The task that keeps the TLS certificates current.

use std::time::Duration;

use tokio::time::Instant;

use crate::base::BaseState;
use crate::base::net::tls::certificates::{DAY, expiry_warning};
use crate::base::tasks::{Task, every};

const CERTIFICATE_CHECK_TIME: Duration = Duration::from_secs(5);

/// Reloads certificates whose files were replaced, and warns daily of those that expire soon.
pub(crate) async fn watch_certificates(task: Task, node: &BaseState) {
    let certificates = &node.certificates;
    let mut checks = every(CERTIFICATE_CHECK_TIME);
    let mut warned_at: Option<Instant> = None;
    loop {
        checks.tick().await;
        task.start_round();
        match certificates.reload_if_changed() {
            Ok(false) => {}
            Ok(true) => {
                tracing::info!("reloaded the certificates: new connections use them");
                warned_at = None;
            }
            Err(why) => tracing::warn!("{why}; keeping the current certificates"),
        }
        if warned_at.is_none_or(|warned| warned.elapsed() >= DAY) {
            warned_at = Some(Instant::now());
            certificates.expiries().iter().filter_map(expiry_warning).for_each(|warning| tracing::warn!("{warning}"));
        }
        task.finish_round(certificates.error());
    }
}
