//! Slots, buckets, context tokens and the encodings of values.

pub mod buckets;
pub(crate) mod collection;
pub mod cursors;
pub(crate) mod description;
pub(crate) mod document;
pub mod dump;
pub(crate) mod feeds;
pub mod functions;
pub mod geo;
pub mod merge_report;
pub(crate) mod pinned_scripts;
pub mod quorums;
pub(crate) mod rdb;
pub mod scripts;
pub mod slots;
pub mod stream;
pub mod token;
