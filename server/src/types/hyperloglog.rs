//! HyperLogLog commands. A sketch is one cell, whose siblings merge by taking the maximum of each register.

use std::cell::RefCell;
use std::sync::Arc;

use crdt::reading;
use replica::{Answer, CellId, CellKind, Found, Keys, Operation, Read};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::access::Access;
use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::{Done, Refused, refusal};
use crate::pipeline::group::call::Call;
use crate::pipeline::limits::check_name;
use crate::pipeline::requests::{RequestOptions, call_at, found_in, no_owner, request, try_ask};
use crate::pipeline::session::Session;
use crate::pipeline::spec::access::KeyAccess;
use crate::pipeline::spec::events::Events;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::route::Route;
use crate::pipeline::spec::{
    ALL_KEYS, Command, ONE_KEY, READ, WRITE_FAST, WRITE_IN_TURN, on_connection, on_coordinator,
};
use crate::pipeline::step::Step;
use crate::pipeline::values::of_kind;
use crate::types::sketch::additions::{self, Additions};
use crate::types::sketch::{Hashes, Sketch, murmur, redis_format};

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
    .takes("key [element ..]")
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
    )
    .takes("key .."),
    on_connection("PFMERGE", -2, WRITE_IN_TURN, ALL_KEYS, GROUP, "Merges HyperLogLogs into the first key.", pfmerge)
        .takes("destination [source ..]")
        .with(Flags::STORES)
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
    .takes("key registers")
    .with(Flags::NOTIFIES_MISS)
    .notifies(Events::Always("pfadd"))
    .route(Route::OWN),
];

fn not_a_sketch() -> Refused {
    Reply::error("WRONGTYPE Key is not a valid HyperLogLog string value.").into()
}

fn parse(bytes: &[u8]) -> Result<Sketch, Refused> {
    Sketch::parse(bytes).ok_or_else(not_a_sketch)
}

pub(crate) fn is_sketch(bytes: &[u8]) -> bool {
    Sketch::parse(bytes).is_some()
}

/// Adds one key's sketch to a union of keys.
fn unite(all: &mut Sketch, one: &Sketch) -> Result<(), Refused> {
    if !all.can_join(one) {
        let why = "ERR a HyperLogLog that an earlier release of Dotted has started uses another hash function than one of Redis, so their union would count elements twice: count them separately, or see hll-earlier-hash";
        return Err(Reply::error(why).into());
    }
    all.join(one);
    Ok(())
}

fn siblings(found: &Found) -> Vec<Vec<u8>> {
    let all = found.cell(&CellId::value()).map(|cell| reading::siblings(&cell.live)).unwrap_or_default();
    all.into_iter().map(|sibling| sibling.value.into_owned()).collect()
}

/// Returns the union of siblings, if there are any.
fn merged(siblings: &[Vec<u8>]) -> Result<Option<Sketch>, Refused> {
    let Some((first, others)) = siblings.split_first() else { return Ok(None) };
    let mut all = parse(first)?;
    others.iter().try_for_each(|other| parse(other).map(|other| all.join(&other)))?;
    Ok(Some(all))
}

fn stored_siblings(keys: &Keys<'_, '_>, key: &[u8]) -> Result<Vec<Vec<u8>>, Refused> {
    Ok(siblings(&of_kind(keys, key, CellKind::Value, &Read::Cells(vec![CellId::value()]))?))
}

/// Reads a key's additions, unless this is a stand-in's copy. That may lack an anchor which was never removed.
fn additions_of(keys: &Keys<'_, '_>, key: &[u8]) -> Result<Option<Additions>, Refused> {
    if keys.is_stand_in() {
        return Ok(None);
    }
    Ok(Some(Additions::read(key, keys)?))
}

/// Returns whether a removal of the key may be happening beyond this node's reach.
fn lacks_an_owner(keys: &Keys<'_, '_>, node: &Host) -> bool {
    let view = node.view();
    view.replicas(keys.partition()).serving.iter().any(|owner| !view.alive.contains(owner))
}

/// Adds registers to a key's sketch, which `add` changes. That returns whether the sketch must be written, and what it has added.
fn change_sketch(
    key: &[u8],
    additions: Option<Additions>,
    keys: &mut Keys<'_, '_>,
    node: &Host,
    add: impl FnOnce(&mut Sketch, bool) -> Result<(bool, Sketch), Refused>,
) -> Result<(), Refused> {
    let mut siblings = stored_siblings(keys, key)?;
    if let Some(additions) = &additions {
        siblings = additions.surviving(siblings);
    }
    let mut sketch = merged(&siblings)?.unwrap_or_else(|| new_sketch(node));
    let (has_changed, added) = add(&mut sketch, siblings.is_empty())?;
    let has_orphans = additions.as_ref().is_some_and(Additions::has_orphans);
    // An element that changes no register would still be lost to a concurrent removal.
    let is_unrecorded = additions.is_some() && lacks_an_owner(keys, node);
    let is_merged = siblings.len() == 1 && !has_orphans;
    if !has_changed && is_merged && !is_unrecorded {
        return Ok(());
    }
    let bytes = sketch.to_bytes();
    keys.join(key, &bytes)?;
    if let Some(additions) = additions
        && (has_orphans || !node.is_standalone())
    {
        additions.record(added, xxh3_64(&bytes), key, keys)?;
    }
    Ok(())
}

/// A HyperLogLog on its way to a Redis.
pub(crate) enum ForRedis {
    Sketch(Vec<u8>),
    /// It has only the hash function of an earlier release.
    Uncountable,
}

