//! `DOT.SNAPSHOT`: reads all keys as they were at one time, while writes go on.
//!
//! A single node freezes all its partitions at one instant. In a cluster each coordinator freezes its own, each between two writes.

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use replica::{Answer, ByteString, Namespace, Operation, PartitionId, Read, Request};

use crate::access::{Access, User};
use crate::backup::calls::Scanned;
use crate::backup::export::{describe_page, kind_at};
use crate::backup::frozen::NO_SPACE;
use crate::backup::snapshot::{KeyCounts, SNAPSHOT_LOST, Snapshot, SnapshotCall};
use crate::base::resp::Reply;
use crate::cluster::slots::Footprint;
use crate::moves::transfer::result_of;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::refusal;
use crate::pipeline::group::call::CrossSlot;
use crate::pipeline::limits::check_pattern;
use crate::pipeline::session::Session;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::{Command, IN_TURN, NO_KEYS, on_connection};
use crate::pipeline::step::Step;

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "DOT.SNAPSHOT",
    -2,
    &["readonly", IN_TURN],
    NO_KEYS,
    "dot",
    "Reads all keys as they were at one time.",
    run,
)
.takes("(OPEN | SCAN cursor [MATCH pattern] | EXPORT key type name | CLOSE)")
.categories(&["dot", "keyspace", "read", "dangerous", "slow"])
.with(Flags::EXPORTS)];

/// The time for which `OPEN` waits for the end of a slot move. A client that is refused then knows why it waits.
const MOVE_WAIT_MS: u32 = 2_000;
const PARTITIONS_AT_ONCE: usize = 128;

fn run(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let step = match (arguments.keyword(1).as_str(), arguments.len()) {
        ("OPEN", 2) => open(session, node),
        // A save fills this disk even if other nodes hold its snapshot.
        ("SCAN" | "EXPORT", _) if session.is_for_rdb_file && node.disk.space.ends_save.load(Ordering::Relaxed) => {
            Err(Reply::error(NO_SPACE))
        }
        ("SCAN", 3) => scan(arguments.get(2), None, session),
        ("SCAN", 5) if arguments.is(3, "MATCH") => scan(arguments.get(2), Some(arguments.get(4)), session),
        ("EXPORT", 5) => export(arguments, session),
        ("CLOSE", 2) => {
            session.snapshot = None;
            Ok(Reply::ok().into())
        }
        _ => Err(Reply::error("ERR DOT.SNAPSHOT OPEN | SCAN cursor [MATCH p] | EXPORT key type name | CLOSE")),
    };
    step.unwrap_or_else(Step::Reply)
}

/// Replies with the number of keys in each database.
fn open(session: &mut Session, node: &Arc<Host>) -> Result<Step, Reply> {
    let call = SnapshotCall::Freeze { is_restricted: session.restricted_user().is_some() };
    let opened = Rc::new(OnceCell::<Snapshot>::new());
    session.snapshot = Some(Rc::clone(&opened) as _);
    let node = Arc::clone(node);
    Ok(Step::Wait(Box::pin(async move {
        let snapshot = match freeze(&call, &node).await {
            Ok(snapshot) => opened.get_or_init(|| snapshot),
            Err(refused) => return refused,
        };
        let count =
            |database: Namespace| snapshot.partitions.values().map(|counts| counts[database.index()]).sum::<u64>();
        Reply::Array(Namespace::all().map(|database| Reply::Integer(count(database) as i64)).collect())
    })))
}

async fn freeze(call: &SnapshotCall, node: &Arc<Host>) -> Result<Snapshot, Reply> {
    let _pass = node.pass(&Footprint::AllAtHome, Some(MOVE_WAIT_MS)).await?;
    let mut snapshot = Snapshot::new(node);
    let partitions: Vec<PartitionId> = PartitionId::all().take(node.slots.partitions().into()).collect();
    let mut requests: Vec<Request> = partitions.iter().map(|partition| snapshot.request(*partition, call)).collect();
    if node.spans_slots() {
        requests.truncate(1);
        requests[0].operation =
            CrossSlot { partitions, may_write: false, call: &snapshot.encode(call).0 }.to_operation();
    } else {
        // A quorum read makes a coordinator fetch the acknowledged writes that it lacks.
        let read = Operation::Read(Read::Call(snapshot.encode(&SnapshotCall::Renew)));
        ask_all(partitions.iter().map(|partition| Request::new(*partition, "", read.clone())).collect(), node).await?;
    }
    for answer in ask_all(requests, node).await? {
        snapshot.partitions.extend(result_of::<Vec<(PartitionId, KeyCounts)>>(answer, node).map_err(Reply::error)?);
    }
    Ok(snapshot)
}

