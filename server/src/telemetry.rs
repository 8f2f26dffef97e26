//! Counters, latency histograms and the slow log.

pub(crate) mod calls;
pub(crate) mod devices;
pub mod latency;
pub mod slow_log;
pub mod stats;
