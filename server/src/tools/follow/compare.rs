//! Compares keys of a Redis with their copies: type, contents and expiry time. Of a stream it compares the entries.

use redis_protocol::resp2::types::OwnedFrame;

use crate::base::cold;
use crate::base::error::Error;
use crate::base::os::clock::wall_ms;
use crate::pipeline::group::dump::{Contents, Dump};
use crate::tools::client::{Argv, Client, argv, argv_of, bytes, items, number, text};
use crate::types::rdb;
use crate::types::stream::EntryId;

/// The tolerated difference of expiry times. Data expiring this soon may be gone on one side only.
const TOLERANCE_MS: u64 = 2_000;

/// Returns the commands that read a key with its expiry time. Redis 6 has no `PEXPIRETIME`.
pub(super) fn reads_of(key: &[u8]) -> [Argv; 3] {
    [argv([&b"DUMP"[..], key]), argv_of("TIME"), argv([&b"PTTL"[..], key])]
}

/// Decodes the replies to [`reads_of`] a key that exists.
pub(super) fn dump_in([payload, time, ttl_ms]: &[OwnedFrame; 3]) -> Option<Dump> {
    let dump = Dump::from_bytes(bytes(payload)).or_else(|| rdb::payload(bytes(payload), u64::MAX).ok())?;
    let [seconds, micros] = [0, 1].map(|at| items(time).get(at).and_then(|it| text(it).parse::<u64>().ok()));
    let now_ms = seconds.unwrap_or(0) * 1_000 + micros.unwrap_or(0) / 1_000;
    Some(Dump { deadline_ms: u64::try_from(number(ttl_ms)).ok().map(|ttl_ms| now_ms + ttl_ms), ..dump })
}

/// Returns a dump in an order that does not depend on the server, without what expires by `until_ms`.
fn normalized(mut dump: Dump, until_ms: u64) -> Option<Dump> {
    let survives = |at_ms: &Option<u64>| at_ms.is_none_or(|at_ms| at_ms > until_ms);
    if let Contents::ExpiringHash(fields) = &mut dump.contents {
        fields.retain(|(.., at_ms)| survives(at_ms));
        cold::sort(fields);
        dump.contents = Contents::hash(Some(std::mem::take(fields)).filter(|fields| !fields.is_empty())?);
    }
    match &mut dump.contents {
        Contents::Set(members) => cold::sort(members),
        Contents::Hash(fields) => cold::sort(fields),
        Contents::Sorted(members) => cold::sort_by(members, &|x, y| x.0.cmp(&y.0)),
        Contents::Stream(cells) => cells.retain(|(name, _)| EntryId::from_name(&name.0).is_some()),
        _ => {}
    }
    survives(&dump.deadline_ms).then_some(dump)
}

fn is_equal(source: &[OwnedFrame; 3], target: &[OwnedFrame; 3]) -> bool {
    let until_ms = wall_ms() + TOLERANCE_MS;
    let [original, copy] = [source, target].map(dump_in);
    // A key of a module's type is reported as a loss when it is copied.
    if original.is_none() && matches!(source[0], OwnedFrame::BulkString(_)) {
        return true;
    }
    match [original, copy].map(|dump| normalized(dump?, until_ms)) {
        [Some(original), Some(copy)] => {
            let [x, y] = [&original, &copy].map(|dump| dump.deadline_ms.unwrap_or(u64::MAX));
            original.contents == copy.contents && x.abs_diff(y) <= TOLERANCE_MS
        }
        [None, None] => true,
        [Some(only), None] | [None, Some(only)] => only.deadline_ms.is_some_and(|ms| ms <= until_ms + TOLERANCE_MS),
    }
}

/// Returns the given keys that differ, in the databases that the two servers have selected.
pub(super) fn differing(keys: &[Vec<u8>], from: &mut Client, to: &mut Client) -> Result<Vec<Vec<u8>>, Error> {
    let reads: Vec<Argv> = keys.iter().flat_map(|key| reads_of(key)).collect();
    let source = from.pipeline(&reads)?;
    let mut target = to.pipeline_raw(&reads)?;
    // Large keys may exceed the target's memory for one connection only together.
    for (read, answer) in reads.iter().zip(&mut target).filter(|(_, it)| matches!(it, OwnedFrame::Error(_))) {
        *answer = to.pipeline_raw(std::slice::from_ref(read))?.pop().unwrap_or(OwnedFrame::Null);
    }
    let pairs = source.as_chunks().0.iter().zip(target.as_chunks().0);
    Ok(keys.iter().zip(pairs).filter(|(_, (x, y))| !is_equal(x, y)).map(|(key, _)| key.clone()).collect())
}