/// Converts the siblings of a string, if they are HyperLogLogs. One in Redis' format keeps its bytes.
pub(crate) fn for_redis(siblings: &[Vec<u8>]) -> Option<ForRedis> {
    match siblings {
        [only] if !only.starts_with(b"HYLLdot") => None,
        _ => Some(merged(siblings).ok()??.to_redis().map_or(ForRedis::Uncountable, ForRedis::Sketch)),
    }
}

/// Returns an empty sketch that unites with those which the cluster may have.
fn new_sketch(node: &Host) -> Sketch {
    Sketch::new(match node.config.hll_earlier_hash.get() {
        0 => Hashes::Murmur,
        1 if !node.predates_redis_sketches() => Hashes::Murmur,
        _ => Hashes::Both,
    })
}

fn pfadd(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let additions = additions_of(keys, key)?;
    let of_dense = |value: &[u8]| redis_format::patch_of_dense(value, arguments.skip(2).map(murmur));
    let may_patch = additions.as_ref().is_none_or(|it| !it.has_orphans()) && !lacks_an_owner(keys, node);
    if may_patch && let Some(patch) = keys.with_large_string(key, of_dense)?.flatten() {
        if patch.is_empty() {
            return Ok(Reply::Integer(0));
        }
        keys.patch(key, patch)?;
        if let Some(additions) = additions
            && !node.is_standalone()
        {
            let result_hash = match keys.with_large_string(key, xxh3_64)? {
                Some(hash) => hash,
                None => xxh3_64(&stored_siblings(keys, key)?.concat()),
            };
            additions.record(Sketch::new(Hashes::Murmur).of_elements(arguments.skip(2)), result_hash, key, keys)?;
        }
        return Ok(Reply::Integer(1));
    }

    let mut counts_more = false;
    change_sketch(key, additions, keys, node, |sketch, is_new| {
        counts_more = is_new;
        let mut has_changed = false;
        for element in arguments.skip(2) {
            let (is_counted, is_changed) = sketch.add(element);
            counts_more |= is_counted;
            has_changed |= is_changed;
        }
        Ok((has_changed, sketch.of_elements(arguments.skip(2))))
    })?;
    Ok(Reply::Integer(counts_more.into()))
}

/// Reads the values of all keys, and continues with the answers.
fn with_sketches(
    arguments: &Arguments<'_>,
    session: &Session,
    node: &Arc<Host>,
    then: impl FnOnce(&[Answer], &Host) -> Result<Step, Refused> + 'static,
) -> Step {
    if let Some(refused) = arguments.skip(1).find_map(|key| check_name(node, key).err()) {
        return refused.into();
    }
    // A stand-in has only what was added during the netsplit.
    let mut partitions = arguments.skip(1).map(|key| node.slots.partition_in(session.database, key));
    if let Some(partition) = partitions.find(|it| !node.sees_owner(*it)) {
        return refusal(&no_owner(partition, node), node).into();
    }
    let read = |key| request(session, node, key, Operation::Read(additions::read_with_value()));
    try_ask(arguments.skip(1).map(read).collect(), move |answers, node| {
        if found_in(&answers).any(|found| found.kind.is_some_and(|kind| kind != CellKind::Value)) {
            return Reply::wrong_type().into();
        }
        then(&answers, node).unwrap_or_else(|refused| refused.into_step(node))
    })
}

fn union(answers: &[Answer], node: &Host) -> Result<Sketch, Refused> {
    let mut all = new_sketch(node);
    for found in found_in(answers) {
        if let Some(one) = merged(&Additions::of(found).surviving(siblings(found)))? {
            unite(&mut all, &one)?;
        }
    }
    Ok(all)
}

/// Returns the estimate of a union. It is cached by a hash of the values, so that no write has to invalidate it.
fn estimate(answers: &[Answer], node: &Host) -> Result<u64, Refused> {
    const MAX_CACHED: usize = 4_096;
    thread_local! {
        static ESTIMATES: RefCell<foldhash::HashMap<u64, u64>> = RefCell::default();
    }
    let mut hash = 0;
    for (_, cell) in found_in(answers).flat_map(|found| found.of(CellKind::Value).chain(found.of(CellKind::Note))) {
        hash =
            reading::siblings(&cell.live).iter().fold(!hash, |hash, sibling| xxh3_64_with_seed(&sibling.value, hash));
    }
    ESTIMATES.with_borrow_mut(|cached| {
        if let Some(estimate) = cached.get(&hash) {
            return Ok(*estimate);
        }
        if cached.len() == MAX_CACHED {
            cached.clear();
        }
        Ok(*cached.entry(hash).or_insert(union(answers, node)?.estimate()))
    })
}

fn pfcount(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    with_sketches(arguments, session, node, |answers, node| Ok(Reply::Integer(estimate(answers, node)? as i64).into()))
}

fn pfmerge(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let to = arguments.get(1).to_vec();
    let options = RequestOptions::of(session);
    with_sketches(arguments, session, node, move |answers, node| {
        let put = [b"DOT.PFJOIN".to_vec(), to.clone(), union(answers, node)?.to_bytes()].map(replica::ByteString);
        Ok(call_at(&to, &Call::Command(put.into()), &options, node))
    })
}

/// Merges `PFMERGE`'s result into the destination, so that elements added meanwhile are kept.
fn join(arguments: &Arguments<'_>, keys: &mut Keys<'_, '_>, node: &Arc<Host>) -> Done {
    let key = arguments.get(1);
    let added = parse(arguments.get(2))?;
    change_sketch(key, additions_of(keys, key)?, keys, node, |sketch, _| {
        unite(sketch, &added)?;
        Ok((true, added))
    })?;
    Ok(Reply::ok())
}
