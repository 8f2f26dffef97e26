//! `GET /changes`: a change feed as server-sent events.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use axum::response::sse::Event;
use futures_util::StreamExt as _;
use futures_util::stream::unfold;
use replica::Namespace;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

use crate::access::User;
use crate::base::drain::Stage;
use crate::base::resp::Reply;
use crate::feeds::reader::{Change, DEFAULT_COUNT, FeedReader, is_transient, may_read, state_of};
use crate::http::commands::{Argv, argv};
use crate::http::login::problem_event;
use crate::http::problem::{Problem, bad_request, unless_error};
use crate::http::query::parse_query;
use crate::http::{App, json};
use crate::pipeline::Host;

/// The query parameters.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Query {
    prefix: String,
    cursor: Option<String>,
    count: Option<usize>,
}

/// The command that a user must be allowed to run.
fn command() -> Argv {
    argv(["DOT.CHANGES", "", "-"])
}

struct ChangeStream {
    node: Arc<Host>,
    user: Arc<User>,
    reader: FeedReader,
    count: usize,
    /// The result of a read that has not been sent yet.
    unsent: Option<Result<Vec<Change>, Reply>>,
    /// Whether the last event has said that nothing is left to read.
    has_caught_up: bool,
    /// The last cursor that was sent, and when.
    sent: (String, Instant),
}

impl ChangeStream {
    async fn read(&mut self) -> Result<Vec<Change>, Reply> {
        self.reader.read(self.count, |key| may_read(&self.user, key)).await
    }

    async fn event_with_cursor(&mut self) -> Event {
        self.sent = (self.reader.cursor(), Instant::now());
        Event::default().id(self.reader.short_cursor().await)
    }

    /// Returns the next event, and whether the stream goes on after it.
    async fn next_event(&mut self) -> (Event, bool) {
        loop {
            let result = match self.unsent.take() {
                Some(result) => result,
                None => {
                    let has_moved = self.has_caught_up && self.reader.cursor() != self.sent.0;
                    tokio::select! {
                        biased;
                        () = sleep_until(self.sent.1 + self.reader.cursor_time()), if has_moved => {
                            return (self.event_with_cursor().await, true);
                        }
                        () = self.reader.changed() => self.read().await,
                    }
                }
            };
            match result {
                Ok(changes) if changes.is_empty() && self.has_caught_up => {}
                Ok(changes) => {
                    self.has_caught_up = self.reader.has_caught_up();
                    let listed = changes.iter().map(|(key, kind)| json!([json::text(key), state_of(*kind)]));
                    let data = json!({ "changes": listed.collect::<Value>(), "more": !self.has_caught_up });
                    return (self.event_with_cursor().await.data(data.to_string()), true);
                }
                Err(why) if is_transient(&why) && !self.has_caught_up => {}
                Err(why) => {
                    self.has_caught_up = false;
                    return (problem_event(&why), is_transient(&why));
                }
            }
        }
    }
}

/// Streams the changes after a cursor. The header `Last-Event-ID` of a client that reconnects replaces the cursor.
pub(crate) async fn stream(State(app): State<App>, uri: Uri, headers: HeaderMap) -> Result<Response, Problem> {
    let query: Query = parse_query(&uri)?;
    let login = app.commands.check(&command())?;
    let user = Arc::clone(&login.user);
    let count = query.count.unwrap_or(DEFAULT_COUNT).min(10 * DEFAULT_COUNT);
    (count > 0).then_some(()).ok_or_else(|| bad_request("count must be positive"))?;
    let resumed = headers.get("last-event-id").map(|id| id.as_bytes()).filter(|id| !id.is_empty());
    let from = resumed.unwrap_or(query.cursor.as_deref().unwrap_or("-").as_bytes());
    let reader = FeedReader::open((Namespace::default(), query.prefix.as_bytes()), from, true, &app.node).await;
    let refused = |why| unless_error(why).err().unwrap_or_else(|| bad_request("the feed cannot be read"));
    let reader = reader.map_err(refused)?;
    let sent = (String::new(), Instant::now());
    let mut stream = ChangeStream { node: app.node, user, reader, count, unsent: None, has_caught_up: false, sent };
    stream.unsent = Some(Ok(stream.read().await.map_err(refused)?));
    let events = unfold(Some(stream), async |stream| {
        let mut stream = stream?;
        let draining = stream.node.drain.reached(Stage::Draining);
        let (event, goes_on) = tokio::select! {
            next = stream.next_event() => next,
            () = draining => return None,
        };
        Some((event, goes_on.then_some(stream)))
    });
    Ok(login.stream(command(), events.boxed()))
}
