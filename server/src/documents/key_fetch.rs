//! The task that fetches the keys for device tokens.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use crate::base::tasks::Task;
use crate::documents;
use crate::pipeline::Host;

/// The longest time for which a removed key is still accepted, while the provider responds.
const REFRESH_TIME: Duration = Duration::from_secs(60);

/// The shortest time between two fetches. Anyone can cause one, with a token of an unknown key.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(3);

/// Fetches the keys that verify tokens, if they come from a URL.
pub(crate) async fn fetch_keys(task: Task, node: &Arc<Host>) {
    let keys = &documents::state(node).tokens.keys;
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
