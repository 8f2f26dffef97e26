//! Counters, latency histograms, the causes of delays and the slow log.

pub(crate) mod calls;
pub(crate) mod delays;
pub(crate) mod devices;
pub(crate) mod execution;
pub mod latency;
pub mod slow_log;
pub mod stats;