async fn ask_all(requests: Vec<Request>, node: &Host) -> Result<Vec<Answer>, Reply> {
    let mut answers = Vec::new();
    for requests in requests.chunks(PARTITIONS_AT_ONCE) {
        answers.extend(join_all(requests.iter().map(|request| node.ask(request.clone()))).await);
        if let Some(failed) = answers.iter().find(|answer| matches!(answer, Answer::Failed(_))) {
            return Err(refusal(failed, node));
        }
    }
    Ok(answers)
}

fn opened(session: &Session) -> Result<&Snapshot, Reply> {
    let snapshot = session.snapshot.as_deref().and_then(|opened| opened.downcast_ref::<OnceCell<Snapshot>>()?.get());
    snapshot
        .inspect(|snapshot| snapshot.renew())
        .ok_or_else(|| Reply::error(format!("{SNAPSHOT_LOST}, or this connection has opened none")))
}

fn check_readable(key: &[u8], user: &User) -> Result<(), Reply> {
    let refused = || Reply::error("NOPERM this user has no permissions to access one of the keys of the snapshot");
    user.may_access(key, Access::READ).then_some(()).ok_or_else(refused)
}

/// A cursor is the number of a partition, and a colon and a stored name if it goes on after that.
fn parse_cursor(cursor: &[u8]) -> Option<(PartitionId, Option<ByteString>)> {
    let mut parts = cursor.splitn(2, |byte| *byte == b':');
    let partition = PartitionId::new(std::str::from_utf8(parts.next()?).ok()?.parse().ok()?)?;
    Some((partition, parts.next().map(ByteString::from)))
}

/// Replies with the next cursor, and with keys of the selected database, each followed by its first page.
fn scan(cursor: &[u8], pattern: Option<&[u8]>, session: &Session) -> Result<Step, Reply> {
    let snapshot = opened(session)?;
    pattern.map(check_pattern).transpose()?;
    let (from, after) = parse_cursor(cursor).ok_or_else(|| Reply::error("ERR invalid cursor"))?;
    let reply = |cursor: Vec<u8>, keys| Reply::Array(vec![Reply::bulk(cursor), Reply::Array(keys)]);
    let mut remaining = snapshot.partitions.range(from..).map(|(partition, _)| *partition);
    let Some(partition) = remaining.next() else { return Ok(reply(b"0".to_vec(), Vec::new()).into()) };
    let next_partition = remaining.next().map_or(0, PartitionId::number);

    let call = SnapshotCall::Scan { database: session.database, pattern: pattern.map(ByteString::from), after };
    let rules = snapshot.rules.clone();
    let user = Arc::clone(&session.user);
    let describe = move |(found, next): Scanned| {
        let mut keys = Vec::new();
        for (name, page) in
            found.into_iter().filter(|(name, page)| !page.cells.is_empty() && rules.partition(&name.0) == partition)
        {
            let key = Namespace::split(&name.0).1;
            check_readable(key, &user)?;
            keys.extend([Reply::copied(key), describe_page(page)]);
        }
        let cursor = next.map_or(next_partition.to_string().into_bytes(), |name| {
            [format!("{partition}:").as_bytes(), &name.0].concat()
        });
        Ok(reply(cursor, keys))
    };
    Ok(Step::ask_one(snapshot.request(partition, &call), |answer, node| {
        result_of(answer, node).map_err(Reply::error).and_then(describe).unwrap_or_else(|refused| refused).into()
    }))
}

fn export(arguments: &Arguments<'_>, session: &Session) -> Result<Step, Reply> {
    let snapshot = opened(session)?;
    check_readable(arguments.get(2), &session.user)?;
    let name = session.database.stored(arguments.get(2)).into_owned();
    let partition = snapshot.rules.partition(&name);
    if !snapshot.partitions.contains_key(&partition) {
        return Ok(describe_page(Default::default()).into());
    }
    let call = SnapshotCall::Export(name.into(), kind_at(arguments, 3)?, arguments.get(4).into());
    Ok(Step::ask_one(snapshot.request(partition, &call), |answer, node| {
        result_of(answer, node).map_or_else(Reply::error, describe_page).into()
    }))
}
