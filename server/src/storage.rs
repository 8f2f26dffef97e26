//! Storage: the engines, group commit, and the node's identity on disk.

pub(crate) mod compaction;
pub mod disk;
pub mod engine;
pub mod identity;
pub mod node_file;
pub(crate) mod scrub;
