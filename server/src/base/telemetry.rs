//! Counters, latency histograms, the causes of delays and the slow log.

mod calls;
pub(crate) mod delays;
pub(crate) mod execution;
pub(crate) mod latency;
pub(crate) mod slow_log;
pub(crate) mod stats;
