//! Samples a partition's keys for eviction. This runs on the coordinator, which has seen every use of them.

use clap::ValueEnum as _;
use replica::{Answer, ByteString, Failure, KeyHash, Keys, Namespace, Operation, PartitionId, Read, Request};

use crate::config::EvictionPolicy;
use crate::node::Node;
use crate::request::call::{self, Call};
use crate::resp::Reply;

/// The time after which a partition is skipped if its coordinator has not answered.
const TIMEOUT_MS: u32 = 500;

/// The stored name of a key, with its rank: the highest is evicted first.
pub(crate) type Candidate = (u64, ByteString);

/// Returns the request for about `count` candidates of a partition.
pub(crate) fn ask(partition: PartitionId, count: u32, policy: EvictionPolicy) -> Request {
    let call = Call::Sample(count, policy.name());
    let mut request = Request::new(partition, "", Operation::Read(Read::Call(call.encode())));
    (request.quorum.nodes, request.timeout_ms) = (Some(1), Some(TIMEOUT_MS));
    request
}

/// Decodes the answer to [`ask`]. A failure has no candidates.
pub(crate) fn candidates_in(answer: &Answer) -> Vec<Candidate> {
    let Answer::Found(found) = answer else { return Vec::new() };
    let Reply::Bulk(list) = call::said(&found.said.0) else { return Vec::new() };
    postcard::from_bytes(&list).unwrap_or_default()
}

/// Answers [`ask`].
pub(super) fn sample(count: u32, policy: &str, keys: &Keys<'_, '_>, node: &Node) -> Result<Reply, Failure> {
    let policy = EvictionPolicy::from_str(policy, false).map_err(|_| Failure::NotUnderstood)?;
    let (wanted, own) = (count as usize, node.config.eviction());
    let mut sampled: Vec<(u64, Vec<u8>)>;
    if policy.is_volatile() {
        sampled = keys.expiring(0, wanted)?;
        // Any other policy than by TTL must not see only the keys that expire first.
        if sampled.len() == wanted && policy != EvictionPolicy::VolatileTtl {
            let page = keys.page(KeyHash(fastrand::u64(..1 << 48)), count, false)?.0;
            let mut others = Vec::new();
            for (ByteString(key), _) in page {
                others.extend(keys.read(&key, &Read::Summary)?.deadline_ms.map(|at_ms| (at_ms, key)));
            }
            sampled.truncate(wanted.saturating_sub(others.len()));
            sampled.extend(others);
        }
    } else {
        let mut page = keys.page(KeyHash(fastrand::u64(..1 << 48)), count, false)?.0;
        if page.len() < wanted {
            page.extend(keys.page(KeyHash(0), count - page.len() as u32, false)?.0);
        }
        sampled = page.into_iter().map(|(key, _)| (0, key.0)).collect();
    }
    let rank = |at_ms: u64, key: &[u8]| match policy {
        EvictionPolicy::VolatileTtl => u64::MAX - at_ms,
        _ if policy.is_lru() && own.is_lru() => node.use_of(Namespace::split(key).1),
        _ if policy.is_lfu() && own.is_lfu() => {
            (0xff_u64.saturating_sub(node.use_of(Namespace::split(key).1))) << 32 | u64::from(fastrand::u32(..))
        }
        _ => fastrand::u32(..).into(),
    };
    let ranked: Vec<Candidate> = sampled.into_iter().map(|(at_ms, key)| (rank(at_ms, &key), key.into())).collect();
    // Writing into memory does not fail for such types.
    Ok(Reply::bulk(postcard::to_allocvec(&ranked).unwrap_or_default()))
}
