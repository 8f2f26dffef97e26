//! The methods that a shell calls beside [`Core::handle`](crate::Core::handle). They pass the call on to the parts.

mod confirmed_reads;
pub(super) mod cross_partition;
mod features;
mod own_copy;
mod prefetch;
mod read_alone;
mod status;
mod storage;
pub(super) mod turn;
