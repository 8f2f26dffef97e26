//! Makes a command wait until its keys are in their partitions.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::base::resp::Reply;
use crate::cluster::slots::Footprint;
use crate::cluster::slots::transit::Pass;
use crate::pipeline::Host;

const RETRY_DELAY: Duration = Duration::from_millis(5);

fn refusal(why: &str) -> Reply {
    Reply::error(format!(
        "TRYAGAIN the keys are moving to another slot (DOT.SLOTS STATUS), and {why}; nothing was changed"
    ))
}

impl Host {
    /// Waits until a command can use these keys in their partitions.
    ///
    /// # Errors
    /// The client's own timeout has passed, or the keys have been out of reach for `timeout-ms`.
    pub(crate) async fn pass(&self, footprint: &Footprint, timeout_ms: Option<u32>) -> Result<Pass, Reply> {
        let mut failing_since = None;
        loop {
            let pass = self.wait_while_held(footprint, timeout_ms).await?;
            if !self.slots.is_in_transit() {
                return Ok(pass);
            }
            let own_limit = timeout_ms.map(|ms| Duration::from_millis(ms.into()));
            let why = match timeout(own_limit.unwrap_or(Duration::MAX), self.rooms.fetch(footprint.names(), self)).await
            {
                Ok(Ok(())) => return Ok(pass),
                Ok(Err(why)) => why,
                Err(_) => return Err(refusal("have not arrived in time")),
            };
            drop(pass);
            let limit = own_limit.unwrap_or(Duration::from_millis(self.config.timeout_ms.get()));
            if self.slots.known().state.open_proposal().is_none()
                && failing_since.get_or_insert_with(Instant::now).elapsed() > limit
            {
                return Err(refusal(&format!("cannot be fetched: {why}")));
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
