//! Commands that check, remove and list keys of any type.

mod scan;

use std::collections::HashSet;
use std::sync::Arc;

use replica::{Answer, ByteString, CellKind, Found, KeyHash, Namespace, Operation, PartitionId, Read, Request, Write};

use crate::access::Access;
use crate::base::budget::Budget;
use crate::base::glob;
use crate::base::resp::Reply;
use crate::base::telemetry::execution;
use crate::cluster::slots::Footprint;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{first_refusal, refusal};
use crate::pipeline::group::call::{Call, CrossSlot, decode_reply};
use crate::pipeline::limits::{check_name, check_pattern};
use crate::pipeline::requests::rounds::Caller;
use crate::pipeline::requests::{
    ask, ask_each, found_in, names_if_missed, notify_misses, partition_request, per_partition,
    per_partition_of_database, read, try_ask,
};
use crate::pipeline::session::Session;
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::route::{Rounds, Route, Uses};
use crate::pipeline::spec::{
    ALL, ALL_KEYS, ANYWHERE, Command, IN_TURN, NO_KEYS, ONE_KEY, OnConnection, READ_FAST, REMOVE, REMOVE_FAST,
    on_connection, on_keys,
};
use crate::pipeline::step::{LARGE_CELLS, Step};
use crate::pipeline::values::type_name;
use crate::pipeline::via::Via;
use crate::pipeline::{Host, audit};
use crate::pubsub;

use scan::scan;
pub(crate) use scan::{KeyFilter, scan_keys};

/// The most partitions, and roughly the most keys, that `FLUSHALL` clears in one round while other commands wait.
const FLUSH_ROUND_PARTITIONS: u64 = 32;
const FLUSH_ROUND_KEYS: u64 = 2_000;
/// The number of pages that `KEYS` reads at once, and the most keys per page. A page takes up to a sixteenth of the
/// budget.
const PAGES_PER_ROUND: usize = 8;
const MAX_PAGE_KEYS: u32 = 100_000;
const CATCH_UP_WAIT_MS: u32 = 30_000;
/// The width of a key's hash.
const HASH_BITS: u32 = 48;

const GROUP: &str = "generic";
/// The flags of a command that reads all keys.
const READ_ALL: &[&str] = &["readonly", IN_TURN, ALL];
const REMOVE_ALL: &[&str] = &["write", IN_TURN, ALL];

/// Builds the row of a command that removes all keys.
const fn flushing(name: &'static str, summary: &'static str, run: OnConnection) -> Command {
    let row = on_connection(name, -1, REMOVE_ALL, NO_KEYS, "server", summary, run);
    row.categories(&["keyspace", "write", "dangerous", "slow"])
}

