//! `DOT.COUNT` and `DOT.MAPREDUCE`: coverage queries, which visit every key on one of its owners.

use std::sync::Arc;
use std::time::Duration;

use replica::{Answer, ByteString, Sweep};
use tokio::time::timeout;

use crate::base::resp::{Reply, parse_integer};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::refusal;
use crate::pipeline::limits::check_pattern;
use crate::pipeline::session::Session;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::route::Route;
use crate::pipeline::spec::{Command, NO_KEYS, on_connection};
use crate::pipeline::step::Step;
use crate::pipeline::values::named;
use crate::scripts::map_reduce::{Job, What, run_job};

const GROUP: &str = "generic";

pub(crate) static COMMANDS: &[Command] = &[
    on_connection("DOT.COUNT", -1, &["readonly"], NO_KEYS, GROUP, "Counts the keys of the cluster by type.", count)
        .takes("[MATCH pattern]")
        .categories(&["dot", "keyspace", "read", "dangerous", "slow"])
        .route(Route::OWN)
        .with(Flags::EXPORTS),
    on_connection(
        "DOT.MAPREDUCE",
        -3,
        &["readonly", "noscript"],
        NO_KEYS,
        GROUP,
        "Runs a Lua script on every key, and combines the results with a second script.",
        map_reduce,
    )
    .takes("map-script reduce-script [MATCH pattern]")
    .with(Flags::READS_EVERY_KEY)
    .categories(&["dot", "keyspace", "read", "scripting", "dangerous", "slow"])
    .route(Route::OWN),
];

fn count(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    sweep(What::Count, &arguments.after(1), session, node, |sweep| {
        let number = |text: &ByteString| parse_integer(&text.0).unwrap_or(0);
        let total = sweep.results().map(|(_, count)| number(count)).sum();
        let by_type = sweep.results().map(|(name, count)| (Reply::bulk(name.0.clone()), Reply::Integer(number(count))));
        named([("keys", Reply::Integer(total)), ("types", Reply::Map(by_type.collect()))])
    })
}

fn map_reduce(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let what = What::Scripts { map: arguments.get(1).into(), reduce: arguments.get(2).into() };
    sweep(what, &arguments.after(3), session, node, |sweep| {
        let results = sweep.results().map(|(name, value)| (Reply::bulk(name.0.clone()), Reply::bulk(value.0.clone())));
        Reply::Map(results.collect())
    })
}

/// Runs a job over the keys that `[MATCH pattern]` selects. Other clients are served between its pages, and it stops
/// when its client disconnects.
fn sweep(
    what: What,
    options: &Arguments<'_>,
    session: &Session,
    node: &Arc<Host>,
    finish: fn(&Sweep) -> Reply,
) -> Step {
    let job = match options.len() {
        0 => Job { pattern: None, what },
        2 if options.is(0, "MATCH") => match check_pattern(options.get(1)) {
            Ok(pattern) => Job { pattern: Some(pattern.into()), what },
            Err(refused) => return refused.into(),
        },
        _ => return Reply::syntax_error().into(),
    };
    let node = Arc::clone(node);
    let timeout_ms = session.quorums.timeout_ms;
    let coverage = session.coverage.clone();
    let database = session.database;
    Step::Wait(Box::pin(async move {
        let swept = run_job(&node, &job, database, |_| {});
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
