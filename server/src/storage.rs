//! Storage: the log and the engines, records in memory, group commit, and the node's identity on disk.

pub(crate) mod compaction;
pub mod disk;
pub mod engine;
pub(crate) mod generation;
pub mod identity;
pub(crate) mod losses;
pub mod node_file;
pub(crate) mod scrub;
pub(crate) mod space;
pub(crate) mod uploads;