pub(crate) static COMMANDS: &[Command] = &[
    on_keys("DEL", -2, REMOVE, ALL_KEYS, GROUP, "Removes keys; a concurrent write survives.", del)
        .takes("key ..")
        .with(Flags::IDEMPOTENT),
    on_keys("UNLINK", -2, REMOVE_FAST, ALL_KEYS, GROUP, "Removes keys, like DEL.", del)
        .takes("key ..")
        .with(Flags::IDEMPOTENT),
    on_keys("EXISTS", -2, READ_FAST, ALL_KEYS, GROUP, "Returns how many of the keys exist.", exists)
        .takes("key ..")
        .with(Flags::NO_TOUCH)
        .access(KeyAccess::All(Access::NONE)),
    on_keys("TOUCH", -2, READ_FAST, ALL_KEYS, GROUP, "Marks keys as used, and returns how many exist.", exists)
        .takes("key ..")
        .access(KeyAccess::All(Access::NONE)),
    on_keys("TYPE", 2, READ_FAST, ONE_KEY, GROUP, "Returns the type of a key.", kind)
        .takes("key")
        .with(Flags::NO_TOUCH)
        .access(KeyAccess::All(Access::NONE)),
    on_connection("SCAN", -2, READ_ALL, NO_KEYS, GROUP, "Returns a page of keys; any node takes the cursor.", scan)
        .takes("cursor [MATCH pattern] [COUNT count] [TYPE type]")
        .route(Route::PLAIN.uses(Uses::Listing)),
    on_connection("KEYS", 2, READ_ALL, NO_KEYS, GROUP, "Returns all keys that match a pattern.", keys_like)
        .takes("pattern")
        .categories(&["keyspace", "read", "dangerous", "slow"])
        .route(Route::PLAIN.uses(Uses::Listing).rounds(Rounds::OneIfPossible)),
    on_connection("RANDOMKEY", 1, READ_ALL, NO_KEYS, GROUP, "Returns a random key.", randomkey)
        .route(Route::PLAIN.uses(Uses::Count)),
    on_connection("DBSIZE", 1, READ_ALL, NO_KEYS, "server", "Returns the number of keys in the database.", dbsize)
        .categories(&["keyspace", "read", "fast"])
        .route(Route::PLAIN.uses(Uses::Count).rounds(Rounds::OneIfPossible)),
    flushing("FLUSHALL", "Removes the keys of all databases; concurrent writes survive.", flushall)
        .takes("[ASYNC | SYNC]")
        .route(Route::OWN.uses(Uses::FlushAll)),
    flushing("FLUSHDB", "Removes the keys of the database; concurrent writes survive.", flushdb)
        .takes("[ASYNC | SYNC]")
        .route(Route::OWN.uses(Uses::Flush)),
    on_connection(
        "SWAPDB",
        3,
        &["write", "fast", ANYWHERE],
        NO_KEYS,
        "server",
        "Is refused: it cannot be replicated.",
        swapdb,
    )
    .takes("database other-database")
    .categories(&["keyspace", "write", "dangerous", "fast"]),
];

fn for_each_key(
    arguments: &Arguments<'_>,
    via: Via<'_>,
    node: &Arc<Host>,
    operation: &Operation,
    count: fn(&Answer) -> i64,
) -> Step {
    if let Err(refused) = arguments.skip(1).try_for_each(|key| check_name(node, key)) {
        return refused.into();
    }
    let names = names_if_missed(arguments, via.database(), node);
    let operations = arguments.skip(1).map(|key| (key, operation.clone()));
    let sum = move |answers: Vec<Answer>| Reply::Integer(answers.iter().map(count).sum());
    ask_each(via, node, operations, move |answers, node| notify_misses(&names, answers, node), sum)
}

fn del(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    for_each_key(arguments, via, node, &Operation::Write(Write::RemoveKey), |answer| match answer {
        Answer::Written(written) => written.changed as i64,
        _ => 0,
    })
}

fn exists(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    for_each_key(arguments, via, node, &Operation::Read(Read::Summary), |answer| match answer {
        Answer::Found(found) => found.kind.is_some().into(),
        _ => 0,
    })
}

fn kind(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Host>) -> Step {
    read(via, node, arguments.get(1), Read::Summary, |found| Reply::status(found.kind.map_or("none", type_name)))
}

fn dbsize(_: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let database = session.database;
    if node.slots.is_in_transit() {
        return try_ask(per_partition(session, node, &node.rooms.count_in_transit(database, node)), |answers, _| {
            let count = |found: &Found| if let Reply::Integer(keys) = decode_reply(&found.said.0) { keys } else { 0 };
            Reply::Integer(found_in(&answers).map(count).sum::<i64>().max(0)).into()
        });
    }
    count_keys(database, per_partition_of_database(session, node, &Operation::Census { with_ttls: false }), node)
}

fn count_keys(database: Namespace, requests: Vec<Request>, node: &Host) -> Step {
    let again = node.slots.known().state.has_absent_node().then(|| requests.clone());
    ask(requests, move |answers, node| {
        if let Some(requests) = again.filter(|_| node.slots.known().has_returning_node()) {
            return after_catch_up(node, move |node| count_keys(database, requests, node));
        }
        let keys: u64 = answers.iter().map(|answer| key_count_in(database, answer)).sum();
        first_refusal(&answers, node).unwrap_or(Reply::Integer(keys as i64)).into()
    })
}

fn key_count_in(database: Namespace, census: &Answer) -> u64 {
    census.census().find(|(of, _)| *of == database).map_or(0, |(_, count)| count.keys)
}

