//! Commands that check, remove and list keys of any type.

mod scan;

use std::collections::HashSet;
use std::sync::Arc;

use replica::{
    Answer, ByteString, Capabilities, CellKind, Found, KeyHash, Namespace, Operation, PartitionId, Read, Request, Write,
};

use crate::acl::Access;
use crate::command::audit;
use crate::command::limits::{check_name, check_pattern};
use crate::command::requests::found_in;
use crate::command::requests::{
    ask, ask_each, names_if_missed, notify_misses, partition_request, per_partition, per_partition_of_database, read,
    try_ask,
};
use crate::command::rounds::Caller;
use crate::command::slot_moves::calls::count_operation;
use crate::command::spec::access::KeyAccess;
use crate::command::spec::flags::Flags;
use crate::command::spec::{
    ALL, ALL_KEYS, ANYWHERE, Command, IN_TURN, NO_KEYS, ONE_KEY, OnConnection, READ_FAST, REMOVE, REMOVE_FAST,
    on_connection, on_keys,
};
use crate::glob;
use crate::keyspace::merge_report::type_name;
use crate::keyspace::slots::Footprint;
use crate::node::Node;
use crate::node::budget::Budget;
use crate::request::arguments::Arguments;
use crate::request::call::decode_reply;
use crate::request::call::{Call, CrossSlot};
use crate::request::error::{first_refusal, refusal};
use crate::request::flow::{LARGE_CELLS, Step};
use crate::request::session::Session;
use crate::request::via::Via;
use crate::resp::Reply;
use crate::telemetry::execution;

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
        .takes("cursor [MATCH pattern] [COUNT count] [TYPE type]"),
    on_connection("KEYS", 2, READ_ALL, NO_KEYS, GROUP, "Returns all keys that match a pattern.", keys_like)
        .takes("pattern")
        .categories(&["keyspace", "read", "dangerous", "slow"]),
    on_connection("RANDOMKEY", 1, READ_ALL, NO_KEYS, GROUP, "Returns a random key.", randomkey),
    on_connection("DBSIZE", 1, READ_ALL, NO_KEYS, "server", "Returns the number of keys in the database.", dbsize)
        .categories(&["keyspace", "read", "fast"]),
    flushing("FLUSHALL", "Removes the keys of all databases; concurrent writes survive.", flushall)
        .takes("[ASYNC | SYNC]"),
    flushing("FLUSHDB", "Removes the keys of the database; concurrent writes survive.", flushdb)
        .takes("[ASYNC | SYNC]"),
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
    node: &Arc<Node>,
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

fn del(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Node>) -> Step {
    for_each_key(arguments, via, node, &Operation::Write(Write::RemoveKey), |answer| match answer {
        Answer::Written(written) => written.changed as i64,
        _ => 0,
    })
}

fn exists(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Node>) -> Step {
    for_each_key(arguments, via, node, &Operation::Read(Read::Summary), |answer| match answer {
        Answer::Found(found) => found.kind.is_some().into(),
        _ => 0,
    })
}

fn kind(arguments: &Arguments<'_>, via: Via<'_>, node: &Arc<Node>) -> Step {
    read(via, node, arguments.get(1), Read::Summary, |found| Reply::status(found.kind.map_or("none", type_name)))
}

fn dbsize(_: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    let database = session.database;
    if node.slots.is_in_transit() {
        return try_ask(per_partition(session, node, &count_operation(database, node)), |answers, _| {
            let count = |found: &Found| if let Reply::Integer(keys) = decode_reply(&found.said.0) { keys } else { 0 };
            Reply::Integer(found_in(&answers).map(count).sum::<i64>().max(0)).into()
        });
    }
    count_keys(database, per_partition_of_database(session, node, &census(false, node)), node)
}

