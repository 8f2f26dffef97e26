//! `DOT.CHANGES`: the keys of a bucket that have changed since a cursor.

use std::sync::Arc;
use std::time::Duration;

use replica::Namespace;
use tokio::time::{Instant, sleep_until};

use crate::access::User;
use crate::base::resp::{Reply, parse_integer};
use crate::feeds::reader::{DEFAULT_COUNT, FeedReader, is_transient, may_read, state_of};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::{Command, IN_TURN, NO_KEYS, on_connection};
use crate::pipeline::step::Step;
use crate::types::blocking::parse_timeout_ms;

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "DOT.CHANGES",
    -3,
    &["readonly", "blocking", "noscript", IN_TURN],
    NO_KEYS,
    "dot",
    "Returns the next cursor, and the keys that have changed or were deleted since this one. The cursor - lists all keys, and $ starts now.",
    run,
).takes("prefix cursor [COUNT count] [BLOCK ms]").with(Flags::EXPORTS)];

/// A larger `COUNT` counts as this.
const MAX_COUNT: usize = 100_000;

struct Query {
    database: Namespace,
    prefix: Vec<u8>,
    cursor: Vec<u8>,
    count: usize,
    /// The time to wait for a change; 0 is forever.
    block_ms: Option<u64>,
    client: u64,
    user: Arc<User>,
}

fn parse(arguments: &Arguments<'_>, session: &Session) -> Result<Query, Reply> {
    let (mut count, mut block_ms) = (DEFAULT_COUNT, None);
    for at in (3..arguments.len()).step_by(2) {
        let value = (at + 1 < arguments.len()).then(|| arguments.get(at + 1)).ok_or_else(Reply::syntax_error)?;
        match arguments.keyword(at).as_str() {
            "COUNT" => {
                let positive = parse_integer(value).and_then(|it| usize::try_from(it).ok()).filter(|it| *it > 0);
                count = positive.ok_or_else(|| Reply::error("ERR COUNT must be a positive integer"))?.min(MAX_COUNT);
            }
            "BLOCK" => block_ms = Some(parse_timeout_ms(value)?),
            _ => return Err(Reply::syntax_error()),
        }
    }
    let (prefix, cursor) = (arguments.get(1).to_vec(), arguments.get(2).to_vec());
    let (database, client, user) = (session.database, session.id, Arc::clone(&session.user));
    Ok(Query { database, prefix, cursor, count, block_ms, client, user })
}

fn run(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let node = Arc::clone(node);
    match parse(arguments, session) {
        Ok(query) => Step::Wait(Box::pin(async move { read(&query, &node).await.unwrap_or_else(|refused| refused) })),
        Err(refused) => refused.into(),
    }
}

async fn read(query: &Query, node: &Arc<Host>) -> Result<Reply, Reply> {
    let Query { database, prefix, cursor, count, block_ms, client, user } = query;
    let deadline = block_ms.filter(|ms| *ms > 0).and_then(|ms| Instant::now().checked_add(Duration::from_millis(ms)));
    let mut reader = FeedReader::open((*database, prefix), cursor, block_ms.is_some(), node).await?;
    let mut blocked = None;
    let changes = loop {
        // The user's rights may change while it waits.
        let user = node.acl.user(user.name()).ok_or_else(|| Reply::error("NOPERM the user has been deleted"))?;
        let result = reader.read(*count, |key| may_read(&user, key)).await;
        if block_ms.is_none() || !result.as_ref().map_or_else(is_transient, Vec::is_empty) {
            break result?;
        }
        let blocked = blocked.get_or_insert_with(|| node.waiting_clients.enter(&[], *client, None));
        tokio::select! {
            biased;
            () = blocked.changed() => match blocked.is_let_go(Reply::Null) {
                Some(refused @ Reply::Error(_)) => return Err(refused),
                _ => break result?,
            },
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => break result?,
            () = reader.changed() => {}
        }
    };
    let changes =
        changes.into_iter().map(|(key, kind)| Reply::Array(vec![Reply::bulk(key), Reply::bulk(state_of(kind))]));
    Ok(Reply::Array(vec![Reply::bulk(reader.short_cursor().await), Reply::Array(changes.collect())]))
}