/// Keeps the keys of one database in a page of a partition, and gives them their own names.
fn keys_in(
    (database, partition): (Namespace, PartitionId),
    page: Vec<(ByteString, CellKind)>,
    node: &Host,
) -> impl Iterator<Item = (Vec<u8>, CellKind)> {
    page.into_iter().filter_map(move |(ByteString(mut name), kind)| {
        let (of, key) = Namespace::split(&name);
        let is_wanted = of == database && !node.slots.is_leftover(&name, partition);
        name.drain(..name.len() - key.len());
        is_wanted.then_some((name, kind))
    })
}

fn keys_like(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    if let Err(refused) = check_pattern(arguments.get(1)) {
        return refused.into();
    }
    let first = Operation::Scan { from: KeyHash(0), count_keys: MAX_PAGE_KEYS, conflicts_only: false };
    let mut listing = Listing {
        database: session.database,
        pattern: arguments.get(1).to_vec(),
        pending_pages: per_partition_of_database(session, node, &first),
        matches: Vec::new(),
        budget: Budget::of(node),
        moving_keys: None,
    };
    if node.slots.is_in_transit()
        && let Some(order) = node.slots.known().scan_order()
    {
        let template = listing.pending_pages[0].clone();
        listing.pending_pages =
            order.into_iter().rev().map(|partition| Request { partition, ..template.clone() }).collect();
        listing.moving_keys = Some(HashSet::new());
    }
    listing.step(node)
}

/// Waits until a node that has missed a move has caught up, and then resumes a listing or count.
fn after_catch_up(node: &Arc<Host>, resume: impl FnOnce(&Arc<Host>) -> Step + 'static) -> Step {
    let node = Arc::clone(node);
    Step::Wait(Box::pin(async move {
        // A further change of the rules waits for this command, so the wait has a limit.
        match node.pass(&Footprint::AllAtHome, Some(CATCH_UP_WAIT_MS)).await {
            Ok(pass) => {
                resume(&node)
                    .run_to_reply(Caller { pass: Some(pass), ..Caller::default() }, Budget::of(&node), &node)
                    .await
            }
            Err(refused) => refused,
        }
    }))
}

/// `KEYS` in progress. It reads a few pages at a time, and keeps only the keys that match.
struct Listing {
    database: Namespace,
    pattern: Vec<u8>,
    /// The pages that are yet to be read.
    pending_pages: Vec<Request>,
    /// The matches of each page. One growing vector would be copied on the worker.
    matches: Vec<Vec<Reply>>,
    budget: Budget,
    /// During a move, the hashes of the matches. The pages are then read one by one, and a key can be in two of them.
    moving_keys: Option<HashSet<u128>>,
}

impl Listing {
    fn step(mut self, node: &Arc<Host>) -> Step {
        if self.pending_pages.is_empty() {
            let is_long = self.matches.iter().map(Vec::len).sum::<usize>() > LARGE_CELLS;
            return Step::compute_reply(is_long, node, || Reply::Array(self.matches.into_iter().flatten().collect()));
        }
        let at_once = if self.moving_keys.is_some() { 1 } else { PAGES_PER_ROUND };
        let pages = self.pending_pages.split_off(self.pending_pages.len().saturating_sub(at_once));
        ask(pages.clone(), move |answers, node| {
            if node.slots.known().has_returning_node() {
                self.pending_pages.extend(pages);
                return after_catch_up(node, |node| self.step(node));
            }
            let taken = pages.into_iter().zip(answers).try_for_each(|(page, answer)| self.add(page, answer, node));
            taken.map_or_else(Step::Reply, |()| self.step(node))
        })
    }

    fn add(&mut self, page: Request, answer: Answer, node: &Host) -> Result<(), Reply> {
        let Answer::Page(keys, next, _) = answer else { return Err(refusal(&answer, node)) };
        let matching =
            keys_in((self.database, page.partition), keys, node).filter(|(key, _)| glob::matches(&self.pattern, key));
        let matching = matching.filter(|(key, _)| {
            self.moving_keys.as_mut().is_none_or(|seen| seen.insert(xxhash_rust::xxh3::xxh3_128(key)))
        });
        self.matches.push(self.budget.collect(matching.map(|(key, _)| Reply::bulk(key)), Reply::size_bytes)?);
        let rest = next.map(|from| Operation::Scan { from, count_keys: MAX_PAGE_KEYS, conflicts_only: false });
        self.pending_pages.extend(rest.map(|operation| Request { operation, ..page }));
        Ok(())
    }
}

