//! HyperLogLog commands. A sketch is one cell, whose siblings merge by taking the maximum of each register.

mod sketch;

use std::sync::Arc;

use crdt::reading;
use replica::{CellId, CellKind, Found, Keys, Operation, Read};

use crate::acl::Access;
use crate::command::data::hyperloglog::sketch::Sketch;
use crate::command::limits::check_name;
use crate::command::requests::{RequestOptions, call_at, found_in, no_owner, request, try_ask};
use crate::command::spec::access::KeyAccess;
use crate::command::spec::events::Events;
use crate::command::spec::flags::Flags;
use crate::command::spec::{
    ALL_KEYS, Command, ONE_KEY, READ, WRITE_FAST, WRITE_IN_TURN, on_connection, on_coordinator,
};
use crate::node::Node;
use crate::request::arguments::Arguments;
use crate::request::call::Call;
use crate::request::error::{Done, Refused, refusal};
use crate::request::flow::Step;
use crate::request::session::Session;
use crate::request::values::of_kind;
use crate::resp::Reply;

pub(crate) use sketch::is_redis_sketch;

const GROUP: &str = "hyperloglog";

pub(crate) static COMMANDS: &[Command] = &[
    on_coordinator(
        "PFADD",
        -2,
        WRITE_FAST,
        ONE_KEY,
        GROUP,
        "Adds elements to a HyperLogLog; concurrent additions all count.",
        pfadd,
    )
    .with(Flags::IDEMPOTENT)
    .with(Flags::BLIND_WRITE)
    .notifies(Events::IfPositive("pfadd")),
    on_connection(
        "PFCOUNT",
        -2,
        READ,
        ALL_KEYS,
        GROUP,
        "Estimates the number of distinct elements in the union of the keys.",
        pfcount,
    ),
    on_connection(
        "PFMERGE",
        -2,
        WRITE_IN_TURN,
        ALL_KEYS,
        GROUP,
        "Merges HyperLogLogs into the first key; not atomic.",
        pfmerge,
    )
    .access(KeyAccess::FirstAndRest(Access::BOTH, Access::READ)),
    on_coordinator(
        "DOT.PFJOIN",
        3,
        &["write", "denyoom", "hidden"],
        ONE_KEY,
        GROUP,
        "Merges registers into a key, for PFMERGE.",
        join,
    )
    .with(Flags::NOTIFIES_MISS)
    .notifies(Events::Always("pfadd")),
];

fn not_a_sketch() -> Refused {
    Reply::error("WRONGTYPE Key is not a valid HyperLogLog string value.").into()
}

fn parse(bytes: &[u8]) -> Result<Sketch, Refused> {
    Sketch::parse(bytes).ok_or_else(not_a_sketch)
}

/// Adds one key's sketch to a union of keys.
fn unite(all: &mut Sketch, one: &Sketch) -> Result<(), Refused> {
    if !all.can_join(one) {
        let why = "ERR a HyperLogLog from Redis and one started on Dotted use different hash functions, so their union would count elements twice: count them separately";
        return Err(Reply::error(why).into());
    }
    all.join(one);
    Ok(())
}

/// Returns the union of all siblings, and whether there were several.
fn merged(found: &Found) -> Result<Option<(Sketch, bool)>, Refused> {
    let Some(cell) = found.cell(&CellId::value()) else { return Ok(None) };
    let siblings = reading::siblings(&cell.live);
    let mut all: Option<Sketch> = None;
    for sibling in &siblings {
        let one = parse(&sibling.value)?;
        all.get_or_insert_default().join(&one);
    }
    Ok(all.map(|all| (all, siblings.len() > 1)))
}

fn value_of(keys: &Keys<'_, '_>, key: &[u8]) -> Result<Option<(Sketch, bool)>, Refused> {
    merged(&of_kind(keys, key, CellKind::Value, &Read::Cells(vec![CellId::value()]))?)
}

fn pfadd(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Node>) -> Done {
    let before = value_of(keys, arguments.get(1))?;
    let mut changes = before.is_none();
    let (mut hll, has_siblings) = before.unwrap_or_default();
    for element in arguments.skip(2) {
        changes |= hll.add(element);
    }
    if changes || has_siblings {
        keys.join(arguments.get(1), &hll.to_bytes())?;
    }
    Ok(Reply::Integer(changes.into()))
}

/// Reads all keys, and continues with their union.
fn with_union(
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Arc<Node>,
    then: impl FnOnce(Sketch, &Node) -> Step + 'static,
) -> Step {
    if let Some(refused) = arguments.skip(1).find_map(|key| check_name(node, key).err()) {
        return refused.into();
    }
    // A stand-in has only what was added during the netsplit.
    let mut partitions = arguments.skip(1).map(|key| node.slots.partition_in(session.database, key));
    if let Some(partition) = partitions.find(|it| !node.sees_owner(*it)) {
        return refusal(&no_owner(partition, node), node).into();
    }
    let read = |key| request(session, node, key, Operation::Read(Read::Cells(vec![CellId::value()])));
    try_ask(arguments.skip(1).map(read).collect(), move |answers, node| {
        let mut all = Sketch::default();
        let united = found_in(&answers).try_for_each(|found| match found.kind {
            Some(kind) if kind != CellKind::Value => Err(Refused::Reply(Reply::wrong_type())),
            _ => merged(found).and_then(|one| one.map_or(Ok(()), |(one, _)| unite(&mut all, &one))),
        });
        united.map_or_else(|refused| refused.into_step(node), |()| then(all, node))
    })
}

fn pfcount(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    with_union(arguments, session, node, |all, _| Reply::Integer(all.estimate() as i64).into())
}

fn pfmerge(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    let to = arguments.get(1).to_vec();
    let options = RequestOptions::of(session);
    with_union(arguments, session, node, move |all, node| {
        let put = [b"DOT.PFJOIN".to_vec(), to.clone(), all.to_bytes()].map(replica::ByteString);
        call_at(&to, &Call::Command(put.into()), &options, node)
    })
}

/// Merges `PFMERGE`'s result into the destination, so that elements added meanwhile are kept.
fn join(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, _: &Arc<Node>) -> Done {
    let (mut hll, _) = value_of(keys, arguments.get(1))?.unwrap_or_default();
    unite(&mut hll, &parse(arguments.get(2))?)?;
    keys.join(arguments.get(1), &hll.to_bytes())?;
    Ok(Reply::ok())
}
