//! The messages of a turn for one node, in a compact form. [`pack::bundle`](crate::pack::bundle) has the format.

use serde::{Deserialize, Serialize};

use crate::id::{Actor, PartitionId};

/// Deltas, forwarded requests, checks of reads and acknowledgements, which one core has packed for one node.
///
/// Its items may concern any partitions. A shell with several cores must [split](Bundle::split) it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    /// The partition of one of its items.
    pub(crate) partition: PartitionId,
    /// The shortest timeout of its requests.
    pub(crate) timeout_ms: Option<u32>,
    /// The actors in the order of their numbers.
    pub(crate) actors: Vec<Actor>,
    #[serde(with = "serde_bytes")]
    pub(crate) items: Vec<u8>,
}