fn randomkey(_: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let template = partition_request(session, node, Operation::Count);
    let database = session.database;
    try_ask(per_partition_of_database(session, node, &Operation::Census { with_ttls: false }), move |answers, _| {
        let counts = answers.iter().map(|answer| key_count_in(database, answer));
        let counts = PartitionId::all().zip(counts).filter(|(_, count)| *count > 0).collect();
        RandomKey { counts, template, database }.pick_partition()
    })
}

/// `RANDOMKEY` in progress.
struct RandomKey {
    /// The partitions that have not been tried, with their numbers of keys.
    counts: Vec<(PartitionId, u64)>,
    template: Request,
    database: Namespace,
}

impl RandomKey {
    /// Picks a partition, weighted by its number of keys.
    fn pick_partition(mut self) -> Step {
        let mut at = fastrand::u64(..self.counts.iter().map(|(_, count)| count).sum::<u64>().max(1));
        let chosen = self.counts.iter().position(|(_, count)| at.checked_sub(*count).map(|rest| at = rest).is_none());
        let Some(chosen) = chosen else { return Reply::Null.into() };
        self.template.partition = self.counts.swap_remove(chosen).0;
        self.pick_key(KeyHash(fastrand::u64(..1 << HASH_BITS)), 16, false)
    }

    /// Picks a key from the next page that has any. Tries another partition if all the counted keys have expired.
    fn pick_key(self, from: KeyHash, count_keys: u32, has_wrapped: bool) -> Step {
        let operation = Operation::Scan { from, count_keys, conflicts_only: false };
        Step::ask_one(Request { operation, ..self.template.clone() }, move |answer, node| {
            let Answer::Page(page, next, _) = answer else { return refusal(&answer, node).into() };
            match (
                fastrand::choice(keys_in((self.database, self.template.partition), page, node).collect::<Vec<_>>()),
                next,
            ) {
                (Some((key, _)), _) => Reply::bulk(key).into(),
                (None, Some(next)) => self.pick_key(next, MAX_PAGE_KEYS.min(count_keys * 4), has_wrapped),
                (None, None) if has_wrapped => self.pick_partition(),
                (None, None) => self.pick_key(KeyHash(0), count_keys, true),
            }
        })
    }
}

fn swapdb(_: &Arguments<'_>, _: &mut Session, _: &Arc<Host>) -> Step {
    Reply::error("ERR SWAPDB is not supported: a swap cannot be merged with concurrent writes; use MOVE or COPY .. DB")
        .into()
}

fn flushall(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    flush(Write::Clear, arguments, session, node)
}

fn flushdb(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    flush(Write::ClearNamespace(session.database), arguments, session, node)
}

/// Tells tracking clients of a flush when it is dropped.
struct FlushGuard(Arc<Host>);

impl Drop for FlushGuard {
    fn drop(&mut self) {
        pubsub::state(&self.0).tracking.end_flush();
    }
}

fn flush(write: Write, arguments: &Arguments<'_>, session: &Session, node: &Arc<Host>) -> Step {
    if arguments.len() > 2 || arguments.len() == 2 && !arguments.is(1, "ASYNC") && !arguments.is(1, "SYNC") {
        return Reply::syntax_error().into();
    }
    let database = if arguments.is(0, "FLUSHDB") { Some(session.database.index() as u8) } else { None };
    if session.is_in_call {
        // The client's node knows its address.
        execution::note(|report| report.add_flush(database));
    } else if !session.is_for_rdb_file {
        // It is logged first, because one that fails may have removed some keys.
        audit::record_text(&audit::describe_flush(database), &session.client);
    }
    pubsub::state(node).tracking.begin_flush();
    let guard = FlushGuard(Arc::clone(node));
    let clear_all = || {
        let operation = Operation::Write(write.clone());
        match node.spans_slots() {
            true => clear_atomically(&write, session, node),
            false if matches!(write, Write::ClearNamespace(_)) => {
                clear(per_partition_of_database(session, node, &operation), 1)
            }
            false => clear(per_partition(session, node, &operation), 1),
        }
    };
    let step = if node.slots.is_in_transit() { clear_twice(clear_all(), clear_all(), node) } else { clear_all() };
    if session.is_in_call || !node.buckets.history_rules.keeps_writes() {
        return step.at_the_end(|| drop(guard));
    }
    let partitions = PartitionId::all().take(node.slots.partitions().into()).map(|it| (it, KeyHash(0))).collect();
    let template = partition_request(session, node, Operation::Write(write));
    remove_in_pages(partitions, template, step).at_the_end(|| drop(guard))
}