fn count_keys(database: Namespace, requests: Vec<Request>, node: &Node) -> Step {
    let again = node.slots.known().state.has_absent_node().then(|| requests.clone());
    ask(requests, move |answers, node| {
        if let Some(requests) = again.filter(|_| node.slots.known().has_returning_node()) {
            return after_catch_up(node, move |node| count_keys(database, requests, node));
        }
        let keys: u64 = answers.iter().map(|answer| key_count_in(database, answer)).sum();
        first_refusal(&answers, node).unwrap_or(Reply::Integer(keys as i64)).into()
    })
}

/// Returns the operation that counts the keys of each database.
pub(crate) fn census(with_ttls: bool, node: &Node) -> Operation {
    if node.peers.all_have(Capabilities::NAMESPACES) { Operation::Census { with_ttls } } else { Operation::Count }
}

fn key_count_in(database: Namespace, census: &Answer) -> u64 {
    census.census().find(|(of, _)| *of == database).map_or(0, |(_, count)| count.keys)
}

/// Keeps the keys of one database in a page of a partition, and gives them their own names.
fn keys_in(
    (database, partition): (Namespace, PartitionId),
    page: Vec<(ByteString, CellKind)>,
    node: &Node,
) -> impl Iterator<Item = (Vec<u8>, CellKind)> {
    page.into_iter().filter_map(move |(ByteString(mut name), kind)| {
        let (of, key) = Namespace::split(&name);
        let is_wanted = of == database && !node.slots.is_leftover(&name, partition);
        name.drain(..name.len() - key.len());
        is_wanted.then_some((name, kind))
    })
}

fn keys_like(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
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
fn after_catch_up(node: &Arc<Node>, resume: impl FnOnce(&Arc<Node>) -> Step + 'static) -> Step {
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
    fn step(mut self, node: &Arc<Node>) -> Step {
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

    fn add(&mut self, page: Request, answer: Answer, node: &Node) -> Result<(), Reply> {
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

fn randomkey(_: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    let template = partition_request(session, node, Operation::Count);
    let database = session.database;
    try_ask(per_partition_of_database(session, node, &census(false, node)), move |answers, _| {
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

fn swapdb(_: &Arguments<'_>, _: &mut Session, _: &Arc<Node>) -> Step {
    Reply::error("ERR SWAPDB is not supported: a swap cannot be merged with concurrent writes; use MOVE or COPY .. DB")
        .into()
}

fn flushall(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    flush(Write::Clear, arguments, session, node)
}

fn flushdb(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    if node.peers.all_have(Capabilities::NAMESPACES) || session.database != Namespace::default() {
        return flush(Write::ClearNamespace(session.database), arguments, session, node);
    }
    // A node of an earlier release can only clear all databases, so the others must be empty. They can have keys
    // from before that node joined.
    let mut own = per_partition(session, node, &Operation::Census { with_ttls: false });
    own.retain(|request| node.view().coordinator(request.partition) == Some(node.id));
    let all = flush(Write::Clear, arguments, session, node);
    ask(own, |answers, node| {
        let has_others = answers.iter().flat_map(Answer::census).any(|(of, _)| of != Namespace::default());
        let refused = node.require(Capabilities::NAMESPACES, "cannot flush a single database").err();
        refused.filter(|_| has_others).map_or(all, Step::Reply)
    })
}

/// Tells tracking clients of a flush when it is dropped.
struct FlushGuard(Arc<Node>);

impl Drop for FlushGuard {
    fn drop(&mut self) {
        self.0.tracking.end_flush();
    }
}

fn flush(write: Write, arguments: &Arguments<'_>, session: &Session, node: &Arc<Node>) -> Step {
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
    node.tracking.begin_flush();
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
    step.at_the_end(|| drop(guard))
}

/// Clears during a move. A batch that is under way can arrive after the first time, but then the move has nothing left to do.
fn clear_twice(first: Step, second: Step, node: &Arc<Node>) -> Step {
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
fn clear_atomically(write: &Write, session: &Session, node: &Node) -> Step {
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
