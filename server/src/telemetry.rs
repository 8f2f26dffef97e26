//! Counters, latency histograms and the slow log.

pub mod latency;
pub mod slow_log;
pub mod stats;
