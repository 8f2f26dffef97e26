//! Tells each reader of a prefix which partitions have changes of its keys.
//!
//! Keys without a hash tag are in every partition, so a reader of them would have to look at each write to its feed. In its
//! place one *router* for each feed does that. The readers only read where it has found their keys, and need no positions in
//! memory while they wait.
//!
//! An idle reader holds only its cursor's text, and reads the other partitions fifty times per retention.

use std::sync::Arc;
use std::time::Duration;

use replica::Namespace;
use tokio::time::{Instant, timeout};

use crate::base::resp::Reply;
use crate::feeds;
use crate::feeds::reader::{DEFAULT_COUNT, FeedReader};
use crate::feeds::routes::{Route, Router};
use crate::pipeline::Host;

/// A router outlives its readers by this much, so that one which returns need not read every partition.
const LINGER_TIME: Duration = Duration::from_secs(30);

/// Opens a [`Route`], and starts the feed's router if none runs.
pub(crate) async fn open(feed: &[u8], prefix: &[u8], node: &Arc<Host>) -> Option<Route> {
    let router = feeds::state(node).routers.get_or_start(feed, || start(feed, node));
    Route::open(router, prefix).await
}

fn start(feed: &[u8], node: &Arc<Host>) -> Arc<Router> {
    let router = Arc::<Router>::default();
    let (running, feed, node) = (Arc::clone(&router), feed.to_vec(), Arc::clone(node));
    tokio::spawn(async move {
        // Its readers then read for themselves, and so get the error if it concerns them.
        let _ = run(&running, &feed, &node).await;
        feeds::state(&node).routers.end(&feed);
    });
    router
}

/// Routes the changes of a feed until that fails, or nobody has needed it for a while.
async fn run(router: &Router, feed: &[u8], node: &Arc<Host>) -> Result<(), Reply> {
    let mut reader = FeedReader::open((Namespace::default(), feed), b"$", true, node).await?;
    router.note_running();
    let mut needed_at = Instant::now();
    while needed_at.elapsed() < LINGER_TIME {
        if timeout(LINGER_TIME / 2, reader.changed()).await.is_ok() {
            let route = |partition, key: &[u8]| {
                router.route(partition, key);
                false
            };
            reader.read_where(DEFAULT_COUNT, route).await?;
        }
        if router.has_readers() {
            needed_at = Instant::now();
        }
    }
    Ok(())
}
