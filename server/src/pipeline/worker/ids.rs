//! The ids of requests, which say where the answer goes and how the core treats the request.
//!
//! ```text
//! bit   63      62            61..40       39..32   31..0
//!       short   own timeout   connection   worker   index in its slab    a short request
//!       0       own timeout   connection   counter                       any other
//! ```

use replica::{Request, RequestId};

const SHORT_BIT: u64 = 1 << 63;
const OWN_TIMEOUT_BIT: u64 = 1 << 62;
const CONNECTION_SHIFT: u32 = 40;
const CONNECTIONS: u64 = (1 << 22) - 1;
/// The bits that tell the core the connection. Connections that share them share an order, which costs only time.
pub(super) const CONNECTION_MASK: u64 = CONNECTIONS << CONNECTION_SHIFT;
const COUNTER_MASK: u64 = (1 << CONNECTION_SHIFT) - 1;

#[inline]
fn connection_bits(client: u64) -> u64 {
    // Zero is left to the requests without a connection.
    (client % CONNECTIONS + 1) << CONNECTION_SHIFT
}

#[inline]
fn timeout_bit(request: &Request) -> u64 {
    if request.timeout_ms.is_some() { OWN_TIMEOUT_BIT } else { 0 }
}

/// Returns an id that names only a client's connection.
pub(super) fn connection_id(client: u64) -> RequestId {
    RequestId(connection_bits(client))
}

/// Returns the id of a worker's request with this number.
pub(super) fn counted_id(counter: u64, client: Option<u64>, request: &Request) -> RequestId {
    RequestId(timeout_bit(request) | client.map_or(0, connection_bits) | counter & COUNTER_MASK)
}

/// Returns the id of the request that waits at this index of a worker's slab.
#[inline]
pub(super) fn short_id(client: u64, worker: usize, index: u32, request: &Request) -> RequestId {
    debug_assert!(u8::try_from(worker).is_ok(), "--workers is at most 256");
    RequestId(SHORT_BIT | timeout_bit(request) | connection_bits(client) | (worker as u64) << 32 | u64::from(index))
}

/// Returns the worker whose connection waits for a request, if that is a short one.
#[inline]
pub(super) fn waiting_worker(id: RequestId) -> Option<usize> {
    if id.0 & SHORT_BIT == 0 {
        return None;
    }
    Some(((id.0 & COUNTER_MASK) >> 32) as usize)
}

pub(super) fn has_own_timeout(id: RequestId) -> bool {
    id.0 & OWN_TIMEOUT_BIT != 0
}
