//! Samples a partition's keys for eviction. This runs on the coordinator, which has seen every use of them.

use clap::ValueEnum as _;
use replica::{
    Answer, ByteString, CellKind, EvictionCandidate, Failure, KeyHash, Keys, Namespace, Operation, PartitionId, Read,
    Request,
};

use crate::base::config::EvictionPolicy;
use crate::base::resp::Reply;
use crate::pipeline::Host;
use crate::pipeline::group::call::{self, Call};
use crate::types::document;

/// The time after which a partition is skipped if its coordinator has not answered.
const TIMEOUT_MS: u32 = 500;

/// The rank of keys that clients no longer see.
const HIDDEN_RANK: u64 = u64::MAX;

/// The stored name of a key, with its rank: the highest is evicted first.
pub(crate) type Candidate = (u64, ByteString);

/// Returns the request for about `count` candidates of a partition.
pub(crate) fn sample_request(partition: PartitionId, count: u32, policy: EvictionPolicy) -> Request {
    let call = Call::Sample(count, policy.name());
    let mut request = Request::new(partition, "", Operation::Read(Read::Call(call.encode())));
    request.quorum.nodes = Some(1);
    request.timeout_ms = Some(TIMEOUT_MS);
    request
}

/// Decodes the answer to [`sample_request`]. A failure has no candidates.
pub(crate) fn candidates_in(answer: &Answer) -> Vec<Candidate> {
    let Answer::Found(found) = answer else { return Vec::new() };
    let Reply::Bulk(list) = call::decode_reply(&found.said.0) else { return Vec::new() };
    postcard::from_bytes(&list).unwrap_or_default()
}

/// Answers [`sample_request`].
pub(crate) fn sample(count: u32, policy: &str, keys: &Keys<'_, '_>, node: &Host) -> Result<Reply, Failure> {
    let policy = EvictionPolicy::from_str(policy, false).map_err(|_| Failure::NotUnderstood)?;
    let from = KeyHash(fastrand::u64(..1 << 48));
    let sampled = keys.eviction_candidates(policy.evictable(), from, count as usize)?;
    let mut ranked: Vec<Candidate> = Vec::new();
    for candidate in sampled {
        // A device would be told that its document was deleted.
        let is_spared = candidate.kind == Some(CellKind::Document)
            && !node.buckets.is_evictable(Namespace::split(&candidate.key).1)
            && document::has_devices(&candidate.key, keys)?;
        ranked.extend((!is_spared).then(|| (rank(&candidate, policy, node), candidate.key.into())));
    }
    // Writing into memory does not fail for such types.
    Ok(Reply::bulk(postcard::to_vec(&ranked).unwrap_or_default()))
}

fn rank(candidate: &EvictionCandidate, policy: EvictionPolicy, node: &Host) -> u64 {
    // This node records use only as its own policy needs it.
    let ours = node.config.eviction();
    let used = || node.idle_or_frequency(Namespace::split(&candidate.key).1);
    match policy {
        _ if candidate.guards_removal => 0,
        _ if candidate.is_hidden => HIDDEN_RANK,
        EvictionPolicy::VolatileTtl => HIDDEN_RANK - candidate.expires_ms.unwrap_or(u64::MAX),
        _ if policy.is_lru() && ours.is_lru() => 1 + used(),
        _ if policy.is_lfu() && ours.is_lfu() => 0xff_u64.saturating_sub(used()) << 32 | u64::from(fastrand::u32(1..)),
        _ => fastrand::u32(1..).into(),
    }
}
