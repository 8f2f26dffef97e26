//! The tasks that keep the TLS certificates and the keys for device tokens current.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::{Task, every};
use crate::net::tls::certificates::{DAY, expiry_warning};

const CERTIFICATE_CHECK_TIME: Duration = Duration::from_secs(5);
/// The longest time for which a removed key is still accepted, while the provider responds.
const REFRESH_TIME: Duration = Duration::from_secs(60);
/// The shortest time between two fetches. Anyone can cause one, with a token of an unknown key.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(3);

/// Reloads certificates whose files were replaced, and warns daily of those that expire soon.
pub(super) async fn watch_certificates(task: Task) {
    let certificates = &task.node.certificates;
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

/// Fetches the keys that verify tokens, if they come from a URL.
pub(super) async fn fetch_keys(task: Task) {
    let keys = &task.node.sync.tokens.keys;
    let mut next_at = None;
    let mut last_error: Option<String> = None;
    loop {
        tokio::select! {
            () = keys.refresh_requested.notified() => {}
            () = sleep(REFRESH_TIME), if keys.has_url() => {}
        }
        if let Some(next_at) = next_at {
            sleep_until(next_at).await;
        }
        task.start_round();
        next_at = Some(Instant::now() + MIN_FETCH_INTERVAL);
        let error = keys.refresh().err();
        if let Some(why) = error.as_ref().filter(|_| error != last_error) {
            tracing::error!("{why}");
        }
        last_error.clone_from(&error);
        task.finish_round(error);
    }
}
