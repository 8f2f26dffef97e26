//! The process and the Redis protocol: flags, the operating system, addresses and statistics.
//!
//! Imports: none.

pub(crate) mod activity;
pub(crate) mod budget;
pub(crate) mod cold;
pub mod config;
pub(crate) mod drain;
pub(crate) mod error;
pub(crate) mod glob;
pub(crate) mod json_bytes;
pub(crate) mod net;
pub(crate) mod os;
pub(crate) mod resp;
pub(crate) mod tasks;
pub(crate) mod telemetry;
mod threads;

use std::sync::Arc;

use replica::NodeId;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::base::activity::Activity;
use crate::base::config::{Config, ServeOptions};
use crate::base::drain::Drain;
use crate::base::net::tls::Certificates;
use crate::base::tasks::Tasks;
use crate::base::telemetry::latency::Latencies;
use crate::base::telemetry::slow_log::SlowLog;
use crate::base::telemetry::stats::Stats;
use crate::base::threads::Threads;

/// The state of a node's process.
pub struct BaseState {
    pub(crate) id: NodeId,
    /// The flags it was started with.
    pub(crate) options: ServeOptions,
    /// The settings that can change at run time.
    pub(crate) config: Config,
    pub(crate) started: Instant,
    /// Notified to shut the node down.
    pub(crate) stop: Arc<Notify>,
    /// The progress of the shutdown.
    pub(crate) drain: Drain,
    pub(crate) activity: Activity,
    pub(crate) tasks: Tasks,
    pub(crate) threads: Threads,
    /// The TLS certificates for clients and peers.
    pub(crate) certificates: Certificates,
    /// The counters of `INFO`.
    pub(crate) stats: Stats,
    pub(crate) latencies: Latencies,
    pub(crate) slow_log: SlowLog,
}

impl BaseState {
    pub(crate) fn new(id: NodeId, options: ServeOptions, certificates: Certificates, workers: usize) -> Self {
        Self {
            id,
            config: Config::new(&options),
            options,
            started: Instant::now(),
            stop: Arc::default(),
            drain: Drain::default(),
            activity: Activity::new(workers),
            tasks: Tasks::default(),
            threads: Threads::default(),
            certificates,
            stats: Stats::default(),
            latencies: Latencies::default(),
            slow_log: SlowLog::default(),
        }
    }

    /// Milliseconds since the start.
    pub(crate) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }
}