/// Removes the keys that a flush must copy into their history, a page at a time, so that other clients do not wait for all of
/// them. Then it goes on with the flush itself. Each partition comes with the start of its next page.
fn remove_in_pages(mut partitions: Vec<(PartitionId, KeyHash)>, flush: Request, then: Step) -> Step {
    const PARTITIONS_AT_ONCE: usize = 8;
    if partitions.is_empty() {
        return then;
    }
    let database = if let Operation::Write(Write::ClearNamespace(it)) = flush.operation { Some(it) } else { None };
    let round = partitions.split_off(partitions.len().saturating_sub(PARTITIONS_AT_ONCE));
    let requests = round.iter().map(|&(partition, from)| {
        let operation = Operation::Write(Call::RemovePage(database, from).to_write());
        Request { partition, operation, ..flush.clone() }
    });
    try_ask(requests.collect(), move |answers, node| {
        for ((partition, _), answer) in round.into_iter().zip(answers) {
            if let Answer::Written(written) = answer
                && let Reply::Integer(next) = decode_reply(&written.said.0)
            {
                partitions.push((partition, KeyHash(next.cast_unsigned())));
            }
        }
        // A local answer comes at once. The way through another thread ends the worker's turn, so that others and the disk get theirs.
        let host = Arc::clone(node);
        let pause = move || host.memory.block_while_checkpoint_waits();
        Step::compute(true, node, pause, |(), _| remove_in_pages(partitions, flush, then))
    })
}

/// Clears during a move. A batch that is under way can arrive after the first time, but then the move has nothing left to do.
fn clear_twice(first: Step, second: Step, node: &Arc<Host>) -> Step {
    let node = Arc::clone(node);
    Step::Wait(Box::pin(async move {
        let reply = first.run_to_reply(Caller::default(), Budget::of(&node), &node).await;
        if reply.is_error() {
            return reply;
        }
        // A move that cannot go on delivers nothing.
        let pass = node.pass(&Footprint::AllAtHome, None).await.ok();
        second.run_to_reply(Caller { pass, ..Caller::default() }, Budget::of(&node), &node).await
    }))
}

/// Clears all partitions of a single node in one batch, so that a crash keeps all keys or none.
fn clear_atomically(write: &Write, session: &Session, node: &Host) -> Step {
    let database = if let Write::ClearNamespace(database) = write { Some(*database) } else { None };
    let call = Call::Flush(database).encode();
    let across = CrossSlot { partitions: PartitionId::all().collect(), may_write: true, call: &call.0 };
    Step::ask_one(partition_request(session, node, across.to_operation()), |answer, node| match answer {
        Answer::Written(_) => Reply::ok().into(),
        other => refusal(&other, node).into(),
    })
}

/// Clears a few partitions per round. If all were sent at once, the last requests would time out.
fn clear(mut partitions: Vec<Request>, at_once: u64) -> Step {
    debug_assert!(at_once > 0, "every round clears a partition");
    let round = partitions.split_off(partitions.len().saturating_sub(at_once as usize));
    try_ask(round, move |answers, _| {
        if partitions.is_empty() {
            return Reply::ok().into();
        }
        let removed = |answer: &Answer| if let Answer::Written(written) = answer { written.changed } else { 0 };
        let keys = answers.iter().map(removed).fold(1, u64::saturating_add);
        clear(partitions, (at_once * FLUSH_ROUND_KEYS / keys).clamp(1, FLUSH_ROUND_PARTITIONS))
    })
}
