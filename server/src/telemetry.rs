//! Counters, latency histograms and the slow log.

pub(crate) mod calls;
pub mod latency;
pub mod slow_log;
pub mod stats;
