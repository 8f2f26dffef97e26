//! The choices of storage engine and durability.

use clap::ValueEnum;

/// The point at which a write is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Durability {
    /// Reply after the write is synced to disk.
    Always,
    /// Reply at once, and sync the disk every second.
    Interval,
    /// Reply at once, and leave syncing to the operating system.
    None,
}

/// The storage engine that holds the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum EngineKind {
    /// A log-structured merge tree: fast writes.
    #[default]
    Fjall,
    /// A copy-on-write B+ tree in one file, fully read at every start.
    Redb,
    /// Memory only: the node's data is lost when it stops.
    Memory,
}
