//! Small clusters driven manually through the public interface: stand-ins, repair of damaged records and more.

mod bundles;
mod causal_order;
mod clock_skew;
mod expiry;
mod forwarding;
mod hedged_reads;
mod large_keys;
mod map_reduce;
mod missing_writes_metric;
mod partition_transfer;
mod procedures;
mod range_reads;
mod rank_index;
mod restarts;
mod route_changes;
mod routes;
mod scrub_and_repair;
mod sessions;
mod siblings;
mod single_node_reads;
mod stand_ins;
mod support;
mod terms;
mod trims;
mod write_elision;
mod zones;
