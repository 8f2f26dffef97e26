//! `DOT.COUNT` and `DOT.MAPREDUCE`: coverage queries, which visit every key on one of its owners.

use std::sync::Arc;
use std::time::Duration;

use replica::{Answer, ByteString, Sweep};
use tokio::time::timeout;

use crate::command::map_reduce::{Job, What};
use crate::command::spec::flags::Flags;
use crate::command::spec::{Command, NO_KEYS, on_connection};
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::error::refusal;
use crate::request::session::Session;
use crate::request::step::Step;
use crate::resp::{Reply, parse_integer};

const GROUP: &str = "generic";

pub(crate) static COMMANDS: &[Command] = &[
    on_connection(
        "DOT.COUNT",
        -1,
        &["readonly"],
        NO_KEYS,
        GROUP,
        "[MATCH p]: counts the keys of the cluster by type.",
        count,
    )
    .categories(&["dot", "keyspace", "read", "dangerous", "slow"]),
    on_connection(
        "DOT.MAPREDUCE",
        -3,
        &["readonly", "noscript"],
        NO_KEYS,
        GROUP,
        "map reduce [MATCH p]: runs a Lua script on every key, and combines the results with a second script.",
        map_reduce,
    )
    .with(Flags::READS_EVERY_KEY)
    .categories(&["dot", "keyspace", "read", "scripting", "dangerous", "slow"]),
];

/// Parses `[MATCH pattern]` at position `at`.
fn pattern(arguments: &Arguments<'_>, at: usize) -> Result<Option<ByteString>, Reply> {
    match arguments.len() - at {
        0 => Ok(None),
        2 if arguments.is(at, "MATCH") => Ok(Some(arguments.get(at + 1).into())),
        _ => Err(Reply::syntax_error()),
    }
}

fn count(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    let pattern = match pattern(arguments, 1) {
        Ok(pattern) => pattern,
        Err(refused) => return refused.into(),
    };
    sweep(Job { pattern, what: What::Count }, session, node, |sweep| {
        let number = |text: &ByteString| parse_integer(&text.0).unwrap_or(0);
        let total = sweep.results().map(|(_, count)| number(count)).sum();
        let by_type = sweep.results().map(|(name, count)| (Reply::bulk(name.0.clone()), Reply::Integer(number(count))));
        Reply::map([
            (Reply::copied(b"keys"), Reply::Integer(total)),
            (Reply::copied(b"types"), Reply::Map(by_type.collect())),
        ])
    })
}

fn map_reduce(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    let pattern = match pattern(arguments, 3) {
        Ok(pattern) => pattern,
        Err(refused) => return refused.into(),
    };
    let what = What::Scripts { map: arguments.get(1).into(), reduce: arguments.get(2).into() };
    sweep(Job { pattern, what }, session, node, |sweep| {
        let results = sweep.results().map(|(name, value)| (Reply::bulk(name.0.clone()), Reply::bulk(value.0.clone())));
        Reply::Map(results.collect())
    })
}

/// Runs a job over all keys. Other clients are served between its pages, and it stops when its client disconnects.
fn sweep(job: Job, session: &Session, node: &Arc<Node>, finish: impl FnOnce(&Sweep) -> Reply + 'static) -> Step {
    let node = Arc::clone(node);
    let timeout_ms = session.quorums.timeout_ms;
    let coverage = session.coverage.clone();
    let database = session.database;
    Step::Wait(Box::pin(async move {
        let swept = node.run_job(&job, database, |_| {});
        let swept = match timeout_ms {
            None => swept.await,
            Some(ms) => match timeout(Duration::from_millis(ms.into()), swept).await {
                Ok(swept) => swept,
                Err(_) => return Reply::error(format!("ERR not all keys were visited within {ms} ms (TIMEOUT)")),
            },
        };
        match swept {
            Ok(sweep) => {
                if let Some(coverage) = coverage {
                    coverage.borrow_mut().add(sweep.receipt());
                }
                finish(&sweep)
            }
            Err(why) => refusal(&Answer::Failed(why), &node),
        }
    }))
}
